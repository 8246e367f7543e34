//! A job as it is submitted.

use dc_job::job::{Job, JobSpec};
use dc_model::JobUuid;
use dc_model::cluster::ResourceRequest;
use std::sync::Arc;

/// A job as it is submitted.
#[derive(Clone, Debug)]
pub struct JobSubmission {
    /// Identifies the job in all its files.
    pub uuid: JobUuid,
    pub key: [u8; 16],
    pub uid: u32,
    pub resource_request: Box<ResourceRequest>,
    /// The encoded job record, as stored in the spool.
    pub record: Arc<[u8]>,
    pub decoded: DecodedSubmission,
}

/// The decoded spec of a submitted job, made from its record without a topology.
#[derive(Clone, Debug)]
pub enum DecodedSubmission {
    /// A small job, whose state machine is created when its turn is near.
    Small(Box<JobSpec>),
    /// A large job with its state machine. Creating that is slow, so it is done where it blocks nothing else.
    Large(Box<Job>),
}

impl DecodedSubmission {
    /// Wraps a job's spec, and creates the state machine if the job is large. That is slow for a job with many
    /// subtasks.
    #[must_use]
    pub fn from_spec(spec: JobSpec) -> Self {
        if is_large_job(spec.needs.len()) {
            Self::Large(Box::new(Job::new(spec)))
        } else {
            Self::Small(Box::new(spec))
        }
    }

    #[must_use]
    pub fn spec(&self) -> &JobSpec {
        match self {
            Self::Small(spec) => spec,
            Self::Large(job) => job.spec(),
        }
    }
}

/// Whether a job with this many subtasks is a [`DecodedSubmission::Large`].
#[must_use]
pub fn is_large_job(subtasks: usize) -> bool {
    const SMALL_JOB_SUBTASKS_MAX: usize = 10_000;
    subtasks > SMALL_JOB_SUBTASKS_MAX
}
