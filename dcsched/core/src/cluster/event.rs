//! Events and actions of the cluster's core.

use super::{JobId, NodeId};
use crate::job::{Job, JobSpec};
use crate::place::Placement;
use dc_model::cluster::node::{Held, Incarnation};
use dc_model::cluster::{AllocationWants, Change, ClusterRecord, Wants};
use dc_model::wire::FromStarter;
use dc_model::{Attempt, JobUuid, Rank, Restart, StopReason, SubtaskId, Topology};
use std::sync::Arc;

/// The shell's number for a command's request; it comes back in the answer.
pub type Request = u64;

/// What a node reports when it registers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Registration {
    pub name: String,
    /// This run of its dcd.
    pub incarnation: Incarnation,
    /// Time since its boot, in ns.
    pub up_ns: u64,
    pub topology: Topology,
    /// Its speed as configured, in thousandths of a usual node's; 0: to be measured.
    pub speed_permille: u32,
    /// The most memory that all ranks together may have, in bytes; 0: all memory of its domains.
    pub memory_max_bytes: u64,
    pub devices: Vec<dc_model::Device>,
}

/// A job as it is submitted.
#[derive(Clone, Debug)]
pub struct Submission {
    /// Its name in every file.
    pub uuid: JobUuid,
    pub key: [u8; 16],
    pub uid: u32,
    /// What it asks of the cluster.
    pub wants: Box<Wants>,
    /// Its job record, as spool has it.
    pub record: Arc<[u8]>,
    /// Its decoded spec.
    pub told: Told,
}

/// The decoded spec of a submitted job, made from its record without a topology.
#[derive(Clone, Debug)]
pub enum Told {
    /// A small job: its state machine is created when its turn is near.
    Small(Box<JobSpec>),
    /// A large job with its state machine: that takes long to create, so it is done where it blocks nothing
    /// else.
    Large(Box<Job>),
}

