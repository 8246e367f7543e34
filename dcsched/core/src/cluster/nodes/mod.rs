//! Node registration, leases, reports and failures.

pub(super) mod acks;
mod adoption;
mod attempt_end;
mod attempts;
pub(super) mod downtime;
pub(super) mod duplicate;
pub(super) mod lease;
pub(super) mod on_demand;
pub(super) mod outage;
pub(super) mod reconcile;
mod registration;
mod report;
mod restart;
pub(super) mod spool_failure;
pub(super) mod start_failure;
