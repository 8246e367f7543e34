//! Outcomes of a request to cancel jobs.

use serde::{Deserialize, Serialize};

/// The outcome of a request to cancel a job.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CancelOutcome {
    Stopping,
    /// The job had already ended, with this status.
    AlreadyEnded(u8),
    /// The job was not cancelled, because it is in none of the states that the request names.
    Skipped,
    NotOwner,
    /// No job has that number.
    UnknownJob,
}
