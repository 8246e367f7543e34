//! Finding a scheduler, connecting to it, and the requests that it answers.

pub(super) mod connection;
pub(super) mod definitions;
pub(super) mod details;
pub(super) mod enrol;
pub(super) mod failover;
pub(super) mod interactive;
pub(crate) mod latest_entries;
pub(super) mod leader;
pub(super) mod list;
pub(super) mod node_key;
pub(super) mod request;
pub(super) mod submit;
pub(super) mod target;
pub(super) mod usage;
