//! Messages to a starter: the job, launches, stops.

use super::frames::{HELLO_KIND, OPEN_KIND, ORDER_KIND, read_message, write_message};
use super::{
    InputContinuation, LaunchResources, MpiFence, MpiFenceId, SilenceOrder, StarterConnectionKind,
    StarterHost, StarterPlacement, StreamPlan, WatchedRanks,
};
use crate::codec::DecodeError;
use crate::job::NodeOptions;
use crate::lease::LeaseTerms;
use crate::wire::fields::AsStored;
use crate::{Attempt, CpuSet, GridBlock, JobUuid, MpiFamily, ProcessLimits, Rank, Restart, SubtaskId};
use serde::{Deserialize, Serialize};

/// The first message to a starter: the job's description, sent once.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StarterHello {
    pub job: JobUuid,
    /// The job's spool directory, absolute.
    #[serde(with = "serde_bytes")]
    pub spool: Vec<u8>,
    /// The ranks' working directory, absolute.
    #[serde(with = "serde_bytes")]
    pub cwd: Vec<u8>,
    /// The kernel's file, absolute.
    #[serde(with = "serde_bytes")]
    pub program: Vec<u8>,
    /// The kernel's argv, from argv[0] on.
    #[serde(with = "AsStored")]
    pub argv: Vec<Vec<u8>>,
    /// Each entry is `NAME=value`. Ranks get [`StarterHello::variables`], and their subtask's.
    #[serde(with = "AsStored")]
    pub env: Vec<Vec<u8>>,
    pub options: NodeOptions,
    /// The directory with the files of [`NodeOptions::broadcast`] on this host, absolute.
    #[serde(with = "serde_bytes")]
    pub broadcast_dir: Option<Vec<u8>>,
    /// The job's number of ranks.
    pub ranks: u32,
    /// Time between the signal and SIGKILL, in ms.
    pub grace_ms: u64,
    /// How OMP_NUM_THREADS, OMP_PLACES and OMP_PROC_BIND are set to match the CPUs.
    pub openmp: OpenMpSetup,
    /// Where the ranks' streams go and come from.
    pub streams: StreamPlan,
    /// The limits and the umask that ranks start with; `None`: the starter's own.
    pub limits: Option<ProcessLimits>,
    /// The starter's placement in a cluster; `None` on a single machine.
    pub placement: Option<StarterPlacement>,
    pub host: StarterHost,
}

/// How a rank's OpenMP runtime is configured for its CPUs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[repr(u8)]
pub enum OpenMpSetup {
    /// Sets nothing: the user's own settings apply.
    Unchanged = 0,
    /// The rank has CPUs of its own. They are one OpenMP place.
    Places = 1,
    /// Other ranks share the rank's CPUs, which are one place for every starter.
    OnePlace = 2,
}

/// One attempt to be launched.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct AttemptLaunch {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub rank: Rank,
    /// The CPUs to bind the attempt to; empty if unbound.
    pub cpus: CpuSet,
    /// Number of cores assigned, for OMP_NUM_THREADS.
    pub cores: u32,
    /// The OS's NUMA node to prefer memory from.
    pub numa: Option<u32>,
    pub resources: LaunchResources,
    pub cells: u64,
    pub block: Option<GridBlock>,
    /// Arguments after the kernel's own.
    #[serde(with = "AsStored")]
    pub args: Vec<Vec<u8>>,
    /// Resume only from checkpoints older than this one (two restarts from it failed).
    pub resume_before: Option<Restart>,
    /// Wait for this attempt to end, then take over its slot and cores; an unknown attempt counts as ended.
    pub predecessor: Option<(SubtaskId, Attempt)>,
    /// Whether the subtask's earlier attempts were never launched, as after a restart of the scheduler.
    pub follows_unused_grants: bool,
}

impl AttemptLaunch {
    /// The CPUs on which the attempt may run, whether or not it is bound; empty if nothing restricts it.
    #[must_use]
    pub fn usable_cpus(&self) -> CpuSet {
        self.cpus.union(&self.resources.allowed_cpus)
    }
}

/// A gang to be launched: all of its ranks, or none.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct GangLaunch {
    pub family: MpiFamily,
    /// The launcher's file, absolute. Without a launcher: the libpmix of the ranks' MPI, or empty.
    #[serde(with = "serde_bytes")]
    pub launcher: Vec<u8>,
    /// Time within which all ranks must have started, in ms.
    pub timeout_ms: u64,
    /// Whether the launcher's own messages are always passed on.
    pub verbose: bool,
    /// The subtasks of each rank on this node, by rank; all have the same attempt and the same `resume_before`.
    pub ranks: Vec<Vec<AttemptLaunch>>,
    /// The node of each rank of the gang, as an index into its nodes.
    pub nodes: Vec<u32>,
}

/// The present settings of a running script or task. An order can be repeated.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TaskOrder {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    /// 0: none.
    pub time_limit_s: u32,
    pub is_suspended: bool,
    /// Whether a task of one of the script's steps was killed, so that nobody finishes the save that it was writing.
    pub has_killed_step: bool,
}

