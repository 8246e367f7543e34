//! The state of an ended job. It follows from the cause of the end: a script may exit with any status.

use crate::{LaunchStage, Outcome, exit};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum JobEndState {
    Completed = 0,
    Failed = 1,
    Cancelled = 2,
    Timeout = 3,
    OutOfMemory = 4,
    NodeFailed = 5,
    /// A script with `--no-requeue` was stopped for a job of another queue.
    Preempted = 6,
}

impl JobEndState {
    /// All states, in the order of their stored numbers.
    pub const ALL: [Self; 7] = [
        Self::Completed,
        Self::Failed,
        Self::Cancelled,
        Self::Timeout,
        Self::OutOfMemory,
        Self::NodeFailed,
        Self::Preempted,
    ];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Timeout => "timeout",
            Self::OutOfMemory => "out-of-memory",
            Self::NodeFailed => "node-failed",
            Self::Preempted => "preempted",
        }
    }

    /// Guesses the state from the exit status, for jobs whose cause of ending was not recorded.
    #[must_use]
    pub fn from_exit_status(status: u8) -> Self {
        match status {
            exit::OK => Self::Completed,
            exit::TIME_LIMIT => Self::Timeout,
            exit::CANCELLED => Self::Cancelled,
            _ => Self::Failed,
        }
    }

    /// The end state that follows from the outcome of a subtask's last attempt. Only array tasks can be cancelled
    /// individually.
    #[must_use]
    pub fn from_outcome(outcome: Outcome, is_task: bool) -> Self {
        match outcome {
            Outcome::Exited(0) => Self::Completed,
            Outcome::CANCELLED if is_task => Self::Cancelled,
            Outcome::NODE_FAILED | Outcome::NODE_LOST => Self::NodeFailed,
            Outcome::OutOfMemory => Self::OutOfMemory,
            Outcome::NotLaunched { stage: LaunchStage::Time, .. } => Self::Timeout,
            _ => Self::Failed,
        }
    }
}
