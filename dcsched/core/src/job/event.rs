//! Events and actions of a job's core.

use crate::place::Placement;
use crate::seats::PartSpec;
use dc_model::{Attempt, CpuSet, GiveUp, Outcome, Rank, Record, Restart, ResultMeta, StopReason, SubtaskId};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// The run begins; comes once, first.
    Begin,
    /// The journal holds every record up to this number, durably.
    Durable {
        /// The last durable record.
        seq: u64,
    },
    /// How many grants to keep ahead of the launches; depends on the duration of a sync.
    Window {
        grants: u32,
    },
    Started {
        subtask: SubtaskId,
        attempt: Attempt,
        /// The checkpoint it restarted from.
        from: Option<Restart>,
    },
    /// A rank's process has ended, and its result is on its way to the disk: its lane and cores are free.
    Vacated {
        subtask: SubtaskId,
        attempt: Attempt,
    },
    /// A rank has finished its subtask, and its process waits in `dc_next` for another one.
    Asks {
        subtask: SubtaskId,
        attempt: Attempt,
    },
    /// A rank ended, or could not be launched.
    Ended {
        subtask: SubtaskId,
        attempt: Attempt,
        outcome: Outcome,
        /// How long it ran, in ns.
        ran_ns: u64,
        /// Whether dc had signalled it before.
        stopped: bool,
        /// The newest valid checkpoint it wrote.
        checkpoint: Option<Restart>,
        /// Cells it reported as done.
        progress_cells: u64,
        result: Option<ResultMeta>,
    },
    /// What the epoch runs on, and its predicted duration: for the report. Comes after [`Event::Begin`], if
    /// at all.
    Node {
        host: String,
        /// Cores that may be used.
        cores: u32,
        /// Cores that ranks can use at once.
        usable: u32,
        /// Predicted time to the end, in ns.
        predicted_ns: Option<u64>,
    },
    /// Measurements of an attempt that has ended: for the report. Comes before the event of its end, if at
    /// all.
    Measured {
        subtask: SubtaskId,
        attempt: Attempt,
        /// How long it ran, in ns.
        ran_ns: u64,
        /// How much of that its newest checkpoint preserves, in ns.
        kept_ns: u64,
        /// How much of it a rank of a gang spent outside MPI, in ns; 0: not measured.
        worked_ns: u64,
    },
    /// The run ends after this time: subtasks that are predicted to take longer do not start.
    Horizon {
        left_ns: u64,
    },
    /// What is known of an attempt's files. Comes before the event of its end, if at all.
    Footprint {
        subtask: SubtaskId,
        attempt: Attempt,
        footprint: dc_model::wire::FileFootprint,
    },
    /// The most memory that a successful attempt used. Comes before the event of its end, if at all.
    Peak {
        subtask: SubtaskId,
        attempt: Attempt,
        bytes: u64,
    },
    /// The most memory that the job can get on a node of a cluster.
    NodeMemory {
        bytes: u64,
    },
    /// The starter died, and with it all it ran.
    StarterLost,
    /// Cores on a node that the job may use from now on.
    PartJoined(Box<PartSpec>),
    /// These subtasks fail as by SIGTERM, whether they run or wait. The others go on.
    Cancel {
        subtasks: Vec<SubtaskId>,
    },
    /// The attempts of these subtasks are stopped, and they wait again.
    Requeue {
        subtasks: Vec<SubtaskId>,
    },
    /// These waiting subtasks get no grant while they are blocked, and the job does not end without them.
    Block {
        subtasks: Vec<SubtaskId>,
        is_blocked: bool,
    },
    /// While a job is paused, its attempts are stopped, none is launched, and its cores are released.
    Paused(bool),
    /// A node is closed to new work, or open again; what runs there goes on. Free cores there are released.
    Withdrawn {
        /// The cluster's number of the node.
        node: u32,
        is_withdrawn: bool,
    },
    /// Free cores on this node go back to the cluster, and no subtask is sent ahead until `None` comes.
    Yield(Option<u32>),
    /// A part is lost, with all that ran there: it is dead already, or will be before anything else is
    /// launched.
    PartLost {
        part: u32,
        /// The reason for which its attempts are given up.
        why: GiveUp,
    },
    /// A restarted scheduler takes the job up, in place of [`Event::Begin`]: attempts may still run. Comes
    /// once, first.
    TakeUp,
    /// A node reports that this attempt has run there since before the scheduler's restart. Its part has
    /// joined.
    Adopted {
        subtask: SubtaskId,
        attempt: Attempt,
        rank: Rank,
        /// The part it is in.
        part: u32,
        /// Its cores, as [`Placement::cores`] has them.
        cores: Vec<u32>,
    },
    /// A node announces the end of an attempt that ran there while the scheduler was away.
    Ran {
        subtask: SubtaskId,
        attempt: Attempt,
        rank: Rank,
        cpus: CpuSet,
        node: u32,
    },
    /// A node announces the end of a script's attempt that was given up. It counts again if its subtask still waits.
    Reinstated {
        /// The journal shows that no later attempt was sent to a node.
        is_last_sent: bool,
        subtask: SubtaskId,
        attempt: Attempt,
        node: u32,
    },
    /// The launch of a gang's ranks has never reached this node.
    Relaunch {
        node: u32,
    },
    /// Every node has reported or is lost: attempts still unknown since [`Event::TakeUp`] are not running.
    GiveUpUnknown {
        /// Only attempts whose launch on this node is in the journal; `None`: all.
        node: Option<u32>,
    },
    Stop {
        reason: StopReason,
    },
    /// Nodes with committed results that the merge needs are lost.
    ResultsLost {
        subtasks: Vec<SubtaskId>,
    },
    /// The merge has ended because it refuses committed results: their subtasks are computed again by the
    /// next run.
    ResultsRefused {
        /// The subtasks of those results; at least one.
        subtasks: Vec<SubtaskId>,
    },
    MergeEnded {
        /// 0 when all merged files are in place, else the job's exit status.
        status: u8,
    },
}

