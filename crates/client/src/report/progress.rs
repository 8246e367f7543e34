//! A job's state and progress, as its records show them.

use dc_job::job::{DurableJobState, JobPhase, SubtaskPhase};
use dc_model::{Record, StopReason, exit};
use serde::{Deserialize, Serialize};

/// Whether a job is running, or how its last run ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JobRunState {
    Running,
    Done,
    /// The job was stopped, or its dcrun died.
    Interrupted,
    /// The job failed by itself.
    Failed,
}

impl JobRunState {
    /// The state's name, also used in JSON.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Done => "done",
            Self::Interrupted => "interrupted",
            Self::Failed => "failed",
        }
    }
}

/// A job's state, and how many of its subtasks are done or failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JobRunProgress {
    pub state: JobRunState,
    pub done: u64,
    /// The number of subtasks that failed for good in the last run.
    pub failed: u64,
    pub total: u64,
}

/// Tracks how the last run ended, from its records.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RunEndTracker {
    failed: u64,
    stopped: bool,
    status: Option<u8>,
}

impl RunEndTracker {
    pub fn on_record(&mut self, record: &Record) {
        match record {
            Record::Epoch { .. } => *self = Self::default(),
            Record::AttemptFailed { retry: false, .. } => self.failed += 1,
            Record::Stopping { reason } => {
                self.stopped = !matches!(reason, StopReason::SubtaskFailed | StopReason::Error);
            }
            Record::Ended { status } => self.status = Some(*status),
            _ => {}
        }
    }

    pub fn restore_snapshot(&mut self, state: &DurableJobState) {
        self.failed =
            state.subtasks.iter().filter(|entry| entry.phase == SubtaskPhase::Failed).count() as u64;
        self.status = if let JobPhase::Ended(status) = state.phase { Some(status) } else { None };
    }

    pub fn progress(self, is_running: bool, done: u64, total: u64) -> JobRunProgress {
        let state = match self.status {
            _ if is_running => JobRunState::Running,
            Some(exit::OK) => JobRunState::Done,
            _ if self.stopped => JobRunState::Interrupted,
            None if self.failed == 0 => JobRunState::Interrupted,
            _ => JobRunState::Failed,
        };
        JobRunProgress { state, done, failed: self.failed, total }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::{Attempt, Outcome, SubtaskId};

    #[test]
    fn job_state_follows_its_last_run() {
        let failed = |retry| Record::AttemptFailed {
            subtask: SubtaskId(0),
            attempt: Attempt(1),
            outcome: Outcome::Exited(1),
            checkpoint: None,
            advanced: false,
            retry,
        };
        let stopping = |reason| Record::Stopping { reason };
        let epoch = Record::Epoch { epoch: 1 };
        let ended = |status| Record::Ended { status };
        let state = |records: &[Record]| {
            let mut tracker = RunEndTracker::default();
            records.iter().for_each(|record| tracker.on_record(record));
            tracker.progress(false, 0, 1).state
        };
        assert_eq!(state(&[epoch.clone(), failed(true), ended(0)]), JobRunState::Done);
        assert_eq!(state(&[epoch.clone(), failed(true)]), JobRunState::Interrupted, "its dcrun was killed");
        assert_eq!(
            state(&[epoch.clone(), failed(false), stopping(StopReason::SubtaskFailed), ended(1)]),
            JobRunState::Failed
        );
        assert_eq!(
            state(&[epoch.clone(), stopping(StopReason::TimeLimit), ended(124)]),
            JobRunState::Interrupted
        );
        assert_eq!(state(&[epoch.clone(), failed(false), ended(1), epoch, ended(0)]), JobRunState::Done);
    }
}
