//! The cluster's state machine: which job gets which cores of which node, and what follows when nodes join, fall silent
//! or are lost. Decisions within a job are made by [`crate::job::Job`]. `(now, event)` in, actions out; this file only
//! dispatches.
//!
//! Some decisions between jobs are journalled (`DurableClusterState`): that a job exists, that a node was seen, is up,
//! lost or drained, and what an allocation holds. A job's cores are not journalled: nodes report what runs when they
//! register, and cores are assigned anew after a restart.

mod admit;
mod allocate;
mod allocation;
mod amount;
mod asleep;
mod axis;
mod carry;
mod cause;
mod change;
mod cores;
mod counted;
mod downtime;
mod durable;
mod ended;
mod event;
mod explain;
mod extent;
mod features;
mod fits;
mod gang;
mod gang_plan;
mod gate;
mod gather;
mod history;
mod holding;
mod incidents;
mod interactive;
mod job;
mod keep;
mod lanes;
mod lease;
mod licenses;
mod limits;
mod node;
mod on_demand;
mod order;
mod outage;
mod paired;
mod parts;
mod pass;
mod policy;
mod predict;
mod preempt;
mod preempt_text;
mod preemptor;
mod priority;
mod qos;
mod reconcile;
mod records;
mod report;
mod rerun;
mod reserved;
mod resume;
mod room;
mod script;
mod several;
mod share;
mod standing;
mod start_failure;
mod state;
mod step;
mod step_failure;
mod stock;
mod stopped;
mod stuck;
mod submit;
mod transfer;
mod trial;
mod twin;
mod unsaved;
mod victims;
mod view;
mod waiting;

#[cfg(test)]
mod tests;

pub use asleep::SpecOf;
pub use change::Rename;
pub use durable::ReplayError;
pub use ended::ShortOf;
pub use event::{Action, AllocationRequest, Event, Registration, Request, Submission, Told, is_large};
pub use features::Features;
pub use gang_plan::plan_gang;
pub use incidents::{Interruption, Preemptions};
pub use licenses::License;
pub use policy::{Account, Among, Calendar, Limits, Maintenance, Policy, Queue};
pub use qos::Qos;
pub use reserved::Reserved;
pub use standing::Barrier;
pub use twin::Twin;
pub use view::{JobView, NodeView};
pub use waiting::NEVER_MET;
pub use waiting::NameOf;

use crate::job::JobSpec;
use allocation::LiveAllocation;
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, Wants};
use durable::Durable;
use job::LiveJob;
use lease::Leases;
use node::LiveNode;
use order::{Hungry, Order};
use report::Acks;
use room::Room;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use waiting::Waiting;

/// A job's number, as users see it and the journal stores it. Never reused.
pub type JobId = u64;

/// A node's number in the journal and in a job's decisions. Never reused; 0 means no node.
pub type NodeId = u32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Config {
    /// Length of a lease: how long a node may run without contact, in ns.
    pub lease_ns: u64,
    pub terms: dc_model::lease::LeaseTerms,
    /// How much slower a node's clock may run than the scheduler's, in thousandths.
    pub drift_permille: u32,
    /// Extra time after a lease and its drift before a lost node's work is reassigned, in ns.
    pub margin_ns: u64,
    /// After this silence in ns, or a lease if that is shorter, a node may be down, and its jobs' time limits are
    /// deferred.
    pub silence_ns: u64,
    /// All nodes may be suspended together: while all are silent, none is lost.
    pub is_suspendable: bool,
    /// How long a job that is not detached waits for its client to reconnect, in ns.
    pub client_lost_ns: u64,
    /// Maximum number of ended jobs that are remembered.
    pub ended_max: usize,
    /// Maximum memory for ended jobs, in bytes.
    pub ended_bytes_max: u64,
    /// How long an ended job is remembered, in ns.
    pub ended_ns: u64,
    /// Maximum number of unfinished jobs.
    pub jobs_max: usize,
    /// Number of pending jobs that are decoded before there are cores for them.
    pub begun_ahead: usize,
}

