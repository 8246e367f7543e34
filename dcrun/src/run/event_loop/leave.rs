//! The end of a run: the rest of the output, a partial merge, the job's files, the last messages.

use super::learn::tell_kept;
use super::{Backend, Drain, Finish, Left, Run};
use crate::run::input::Input;
use crate::signals::{Wish, let_end, stop_self};
use crate::words;
use dc_model::exit;
use nix::libc::SIGKILL;
use std::time::Duration;

/// How long a detaching dcrun waits for its last messages to be read.
const LAST_WORDS: Duration = Duration::from_secs(1);

impl<B: Backend> Run<B> {
    /// Finishes the run and returns dcrun's exit status.
    pub(super) fn leave(mut self, finish: Finish) -> u8 {
        let front = self.backend.front();
        front.input.iter_mut().for_each(Input::empty);
        front.pulse.stop();
        front.stop_limit();
        front.on_merge_ended();
        let is_leaving = front.leaves_with.is_some() && matches!(finish, Finish::Abandoned(..));
        if is_leaving {
            // A merge command must not take the end of its input for the end of the results.
            front.leash.stop(SIGKILL as u8);
        }
        let (status, is_stuck) = match finish {
            Finish::Job(status) => self.end_job(status),
            Finish::Abandoned(text, status) => {
                let Left { advice, .. } = self.backend.finish(None);
                let front = self.backend.front();
                advice.into_iter().chain([text]).for_each(|text| front.say(text));
                front.tell_end(status, true);
                (status, false)
            }
        };
        if !is_stuck {
            while self.signals.next().is_some() {}
            let front = self.backend.into_front();
            let_end(|| front.console.finish(is_leaving.then_some(LAST_WORDS)));
        }
        status
    }

    /// Finishes a job that has ended. Returns dcrun's status, and whether output was dropped.
    fn end_job(&mut self, job_status: u8) -> (u8, bool) {
        let is_partial = self.is_partial_due(job_status);
        let front = self.backend.front();
        let merges = front.job.spec().has_merge() && !is_partial;
        front.tell_status(job_status, merges);
        if merges && front.tally.failed > 0 {
            let later = if self.is_resumable { ", also with --resume" } else { "" };
            front.say_if_not_quiet(format!("--partial merges the available results{later}"));
        }
        // The back end may wait for a disk that hangs: only a later signal ends dcrun then.
        while self.signals.next().is_some() {}
        self.backend.front().items.iter().for_each(|items| items.close(job_status));
        self.backend.close(job_status);
        self.keep_taught();
        let cut = self.drain();
        if is_partial && cut.is_none() {
            self.merge_partial();
        }
        let kept = self.keep_times(job_status);
        let front = self.backend.front();
        let status = cut.map_or_else(
            || front.outward_status(job_status),
            |signal| exit::SIGNAL_BASE.saturating_add(signal),
        );
        let Left { status, is_kept, advice } = self.backend.finish(Some(status));
        let front = self.backend.front();
        let is_unsaved = status == exit::OK && kept.unsaved.is_some();
        let status = front.last_status(if is_unsaved { exit::DC_ERROR } else { status });
        let (status, advice) = match front.end_step(status) {
            // The tasks' success does not make up for dropped output.
            Some(exit::OK) if cut.is_some() => (status, None),
            Some(of_step) => (of_step, None),
            None => (status, advice),
        };
        self.log.iter().for_each(|log| log.end(front.account.standing(false), is_kept && self.is_resumable));
        front.tell_report();
        tell_kept(front, &kept);
        front.tell_end(status, is_kept);
        if advice.is_some()
            && self.is_resumable
            && cut.is_none()
            && front.record.options.failure.protects_files
        {
            front.say(crate::run::ui::show::failure::RESUME_OVERWRITES);
        }
        if cut.is_some() {
            // The console may wait for a reader.
            words::say_if_read("not all output was read, and the rest is lost");
            advice.iter().for_each(|text| words::say_if_read(text));
        } else {
            advice.into_iter().for_each(|text| front.say(text));
        }
        (status, cut.is_some())
    }

    /// Waits until all output is written. Returns the signal that interrupted the wait, if any.
    fn drain(&mut self) -> Option<u8> {
        loop {
            self.on_notices().into_iter().for_each(|end| self.on_merged(end));
            while let Some(signal) = self.signals.next() {
                match self.backend.front().on_signal(signal) {
                    Wish::Tell if self.backend.has_offered_to_leave() => return Some(signal),
                    Wish::Tell | Wish::Pass(_) | Wish::SaveAndEnd | Wish::Nothing => {}
                    Wish::Hold | Wish::HoldSelf => stop_self(),
                    Wish::Interrupt | Wish::End(_) | Wish::Leave(_) | Wish::KillNow => return Some(signal),
                }
            }
            match self.backend.drain() {
                Drain::Busy => self.wait(),
                Drain::Done => return None,
                Drain::Cut(signal) => return Some(signal),
            }
        }
    }
}
