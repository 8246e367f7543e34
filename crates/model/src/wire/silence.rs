//! The messages by which a hung job is noticed (docs/design/silence-states.md).

use crate::{Attempt, Rank, SubtaskId};
use serde::{Deserialize, Serialize};

/// The ranks of one starter that live or hang together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct WatchedRanks {
    /// A script, an array task or an independent subtask; `None` stands for the ranks of a gang.
    pub subtask: Option<SubtaskId>,
    pub attempt: Attempt,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WatchedState {
    Running,
    /// A signal has stopped all the processes.
    Stopped,
    Ended,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SilenceReport {
    pub ranks: WatchedRanks,
    pub state: WatchedState,
    /// The time since the last sign of life, without suspensions and waits for file systems.
    pub silent_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SilenceOrder {
    /// The starter passes this line on to the user. A detached job gets it in the file of its standard error.
    Say {
        text: String,
        is_detached: bool,
    },
    /// The starter answers with [`NodeStacks`].
    TakeStacks,
    Stall(Box<StallOrder>),
}

/// The starter saves the stacks and kills the ranks, unless they have lived since their stacks were taken.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StallOrder {
    /// The subtask that fails.
    pub subtask: SubtaskId,
    pub stall_s: u32,
    /// What `dcctl stacks` would print.
    pub stacks: String,
    /// Which rank differs, as a part of a line; empty if there are no ranks to compare.
    pub finding: String,
    /// Whether the attempt counts as interrupted instead of failed, so that its script runs again.
    pub requeues: bool,
    pub is_detached: bool,
}

/// The stacks of one starter's processes.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct NodeStacks {
    pub stacks: Vec<SharedStack>,
    /// Why stacks are missing; empty if none is.
    pub error: String,
}

/// A stack, and the processes that have a thread with it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct SharedStack {
    pub program: String,
    pub is_main: bool,
    /// The innermost frame comes first.
    pub frames: Vec<String>,
    /// Why there are no frames.
    pub error: String,
    pub processes: Vec<StackProcess>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StackProcess {
    pub rank: Rank,
    pub subtask: SubtaskId,
    pub pid: u32,
    /// The rank that MPI or PyTorch knows the process by. It differs from `rank` below an mpirun or torchrun.
    pub world_rank: Option<u32>,
}
