//! The decisions of the core, one record each. The journal keeps them; replaying them rebuilds the state.
//! dc-spool encodes them (docs/formats/spool-format.md).

use crate::job::BlockSplit;
use crate::{Attempt, CpuSet, Outcome, Rank, Restart, ResultMeta, SubtaskId};

/// Why an attempt was abandoned without counting as a restart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[repr(u8)]
pub enum GiveUp {
    /// dc stopped the attempt: a time limit, Ctrl-C, or another subtask's final failure.
    Stopped = 1,
    /// The starter died, and its ranks with it.
    StarterLost = 2,
    /// dcrun died, and the attempts that were running were killed.
    RunLost = 3,
    /// Another rank of the attempt's gang failed.
    Gang = 4,
    /// The attempt's node is lost, or no longer knows the attempt.
    NodeLost = 5,
}

/// Why the job starts nothing new.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum StopReason {
    /// A subtask failed for good, without `--keep-going`.
    SubtaskFailed,
    TimeLimit,
    Interrupted,
    /// dcrun received this signal to end.
    Signal(u8),
    BrokenPipe,
    /// An error outside the job, such as a full disk or a starter that cannot start: dcrun reports which.
    Error,
}

/// How subtasks' memory and time requests differ from the user's; 0 means no change.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Adjustment {
    /// Memory request, in thousandths of the user's.
    pub mem_permille: u32,
    /// The memory of the largest node, which no request is raised above.
    pub mem_max_bytes: u64,
    pub time_s: u32,
}

/// Why an MPI job's subtasks are divided anew, in thousandths.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RebalanceReason {
    /// The longest time of a rank outside MPI over the mean.
    pub imbalance_permille: u32,
    /// The part of the time that the new division is expected to save.
    pub gain_permille: u32,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record {
    /// A dcrun (or scheduler) started or resumed the job: the first record of every epoch.
    Epoch {
        /// 1 for the first run, +1 for each resume.
        epoch: u64,
    },
    /// An attempt is permitted to start. This record is on disk before the launch; if the attempt never starts, only
    /// its number is used up.
    Granted { subtask: SubtaskId, attempt: Attempt },
    /// A granted attempt was assigned a rank and cores.
    Launched {
        subtask: SubtaskId,
        attempt: Attempt,
        rank: Rank,
        /// The attempt's CPUs, by OS number; empty if unbound.
        cpus: CpuSet,
        /// The node's number in the cluster; 0 on one machine.
        node: u32,
    },
    /// The attempt runs, from this checkpoint or from the beginning.
    Started {
        subtask: SubtaskId,
        attempt: Attempt,
        /// The checkpoint that the attempt resumes from.
        from: Option<Restart>,
    },
    /// The attempt succeeded: the subtask is committed once this is on disk.
    Done {
        subtask: SubtaskId,
        attempt: Attempt,
        /// The attempt's result, if it wrote one.
        result: Option<ResultMeta>,
    },
    /// The only node that held the committed result is lost: the subtask is computed again.
    ResultLost { subtask: SubtaskId, attempt: Attempt },
    /// A user runs a script or task again that has ended. In a job that has ended, the subtasks that never ran count as
    /// cancelled from here on.
    Requeued { subtask: SubtaskId },
    /// The attempt failed by itself; this counts as a restart.
    AttemptFailed {
        subtask: SubtaskId,
        attempt: Attempt,
        outcome: Outcome,
        /// The attempt's newest valid checkpoint, if any.
        checkpoint: Option<Restart>,
        /// Whether the attempt got further than any earlier one: a new checkpoint, or more cells done.
        advanced: bool,
        /// Whether the subtask is tried again.
        retry: bool,
    },
    /// The attempt was abandoned; this does not count as a restart.
    GivenUp { subtask: SubtaskId, attempt: Attempt, why: GiveUp },
    /// The resources of this epoch, and the predicted time. Not used for decisions, only for the report.
    Node {
        host: String,
        /// Cores that may be used.
        cores: u32,
        /// How many of the cores ranks can use at once.
        usable: u32,
        /// Predicted time to the end, in ns, if there are measurements from earlier runs.
        predicted_ns: Option<u64>,
    },
    /// Measurements of an attempt, recorded before its end. Not used for decisions, only for the report.
    Measured {
        subtask: SubtaskId,
        attempt: Attempt,
        /// End of the attempt, in ns since the start of the epoch.
        ended_ns: u64,
        /// Run time, in ns. For a gang rank with several subtasks: this subtask's share, by cells.
        ran_ns: u64,
        /// The part of `ran_ns` that the attempt's newest checkpoint preserves, if the attempt did not finish.
        kept_ns: u64,
        /// The part of `ran_ns` that a rank of a gang spent outside MPI; 0 if that was not measured.
        worked_ns: u64,
    },
    /// The memory or the time limit of a subtask is raised for its next attempts; the other value is 0. Precedes the
    /// record of the failure.
    Raised { subtask: SubtaskId, mem_bytes: u64, time_s: u32 },
    /// The memory and time requests of later subtasks are adjusted to what earlier ones used.
    Adjusted(Adjustment),
    /// A waiting subtask is cut in two.
    Split(Box<BlockSplit>),
    /// The gang has saved, and is stopped to divide its subtasks anew. Not used for decisions, only for the report.
    Rebalanced(RebalanceReason),
    /// Nothing new starts for the rest of this epoch.
    Stopping { reason: StopReason },
    /// All subtasks are computed; their results are being merged.
    Merging,
    /// The merged file is in place.
    Merged,
    /// The job has ended in this epoch, with this exit status.
    Ended { status: u8 },
}

impl Record {
    #[must_use]
    pub fn block_split(&self) -> Option<&BlockSplit> {
        if let Self::Split(split) = self { Some(split) } else { None }
    }

    /// The subtask that the record is about; `None`: it is about the whole job.
    #[must_use]
    pub fn subtask(&self) -> Option<SubtaskId> {
        match self {
            Self::Granted { subtask, .. }
            | Self::Launched { subtask, .. }
            | Self::Started { subtask, .. }
            | Self::Done { subtask, .. }
            | Self::AttemptFailed { subtask, .. }
            | Self::Measured { subtask, .. }
            | Self::ResultLost { subtask, .. }
            | Self::Requeued { subtask }
            | Self::GivenUp { subtask, .. } => Some(*subtask),
            Self::Epoch { .. }
            | Self::Node { .. }
            | Self::Raised { .. }
            | Self::Adjusted(_)
            | Self::Split(_)
            | Self::Rebalanced(_)
            | Self::Stopping { .. }
            | Self::Merging
            | Self::Merged
            | Self::Ended { .. } => None,
        }
    }
}
