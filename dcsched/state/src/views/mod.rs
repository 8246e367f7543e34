//! What jobs hold and nodes run, as listings and accounts show it.

pub(crate) mod charge;
pub(crate) mod holdings;
pub(crate) mod node;
pub(crate) mod node_jobs;
