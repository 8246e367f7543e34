//! What happens to jobs and nodes once they are admitted: launches, stops, reports and failures. A folder uses only those
//! before it in ARCHITECTURE.md.

pub(crate) mod control;
pub(crate) mod downtime;
pub(crate) mod jobs;
pub(crate) mod nodes;
pub(crate) mod occupancy;
