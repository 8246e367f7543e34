//! Queues and usage, as the scheduler stores and lists them.

use crate::cluster::{PolicyRequest, ResourceRequest, SchedulingInfo};
use crate::wire::fields::{Label, NodeNames, Numbers};
use serde::{Deserialize, Serialize};

/// A read-only query from a command to the scheduler.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum SchedulerQuery {
    /// The cores of the node with this number, and what runs on them.
    Cores { node: u32 },
    /// All queues and shares.
    QueueStatus,
    /// One page of jobs in detail.
    Details(super::detail::JobDetailFilter),
    /// The site, as this user sees it.
    ClusterInfo { uid: u32 },
    /// The nodes of the queue that a job with this scheduling info would get.
    Nodes(SchedulingInfo),
    /// Queue and account of at most [`SchedulerQuery::LABEL_JOBS_MAX`] jobs.
    Labels(#[serde(deserialize_with = "Numbers::deserialize")] Vec<u64>),
    /// The requests of at most [`SchedulerQuery::LABEL_JOBS_MAX`] jobs.
    JobRequests(#[serde(deserialize_with = "Numbers::deserialize")] Vec<u64>),
    /// Asks for the `SLURM_*` variables of the user's running script. The answer is a text with a zero byte after each
    /// variable.
    Variables { job: u64, task: Option<u32> },
    /// Whether this batch script would be accepted. The answer is a refusal, or a text with any warning.
    TestSubmit {
        resource_request: Box<ResourceRequest>,
        #[serde(with = "serde_bytes")]
        record: Vec<u8>,
    },
    /// As [`SchedulerQuery::Nodes`], for a job with a constraint, a reservation or several queues.
    NodesFor(SchedulingInfo, Box<PolicyRequest>),
    /// Features, QOS, licenses and reservations.
    Site,
    /// The alarms that are raised at this moment, as `dcctl alarms` lists them.
    Alarms,
    /// One page of the usage of running jobs.
    JobUsage(super::history::JobUsageFilter),
    /// The usage of these nodes, or of all.
    NodeUsage {
        #[serde(with = "NodeNames")]
        names: Vec<String>,
        with_series: bool,
    },
    /// The history of a job or task.
    History { of: crate::cluster::RunId, with_records: bool },
    /// The priority factors of at most [`SchedulerQuery::LABEL_JOBS_MAX`] jobs.
    Priorities(#[serde(deserialize_with = "Numbers::deserialize")] Vec<u64>),
    /// The expected starts of the first pending jobs.
    Starts,
    /// The task of an array that has this job number, if the scheduler still has the array.
    TaskOfNumber(u64),
    /// Accounts, users and QOS.
    Definitions,
    /// What sdiag shows.
    Statistics,
}

/// The charge of a user in an account, in core-milliseconds, up to a time on the scheduler's axis.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct AccountUsage {
    pub at: u64,
    /// Usage after half-life decay, with GPUs counted as cores.
    pub recent_ms: u64,
    pub total_ms: u64,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct QueueRow {
    /// The queue's name; empty at a site without queues.
    #[serde(with = "Label")]
    pub name: String,
    #[serde(with = "NodeNames")]
    pub nodes: Vec<String>,
    pub priority: u64,
    /// Time until jobs may start; 0 if the queue is open.
    pub opens_ms: u64,
    /// Jobs that have not ended.
    pub jobs: u64,
    /// Cores in use.
    pub cores: u64,
    pub time_default_ms: Option<u64>,
    pub time_max_ms: Option<u64>,
}

/// The fair-share row of an account with its descendants, or of one user in it.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ShareRow {
    #[serde(with = "Label")]
    pub account: String,
    #[serde(with = "Label")]
    pub parent: String,
    /// The user's number, and fair-share factor in thousandths.
    pub user: Option<(u32, u32)>,
    pub shares: u64,
    /// Usage after half-life decay, as in [`AccountUsage`].
    pub recent_ms: u64,
    pub total_ms: u64,
    /// The budget, in core-hours.
    pub budget: Option<u64>,
}

impl SchedulerQuery {
    pub const LABEL_JOBS_MAX: usize = 4096;
}
