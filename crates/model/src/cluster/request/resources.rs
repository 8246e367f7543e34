//! What a job requires of the cluster beyond its job record: which nodes, how many, whether exclusively.

use crate::cluster::{
    JobAnnotations, NearnessRequest, PolicyRequest, SchedulingInfo, ShapeRequest, StepLayout, Waits,
};
use crate::codec::ByteLayout;
use crate::{GresCounts, JobId, layout};
use std::marker::PhantomData;
use std::sync::Arc;

/// The number and names of the nodes that a job requests.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeRequest {
    /// Minimum number of nodes (`-N min`), all at once; 0: the job takes nodes as they become free.
    pub nodes_min: u32,
    /// The largest number of nodes (`-N …-max`); 0: any.
    pub nodes_max: u32,
    /// The most ranks on a node at once (`--ntasks-per-node`); 0: any number.
    pub ranks_per_node: u32,
    /// Only these nodes (`-w`), by name; empty: any.
    pub only: Vec<String>,
    pub except: Vec<String>,
    /// Whether the job's nodes run no ranks of other jobs (`--exclusive`).
    pub exclusive: bool,
}

/// A job's request to the scheduler, submitted together with the job record.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ResourceRequest {
    pub nodes: NodeRequest,
    /// The job is stopped this long after its first launch, in ns.
    pub time_limit_ns: Option<u64>,
    /// Whether the job continues without an attached command (`--detach`).
    pub detached: bool,
    /// Whether nodes keep the job's directories after it ends (`--keep`).
    pub keep_dirs: bool,
    /// Encoded [`crate::job::RunInputs`], which have a version of their own.
    pub inputs: Vec<u8>,
    /// The allocation that the job's cores come from; `None`: the whole cluster.
    pub allocation: Option<JobId>,
    /// The state that the job resumes from, as the core encodes it; empty for a new job.
    pub resume_state: Vec<u8>,
    /// An allocation that starts and ends with the job, and has its number. The job runs there but takes none of its
    /// cores: they are for the jobs that it submits.
    pub own_allocation: Option<Arc<AllocationRequest>>,
    /// Dependencies, begin time and holds.
    pub waits: Waits,
    /// The job's queue, account and size.
    pub scheduling: SchedulingInfo,
    /// A script that is lost with its node fails, instead of running again.
    pub no_requeue: bool,
    /// Priority added by an operator.
    pub priority: u32,
    /// Replaces the job record's time limit for each task of an array; 0: none.
    pub task_time_s: Option<u32>,
    /// The job's constraint, QOS, reservation, licenses and queues. Read through [`ResourceRequest::policy`].
    pub policy: Option<Arc<PolicyRequest>>,
    pub annotations: Option<Box<JobAnnotations>>,
    /// Set if the job is a step of the script in `allocation`.
    pub step: Option<Arc<crate::cluster::StepRequest>>,
    /// `--no-kill`: a script continues when an srun step loses a node, and so do the step's other tasks.
    pub no_kill: bool,
    /// Index of the array task that submitted this job, if `allocation` is an array's and this is no srun step.
    pub array_task: Option<u32>,
    /// What a script, or each task of an array, asks for.
    pub shape: Option<Arc<ShapeRequest>>,
    /// A step's tasks on its nodes; without it they are spread evenly. For an MPI job that is no step, its ranks on
    /// the nodes of `nodes.only`.
    pub step_layout: Option<Arc<StepLayout>>,
    /// `--time-min`: the shortest gap in the schedule that the job starts in, in ns.
    pub time_min_ns: Option<u64>,
    /// Whether the job is a step that its script resumes when it runs again.
    pub continues_in_rerun: bool,
    /// The most ranks that a job of `--items` runs at once; with 0 it has done its work. For an array, a changed
    /// throttle.
    pub ranks_max: Option<u32>,
    /// Whether the owner of a script has typed an option by which a move may run it again from its first line.
    pub allows_moves: bool,
    /// The job number of an array's first task, which the scheduler sets; 0 for an array of an earlier release.
    pub first_task_number: u32,
    /// `--contiguous` and `--switches` of a script, or of each task of an array.
    pub nearness: NearnessRequest,
    /// `--nice`, which is subtracted from the priority.
    pub nice: i32,
    /// Set by `scontrol top`: among its user's jobs, one with a higher rank goes first.
    pub top_rank: u32,
    /// `--tmp`: the least local scratch that each of the job's nodes must have.
    pub tmp_bytes: u64,
}

