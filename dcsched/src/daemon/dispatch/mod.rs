//! [`Daemon`] owns the core and the components. Its methods here hand a message, an action or a due timer to the
//! components, and their events to the core. They fix the order of the effects.

mod actions;
mod changes;
mod keys;
mod launches;
mod nodes;
mod queries;
mod reload;
mod requests;
mod services;
mod submissions;

use crate::daemon::accounting::Accounting;
use crate::daemon::alarms::AlarmMonitor;
use crate::daemon::clock;
use crate::daemon::clock_skew::ClockSkewMonitor;
use crate::daemon::error::DaemonError;
use crate::daemon::groups::GroupLookups;
use crate::daemon::heap::HugePageCollapser;
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::leadership::DaemonLeadership;
use crate::daemon::net::connections::{ConnectionId, Connections};
use crate::daemon::net::listeners::SchedulerListeners;
use crate::daemon::net::peers::KeyDistribution;
use crate::daemon::nodes::NodeLinks;
use crate::daemon::providers::NodeProviders;
use crate::daemon::query::progress::RunningAttempts;
use crate::daemon::query::starts::StartForecast;
use crate::daemon::requests::submit::Submissions;
use crate::daemon::services::cron::CronLateness;
use crate::daemon::services::mail::MailQueue;
use crate::daemon::services::metrics::MetricsServer;
use crate::daemon::services::node_merges::NodeMerges;
use crate::daemon::services::statistics::StatisticsCounter;
use crate::daemon::services::time_limit_warnings::TimeLimitWarnings;
use crate::daemon::settings::DaemonSettings;
use crate::daemon::settings_reader::SettingsReader;
use crate::daemon::signals::DaemonSignals;
use crate::daemon::submit_filter::SubmitFilter;
use crate::daemon::subscriptions::Subscriptions;
use dc_config::SiteConfig;
use dc_job::silence::SilenceJudge;
use dc_model::Tick;
use dcsched_core::cluster::pass_counts;
use dcsched_core::cluster::{Cluster, ClusterAction, ClusterEvent};

/// The core and the components of a running scheduler.
pub struct Daemon {
    pub(super) config: SiteConfig,
    pub(super) settings: DaemonSettings,
    pub(super) settings_reader: SettingsReader,
    pub(super) core: Cluster,
    /// The buffer for the core's actions, kept so that a step does not allocate.
    pub(super) actions: Vec<ClusterAction>,
    /// When the core is next given the policy, with its calendar of queue hours and maintenance windows.
    pub(super) calendar_due: Tick,
    pub(super) journal: SchedulerJournal,
    /// This head's state as leader; `None` without fail-over.
    pub(super) leadership: Option<DaemonLeadership>,
    pub(super) signals: DaemonSignals,
    pub(super) listeners: SchedulerListeners,
    pub(super) keys: KeyDistribution,
    pub(super) connections: Connections,
    pub(super) links: NodeLinks,
    pub(super) subscriptions: Subscriptions,
    pub(super) submissions: Submissions,
    pub(super) submit_filter: SubmitFilter,
    pub(super) job_cache: JobCache,
    pub(super) attempts: RunningAttempts,
    pub(super) start_forecast: StartForecast,
    pub(super) accounting: Accounting,
    pub(super) groups: GroupLookups,
    pub(super) silences: SilenceJudge,
    pub(super) providers: NodeProviders,
    pub(super) warnings: TimeLimitWarnings,
    pub(super) mails: MailQueue,
    pub(super) node_merges: NodeMerges,
    pub(super) alarms: AlarmMonitor,
    pub(super) clocks: ClockSkewMonitor,
    pub(super) cron_lateness: CronLateness,
    pub(super) metrics: MetricsServer,
    pub(super) statistics: StatisticsCounter,
    /// A large job ended in this loop iteration, so its memory can be returned to the system.
    pub(super) needs_heap_trim: bool,
    pub(super) huge_pages: HugePageCollapser,
}

impl Daemon {
    /// Passes an event to the core and carries out the resulting actions.
    pub(super) fn step_core(&mut self, event: ClusterEvent) -> Result<(), DaemonError> {
        let mut actions = std::mem::take(&mut self.actions);
        let now = clock::now();
        self.core.step(now, event, &mut actions);
        self.statistics.on_step(pass_counts(self.core.tables()), now);
        let done = actions.drain(..).try_for_each(|action| self.perform_action(action));
        self.actions = actions;
        self.accounting.forget_reported_end();
        done
    }

    /// Closes a connection, and tells the core which node or subscriber has gone with it.
    pub(super) fn close_connection(
        &mut self,
        connection: ConnectionId,
        why: Option<&str>,
    ) -> Result<(), DaemonError> {
        let Some(closed) = self.connections.close(connection, why) else { return Ok(()) };
        if let Some(node) = closed.node()
            && let Some(event) = self.links.on_connection_closed(&self.core, node, connection, why)
        {
            self.step_core(event)?;
        }
        drop(closed);
        for (job, was_merging) in self.subscriptions.on_connection_closed(connection) {
            let count = self.subscriptions.attached_count(job);
            self.step_core(ClusterEvent::SubscriberCount { job, count })?;
            if was_merging {
                self.subscriptions.assign_merge(job);
            }
        }
        Ok(())
    }
}
