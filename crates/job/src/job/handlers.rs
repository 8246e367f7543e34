//! A job's main event handlers. They change the durable state only through `commit_record`.

use super::event::JobAction;
use super::recovery::lost_outputs;
use super::scheduling::dynamic::try_hand_on_block;
use super::state::durable::JobPhase;
use super::{DurableSubtaskState, Job, RunningAttempt};
use dc_model::{Attempt, GiveUp, Outcome, Record, Restart, ResultMeta, StopReason, SubtaskId, exit};

/// How many starters may be lost in a row, without a successful subtask in between, before the job stops.
pub(super) const STARTER_LOSSES_MAX: u32 = 8;

const SIGINT: u8 = 2;
pub(super) const SIGTERM: u8 = 15;

/// How an attempt ended, as the starter reports it.
#[derive(Clone, Debug)]
pub(crate) struct JobAttemptEnd {
    pub outcome: Outcome,
    pub stopped: bool,
    pub checkpoint: Option<Restart>,
    pub progress_cells: u64,
    pub result: Option<ResultMeta>,
}

impl Job {
    /// Opens a new epoch and abandons the attempts that an earlier one may have left running.
    pub(super) fn on_begin(&mut self, out: &mut Vec<JobAction>) {
        let epoch = self.durable.epoch + 1;
        if self.durable.phase == JobPhase::New {
            return self.commit_record(Record::Epoch { epoch }, out);
        }
        let failed = (0..).map(SubtaskId).zip(&self.durable.subtasks);
        let failed = failed.filter(|(_, entry)| entry.phase == super::SubtaskPhase::Failed);
        let failed: Vec<SubtaskId> = failed.map(|(subtask, _)| subtask).collect();
        self.commit_record(Record::Epoch { epoch }, out);
        failed.into_iter().for_each(|subtask| self.live.enqueue(&self.spec, subtask));
        for id in 0..self.durable.subtasks.len() {
            let entry = &self.durable.subtasks[id];
            if matches!(entry.phase, super::SubtaskPhase::Granted | super::SubtaskPhase::Computing) {
                let (subtask, attempt) = (SubtaskId(id as u32), entry.attempt);
                self.commit_record(Record::GivenUp { subtask, attempt, why: GiveUp::RunLost }, out);
                self.live.enqueue(&self.spec, subtask);
            }
        }
        self.align_gang_attempts(out);
    }

    /// Records the checkpoint that the attempt restarted from. Without one there is nothing to record.
    pub(super) fn on_attempt_started(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        from: Option<Restart>,
        out: &mut Vec<JobAction>,
    ) {
        if from.is_some() && self.accepts_reports_of(subtask, attempt) {
            self.commit_record(Record::Started { subtask, attempt, from }, out);
        }
    }

    /// Frees the slot and cores of a subtask whose process has ended. A gang's ranks keep their cores until all have
    /// ended.
    pub(super) fn on_slot_vacated(&mut self, subtask: SubtaskId, attempt: Attempt) {
        if self.gang.is_none() && self.is_running(subtask, attempt) {
            self.on_block_computed(subtask, false);
            self.live.on_vacated(subtask);
        }
    }

    /// Records an ended attempt as done, failed or abandoned. Reports of stale attempts are ignored.
    pub(super) fn on_attempt_ended(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        end: &JobAttemptEnd,
        out: &mut Vec<JobAction>,
    ) {
        if !self.accepts_reports_of(subtask, attempt) {
            return;
        }
        self.infer_footprint(subtask, attempt, end);
        // An attempt that the cluster excuses for its node's disk counts as lost with that node.
        if end.stopped && end.outcome.is_spool_failure() {
            if self.gang.is_some() {
                let node = self.durable.subtasks[subtask.index()].node;
                return self.abandon_gang(vec![subtask], node, GiveUp::NodeLost, out);
            }
            return self.abandon_attempt(subtask, attempt, GiveUp::NodeLost, out);
        }
        if self.gang.is_some() {
            return self.on_gang_subtask_ended(subtask, end.clone(), out);
        }
        let made_progress = self.live.record_progress(subtask, end.progress_cells);
        // An overdue block with a checkpoint ran on, and was stopped for another reason.
        if end.stopped && end.checkpoint.is_none() && try_hand_on_block(self, subtask, attempt, out) {
            return;
        }
        if end.stopped && end.outcome.is_start_failure() {
            return self.return_to_queue(subtask, attempt, GiveUp::Stopped, out);
        }
        if lost_outputs::is_void(self, subtask, attempt) || lost_outputs::is_too_late(self, subtask) {
            return self.return_to_queue(subtask, attempt, GiveUp::Stopped, out);
        }
        if end.stopped {
            return self.abandon_attempt(subtask, attempt, GiveUp::Stopped, out);
        }
        if end.outcome.is_success() {
            lost_outputs::before_success(self, subtask, end.result, out);
            let was_raised = self.durable.sizes.raised.contains_key(&subtask);
            self.live.on_ended(subtask);
            self.live.starter_losses = 0;
            self.commit_record(Record::Done { subtask, attempt, result: end.result }, out);
            self.live.on_done(subtask, self.durable.seq);
            if was_raised {
                self.apply_adjustments([subtask]);
            }
            return;
        }
        let checkpoint = end.checkpoint.filter(|left| left.attempt == attempt);
        let advanced = checkpoint.is_some() || made_progress;
        let failures = self.durable.subtasks[subtask.index()].failures.saturating_add(1);
        let retry =
            !self.is_cancelled(subtask) && self.decide_retry(subtask, end.outcome, advanced, failures, out);
        self.live.on_ended(subtask);
        let outcome = end.outcome;
        let checkpoint = self.checkpoint_of_failure(subtask, outcome, checkpoint);
        self.commit_record(
            Record::AttemptFailed { subtask, attempt, outcome, checkpoint, advanced, retry },
            out,
        );
        if retry {
            self.live.enqueue(&self.spec, subtask);
        } else if !self.spec.options.failure.keep_going {
            self.on_stop(StopReason::SubtaskFailed, out);
        }
    }