impl Default for Config {
    fn default() -> Self {
        const SECOND: u64 = 1_000_000_000;
        Self {
            lease_ns: 60 * SECOND,
            terms: Default::default(),
            drift_permille: 1,
            margin_ns: 2 * SECOND,
            silence_ns: u64::MAX,
            is_suspendable: false,
            client_lost_ns: 60 * SECOND,
            ended_max: 10_000,
            ended_bytes_max: 64 << 20,
            ended_ns: 3600 * SECOND,
            jobs_max: 1_000_000,
            begun_ahead: 64,
        }
    }
}

/// The scheduler's state machine for all jobs and nodes.
#[derive(Debug)]
pub struct Cluster {
    config: Config,
    durable: Durable,
    /// Sequence number of the last journal record.
    seq: u64,
    durable_seq: u64,
    sync_asked_seq: u64,
    /// A record that is not yet durable, and since when. Measures the duration of a sync.
    syncing: Option<(u64, Tick)>,
    /// Duration of the last sync, in ns.
    sync_ns: u64,
    /// False while the disk is so full that only job ends and cancels are journalled.
    has_space: bool,
    has_begun: bool,
    /// Boxed, because rising keys leave the nodes of a map half empty.
    jobs: BTreeMap<JobId, Box<LiveJob>>,
    nodes: BTreeMap<NodeId, LiveNode>,
    allocations: BTreeMap<JobId, LiveAllocation>,
    /// Gather jobs, keyed by the job whose results they collect.
    gathers: BTreeMap<JobId, gather::Gather>,
    steps: step::Steps,
    deferred_ends: step_failure::DeferredEnds,
    /// Allocation requests that are answered once their record is durable.
    allocated: Vec<(u64, Request, JobId)>,
    order: Order,
    /// Usable nodes with at least one free core.
    rooms: BTreeSet<Room>,
    leases: Leases,
    downtime: downtime::JobDowntimes,
    on_demand: on_demand::OnDemand,
    acks: Acks,
    hungry: Hungry,
    /// Pending jobs still stored as their submitted bytes.
    asleep: BTreeSet<JobId>,
    waiting: Waiting,
    paired: paired::Paired,
    preemption: preempt::Preemption,
    spec_of: Option<SpecOf>,
    short_of: Option<ShortOf>,
    /// Free capacity or demand changed since the last scheduling pass.
    is_dirty: bool,
    /// Nodes that may still run what was launched before the restart.
    expected: BTreeSet<NodeId>,
    /// Jobs with attempts that are unaccounted for since the restart.
    uncertain: BTreeSet<JobId>,
    /// Scripts that may have to move to other nodes.
    unsettled_scripts: BTreeSet<JobId>,
    /// Set while an end report is handled: the latest end among the attempts of that job.
    reported_end: Option<Tick>,
    /// Jobs with a deadline, ordered by [`LiveJob::next_deadline`].
    due_jobs: BTreeSet<(Tick, JobId)>,
    ended: BTreeSet<(Tick, JobId)>,
    /// Memory used by ended jobs, in bytes.
    ended_bytes: u64,
    /// Accepted submissions that are answered once their record is durable.
    submitted: VecDeque<(u64, Request, JobId)>,
    /// Job decisions that are not yet durable: journal sequence number, job, and sequence number within the job.
    pending: VecDeque<(u64, JobId, u64)>,
    /// `NodeUp` records that are not yet durable.
    up_pending: VecDeque<(u64, NodeId)>,
    scratch: Vec<crate::job::Action>,
}

impl Cluster {
    #[must_use]
    pub fn new(config: Config) -> Self {
        Self::with(config, Durable::default())
    }

    fn with(config: Config, durable: Durable) -> Self {
        Self {
            config,
            durable,
            seq: 0,
            durable_seq: 0,
            sync_asked_seq: 0,
            syncing: None,
            sync_ns: 0,
            has_space: true,
            has_begun: false,
            jobs: BTreeMap::new(),
            nodes: BTreeMap::new(),
            allocations: BTreeMap::new(),
            gathers: BTreeMap::new(),
            steps: step::Steps::default(),
            deferred_ends: Default::default(),
            allocated: Vec::new(),
            order: Order::default(),
            rooms: BTreeSet::new(),
            leases: Leases::default(),
            downtime: downtime::JobDowntimes::default(),
            on_demand: on_demand::OnDemand::default(),
            acks: Acks::default(),
            hungry: Hungry::default(),
            asleep: BTreeSet::new(),
            waiting: Waiting::default(),
            paired: paired::Paired::default(),
            preemption: preempt::Preemption::default(),
            spec_of: None,
            short_of: None,
            is_dirty: false,
            expected: BTreeSet::new(),
            uncertain: BTreeSet::new(),
            unsettled_scripts: BTreeSet::new(),
            reported_end: None,
            due_jobs: BTreeSet::new(),
            ended: BTreeSet::new(),
            ended_bytes: 0,
            submitted: VecDeque::new(),
            pending: VecDeque::new(),
            up_pending: VecDeque::new(),
            scratch: Vec::new(),
        }
    }

