//! The kinds of jobs, and the names of their parts.

use super::ResourceRequest;
use crate::{JobId, SubtaskId};
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JobKind {
    /// A batch script, which has an allocation of its own.
    Script,
    /// An array, each of whose tasks runs the script.
    Array,
    /// The job of an salloc, or of an srun outside of a job. Its script is a placeholder.
    Interactive,
    /// The job of an srun or mpirun in a script or task.
    Step,
    /// A job of dcrun that takes its cores from a script or task.
    Nested,
    /// The MPI job that brings another job's results to one node.
    Gather,
    /// A job of dcrun that takes its cores from the cluster.
    Direct,
}

impl JobKind {
    /// The kind of a job with this request. `outer` is the request of the job that it is submitted into. An array
    /// without a shape shows only in its spec, and is not recognised here.
    #[must_use]
    pub fn of_request(request: &ResourceRequest, outer: Option<&ResourceRequest>) -> Self {
        let has_allocation = request.own_allocation.is_some();
        if request.shape.is_some() && !has_allocation {
            return Self::Array;
        }
        if request.is_interactive() {
            return Self::Interactive;
        }
        if has_allocation {
            return Self::Script;
        }
        if request.allocation.is_none() {
            return Self::Direct;
        }
        if request.step.is_some() {
            return Self::Step;
        }
        match outer {
            Some(outer) if !outer.has_allocations() => Self::Gather,
            _ => Self::Nested,
        }
    }

    /// Whether the job is what Slurm calls a batch job.
    #[must_use]
    pub fn is_batch(self) -> bool {
        matches!(self, Self::Script | Self::Array)
    }

    /// Whether the job's subtasks are runs of a script, as opposed to ranks of a program.
    #[must_use]
    pub fn runs_script(self) -> bool {
        match self {
            Self::Script | Self::Array | Self::Interactive => true,
            Self::Step | Self::Nested | Self::Gather | Self::Direct => false,
        }
    }
}

/// A job that is no array, or one task of an array: what holds resources, has steps, and gets a prolog and an epilog.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
pub struct RunId {
    pub job: JobId,
    /// The task's index. Steps and nodes name a task by it, also when the array's spec is gone.
    pub task: Option<u32>,
}

impl RunId {
    #[must_use]
    pub fn new(job: JobId, task: Option<u32>) -> Self {
        Self { job, task }
    }

    #[must_use]
    pub fn of_job(job: JobId) -> Self {
        Self { job, task: None }
    }

    #[must_use]
    pub fn all_of(job: JobId) -> RangeInclusive<Self> {
        Self::of_job(job)..=Self::new(job, Some(u32::MAX))
    }
}

/// What an operation such as a preemption acts on: a whole job, or one subtask of a job that continues. A job sorts
/// before its subtasks.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Target {
    pub job: JobId,
    pub subtask: Option<SubtaskId>,
}

impl Target {
    #[must_use]
    pub fn whole(job: JobId) -> Self {
        Self { job, subtask: None }
    }

    #[must_use]
    pub fn subtask(job: JobId, subtask: SubtaskId) -> Self {
        Self { job, subtask: Some(subtask) }
    }

    /// A job and all its subtasks.
    #[must_use]
    pub fn all_of(job: JobId) -> RangeInclusive<Self> {
        Self::whole(job)..=Self::subtask(job, SubtaskId(u32::MAX))
    }
}
