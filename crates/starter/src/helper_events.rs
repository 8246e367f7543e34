//! What helper threads report to the event loop. They share one mailbox, which keeps the order of their events.

use crate::checkpoint::RestartCheckpoint;
use crate::checkpoint::safe_sets::SafeSetContribution;
use crate::held_shells::HeldShells;
use crate::sample::SampleResult;
use crate::stdio::files::OutputStoreError;
use crate::table::{AttemptKey, Writer};
use dc_model::wire::{FileFootprint, NodeStacks, StallOrder, WatchedRanks};
use dc_model::{Attempt, Restart};
use dc_sys::mailbox::Mailbox;
use std::time::{Duration, Instant};

/// What a helper thread reports to the starter's event loop.
#[derive(Debug)]
pub enum HelperEvent {
    /// The checkpoint from which an attempt restarts.
    Picked {
        key: AttemptKey,
        /// `None`: the attempt starts from the beginning.
        origin: Option<RestartCheckpoint>,
    },
    /// The sets of checkpoints from which a gang can continue, the newest first.
    PickedSets(Vec<PickedCheckpointSet>),
    /// This node's contribution to the agreement on the gang's safe checkpoint set.
    SetPart {
        attempt: Attempt,
        part: SafeSetContribution,
    },
    LastCheckpoint {
        key: AttemptKey,
        checkpoint: Option<Restart>,
        /// Time since the checkpoint was written.
        age: Option<Duration>,
    },
    /// One of an attempt's streams is drained to its end.
    Drained {
        key: AttemptKey,
        /// Why the output could not be stored completely.
        failed: Option<OutputStoreError>,
    },
    Sampled(SampleResult),
    Silence(SilenceEvent),
    /// An attempt has read all the standard input it was given.
    InputConsumed {
        key: AttemptKey,
        /// How many bytes the attempt has read.
        at: u64,
    },
    /// The search for written files has ended.
    WriteSearchDone {
        writer: Writer,
        /// Identifies the search.
        deadline: Instant,
        footprint: FileFootprint,
    },
    /// The search for files that a running block has changed has ended.
    BlockExamined {
        key: AttemptKey,
        has_changes: bool,
    },
    /// From the watcher of restart files whose first attempt is this one.
    RestartFiles(AttemptKey, WatcherEvent),
    /// A message for the user.
    Notice(String),
}

/// A checkpoint set from which a gang can restart, with the checkpoint files of each of its attempts.
pub type PickedCheckpointSet = (Restart, Vec<(AttemptKey, RestartCheckpoint)>);

/// Carries events from helper threads to the event loop.
pub type HelperMailbox = Mailbox<HelperEvent>;

/// What the threads that look for silent ranks report.
#[derive(Debug)]
pub enum SilenceEvent {
    Probed(ProbeResult),
    StacksTaken(WatchedRanks, NodeStacks),
    /// The text says where the stacks are, or why they are not saved.
    StacksSaved(WatchedRanks, Box<StallOrder>, String),
}

#[derive(Default, Debug)]
pub struct ProbeResult {
    pub findings: Vec<(WatchedRanks, Finding)>,
    /// The CPU time that the look took.
    pub cost: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Finding {
    Life,
    Silence,
    /// A signal has stopped all the processes.
    Stopped,
    /// The processes wait for a file system, their input, a reader of their output or a debugger.
    Waiting,
}

/// What the watcher of restart files reports.
#[derive(Debug)]
pub enum WatcherEvent {
    /// The ranks may start. The error is a line for the user.
    Ready(Result<StartPoint, String>),
    Notice(String),
    Exchange(Vec<u8>),
    SaveIsDue,
    /// The program inside these shells has exited on request.
    ProgramExited(HeldShells),
    /// Whether a stop signal could cut a save short.
    Saving(bool),
    /// Whether a file exists that the command of `--save-by` has created.
    StopFile(bool),
    Stored {
        step: u64,
    },
    /// The program has saved since the last request.
    Answered,
    Test(TestOrder),
    /// The thread ends. The program `has_restart_files` if a restart would not be one from the beginning.
    Finished {
        has_restart_files: bool,
    },
}

/// The steps of `--test-restart`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum TestOrder {
    #[default]
    None,
    /// The next end of a rank belongs to the test. All nodes learn this before one kills its ranks.
    Prepare,
    Kill,
    /// The user has been told the result.
    Done,
}

/// What the ranks start from.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub enum StartPoint {
    #[default]
    Beginning,
    /// Restart files, with the values of `{checkpoint}`. Those of an earlier job have none.
    Files(Vec<String>),
    Refused,
}
