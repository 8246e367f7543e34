//! Rows of the lists shown to users: nodes, jobs, subtasks.

use crate::wire::Enforced;
use crate::{Attempt, Counts, JobUuid, Rank, SubtaskId};

/// The state of a node, as shown to users.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
#[repr(u8)]
pub enum NodeState {
    /// It accepts work.
    Up = 1,
    /// Nothing new starts there; what runs goes on.
    Draining = 2,
    /// Nothing new starts there, and nothing runs.
    Drained = 3,
    /// It is silent, but its lease has not ended.
    Suspect = 4,
    /// Its lease has ended: no process of dc runs there.
    #[default]
    Lost = 5,
    /// A provider was asked for it, and it has not registered.
    Requested = 6,
    /// A provider can be asked for it.
    OnDemand = 7,
}

impl NodeState {
    pub const ALL: [Self; 7] =
        [Self::Up, Self::Draining, Self::Drained, Self::Suspect, Self::Lost, Self::Requested, Self::OnDemand];

    /// Whether the row stands for a node that a provider may supply: it has no number and no address.
    #[must_use]
    pub fn is_future(self) -> bool {
        matches!(self, Self::Requested | Self::OnDemand)
    }

    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Suspect => "suspect",
            Self::Lost => "lost",
            Self::Requested => "requested",
            Self::OnDemand => "on-demand",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct NodeRow {
    pub number: u32,
    pub name: String,
    pub state: NodeState,
    /// Why it is drained, for people.
    pub reason: String,
    /// Where its peer port is reached.
    pub address: String,
    /// Its key's fingerprint, as text; empty: a process of this host.
    pub fingerprint: String,
    pub cores: u32,
    /// Cores given to jobs.
    pub cores_used: u32,
    /// Memory, in bytes.
    pub memory_bytes: u64,
    pub ranks: u32,
    pub done: u64,
    pub heartbeats: u64,
    /// Time since its last message, in ms.
    pub silent_ms: u64,
    /// Load average over a minute, in hundredths.
    pub load_centi: u32,
    /// Measured speed, in thousandths of the mean.
    pub speed_permille: u32,
    /// `None` until it registers.
    pub enforced: Option<Enforced>,
    pub resources: Counts,
    /// Those given to jobs.
    pub resources_used: Counts,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JobRow {
    pub id: u64,
    /// Its name in every file.
    pub uuid: JobUuid,
    pub name: String,
    pub uid: u32,
    /// `waiting`, `running`, `stopping`, `merging` or `ended`.
    pub state: String,
    /// Why it waits, for people; empty when it does not.
    pub reason: String,
    /// Its status, once it has ended.
    pub status: Option<u8>,
    pub ranks: u32,
    pub cores: u32,
    pub nodes: u32,
    pub subtasks: u32,
    pub subtasks_done: u32,
    pub cells: u64,
    /// Cells of completed subtasks.
    pub cells_done: u64,
    /// Time since its first launch, in ms.
    pub ran_ms: Option<u64>,
    /// Predicted time left, in ms.
    pub left_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SubtaskRow {
    pub subtask: SubtaskId,
    /// `split`, `computing`, `computed`, `merging`, `completed` or `failed`.
    pub state: String,
    pub cells: u64,
    /// Cells it has reported, or all of them once it is computed.
    pub cells_done: u64,
    /// Its attempt; 0 before the first.
    pub attempt: Attempt,
    /// Its lane, while it runs.
    pub rank: Option<Rank>,
    /// The node it runs on, or ran on.
    pub node: String,
    /// Time since its start, in ms, while it runs.
    pub ran_ms: Option<u64>,
    /// Predicted time left, in ms, while it runs.
    pub left_ms: Option<u64>,
}
