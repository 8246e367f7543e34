//! What queues, limits, licenses, reservations and maintenance allow a job.

pub(crate) mod blocking;
pub(crate) mod claimed;
pub(crate) mod core_caps;
pub(crate) mod eligibility;
pub(crate) mod licenses;
pub(crate) mod memory;
pub(crate) mod site_rules;
pub(crate) mod turn_limits;
