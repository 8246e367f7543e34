//! The jobs that have resources of a node, for a node that admits ssh logins to them. The node knows only the jobs that
//! have processes there.

use crate::CpuSet;
use crate::wire::ScriptMemory;
use crate::wire::fields::Texts;
use serde::{Deserialize, Serialize};

/// What a job, an allocation or a task of an array has of one node. Steps are part of their allocation.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct JobOnNode {
    pub id: u64,
    /// The index of an array's task.
    pub task: Option<u32>,
    /// Changes when a script runs again.
    pub run: u32,
    pub uid: u32,
    pub cpus: CpuSet,
    /// Indices of the node's GPUs.
    pub gpus: Vec<u32>,
    /// The memory limit of a job that is no script; 0: none.
    pub mem_bytes: u64,
    /// `None` for a job that is no script.
    pub script_memory: Option<ScriptMemory>,
    /// The value of `SLURM_JOB_ID`.
    pub number: u64,
    /// The addresses of the job's nodes, beginning with its script's; empty if the user has no other job on this node.
    #[serde(with = "Texts::<4096>")]
    pub addresses: Vec<String>,
}

/// The number of the question that asks for [`NodeJobList::bookings`]. The questions about logins count from 1.
pub const BOOKINGS_QUESTION: u64 = 0;

/// The answer to [`super::FromNode::ListJobs`].
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct NodeJobList {
    /// The number of the question.
    pub number: u64,
    /// False while nodes report to a restarted scheduler: a job that is missing may still run.
    pub is_complete: bool,
    /// In the order of their starts.
    pub jobs: Vec<JobOnNode>,
    /// The bytes of the node's memory that each job has booked.
    pub bookings: Vec<(crate::JobUuid, u64)>,
}
