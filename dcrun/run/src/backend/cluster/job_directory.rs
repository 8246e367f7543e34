//! A cluster job's files on this host. A job that can be resumed without its scheduler (`--continue`) has its own
//! directory, whose journal mirrors the scheduler's records.
//!
//! That directory is the same as a local job's. Attempts that its journal lacks after a crash are found by their files,
//! and their numbers are skipped.

use super::backend::{ClusterBackend, ClusterBackendMessage, ClusterMergeState};
use crate::backend::journal::{JournalThread, JournalThreadEvent};
use crate::event_loop::{Backend, RunExitSummary};
use crate::map::inputs::is_marked_as_shared;
use crate::prepare;
use crate::signals::with_signals_unblocked;
use dc_job::job::{JobPhase, SubtaskPhase};
use dc_model::syntax::shell::quoted;
use dc_model::{Record, exit};
use dc_spool::layout;
use dc_spool::spool::Spool;
use dc_sys::files::OpenDir;
use dc_sys::mailbox::Mailbox;
use std::io;
use std::path::Path;

/// Final message for a job whose work is lost when the daemons of a host file or an allocation exit.
const NOT_RESUMABLE_MESSAGE: &str = "the job cannot be resumed: its checkpoints and results are not kept; start it with --continue DIR, \
                        on a file system that all nodes share, to keep them";

/// Warning at the start of a non-resumable job for which the user gave `--spool`.
pub(crate) fn spool_warning(directory: &std::path::Path) -> String {
    let directory = quoted(directory);
    format!(
        "--spool {directory} gets only the results that are merged, and the job cannot be resumed from it: \
         --continue {directory} keeps checkpoints and results there, if all nodes share it"
    )
}

impl From<JournalThreadEvent> for ClusterBackendMessage {
    fn from(event: JournalThreadEvent) -> Self {
        Self::Journal(event)
    }
}

pub(crate) struct ClusterJobDirectory {
    spool: Spool,
    /// The thread that writes the directory's journal; `None` once the journal has failed or missed a record.
    journal: Option<JournalThread>,
    /// Number of records in the journal before this run.
    before_seq: u64,
}

impl ClusterJobDirectory {
    pub(crate) fn open(
        home: prepare::OwnedJobDirectory,
        event: Mailbox<ClusterBackendMessage>,
    ) -> io::Result<Self> {
        let before_seq = home.writer.next_seq() - 1;
        Ok(Self { spool: home.spool, journal: Some(JournalThread::start(home.writer, event)?), before_seq })
    }

    pub(crate) fn dir(&self) -> &OpenDir {
        self.spool.dir()
    }

    /// Appends the scheduler's record with sequence number `seq` to the journal in the job's directory.
    pub(crate) fn append(&self, seq: u64, record: &Record) {
        if let Some(journal) = &self.journal {
            journal.append(&mut vec![(self.before_seq + seq, record.clone())], false);
        }
    }
}

impl ClusterBackend {
    pub(super) fn on_journal_event(&mut self, event: JournalThreadEvent) {
        if let JournalThreadEvent::Failed(why) | JournalThreadEvent::Full(why) = event {
            self.stop_journal(&why);
        }
    }

    /// Stops writing the journal in the job's directory, and tells the user why. The next run recomputes subtasks that
    /// finish after this.
    pub(super) fn stop_journal(&mut self, why: &str) {
        let journal = self.home.as_mut().and_then(|home| home.journal.take());
        if let Some(journal) = journal {
            journal.close();
            self.reporter.print(format!(
                "{why}; if the job is interrupted, the next run repeats the subtasks that \
                     finish from now on"
            ));
        }
    }