/// The resources that an allocation requests: equal nodes. With a [`ResourceRequest::shape`], only the names of nodes
/// and the time limit count, and the scheduler fills in the rest from the shape on an idle cluster, for display.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct AllocationRequest {
    /// How many nodes (`nodes_min`, at least 1), and which.
    pub nodes: NodeRequest,
    /// Cores on each node; 0: whole nodes.
    pub cores: u32,
    /// Counted resources on each node; whole nodes come with all of theirs.
    pub resources: GresCounts,
    /// The allocation ends this long after it got its cores, in ns.
    pub time_limit_ns: Option<u64>,
}

impl ResourceRequest {
    /// The job's constraint, QOS, reservation, licenses and queues.
    #[must_use]
    pub fn policy(&self) -> &PolicyRequest {
        self.policy.as_deref().unwrap_or(PolicyRequest::none())
    }

    /// The number and names of the nodes that the job, or its allocation, requests.
    #[must_use]
    pub fn node_request(&self) -> &NodeRequest {
        self.own_allocation.as_ref().map_or(&self.nodes, |holds| &holds.nodes)
    }

    /// Whether the job is an array whose tasks each get an allocation.
    #[must_use]
    pub fn has_task_allocations(&self) -> bool {
        self.shape.as_ref().is_some_and(|shape| shape.has_task_allocations)
    }

    /// Whether the job has an allocation of its own, or each of its tasks gets one.
    #[must_use]
    pub fn has_allocations(&self) -> bool {
        self.own_allocation.is_some() || self.has_task_allocations()
    }

    /// Whether the job is that of an salloc, or of an srun outside of a job. Batch scripts differ in that they are
    /// always detached.
    #[must_use]
    pub fn is_interactive(&self) -> bool {
        !self.detached && self.no_requeue && self.own_allocation.is_some()
    }

    /// The cores and nodes that a job asks for; for an array, those of each task.
    #[must_use]
    pub fn cores_and_nodes(&self, is_array: bool) -> [u32; 2] {
        let size = &self.scheduling;
        let cores = if is_array || self.own_allocation.is_some() { size.cores_min } else { size.cores };
        [cores, self.node_request().nodes_min.max(1)]
    }

    /// Index of the array task that this job runs in, as an srun step or as another job.
    #[must_use]
    pub fn parent_task(&self) -> Option<u32> {
        self.step.as_ref().map_or(self.array_task, |step| step.task)
    }
}

impl NodeRequest {
    /// Whether `-w` and `-x` permit this node.
    #[must_use]
    pub fn allows_node(&self, node: &str) -> bool {
        let has = |names: &[String]| names.iter().any(|name| name == node);
        (self.only.is_empty() || has(&self.only)) && !has(&self.except)
    }
}

/// The layout of [`ResourceRequest::own_allocation`] in the format `F`: an allocation of zero nodes encodes `None`.
pub(crate) struct OwnAllocationLayout<F>(PhantomData<F>);
layout!([F: ByteLayout<AllocationRequest>] OwnAllocationLayout<F>: Option<Arc<AllocationRequest>>, F::BYTES_MIN,
    |holds, w| F::put(holds.as_deref().unwrap_or(&AllocationRequest::default()), w),
    |r| Ok(Some(F::get(r)?).filter(|holds| holds.nodes.nodes_min > 0).map(Arc::new)));
