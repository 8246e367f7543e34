//! The cluster's state machine: which job gets which cores of which node, and what follows when nodes join, fall silent
//! or are lost. Decisions within a job are made by [`dc_job::job::Job`]. `(now, event)` in, actions out; this file only
//! dispatches.
//!
//! Some decisions between jobs are journalled (`DurableClusterState`): that a job exists, that a node was seen, is up,
//! lost or drained, and what an allocation holds. A job's cores are not journalled: nodes report what runs when they
//! register, and cores are assigned anew after a restart.

mod admission;
mod allocations;
mod config;
mod control;
mod event;
mod jobs;
mod moves;
mod nearness;
mod nodes;
mod occupancy;
mod power;
mod preemption;
mod priority;
mod query;
mod refusal;
#[cfg(test)]
mod run_tests;
mod scheduling;
mod shape;
mod state;
mod tables;

#[cfg(test)]
mod tests;

pub use admission::change::RenameJobFn;
pub use admission::dependencies::{JobNameFn, UNMET_DEPENDENCY_PREFIX};
pub use admission::undecoded::DecodeSpecFn;
pub use allocations::holdings::ScriptNode;
pub use config::ClusterConfig;
pub use control::ControlEvent;
pub use dc_model::cluster::{JobKind, RunId, Target};
pub use dc_model::{JobId, NodeId};
pub use event::{
    ClientRequestId, ClusterAction, ClusterEvent, DecodedSubmission, JobSubmission, NodeRegistration,
    is_large_job,
};
pub use jobs::ended::ShortenRecordFn;
pub use nearness::SiteSwitch;
pub use nodes::duplicate::DuplicateNode;
pub use power::{PowerRules, ProviderCommand};
pub use priority::budgets::BudgetPeriodStart;
pub use priority::charge::JobMeter;
pub use priority::policy::{
    AccountList, AccountPolicy, AllowList, MaintenanceWindow, NodeWeights, QueuePolicy, SchedulingPolicy,
    SiteCalendar, UserPolicy,
};
pub use priority::qos::QosPolicy;
pub use query::Status;
pub use query::status::PendingReason;
pub use query::view::{JobView, NodeView};
pub use refusal::Refusal;
pub use scheduling::features::NodeFeatures;
pub use scheduling::forecast::ForecastStart;
pub use scheduling::licenses::SiteLicense;
pub use scheduling::operator_reservations::OperatorReservation;
pub use scheduling::pass_state::PassCounts;
pub use scheduling::tmp_disks::NodeTmpDisks;
pub use shape::{ArrayTaskNeed, ShapeRules};
pub use state::durable::ClusterReplayError;
pub use state::incidents::PreemptionHistory;
pub use state::interruptions::ScriptInterruption;
pub use state::script_steps::ScriptStepHistory;
pub use tables::Tables;

use admission::dependencies::DependencyTracker;
use admission::submit;
use allocations::allocation::STOPPED_BY_SIGTERM;
use dc_job::job::{JobAction, JobEvent, JobSpec};
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, ResourceRequest};
use jobs::{deadlines, ended, interactive, starters};
use moves::gaps;
use nodes::{duplicate, outage};
use preemption::{stop_notes, unsaved_work};
use priority::{fair_share, queue_index};
use state::live_node::LiveNode;
use state::time_axis;
use tables::{AfterSync, Effects};

/// The scheduler's state machine for all jobs and nodes.
#[derive(Default, Debug)]
pub struct Cluster {
    tables: Tables,
    dependencies: DependencyTracker,
    preemption: preemption::claims::PreemptionState,
    moves: moves::drain::MovingDrains,
    reboot_timers: control::reboot::RebootTimers,
    power: power::PowerSaving,
    downtime: nodes::downtime::JobDowntimes,
    held_launches: occupancy::HeldLaunches,
    deferred_ends: jobs::step_failure::DeferredScriptEnds,
    acks: nodes::acks::PendingReportAcks,
    unsynced_submissions: AfterSync<(ClientRequestId, JobId)>,
    /// Decisions of jobs, each with its sequence number within its job.
    unsynced_decisions: AfterSync<(JobId, u64)>,
    unsynced_node_ups: AfterSync<NodeId>,
    torn_gap_stop: moves::gaps::TornGapStop,
    has_started: bool,
    /// When the nodes that are down, reboot or have a provider are next examined.
    next_node_check: Tick,
    /// While a report of ended attempts is handled: the latest end time among the attempts of its job.
    reported_end: Option<Tick>,
    scratch_actions: Vec<JobAction>,
}

