//! The cluster's state: what the journal and snapshots store, and the live state of jobs and nodes.

pub(super) mod durable;
pub(super) mod entries;
pub(super) mod history;
pub(super) mod incidents;
pub(super) mod interruptions;
pub(super) mod job_records;
pub(super) mod live_job;
pub(super) mod live_node;
pub(super) mod node_shares;
#[cfg(test)]
mod old_tests;
pub(super) mod resource_amount;
pub(super) mod script_steps;
mod sharded_gpus;
pub(super) mod snapshot;
pub(super) mod task_numbers;
pub(super) mod time_axis;