    /// Abandons all attempts of a lost starter. A new starter gets the same subtasks, as new attempts.
    pub(super) fn on_starter_lost(&mut self, out: &mut Vec<JobAction>) {
        self.on_gang_lost(GiveUp::StarterLost, out);
        for running in self.live.all_running() {
            self.abandon_attempt(running.subtask, running.attempt, GiveUp::StarterLost, out);
        }
        self.live.starter_losses += 1;
        if self.durable.phase != JobPhase::Running {
            return;
        }
        if self.live.starter_losses > STARTER_LOSSES_MAX {
            self.on_stop(StopReason::Error, out);
        } else {
            out.push(JobAction::StartStarter);
        }
    }

    /// Stops running attempts and starts no new ones. The first stop reason is kept.
    pub(super) fn on_stop(&mut self, reason: StopReason, out: &mut Vec<JobAction>) {
        if !matches!(self.durable.phase, JobPhase::Running | JobPhase::Merging) {
            return;
        }
        self.commit_record(Record::Stopping { reason }, out);
        let signal = self.stop_signal(reason);
        for RunningAttempt { subtask, attempt, placement, .. } in self.live.all_running() {
            out.push(JobAction::Stop { subtask, attempt, node_share: placement.node_share, signal });
        }
    }

    /// The signal with which ranks are stopped. A script's shell would run its next line after SIGINT, if the program that
    /// it waits for catches that.
    pub(super) fn stop_signal(&self, reason: StopReason) -> u8 {
        match reason {
            StopReason::Interrupted if !self.rules.is_script => SIGINT,
            StopReason::Signal(signal) => signal,
            _ => SIGTERM,
        }
    }

    /// Handles the end of a job's merge: either the merged file is in place, or the merge failed and the job ends with
    /// an error.
    pub(super) fn on_merge_ended(&mut self, status: u8, out: &mut Vec<JobAction>) {
        if !self.live.is_merging {
            return;
        }
        self.live.is_merging = false;
        if self.durable.phase == JobPhase::Merging {
            if status == exit::OK {
                self.commit_record(Record::Merged, out);
            } else {
                self.live.merge_failure_status = Some(status);
            }
        }
    }

    /// Recomputes subtasks whose results were lost with their nodes, then merges again. Outside a merge only reducers
    /// need results. A gang can only run as a whole, so it discards all its results.
    pub(super) fn on_results_lost(&mut self, subtasks: &[SubtaskId], out: &mut Vec<JobAction>) {
        if !self.live.is_merging || self.durable.phase != JobPhase::Merging {
            return lost_outputs::on_reported(self, subtasks, out);
        }
        let entries = &self.durable.subtasks;
        let is_merged = |id: &SubtaskId| {
            entries.get(id.index()).is_some_and(|it| it.phase == super::SubtaskPhase::Merging)
        };
        let mut lost: Vec<SubtaskId> = subtasks
            .iter()
            .copied()
            .filter(|id| is_merged(id) && entries[id.index()].result.is_some())
            .collect();
        if self.gang.is_some() && !lost.is_empty() {
            lost = (0..entries.len() as u32).map(SubtaskId).filter(is_merged).collect();
        }
        for subtask in lost {
            let DurableSubtaskState { attempt, phase, .. } = self.durable.subtasks[subtask.index()];
            if phase == super::SubtaskPhase::Waiting {
                // The subtask was listed twice.
                continue;
            }
            self.live.is_merging = false;
            self.commit_record(Record::ResultLost { subtask, attempt }, out);
            self.live.enqueue(&self.spec, subtask);
        }
        self.recount_subtasks();
    }

    /// Discards results that the merge refuses, and ends the job: the same kernel would only produce the same results
    /// again.
    pub(super) fn on_results_refused(&mut self, subtasks: &[SubtaskId], out: &mut Vec<JobAction>) {
        if !std::mem::take(&mut self.live.is_merging) || self.durable.phase != JobPhase::Merging {
            return;
        }
        for subtask in subtasks.iter().copied() {
            let entry = self.durable.subtasks.get(subtask.index());
            let is_merged = |entry: &&DurableSubtaskState| {
                matches!(entry.phase, super::SubtaskPhase::Merging | super::SubtaskPhase::Computed)
            };
            if let Some(attempt) = entry.filter(is_merged).map(|entry| entry.attempt) {
                self.commit_record(Record::ResultLost { subtask, attempt }, out);
            }
        }
        self.on_stop(StopReason::Error, out);
    }

    pub(super) fn is_running(&self, subtask: SubtaskId, attempt: Attempt) -> bool {
        self.live.running(subtask).is_some_and(|running| running.attempt == attempt)
    }

    /// Whether reports about this attempt count: it runs, or may have run since before the scheduler's
    /// restart.
    pub fn accepts_reports_of(&self, subtask: SubtaskId, attempt: Attempt) -> bool {
        self.is_running(subtask, attempt) && self.end_in_gang(subtask).is_none()
            || self.is_unreported(subtask, attempt)
                && self.durable.subtasks[subtask.index()].phase == super::SubtaskPhase::Computing
    }
}