impl Cluster {
    #[must_use]
    pub fn new(config: ClusterConfig) -> Self {
        Self::from_tables(Tables { config, ..Tables::default() })
    }

    fn from_tables(tables: Tables) -> Self {
        Self { tables, ..Self::default() }
    }

    /// Applies a journal record, before [`ClusterEvent::Start`]. `spec` decodes a submitted job.
    ///
    /// # Errors
    /// When the record contradicts the state before it, or its job cannot be decoded.
    pub fn replay(
        &mut self,
        record: &ClusterRecord,
        spec: impl FnOnce(&ResourceRequest, &[u8]) -> Option<JobSpec>,
    ) -> Result<(), ClusterReplayError> {
        self.tables.queue_index.drop_node_map();
        self.torn_gap_stop.on_replayed(record);
        self.tables.apply_record(record, spec)
    }

    /// Sets the sequence number of the journal's last record. All records up to that one are durable.
    pub fn set_last_seq(&mut self, seq: u64) {
        self.tables.journal.set_last_seq(seq);
    }

    /// Applies new timeouts and limits. A changed lease applies to a node once it registers again; until then the node
    /// uses the lease last sent to it.
    pub fn set_config(&mut self, config: ClusterConfig) {
        self.tables.config = config;
    }

    /// Handles one event and appends the resulting actions to `out`, in order. `now` must never decrease.
    pub fn step(&mut self, now: Tick, event: ClusterEvent, out: &mut Vec<ClusterAction>) {
        self.tables.nodes.renew_leases_after_suspension(now, &self.tables.config);
        queue_index::advance_queue_clock(&mut self.tables, now, out);
        let is_contact = matches!(
            event,
            ClusterEvent::Start | ClusterEvent::Registered(_) | ClusterEvent::Heartbeat { .. }
        );
        let is_refused = match &event {
            ClusterEvent::Registered(node) => self.tables.duplicate_node(node, now).is_some(),
            _ => false,
        };
        if is_contact && self.tables.is_scheduler_isolated(now) {
            outage::on_outage_over(&mut self.tables, now);
        }
        let changes_nodes = matches!(
            event,
            ClusterEvent::Start | ClusterEvent::Registered(_) | ClusterEvent::ForgetNode { .. }
        );
        let is_last = matches!(event, ClusterEvent::ShuttingDown);
        self.dispatch(now, event, out);
        if is_last {
            return;
        }
        if is_refused {
            self.tables.nodes.on_refused_contact(now);
        } else if is_contact {
            self.tables.nodes.on_contact(now);
        }
        if changes_nodes {
            self.tables.queue_index.drop_queue_sizes();
        }
        if self.has_started {
            self.after_event(now, out);
        }
        self.tables.journal.start_timing_sync(now);
    }

