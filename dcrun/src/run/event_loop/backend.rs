//! The interface between the event loop and a back end.

use crate::run::merge::MergeOutcome;
use crate::run::ui::reporter::{JobControl, Reporter};
use crate::signals::SignalAction;
use dc_client::nodes::NodeConnector;
use dc_merge::MergePart;
use dc_model::SubtaskId;
use dc_spool::spool::Spool;
use dc_sys::files::OpenDir;
use nix::poll::PollFd;
use std::sync::Arc;

/// The event loop's next action.
pub enum LoopAction {
    /// All subtasks are computed: start the merge.
    Merge,
    RunEnd(RunEnd),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RunEnd {
    /// The job has ended with this status.
    Job(u8),
    /// dcrun exits while the job continues or its state is unknown; with the reason and dcrun's status.
    Abandoned(String, u8),
}

/// The directory that a merge reads results from.
pub enum ResultLocation {
    /// The job's own directory.
    InJobDirectory(OpenDir),
    /// Another directory, which this function creates and fills in the merge thread.
    Fetched(Box<dyn FnOnce() -> Result<Spool, MergeOutcome> + Send>),
}

/// The effect of a merge on the job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MergeVerdict {
    /// The job ends with this status.
    Merged(u8),
    /// The job fails, and a resume recomputes these subtasks.
    Refused(Vec<SubtaskId>),
    /// The job continues and recomputes these subtasks.
    Lost(Vec<SubtaskId>),
}

/// Progress of writing the remaining output after the job's end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DrainState {
    Busy,
    /// All output is written.
    Done,
    /// The remaining output is dropped because of this signal.
    Interrupted(u8),
}

/// The exit status of a run, and what it leaves behind.
#[derive(Clone, Debug)]
pub struct RunExitSummary {
    /// dcrun's status: lost output makes a success a failure.
    pub status: u8,
    /// Whether the job's files still exist.
    pub is_kept: bool,
    /// How to resume a job that has not succeeded.
    pub advice: Option<String>,
}

pub trait Backend: JobControl {
    /// Handles pending input, passes the job's records to the reporter, and sends the resulting messages.
    fn turn(&mut self) -> Option<LoopAction>;

    /// Adds the descriptors to poll. Returns the next deadline, by the reporter's clock.
    fn add_poll_fds<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) -> Option<u64>;

    /// Carries out the action for a signal.
    fn on_signal_action(&mut self, action: SignalAction, _signal: u8) {
        self.apply_signal_action(action);
    }

    /// Where the results of these parts are, or will be.
    fn results(&mut self, parts: &[MergePart]) -> ResultLocation;

    /// The limits of open files that a merge command gets, if they are not this process's.
    fn files_max(&self) -> Option<(u64, u64)> {
        None
    }

    /// How to connect to the cluster's nodes.
    fn reach(&self) -> Option<Arc<dyn NodeConnector>> {
        None
    }

    /// Whether [`MergeVerdict::Lost`] makes the job recompute its results.
    fn recomputes_results(&mut self) -> bool {
        true
    }

    fn on_merged(&mut self, verdict: MergeVerdict);

    /// The command that resumes the job.
    fn resume_command(&self) -> String;

    /// The command that lists the job's subtasks.
    fn list_command(&self) -> String;

    /// Notifies the back end that the job ended with this status, so its starters may exit.
    fn close(&mut self, status: u8);

    /// Takes the place of [`Backend::turn`] after the job's end.
    fn drain(&mut self) -> DrainState;

    /// Whether the user was told that one Ctrl-C ends the wait for output.
    fn has_announced_output_wait(&self) -> bool {
        false
    }

    /// Keeps or removes the job's files. `status`: dcrun's so far; `None` if it abandons the job.
    fn finish(&mut self, status: Option<u8>) -> RunExitSummary;

    fn into_reporter(self) -> Reporter;
}