/// The signal of a [`ToStarter::Stop`] for a healthy attempt. The starter kills it only if it has written nothing, and
/// otherwise lets it run on.
pub const KILL_IF_NOTHING_WRITTEN: u8 = u8::MAX;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ToStarter {
    Hello(Box<StarterHello>),
    Launch(Box<AttemptLaunch>),
    Gang(Box<GangLaunch>),
    /// Sends this signal (and SIGCONT) to one attempt's process group, and SIGKILL after the grace period.
    Stop {
        subtask: SubtaskId,
        /// The attempt to stop; a different attempt of the subtask is left alone.
        attempt: Attempt,
        /// A signal's number, or [`KILL_IF_NOTHING_WRITTEN`].
        signal: u8,
    },
    /// Tells a persistent worker that there is no further subtask for it. Sent only to a starter that has asked.
    Dismiss {
        subtask: SubtaskId,
        attempt: Attempt,
    },
    /// A requested chunk of an attempt's standard input.
    Input {
        subtask: SubtaskId,
        attempt: Attempt,
        /// The requested offset. A chunk for another offset is dropped, so that no input is delivered twice.
        at: u64,
        /// At most [`INPUT_BYTES_MAX`] bytes.
        #[serde(with = "serde_bytes")]
        bytes: Vec<u8>,
        then: InputContinuation,
    },
    /// Updates the list of the job's nodes: `names` replace all from index `first` on. Later launches use the
    /// new list.
    Nodes {
        /// The index of the first name.
        first: u32,
        /// The nodes' names in the cluster.
        #[serde(with = "AsStored")]
        names: Vec<Vec<u8>>,
    },
    /// Sends this signal to every running attempt, or to one subtask's. It does not count as a stop by dc:
    /// how attempts end is judged as if they had not been signalled. A SIGSTOP to all also holds later
    /// launches, until SIGCONT.
    Signal {
        signal: u8,
        /// Only this subtask's attempt.
        only: Option<SubtaskId>,
        /// Only the ranks' first processes, not their process groups.
        leaders_only: bool,
        /// Whether the ranks are asked for a checkpoint too.
        wants_checkpoint: bool,
        /// If this is not 0, the signal is ignored unless its number is the highest so far, and
        /// [`super::FromStarter::SignalDelivered`] answers.
        number: u64,
    },
    /// Every node of a gang has sent its [`crate::wire::MpiFence`] of this number. Carries all contributions, or their
    /// next chunk.
    FenceComplete(MpiFence),
    /// Another node waits in this fence: the starter sends its contribution again, if it has one.
    FenceWanted(MpiFenceId),
    /// The contributions to this fence exceed [`MpiFence::BYTES_MAX`].
    FenceTooLarge(MpiFenceId),
    KillAll,
    /// Nothing more will be launched: the starter ends once all attempts have ended and all output is sent
    /// (and, if it serves, acknowledged).
    Bye,
    /// To a serving starter: the first message on a connection.
    Open(StarterConnectionKind),
    /// Reports up to this number are acknowledged and need not be kept.
    Ack {
        seq: u64,
    },
    /// Tells a serving starter that ranks may run until this instant. A lease that ends before the current one changes
    /// nothing.
    Lease {
        /// By CLOCK_BOOTTIME, in ns.
        until_boottime_ns: u64,
    },
    /// To a serving starter, on its output connection: all frames up to this offset were received.
    AckOutput {
        /// The offset, at the end of a frame.
        offset: u64,
    },
    /// Kill everything and exit at once; unacknowledged reports and output are lost.
    Close,
    LeaseTerms(LeaseTerms),
    /// The scheduler has killed the attempts that it abandoned: the others may resume after a lapsed lease.
    Resume,
    /// A line for an attempt's standard error. It precedes the launch, unless the attempt is a script's.
    StderrNotice {
        subtask: SubtaskId,
        attempt: Attempt,
        text: String,
    },
    /// Requests a checkpoint of an attempt; [`super::FromStarter::Saved`] answers, unless it takes longer than `within_ms`.
    /// That time also extends the grace period of a stop; 0 takes the extension back.
    Save {
        subtask: SubtaskId,
        attempt: Attempt,
        within_ms: u64,
    },
    /// Replaces the time limit of all attempts; 0: none.
    TimeLimit {
        seconds: u32,
    },
    /// The GPUs of the host, which may have changed since `Hello`.
    Gpus(Box<StarterHost>),
    /// Pauses all ranks and their clocks for an operator, or lets them continue.
    Suspend {
        is_suspended: bool,
    },
    /// Sets what one task of an array has for itself.
    Task(TaskOrder),
    /// Follows from [`super::FromStarter::Silences`].
    Silence {
        ranks: WatchedRanks,
        order: SilenceOrder,
    },
    /// Asks for the time of the job's start by the clock of the shared output files that this launch will open. It
    /// launches nothing; [`super::FromStarter::OutputClock`] answers.
    ReadOutputClock(Box<AttemptLaunch>),
    /// Replaces [`StreamPlan::since_ns`] before the first launch.
    OutputSince {
        since_ns: u64,
    },
}

impl StarterHello {
    /// The number of ranks that the job can come to have: the throttle of an array may be raised.
    #[must_use]
    pub fn rank_slots(&self) -> u32 {
        self.ranks.max(self.host.throttled_tasks)
    }
}

impl ToStarter {
    /// Appends the message to `out` as a frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        write_message(out, self.kind(), self);
    }

    fn kind(&self) -> u8 {
        match self {
            Self::Hello(_) => HELLO_KIND,
            Self::Open(_) => OPEN_KIND,
            _ => ORDER_KIND,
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