impl Told {
    /// Takes long where there are many subtasks.
    #[must_use]
    pub fn of(spec: JobSpec) -> Self {
        if is_large(spec.needs.len()) {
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

/// Whether a job of so many subtasks is a large one.
#[must_use]
pub fn is_large(subtasks: usize) -> bool {
    const SUBTASKS_MAX: usize = 10_000;
    subtasks > SUBTASKS_MAX
}

/// An allocation as it is asked for.
#[derive(Clone, Debug)]
pub struct AllocationRequest {
    /// The command's key: a repeated request with the same key gets the same allocation.
    pub key: [u8; 16],
    pub uid: u32,
    pub wants: Arc<AllocationWants>,
}

#[derive(Clone, Debug)]
pub enum Event {
    /// The scheduler runs, after replay: comes once, first.
    Begin,
    /// Precedes [`Event::Begin`]: the previous scheduler is known to have run until `last`.
    Resumed {
        last: dc_model::Tick,
        /// The time since then is taken from this host's time of day.
        is_guessed: bool,
    },
    /// A connected node's boot began at this time.
    Booted {
        node: NodeId,
        at: dc_model::Tick,
    },
    /// A point in time that [`super::Cluster::due`] named has come.
    Due,
    /// The scheduler's process has not run for a large part of a lease, so silence says nothing about the nodes.
    Stalled,
    /// The rules of the order; may come before [`Event::Begin`].
    Policy(Box<(super::Policy, super::Calendar)>),
    /// The journal holds every record up to this number, durably.
    Durable {
        /// The last durable record.
        seq: u64,
    },
    /// Whether the disk has space for more than ends and cancels.
    Space {
        there_is: bool,
    },
    /// A node registered. One that [`super::Cluster::twin`] names changes nothing.
    Registered(Box<Registration>),
    /// Attempts of one job that a registering node has.
    Held {
        node: NodeId,
        job: JobUuid,
        starter: u64,
        held: Vec<Held>,
    },
    /// A registering node has reported all it has.
    Settled {
        node: NodeId,
    },
    Heard {
        node: NodeId,
        number: u64,
    },
    /// A node's connection is lost.
    Gone {
        node: NodeId,
    },
    Report {
        node: NodeId,
        job: JobUuid,
        starter: u64,
        /// The starter's number for the report; 0: not to be acknowledged.
        seq: u64,
        report: Box<FromStarter>,
    },
    /// A job's starter on a node is gone, and all it ran.
    StarterClosed {
        node: NodeId,
        job: JobUuid,
        /// It was asked to end.
        asked: bool,
    },
    /// A node has a directory of this job in which no starter has run.
    UnusedDirectory {
        node: NodeId,
        job: JobUuid,
    },
    /// A node cannot run a job.
    CannotOpen {
        node: NodeId,
        job: JobUuid,
        why: String,
    },
    /// A job is submitted, or again because its command did not see the answer.
    Submit {
        request: Request,
        job: Box<Submission>,
    },
    /// An allocation is requested, or again because its command did not see the answer.
    Allocate {
        request: Request,
        allocation: Box<AllocationRequest>,
    },
    /// An allocation is released: what runs there is stopped.
    Free {
        allocation: JobId,
    },
    /// How many commands follow a job now.
    Followers {
        job: JobId,
        count: u32,
    },
    Stop {
        job: JobId,
        reason: StopReason,
    },
    /// Cancel jobs, all in one decision: none of them begins because another ends.
    Cancel {
        jobs: Vec<JobId>,
    },
    /// Cancel single tasks of an array.
    CancelTasks {
        job: JobId,
        subtasks: Vec<SubtaskId>,
    },
    /// A script, or this task of an array, has asked for its own stop: its exit does not come before that.
    StopKnown {
        job: JobId,
        subtask: Option<SubtaskId>,
    },
    /// Change or requeue a job. One that [`super::Cluster::check_change`] refuses stays.
    Change {
        job: JobId,
        change: Box<Change>,
    },
    /// Counts of checkpoints that ranks have written, for the choice of victims.
    Checkpoints {
        job: JobId,
        said: Vec<dc_model::cluster::RankProgress>,
        /// The kernel asks whether checkpoints are due.
        is_asking: bool,
    },
    /// The journal's times are CLOCK_BOOTTIME of this boot plus an offset.
    Axis {
        boot: [u8; 16],
        /// The offset, in ns.
        offset_ns: u64,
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
    /// A job's merge has failed, and refuses these results.
    ResultsRefused {
        job: JobId,
        subtasks: Vec<SubtaskId>,
    },
    /// The merge that a follower was asked for has ended.
    MergeEnded {
        job: JobId,
        /// 0 when all merged files are in place.
        status: u8,
    },
    /// Drain a node, so that nothing new starts there, or resume it.
    Drain {
        node: NodeId,
        drain: bool,
        reason: String,
    },
    /// Remove a node for good. Ignored unless the node is lost.
    Forget {
        node: NodeId,
    },
}

/// What the core asks the shell to do, in this order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// The end of a script that an earlier event has reported. Its records follow.
    DeferredEnd {
        usage: dc_model::wire::Usage,
        outcome: dc_model::Outcome,
        ran_ns: u64,
    },
    /// Append this to the journal; the shell tells a job's decisions to its followers too.
    Append {
        /// Its number in the journal; each is one more than the last.
        seq: u64,
        /// Its number within its job if it is a job's decision; else 0.
        job_seq: u64,
        record: ClusterRecord,
    },
    /// Make the journal durable now: something waits for it.
    Sync,
    /// A submission is on disk.
    Accepted {
        request: Request,
        job: JobId,
        /// The job's name in every file; for a repeated key, that of the existing job.
        uuid: JobUuid,
    },
    /// A job or an allocation is refused.
    Refused {
        request: Request,
        /// Exit status of a command that asked only for this.
        status: u8,
        /// One line: what is wrong, and what to do.
        text: String,
    },
    /// An allocation that was asked for is on disk; it may have to wait for its cores.
    Allocated {
        request: Request,
        allocation: JobId,
    },
    /// An allocation has all its cores.
    Granted {
        allocation: JobId,
    },
    AllocationEnded {
        allocation: JobId,
    },
    /// Tell a registered node its number.
    Welcome {
        name: String,
        node: NodeId,
    },
    /// A node's lease has ended though it is still connected: close the connection, so that it registers
    /// again.
    Disconnect {
        node: NodeId,
    },
    /// The lease of a node counts from the sending of this heartbeat.
    Lease {
        node: NodeId,
        number: u64,
    },
    /// Make sure that a node has a starter for a job.
    Open {
        node: NodeId,
        job: JobId,
    },
    Launch {
        node: NodeId,
        job: JobId,
        subtask: SubtaskId,
        attempt: Attempt,
        rank: Rank,
        placement: Placement,
        /// Restart only from checkpoints older than this.
        before: Option<Restart>,
        /// It takes over the lane and cores of this attempt, once that has ended.
        after: Option<(SubtaskId, Attempt)>,
    },
    /// Launch a gang on a node.
    LaunchGang {
        node: NodeId,
        job: JobId,
        /// The attempt of each of its subtasks.
        attempt: Attempt,
        /// Its ranks on one node, in their order.
        members: Vec<crate::job::Member>,
        /// The node of every rank of the gang, on all nodes.
        nodes: Vec<u32>,
        /// Restart only from sets of checkpoints older than this.
        before: Option<Restart>,
    },
    /// Signal this attempt, SIGKILL after the grace.
    Stop {
        node: NodeId,
        job: JobUuid,
        subtask: SubtaskId,
        attempt: Attempt,
        signal: u8,
    },
    /// There is no further subtask for the process of this attempt.
    Dismiss {
        node: NodeId,
        job: JobUuid,
        subtask: SubtaskId,
        attempt: Attempt,
    },
    /// Ask an attempt for a checkpoint, which is waited for at most this long.
    Save {
        node: NodeId,
        job: JobUuid,
        subtask: SubtaskId,
        attempt: Attempt,
        within_ns: u64,
    },
    /// A starter's reports up to this number are on disk, or need not be.
    Acknowledge {
        node: NodeId,
        job: JobUuid,
        starter: u64,
        seq: u64,
    },
    /// Nothing more is launched on a node for a job: end its starter there.
    Close {
        node: NodeId,
        job: JobUuid,
        remove: bool,
    },
    /// A job's decisions up to this one are on disk: for its followers.
    JobDurable {
        job: JobId,
        /// The decision's number in the job.
        seq: u64,
    },
    /// All of a job is computed and on disk: have a follower merge.
    Merge {
        job: JobId,
    },
    /// A job has ended, and that is on disk.
    Ended {
        job: JobId,
        status: u8,
    },
}
