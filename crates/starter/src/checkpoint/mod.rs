//! Requests, selects and prunes checkpoints.

pub(super) mod lookups;
pub(super) mod pruner;
pub(super) mod requests;
pub mod safe_sets;
