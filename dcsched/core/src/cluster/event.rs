//! Events and actions of the cluster's state machine.

use super::{ControlEvent, JobId, NodeId, ProviderCommand, SchedulingPolicy, SiteCalendar};
use dc_job::core_pool::RankPlacement;
use dc_job::job::{GangMember, Job, JobSpec};
use dc_model::cluster::node::{HeldAttempt, NodeIncarnation};
use dc_model::cluster::occupancy::{OccupancyOrder, OccupancyReport};
use dc_model::cluster::script_run::DoneStep;
use dc_model::cluster::{Change, ClusterRecord, RankProgress, ResourceRequest};
use dc_model::wire::{AttemptUsage, FromStarter};
use dc_model::{Attempt, GresDevice, JobUuid, Outcome, Rank, Restart, StopReason, SubtaskId, Tick, Topology};
use std::sync::Arc;

/// The daemon's number for a client's request, repeated in the answer.
pub type ClientRequestId = u64;

/// What a node reports when it registers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeRegistration {
    pub name: String,
    /// Identifies this run of the node's dcd.
    pub incarnation: NodeIncarnation,
    /// Time since the node's boot, in ns.
    pub uptime_ns: u64,
    pub topology: Topology,
    /// Configured speed, in thousandths of a typical node's; 0 means that it is measured.
    pub speed_permille: u32,
    /// The most memory that all ranks together may have, in bytes; 0 means all memory of the node's NUMA domains.
    pub memory_max_bytes: u64,
    pub devices: Vec<GresDevice>,
}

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

#[derive(Clone, Debug)]
pub enum ClusterEvent {
    /// The scheduler starts after replay. Comes once, before other events.
    Start,
    /// The scheduler is about to exit.
    ShuttingDown,
    /// Precedes [`ClusterEvent::Start`]: the previous scheduler is known to have run until `last`.
    Resumed {
        last: Tick,
        /// The time since `last` is estimated from this host's time of day.
        is_guessed: bool,
    },
    /// A connected node reports when it booted.
    Booted {
        node: NodeId,
        at: Tick,
    },
    /// The time returned by [`super::Cluster::next_deadline`] has come.
    Deadline,
    /// The scheduler's process has not run for a large part of a lease, so silence says nothing about the nodes.
    Stalled,
    /// Sets the site's scheduling policy and calendar. May come before [`ClusterEvent::Start`].
    Policy(Box<(SchedulingPolicy, SiteCalendar)>),
    /// All journal records up to this sequence number are durable.
    Durable {
        seq: u64,
    },
    /// The scheduler's disk has become full, or has space again. On a full disk only job ends and cancels are
    /// journalled.
    DiskSpace {
        has_space: bool,
    },
    /// A node registered. Ignored if [`super::Nodes::duplicate_node`] rejects it.
    Registered(Box<NodeRegistration>),
    /// A registering node lists its attempts of one job.
    AttemptsListed {
        node: NodeId,
        job: JobUuid,
        starter: u64,
        held: Vec<HeldAttempt>,
    },
    /// If the report has a failure, the node was drained before.
    Occupancy {
        node: NodeId,
        report: OccupancyReport,
    },
    /// A registering node has listed all its attempts.
    ListingComplete {
        node: NodeId,
    },
    Heartbeat {
        node: NodeId,
        number: u64,
    },
    /// A node's connection is lost.
    NodeDisconnected {
        node: NodeId,
    },
    StarterReport {
        node: NodeId,
        job: JobUuid,
        starter: u64,
        /// The starter's number for the report; 0: not to be acknowledged.
        seq: u64,
        report: Box<FromStarter>,
    },
    /// A job's starter on a node is gone, with all its ranks.
    StarterClosed {
        node: NodeId,
        job: JobUuid,
        /// The starter was asked to exit.
        asked: bool,
    },
    /// A node has a directory of this job in which no starter has run.
    UnusedDirectory {
        node: NodeId,
        job: JobUuid,
    },
    /// A node cannot run a job.
    NodeRefusedJob {
        node: NodeId,
        job: JobUuid,
        why: String,
    },
    /// A job is submitted, possibly again because its client missed the answer.
    Submit {
        request: ClientRequestId,
        job: Box<JobSubmission>,
    },
    /// A node that registers has this job or task, which a user's SIGSTOP has stopped, as after Ctrl-Z.
    FoundStopped(super::Target),
    /// The number of clients subscribed to a job has changed.
    SubscriberCount {
        job: JobId,
        count: u32,
    },
    Stop {
        job: JobId,
        reason: StopReason,
    },
    /// Cancel jobs in one step, so that none of them starts on the cores of another.
    Cancel {
        jobs: Vec<JobId>,
    },
    /// Cancel single tasks of an array.
    CancelTasks {
        job: JobId,
        subtasks: Vec<SubtaskId>,
    },
    /// A script, or this task of an array, has asked for its own stop, so its exit counts as stopped.
    StopKnown {
        job: JobId,
        subtask: Option<SubtaskId>,
    },
    /// Change or requeue a job. Ignored if [`super::Admission::check_change`] refuses the change.
    Change {
        job: JobId,
        change: Box<Change>,
    },
    /// Reports how many checkpoints a job's ranks have written, for the choice of preemption victims.
    Checkpoints {
        job: JobId,
        progress: Vec<RankProgress>,
        /// Whether the job's kernel polls dc to learn when a checkpoint is due.
        polls_for_checkpoints: bool,
    },
    /// Sets the journal's time axis: its times are CLOCK_BOOTTIME of this boot plus an offset.
    TimeAxis {
        boot: [u8; 16],
        offset_ns: u64,
    },
    /// A step of a script has succeeded, and later runs skip it. The script must exist.
    StepDone {
        job: JobId,
        subtask: SubtaskId,
        step: DoneStep,
    },
    /// A job's run ends after this time: subtasks that are predicted to take longer do not start.
    Horizon {
        job: JobId,
        left_ns: u64,
    },
    /// Results that a job's merge needs are on nodes that are lost.
    ResultsLost {
        job: JobId,
        subtasks: Vec<SubtaskId>,
    },
    /// A job's merge has failed and rejects the results of these subtasks.
    ResultsRefused {
        job: JobId,
        subtasks: Vec<SubtaskId>,
    },
    /// The merge that a subscriber was asked to do has ended.
    MergeEnded {
        job: JobId,
        /// 0 when all merged files are in place.
        status: u8,
    },
    /// The command of an srun or salloc has failed in this way, which becomes the outcome of its job.
    CommandFailed {
        job: JobId,
        outcome: dc_model::Outcome,
    },
    /// Drain a node, so that nothing new starts there, or resume it.
    Drain {
        node: NodeId,
        drain: bool,
        reason: String,
    },
    /// Have the jobs on these drained nodes save and continue elsewhere, until the nodes are resumed.
    MoveJobs {
        nodes: Vec<NodeId>,
    },
    Control(ControlEvent),
    /// Remove a node for good. Ignored unless the node is lost.
    ForgetNode {
        node: NodeId,
    },
    /// Forget an ended job and its steps before their time, and remove their files, even those of `--keep`.
    ForgetJob {
        job: JobId,
    },
}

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
    /// A job is refused.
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
