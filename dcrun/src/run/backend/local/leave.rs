//! Ends a local run: shuts down the starter, and keeps or removes the job's directory.

use super::Local;
use super::starter::Link;
use crate::run::backend::journal::Journal;
use crate::run::event_loop::{Backend, Drain, Left};
use crate::run::request::Verbosity;
use crate::signals::let_end;
use dc_model::wire::FromStarter;
use dc_model::{StopReason, exit};
use dc_spool::layout;
use dc_sys::files::shown;
use dcsched_core::job::Phase;
use nix::sys::signal::Signal;
use std::os::unix::ffi::OsStringExt;
use std::time::Instant;

impl Local {
    /// Asks the starter to exit, and meanwhile keeps or removes the job's directory.
    pub(super) fn on_job_ended(&mut self, status: u8) {
        (self.time_limit_ns, self.starter_dies_ns) = (None, None);
        self.link.iter_mut().for_each(Link::say_bye);
        let journal = self.journal.take().into_iter();
        if self.keeps(status) {
            // A disk may hang.
            let_end(|| journal.for_each(Journal::close));
        } else if let Some(spool) = self.spool.take() {
            // The space of a removed file that is still open would only be freed at the exit, and delay that.
            journal.for_each(Journal::discard);
            self.front.remove(spool);
        }
        self.closed = Some(Instant::now());
    }

    pub(super) fn left(&self, status: u8) -> Left {
        let is_kept = self.spool.is_some();
        if is_kept && status == exit::OK {
            self.front.tell_detail(|| format!("the job's files are in {}", shown(self.dir.path())));
        }
        let advice =
            (is_kept && status != exit::OK).then(|| format!("resume with: {}", self.resume_command()));
        Left { status, is_kept, advice }
    }

    /// Handles a starter message after the job's end: only its cgroup, and notices under `-v`, still matter.
    fn on_late_message(&mut self, message: FromStarter) {
        match message {
            FromStarter::Grouped { dir } => {
                self.group =
                    Some(dc_host::cgroup::group::Group::at(std::ffi::OsString::from_vec(dir).into()));
            }
            FromStarter::Notice { .. } if self.front.view.verbosity == Verbosity::Verbose => {
                self.front.on_report(0, &message);
            }
            _ => {}
        }
    }

    /// Whether to keep the job's directory. It is not kept if the run failed by itself and left nothing to resume from.
    fn keeps(&self, status: u8) -> bool {
        if self.front.view.keep {
            return true;
        }
        if status == exit::OK {
            return false;
        }
        if let Some(items) = &self.front.record.options.items {
            return items.is_logged;
        }
        let by_itself =
            matches!(self.front.stop_reason, None | Some(StopReason::SubtaskFailed | StopReason::BrokenPipe));
        self.named_spool || !by_itself || self.has_gained()
    }

    /// Whether a resume would have less to do than a new job.
    fn has_gained(&self) -> bool {
        let needs = &self.job.spec().needs;
        let entries = &self.job.durable().entries;
        let any_done = entries.iter().zip(needs).any(|(entry, need)| {
            let done = matches!(entry.phase, Phase::Computed | Phase::Merging | Phase::Completed);
            need.cells > 0 && (done || entry.newest().is_some())
        });
        let holds_any = |name| {
            let listed = self.dir.subdir(name).and_then(|dir| dir.list());
            listed.map_or(true, |entries| !entries.is_empty())
        };
        any_done || holds_any(layout::CKPT) || holds_any(layout::RESULT)
    }

    /// Handles what still arrives after the job's end, until the starter has ended and all output is written.
    pub(super) fn on_rest(&mut self) -> Drain {
        self.mailbox.drain(&mut Vec::new());
        if let Some(link) = &mut self.link {
            link.flush();
            let closed = link.receive(&mut self.messages).is_err();
            for message in std::mem::take(&mut self.messages) {
                self.on_late_message(message);
            }
            if closed {
                self.link.take().into_iter().for_each(Link::wait);
                self.group.take().into_iter().for_each(|group| group.remove());
            }
        }
        // A user who has asked for the end need not ask again because nobody reads the output.
        let is_overdue = self.closed.is_some_and(|closed| closed.elapsed() >= self.front.view.grace());
        match self.front.stop_reason {
            _ if self.link.is_none() && self.front.is_output_written() => Drain::Done,
            Some(StopReason::Interrupted) if is_overdue => Drain::Cut(Signal::SIGINT as u8),
            Some(StopReason::Signal(signal)) if is_overdue => Drain::Cut(signal),
            _ => Drain::Busy,
        }
    }
}
