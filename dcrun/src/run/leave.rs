//! The end of a run: what becomes of the job's directory, the rest of the output, the last words.

use super::Run;
use crate::console::Console;
use crate::front::Driver;
use crate::input::Input;
use crate::request::Verbosity;
use crate::signals::{Wish, let_end};
use crate::words;
use dc_model::shell::quoted;
use dc_model::wire::FromStarter;
use dc_model::{StopReason, exit};
use dc_spool::files::shown;
use dc_spool::layout;
use dc_spool::spool::Spool;
use dcsched_core::job::Phase;
use nix::sys::signal::Signal;
use std::os::unix::ffi::OsStringExt;
use std::time::Instant;

impl Run {
    /// Lets the starter end, keeps or removes the directory, writes the rest of the output; gives the exit status.
    pub fn leave(mut self, status: u8) -> u8 {
        self.input.iter_mut().for_each(Input::empty);
        let is_partial = self.is_partial_due(status);
        self.front.tell_status(status, self.job.spec().has_merge() && !is_partial);
        if is_partial {
            self.merge_partial();
        } else if self.job.spec().has_merge() && self.front.tally.failed > 0 {
            self.front.say_if_not_quiet("--partial merges the available results, also with --resume");
        }
        if let Some(link) = &mut self.link {
            link.say_bye();
        }
        // While the starter ends.
        self.keep_taught();
        let keeps = self.keeps(status);
        let journal = self.journal.take().into_iter();
        if keeps {
            // A disk may hang.
            self.let_end(|| journal.for_each(super::journal::Journal::close));
        } else if let Some(spool) = self.spool.take() {
            // The space of a removed file that is still open would only be freed at the exit, and delay that.
            journal.for_each(super::journal::Journal::discard);
            remove(spool, &self.front.console);
        }
        let (status, is_stuck) = match self.drain() {
            Some(signal) => (exit::SIGNAL_BASE.saturating_add(signal), true),
            None => (self.front.outward_status(status), false),
        };
        let status = self.front.last_status(status);
        self.front.tell_report();
        self.front.tell_end(status, keeps);
        let resume = format!("resume with: dcrun --resume {}", quoted(self.dir.path()));
        if is_stuck {
            // The console waits for a reader.
            words::say_if_read("not all output was read, and the rest is lost");
            words::say_if_read(if keeps { &resume } else { "" });
            return status;
        }
        if keeps && status != exit::OK {
            self.front.say(resume);
        } else if keeps {
            self.front.tell_detail(|| format!("the job's files are in {}", shown(self.dir.path())));
        }
        let Self { front, signals, .. } = self;
        while signals.next().is_some() {}
        let_end(|| front.console.finish());
        status
    }

    /// Waits for what may hang, such as a disk: a signal from now on ends dcrun.
    fn let_end(&self, wait: impl FnOnce()) {
        while self.signals.next().is_some() {}
        let_end(wait);
    }

    /// The job has ended: only messages about what must be cleaned up matter, and what -v asks for.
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

    /// Whether the directory is kept: not if the run failed by itself and left nothing for a resume to use.
    fn keeps(&self, status: u8) -> bool {
        if self.front.view.keep {
            return true;
        }
        if status == exit::OK {
            return false;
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

    /// Waits until the starter has ended and all output is written; gives the signal that cuts this short.
    fn drain(&mut self) -> Option<u8> {
        (self.time_limit_ns, self.starter_dies_ns, self.warning_ns) = (None, None, None);
        self.front.pulse.stop();
        // A user who has asked for the end need not ask again because nobody reads the output.
        let patience = self.front.stop_reason.and_then(|reason| match reason {
            StopReason::Interrupted => Some((Signal::SIGINT as u8, self.front.view.grace())),
            StopReason::Signal(signal) => Some((signal, self.front.view.grace())),
            _ => None,
        });
        let began = Instant::now();
        loop {
            if let Some((signal, _)) = patience.filter(|(_, grace)| began.elapsed() >= *grace) {
                return Some(signal);
            }
            self.on_rest();
            while let Some(signal) = self.signals.next() {
                match self.front.on_signal(signal) {
                    Wish::Tell | Wish::Pass(_) | Wish::SaveAndEnd => {}
                    Wish::Hold => self.hold(),
                    Wish::Interrupt | Wish::End(_) | Wish::KillNow => return Some(signal),
                }
            }
            let (attached, ended) = self.outputs;
            if self.link.is_none() && ended >= attached {
                return None;
            }
            self.wait();
        }
    }

    /// Handles what still arrives after the job's end.
    fn on_rest(&mut self) {
        let mut notices = std::mem::take(&mut self.notices);
        self.mailbox.drain(&mut notices);
        for notice in notices.drain(..) {
            if let super::Notice::Console(told) = notice {
                self.on_console(told);
            }
        }
        if let Some(link) = &mut self.link {
            link.flush();
            let closed = link.receive(&mut self.messages).is_err();
            for message in std::mem::take(&mut self.messages) {
                self.on_late_message(message);
            }
            if closed {
                self.link.take().into_iter().for_each(super::starter::Link::wait);
                self.group.take().into_iter().for_each(|group| group.remove());
            }
        }
    }
}

fn remove(spool: Spool, console: &Console) {
    let path = spool.path().to_owned();
    match spool.remove() {
        Ok(removed) => {
            for left in removed.left {
                console.say(format!("did not remove {}: dc did not create it", shown(&left)));
            }
        }
        Err(error) => console.say(format!("{error}; {} can be removed", shown(&path))),
    }
}