    fn dispatch(&mut self, now: Tick, event: ClusterEvent, out: &mut Vec<ClusterAction>) {
        match event {
            ClusterEvent::Start => self.on_start(now, out),
            ClusterEvent::ShuttingDown => fair_share::save_all_usage(&mut self.tables, out),
            ClusterEvent::Deadline => {}
            ClusterEvent::Resumed { last, is_guessed } => {
                self.downtime.on_resumed(last.min(now));
                time_axis::on_scheduler_resumed(&mut self.tables, now, last, is_guessed, out)
            }
            ClusterEvent::Booted { node, at } => time_axis::on_node_booted(&mut self.tables, node, at, out),
            ClusterEvent::Stalled => outage::on_outage_over(&mut self.tables, now),
            ClusterEvent::Policy(rules) => {
                let (policy, calendar) = *rules;
                if policy != *self.tables.queue_index.policy() {
                    self.preemption.take_classes_awaiting_proof();
                }
                for id in queue_index::on_policy_changed(&mut self.tables, policy, calendar, out) {
                    if self.tables.policy_hold_reason(id).is_some() {
                        self.hold_back_if_waiting(id);
                    }
                    self.dependencies.recheck_held_job(&self.tables, id);
                }
            }
            ClusterEvent::Durable { seq } => self.on_durable(now, seq, out),
            ClusterEvent::DiskSpace { has_space } => submit::on_disk_space(&mut self.tables, has_space),
            ClusterEvent::Registered(registration) => self.on_node_registered(now, *registration, out),
            ClusterEvent::AttemptsListed { node, job, starter, held } => {
                self.on_attempts_listed(now, node, job, starter, held, out)
            }
            ClusterEvent::ListingComplete { node } => self.on_listing_complete(now, node, out),
            ClusterEvent::Occupancy { node, report } => self.on_occupancy_report(now, node, report, out),
            ClusterEvent::Heartbeat { node, number } => {
                self.on_heartbeat(now, node, number, out);
            }
            ClusterEvent::NodeDisconnected { node } => {
                self.process_deferred_ends(now, Some(node), out);
                self.on_node_disconnected(now, node, out);
            }
            ClusterEvent::StarterReport { node, job, starter, seq, report } => {
                self.on_starter_report(now, node, job, (starter, seq), *report, out);
            }
            ClusterEvent::StarterClosed { node, job, asked } => {
                if !asked {
                    self.process_deferred_ends(now, Some(node), out);
                }
                self.on_starter_closed(now, node, job, asked, out);
            }
            ClusterEvent::UnusedDirectory { node, job } => {
                starters::on_unused_directory(&mut self.tables, node, job, out)
            }
            ClusterEvent::NodeRefusedJob { node, job, why } => {
                if let Some(id) = self.tables.job_by_uuid(job) {
                    self.tables.set_has_starter(id, node, false);
                }
                self.on_node_refused_job(now, node, job, why, out)
            }
            ClusterEvent::Submit { request, job } => self.on_submit(now, request, *job, out),
            ClusterEvent::FoundStopped(target) => {
                deadlines::wait_for_stopped_clients(&mut self.tables, target)
            }
            ClusterEvent::SubscriberCount { job, count } => {
                if count > 0 {
                    stop_notes::on_step_subscribed(&mut self.tables, job, out);
                }
                deadlines::on_subscriber_count(&mut self.tables, now, job, count);
                self.abandon_merge(now, job, None, out);
            }
            ClusterEvent::Stop { job, reason } => {
                // The srun or dcrun of a step passes on the SIGTERM of its script's preemption.
                let is_step = matches!(self.tables.allocation_of(job), Some(script) if script != job);
                if !is_step || reason != STOPPED_BY_SIGTERM {
                    self.revoke_grace(Target::whole(job), out);
                }
                jobs::killed_steps::on_stop_requested(&mut self.tables, job);
                self.stop_job(now, job, reason, String::new(), out);
            }
            ClusterEvent::Cancel { jobs } => {
                for job in jobs {
                    self.revoke_grace(Target::whole(job), out);
                    jobs::killed_steps::on_stop_requested(&mut self.tables, job);
                    self.stop_job(now, job, STOPPED_BY_SIGTERM, String::new(), out);
                }
            }
            ClusterEvent::CancelTasks { job, subtasks } => {
                for subtask in &subtasks {
                    self.revoke_grace(Target::subtask(job, *subtask), out);
                }
                self.cancel_tasks(now, job, subtasks, out);
            }
            ClusterEvent::StepDone { job, subtask, step } => {
                self.tables.commit_record(ClusterRecord::StepDone { job, subtask, step }, out);
            }
            ClusterEvent::StopKnown { job, subtask } => {
                stop_notes::record_stop_known(&mut self.tables, job, subtask, out)
            }
            ClusterEvent::Change { job, change } => self.on_change(now, job, change, out),
            ClusterEvent::Checkpoints { job, progress, polls_for_checkpoints } => {
                self.record_use_of_checkpoints(now, job, &progress, polls_for_checkpoints, out);
                let has_news = unsaved_work::on_checkpoint_counts(
                    &mut self.tables,
                    now,
                    job,
                    &progress,
                    polls_for_checkpoints,
                );
                if has_news && !self.moves.is_empty() {
                    self.tables.pass.request_pass();
                }
                gaps::maybe_record_can_save(&mut self.tables, job, out);
            }
            ClusterEvent::TimeAxis { boot, offset_ns } => {
                if self.tables.durable.axis != Some((boot, offset_ns)) {
                    self.tables.commit_record(ClusterRecord::Axis { boot, offset_ns }, out);
                }
            }
            ClusterEvent::Horizon { job, left_ns } => {
                self.step_job(now, job, JobEvent::Horizon { left_ns }, out);
            }
            ClusterEvent::ResultsRefused { job, subtasks } => {
                self.step_job(now, job, JobEvent::ResultsRefused { subtasks }, out);
            }
            ClusterEvent::ResultsLost { job, subtasks } => {
                self.step_job(now, job, JobEvent::ResultsLost { subtasks }, out);
            }
            ClusterEvent::MergeEnded { job, status } => {
                self.step_job(now, job, JobEvent::MergeEnded { status }, out);
            }
            ClusterEvent::CommandFailed { job, outcome } => {
                interactive::on_command_failed(&mut self.tables, job, outcome)
            }
            ClusterEvent::Drain { node, drain, reason } => {
                self.on_drain(now, node, drain, reason, out);
            }
            ClusterEvent::MoveJobs { nodes } => {
                self.moves.on_move_jobs(&mut self.tables.effects(out), &nodes)
            }
            ClusterEvent::Control(event) => self.on_control(now, event, out),
            ClusterEvent::ForgetJob { job } => self.forget_early(job, out),
            ClusterEvent::ForgetNode { node } => duplicate::on_forget_node(&mut self.tables, node, out),
        }
    }

