//! Ends a local run: shuts down the starter, and keeps or removes the job's directory.

use super::LocalBackend;
use crate::backend::journal::JournalThread;
use crate::event_loop::{Backend, OutputDrainState, RunExitSummary};
use crate::request::Verbosity;
use crate::signals::with_signals_unblocked;
use crate::starter::StarterConnection;
use dc_job::job::SubtaskPhase;
use dc_model::wire::FromStarter;
use dc_model::{StopReason, exit};
use dc_spool::layout;
use dc_sys::files::escaped;
use nix::sys::signal::Signal;
use std::os::unix::ffi::OsStringExt;
use std::time::Instant;

impl LocalBackend {
    /// Asks the starter to exit, and meanwhile keeps or removes the job's directory.
    pub(super) fn on_job_ended(&mut self, status: u8) {
        (self.time_limit_ns, self.starter_kill_deadline_ns) = (None, None);
        self.starter.iter_mut().for_each(StarterConnection::send_bye);
        let journal = self.journal.take().into_iter();
        if self.should_keep_spool(status) {
            // A disk may hang.
            with_signals_unblocked(|| journal.for_each(JournalThread::close));
        } else if let Some(spool) = self.spool.take() {
            // The space of a removed file that is still open would only be freed at the exit, and delay that.
            journal.for_each(JournalThread::discard);
            self.reporter.remove_spool(spool);
        }
        self.ended_at = Some(Instant::now());
    }

    pub(super) fn exit_summary(&self, status: u8) -> RunExitSummary {
        let is_kept = self.spool.is_some();
        if is_kept && status == exit::OK {
            self.reporter.print_verbose(|| format!("the job's files are in {}", escaped(self.dir.path())));
        }
        let can_resume = is_kept && status != exit::OK;
        let advice = if can_resume { Some(format!("resume with: {}", self.resume_command())) } else { None };
        RunExitSummary { status, is_kept, advice }
    }

    /// Handles a starter message after the job's end: only its cgroup, and notices under `-v`, still matter.
    fn on_late_message(&mut self, message: FromStarter) {
        match message {
            FromStarter::CgroupCreated { dir } => {
                self.cgroup = Some(dc_host::cgroup::group::JobCgroup::from_dir(
                    std::ffi::OsString::from_vec(dir).into(),
                ));
            }
            FromStarter::Notice { .. } if self.reporter.run_options.verbosity == Verbosity::Verbose => {
                self.reporter.on_starter_report(0, &message);
            }
            _ => {}
        }
    }

    /// Whether to keep the job's directory. It is not kept if the run failed by itself and left nothing to resume from.
    fn should_keep_spool(&self, status: u8) -> bool {
        if self.reporter.run_options.keep {
            return true;
        }
        if status == exit::OK {
            return false;
        }
        if let Some(items) = &self.reporter.record.options.items {
            return items.is_logged;
        }
        let by_itself = matches!(
            self.reporter.stop_reason,
            None | Some(StopReason::SubtaskFailed | StopReason::BrokenPipe)
        );
        // A partial merge of the rows that a rerun has kept needs the directory.
        let has_kept_rows = self.reporter.record.options.has_kept_rows;
        self.named_spool || !by_itself || self.has_resumable_work() || has_kept_rows
    }

    /// Whether the job has results or checkpoints, so that a resume would have less to do than a new job.
    fn has_resumable_work(&self) -> bool {
        let needs = &self.job.spec().needs;
        let entries = &self.job.durable().subtasks;
        let any_done = entries.iter().zip(needs).any(|(entry, need)| {
            let done = matches!(
                entry.phase,
                SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed
            );
            need.cells > 0 && (done || entry.newest_checkpoint().is_some())
        });
        let holds_any = |name| match self.dir.subdir(name).and_then(|dir| dir.list()) {
            Ok(entries) => !entries.is_empty(),
            Err(_) => true,
        };
        any_done || holds_any(layout::CHECKPOINT_DIR) || holds_any(layout::RESULT_DIR)
    }

    /// Handles starter messages that arrive after the job's end, until the starter has exited and all output is
    /// written.
    pub(super) fn drain_after_end(&mut self) -> OutputDrainState {
        self.mailbox.drain(&mut Vec::new());
        if let Some(link) = &mut self.starter {
            link.flush();
            let closed = link.receive(&mut self.messages).is_err();
            for message in std::mem::take(&mut self.messages) {
                self.on_late_message(message);
            }
            if closed {
                self.starter.take().into_iter().for_each(StarterConnection::wait);
                self.cgroup.take().into_iter().for_each(|group| group.remove());
            }
        }
        // A user who has asked for the end need not ask again because nobody reads the output.
        let is_overdue =
            self.ended_at.is_some_and(|closed| closed.elapsed() >= self.reporter.run_options.grace());
        match self.reporter.stop_reason {
            _ if self.starter.is_none() && self.reporter.is_output_written() => OutputDrainState::Done,
            Some(StopReason::Interrupted) if is_overdue => {
                OutputDrainState::Interrupted(Signal::SIGINT as u8)
            }
            Some(StopReason::Signal(signal)) if is_overdue => OutputDrainState::Interrupted(signal),
            _ => OutputDrainState::Busy,
        }
    }
}
