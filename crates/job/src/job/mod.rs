//! The state machine of one job: `(now, event)` in, actions out. This file only dispatches.
//!
//! `on_event` handles events, and `propose_actions` decides what should follow. Each decision becomes a record, changes
//! the durable state only through `update`, and is appended to the journal before any action that depends on it leaves
//! the core.

mod cluster_interface;
mod control;
mod event;
mod gang;
mod handlers;
pub mod launch_order;
mod recovery;
mod runtime;
mod scheduling;
mod spec;
mod state;

pub use control::hold::HeldTasks;
pub use control::rules::JobRules;
pub use event::{GangMember, JobAction, JobEvent};
pub use gang::assignment::assign_to_ranks;
pub use gang::preview::plan_gang;
pub use gang::{fitting_gang_ranks, gang_shape_with_ranks, min_gang_shape, plan_gang_members};
pub use recovery::restart::is_retryable;
pub use runtime::running::RunningAttempt;
pub use scheduling::dynamic::next_block_check;
pub use scheduling::job_ranks::JobRanks;
pub use scheduling::node_shares::{CoreDemand, GangShape};
pub use spec::{JobSpec, MaxSubtaskNeed, SubtaskNeed};
pub use state::archive::ArchivedJobState;
pub use state::durable::{DurableJobState, JobPhase};
pub use state::subtask::{
    CheckpointHistory, DurableSubtaskState, InvalidJobRecord, NextRestartPoint, SubtaskPhase,
};

pub use crate::slots::NodeShareSpec;

use crate::cost::CostModel;
use crate::dynamic_split::BlockCutter;
use dc_model::{Record, SubtaskId, Tick};
use recovery::adopt::AdoptedAttempt;
use runtime::live::JobRuntime;
use std::sync::Arc;

/// The error for a job's journal that contradicts itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobReplayError {
    /// The record that contradicts those before it.
    pub seq: u64,
    pub record: Record,
}

impl std::fmt::Display for JobReplayError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the journal is inconsistent at record {}: {:?} is invalid there", self.seq, self.record)
    }
}

impl std::error::Error for JobReplayError {}

/// The state machine of one job, on one machine or on shares of several nodes.
#[derive(Clone, Debug)]
pub struct Job {
    spec: Arc<JobSpec>,
    durable: DurableJobState,
    live: JobRuntime,
    /// The kernel's cost as learned in earlier runs and in this one.
    cost_model: CostModel,
    /// The ranks of an MPI job.
    gang: Option<gang::GangState>,
    /// Chooses the blocks of a job with `--split dynamic`.
    cutter: Option<Box<BlockCutter>>,
    lost_outputs: Option<Box<recovery::lost_outputs::LostOutputs>>,
    rebalancing: Option<Box<gang::rebalancing::GangRebalancing>>,
    /// The time of the event that is being handled.
    now: Tick,
    /// The number of subtasks that are waiting, granted or computing.
    unfinished_count: usize,
    /// The number of subtasks that have failed permanently.
    failed_count: usize,
    is_finished: bool,
    is_paused: bool,
    rules: JobRules,
    held: control::hold::HeldSubtasks,
    /// The highest attempt number used by each subtask whose earlier attempt was reinstated.
    superseded_attempts: std::collections::BTreeMap<SubtaskId, dc_model::Attempt>,
    /// The latest attempt of each subtask that was stopped by [`JobEvent::Requeue`].
    requeued: std::collections::BTreeMap<SubtaskId, dc_model::Attempt>,
    /// The subtasks that were running at their [`JobEvent::Cancel`].
    cancelled: std::collections::BTreeSet<SubtaskId>,
    /// Why the job was stopped, once it has ended.
    stop_reason: Option<dc_model::StopReason>,
    /// Whether the job gives free cores back for other jobs, and so prelaunches nothing; see [`JobEvent::Yield`].
    is_yielding: bool,
    max_need: MaxSubtaskNeed,
    observed_memory: recovery::resize::ObservedMemoryUse,
    rerun_evidence: recovery::file_protection::RerunEvidence,
}

impl Job {
    /// Creates a job that has not started.
    #[must_use]
    pub fn new(spec: JobSpec) -> Self {
        let durable = DurableJobState::from_spec(&spec);
        Self::from_state(spec, durable)
    }

