//! What the daemon reads from a job's record, which the core keeps as bytes: the job's spec, the data for its launches
//! and listings, and why it has failed.

pub(super) mod failure_reason;
pub(super) mod job_cache;
pub(super) mod spec;
