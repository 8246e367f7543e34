//! The state of a cluster: what the journal and snapshots store, the live state of jobs and nodes, and the facts that follow
//! from them. Decides nothing.

mod action;
mod allocations;
mod config;
mod durable;
mod jobs;
mod journal;
mod nodes;
mod pass;
mod snapshot;
mod tables;
mod time_axis;
mod views;

pub use action::{ClientRequestId, ClusterAction, ProviderCommand};
pub use allocations::gathers::{GatherJob, Stay};
pub use allocations::steps::script_subtask;
pub use allocations::table::{Allocation, AllocationKey, NodePools, PoolCopy};
pub use allocations::view::AllocationView;
pub use config::ClusterConfig;
pub use durable::{ClusterReplayError, RenameJobFn};
pub use jobs::checkpoints::CheckpointProgress;
pub use jobs::ended::{EndedJob, Eviction, Room, Worth};
pub use jobs::entry::{JobEntry, ReplayedJobState};
pub use jobs::incidents::PreemptionHistory;
pub use jobs::interruptions::ScriptInterruption;
pub use jobs::live::{JobNodeFaults, LiveJob};
pub use jobs::moves::MoveHistory;
pub use jobs::node_shares::NodeShare;
pub use jobs::records::StoredJobRecord;
pub use jobs::request::{can_yield_cores, requested_time_ns, time_limit_ns};
pub use jobs::script_steps::ScriptStepHistory;
pub use jobs::stops::PreemptorState;
pub use jobs::table::{DecodeSpecFn, ShortenRecordFn};
pub use jobs::task_numbers::next_job_number;
pub use jobs::tasks::{TASKS_PER_RECORD_MAX, change_tasks, limit_ns, task_phase};
pub use jobs::view::JobView;
pub use journal::AfterSync;
pub use nodes::free::FreeNode;
pub use nodes::live::LiveNode;
pub use nodes::occupancies::{LiveOccupancy, OccupancyKey};
pub use nodes::registration::{DuplicateNode, NodeRegistration};
pub use nodes::registry::{HostOrder, StarterKey};
pub use pass::promises::{
    AwaitedLimits, BackfillClass, BackfillReservation, JobEligibility, PreemptionClaim, ReservedNodeShare,
    VictimStopGroup,
};
pub use pass::releases::{ExpectedRelease, ExpectedReleases};
pub use pass::state::{ExhaustedNodeSet, PassCounts};
pub use tables::Tables;
pub use time_axis::TimeAxisCheck;
pub use views::charge::{JobMeter, gpus_milli};
pub use views::holdings::ScriptNode;
pub use views::node::NodeView;
