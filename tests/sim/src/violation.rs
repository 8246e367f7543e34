//! Violated invariants. Jobs and nodes are named by their index in the simulation.

use dc_model::{Attempt, CpuSet, JobId, NodeId, SubtaskId};

/// An attempt of a job's subtask.
pub type SimAttemptKey = (usize, SubtaskId, Attempt);

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ClusterViolation {
    /// The attempt started or resumed while another attempt of its subtask ran unpaused.
    TwoAttempts(SimAttemptKey),
    /// The attempt was abandoned as lost while it ran.
    AbandonedWhileRunning(SimAttemptKey),
    StartedTwice(SimAttemptKey),
    /// The two attempts ran on one CPU at once.
    Overbooked(SimAttemptKey, SimAttemptKey),
    /// A rank has CPUs that another allocation holds, or not those of its own.
    WrongAllocationCpus(JobId, CpuSet),
    /// Some ranks of an MPI job were launched without the others.
    PartialGangLaunch(JobId),
    /// A job was preempted by one whose queue may not do that.
    WronglyPreempted(usize),
    /// Without any other fault, a preempted attempt has counted as a failure.
    PreemptionCounted(usize),
    /// A script had ended before any signal, and has not kept its status.
    OwnEndIgnored(SimAttemptKey),
    /// A script counts as done although its stop had taken its step from it.
    StepNotDone(SimAttemptKey),
    /// The attempt started before its grant was on disk.
    LaunchedBeforeDurable(SimAttemptKey),
    /// The attempt started after its subtask's commit was on disk.
    RanAfterCommit(SimAttemptKey),
    CommittedTwice(SimAttemptKey),
    /// The attempt was committed without having succeeded.
    WrongResult(SimAttemptKey),
    /// The journal names another node than the one with the attempt's result, so a merge would have it computed again.
    ResultMisplaced(SimAttemptKey),
    /// The attempt had finished and its subtask started again, although its end was reported or no fault had lost that
    /// report.
    Recomputed(SimAttemptKey),
    /// The attempt was running and was replaced, although no fault had hit it.
    AttemptLost(SimAttemptKey),
    /// A script with `--no-requeue` started again without a user's request.
    RerunForbidden(SimAttemptKey),
    /// A rank of a step ran beside a later run of its script.
    StepOutlived(SimAttemptKey),
    /// A script was launched with fewer nodes than it has asked for.
    NodesMissing(SimAttemptKey),
    /// This run of a script has completed, although tasks of that step have not run to their end.
    WorkMissing(SimAttemptKey, usize),
    /// A script was stopped for a lost step, although no fault had hit one.
    StoppedWithoutFault(SimAttemptKey),
    /// The attempt was launched while its job was held, or before its dependency was met.
    LaunchedTooEarly(SimAttemptKey),
    /// dcd closed a working connection to the scheduler, with this reason.
    NeedlessHangUp(usize, String),
    /// The scheduler drained a node on which no start had failed.
    WronglyDrained(NodeId),
    /// The node with this index was ordered to reboot while it ran an attempt.
    RebootedWhileBusy(usize),
    /// A job was acknowledged before it was on disk.
    JobLost(usize),
    /// A job succeeded although this subtask was not committed.
    SubtaskLost(usize, SubtaskId),
    /// A job ended with a status that nothing in the simulation explains.
    UnexplainedFailure(usize, u8),
    /// The job of this number was stopped at a time limit that it had not reached.
    TimedOutEarly(JobId),
    /// The attempt started on CPUs for which no prolog of its job had succeeded, or after the epilog.
    StartedWithoutProlog(SimAttemptKey),
    /// This run of a script had the prolog of an earlier run.
    PrologShared(SimAttemptKey),
    /// A script or a gang was launched before the prolog had ended on one of its nodes.
    LaunchedBeforePrologs(SimAttemptKey),
    /// The epilog of the attempt's job started while the attempt ran.
    EpilogBesideRank(SimAttemptKey),
    /// A job got CPUs whose last job's epilog had not ended.
    CpusTakenBeforeEpilog {
        node: usize,
        job: usize,
    },
    /// A script's next run began before the epilog of its last had ended on this node.
    RerunBeforeEpilog {
        node: usize,
        job: usize,
    },
    /// The scheduler had a node forget an occupancy before its epilog had ended.
    EpilogSkipped {
        node: usize,
        job: usize,
    },
    /// The scheduler had this node forget a failed hook before the drain was on disk.
    HookFailureForgotten(usize),
    /// An epilog on this node was told another status than its script's.
    WrongEpilogStatus(usize),
    /// This node has no hooks, and got an order for them.
    OrderWithoutHooks(usize),
    /// A node still has an occupancy after all jobs have ended.
    OccupancyRemains {
        node: usize,
        job: usize,
    },
    /// A job was stopped for a move that nobody has ordered or allowed.
    WronglyMoved(usize),
    /// A job was moved off a node without a checkpoint.
    MovedUnsaved(usize),
    /// The attempt stayed on a drained node, although it could move.
    NotMoved(SimAttemptKey),
    LaunchedOnDrainedNode(SimAttemptKey),
    /// A job got a gap that is too short, or that reaches into a maintenance.
    WrongGap(usize),
    /// At the end of its gap, a job that saves was ended, or another one was requeued.
    WrongGapEnd(usize),
    WrongTimeLimit(usize),
    RanIntoMaintenance(usize),
    /// The attempts on the node of this one have more memory than the node.
    MemoryOverbooked(SimAttemptKey),
    /// The attempt has no more memory than the last one, which had too little.
    MemoryNotRaised(SimAttemptKey),
    /// A job's memory was raised without a cause, or by more than its factor.
    WrongRaise(usize),
    /// The attempt counts as out of memory, although it was not, or could have run again with more.
    WronglyOutOfMemory(SimAttemptKey),
    /// A gather was accepted or launched against the rules.
    WrongGather(usize),
    /// A gather has not started at once, or has not been stopped in time.
    GatherOverdue(usize),
    /// A job's merge was asked for before its results were on disk, or the job succeeded without it.
    WrongMerge(usize),
    /// An interactive job got nodes while its command was not connected.
    NodesWithoutClient(usize),
    /// An interactive job was cancelled before its command had been gone for `client_lost`.
    CancelledEarly(usize),
    /// Replaying the journal gives another state than the live one.
    ReplayDiffers,
    /// The journal does not replay.
    ReplayFailed(String),
    /// These jobs never ended.
    Stuck(Vec<usize>),
    /// A node still has the directory of a job that has completed.
    DirectoryRemains {
        node: usize,
        job: usize,
    },
    /// A starter is still there after all jobs have ended.
    StarterRemains {
        node: usize,
        job: usize,
    },
}
