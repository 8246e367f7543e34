//! The cluster's rules for a job, and the handling of a batch script's lost attempts.

use crate::job::{Job, JobAction, JobPhase, SubtaskPhase};
use dc_model::{Attempt, CpuSet, JobEndState, Outcome, Record, StopReason, SubtaskId, exit};
use std::sync::Arc;

/// Settings that the cluster imposes on a job. Not durable: the cluster sets them before each step.
#[derive(Clone, Copy, Default, Debug)]
pub struct JobRules {
    pub is_script: bool,
    pub no_requeue: bool,
    /// The job waits for a user's release, so a run whose end a restore has erased can be left to that user.
    pub awaits_release: bool,
    /// A step's tasks on a lost node fail, and its other tasks run on.
    pub no_kill: bool,
    /// A step that loses tasks also ends its script's run, so its other tasks get time to save their work.
    pub requeues_script: bool,
    /// This run was stopped for another job, and not at the user's request.
    pub is_preempted: bool,
    /// Nothing is launched and free cores are released; running attempts continue.
    pub is_held: bool,
    /// The most ranks of `--items`, or tasks of an array, at once. With 0 the job succeeds without the subtasks that wait.
    pub ranks_max: Option<u32>,
    /// The lowest attempt number to use. Lower numbers may have been used before a restore.
    pub attempt_min: u32,
}

impl Job {
    pub fn set_rules(&mut self, rules: JobRules) {
        self.rules = rules;
        if let Some(most) = rules.ranks_max.filter(|_| self.spec.options.array.is_some()) {
            self.live.raise_rank_count(most);
        }
    }

    /// How many more ranks [`JobRules::ranks_max`] allows.
    pub(crate) fn ranks_left(&self) -> u64 {
        let running = || self.live.running_count() + self.live.unreported.launched_count();
        self.rules.ranks_max.map_or(u64::MAX, |most| u64::from(most).saturating_sub(running() as u64))
    }

    /// Sets the time limit of each subtask; 0 means no limit.
    pub fn set_subtask_time_limit(&mut self, seconds: u32) {
        let limit = Some(seconds).filter(|seconds| *seconds > 0);
        if self.spec.options.failure.subtask_time_s != limit {
            Arc::make_mut(&mut self.spec).options.failure.subtask_time_s = limit;
        }
    }

    pub(crate) fn next_attempt(&self, subtask: SubtaskId) -> Attempt {
        let last = self.durable.subtasks[subtask.index()].attempt;
        self.superseded_attempts
            .get(&subtask)
            .map_or(last, |used| last.max(*used))
            .next()
            .max(Attempt(self.rules.attempt_min))
    }

    /// Handles the lost attempt of a script. Returns `true` if its subtask now fails because it may not be requeued,
    /// `false` if it is to run again.
    pub(crate) fn on_script_interrupted(&mut self, subtask: SubtaskId, out: &mut Vec<JobAction>) -> bool {
        let crate::job::DurableSubtaskState { phase, attempt, node, .. } =
            self.durable.subtasks[subtask.index()];
        if !self.rules.is_script
            || phase != SubtaskPhase::Computing
            || self.durable.phase != JobPhase::Running
        {
            return false;
        }
        let is_left_to_user = self.rules.awaits_release && attempt.0 < self.rules.attempt_min;
        if !self.rules.no_requeue || is_left_to_user || self.is_requeued(subtask, attempt) {
            out.push(JobAction::Interrupted { subtask, attempt, node });
            return false;
        }
        self.live.on_ended(subtask);
        let (outcome, checkpoint) = (Outcome::NODE_FAILED, None);
        self.commit_record(
            Record::AttemptFailed { subtask, attempt, outcome, checkpoint, advanced: false, retry: false },
            out,
        );
        true
    }

    pub(crate) fn on_attempt_reinstated(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        node: u32,
        is_last_sent: bool,
        out: &mut Vec<JobAction>,
    ) {
        let Some(entry) = self.durable.subtasks.get(subtask.index()) else { return };
        let waits = matches!(entry.phase, SubtaskPhase::Waiting | SubtaskPhase::Granted)
            && (is_last_sent || !self.live.unreported.contains(subtask));
        if waits && self.durable.phase == JobPhase::Running && (Attempt(1)..=entry.attempt).contains(&attempt)
        {
            let (rank, cpus) = (entry.rank, CpuSet::new());
            let used = self.superseded_attempts.entry(subtask).or_insert(entry.attempt);
            *used = entry.attempt.max(*used);
            if self.live.unreported.remove(subtask).is_none() {
                self.live.remove_waiting(&self.spec, subtask);
            }
            self.live.unreported.insert(subtask, Some(node), None);
            self.commit_record(Record::Launched { subtask, attempt, rank, cpus, node }, out);
        }
    }

    /// Attempts that the journal places on a node, and that the node has not reported.
    pub fn unreported_attempts_on(&self, node: u32) -> Vec<(SubtaskId, Attempt)> {
        let subtasks = self.live.unreported.subtasks_on(Some(node)).into_iter();
        subtasks.map(|subtask| (subtask, self.durable.subtasks[subtask.index()].attempt)).collect()
    }

    /// The state of a job that has just ended with this status.
    #[must_use]
    pub fn end_state(&self, status: u8) -> JobEndState {
        self.durable.end_state(&self.spec, self.stop_reason, status)
    }
}

impl crate::job::DurableJobState {
    /// The state of a job that has ended with this status, after being stopped for this reason.
    #[must_use]
    pub fn end_state(
        &self,
        spec: &crate::job::JobSpec,
        stop_reason: Option<StopReason>,
        status: u8,
    ) -> JobEndState {
        let has_lacked_memory =
            || self.subtasks.iter().any(|it| it.last_outcome == Some(dc_model::Outcome::OutOfMemory));
        match stop_reason {
            _ if status == exit::OK => JobEndState::Completed,
            Some(StopReason::TimeLimit) => JobEndState::Timeout,
            // srun has stopped the other tasks for that one.
            Some(StopReason::Signal(_)) if spec.options.is_step && has_lacked_memory() => {
                JobEndState::OutOfMemory
            }
            Some(StopReason::Signal(_)) if status == exit::CANCELLED => JobEndState::Cancelled,
            Some(StopReason::SubtaskFailed) | None => {
                let outcomes = self.subtasks.iter().filter_map(|entry| entry.last_outcome);
                let state = |outcome| JobEndState::from_outcome(outcome, spec.options.array.is_some());
                outcomes
                    .filter(|it| it.exit_status() == status)
                    .map(state)
                    .min()
                    .unwrap_or(JobEndState::Failed)
            }
            Some(_) => JobEndState::Failed,
        }
    }
}
