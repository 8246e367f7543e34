//! The state machine of one job: `(now, event)` in, actions out. This file only dispatches.
//!
//! `on_event` handles events, and `propose_actions` decides what should follow. Each decision becomes a record, changes
//! the durable state only through `update`, and is appended to the journal before any action that depends on it leaves
//! the core.

mod balance;
mod block;
mod cancel;
mod durable;
mod durable_bytes;
mod entry;
mod entry_bytes;
mod event;
mod gang;
mod gang_lists;
mod gang_parts;
mod gang_seats;
mod hand_over;
mod horizon;
mod live;
mod next;
mod on;
pub mod order;
mod outside;
mod parts;
mod past;
mod pause;
mod queue;
mod relaunch;
mod requeue;
mod rerun;
mod resize;
mod restart;
mod rules;
mod running;
mod sizes;
mod spec;
mod take_up;
mod unknown;
mod want;

pub use durable::{Durable, JobPhase};
pub use entry::{Checkpoints, Entry, NextStart, Phase, Refused};
pub use event::{Action, Event, Member};
pub use gang::{gang_members, gang_ranks, gang_spread};
pub use gang_lists::lists;
pub use parts::{Appetite, Spread};
pub use past::Past;
pub use restart::is_worthwhile;
pub(crate) use rules::Rules;
pub use running::Running;
pub use spec::{JobSpec, Most, Need};

pub use crate::seats::PartSpec;

use crate::cost::CostModel;
use dc_model::{Record, SubtaskId, Tick};
use live::Live;
use std::sync::Arc;
use take_up::Adopted;

/// A journal that contradicts itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReplayError {
    /// The record that contradicts those before it.
    pub seq: u64,
    pub record: Record,
}

impl std::fmt::Display for ReplayError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the journal is inconsistent at record {}: {:?} is invalid there", self.seq, self.record)
    }
}

impl std::error::Error for ReplayError {}

/// The state machine of one job, on one machine or on shares of several nodes.
#[derive(Clone, Debug)]
pub struct Job {
    spec: Arc<JobSpec>,
    durable: Durable,
    live: Live,
    /// The kernel's cost as learned in earlier runs and in this one.
    cost: CostModel,
    /// The ranks of an MPI job.
    gang: Option<gang::Gang>,
    /// The number of subtasks that are waiting, granted or computing.
    unfinished: usize,
    /// The number of subtasks that have failed permanently.
    failed: usize,
    finished: bool,
    is_paused: bool,
    rules: Rules,
    /// The highest attempt number used by each subtask whose earlier attempt was reinstated.
    superseded: std::collections::BTreeMap<SubtaskId, dc_model::Attempt>,
    /// The latest attempt of each subtask that was stopped by [`JobEvent::Requeue`].
    requeued: std::collections::BTreeMap<SubtaskId, dc_model::Attempt>,
    /// The subtasks that were running at their [`JobEvent::Cancel`].
    cancelled: std::collections::BTreeSet<SubtaskId>,
    /// Why the job was stopped, once it has ended.
    stopped_for: Option<dc_model::StopReason>,
    /// See [`JobEvent::Yield`].
    yields: bool,
    most: Most,
    observed: resize::Observed,
    evidence: rerun::RerunEvidence,
}

impl Job {
    /// Creates a job that has not started.
    #[must_use]
    pub fn new(spec: JobSpec) -> Self {
        let durable = Durable::of(&spec);
        Self::with(spec, durable)
    }

