//! The control connection between the starter and dcrun or dcd.

pub(super) mod batching;
pub(super) mod connection;
pub(super) mod inherited_fds;
pub(super) mod report_log;
pub(super) mod socket;
