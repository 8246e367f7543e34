//! The messages of a serving starter beside launches: what a connection is for, the starter's state, which of
//! its reports are acknowledged, and until when its ranks may run.

use crate::{Attempt, CpuSet, GresDevice, JobUuid, Rank, Restart, SubtaskId};
use serde::{Deserialize, Serialize};

/// The purpose of a connection to a serving starter, sent as its first message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StarterConnectionKind {
    /// Commands and reports. Replaces the previous control connection.
    Control,
    /// Output frames. Replaces the previous output connection.
    Output {
        /// The offset up to which the reader has received all output. `None`, or an offset of another starter: it gets
        /// all output that is kept.
        received: Option<OutputPosition>,
    },
    /// A connection that transfers files of the job's directory, for a dcd that runs as another user than the job.
    /// After this message both sides talk like two nodes ([`crate::cluster::data`]); the starter speaks first. There
    /// may be several such connections.
    Data,
    /// Like [`StarterConnectionKind::Data`], for one request to show the ranks' stacks or to run a command.
    ExecSession,
    /// The same for one task of an array.
    TaskExecSession { task: SubtaskId },
}

/// A position in a starter's output.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct OutputPosition {
    pub starter_incarnation: u64,
    /// Byte offset in this starter's output stream.
    pub offset: u64,
}

/// The phase of an attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[repr(u8)]
pub enum StarterAttemptPhase {
    /// The attempt has not reached exec.
    Waiting = 0,
    /// The attempt's exec has succeeded.
    Running = 1,
    /// The attempt's process has ended; the report follows, or is not acknowledged.
    Ended = 2,
}

/// An attempt that runs, or whose end is not acknowledged.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StarterAttempt {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    /// The CPUs on which the attempt may run; empty if nothing restricts it.
    pub cpus: CpuSet,
    pub devices: Vec<GresDevice>,
    pub phase: StarterAttemptPhase,
    /// The checkpoint that the attempt was asked to resume from.
    pub from: Option<Restart>,
}

/// A starter's state, the first message on every control connection. Unacknowledged reports are then
/// repeated.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StarterState {
    /// Identifies the starter: a random number, drawn at its start.
    pub starter_incarnation: u64,
    pub pid: u32,
    /// The job, once the starter knows it.
    pub job: Option<JobUuid>,
    /// Whether the lease has expired and everything was killed. After a new lease the starter accepts launches again.
    pub is_lease_expired: bool,
    /// Running attempts, and ended ones whose reports are not acknowledged, sorted by subtask.
    pub attempts: Vec<StarterAttempt>,
    /// Reports up to this number are acknowledged.
    pub acked_seq: u64,
    /// Sequence number of the starter's next new report.
    pub next_seq: u64,
    /// The job is a batch script or an array.
    pub is_script: bool,
    /// The job is a step of srun or mpirun.
    pub is_step: bool,
}
