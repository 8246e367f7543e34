//! Node registration, leases, reports and failures.

pub(crate) mod adoption;
pub(crate) mod attempt_end;
pub(crate) mod drain;
pub(crate) mod hooks;
pub(crate) mod lease;
pub(crate) mod listing;
pub(crate) mod reboot;
pub(crate) mod reconcile;
pub(crate) mod registration;
pub(crate) mod report;
pub(crate) mod spool_failure;
pub(crate) mod start_failure;
pub(crate) mod time_axis;
