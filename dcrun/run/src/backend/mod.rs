//! Where a job runs: on this machine, or under a scheduler.

pub mod cluster;
pub(crate) mod journal;
pub(crate) mod local;
