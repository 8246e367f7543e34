//! Messages from a starter.

use super::fields::checked;
use super::frames::{READY_KIND, REPORT_KIND, STATE_KIND, read_message, write_message};
use super::{MpiFence, NodeStacks, OutputPosition, SilenceReport, StarterState, WatchedRanks};
use crate::codec::{ByteReader, ByteWriter, DecodeError};
use crate::usage::{UsageSample, UsageTotals};
use crate::{Attempt, CpuSet, Outcome, Rank, Restart, ResultMeta, SubtaskId};
use serde::{Deserialize, Deserializer, Serialize};

/// The usage of an attempt's process and of the children that it waited for; zero if unknown.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct AttemptUsage {
    pub cpu_us: u64,
    /// The most memory that these processes were seen to hold together, and at least the peak of the largest.
    pub peak_bytes: u64,
    /// For an attempt that did not succeed: its run time up to its newest checkpoint.
    pub checkpointed_ns: u64,
    /// The time since the attempt's end, in a report that is repeated.
    pub age_ns: u64,
    /// Time spent paused, which the run time excludes.
    pub paused_ns: u64,
    /// For a rank of a gang: its time outside MPI.
    pub worked_ns: u64,
    /// What the attempt has left behind. Set only if that decides whether it is restarted.
    pub footprint: FileFootprint,
    /// The usage of all the attempt's processes. Its `peak_bytes` is that of the starter's ranks together. Left at 0
    /// for a rank that ended at once.
    pub measured: UsageTotals,
}

/// What an attempt has left behind, which a second run of its program would repeat or destroy.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum FileFootprint {
    /// The attempt has written files, or that is unknown.
    #[default]
    MayHaveWritten = 0,
    /// The attempt has written neither files nor output. In a gang this counts only if all subtasks report it: a node's
    /// last subtask answers for the node.
    NoFiles = 1,
    /// The attempt has written a checkpoint or asked for one, and so expects restarts. Reports of progress
    /// do not count: a script may send them around a program that knows nothing of dc.
    UsesCheckpoints = 2,
    /// The attempt has written output, but no files.
    OnlyOutput = 4,
}

impl AttemptUsage {
    /// Encodes the usage, which must come last in a message.
    pub fn encode(self, w: &mut ByteWriter) {
        super::encoding::encode(&self, &mut w.bytes);
    }

    pub fn decode(r: &mut ByteReader<'_>) -> Result<Self, DecodeError> {
        super::encoding::decode(&mut r.raw(r.rest().len())?)
    }
}

/// How far a running rank of an MPI job has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RankWork {
    pub rank: Rank,
    /// The time of the measurement, by the node's own clock.
    pub at_ns: u64,
    /// The rank's time outside MPI so far.
    pub worked_ns: u64,
    /// The progress that the rank reports, in millionths.
    pub done_ppm: u32,
    /// The step of the rank's newest checkpoints, if each of its subtasks has that one.
    pub saved_step: Option<u64>,
}

