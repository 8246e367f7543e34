//! Time that jobs have lost to faults and outages.

pub(crate) mod outage;
pub(crate) mod stalls;
