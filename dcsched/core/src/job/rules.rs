//! The cluster's rules for a job, and the handling of a batch script's lost attempts.

use super::{Action, Job, JobPhase, Phase};
use dc_model::{Attempt, CpuSet, EndState, Outcome, Record, StopReason, SubtaskId, exit};
use std::sync::Arc;

/// Settings that the cluster imposes on a job. Not durable: the cluster sets them before each step.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Rules {
    pub is_script: bool,
    pub no_requeue: bool,
    /// A step's tasks on a lost node fail, and its other tasks run on.
    pub no_kill: bool,
    /// A step that loses tasks also ends its script's run, so its other tasks get time to save their work.
    pub requeues_script: bool,
    /// This run was stopped for another job, and not at the user's request.
    pub is_preempted: bool,
    /// Nothing is launched and free cores are released; running attempts continue.
    pub is_held: bool,
    /// The lowest attempt number to use. Lower numbers may have been used before a restore.
    pub attempt_min: u32,
}

impl Job {
    pub(crate) fn set_rules(&mut self, rules: Rules) {
        self.rules = rules;
    }

    /// Sets the time limit of each subtask; 0 means no limit.
    pub(crate) fn set_task_time(&mut self, seconds: u32) {
        let limit = Some(seconds).filter(|seconds| *seconds > 0);
        if self.spec.options.failure.subtask_time_s != limit {
            Arc::make_mut(&mut self.spec).options.failure.subtask_time_s = limit;
        }
    }

    pub(super) fn next_attempt(&self, subtask: SubtaskId) -> Attempt {
        let last = self.durable.entries[subtask.index()].attempt;
        self.superseded
            .get(&subtask)
            .map_or(last, |used| last.max(*used))
            .next()
            .max(Attempt(self.rules.attempt_min))
    }

    /// Handles a script's lost attempt. Returns `true` if the subtask fails for it, `false` if it is to run again.
    pub(super) fn on_interrupted(&mut self, subtask: SubtaskId, out: &mut Vec<Action>) -> bool {
        let super::Entry { phase, attempt, node, .. } = self.durable.entries[subtask.index()];
        if !self.rules.is_script || phase != Phase::Computing || self.durable.phase != JobPhase::Running {
            return false;
        }
        if !self.rules.no_requeue || self.is_requeued(subtask, attempt) {
            out.push(Action::Interrupted { subtask, attempt, node });
            return false;
        }
        self.live.on_ended(subtask);
        let (outcome, checkpoint) = (Outcome::NODE_FAILED, None);
        self.commit(
            Record::AttemptFailed { subtask, attempt, outcome, checkpoint, advanced: false, retry: false },
            out,
        );
        true
    }

    pub(super) fn on_reinstated(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        node: u32,
        is_last_sent: bool,
        out: &mut Vec<Action>,
    ) {
        let Some(entry) = self.durable.entries.get(subtask.index()) else { return };
        let waits = matches!(entry.phase, Phase::Waiting | Phase::Granted)
            && (is_last_sent || !self.live.unknown.contains(subtask));
        if waits && self.durable.phase == JobPhase::Running && (Attempt(1)..=entry.attempt).contains(&attempt)
        {
            let (rank, cpus) = (entry.rank, CpuSet::new());
            let used = self.superseded.entry(subtask).or_insert(entry.attempt);
            *used = entry.attempt.max(*used);
            if self.live.unknown.remove(subtask).is_none() && !self.live.blocked.remove(&subtask) {
                self.live.queue().remove(&self.spec, subtask);
            }
            self.live.unknown.insert(subtask, Some(node), None);
            self.commit(Record::Launched { subtask, attempt, rank, cpus, node }, out);
        }
    }

    /// Attempts that the journal places on a node, and that the node has not reported.
    pub(crate) fn unknown_on(&self, node: u32) -> Vec<(SubtaskId, Attempt)> {
        let subtasks = self.live.unknown.of(Some(node)).into_iter();
        subtasks.map(|subtask| (subtask, self.durable.entries[subtask.index()].attempt)).collect()
    }

    /// The state of a job that has just ended with this status.
    #[must_use]
    pub fn end_state(&self, status: u8) -> EndState {
        self.durable.end_state(&self.spec, self.stopped_for, status)
    }
}

impl super::Durable {
    /// The state of a job that has ended with this status, after being stopped for this reason.
    #[must_use]
    pub fn end_state(&self, spec: &super::JobSpec, stopped_for: Option<StopReason>, status: u8) -> EndState {
        match stopped_for {
            _ if status == exit::OK => EndState::Completed,
            Some(StopReason::TimeLimit) => EndState::Timeout,
            Some(StopReason::Signal(_)) if status == exit::CANCELLED => EndState::Cancelled,
            Some(StopReason::SubtaskFailed) | None => {
                let outcomes = self.entries.iter().filter_map(|entry| entry.last);
                let state = |outcome| EndState::of_outcome(outcome, spec.options.array.is_some());
                outcomes.filter(|it| it.status() == status).map(state).min().unwrap_or(EndState::Failed)
            }
            Some(_) => EndState::Failed,
        }
    }
}
