//! What the loop needs of a back end.

use crate::run::merge::MergeEnd;
use crate::run::ui::reporter::{Driver, Front};
use crate::signals::Wish;
use dc_client::nodes::Reach;
use dc_merge::Part;
use dc_model::SubtaskId;
use dc_spool::spool::Spool;
use dc_sys::files::Dir;
use nix::poll::PollFd;
use std::sync::Arc;

/// What the loop is to do next.
pub enum Due {
    /// Everything is computed.
    Merge,
    Finish(Finish),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Finish {
    /// The job has ended with this status.
    Job(u8),
    /// dcrun leaves while the job goes on, or its state is unknown: why, and dcrun's status.
    Abandoned(String, u8),
}

/// The directory that a merge reads results from.
pub enum Results {
    /// The job's own.
    In(Dir),
    /// Another one, which this function makes and fills in the merge's thread.
    Fetched(Box<dyn FnOnce() -> Result<Spool, MergeEnd> + Send>),
}

/// What a merge means for the job.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// It ends with this status.
    Merged(u8),
    /// It fails, and a resume computes these subtasks again.
    Refused(Vec<SubtaskId>),
    /// It goes on with these subtasks.
    Lost(Vec<SubtaskId>),
}

/// How far the end of a run is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Drain {
    Busy,
    /// All output is written.
    Done,
    /// The rest is given up, because of this signal.
    Cut(u8),
}

/// What remains of a run.
#[derive(Clone, Debug)]
pub struct Left {
    /// dcrun's status: lost output makes a success a failure.
    pub status: u8,
    /// Whether the job's files still exist.
    pub is_kept: bool,
    /// How to go on with a job that has not succeeded.
    pub advice: Option<String>,
}

pub trait Backend: Driver {
    /// Takes in what has come, gives the job's records to the front, and sends what follows from them.
    fn turn(&mut self) -> Option<Due>;

    /// Adds the descriptors to wait for; gives the next deadline, by the front's clock.
    fn interest<'a>(&'a self, fds: &mut Vec<PollFd<'a>>) -> Option<u64>;

    /// Carries out what this signal asks for.
    fn on_wish(&mut self, wish: Wish, _signal: u8) {
        self.obey(wish);
    }

    /// Where the results of these parts are, or will be.
    fn results(&mut self, parts: &[Part]) -> Results;

    /// The limits of open files that a merge command gets, if they are not this process's.
    fn files_max(&self) -> Option<(u64, u64)> {
        None
    }

    /// The way to the nodes of a cluster.
    fn reach(&self) -> Option<Arc<dyn Reach>> {
        None
    }

    /// Whether [`Verdict::Lost`] makes the job compute its results again.
    fn recomputes_results(&mut self) -> bool {
        true
    }

    fn on_merged(&mut self, verdict: Verdict);

    /// The command that resumes the job.
    fn resume_command(&self) -> String;

    /// The command that lists its subtasks.
    fn list_command(&self) -> String;

    /// The job has ended with this status: its ranks' parents may go.
    fn close(&mut self, status: u8);

    /// Takes the place of [`Backend::turn`] after the job's end.
    fn drain(&mut self) -> Drain;

    /// Whether the user was told that one Ctrl-C ends the wait for output.
    fn has_offered_to_leave(&self) -> bool {
        false
    }

    /// Keeps or removes the job's files. `status`: dcrun's so far; `None` if it abandons the job.
    fn finish(&mut self, status: Option<u8>) -> Left;

    fn into_front(self) -> Front;
}
