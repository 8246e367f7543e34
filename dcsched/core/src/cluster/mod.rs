//! The cluster's state machine: which job gets which cores of which node, and what follows when nodes join, fall silent
//! or are lost. Decisions within a job are made by [`dc_job::job::Job`]. `(now, event)` in, actions out; this file only
//! dispatches.
//!
//! Some decisions between jobs are journalled (`DurableClusterState`): that a job exists, that a node was seen, is up,
//! lost or drained, and what an allocation holds. A job's cores are not journalled: nodes report what runs when they
//! register, and cores are assigned anew after a restart.

mod admission;
mod control;
mod event;
mod jobs;
mod moves;
mod nodes;
mod occupancy;
mod power;
mod preemption;
mod priority;
mod query;
mod scheduling;
mod shape;
mod state;

#[cfg(test)]
mod tests;

pub use admission::change::RenameJobFn;
pub use admission::dependencies::JobNameFn;
pub use admission::dependencies::UNMET_DEPENDENCY_PREFIX;
pub use admission::undecoded::DecodeSpecFn;
pub use control::ControlEvent;
pub use event::{
    AllocationSubmission, ClientRequestId, ClusterAction, ClusterEvent, DecodedSubmission, JobSubmission,
    NodeRegistration, is_large_job,
};
pub use jobs::ended::ShortenRecordFn;
pub use jobs::holdings::ScriptNode;
pub use nodes::duplicate::DuplicateNode;
pub use power::{PowerRules, ProviderCommand};
pub use priority::budgets::BudgetPeriodStart;
pub use priority::charge::JobMeter;
pub use priority::policy::{
    AccountPolicy, AllowList, JobLimits, MaintenanceWindow, NodeWeights, QueuePolicy, SchedulingPolicy,
    SiteCalendar,
};
pub use priority::qos::QosPolicy;
pub use query::node_jobs::jobs_on_node;
pub use query::status::PendingReason;
pub use query::view::{JobView, NodeView};
pub use scheduling::features::NodeFeatures;
pub use scheduling::forecast::{ForecastStart, forecast_starts};
pub use scheduling::licenses::SiteLicense;
pub use scheduling::operator_reservations::OperatorReservation;
pub use shape::{ArrayTaskNeed, ShapeRules};
pub use state::durable::ClusterReplayError;
pub use state::incidents::{PreemptionHistory, ScriptInterruption};
pub use state::script_steps::ScriptStepHistory;

use admission::dependencies::DependencyTracker;
use dc_job::job::JobSpec;
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, ResourceRequest};
use jobs::allocation::LiveAllocation;
use nodes::lease::NodeLeases;
use nodes::report::PendingReportAcks;
use priority::queue_index::{PendingJobSet, QueueIndex};
use scheduling::free_nodes::FreeNodes;
use state::durable::DurableClusterState;
use state::live_job::LiveJob;
use state::live_node::LiveNode;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A job's number, as users see it and the journal stores it. Never reused.
pub type JobId = u64;

/// A node's number in the journal and in a job's decisions. Never reused; 0 means no node.
pub type NodeId = u32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterConfig {
    /// Length of a lease: how long a node may run without contact, in ns.
    pub lease_ns: u64,
    pub lease_terms: dc_model::lease::LeaseTerms,
    /// How much slower a node's clock may run than the scheduler's, in thousandths.
    pub drift_permille: u32,
    /// Extra time after a lease and its drift before a lost node's work is reassigned, in ns.
    pub lease_margin_ns: u64,
    /// After a node has been silent for this many ns, or for a lease if that is shorter, it may be down, and its jobs'
    /// time limits are deferred.
    pub silence_ns: u64,
    /// All nodes may be suspended together: while all are silent, none is lost.
    pub is_suspendable: bool,
    /// How long a job that is not detached waits for its client to reconnect, in ns.
    pub client_lost_ns: u64,
    /// Maximum number of ended jobs that are remembered.
    pub ended_jobs_max: usize,
    /// Maximum memory for ended jobs, in bytes.
    pub ended_bytes_max: u64,
    /// How long an ended job is remembered, in ns.
    pub ended_retention_ns: u64,
    /// Maximum number of unfinished jobs.
    pub jobs_max: usize,
    /// Number of pending jobs that are decoded before there are cores for them.
    pub decode_ahead_jobs: usize,
    /// Whether a job may have a gather.
    pub allows_mpi_gather: bool,
    /// How long a node may take to reboot, in ns.
    pub reboot_timeout_ns: u64,
}

