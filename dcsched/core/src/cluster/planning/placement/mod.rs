//! Where a job fits on the free cores, now or after a backfill reservation.

pub(crate) mod backfill;
pub(crate) mod backfill_candidate;
pub(crate) mod backfill_request;
pub(crate) mod forecast;
pub(crate) mod free_nodes;
pub(crate) mod gang;
pub(crate) mod gres;
pub(crate) mod host_order;
pub(crate) mod latest_start;
pub(crate) mod nearness;
pub(crate) mod node_fit;
pub(crate) mod shape;
pub(crate) mod subtasks;
pub(crate) mod unequal_nodes;
