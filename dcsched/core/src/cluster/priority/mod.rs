//! The order of pending jobs: site policy, priorities, fair share and limits.

pub(super) mod amounts;
pub(crate) mod budgets;
pub(crate) mod charge;
pub(super) mod fair_share;
pub(super) mod held_resources;
pub(super) mod limit_table;
pub(super) mod limits;
pub(super) mod multifactor;
pub(super) mod pending_queues;
pub(super) mod policy;
pub(super) mod predict;
pub(super) mod qos;
pub(super) mod queue_index;
pub(super) mod queue_size;
mod reindex;
pub(super) mod site_policy;