    /// Does what is due after any event: deadlines, dependencies, a scheduling pass, and the sync that answers wait for.
    fn after_event(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        self.on_deadlines(now, out);
        self.process_deferred_ends(now, None, out);
        if time_axis::accepts_outage_estimate(&self.tables, self.power.has_providers()) {
            self.close_axis_gap(now, 0, out);
        }
        self.downtime.update_stalls(&mut self.tables.effects(out), now);
        self.stop_jobs_of_ended_reservations(now, out);
        self.advance_occupancies(now, out);
        // Dependent jobs must see how a job ended before that job is forgotten.
        self.resolve_aftercorr(now, out);
        self.resolve_dependencies(now, out);
        self.move_scripts_off_bad_nodes(now, out);
        ended::expire_ended_jobs(&mut self.tables, now, |id| self.dependencies.is_epilog_awaited(id), out);
        self.check_controlled_nodes(now, out);
        self.run_scheduling_pass(now, out);
        self.send_occupancy_orders(out);
        let awaited_seq = self.unsynced_submissions.last_seq().max(self.acks.last_seq());
        self.tables.journal.request_sync_of(awaited_seq, out);
    }

    /// When the next [`ClusterEvent::Deadline`] is needed, if no other event comes first.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Tick> {
        let tables = &self.tables;
        let first_end =
            tables.jobs.ended().oldest().filter(|(_, id)| !self.dependencies.is_epilog_awaited(*id));
        let mut expiry = first_end.map(|(since, _)| since.saturating_add(tables.config.ended_retention_ns));
        if let Some((since, _)) = tables.jobs.ended().oldest_requeueable() {
            expiry = expiry.min(Some(since.saturating_add(tables.config.min_job_age_ns)));
        }
        let mut start_time = self.dependencies.next_start_time();
        if (expiry.is_some() || start_time.is_some()) && tables.is_outage_length_estimated() {
            expiry = None;
            start_time = None;
        }
        let deadlines = [
            tables.nodes.leases().next_expiry(),
            tables.jobs.next_deadline(),
            tables.queue_index.next_deadline(),
            expiry,
            start_time,
            tables.pass.next_deadline(),
            self.downtime.next_deadline(),
            self.node_check_due(),
            self.held_launches.next_deadline(),
            tables.next_reservation_end().map(|(end, _)| end),
        ];
        deadlines.into_iter().flatten().min()
    }

    fn on_deadlines(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        while let Some(node) = self.tables.nodes.pop_expired_lease(now) {
            if self.tables.should_extend_expired_leases(now) {
                let config = &self.tables.config;
                self.tables.nodes.grant_lease(now, node, config.lease_ns, config);
            } else {
                self.on_lease_ended(now, node, out);
            }
        }
        while let Some(job) = self.tables.jobs.pop_due_job(now) {
            let is_uncertain = self.downtime.is_run_time_uncertain(&self.tables, now, job);
            let has_allocation = self.tables.durable.allocations.contains_key(&job);
            if has_allocation {
                self.on_allocation_deadline(now, job, is_uncertain, out);
            } else {
                self.on_time_limit_deadline(now, job, is_uncertain, out);
            }
            self.on_orphan_deadline(now, job, out);
            if deadlines::take_due_block_check(&mut self.tables, now, job) {
                self.step_job(now, job, JobEvent::Deadline, out);
            }
            if !has_allocation
                && let Some(live) = self.tables.jobs.live(job)
                && let Some(due) = live.next_deadline()
            {
                self.tables.jobs.add_deadline(due, job);
            }
        }
    }
}
