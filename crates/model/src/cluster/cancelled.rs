//! Outcomes of a request to cancel jobs.

/// The outcome of a request to cancel a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cancelled {
    Stopping,
    /// The job had already ended, with this status.
    Ended(u8),
    /// The job's state is not among the requested ones.
    Passed,
    NotYours,
    /// No job has that number.
    Unknown,
}
