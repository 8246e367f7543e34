//! What a job requires of the cluster beyond its job record: which nodes, how many, whether exclusively.

use super::{Notes, PolicyWants, Ticket, Waits};
use crate::codec::Layout;
use crate::{Counts, layout};
use std::marker::PhantomData;
use std::sync::Arc;

/// How many nodes, and which.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct NodeWants {
    /// The least number of nodes (`-N min`), all at once; 0: takes nodes as they become free.
    pub nodes_min: u32,
    /// The largest number of nodes (`-N …-max`); 0: any.
    pub nodes_max: u32,
    /// The most ranks on a node at once (`--ntasks-per-node`); 0: any number.
    pub ranks_per_node: u32,
    /// Only these nodes (`-w`), by name; empty: any.
    pub only: Vec<String>,
    pub except: Vec<String>,
    /// Whether its nodes run no ranks of other jobs (`--exclusive`).
    pub exclusive: bool,
}

/// What is submitted together with the job record.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Wants {
    pub nodes: NodeWants,
    /// The job is stopped this long after its first launch, in ns.
    pub time_limit_ns: Option<u64>,
    /// Whether it continues without a command attached (`--detach`).
    pub detached: bool,
    /// Whether nodes keep its directories after its end (`--keep`).
    pub keep: bool,
    /// Encoded [`crate::job::RunInputs`], which have a version of their own.
    pub inputs: Vec<u8>,
    /// The allocation that its cores come from; `None`: the whole cluster.
    pub allocation: Option<u64>,
    /// The state that the job goes on from, as the core encodes it; empty: it begins.
    pub state: Vec<u8>,
    /// An allocation that begins and ends with the job, and has its number. The job runs there and takes none
    /// of its cores: they are for the jobs that it submits.
    pub holds: Option<Arc<AllocationWants>>,
    /// What must be so before it may have cores.
    pub waits: Waits,
    /// Its queue and account.
    pub ticket: Ticket,
    /// A script that is lost with its node fails, instead of running again.
    pub no_requeue: bool,
    /// An operator's addition to its priority.
    pub priority: u32,
    /// Replaces the job record's time limit for each task of an array; 0: none.
    pub task_time_s: Option<u32>,
    /// Read it by [`Wants::policy`]. Since version 6.
    pub policy: Option<Arc<PolicyWants>>,
    pub notes: Option<Box<Notes>>,
    /// Set if it is a step of the script in `allocation`.
    pub step: Option<Arc<super::StepWants>>,
    /// `--no-kill`: a script runs on when an srun step loses a node, and so do a step's other tasks. Since version 7.
    pub no_kill: bool,
    /// The index of the task that has submitted it, if `allocation` is an array's and it is no srun step. Since version 7.
    pub array_task: Option<u32>,
}

/// What an allocation requires.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct AllocationWants {
    /// How many nodes (`nodes_min`, at least 1), and which.
    pub nodes: NodeWants,
    /// Cores on each of them; 0: whole nodes.
    pub cores: u32,
    /// Counted resources on each of them; whole nodes come with all of theirs.
    pub resources: Counts,
    /// It ends this long after it got its cores, in ns.
    pub time_limit_ns: Option<u64>,
}

impl Wants {
    /// Its constraint, QOS, reservation, licenses and queues.
    #[must_use]
    pub fn policy(&self) -> &PolicyWants {
        self.policy.as_deref().unwrap_or(PolicyWants::none())
    }

    /// The index of the array's task that it runs in, as a step of srun or as another job.
    #[must_use]
    pub fn parent_task(&self) -> Option<u32> {
        self.step.as_ref().map_or(self.array_task, |step| step.task)
    }
}

impl NodeWants {
    /// Whether `-w` and `-x` leave this node.
    #[must_use]
    pub fn allows(&self, node: &str) -> bool {
        let has = |names: &[String]| names.iter().any(|name| name == node);
        (self.only.is_empty() || has(&self.only)) && !has(&self.except)
    }
}

/// The layout of [`Wants::holds`] in the format `F`: an allocation of no node stands for none.
pub(crate) struct Holds<F>(PhantomData<F>);
layout!([F: Layout<AllocationWants>] Holds<F>: Option<Arc<AllocationWants>>, F::BYTES_MIN,
    |holds, w| F::put(holds.as_deref().unwrap_or(&AllocationWants::default()), w),
    |r| Ok(Some(F::get(r)?).filter(|holds| holds.nodes.nodes_min > 0).map(Arc::new)));
