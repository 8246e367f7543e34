//! What the cluster's state machine asks the daemon to do.

use dc_job::core_pool::RankPlacement;
use dc_job::job::GangMember;
use dc_model::cluster::ClusterRecord;
use dc_model::cluster::occupancy::OccupancyOrder;
use dc_model::wire::AttemptUsage;
use dc_model::{Attempt, JobId, JobUuid, NodeId, Outcome, Rank, Restart, SubtaskId};

/// The daemon's number for a client's request, repeated in the answer.
pub type ClientRequestId = u64;

/// What the cluster's state machine asks the daemon to do, in this order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClusterAction {
    /// Announces the deferred end of a job script, which an earlier event has reported. The journal records of that end
    /// follow.
    DeferredEnd {
        usage: AttemptUsage,
        outcome: Outcome,
        ran_ns: u64,
    },
    /// Append this record to the journal. The daemon also sends a job's decisions to its subscribers.
    Append {
        /// Sequence number in the journal; each is one more than the last.
        seq: u64,
        /// Sequence number within the job if the record is a job's decision; else 0.
        job_seq: u64,
        record: ClusterRecord,
    },
    /// Make the journal durable now: something waits for it.
    Sync,
    /// A submission is durable, and can be acknowledged to its client.
    Accepted {
        request: ClientRequestId,
        job: JobId,
        /// The job's UUID; for a repeated key, that of the existing job.
        uuid: JobUuid,
    },
    Refused {
        request: ClientRequestId,
        /// Exit status for a client that made only this request.
        status: u8,
        /// The error message, in one line: what is wrong, and what to do.
        text: String,
    },
    /// An allocation has all its cores.
    AllocationGranted {
        allocation: JobId,
    },
    AllocationEnded {
        allocation: JobId,
    },
    /// Send a registered node its number.
    WelcomeNode {
        name: String,
        node: NodeId,
    },
    /// A node's lease has ended though it is still connected: close the connection, so that it registers
    /// again.
    Disconnect {
        node: NodeId,
    },
    /// Renew a node's lease, counted from when the node sent this heartbeat.
    RenewLease {
        node: NodeId,
        number: u64,
    },
    /// The daemon adds the hooks' variables.
    Occupancy {
        node: NodeId,
        order: OccupancyOrder,
    },
    /// Make sure that a node has a starter for a job.
    OpenStarter {
        node: NodeId,
        job: JobId,
    },
    Launch {
        node: NodeId,
        job: JobId,
        subtask: SubtaskId,
        attempt: Attempt,
        rank: Rank,
        placement: RankPlacement,
        /// Restart only from checkpoints older than this.
        before: Option<Restart>,
        /// The new attempt takes over the rank slot and cores of this attempt, once that has ended.
        after: Option<(SubtaskId, Attempt)>,
    },
    /// Launch a gang on a node.
    LaunchGang {
        node: NodeId,
        job: JobId,
        /// The attempt number of all the gang's subtasks.
        attempt: Attempt,
        /// The gang's ranks on this node, in rank order.
        members: Vec<GangMember>,
        /// The node of every rank of the gang, on all nodes.
        nodes: Vec<u32>,
        /// Restart only from sets of checkpoints older than this.
        before: Option<Restart>,
    },
    /// Send a signal to an attempt, and SIGKILL after the grace period.
    Stop {
        node: NodeId,
        job: JobUuid,
        subtask: SubtaskId,
        attempt: Attempt,
        signal: u8,
    },
    /// Tell the persistent worker that runs this attempt that there is no further subtask for it.
    DismissWorker {
        node: NodeId,
        job: JobUuid,
        subtask: SubtaskId,
        attempt: Attempt,
    },
    /// Ask an attempt for a checkpoint, which is waited for at most this long.
    RequestCheckpoint {
        node: NodeId,
        job: JobUuid,
        subtask: SubtaskId,
        attempt: Attempt,
        within_ns: u64,
    },
    /// Send its `--signal` to a preempted job, or to one of its subtasks.
    SendUserSignal {
        job: JobId,
        subtask: Option<SubtaskId>,
    },
    /// Have a job's starter pause its ranks for an operator, or let them continue.
    Suspend {
        node: NodeId,
        job: JobUuid,
        is_suspended: bool,
    },
    /// Tells a task's starter the task's time limit, and whether it is suspended.
    UpdateTask {
        node: NodeId,
        job: JobUuid,
        order: dc_model::wire::TaskOrder,
    },
    Reboot {
        node: NodeId,
        /// The node may have had this order already.
        is_repeated: bool,
    },
    /// Run a program of the provider of the kind "command" with this index.
    RunProvider {
        provider: usize,
        command: ProviderCommand,
        nodes: Vec<NodeId>,
    },
    /// Acknowledge a starter's reports up to this number: they are on disk, or need not be.
    Acknowledge {
        node: NodeId,
        job: JobUuid,
        starter: u64,
        seq: u64,
    },
    /// Nothing more is launched on a node for a job: end its starter there.
    CloseStarter {
        node: NodeId,
        job: JobUuid,
        remove: bool,
    },
    /// A job's decisions up to this one are durable: notify its subscribers.
    JobDurable {
        job: JobId,
        /// The decision's sequence number within the job.
        seq: u64,
    },
    /// All subtasks of a job are computed and durable: ask a subscriber to merge the results.
    Merge {
        job: JobId,
    },
    /// A job has ended, and that is on disk.
    Ended {
        job: JobId,
        status: u8,
    },
}

/// A program of a provider. Those for one node run in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ProviderCommand {
    Start,
    StartFailed,
    Stop,
}
