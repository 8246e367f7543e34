//! Connections: listeners, authentication, authorization and polling.

pub(super) mod authorization;
pub(super) mod connections;
pub(super) mod enrol;
pub(super) mod lifecycle;
pub(crate) mod listeners;
pub(super) mod peers;
pub(super) mod poller;