    /// Rebuilds a job from its journal.
    pub fn replay<'a>(
        spec: JobSpec,
        records: impl IntoIterator<Item = &'a Record>,
    ) -> Result<Self, JobReplayError> {
        let durable = Self::replay_records(&spec, records)?;
        Ok(Self::from_state(spec, durable))
    }

    /// Rebuilds a job from the files of its directory, which may have followed edits of the domain.
    pub fn from_stored(
        spec: JobSpec,
        record: &dc_model::job::JobRecord,
        journal: &[(u64, Record)],
    ) -> Result<Self, JobReplayError> {
        let mut durable = Self::replay_records(&spec, record.current_journal(journal))?;
        durable.seq = journal.last().map_or(0, |(seq, _)| *seq);
        Ok(Self::from_state(spec, durable))
    }

    fn replay_records(
        spec: &JobSpec,
        records: impl IntoIterator<Item = impl std::borrow::Borrow<Record>>,
    ) -> Result<DurableJobState, JobReplayError> {
        let mut durable = DurableJobState::from_spec(spec);
        for record in records {
            let record = record.borrow();
            durable
                .update(record)
                .map_err(|_| JobReplayError { seq: durable.seq + 1, record: record.clone() })?;
        }
        Ok(durable)
    }

    /// Seeds the cost model from earlier runs, to predict subtask times before the first one has ended. The order of
    /// subtasks is unaffected. Not part of the durable state.
    #[must_use]
    pub fn with_cost_model(mut self, before: CostModel) -> Self {
        self.cost_model = before;
        self
    }

    fn from_state(mut spec: JobSpec, durable: DurableJobState) -> Self {
        spec.apply_block_splits(durable.splits_missing_from(spec.needs.len()));
        let live = JobRuntime::new(&spec, &durable);
        let gang = spec.is_gang().then(|| gang::GangState::new(&spec));
        let max_need = MaxSubtaskNeed::from_needs(&spec.needs);
        let mut job = Self {
            cutter: scheduling::dynamic::block_cutter(&spec, &durable),
            lost_outputs: None,
            rebalancing: gang::rebalancing::GangRebalancing::for_job(&spec),
            now: 0,
            spec: Arc::new(spec),
            max_need,
            gang,
            durable,
            live,
            cost_model: CostModel::default(),
            unfinished_count: 0,
            failed_count: 0,
            is_finished: false,
            is_paused: false,
            rules: JobRules::default(),
            held: Default::default(),
            stop_reason: None,
            superseded_attempts: Default::default(),
            requeued: Default::default(),
            cancelled: Default::default(),
            is_yielding: false,
            observed_memory: recovery::resize::ObservedMemoryUse::default(),
            rerun_evidence: recovery::file_protection::RerunEvidence::default(),
        };
        job.recount_subtasks();
        job.apply_all_adjustments();
        job
    }

    /// Handles one event and appends the resulting actions to `out`, in order. `now` only grows.
    pub fn step(&mut self, now: Tick, event: JobEvent, out: &mut Vec<JobAction>) {
        self.step_all(now, [event], out);
    }

    /// Handles several events of a job before proposing any action. Used when a node share joins together with the
    /// attempts that run on it, so that nothing is launched on cores in use.
    pub fn step_all(
        &mut self,
        now: Tick,
        events: impl IntoIterator<Item = JobEvent>,
        out: &mut Vec<JobAction>,
    ) {
        self.now = now;
        events.into_iter().for_each(|event| self.on_event(event, out));
        if self.durable.phase != JobPhase::New {
            self.propose_actions(out);
        }
    }

    fn on_event(&mut self, event: JobEvent, out: &mut Vec<JobAction>) {
        match event {
            JobEvent::Begin => self.on_begin(out),
            JobEvent::Durable { seq } => self.live.on_durable(seq),
            JobEvent::Deadline => scheduling::dynamic::stop_overdue_blocks(self, out),
            JobEvent::GrantWindow { grants } => self.live.set_grant_window(grants),
            JobEvent::Started { subtask, attempt, from } => {
                scheduling::dynamic::watch_block(self, subtask, attempt);
                self.on_attempt_started(subtask, attempt, from, out)
            }
            JobEvent::SlotVacated { subtask, attempt } => self.on_slot_vacated(subtask, attempt),
            JobEvent::NextRequested { subtask, attempt } => self.on_next_requested(subtask, attempt),
            JobEvent::Ended {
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
                let is_accepted = self.accepts_reports_of(subtask, attempt);
                if is_accepted && outcome.is_success() && !stopped && self.gang.is_none() {
                    self.observe_run_time(subtask, ran_ns);
                    self.on_block_computed(subtask, false);
                    self.adapt_time_limits(ran_ns, out);
                }
                let end = handlers::JobAttemptEnd { outcome, stopped, checkpoint, progress_cells, result };
                self.on_attempt_ended(subtask, attempt, &end, out);
            }
            JobEvent::HostInfo { host, cores, usable, predicted_ns } => {
                if self.durable.phase == JobPhase::Running {
                    self.commit_record(Record::Node { host, cores, usable, predicted_ns }, out);
                }
            }
            JobEvent::Measured { subtask, attempt, ran_ns, checkpointed_ns, worked_ns } => {
                if self.accepts_reports_of(subtask, attempt) {
                    let ended_ns = self.now;
                    let [ran_ns, checkpointed_ns, worked_ns] = [ran_ns, checkpointed_ns, worked_ns]
                        .map(|ns| self.subtask_time_share_ns(subtask, ns.min(ran_ns)));
                    self.commit_record(
                        Record::Measured {
                            subtask,
                            attempt,
                            ended_ns,
                            ran_ns,
                            kept_ns: checkpointed_ns,
                            worked_ns,
                        },
                        out,
                    );
                }
            }
            JobEvent::Horizon { left_ns } => self.live.horizon_ns = Some(left_ns),
            JobEvent::PeakMemory { subtask, attempt, bytes } => {
                if self.accepts_reports_of(subtask, attempt) {
                    self.adapt_memory_requests(subtask, bytes, out);
                }
            }
            JobEvent::Footprint { subtask, attempt, footprint } => {
                self.on_footprint(subtask, attempt, footprint)
            }
            JobEvent::NodeMemory { bytes } => self.observed_memory.node_bytes = Some(bytes),
            JobEvent::RankWork { attempt, ranks } => self.on_rank_work(attempt, &ranks, out),
            JobEvent::Saved { subtask, attempt, has_checkpoint } => {
                self.on_rank_saved(subtask, attempt, has_checkpoint, out)
            }
            JobEvent::StarterLost => self.on_starter_lost(out),
            JobEvent::Stop { reason } => self.on_stop(reason, out),
            JobEvent::MergeEnded { status } => self.on_merge_ended(status, out),
            JobEvent::ResultsLost { subtasks } => self.on_results_lost(&subtasks, out),
            JobEvent::ResultsRefused { subtasks } => self.on_results_refused(&subtasks, out),
            JobEvent::NodeShareJoined(node_share) => self.on_node_share_joined(&node_share),
            JobEvent::NodeShareLost { node_share, why } => self.on_node_share_lost(node_share, why, out),
            JobEvent::NodeWithdrawn { node, is_withdrawn } => {
                let node_shares = self.gang.iter_mut().flat_map(|gang| gang.node_shares.values_mut());
                node_shares.for_each(|slots| slots.set_node_withdrawn(node, is_withdrawn));
                self.live.set_node_withdrawn(node, is_withdrawn);
            }
            JobEvent::Paused(is_paused) => self.on_paused(is_paused, out),
            JobEvent::Block { subtasks, is_blocked } => self.on_block(subtasks, is_blocked),
            JobEvent::Cancel { subtasks } => self.on_cancel(&subtasks, out),
            JobEvent::Requeue { subtasks } => self.on_requeue(&subtasks, out),
            JobEvent::RequeueEnded { subtasks } => control::requeue::requeue_ended(self, &subtasks, out),
            JobEvent::Yield(node) => self.on_yield(node, out),
            JobEvent::Recover => self.on_recover(out),
            JobEvent::Adopted { subtask, attempt, rank, node_share, cores } => {
                self.on_attempt_adopted(
                    AdoptedAttempt { subtask, attempt, rank, node_share, cores: &cores },
                    out,
                );
                scheduling::dynamic::watch_block(self, subtask, attempt);
            }
            JobEvent::RanWhileDown { subtask, attempt, rank, cpus, node } => {
                self.on_ran_while_down((subtask, attempt), rank, cpus, node, out)
            }
            JobEvent::Reinstated { subtask, attempt, node, is_last_sent } => {
                self.on_attempt_reinstated(subtask, attempt, node, is_last_sent, out)
            }
            JobEvent::Relaunch { node } => self.on_relaunch(node, out),
            JobEvent::AbandonUnreported { node } => self.on_abandon_unreported(node, out),
        }
    }

    #[must_use]
    pub fn durable(&self) -> &DurableJobState {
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
    pub fn max_need(&self) -> MaxSubtaskNeed {
        self.max_need
    }

    /// The attempt running for a subtask.
    #[must_use]
    pub fn running(&self, subtask: SubtaskId) -> Option<&RunningAttempt> {
        self.live.running(subtask)
    }

    /// The attempts that run in a node share, except prelaunched attempts that have not started.
    pub fn running_in_share(&self, node_share: u32) -> impl Iterator<Item = &RunningAttempt> {
        let subtasks = self.live.subtasks_running_in_share(node_share).into_iter();
        subtasks.filter_map(|subtask| self.running(subtask)).filter(|running| running.predecessor.is_none())
    }

    /// All running attempts, sorted by subtask, except prelaunched attempts that have not started.
    #[must_use]
    pub fn all_running(&self) -> Vec<RunningAttempt> {
        let mut all = self.live.all_running();
        all.retain(|running| running.predecessor.is_none());
        all
    }

    /// The learned model of the kernel's cost.
    #[must_use]
    pub fn cost_model(&self) -> &CostModel {
        &self.cost_model
    }

    /// The subtask's state as shown to users. A success counts as completed once it is durable.
    #[must_use]
    pub fn display_state(&self, subtask: SubtaskId) -> &'static str {
        let entry = &self.durable.subtasks[subtask.index()];
        match entry.phase {
            SubtaskPhase::Computed if !self.spec.has_merge() && self.is_committed(subtask) => {
                SubtaskPhase::Completed.display_name()
            }
            phase => phase.display_name(),
        }
    }

    /// Whether the subtask's success is on disk: acknowledged, never run again.
    #[must_use]
    pub fn is_committed(&self, subtask: SubtaskId) -> bool {
        let done = matches!(
            self.durable.subtasks[subtask.index()].phase,
            SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed
        );
        if self.gang.is_some() {
            // A subtask of a gang is committed when all are.
            return done && self.unfinished_count == 0 && self.live.last_done_seq <= self.live.durable_seq;
        }
        done && !self.live.is_uncommitted(subtask)
    }

    /// Feeds a successful attempt's run time to the cost model. Attempts that restarted from a checkpoint are skipped:
    /// they computed an unknown part of their cells.
    fn observe_run_time(&mut self, subtask: SubtaskId, ran_ns: u64) {
        let need = self.spec.needs.get(subtask.index()).copied();
        let from_the_beginning =
            self.durable.subtasks.get(subtask.index()).is_some_and(|entry| entry.restarted_from().is_none());
        if let (Some(need), true) = (need, from_the_beginning) {
            let cells = need.cells / u64::from(need.cores.max(1));
            self.cost_model.observe(cells, ran_ns);
        }
    }

    /// Applies a record to the durable state and appends it to the journal.
    fn commit_record(&mut self, record: Record, out: &mut Vec<JobAction>) {
        let before = record.subtask().map(|subtask| self.durable.subtasks[subtask.index()].phase);
        // Among job-wide records, only a new epoch makes subtasks wait again. Nothing ran before the first epoch.
        let is_new_epoch = matches!(record, Record::Epoch { .. }) && self.durable.phase != JobPhase::New;
        let updated = self.durable.update(&record);
        assert!(updated.is_ok(), "the core proposed what cannot stand: {record:?}");
        match (before, record.subtask()) {
            (Some(before), Some(subtask)) => {
                self.update_subtask_counts(before, self.durable.subtasks[subtask.index()].phase)
            }
            _ if is_new_epoch => self.recount_subtasks(),
            _ => {}
        }
        scheduling::dynamic::on_record(self, &record);
        out.push(JobAction::Append { seq: self.durable.seq, record });
    }

    fn update_subtask_counts(&mut self, before: SubtaskPhase, after: SubtaskPhase) {
        for (phase, sign) in [(before, -1), (after, 1)] {
            if is_unfinished(phase) {
                self.unfinished_count = self.unfinished_count.wrapping_add_signed(sign);
            }
            if phase == SubtaskPhase::Failed {
                self.failed_count = self.failed_count.wrapping_add_signed(sign);
            }
        }
    }

    fn recount_subtasks(&mut self) {
        let phases = || self.durable.subtasks.iter().map(|entry| entry.phase);
        self.unfinished_count = phases().filter(|phase| is_unfinished(*phase)).count();
        self.failed_count = phases().filter(|phase| *phase == SubtaskPhase::Failed).count();
    }
}

pub fn is_unfinished(phase: SubtaskPhase) -> bool {
    matches!(phase, SubtaskPhase::Waiting | SubtaskPhase::Granted | SubtaskPhase::Computing)
}