impl Default for ClusterConfig {
    fn default() -> Self {
        const SECOND: u64 = 1_000_000_000;
        Self {
            lease_ns: 60 * SECOND,
            lease_terms: Default::default(),
            drift_permille: 1,
            lease_margin_ns: 2 * SECOND,
            silence_ns: u64::MAX,
            is_suspendable: false,
            client_lost_ns: 60 * SECOND,
            ended_jobs_max: 10_000,
            ended_bytes_max: 64 << 20,
            ended_retention_ns: 3600 * SECOND,
            jobs_max: 1_000_000,
            decode_ahead_jobs: 64,
            allows_mpi_gather: true,
            reboot_timeout_ns: 1200 * SECOND,
        }
    }
}

/// The scheduler's state machine for all jobs and nodes.
#[derive(Debug)]
pub struct Cluster {
    config: ClusterConfig,
    durable: DurableClusterState,
    /// Sequence number of the last journal record.
    seq: u64,
    durable_seq: u64,
    sync_requested_seq: u64,
    /// The sequence number of a journal record that is not yet durable, and since when it waits. Used to measure the
    /// duration of a sync.
    sync_in_flight: Option<(u64, Tick)>,
    /// Duration of the last sync, in ns.
    last_sync_ns: u64,
    /// False while the disk is so full that only job ends and cancels are journalled.
    has_disk_space: bool,
    has_started: bool,
    /// The live state of each job. Boxed, because rising keys leave the nodes of a map half empty.
    jobs: BTreeMap<JobId, Box<LiveJob>>,
    nodes: BTreeMap<NodeId, LiveNode>,
    allocations: BTreeMap<JobId, LiveAllocation>,
    task_allocations: jobs::task_allocations::TaskAllocations,
    occupancies: occupancy::OccupancyTable,
    held_launches: occupancy::HeldLaunches,
    /// Gather jobs, keyed by the job whose results they collect.
    gathers: BTreeMap<JobId, jobs::gather::GatherJob>,
    early_gathers: jobs::early_gather::EarlyGathers,
    steps: jobs::step::StepTracker,
    deferred_ends: jobs::step_failure::DeferredScriptEnds,
    /// Allocation requests that are answered once their record is durable.
    unsynced_allocations: Vec<(u64, ClientRequestId, JobId)>,
    queue_index: QueueIndex,
    free_nodes: FreeNodes,
    host_order: scheduling::host_order::HostOrder,
    leases: NodeLeases,
    downtime: nodes::downtime::JobDowntimes,
    on_demand: nodes::on_demand::OnDemandNodes,
    acks: PendingReportAcks,
    pending_jobs: PendingJobSet,
    /// Pending jobs still stored as their submitted bytes.
    undecoded_jobs: BTreeSet<JobId>,
    dependencies: DependencyTracker,
    aftercorr: admission::aftercorr::AftercorrTracker,
    preemption: preemption::claims::PreemptionState,
    moves: moves::MoveState,
    reboot_timers: control::reboot::RebootTimers,
    power: power::PowerSaving,
    /// When the nodes that are down, reboot or have a provider are next examined.
    next_node_check: Tick,
    decode_spec: Option<DecodeSpecFn>,
    shorten_record: Option<ShortenRecordFn>,
    /// Free capacity or demand changed since the last scheduling pass.
    needs_pass: bool,
    /// Nodes that may still run attempts launched before the scheduler's restart.
    unreported_nodes: BTreeSet<NodeId>,
    /// Jobs with attempts that are unaccounted for since the scheduler's restart.
    unreconciled_jobs: BTreeSet<JobId>,
    /// Scripts that may have to move to other nodes.
    scripts_to_check: BTreeSet<JobId>,
    /// While a report of ended attempts is handled: the latest end time among the attempts of its job.
    reported_end: Option<Tick>,
    /// Jobs with a deadline, ordered by [`LiveJob::next_deadline`].
    job_deadlines: BTreeSet<(Tick, JobId)>,
    ended_jobs: BTreeSet<(Tick, JobId)>,
    /// Memory used by ended jobs, in bytes.
    ended_bytes: u64,
    /// Accepted submissions that are answered once their record is durable.
    unsynced_submissions: VecDeque<(u64, ClientRequestId, JobId)>,
    /// Job decisions that are not yet durable: journal sequence number, job, and sequence number within the job.
    unsynced_decisions: VecDeque<(u64, JobId, u64)>,
    /// `NodeUp` records that are not yet durable.
    unsynced_node_ups: VecDeque<(u64, NodeId)>,
    scratch_actions: Vec<dc_job::job::JobAction>,
}

