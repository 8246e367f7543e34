//! Messages from a starter.

use super::{Fence, OutputAt, StarterState, Wire, frame};
use crate::codec::{DecodeError, Layout, Reader, Variants, Writer};
use crate::{Attempt, CpuSet, Outcome, Rank, Restart, ResultMeta, SubtaskId};

/// The usage of an attempt's process and of the children that it waited for; zero if unknown.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Usage {
    pub cpu_us: u64,
    /// The largest resident memory of one of these processes.
    pub peak_bytes: u64,
    /// For an attempt that did not succeed: its run time up to its newest checkpoint.
    pub kept_ns: u64,
    /// The time since the attempt's end, in a report that is repeated.
    pub age_ns: u64,
    /// How long it was paused; its run time is without that.
    pub paused_ns: u64,
    /// For a rank of a gang: its time outside MPI.
    pub worked_ns: u64,
    /// Only of a job that protects its files.
    pub footprint: FileFootprint,
}

/// Whether a second run of an attempt's program from its start could destroy files.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum FileFootprint {
    /// It has written files, or that is not known.
    #[default]
    MayHaveWritten = 0,
    /// It has written none. In a gang this counts only if all subtasks say so: a node's last one answers for the node.
    NoFiles = 1,
    /// It uses dc's library, or reports progress by dcspool. The rank of a gang so expects restarts.
    UsesDc = 2,
    /// It has started an MPI's launcher, and may have written files.
    LaunchedMpi = 3,
    /// It has written a checkpoint, and so expects restarts.
    Checkpointed = 4,
}

impl FileFootprint {
    /// That of an attempt that has opened its progress slot.
    #[must_use]
    pub fn of_slot(checkpoints: u32) -> Self {
        if checkpoints > 0 { Self::Checkpointed } else { Self::UsesDc }
    }
}

impl Usage {
    /// It comes last in a message.
    pub fn encode(self, w: &mut Writer) {
        Wire::put(&self, w);
    }

    pub fn decode(r: &mut Reader<'_>) -> Result<Self, DecodeError> {
        Wire::get(r)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FromStarter {
    Ready {
        pid: u32,
    },
    /// The attempt's exec has succeeded.
    Started {
        subtask: SubtaskId,
        attempt: Attempt,
        pid: u32,
        /// The checkpoint it was told to resume from.
        from: Option<Restart>,
    },
    /// The attempt's process has ended, and its result is being written to disk; `Ended` follows. Its lane
    /// and cores are free.
    Vacated {
        subtask: SubtaskId,
        attempt: Attempt,
        /// Instead, the process waits in `dc_next` and keeps its lane and cores: it asks for a follower, or for
        /// [`super::ToStarter::Dismiss`]. If a daemon drops this flag, the process is dismissed by a timer.
        stays: bool,
    },
    /// The attempt ended, and its process group is dead. If it could not be launched, no `Started` came
    /// before.
    Ended {
        subtask: SubtaskId,
        attempt: Attempt,
        outcome: Outcome,
        /// From exec to end, in ns.
        ran_ns: u64,
        /// Whether dc had signalled it before it ended.
        stopped: bool,
        /// Its newest valid checkpoint, if any; not looked for after a success.
        checkpoint: Option<Restart>,
        /// Cells it reported as done.
        progress_cells: u64,
        /// The result it committed, if any.
        result: Option<ResultMeta>,
        /// Whether the kernel's OOM killer struck on this node meanwhile, perhaps at this attempt.
        memory_short: bool,
        usage: Usage,
    },
    /// The rank's CPUs differ from those it was given.
    Rebound {
        subtask: SubtaskId,
        rank: Rank,
        wanted: CpuSet,
        found: CpuSet,
    },
    /// An attempt has consumed its standard input up to an offset, and requests more.
    WantInput {
        subtask: SubtaskId,
        attempt: Attempt,
        /// Bytes it was sent so far.
        at: u64,
        /// How many bytes it takes, at most [`INPUT_BYTES_MAX`]; 0: the attempt has ended, having read up to
        /// `at`.
        room: u32,
    },
    /// The ranks of a gang on this node wait for those on other nodes.
    Fence(Fence),
    /// The starter's processes are all in this control group, which is to be removed after the starter's end.
    Grouped {
        dir: Vec<u8>,
    },
    /// One line for the user, such as a skipped checkpoint or a policy that could not be set.
    Notice {
        text: String,
    },
    /// Answers [`super::ToStarter::Save`]: the attempt has written a checkpoint since, or writes none.
    Saved {
        subtask: SubtaskId,
        attempt: Attempt,
        has_checkpoint: bool,
    },
    /// The latest pause of the ranks, which ended `age_ns` ago or still lasts. It may precede the state.
    Paused {
        length_ns: u64,
        age_ns: u64,
    },
    /// From a serving starter: the first message on a control connection.
    State(Box<StarterState>),
    /// A report that the starter keeps until it is acknowledged.
    Numbered {
        /// Its number, from 1.
        seq: u64,
        /// Started, Ended, Rebound, Grouped or Notice.
        report: Box<FromStarter>,
    },
    /// From a serving starter: the first message on an output connection, with the offset at which the frames
    /// begin.
    OutputFrom(OutputAt),
    /// The last message on a connection, with the reason why it is closed.
    Refused {
        text: String,
    },
}

impl FromStarter {
    /// The same report, this much later.
    #[must_use]
    pub fn aged(mut self, ns: u64) -> Self {
        if let Self::Ended { usage, .. } = &mut self {
            usage.age_ns = usage.age_ns.saturating_add(ns);
        }
        self
    }

    /// Appends it as a frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        frame(out, Wire::tag(self), |w| Wire::put_fields(self, w));
    }

    /// Reads one frame.
    ///
    /// # Errors
    /// When it is not one of these messages, or of another version.
    pub fn decode(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        Wire::get_fields(kind, &mut Reader::new(body))
    }
}
