//! Listings and details of jobs and nodes, and the cached data behind them.

pub(super) mod details;
pub(super) mod failure_reason;
mod held_nodes;
pub(super) mod job_cache;
pub(super) mod listing;
pub(super) mod node_rows;
pub(super) mod progress;
pub(super) mod rows;
pub(super) mod site;
pub(super) mod starts;
