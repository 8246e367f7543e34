//! The scheduler daemon: an event loop around the cluster core. Connections, the journal and signals supply the events.
//! The core makes all decisions; the daemon journals them first and sends them afterwards.
//!
//! [`Daemon`] has only the loop (`event_loop`, `reload`) and hands each message or action to its components
//! (`dispatch`). A component keeps its state private, and never gets the daemon. It reads what it is given, writes to
//! the connections or the journal if it is given those, and returns the events that it has for the core.

mod accounting;
mod alarms;
pub(crate) mod clock;
mod clock_skew;
mod definitions;
mod dispatch;
mod event_loop;
mod full_disk;
mod groups;
mod heap;
pub mod journal;
mod leadership;
pub(crate) mod net;
mod nodes;
pub mod private;
mod providers;
mod query;
mod reload;
mod requests;
pub(crate) mod services;
mod settings;
mod settings_reader;
mod signals;
mod startup;
mod submit_filter;
mod subscriptions;
mod text;

pub use heap::HugePageCollapser;
pub use journal::aux_state::AuxiliaryJournalState;
pub use journal::replay::JournalReplay;
pub use settings::DaemonSettings;
pub use startup::{check_config, run};

pub(crate) use accounting::format_db_error;
pub(crate) use clock::now;
pub(crate) use journal::is_snapshot_due;
pub(crate) use leadership::DaemonLeadership;
pub(crate) use net::poller::{EventPoller, PollInterest};
pub(crate) use requests::submission::{
    RawSubmission, SubmissionLimits, spec_from_bytes, validate_submission,
};
pub(crate) use services::metrics::MetricsServer;
pub(crate) use settings::cluster_id;
pub(crate) use signals::{DaemonSignals, SignalAction};
pub(crate) use startup::{DaemonStartup, OpenedSchedulerState, load_config, store_options};

use accounting::Accounting;
use alarms::AlarmMonitor;
use clock_skew::ClockSkewMonitor;
use dc_config::SiteConfig;
use dc_job::silence::SilenceJudge;
use dc_model::Tick;
use dcsched_core::cluster::{Cluster, ClusterAction, ClusterEvent};
use dcsched_store::StoreError;
use groups::GroupLookups;
use journal::SchedulerJournal;
use net::connections::Connections;
use net::listeners::SchedulerListeners;
use net::peers::KeyDistribution;
use nodes::NodeLinks;
use providers::NodeProviders;
use query::job_cache::JobCache;
use query::progress::RunningAttempts;
use query::starts::StartForecast;
use requests::submit::Submissions;
use services::cron::CronLateness;
use services::mail::MailQueue;
use services::time_limit_warnings::TimeLimitWarnings;
use std::path::PathBuf;
use submit_filter::SubmitFilter;
use subscriptions::Subscriptions;
use thiserror::Error;

/// Command-line options of the daemon.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DaemonOptions {
    /// The configuration file, where one was named.
    pub config: Option<PathBuf>,
}

/// Why the daemon ended by itself.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum DaemonError {
    /// The daemon cannot start. The text is one line.
    #[error("{0}")]
    Startup(String),
    /// The journal has stopped: nothing is acknowledged any more.
    #[error(
        "the journal has stopped: {0}. What was acknowledged is on disk; check the disk and start dcsched \
         again, ranks keep running meanwhile"
    )]
    Journal(StoreError),
    #[error("the scheduler cannot go on: {0}")]
    System(String),
    /// The leader of a fail-over has to become a standby.
    #[error("{0}")]
    StepsDown(String),
}

impl DaemonError {
    #[must_use]
    pub fn status(&self) -> u8 {
        match self {
            Self::Startup(_) => dc_model::exit::DC_ERROR,
            Self::Journal(_) | Self::System(_) | Self::StepsDown(_) => 1,
        }
    }
}

impl From<StoreError> for DaemonError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Mirror(why) => Self::StepsDown(why),
            error => Self::Journal(error),
        }
    }
}

pub struct Daemon {
    config: SiteConfig,
    settings: DaemonSettings,
    settings_reader: settings_reader::SettingsReader,
    core: Cluster,
    /// The buffer for the core's actions, kept so that a step does not allocate.
    actions: Vec<ClusterAction>,
    /// When the core is next given the policy, with its calendar of queue hours and maintenance windows.
    calendar_due: Tick,
    journal: SchedulerJournal,
    /// This head's state as leader; `None` without fail-over.
    leadership: Option<DaemonLeadership>,
    signals: DaemonSignals,
    listeners: SchedulerListeners,
    keys: KeyDistribution,
    connections: Connections,
    links: NodeLinks,
    subscriptions: Subscriptions,
    submissions: Submissions,
    submit_filter: SubmitFilter,
    job_cache: JobCache,
    attempts: RunningAttempts,
    start_forecast: StartForecast,
    accounting: Accounting,
    groups: GroupLookups,
    silences: SilenceJudge,
    providers: NodeProviders,
    warnings: TimeLimitWarnings,
    mails: MailQueue,
    node_merges: services::node_merges::NodeMerges,
    alarms: AlarmMonitor,
    clocks: ClockSkewMonitor,
    cron_lateness: CronLateness,
    metrics: MetricsServer,
    statistics: services::statistics::StatisticsCounter,
    /// A large job ended in this loop iteration, so its memory can be returned to the system.
    needs_heap_trim: bool,
    huge_pages: HugePageCollapser,
}

impl Daemon {
    /// Passes an event to the core and carries out the resulting actions.
    fn step_core(&mut self, event: ClusterEvent) -> Result<(), DaemonError> {
        let mut actions = std::mem::take(&mut self.actions);
        let now = clock::now();
        self.core.step(now, event, &mut actions);
        self.statistics.on_step(self.core.queues().pass_counts(), now);
        let done = actions.drain(..).try_for_each(|action| self.perform_action(action));
        self.actions = actions;
        self.accounting.forget_reported_end();
        done
    }
}