    /// Applies a journal record, before [`ClusterEvent::Start`]. `spec` decodes a submitted job.
    ///
    /// # Errors
    /// When the record contradicts the state before it, or its job cannot be decoded.
    pub fn replay(
        &mut self,
        record: &ClusterRecord,
        spec: impl FnOnce(&Wants, &[u8]) -> Option<JobSpec>,
    ) -> Result<(), ReplayError> {
        self.durable.update(record, spec)
    }

    /// Sets the sequence number of the journal's last record. All records up to that one are durable.
    pub fn set_last_seq(&mut self, seq: u64) {
        (self.seq, self.durable_seq, self.sync_asked_seq) = (seq, seq, seq);
    }

    /// Applies new timeouts and limits. A changed lease applies to a node once it registers again; until then the node
    /// uses the lease last sent to it.
    pub fn set_config(&mut self, config: Config) {
        self.config = config;
    }

    /// Handles one event and appends the resulting actions to `out`, in order. `now` must never decrease.
    pub fn step(&mut self, now: Tick, event: Event, out: &mut Vec<Action>) {
        self.leases.outlast_suspension(now, &self.config);
        self.advance(now, out);
        let is_contact = matches!(event, Event::Begin | Event::Registered(_) | Event::Heard { .. });
        if is_contact && self.is_isolated(now) {
            self.on_outage_over(now);
        }
        let changes_nodes = matches!(event, Event::Begin | Event::Registered(_) | Event::Forget { .. });
        match event {
            Event::Begin => self.on_begin(now, out),
            Event::Due => {}
            Event::Resumed { last, is_guessed } => self.on_resumed(now, last, is_guessed, out),
            Event::Booted { node, at } => self.on_booted(node, at, out),
            Event::Stalled => self.on_outage_over(now),
            Event::Policy(rules) => self.on_policy(rules.0, rules.1, out),
            Event::Durable { seq } => self.on_durable(now, seq, out),
            Event::Space { there_is } => self.on_space(there_is),
            Event::Registered(registration) => self.on_registered(now, *registration, out),
            Event::Held { node, job, starter, held } => self.on_held(now, node, job, starter, held, out),
            Event::Settled { node } => self.on_settled(now, node, out),
            Event::Heard { node, number } => self.on_heard(now, node, number, out),
            Event::Gone { node } => self.on_gone(now, node, out),
            Event::Report { node, job, starter, seq, report } => {
                self.on_report(now, node, job, (starter, seq), *report, out);
            }
            Event::StarterClosed { node, job, asked } => {
                self.on_starter_closed(now, node, job, asked, out);
            }
            Event::UnusedDirectory { node, job } => self.on_unused_directory(node, job, out),
            Event::CannotOpen { node, job, why } => self.on_cannot_open(now, node, job, why, out),
            Event::Submit { request, job } => self.on_submit(now, request, *job, out),
            Event::Allocate { request, allocation } => self.on_allocate(request, *allocation, out),
            Event::Free { allocation } => self.on_free(now, allocation, allocation::STOPPED, out),
            Event::Followers { job, count } => {
                if count > 0 {
                    self.note_step_followed(job, out);
                }
                self.on_followers(now, job, count);
                self.abandon_merge(now, job, out);
            }
            Event::Stop { job, reason } => self.stop_job(now, job, reason, String::new(), out),
            Event::Cancel { jobs } => self.on_cancel(now, jobs, out),
            Event::CancelTasks { job, subtasks } => self.cancel_tasks(now, job, subtasks, out),
            Event::StopKnown { job, subtask } => self.note_stop_known(job, subtask, out),
            Event::Change { job, change } => self.on_change(now, job, change, out),
            Event::Checkpoints { job, said, is_asking } => {
                self.note_use_of_dc(now, job, &said, out);
                self.on_checkpoints(now, job, &said, is_asking);
            }
            Event::Axis { boot, offset_ns } => {
                if self.durable.axis != Some((boot, offset_ns)) {
                    self.commit(ClusterRecord::Axis { boot, offset_ns }, out);
                }
            }
            Event::Horizon { job, left_ns } => {
                self.step_job(now, job, crate::job::Event::Horizon { left_ns }, out);
            }
            Event::ResultsRefused { job, subtasks } => {
                self.step_job(now, job, crate::job::Event::ResultsRefused { subtasks }, out);
            }
            Event::ResultsLost { job, subtasks } => {
                self.step_job(now, job, crate::job::Event::ResultsLost { subtasks }, out);
            }
            Event::MergeEnded { job, status } => {
                self.step_job(now, job, crate::job::Event::MergeEnded { status }, out);
            }
            Event::Drain { node, drain, reason } => self.on_drain(now, node, drain, reason, out),
            Event::Forget { node } => self.on_forget(node, out),
        }
        if is_contact {
            self.leases.on_contact(now);
        }
        if changes_nodes {
            self.order.extents.take();
        }
        if self.has_begun {
            self.on_due(now, out);
            self.want_deferred_ends(now, out);
            self.maybe_accept_guess(now, out);
            self.settle_standstills(now, out);
            self.end_reservations(now, out);
            // Dependent jobs must see how a job ended before that job is forgotten.
            self.want_paired(now, out);
            self.want_waiting(now, out);
            self.want_moves(now, out);
            self.forget_ended(now, out);
            self.want_cores(now, out);
            self.want_sync(out);
        }
        if self.seq > self.durable_seq {
            self.syncing.get_or_insert((self.seq, now));
        }
    }