impl Cluster {
    #[must_use]
    pub fn new(config: ClusterConfig) -> Self {
        Self::from_durable(config, DurableClusterState::default())
    }

    fn from_durable(config: ClusterConfig, durable: DurableClusterState) -> Self {
        Self {
            config,
            durable,
            seq: 0,
            durable_seq: 0,
            sync_requested_seq: 0,
            sync_in_flight: None,
            last_sync_ns: 0,
            has_disk_space: true,
            has_started: false,
            jobs: BTreeMap::new(),
            nodes: BTreeMap::new(),
            allocations: BTreeMap::new(),
            task_allocations: Default::default(),
            occupancies: Default::default(),
            held_launches: Default::default(),
            gathers: BTreeMap::new(),
            early_gathers: Default::default(),
            steps: jobs::step::StepTracker::default(),
            deferred_ends: Default::default(),
            unsynced_allocations: Vec::new(),
            queue_index: QueueIndex::default(),
            free_nodes: FreeNodes::default(),
            host_order: Default::default(),
            leases: NodeLeases::default(),
            downtime: nodes::downtime::JobDowntimes::default(),
            on_demand: nodes::on_demand::OnDemandNodes::default(),
            acks: PendingReportAcks::default(),
            pending_jobs: PendingJobSet::default(),
            undecoded_jobs: BTreeSet::new(),
            dependencies: DependencyTracker::default(),
            aftercorr: admission::aftercorr::AftercorrTracker::default(),
            preemption: preemption::claims::PreemptionState::default(),
            moves: moves::MoveState::default(),
            reboot_timers: Default::default(),
            power: Default::default(),
            next_node_check: 0,
            decode_spec: None,
            shorten_record: None,
            needs_pass: false,
            unreported_nodes: BTreeSet::new(),
            unreconciled_jobs: BTreeSet::new(),
            scripts_to_check: BTreeSet::new(),
            reported_end: None,
            job_deadlines: BTreeSet::new(),
            ended_jobs: BTreeSet::new(),
            ended_bytes: 0,
            unsynced_submissions: VecDeque::new(),
            unsynced_decisions: VecDeque::new(),
            unsynced_node_ups: VecDeque::new(),
            scratch_actions: Vec::new(),
        }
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
        self.durable.apply_record(record, spec)
    }

    /// Sets the sequence number of the journal's last record. All records up to that one are durable.
    pub fn set_last_seq(&mut self, seq: u64) {
        (self.seq, self.durable_seq, self.sync_requested_seq) = (seq, seq, seq);
    }

    /// Applies new timeouts and limits. A changed lease applies to a node once it registers again; until then the node
    /// uses the lease last sent to it.
    pub fn set_config(&mut self, config: ClusterConfig) {
        self.config = config;
    }

