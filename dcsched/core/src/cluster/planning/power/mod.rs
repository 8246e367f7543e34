//! Which nodes are started and stopped to save power.

pub(crate) mod plan;
pub(crate) mod saving;
