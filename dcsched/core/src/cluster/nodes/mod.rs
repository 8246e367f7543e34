//! Node registration, leases, reports and failures.

pub(super) mod acks;
pub(super) mod downtime;
pub(super) mod duplicate;
pub(super) mod lease;
pub(super) mod on_demand;
pub(super) mod outage;
pub(super) mod reconcile;
pub(super) mod report;
pub(super) mod start_failure;