/// One rank of a gang.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    pub rank: Rank,
    pub placement: Placement,
    /// Its subtasks; at least one.
    pub subtasks: Vec<SubtaskId>,
}

/// What the core asks the shell to do, in this order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Action {
    /// Append this record to the journal.
    Append {
        /// Its number; each is one more than the last.
        seq: u64,
        record: Record,
    },
    /// Make the journal durable now: something waits for it.
    Sync,
    Launch {
        subtask: SubtaskId,
        attempt: Attempt,
        rank: Rank,
        placement: Placement,
        /// Restart only from checkpoints older than this.
        before: Option<Restart>,
        /// It takes over the lane and cores of this attempt, once that has ended.
        after: Option<(SubtaskId, Attempt)>,
    },
    /// Launch a gang, or its part on one node: all of these ranks, or none.
    LaunchGang {
        /// The attempt of each of its subtasks.
        attempt: Attempt,
        /// Its ranks on one node, in their order.
        members: Vec<Member>,
        /// The node of every rank of the gang, on all nodes.
        nodes: Vec<u32>,
        /// Restart only from sets of checkpoints older than this.
        before: Option<Restart>,
    },
    /// Signal this attempt, SIGKILL after the grace.
    Stop {
        subtask: SubtaskId,
        attempt: Attempt,
        /// The part it is in; 0 on one machine.
        part: u32,
        signal: u8,
    },
    /// The answer to [`Event::Asks`] if no subtask follows.
    Dismiss {
        subtask: SubtaskId,
        attempt: Attempt,
        part: u32,
    },
    /// The job gives back these cores of a part, because it has no use for them. A part without cores is
    /// forgotten. Only if [`super::JobSpec::releases`] is set.
    Released {
        part: u32,
        /// Indices into the cores of its topology, rising.
        cores: Vec<u32>,
    },
    /// A script's attempt has begun, and the next record gives it up. Only in a cluster.
    Interrupted {
        subtask: SubtaskId,
        attempt: Attempt,
        node: u32,
    },
    /// Tasks of an srun step are lost with this node or its starter. Only in a cluster.
    TasksLost {
        node: u32,
    },
    StartStarter,
    Merge,
    Finish {
        status: u8,
    },
}