    /// When the next [`ClusterEvent::Deadline`] is needed, if no other event comes first.
    #[must_use]
    pub fn due(&self) -> Option<Tick> {
        let ended = self.ended.first().map(|(since, _)| since.saturating_add(self.config.ended_ns));
        let [ended, begin] = [ended, self.waiting.due()].map(|due| due.filter(|_| !self.is_time_guessed()));
        [self.leases.due(), self.due_jobs.first().map(|(due, _)| *due), self.order.due(), ended, begin]
            .into_iter()
            .chain([self.preemption.due(), self.downtime.due])
            .flatten()
            .chain(self.next_reservation_end().map(|(end, _)| end))
            .min()
    }

    fn on_due(&mut self, now: Tick, out: &mut Vec<Action>) {
        while let Some(node) = self.leases.take_due(now) {
            if self.are_nodes_reprieved(now) {
                self.leases.grant(now, node, self.config.lease_ns, &self.config);
            } else {
                self.on_lease_ended(now, node, out);
            }
        }
        while let Some((due, job)) = self.due_jobs.first().copied() {
            if due > now {
                break;
            }
            self.due_jobs.remove(&(due, job));
            if self.durable.allocations.contains_key(&job) {
                self.on_allocation_due(now, job, out);
                self.on_command_due(now, job, out);
            } else {
                self.on_job_due(now, job, out);
            }
        }
    }

    /// Applies a record to the durable state and appends it to the journal.
    fn commit(&mut self, record: ClusterRecord, out: &mut Vec<Action>) {
        let updated = self.durable.update(&record, |_, _| None);
        assert!(updated.is_ok(), "the core proposed what cannot stand: {record:?}");
        self.append(record, 0, out);
    }

    /// Appends an already applied record to the journal.
    fn append(&mut self, record: ClusterRecord, job_seq: u64, out: &mut Vec<Action>) {
        self.seq += 1;
        out.push(Action::Append { seq: self.seq, job_seq, record });
    }

    fn want_sync(&mut self, out: &mut Vec<Action>) {
        let waits = self.submitted.back().is_some_and(|(seq, ..)| *seq > self.sync_asked_seq)
            || self.acks.last_seq().is_some_and(|seq| seq > self.sync_asked_seq);
        if waits {
            self.ask_sync(out);
        }
    }

    fn ask_sync(&mut self, out: &mut Vec<Action>) {
        if self.sync_asked_seq < self.seq {
            self.sync_asked_seq = self.seq;
            out.push(Action::Sync);
        }
    }
}
