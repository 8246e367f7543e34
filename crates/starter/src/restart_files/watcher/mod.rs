//! The thread that restores and stores the restart files of one attempt, or of a gang's ranks on this node. The node of
//! rank 0 *leads*: it lists and copies the files. The others confirm that their ranks have closed them, and store only
//! their names, so that the checkpoint set is complete.

pub(super) mod attempt_link;
mod leader;
pub(super) mod restart_test;
pub(super) mod restore;
mod store;
pub(super) mod tmpdir_files;

use crate::helper_events::{StartPoint, TestOrder, WatcherEvent};
use crate::restart_files::files::opened::OpenedFiles;
use crate::restart_files::files::pattern_lock::relative_name;
use crate::restart_files::files::writers::WriterSearch;
use attempt_link::{AttemptLink, LeaderMessage, RankEnd, StartKind, Vote};
use dc_model::job::RestartFileOptions;
use dc_model::{Attempt, JobUuid, Restart, SubtaskId};
use dc_spool::checkpoint::{CheckpointError, CheckpointReader, StoredFiles};
use leader::lead;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use store::GenerationStore;

/// What a watcher knows when it starts.
#[derive(Debug)]
pub struct WatcherSetup {
    /// The patterns have their placeholders expanded.
    pub options: RestartFileOptions,
    pub is_leader: bool,
    pub is_script: bool,
    pub cwd: PathBuf,
    /// The TMPDIR of the script that the job is a step of.
    pub tmpdir: Option<String>,
    /// Whether this is one of several independent subtasks, each with restart files of its own.
    pub has_files_per_subtask: bool,
    /// When the job's first attempt under this starter began.
    pub step_began: SystemTime,
    /// The files that the command of `--save-by` creates.
    pub stop_files: Vec<String>,
    pub spool: PathBuf,
    pub job: JobUuid,
    pub attempt: Attempt,
    /// The subtasks on this node. On the leader the first has the files.
    pub subtasks: Vec<SubtaskId>,
    pub ranks: u32,
    pub has_other_nodes: bool,
    /// Whether this is a script whose steps may write the files on other nodes.
    pub has_unseen_writers: bool,
    /// The newest stored generation that the first subtask may restart from.
    pub origin: Option<(Restart, PathBuf)>,
    /// Set after a failed restart: only generations before this one may be used, and not the program's own files.
    pub resume_before: Option<Restart>,
    pub save_interval: Option<Duration>,
    pub grace: Duration,
}

impl WatcherSetup {
    pub fn is_restart(&self) -> bool {
        self.attempt > Attempt(1)
    }

    /// The patterns in the spelling by which jobs compare them.
    pub fn relative_patterns(&self) -> Vec<String> {
        self.options.patterns.iter().map(|pattern| relative_name(&self.cwd, pattern)).collect()
    }

    pub fn open_origin(&self) -> Result<Option<CheckpointReader>, CheckpointError> {
        match &self.origin {
            Some((_, path)) => Ok(Some(CheckpointReader::open_path(path, self.job, self.subtasks[0])?)),
            None => Ok(None),
        }
    }

    /// The number of the last generation.
    pub fn origin_step(&self) -> u64 {
        match &self.origin {
            Some((from, _)) => from.step,
            None => 0,
        }
    }
}

pub fn run_watcher(setup: &WatcherSetup, mut link: AttemptLink) {
    let mut has_restart_files = false;
    if setup.is_leader {
        has_restart_files = lead(setup, &mut link);
    } else {
        follow(setup, &mut link);
    }
    link.send(WatcherEvent::Finished { has_restart_files });
}

fn follow(setup: &WatcherSetup, link: &mut AttemptLink) -> Option<()> {
    let mut store = GenerationStore::new(setup);
    let mut writers = WriterSearch::new(&setup.cwd);
    link.start_listening();
    let mut start = Ok(StartPoint::Beginning);
    if setup.is_restart() {
        // No rank starts before the leader has prepared the files. Without a generation an earlier release sends no word.
        let timeout =
            if setup.origin.is_none() { Some(setup.grace.max(Duration::from_secs(30))) } else { None };
        if let Some(message) = link.next_message(timeout) {
            start = start_point(setup, message);
            link.start_listening();
        }
    }
    link.send(WatcherEvent::Ready(start));
    loop {
        let message = link.next_message(None)?;
        if message.asks_to_save {
            link.send(WatcherEvent::SaveIsDue);
        }
        if message.test != TestOrder::None {
            link.send(WatcherEvent::Test(message.test));
        }
        if !message.paths.is_empty() {
            let own_vote = vote_on(&message, &mut writers, link)?;
            if message.is_last && store.keeps_tmpdir_files() {
                link.wait_for_last_output();
            }
            if link.vote(own_vote)? == Vote::Closed {
                let names = StoredFiles { names: message.names, ..StoredFiles::default() };
                store.store(message.step, names, &OpenedFiles::new(&setup.cwd, &[]), link);
                if message.is_answer {
                    link.send(WatcherEvent::Answered);
                }
            }
        }
        link.send(WatcherEvent::Saving(message.is_saving));
        if message.is_last {
            return Some(());
        }
        link.start_listening();
    }
}

fn start_point(setup: &WatcherSetup, message: LeaderMessage) -> Result<StartPoint, String> {
    match message.start {
        StartKind::Beginning => Ok(StartPoint::Beginning),
        StartKind::Files => Ok(StartPoint::Files(message.names)),
        StartKind::Refused => Ok(StartPoint::Refused),
        // The leader of an earlier release restores the stored generation.
        StartKind::Unspecified => match setup.open_origin() {
            Ok(Some(reader)) => match reader.stored_generation() {
                Ok(stored) => Ok(StartPoint::Files(stored.names)),
                Err(error) => Err(error.to_string()),
            },
            Ok(None) => Ok(StartPoint::Beginning),
            Err(error) => Err(error.to_string()),
        },
    }
}

/// Whether the announced files were closed by living processes of this node, or by an orderly end.
fn vote_on(message: &LeaderMessage, writers: &mut WriterSearch, link: &mut AttemptLink) -> Option<Vote> {
    if message.is_last {
        link.wait_until(|link| link.end())?;
    } else if message.step > 0 && !writers.find(&message.paths).is_empty() {
        return Some(Vote::Open);
    }
    let is_closed = link.are_ranks_running() || matches!(link.end(), Some(RankEnd::Exited(_)));
    Some(if is_closed { Vote::Closed } else { Vote::RankHasEnded })
}
