//! The shared data types of dc: ids, subtasks, topology, decisions, wire messages, formatting. Only
//! conversions between bytes and values: no I/O, and no access to processes or files.

pub mod args;
pub mod cluster;
pub mod codec;
pub mod cost;
mod end_state;
pub mod exit;
pub mod format;
pub mod ids;
pub mod job;
pub mod lease;
pub mod mpi;
pub mod node;
pub mod notify;
pub mod outcome;
pub mod record;
pub mod slurm;
pub mod stored;
pub mod subtask;
pub mod syntax;
pub mod task_layout;
pub mod usage;
pub mod wire;

pub use args::SubtaskArgs;
pub use codec::segmented_buffer::SegmentedBuffer;
pub use cost::CostSums;
pub use end_state::JobEndState;
pub use ids::{Attempt, JobId, JobUuid, KernelStep, NodeId, Rank, Restart, SubtaskId, Tick};
pub use mpi::MpiFamily;
pub use node::cpuset::CpuSet;
pub use node::gres::{GresCounts, GresDevice};
pub use node::limits::{ProcessLimits, ResourceLimit};
pub use node::topology::{CpuCore, NumaDomain, Topology};
pub use outcome::{LaunchStage, Outcome, ResultMeta};
pub use record::{Adjustment, GiveUp, RebalanceReason, Record, StopReason};
pub use subtask::{GridBlock, Subtask};
pub use syntax::bind::{CpuBind, CpuBindOption};
pub use syntax::distribution::RankDistribution;
pub use syntax::restart_on::{RestartCause, RestartCauseSet};
pub use syntax::timespec::{TimeSpec, TimeSpecError};

/// The protocol between dc's processes. Each side sends it in its first message, and refuses any other. A change needs
/// drained nodes; `contrib/debian/preinst` holds the package to that.
pub const PROTOCOL: u16 = 9;
