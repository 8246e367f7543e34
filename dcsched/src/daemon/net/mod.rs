//! Connections: listeners, authentication, authorization and polling.

mod accept;
pub(super) mod authorization;
pub(super) mod caller;
pub(super) mod connections;
pub(super) mod enrol;
pub(crate) mod listeners;
pub(super) mod peers;
pub(super) mod poller;
pub(crate) mod standby_listener;
