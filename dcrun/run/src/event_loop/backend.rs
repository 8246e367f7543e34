//! The interface between the event loop and a back end.

use crate::merge::MergeOutcome;
use crate::signals::SignalAction;
use crate::ui::reporter::{JobControl, Reporter};
use dc_client::nodes::NodeConnector;
use dc_items::input::RankLimitRequest;
use dc_merge::MergePart;
use dc_model::SubtaskId;
use dc_spool::spool::Spool;
use dc_sys::files::OpenDir;
use nix::poll::PollFd;
use std::sync::Arc;

/// The event loop's next action.
pub(crate) enum LoopAction {
    /// Merge the good results of a detached job that is about to fail, and leave it.
    MergePartially,
    /// All subtasks are computed: start merging their results.
    Merge,
    RunEnd(RunEnd),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RunEnd {
    /// The job has ended with this status.
    Job(u8),
    /// dcrun exits while the job continues or its state is unknown. Holds the message for the user and dcrun's exit
    /// status.
    Abandoned(String, u8),
}

/// The directory that a merge reads results from.
pub(crate) enum ResultLocation {
    /// The job's own directory.
    InJobDirectory(OpenDir),
    /// Another directory, which the given function creates and fills with the results. The function runs in the merge
    /// thread.
    Fetched(Box<dyn FnOnce() -> Result<Spool, MergeOutcome> + Send>),
}

/// What becomes of the job after an attempt to merge its results.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum MergeVerdict {
    /// The job ends with this status.
    Merged(u8),
    /// The results of these subtasks are unusable: the job fails, and a resume recomputes them.
    Refused(Vec<SubtaskId>),
    /// The results of these subtasks are lost: the job continues and recomputes them.
    Lost(Vec<SubtaskId>),
}

/// Progress of writing the remaining output after the job's end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum OutputDrainState {
    Busy,
    /// All output is written.
    Done,
    /// The remaining output is dropped because of this signal.
    Interrupted(u8),
}

/// The exit status of a run, and what it leaves behind.
#[derive(Clone, Debug)]
pub(crate) struct RunExitSummary {
    /// dcrun's exit status. Lost output turns a success into a failure.
    pub status: u8,
    /// Whether the job's files still exist.
    pub is_kept: bool,
    /// A message that tells the user how to resume a job that has not succeeded.
    pub advice: Option<String>,
}

pub(crate) trait Backend: JobControl {
    /// Handles pending input, passes the job's records to the reporter, and sends the resulting messages.
    fn turn(&mut self) -> Option<LoopAction>;

    /// Adds the descriptors to poll. Returns the next deadline, by the reporter's clock.
    fn add_poll_fds<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) -> Option<u64>;

    /// Carries out the action that dcrun has chosen for a signal that it received.
    fn on_signal_action(&mut self, action: SignalAction, _signal: u8) {
        self.apply_signal_action(action);
    }

    /// Returns where the merge finds the results of these subtasks, or how it fetches them.
    fn locate_results(&mut self, parts: &[MergePart]) -> ResultLocation;

    /// The same for one result of a running job. A directory that it is fetched into is the caller's to remove.
    fn locate_sample(&mut self, part: &MergePart) -> ResultLocation {
        self.locate_results(std::slice::from_ref(part))
    }

    /// The soft and hard limits on open files for a merge command, if they differ from this process's.
    fn open_file_limits(&self) -> Option<(u64, u64)> {
        None
    }

    /// Returns the connector for reaching the cluster's nodes; `None` for a local job.
    fn node_connector(&self) -> Option<Arc<dyn NodeConnector>> {
        None
    }

    /// Asks a scheduler to limit the ranks of `--elastic`. With a limit of 0 the job ends without those that wait.
    fn limit_ranks(&mut self, _request: RankLimitRequest) {}

    fn on_merged(&mut self, verdict: MergeVerdict);

    /// The command line with which the user can resume the job.
    fn resume_command(&self) -> String;

    /// The command line with which the user can list the job's subtasks.
    fn list_subtasks_command(&self) -> String;

    /// Notifies the back end that the job ended with this status, so its starters may exit.
    fn close(&mut self, status: u8);

    /// Handles pending input after the job's end, in place of [`Backend::turn`]. Returns whether all output is written.
    fn drain_remaining_output(&mut self) -> OutputDrainState;

    /// Whether the user was told that one Ctrl-C ends the wait for output.
    fn has_announced_output_wait(&self) -> bool {
        false
    }

    /// Keeps or removes the job's files at the end of the run. `status` is dcrun's exit status so far, or `None` if
    /// dcrun abandons the job.
    fn finish(&mut self, status: Option<u8>) -> RunExitSummary;

    fn into_reporter(self) -> Reporter;
}
