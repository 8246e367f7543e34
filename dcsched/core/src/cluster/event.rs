//! The events of the cluster's state machine.

use crate::cluster::planning::submission::JobSubmission;
use crate::cluster::runs::control::orders::ControlEvent;
use dc_model::cluster::node::HeldAttempt;
use dc_model::cluster::occupancy::OccupancyReport;
use dc_model::cluster::script_run::DoneStep;
use dc_model::cluster::{Change, RankProgress, Target};
use dc_model::wire::FromStarter;
use dc_model::{JobId, JobUuid, NodeId, StopReason, SubtaskId, Tick};
use dcsched_policy::{SchedulingPolicy, SiteCalendar};
use dcsched_state::{ClientRequestId, NodeRegistration};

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
    /// A node registered. Ignored if [`super::Tables::duplicate_node`] rejects it.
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
    FoundStopped(Target),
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
    /// Change or requeue a job. Ignored if [`super::check_change`] refuses the change.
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

impl ClusterEvent {
    /// The job that the event is about, if it names one by its number.
    pub(crate) fn job(&self) -> Option<JobId> {
        match self {
            Self::FoundStopped(Target { job, .. })
            | Self::SubscriberCount { job, .. }
            | Self::Stop { job, .. }
            | Self::CancelTasks { job, .. }
            | Self::StopKnown { job, .. }
            | Self::Change { job, .. }
            | Self::Checkpoints { job, .. }
            | Self::StepDone { job, .. }
            | Self::Horizon { job, .. }
            | Self::ResultsLost { job, .. }
            | Self::ResultsRefused { job, .. }
            | Self::MergeEnded { job, .. }
            | Self::CommandFailed { job, .. }
            | Self::ForgetJob { job }
            | Self::Control(ControlEvent::Suspend { job, .. } | ControlEvent::SuspendTasks { job, .. }) => {
                Some(*job)
            }
            _ => None,
        }
    }
}
