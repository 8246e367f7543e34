//! `--partial`: merges the results there are, although subtasks have failed. The journal does not record
//! this: a resume runs the failed ones again, and merges all.

use super::merging::results_are;
use super::{Backend, Run};
use crate::run::merge::{MergeEnd, parts};
use crate::run::ui::reporter::Front;
use crate::run::ui::show::failure::outcome;
use crate::signals::Wish;
use dc_merge::Part;
use dc_model::args::Entry;
use dc_model::shell::quoted;
use dc_model::{StopReason, SubtaskId, exit};
use dcsched_core::job::Phase;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Limit on the missing subtasks that are listed individually.
const TOLD_MAX: usize = 100;

impl<B: Backend> Run<B> {
    /// Whether `--partial` was given, a result is missing, and the way the job ended leaves time for a merge.
    pub(super) fn is_partial_due(&mut self, status: u8) -> bool {
        let front = self.backend.front();
        let leaves_time =
            matches!(front.stop_reason, None | Some(StopReason::SubtaskFailed | StopReason::TimeLimit));
        front.view.partial && status != exit::OK && leaves_time && !halves(front).1.is_empty()
    }

    /// Merges the available results and lists the missing ones.
    pub(super) fn merge_partial(&mut self) {
        let lister = self.backend.list_command();
        let front = self.backend.front();
        let (mut there, missing) = halves(front);
        front.say(format!(
            "{} of {} results can be merged; missing are",
            there.len(),
            there.len() + missing.len()
        ));
        missing.iter().take(TOLD_MAX).for_each(|part| front.say(line(front, part.subtask)));
        if let Some(more) = missing.len().checked_sub(TOLD_MAX).filter(|more| *more > 0) {
            front.say(format!("and {more} more: {lister} lists them"));
        }
        while !there.is_empty() {
            self.start_merge(Some(there.clone()));
            match self.await_merge() {
                MergeEnd::Ended(result, _) => return self.backend.front().tell_merged(&result),
                MergeEnd::Lost(mut lost, why) => {
                    self.backend
                        .front()
                        .say(format!("{} lost, and missing too: {why}", results_are(lost.len())));
                    lost.sort_unstable();
                    there.retain(|part| lost.binary_search(&part.subtask).is_err());
                }
            }
        }
    }

    fn await_merge(&mut self) -> MergeEnd {
        loop {
            if let Some(end) = self.on_notices() {
                return end;
            }
            while let Some(signal) = self.signals.next() {
                let front = self.backend.front();
                match front.on_signal(signal) {
                    Wish::Interrupt | Wish::End(_) | Wish::Leave(_) => drop(front.leash.stop(signal)),
                    Wish::KillNow => drop(front.leash.stop(nix::libc::SIGKILL as u8)),
                    Wish::Tell
                    | Wish::Pass(_)
                    | Wish::SaveAndEnd
                    | Wish::Hold
                    | Wish::HoldSelf
                    | Wish::Nothing => {}
                }
            }
            // Keep reading the scheduler's updates, which say which nodes are lost.
            self.backend.drain();
            self.wait();
        }
    }
}

/// Partitions the parts into those with a result and those without.
fn halves(front: &Front) -> (Vec<Part>, Vec<Part>) {
    let entries = &front.job.durable().entries;
    let is_there = |part: &Part| {
        let phase = entries.get(part.subtask.index()).map(|entry| entry.phase);
        part.committed.is_some() && matches!(phase, Some(Phase::Computed | Phase::Merging | Phase::Completed))
    };
    parts(&front.record, entries).into_iter().partition(is_there)
}

/// Describes a subtask without a result: how it ended, and its arguments.
fn line(front: &Front, id: SubtaskId) -> String {
    let entry = front.job.durable().entries.get(id.index());
    let how = match entry.and_then(|entry| entry.last) {
        Some(last) if last.success() => "left no result".to_owned(),
        Some(last) => outcome(last),
        None => "did not finish".to_owned(),
    };
    let subtask = front.record.subtasks.get(id);
    let name = subtask.and_then(|subtask| subtask.name.as_deref());
    let name = name.map(|name| format!(" {name}")).unwrap_or_default();
    let args = subtask.iter().flat_map(|subtask| subtask.args.iter());
    let args = args.filter(|entry| matches!(Entry::from(*entry), Entry::Argument(_)));
    let args: String = args.map(|arg| format!(" {}", quoted(OsStr::from_bytes(arg)))).collect();
    let args = if args.is_empty() { args } else { format!("; its arguments:{args}") };
    format!("  subtask {id}{name}: {how}{args}")
}