    /// Rebuilds a job from its journal.
    pub fn replay<'a>(
        spec: JobSpec,
        records: impl IntoIterator<Item = &'a Record>,
    ) -> Result<Self, ReplayError> {
        let durable = Self::apply(&spec, records)?;
        Ok(Self::with(spec, durable))
    }

    /// Rebuilds a job from the files of its directory, which may have followed edits of the domain.
    pub fn stored(
        spec: JobSpec,
        record: &dc_model::job::JobRecord,
        journal: &[(u64, Record)],
    ) -> Result<Self, ReplayError> {
        let mut durable = Self::apply(&spec, record.current(journal))?;
        durable.seq = journal.last().map_or(0, |(seq, _)| *seq);
        Ok(Self::with(spec, durable))
    }

    fn apply(
        spec: &JobSpec,
        records: impl IntoIterator<Item = impl std::borrow::Borrow<Record>>,
    ) -> Result<Durable, ReplayError> {
        let mut durable = Durable::of(spec);
        for record in records {
            let record = record.borrow();
            durable
                .update(record)
                .map_err(|_| ReplayError { seq: durable.seq + 1, record: record.clone() })?;
        }
        Ok(durable)
    }

    /// Seeds the cost model from earlier runs, to predict subtask times before the first one has ended. The order of
    /// subtasks is unaffected. Not part of the durable state.
    #[must_use]
    pub fn learned(mut self, before: CostModel) -> Self {
        self.cost = before;
        self
    }

    fn with(spec: JobSpec, durable: Durable) -> Self {
        let live = Live::new(&spec, &durable);
        let gang = spec.is_gang().then(|| gang::Gang::new(&spec));
        let most = Most::of(&spec.needs);
        let mut job = Self {
            spec: Arc::new(spec),
            most,
            gang,
            durable,
            live,
            cost: CostModel::default(),
            unfinished: 0,
            failed: 0,
            finished: false,
            is_paused: false,
            rules: Rules::default(),
            stopped_for: None,
            superseded: Default::default(),
            requeued: Default::default(),
            cancelled: Default::default(),
            yields: false,
            observed: resize::Observed::default(),
            evidence: rerun::RerunEvidence::default(),
        };
        job.count();
        job.apply_all_sizes();
        job
    }

    /// Handles one event and appends the resulting actions to `out`, in order. `now` only grows.
    pub fn step(&mut self, now: Tick, event: Event, out: &mut Vec<Action>) {
        self.step_all(now, [event], out);
    }

    /// Handles several events before proposing any action. Used when a node share joins together with the attempts that
    /// run on it, so that nothing is launched on cores in use.
    pub fn step_all(&mut self, now: Tick, events: impl IntoIterator<Item = Event>, out: &mut Vec<Action>) {
        events.into_iter().for_each(|event| self.on(now, event, out));
        if self.durable.phase != JobPhase::New {
            self.want(out);
        }
    }

    fn on(&mut self, now: Tick, event: Event, out: &mut Vec<Action>) {
        match event {
            Event::Begin => self.on_begin(out),
            Event::Durable { seq } => self.live.on_durable(seq),
            Event::Window { grants } => self.live.set_window(grants),
            Event::Started { subtask, attempt, from } => self.on_started(subtask, attempt, from, out),
            Event::Vacated { subtask, attempt } => self.on_vacated(subtask, attempt),
            Event::Asks { subtask, attempt } => self.on_asks(subtask, attempt),
            Event::Ended {
                subtask,
                attempt,
                outcome,
                ran_ns,
                stopped,
                checkpoint,
                progress_cells,
                result,
            } => {
                // The ranks of a gang wait for each other: their run time does not depend on their own cells
                // alone.
                let is_it = self.is_heard(subtask, attempt);
                if is_it && outcome.success() && !stopped && self.gang.is_none() {
                    self.observe(subtask, ran_ns);
                    self.follow_time(ran_ns, out);
                }
                let end = on::End { outcome, stopped, checkpoint, progress_cells, result };
                self.on_ended(subtask, attempt, &end, out);
            }
            Event::Node { host, cores, usable, predicted_ns } => {
                if self.durable.phase == JobPhase::Running {
                    self.commit(Record::Node { host, cores, usable, predicted_ns }, out);
                }
            }
            Event::Measured { subtask, attempt, ran_ns, kept_ns, worked_ns } => {
                if self.is_heard(subtask, attempt) {
                    let ended_ns = now;
                    let [ran_ns, kept_ns, worked_ns] =
                        [ran_ns, kept_ns, worked_ns].map(|ns| self.share_ns(subtask, ns.min(ran_ns)));
                    self.commit(
                        Record::Measured { subtask, attempt, ended_ns, ran_ns, kept_ns, worked_ns },
                        out,
                    );
                }
            }
            Event::Horizon { left_ns } => self.live.horizon_ns = Some(left_ns),
            Event::Peak { subtask, attempt, bytes } => {
                if self.is_heard(subtask, attempt) {
                    self.follow_memory(subtask, bytes, out);
                }
            }
            Event::Footprint { subtask, attempt, footprint } => {
                self.on_footprint(subtask, attempt, footprint)
            }
            Event::NodeMemory { bytes } => self.observed.node_bytes = Some(bytes),
            Event::StarterLost => self.on_starter_lost(out),
            Event::Stop { reason } => self.on_stop(reason, out),
            Event::MergeEnded { status } => self.on_merge_ended(status, out),
            Event::ResultsLost { subtasks } => self.on_results_lost(&subtasks, out),
            Event::ResultsRefused { subtasks } => self.on_results_refused(&subtasks, out),
            Event::PartJoined(part) => self.on_part_joined(&part),
            Event::PartLost { part, why } => self.on_part_lost(part, why, out),
            Event::Withdrawn { node, is_withdrawn } => {
                let parts = self.gang.iter_mut().flat_map(|gang| gang.parts.values_mut());
                parts.for_each(|seats| seats.withdraw(node, is_withdrawn));
                self.live.withdraw(node, is_withdrawn);
            }
            Event::Paused(is_paused) => self.on_paused(is_paused, out),
            Event::Block { subtasks, is_blocked } => self.on_block(subtasks, is_blocked),
            Event::Cancel { subtasks } => self.on_cancel(&subtasks, out),
            Event::Requeue { subtasks } => self.on_requeue(&subtasks, out),
            Event::Yield(node) => self.on_yield(node, out),
            Event::TakeUp => self.on_take_up(out),
            Event::Adopted { subtask, attempt, rank, part, cores } => {
                self.on_adopted(Adopted { subtask, attempt, rank, part, cores: &cores }, out);
            }
            Event::Ran { subtask, attempt, rank, cpus, node } => {
                self.on_ran((subtask, attempt), rank, cpus, node, out)
            }
            Event::Reinstated { subtask, attempt, node, is_last_sent } => {
                self.on_reinstated(subtask, attempt, node, is_last_sent, out)
            }
            Event::Relaunch { node } => self.on_relaunch(node, out),
            Event::GiveUpUnknown { node } => self.on_give_up_unknown(node, out),
        }
    }

    #[must_use]
    pub fn durable(&self) -> &Durable {
        &self.durable
    }

    #[must_use]
    pub fn spec(&self) -> &JobSpec {
        &self.spec
    }

    #[must_use]
    pub fn shared_spec(&self) -> Arc<JobSpec> {
        Arc::clone(&self.spec)
    }

    /// The most cores and the most memory that any subtask needs.
    #[must_use]
    pub fn most(&self) -> Most {
        self.most
    }

    /// The attempt running for a subtask.
    #[must_use]
    pub fn running(&self, subtask: SubtaskId) -> Option<&Running> {
        self.live.running(subtask)
    }

    /// All running attempts, sorted by subtask, except prelaunched attempts that have not started.
    #[must_use]
    pub fn all_running(&self) -> Vec<Running> {
        let mut all = self.live.all_running();
        all.retain(|running| running.behind.is_none());
        all
    }

    /// The learned model of the kernel's cost.
    #[must_use]
    pub fn cost(&self) -> &CostModel {
        &self.cost
    }

    /// The subtask's state as shown to users. A success counts as completed once it is durable.
    #[must_use]
    pub fn shown(&self, subtask: SubtaskId) -> &'static str {
        let entry = &self.durable.entries[subtask.index()];
        match entry.phase {
            Phase::Computed if !self.spec.has_merge() && self.is_committed(subtask) => {
                Phase::Completed.shown()
            }
            phase => phase.shown(),
        }
    }

    /// Whether the subtask's success is on disk: acknowledged, never run again.
    #[must_use]
    pub fn is_committed(&self, subtask: SubtaskId) -> bool {
        let done = matches!(
            self.durable.entries[subtask.index()].phase,
            Phase::Computed | Phase::Merging | Phase::Completed
        );
        if self.gang.is_some() {
            // A subtask of a gang is committed when all are.
            return done && self.unfinished == 0 && self.live.last_done_seq <= self.live.durable_seq;
        }
        done && !self.live.is_uncommitted(subtask)
    }

    /// Feeds a successful attempt's run time to the cost model. Attempts that restarted from a checkpoint are skipped:
    /// they computed an unknown part of their cells.
    fn observe(&mut self, subtask: SubtaskId, ran_ns: u64) {
        let need = self.spec.needs.get(subtask.index()).copied();
        let from_the_beginning =
            self.durable.entries.get(subtask.index()).is_some_and(|entry| entry.from().is_none());
        if let (Some(need), true) = (need, from_the_beginning) {
            let cells = need.cells / u64::from(need.cores.max(1));
            self.cost.observe(cells, ran_ns);
        }
    }

    /// Applies a record to the durable state and appends it to the journal.
    fn commit(&mut self, record: Record, out: &mut Vec<Action>) {
        let before = record.subtask().map(|subtask| self.durable.entries[subtask.index()].phase);
        // Among job-wide records, only a new epoch makes subtasks wait again. Nothing ran before the first epoch.
        let is_anew = matches!(record, Record::Epoch { .. }) && self.durable.phase != JobPhase::New;
        let updated = self.durable.update(&record);
        assert!(updated.is_ok(), "the core proposed what cannot stand: {record:?}");
        match (before, record.subtask()) {
            (Some(before), Some(subtask)) => {
                self.recount(before, self.durable.entries[subtask.index()].phase)
            }
            _ if is_anew => self.count(),
            _ => {}
        }
        out.push(Action::Append { seq: self.durable.seq, record });
    }

    fn recount(&mut self, before: Phase, after: Phase) {
        for (phase, sign) in [(before, -1), (after, 1)] {
            if is_unfinished(phase) {
                self.unfinished = self.unfinished.wrapping_add_signed(sign);
            }
            if phase == Phase::Failed {
                self.failed = self.failed.wrapping_add_signed(sign);
            }
        }
    }

    fn count(&mut self) {
        let phases = || self.durable.entries.iter().map(|entry| entry.phase);
        self.unfinished = phases().filter(|phase| is_unfinished(*phase)).count();
        self.failed = phases().filter(|phase| *phase == Phase::Failed).count();
    }
}

fn is_unfinished(phase: Phase) -> bool {
    matches!(phase, Phase::Waiting | Phase::Granted | Phase::Computing)
}