    /// Handles one event and appends the resulting actions to `out`, in order. `now` must never decrease.
    pub fn step(&mut self, now: Tick, event: ClusterEvent, out: &mut Vec<ClusterAction>) {
        self.leases.renew_after_suspension(now, &self.config);
        self.advance_queue_clock(now, out);
        let is_contact = matches!(
            event,
            ClusterEvent::Start | ClusterEvent::Registered(_) | ClusterEvent::Heartbeat { .. }
        );
        let is_refused =
            matches!(&event, ClusterEvent::Registered(it) if self.duplicate_node(it, now).is_some());
        if is_contact && self.is_scheduler_isolated(now) {
            self.on_outage_over(now);
        }
        let changes_nodes = matches!(
            event,
            ClusterEvent::Start | ClusterEvent::Registered(_) | ClusterEvent::ForgetNode { .. }
        );
        match event {
            ClusterEvent::Start => self.on_start(now, out),
            ClusterEvent::ShuttingDown => return self.save_all_usage(out),
            ClusterEvent::Deadline => {}
            ClusterEvent::Resumed { last, is_guessed } => {
                self.on_scheduler_resumed(now, last, is_guessed, out)
            }
            ClusterEvent::Booted { node, at } => self.on_node_booted(node, at, out),
            ClusterEvent::Stalled => self.on_outage_over(now),
            ClusterEvent::Policy(rules) => self.on_policy_changed(rules.0, rules.1, out),
            ClusterEvent::Durable { seq } => {
                self.on_durable(now, seq, out);
                for array in std::mem::take(&mut self.task_allocations.awaiting_sync) {
                    self.release_task_allocations(now, array, out);
                }
            }
            ClusterEvent::DiskSpace { has_space } => self.on_disk_space(has_space),
            ClusterEvent::Registered(registration) => self.on_node_registered(now, *registration, out),
            ClusterEvent::AttemptsListed { node, job, starter, held } => {
                self.on_attempts_listed(now, node, job, starter, held, out)
            }
            ClusterEvent::ListingComplete { node } => self.on_listing_complete(now, node, out),
            ClusterEvent::Occupancy { node, report } => self.on_occupancy_report(now, node, report, out),
            ClusterEvent::Heartbeat { node, number } => self.on_heartbeat(now, node, number, out),
            ClusterEvent::NodeDisconnected { node } => self.on_node_disconnected(now, node, out),
            ClusterEvent::StarterReport { node, job, starter, seq, report } => {
                self.on_starter_report(now, node, job, (starter, seq), *report, out);
            }
            ClusterEvent::StarterClosed { node, job, asked } => {
                self.on_starter_closed(now, node, job, asked, out);
            }
            ClusterEvent::UnusedDirectory { node, job } => self.on_unused_directory(node, job, out),
            ClusterEvent::NodeRefusedJob { node, job, why } => {
                self.on_node_refused_job(now, node, job, why, out)
            }
            ClusterEvent::Submit { request, job } => self.on_submit(now, request, *job, out),
            ClusterEvent::Allocate { request, allocation } => self.on_allocate(request, *allocation, out),
            ClusterEvent::FreeAllocation { allocation } => {
                self.free_allocation(now, allocation, jobs::allocation::STOPPED_BY_SIGTERM, out)
            }
            ClusterEvent::SubscriberCount { job, count } => {
                if count > 0 {
                    self.on_step_subscribed(job, out);
                }
                self.on_subscriber_count(now, job, count);
                self.abandon_merge(now, job, out);
            }
            ClusterEvent::Stop { job, reason } => {
                self.revoke_preempt_grace((job, None), out);
                self.stop_job(now, job, reason, String::new(), out);
            }
            ClusterEvent::Cancel { jobs } => self.on_cancel(now, jobs, out),
            ClusterEvent::CancelTasks { job, subtasks } => {
                subtasks.iter().for_each(|subtask| self.revoke_preempt_grace((job, Some(*subtask)), out));
                self.cancel_tasks(now, job, subtasks, out);
            }
            ClusterEvent::StepDone { job, subtask, step } => {
                self.commit_record(dc_model::cluster::ClusterRecord::StepDone { job, subtask, step }, out);
            }
            ClusterEvent::StopKnown { job, subtask } => self.record_stop_known(job, subtask, out),
            ClusterEvent::Change { job, change } => self.on_change(now, job, change, out),
            ClusterEvent::Checkpoints { job, progress, polls_for_checkpoints } => {
                self.record_use_of_checkpoints(now, job, &progress, polls_for_checkpoints, out);
                self.on_checkpoint_counts(now, job, &progress, polls_for_checkpoints);
                self.maybe_record_can_save(job, out);
            }
            ClusterEvent::TimeAxis { boot, offset_ns } => {
                if self.durable.axis != Some((boot, offset_ns)) {
                    self.commit_record(ClusterRecord::Axis { boot, offset_ns }, out);
                }
            }
            ClusterEvent::Horizon { job, left_ns } => {
                self.step_job(now, job, dc_job::job::JobEvent::Horizon { left_ns }, out);
            }
            ClusterEvent::ResultsRefused { job, subtasks } => {
                self.step_job(now, job, dc_job::job::JobEvent::ResultsRefused { subtasks }, out);
            }
            ClusterEvent::ResultsLost { job, subtasks } => {
                self.step_job(now, job, dc_job::job::JobEvent::ResultsLost { subtasks }, out);
            }
            ClusterEvent::MergeEnded { job, status } => {
                self.step_job(now, job, dc_job::job::JobEvent::MergeEnded { status }, out);
            }
            ClusterEvent::Drain { node, drain, reason } => self.on_drain(now, node, drain, reason, out),
            ClusterEvent::MoveJobs { nodes } => self.on_move_jobs(&nodes, out),
            ClusterEvent::Control(event) => self.on_control(now, event, out),
            ClusterEvent::ForgetNode { node } => self.on_forget_node(node, out),
        }
        if is_refused {
            self.leases.on_refused_contact(now);
        } else if is_contact {
            self.leases.on_contact(now);
        }
        if changes_nodes {
            self.queue_index.queue_sizes.take();
        }
        if self.has_started {
            self.on_deadlines(now, out);
            self.process_deferred_ends(now, out);
            self.maybe_accept_outage_estimate(now, out);
            self.update_stalls(now, out);
            self.stop_jobs_of_ended_reservations(now, out);
            self.advance_occupancies(now, out);
            // Dependent jobs must see how a job ended before that job is forgotten.
            self.resolve_aftercorr(now, out);
            self.resolve_dependencies(now, out);
            self.move_scripts_off_bad_nodes(now, out);
            self.expire_ended_jobs(now, out);
            self.check_controlled_nodes(now, out);
            self.run_scheduling_pass(now, out);
            self.send_occupancy_orders(out);
            self.request_sync_if_awaited(out);
        }
        if self.seq > self.durable_seq {
            self.sync_in_flight.get_or_insert((self.seq, now));
        }
    }

