//! Decides what a job grants and launches next, and which cores it needs.

pub(super) mod dynamic;
pub(super) mod horizon;
pub(super) mod job_ranks;
pub(super) mod node_shares;
pub(super) mod propose;
pub(super) mod workers;
