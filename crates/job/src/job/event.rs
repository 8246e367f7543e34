//! The inputs (events) and outputs (actions) of a job's state machine.

use crate::core_pool::RankPlacement;
use crate::slots::NodeShareSpec;
use dc_model::{Attempt, CpuSet, GiveUp, Outcome, Rank, Record, Restart, ResultMeta, StopReason, SubtaskId};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JobEvent {
    /// Starts the run. Sent once, as the first event.
    Begin,
    /// The journal holds every record up to this number, durably.
    Durable {
        /// The last durable record.
        seq: u64,
    },
    /// The time of [`super::next_block_check`] has come.
    Deadline,
    /// How many grants to keep ahead of the launches; depends on the duration of a sync.
    GrantWindow {
        grants: u32,
    },
    Started {
        subtask: SubtaskId,
        attempt: Attempt,
        /// The checkpoint that the attempt restarted from.
        from: Option<Restart>,
    },
    /// A rank's process has ended and its result is being written to disk. Its slot and cores are free.
    SlotVacated {
        subtask: SubtaskId,
        attempt: Attempt,
    },
    /// A rank has finished its subtask, and its process waits in `dc_next` for another one.
    NextRequested {
        subtask: SubtaskId,
        attempt: Attempt,
    },
    /// A rank ended, or could not be launched.
    Ended {
        subtask: SubtaskId,
        attempt: Attempt,
        outcome: Outcome,
        /// The attempt's run time, in ns.
        ran_ns: u64,
        /// Whether dc had signalled the process before it ended.
        stopped: bool,
        /// The newest valid checkpoint that the attempt wrote.
        checkpoint: Option<Restart>,
        /// Cells that the attempt reported as done.
        progress_cells: u64,
        result: Option<ResultMeta>,
    },
    /// The epoch's host and predicted duration, for the report. Optional; follows [`JobEvent::Begin`].
    HostInfo {
        host: String,
        /// Cores that may be used.
        cores: u32,
        /// Cores that ranks can use at once.
        usable: u32,
        /// Predicted time to the end, in ns.
        predicted_ns: Option<u64>,
    },
    /// Measurements of an ended attempt, for the report. Optional; precedes the attempt's `Ended` event.
    Measured {
        subtask: SubtaskId,
        attempt: Attempt,
        /// The attempt's run time, in ns.
        ran_ns: u64,
        /// The part of the run time that the newest checkpoint preserves, in ns.
        checkpointed_ns: u64,
        /// The part of the run time that a gang's rank spent outside MPI, in ns; 0 if not measured.
        worked_ns: u64,
    },
    /// The job's run ends in `left_ns`: subtasks that are predicted to take longer do not start.
    Horizon {
        left_ns: u64,
    },
    /// Whether an attempt may have written files. Optional; precedes the attempt's `Ended` event.
    Footprint {
        subtask: SubtaskId,
        attempt: Attempt,
        footprint: dc_model::wire::FileFootprint,
    },
    /// The peak memory of a successful attempt. Optional; precedes the attempt's `Ended` event.
    PeakMemory {
        subtask: SubtaskId,
        attempt: Attempt,
        bytes: u64,
    },
    /// The most memory that the job can get on a node of a cluster.
    NodeMemory {
        bytes: u64,
    },
    /// How long some ranks of a gang have worked so far.
    RankWork {
        attempt: Attempt,
        ranks: Vec<dc_model::wire::RankWork>,
    },
    /// A rank's answer to a request for a checkpoint.
    Saved {
        subtask: SubtaskId,
        attempt: Attempt,
        has_checkpoint: bool,
    },
    /// The starter died, and with it all its attempts.
    StarterLost,
    /// Cores on a node that the job may use from now on.
    NodeShareJoined(Box<NodeShareSpec>),
    /// Fails these subtasks as if by SIGTERM, whether they run or wait. The others continue.
    Cancel {
        subtasks: Vec<SubtaskId>,
    },
    /// The attempts of these subtasks are stopped, and they wait again.
    Requeue {
        subtasks: Vec<SubtaskId>,
    },
    /// These subtasks of a script or array, each of which has ended or was stopped with its job, are to run again.
    RequeueEnded {
        subtasks: Vec<SubtaskId>,
    },
    /// These waiting subtasks get no grant while they are blocked, and the job does not end without them.
    Block {
        subtasks: Vec<SubtaskId>,
        is_blocked: bool,
    },
    /// While a job is paused, its attempts are stopped, none is launched, and its cores are released.
    Paused(bool),
    /// A node is closed to new work, or reopened. Running attempts continue; free cores there are released.
    NodeWithdrawn {
        /// The cluster's number of the node.
        node: u32,
        is_withdrawn: bool,
    },
    /// Returns the free cores on this node to the cluster, and suspends prelaunching until `Yield(None)`.
    Yield(Option<u32>),
    /// A node share is lost. Its attempts are dead already, or will be before anything else is launched.
    NodeShareLost {
        node_share: u32,
        /// The reason recorded for abandoning the share's attempts.
        why: GiveUp,
    },
    /// A restarted scheduler recovers the job, whose attempts may still run. Sent once, first, in place of
    /// [`JobEvent::Begin`].
    Recover,
    /// A node reports that this attempt has been running since before the scheduler's restart. Its node share has
    /// joined.
    Adopted {
        subtask: SubtaskId,
        attempt: Attempt,
        rank: Rank,
        /// The node share that the attempt runs in.
        node_share: u32,
        /// The attempt's cores, as in [`RankPlacement::cores`].
        cores: Vec<u32>,
    },
    /// A node reports the end of an attempt that ran while the scheduler was down.
    RanWhileDown {
        subtask: SubtaskId,
        attempt: Attempt,
        rank: Rank,
        cpus: CpuSet,
        node: u32,
    },
    /// A node reports the end of a script's abandoned attempt. The attempt counts again if its subtask still waits.
    Reinstated {
        /// The journal shows that no later attempt was sent to a node.
        is_last_sent: bool,
        subtask: SubtaskId,
        attempt: Attempt,
        node: u32,
    },
    /// Repeat the launch of a gang's ranks on this node, which the first order has never reached.
    Relaunch {
        node: u32,
    },
    /// Every node has reported or is lost: attempts still unreported since [`JobEvent::Recover`] are not running.
    AbandonUnreported {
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
    /// The merge has ended because it rejects committed results: their subtasks are computed again by the next run.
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
pub struct GangMember {
    pub rank: Rank,
    pub placement: RankPlacement,
    /// The rank's subtasks; at least one.
    pub subtasks: Vec<SubtaskId>,
}

/// An effect that the job's state machine asks its caller to perform. Actions must be performed in order.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JobAction {
    /// Append this record to the journal.
    Append {
        /// The record's sequence number, one more than the previous one.
        seq: u64,
        record: Record,
    },
    /// Make the journal durable now: something waits for it.
    Sync,
    Launch {
        subtask: SubtaskId,
        attempt: Attempt,
        rank: Rank,
        placement: RankPlacement,
        /// Restart only from checkpoints older than this.
        before: Option<Restart>,
        /// The predecessor whose slot and cores this attempt takes over when it ends.
        after: Option<(SubtaskId, Attempt)>,
    },
    /// Launch a gang's ranks on one node: all of them, or none.
    LaunchGang {
        /// The attempt number shared by all subtasks of the gang.
        attempt: Attempt,
        /// The gang's ranks on this node, in rank order.
        members: Vec<GangMember>,
        /// The node of every rank of the gang, on all nodes.
        nodes: Vec<u32>,
        /// Restart only from sets of checkpoints older than this.
        before: Option<Restart>,
    },
    /// Signal this attempt, and send SIGKILL after the grace period.
    Stop {
        subtask: SubtaskId,
        attempt: Attempt,
        /// The attempt's node share; 0 on one machine.
        node_share: u32,
        signal: u8,
    },
    /// Ask the rank whose first subtask this is for a checkpoint. [`JobEvent::Saved`] answers, unless it is too late.
    RequestCheckpoint {
        subtask: SubtaskId,
        attempt: Attempt,
        node_share: u32,
        within_ns: u64,
    },
    /// Tell a persistent worker that no further subtask follows, in answer to [`JobEvent::NextRequested`].
    DismissWorker {
        subtask: SubtaskId,
        attempt: Attempt,
        node_share: u32,
    },
    /// The job returns unused cores of a node share. A share without cores is dropped. Only if
    /// [`crate::job::JobSpec::releases_cores`] is set.
    CoresReleased {
        node_share: u32,
        /// Ascending indices into the cores of the node's topology.
        cores: Vec<u32>,
    },
    /// A script's attempt had started, and the next record abandons it. Only in a cluster.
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
