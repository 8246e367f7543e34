//! Clients that subscribe to a job's decisions.

pub(super) mod attach;
pub(super) mod publish;
pub(super) mod registry;
pub(super) mod subscriber;