    /// Keeps or removes the job's files. `status` is dcrun's exit status, or `None` if dcrun abandons the job.
    pub(super) fn keep_or_remove_files(&mut self, status: Option<u8>) -> RunExitSummary {
        let has_failed = status != Some(exit::OK);
        let keep = self.reporter.run_options.keep;
        let mut advice = format!("resume with: {}", self.resume_command());
        let mut is_work_lost = false;
        let can_resume = match self.home.take() {
            Some(ClusterJobDirectory { spool, journal, .. }) if has_failed || keep => {
                if self.reporter.run_options.continues {
                    advice = format!(
                        "the same command resumes the job; its files are in {}",
                        quoted(spool.path())
                    );
                }
                // A disk may hang.
                with_signals_unblocked(|| journal.into_iter().for_each(JournalThread::close));
                has_failed
            }
            Some(ClusterJobDirectory { spool, journal, .. }) => {
                journal.into_iter().for_each(JournalThread::discard);
                self.reporter.remove_spool(spool);
                false
            }
            None if status.is_none() => {
                // Nodes still have the results, and the next merge may be on another host.
                if self.merging != ClusterMergeState::NotStarted {
                    self.remove_result_copies(true);
                }
                false
            }
            None if self.shared_directory.is_some() => {
                // A watcher removes only the scratch files of --map.
                let may_remove = |it: &&Path| !self.reporter.role.is_watcher() || is_marked_as_shared(it);
                let finished =
                    self.shared_directory.as_deref().filter(|_| !has_failed && !keep).filter(may_remove);
                // The lock fails while the dcrun that has made the directory runs, and then that removes it.
                let locked = finished.map(Spool::resume);
                locked.into_iter().flatten().for_each(|it| self.reporter.remove_spool(it.spool));
                has_failed
            }
            None => {
                is_work_lost = self.target.is_private && self.has_work_to_resume();
                let can_resume = self.has_saved_work() && !self.target.is_private;
                if can_resume && self.named_spool {
                    let directory = quoted(&self.results_dir);
                    self.reporter
                        .print_unless_quiet(format!("the job's files are on its nodes, not in {directory}"));
                }
                self.remove_result_copies(can_resume);
                if !has_failed || self.target.is_private || self.reporter.record.is_abridged() {
                    crate::arrays::remove_directory(&self.reporter.record);
                }
                can_resume
            }
        };
        let advice = if can_resume {
            Some(advice)
        } else if is_work_lost {
            Some(NOT_RESUMABLE_MESSAGE.to_owned())
        } else {
            None
        };
        RunExitSummary { status: status.unwrap_or(exit::DC_ERROR), is_kept: can_resume || keep, advice }
    }

    /// Whether the scheduler holds results or checkpoints to resume from.
    fn has_saved_work(&self) -> bool {
        let state = self.reporter.job.durable();
        let has_work = self.has_checkpoints
            || state
                .subtasks
                .iter()
                .any(|entry| matches!(entry.phase, SubtaskPhase::Computed | SubtaskPhase::Merging));
        has_work && state.phase != JobPhase::Ended(exit::OK) && !self.reporter.record.is_abridged()
    }

    /// Whether the job has left checkpoints or results that its user would want to resume from. Most other jobs are
    /// plain commands.
    fn has_work_to_resume(&self) -> bool {
        self.has_saved_work()
            && (self.has_checkpoints
                || self.named_spool
                || self.reporter.record.expects_checkpoints_or_results())
    }

    /// Removes the directory that results were copied into, unless a resume needs the domain in it. A copy that cannot be
    /// removed does no harm.
    fn remove_result_copies(&self, can_resume: bool) {
        let is_needed = can_resume && self.results_dir.join(layout::DOMAIN_FILE).exists();
        if self.named_spool
            || self.reporter.run_options.keep
            || is_needed
            || self.results_dir.as_os_str().is_empty()
        {
            return;
        }
        let own =
            Spool::resume(&self.results_dir).ok().filter(|found| found.job.uuid == self.reporter.record.uuid);
        own.into_iter().for_each(|found| drop(found.spool.remove()));
    }
}
