//! `--partial`: merges the results there are, although subtasks have failed. The journal does not record
//! this: a resume runs the failed ones again, and merges all.

use super::{Notice, Run};
use crate::merge::{Merge, parts};
use crate::show::failure::outcome;
use crate::signals::Wish;
use dc_gather::Part;
use dc_model::args::Entry;
use dc_model::shell::quoted;
use dc_model::{StopReason, SubtaskId, exit};
use dcsched_core::job::Phase;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// The most subtasks that are listed one by one.
const TOLD_MAX: usize = 100;

impl Run {
    /// Whether `--partial` was given, a result is missing, and the way the job ended leaves time for a merge.
    pub(super) fn is_partial_due(&self, status: u8) -> bool {
        let leaves_time =
            matches!(self.front.stop_reason, None | Some(StopReason::SubtaskFailed | StopReason::TimeLimit));
        self.front.view.partial && status != exit::OK && leaves_time && !self.halves().1.is_empty()
    }

    /// The parts with a result, and those without.
    fn halves(&self) -> (Vec<Part>, Vec<Part>) {
        let entries = &self.job.durable().entries;
        let is_there = |part: &Part| {
            let phase = entries.get(part.subtask.index()).map(|entry| entry.phase);
            part.committed.is_some()
                && matches!(phase, Some(Phase::Computed | Phase::Merging | Phase::Completed))
        };
        parts(&self.front.record, entries).into_iter().partition(is_there)
    }

    /// Merges what there is, and names what is not in it.
    pub(super) fn merge_partial(&mut self) {
        let (there, missing) = self.halves();
        let all = there.len() + missing.len();
        self.front.say(format!("{} of {all} results can be merged; missing are", there.len()));
        missing.iter().take(TOLD_MAX).for_each(|part| self.front.say(self.missing(part.subtask)));
        if let Some(more) = missing.len().checked_sub(TOLD_MAX).filter(|more| *more > 0) {
            let dir = quoted(self.dir.path());
            self.front.say(format!("and {more} more: dcspool ls {dir} lists them"));
        }
        if there.is_empty() {
            return;
        }
        let merge = Merge { parts: there, is_whole: false, ..self.merge() };
        let told = self.mailbox.clone();
        merge.start(move |result, refused| told.push(Notice::Merged(result, refused)));
        while !self.is_merged() {
            while let Some(signal) = self.signals.next() {
                match self.front.on_signal(signal) {
                    Wish::Interrupt | Wish::End(_) => drop(self.front.leash.stop(signal)),
                    Wish::KillNow => drop(self.front.leash.stop(nix::libc::SIGKILL as u8)),
                    Wish::Tell | Wish::Pass(_) | Wish::SaveAndEnd | Wish::Hold => {}
                }
            }
            self.wait();
        }
    }

    /// Handles what has come in; gives whether the merge has ended.
    fn is_merged(&mut self) -> bool {
        let mut notices = Vec::new();
        self.mailbox.drain(&mut notices);
        let mut is_merged = false;
        for notice in notices {
            match notice {
                Notice::Merged(result, _) => {
                    self.front.tell_merged(&result);
                    is_merged = true;
                }
                Notice::Console(told) => self.on_console(told),
                _ => {}
            }
        }
        is_merged
    }

    /// A subtask without a result: how it ended, and its arguments.
    fn missing(&self, id: SubtaskId) -> String {
        let entry = self.job.durable().entries.get(id.index());
        let how = match entry.and_then(|entry| entry.last) {
            Some(last) if last.success() => "left no result".to_owned(),
            Some(last) => outcome(last),
            None => "did not finish".to_owned(),
        };
        let subtask = self.front.record.subtasks.get(id);
        let name = subtask.and_then(|subtask| subtask.name.as_deref());
        let name = name.map(|name| format!(" {name}")).unwrap_or_default();
        let args = subtask.iter().flat_map(|subtask| subtask.args.iter());
        let args = args.filter(|entry| matches!(Entry::from(*entry), Entry::Argument(_)));
        let args: String = args.map(|arg| format!(" {}", quoted(OsStr::from_bytes(arg)))).collect();
        let args = if args.is_empty() { args } else { format!("; its arguments:{args}") };
        format!("  subtask {id}{name}: {how}{args}")
    }
}
