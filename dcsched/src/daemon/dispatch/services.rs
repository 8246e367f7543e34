//! The work that falls due by time, or that helper threads report: the date, the policy, warnings, providers, alarms and
//! metrics.

use super::Daemon;
use crate::daemon::alarms::findings::HealthView;
use crate::daemon::error::DaemonError;
use crate::daemon::journal::aux_state::groups::UserGroupTable;
use crate::daemon::nodes::signal_delivery::SignalDelivery;
use crate::daemon::requests::queues;
use crate::daemon::services::mail;
use crate::daemon::services::metrics::LeaderFigures;
use crate::daemon::services::time_limit_warnings::TimeLimitWarningKind;
use crate::daemon::{clock, clock_skew};
use dc_model::cluster::NodeState;
use dc_model::{SubtaskId, Tick};
use dcsched_core::cluster::{ClusterEvent, JobId};
use tracing::warn;

/// How often the calendar of queue hours and maintenance windows is rebuilt, so that it follows changes of the clock.
const CALENDAR_REFRESH_NS: u64 = 600_000_000_000;

impl Daemon {
    /// Updates the cluster's date. Call this before anything in a loop iteration reads the date.
    pub(in crate::daemon) fn update_cluster_date(&mut self) -> Result<(), DaemonError> {
        let now = clock::now();
        if let Some(before_s) = self.clocks.update_date(&self.core, now) {
            self.calendar_due = 0;
            self.cron_lateness.adjust_crontabs_to_new_date(&mut self.journal, before_s)?;
        }
        clock_skew::record_time_if_due(&mut self.journal, &self.core, self.settings.core.lease_ns, now)
    }

    /// Passes the scheduling policy and its calendar to the core, if a refresh is due.
    pub(in crate::daemon) fn refresh_policy_if_due(&mut self) -> Result<(), DaemonError> {
        let now = clock::now();
        if now < self.calendar_due {
            return Ok(());
        }
        self.calendar_due = now.saturating_add(CALENDAR_REFRESH_NS);
        let groups = &self.journal.aux_state().groups;
        self.step_core(queues::policy_event(&self.settings.site_policy, &self.config.policy, groups, now))
    }

    /// Journals the groups that have changed, and gives the core the policy that follows.
    pub(in crate::daemon) fn on_group_answers(&mut self) -> Result<(), DaemonError> {
        let changed = self.groups.take_changed_groups(&self.journal.aux_state().groups);
        if changed.is_empty() {
            return Ok(());
        }
        for (uid, groups) in &changed {
            self.journal.append_aux_record(UserGroupTable::record(*uid, groups))?;
        }
        self.calendar_due = 0;
        self.refresh_policy_if_due()?;
        for line in queues::held_job_warnings(&self.core) {
            warn!("{line}");
        }
        Ok(())
    }

    pub(in crate::daemon) fn send_due_warnings(&mut self) -> Result<(), DaemonError> {
        let now = clock::now();
        while let Some((job, task, kind)) = self.warnings.take_due(&self.core, now) {
            match kind {
                TimeLimitWarningKind::Signal => self.send_user_signal(job, task)?,
                TimeLimitWarningKind::Mail(percent) => {
                    let event = format!("Reached {percent}% of time limit");
                    if let Some(mail) =
                        mail::job_mail(&self.core, &self.job_cache, &self.settings, job, task, &event)
                    {
                        self.mails.push(&self.journal, mail);
                    }
                }
            }
        }
        Ok(())
    }

    pub(in crate::daemon) fn signal_delivery(&mut self) -> SignalDelivery<'_> {
        SignalDelivery::new(&mut self.links, &mut self.connections, &self.core, &mut self.journal)
    }

    /// Sends a job or task its `--signal`.
    pub(super) fn send_user_signal(
        &mut self,
        job: JobId,
        task: Option<SubtaskId>,
    ) -> Result<(), DaemonError> {
        for (receiver, signal) in self.warnings.user_signals(&self.core, &self.job_cache, job, task) {
            self.signal_delivery().send(receiver, signal)?;
        }
        self.journal.append_aux_record(self.warnings.sent_signal(job, task).to_record())?;
        Ok(())
    }

    /// Runs the due work of the providers of on-demand nodes: handles the results of Slurm commands, and requests,
    /// lists or gives back nodes.
    pub(in crate::daemon) fn serve_providers(&mut self) -> Result<(), DaemonError> {
        let now = clock::now();
        if !matches!(self.providers.next_poll_due(), Some(due) if due <= now) {
            return Ok(());
        }
        self.providers.collect_slurm_answer(&mut self.listeners, now);
        self.update_provider_usage(now);
        if self.providers.can_decide() {
            self.providers.decide(&self.core, &self.config, &self.listeners, now);
            // A node whose Slurm job is over is drained, and forgotten once its lease has ended.
            for (node, state) in self.providers.retired_nodes(&self.core) {
                if state == NodeState::Lost {
                    self.links.forget_node(node);
                    self.step_core(ClusterEvent::ForgetNode { node })?;
                } else {
                    self.step_core(ClusterEvent::Drain {
                        node,
                        drain: true,
                        reason: "its Slurm job ends".to_owned(),
                    })?;
                }
            }
            self.providers.revoke_retired_node_keys(&mut self.listeners);
        }
        self.providers.schedule_next_poll(now);
        Ok(())
    }

    /// Passes the nodes' usage to their providers, and the nodes' end times to the core.
    pub(super) fn update_provider_usage(&mut self, now: Tick) {
        if let Some(ends) = self.providers.update_usage(&self.core, now) {
            self.core.set_node_expiries(now, ends);
        }
    }

    fn health_view(&self) -> HealthView<'_> {
        HealthView {
            core: &self.core,
            journal: &self.journal,
            links: &self.links,
            providers: &self.providers,
            clocks: &self.clocks,
            leadership: self.leadership.as_ref(),
            host: self.alarms.host_status(&self.settings),
        }
    }

    pub(in crate::daemon) fn serve_alarms(&mut self) -> Result<(), DaemonError> {
        self.alarms.journal_finished_reports(&mut self.journal)?;
        let Some(limits) = &self.settings.alarms else { return Ok(()) };
        if let Some(check) = self.alarms.take_due_check(limits, self.leadership.as_ref()) {
            let last_backup_s = self.health_view().last_backup_s();
            check.journal_backup_times(&mut self.journal, last_backup_s)?;
            let findings = self.health_view().evaluate_alarm_conditions(limits, &check);
            self.alarms.on_findings(&mut self.journal, &check, &findings)?;
        }
        self.alarms.report_durable_changes(&self.journal, limits, &self.settings.name);
        Ok(())
    }

    pub(in crate::daemon) fn serve_monitoring_requests(&self) {
        let figures = LeaderFigures {
            accounting: &self.accounting,
            subtasks: self.job_cache.live_subtask_count(),
            connections: self.connections.count(),
            alarm_failures: self.alarms.command_failures(),
            mail_failures: self.mails.failures(),
        };
        self.metrics.answer_as_leader(&self.health_view(), &figures);
    }
}