    /// When the next [`ClusterEvent::Deadline`] is needed, if no other event comes first.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Tick> {
        let ended =
            self.ended_jobs.first().map(|(since, _)| since.saturating_add(self.config.ended_retention_ns));
        let [ended, begin] = [ended, self.dependencies.next_start_time()]
            .map(|due| due.filter(|_| !self.is_outage_length_estimated()));
        [
            self.leases.next_expiry(),
            self.job_deadlines.first().map(|(due, _)| *due),
            self.queue_index.next_deadline(),
            ended,
            begin,
        ]
        .into_iter()
        .chain([
            self.preemption.next_deadline(),
            self.downtime.next_check,
            self.node_check_due(),
            self.held_launches.next_deadline(),
        ])
        .flatten()
        .chain(self.next_reservation_end().map(|(end, _)| end))
        .min()
    }

    fn on_deadlines(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        while let Some(node) = self.leases.pop_expired(now) {
            if self.should_extend_expired_leases(now) {
                self.leases.grant_lease(now, node, self.config.lease_ns, &self.config);
            } else {
                self.on_lease_ended(now, node, out);
            }
        }
        while let Some((due, job)) = self.job_deadlines.first().copied() {
            if due > now {
                break;
            }
            self.job_deadlines.remove(&(due, job));
            if self.durable.allocations.contains_key(&job) {
                self.on_allocation_deadline(now, job, out);
                self.on_orphan_deadline(now, job, out);
            } else {
                self.on_job_deadline(now, job, out);
            }
        }
    }

    /// Applies a record to the durable state and appends it to the journal.
    fn commit_record(&mut self, record: ClusterRecord, out: &mut Vec<ClusterAction>) {
        let updated = self.durable.apply_record(&record, |_, _| None);
        assert!(updated.is_ok(), "the core proposed what cannot stand: {record:?}");
        self.append_to_journal(record, 0, out);
    }

    /// Appends an already applied record to the journal.
    fn append_to_journal(&mut self, record: ClusterRecord, job_seq: u64, out: &mut Vec<ClusterAction>) {
        self.seq += 1;
        out.push(ClusterAction::Append { seq: self.seq, job_seq, record });
    }

    fn request_sync_if_awaited(&mut self, out: &mut Vec<ClusterAction>) {
        let waits = self.unsynced_submissions.back().is_some_and(|(seq, ..)| *seq > self.sync_requested_seq)
            || self.acks.last_seq().is_some_and(|seq| seq > self.sync_requested_seq);
        if waits {
            self.request_sync(out);
        }
    }

    fn request_sync(&mut self, out: &mut Vec<ClusterAction>) {
        if self.sync_requested_seq < self.seq {
            self.sync_requested_seq = self.seq;
            out.push(ClusterAction::Sync);
        }
    }
}