/// How an attempt has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EndReport {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub outcome: Outcome,
    /// From exec to end, in ns.
    pub ran_ns: u64,
    /// Whether dc had signalled the attempt before it ended.
    pub stopped: bool,
    /// The attempt's newest valid checkpoint, if any; not looked for after a success.
    pub checkpoint: Option<Restart>,
    /// Cells that the attempt reported as done.
    pub progress_cells: u64,
    /// The result that the attempt committed, if any.
    pub result: Option<ResultMeta>,
    /// Whether the kernel's OOM killer struck on this node meanwhile, perhaps at this attempt.
    pub oom_seen: bool,
    pub usage: AttemptUsage,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FromStarter {
    Ready {
        pid: u32,
    },
    /// The attempt's exec has succeeded.
    Started {
        subtask: SubtaskId,
        attempt: Attempt,
        pid: u32,
        /// The checkpoint that the attempt was asked to resume from.
        from: Option<Restart>,
    },
    /// The attempt's process has ended, and its result is being written to disk; `Ended` follows. The rank's slot and
    /// cores are free.
    Vacated {
        subtask: SubtaskId,
        attempt: Attempt,
        /// The process has not ended but waits in `dc_next`, keeping its slot and cores. It expects a next attempt, or
        /// [`super::ToStarter::Dismiss`]. If a daemon drops this flag, a timer dismisses the process.
        is_persistent: bool,
    },
    /// The attempt ended, and its process group is dead. If it could not be launched, no `Started` came
    /// before.
    Ended(EndReport),
    /// The rank's CPUs differ from those it was given.
    BindingChanged {
        subtask: SubtaskId,
        rank: Rank,
        wanted: CpuSet,
        found: CpuSet,
    },
    /// An attempt has consumed its standard input up to an offset, and requests more.
    WantInput {
        subtask: SubtaskId,
        attempt: Attempt,
        /// Bytes of input sent to the attempt so far.
        at: u64,
        /// How many more bytes the attempt accepts, at most [`INPUT_BYTES_MAX`]; 0: the attempt has ended, having read
        /// up to `at`.
        room: u32,
    },
    /// The ranks of a gang on this node wait for those on other nodes.
    Fence(MpiFence),
    /// The starter's processes are all in this control group, which is to be removed after the starter's end.
    CgroupCreated {
        #[serde(with = "serde_bytes")]
        dir: Vec<u8>,
    },
    /// One line for the user, such as a skipped checkpoint or a policy that could not be set.
    Notice {
        text: String,
    },
    /// Reply to [`super::ToStarter::Save`]: the attempt has checkpointed, or does not use checkpoints.
    Saved {
        subtask: SubtaskId,
        attempt: Attempt,
        has_checkpoint: bool,
    },
    /// The work of this node's ranks, repeated while a job with `--rebalance` runs.
    Work {
        attempt: Attempt,
        ranks: Vec<RankWork>,
    },
    /// Repeated while ranks run, if [`super::StarterHost::reports_usage`] is set.
    Usage(UsageSample),
    /// Repeated while ranks are silent, if [`super::StarterHost::silence_look_ms`] is set.
    Silences(Vec<SilenceReport>),
    /// Answers [`super::SilenceOrder::TakeStacks`].
    Stacks {
        ranks: WatchedRanks,
        stacks: NodeStacks,
    },
    /// A process has not ended after SIGKILL. Repeated each second while that lasts, for dcd alone.
    Unkillable {
        /// Names the process and its job.
        text: String,
        since_ms: u64,
        /// The attempt that cannot end because of it.
        attempt: Option<(SubtaskId, Attempt)>,
    },
    /// The latest pause of the ranks, which ended `age_ns` ago or still lasts. It may precede the state.
    Paused {
        length_ns: u64,
        age_ns: u64,
    },
    /// Ranks were sent a user's SIGSTOP, and no SIGCONT since. It follows the state, because the scheduler does not
    /// store delivered signals.
    StoppedBySignal {
        /// The one attempt that the signal was for; `None`: all.
        only: Option<(SubtaskId, Attempt)>,
    },
    /// Answers a [`super::ToStarter::Signal`] that has a number.
    SignalDelivered {
        number: u64,
    },
    /// Answers [`super::ToStarter::ReadOutputClock`].
    OutputClock {
        /// In ns since 1970; 0 if the clock cannot be read.
        now_ns: u64,
    },
    /// From a serving starter: the first message on a control connection.
    State(#[serde(deserialize_with = "valid_state")] Box<StarterState>),
    /// A report that the starter keeps until it is acknowledged.
    Numbered {
        /// The report's sequence number, from 1.
        seq: u64,
        /// Started, Ended, BindingChanged, CgroupCreated or Notice.
        #[serde(deserialize_with = "numbered_report")]
        report: Box<FromStarter>,
    },
    /// From a serving starter: the first message on an output connection, with the offset at which the frames
    /// begin.
    OutputFrom(OutputPosition),
    /// The last message on a connection, with the reason why it is closed.
    Refused {
        text: String,
    },
}

fn numbered_report<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<FromStarter>, D::Error> {
    use FromStarter::{BindingChanged, CgroupCreated, Ended, Notice, Started};
    let is_numbered = |report: &_| {
        matches!(
            report,
            Started { .. } | Ended(_) | BindingChanged { .. } | Notice { .. } | CgroupCreated { .. }
        )
    };
    checked(deserializer, is_numbered).map(Box::new)
}

fn valid_state<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Box<StarterState>, D::Error> {
    checked(deserializer, |state: &StarterState| state.acked_seq < state.next_seq).map(Box::new)
}

impl FromStarter {
    /// Adds `ns` to the time since the attempt's end, if this is an `Ended` report.
    #[must_use]
    pub fn with_added_age(mut self, ns: u64) -> Self {
        if let Self::Ended(EndReport { usage, .. }) = &mut self {
            usage.age_ns = usage.age_ns.saturating_add(ns);
        }
        self
    }

    /// Appends the message to `out` as a frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        write_message(out, self.kind(), self);
    }

    fn kind(&self) -> u8 {
        match self {
            Self::Ready { .. } => READY_KIND,
            Self::State(_) => STATE_KIND,
            _ => REPORT_KIND,
        }
    }

    /// Reads one frame.
    ///
    /// # Errors
    /// The frame is not one of these messages, or has an incompatible version.
    pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        read_message(kind, body, Self::kind)
    }
}
