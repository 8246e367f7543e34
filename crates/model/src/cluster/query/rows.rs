//! Rows of the lists shown to users: nodes, jobs, subtasks.

use crate::wire::EnforcedLimits;
use crate::wire::fields::{NodeName, Reason, Text};
use crate::{Attempt, GresCounts, JobUuid, Rank, SubtaskId};
use serde::{Deserialize, Serialize};

/// The state of a node, as shown to users.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
#[repr(u8)]
pub enum NodeState {
    /// The node accepts work.
    Up = 1,
    /// Nothing new starts on the node; running work continues.
    Draining = 2,
    /// Nothing new starts there, and nothing runs.
    Drained = 3,
    /// The node is silent, but its lease has not expired.
    Suspect = 4,
    /// The node's lease has expired: no dc process runs there.
    #[default]
    Lost = 5,
    /// The node was requested from a provider and has not registered.
    Requested = 6,
    /// The node can be requested from a provider.
    OnDemand = 7,
    /// An operator has taken the node out of service, and its jobs are stopped.
    Down = 8,
    Rebooting = 9,
}

impl NodeState {
    pub const ALL: [Self; 9] = [
        Self::Up,
        Self::Draining,
        Self::Drained,
        Self::Suspect,
        Self::Lost,
        Self::Requested,
        Self::OnDemand,
        Self::Down,
        Self::Rebooting,
    ];

    /// Whether the row stands for a node that a provider may supply, and that does not run.
    #[must_use]
    pub fn is_placeholder(self) -> bool {
        matches!(self, Self::Requested | Self::OnDemand)
    }

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Up => "up",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Suspect => "suspect",
            Self::Lost => "lost",
            Self::Requested => "requested",
            Self::OnDemand => "on-demand",
            Self::Down => "down",
            Self::Rebooting => "rebooting",
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct NodeRow {
    pub number: u32,
    #[serde(with = "NodeName")]
    pub name: String,
    pub state: NodeState,
    /// Human-readable reason for a drain.
    #[serde(with = "Reason")]
    pub reason: String,
    /// Address of the node's peer port.
    #[serde(with = "Text::<4096>")]
    pub address: String,
    /// Fingerprint of the node's key, as text; empty for a process on the scheduler's host.
    #[serde(with = "Text::<100>")]
    pub fingerprint: String,
    pub cores: u32,
    /// Cores given to jobs.
    pub cores_used: u32,
    /// Memory, in bytes.
    pub memory_bytes: u64,
    pub ranks: u32,
    pub done: u64,
    pub heartbeats: u64,
    /// Time since the node's last message, in ms.
    pub silent_ms: u64,
    /// Load average over a minute, in hundredths.
    pub load_centi: u32,
    /// Measured speed, in thousandths of the mean.
    pub speed_permille: u32,
    /// The limits that the node enforces; `None` until it registers.
    pub enforced: Option<EnforcedLimits>,
    pub resources: GresCounts,
    /// Counted resources given to jobs.
    pub resources_used: GresCounts,
    /// Memory given to jobs, in bytes.
    pub memory_used_bytes: u64,
    /// The hardware threads of a core at a site that counts them as CPUs; else 0.
    pub threads_per_core: u32,
    pub weight: u32,
    /// Set for a node that is down, rebooting, switched off or being started.
    pub shown_state: Option<NodeState>,
    pub is_reboot_pending: bool,
    /// Memory that the node's kernel can give out without swapping, in bytes; 0 if unknown.
    pub memory_free_bytes: u64,
}

impl NodeRow {
    /// The state in lists. `state` says only whether the node can be reached and takes work.
    #[must_use]
    pub fn shown_state(&self) -> NodeState {
        self.shown_state.unwrap_or(self.state)
    }

    /// The CPUs that a core counts as in Slurm's commands.
    #[must_use]
    pub fn cpus_per_core(&self) -> u32 {
        self.threads_per_core.max(1)
    }

    #[must_use]
    pub fn cpus(&self) -> u32 {
        self.cores.saturating_mul(self.cpus_per_core())
    }

    #[must_use]
    pub fn cpus_used(&self) -> u32 {
        self.cores_used.saturating_mul(self.cpus_per_core())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct JobRow {
    pub id: u64,
    /// The job's UUID, which identifies it in all files.
    pub uuid: JobUuid,
    #[serde(with = "Text::<4096>")]
    pub name: String,
    pub uid: u32,
    pub state: super::job_state::JobState,
    /// Human-readable reason why the job is pending or has failed, or for how long it has been silent; otherwise empty.
    #[serde(with = "Reason")]
    pub reason: String,
    /// The exit status, once the job has ended.
    pub status: Option<u8>,
    pub ranks: u32,
    pub cores: u32,
    pub nodes: u32,
    /// The cores and nodes that it asks for.
    pub requested: [u32; 2],
    pub subtasks: u32,
    pub subtasks_done: u32,
    pub cells: u64,
    /// Cells of completed subtasks.
    pub cells_done: u64,
    /// Time since the job's first launch, in ms.
    pub ran_ms: Option<u64>,
    /// Predicted time left, in ms.
    pub left_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct SubtaskRow {
    pub subtask: SubtaskId,
    /// `split`, `computing`, `computed`, `merging`, `completed` or `failed`.
    #[serde(with = "Text::<32>")]
    pub state: String,
    pub cells: u64,
    /// Cells reported as done, or all cells once the subtask is computed.
    pub cells_done: u64,
    /// The current attempt; 0 before the first.
    pub attempt: Attempt,
    /// The subtask's rank while it runs.
    pub rank: Option<Rank>,
    /// The node that the subtask runs or ran on.
    #[serde(with = "NodeName")]
    pub node: String,
    /// Run time so far, in ms, while the subtask runs.
    pub ran_ms: Option<u64>,
    /// Predicted time left, in ms, while the subtask runs.
    pub left_ms: Option<u64>,
}
