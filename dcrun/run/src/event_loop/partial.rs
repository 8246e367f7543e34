//! `--partial`: merges the available results although subtasks have failed. The journal does not record this merge: a
//! resume runs the failed subtasks again, and merges all results.

use super::merging::result_count_phrase;
use super::{Backend, RunLoop};
use crate::merge::{MergeOutcome, merge_parts_of_job};
use crate::signals::SignalAction;
use crate::ui::reporter::{AttachRole, Reporter};
use crate::ui::show::failure::describe_outcome;
use dc_job::job::{JobPhase, SubtaskPhase};
use dc_merge::MergePart;
use dc_model::args::SubtaskArgEntry;
use dc_model::syntax::shell::quoted;
use dc_model::{StopReason, SubtaskId, exit};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Limit on the missing subtasks that are listed individually.
const LISTED_SUBTASKS_MAX: usize = 100;

impl<B: Backend> RunLoop<B> {
    /// Whether `--partial` was given, a result is missing, and the way the job ended leaves time for a merge.
    pub(super) fn is_partial_merge_due(&mut self, status: u8) -> bool {
        let reporter = self.backend.reporter();
        let leaves_time =
            matches!(reporter.stop_reason, None | Some(StopReason::SubtaskFailed | StopReason::TimeLimit));
        reporter.run_options.partial
            && status != exit::OK
            && leaves_time
            && !partition_by_result(reporter).1.is_empty()
    }

    /// Merges the available results and lists the missing ones. Returns the status of the merge.
    pub(super) fn merge_partial(&mut self) -> u8 {
        let lister = self.backend.list_subtasks_command();
        let reporter = self.backend.reporter();
        let has_attached_to_ended_job =
            reporter.role != AttachRole::Owner && matches!(reporter.job.durable().phase, JobPhase::Ended(_));
        if has_attached_to_ended_job && crate::rerun::check_not_replaced(reporter.record.uuid).is_err() {
            reporter.print("nothing is merged: the job was rerun, and the output of that is newer");
            return exit::DC_ERROR;
        }
        let (mut there, missing) = partition_by_result(reporter);
        let has_kept_rows = reporter.record.options.has_kept_rows;
        let subject = if has_kept_rows { "the kept rows and " } else { "" };
        let computed = there.len() + missing.len();
        reporter.print(format!("{subject}{} of {computed} results can be merged; missing are", there.len()));
        missing
            .iter()
            .take(LISTED_SUBTASKS_MAX)
            .for_each(|part| reporter.print(describe_missing_subtask(reporter, part.subtask)));
        if let Some(more) = missing.len().checked_sub(LISTED_SUBTASKS_MAX).filter(|more| *more > 0) {
            reporter.print(format!("and {more} more: {lister} lists them"));
        }
        while !there.is_empty() || has_kept_rows {
            self.start_merge(Some(there.clone()));
            match self.await_merge() {
                MergeOutcome::Ended(result, _) => {
                    self.backend.reporter().report_merged(&result);
                    return match result {
                        Ok(_) => exit::OK,
                        Err(failure) => failure.status,
                    };
                }
                MergeOutcome::Lost(mut lost, why) => {
                    self.backend
                        .reporter()
                        .print(format!("{} lost, and missing too: {why}", result_count_phrase(lost.len())));
                    lost.sort_unstable();
                    there.retain(|part| lost.binary_search(&part.subtask).is_err());
                }
            }
        }
        self.backend.reporter().print("nothing is merged: an earlier file of that name is left as it is");
        exit::OK
    }

    /// Saves the results of a failed sweep whose nodes are about to go.
    pub(super) fn save_results_of_failed_sweep(&mut self) {
        let reporter = self.backend.reporter();
        if reporter.record.options.rows_file.is_empty() || reporter.record.options.merges.is_empty() {
            return;
        }
        let (there, _) = partition_by_result(reporter);
        self.start_merge_into(Vec::new(), Some(there));
        if let MergeOutcome::Ended(result, _) = self.await_merge() {
            self.backend.reporter().report_merged(&result);
        }
    }

    fn await_merge(&mut self) -> MergeOutcome {
        loop {
            if let Some(end) = self.handle_thread_messages() {
                return end;
            }
            while let Some(signal) = self.signals.next() {
                let reporter = self.backend.reporter();
                match reporter.on_signal(signal) {
                    SignalAction::Interrupt | SignalAction::Terminate(_) | SignalAction::Detach(_) => {
                        reporter.merge_stopper.stop(signal);
                    }
                    SignalAction::KillNow => drop(reporter.merge_stopper.stop(nix::libc::SIGKILL as u8)),
                    SignalAction::PrintStatus
                    | SignalAction::Forward(_)
                    | SignalAction::CheckpointAndTerminate
                    | SignalAction::Suspend
                    | SignalAction::SuspendSelf
                    | SignalAction::Ignore => {}
                }
            }
            // Keep reading the scheduler's updates, which say which nodes are lost.
            self.backend.drain_remaining_output();
            self.wait_for_events();
        }
    }
}

/// Partitions the job's subtasks into those with a committed result and those without.
fn partition_by_result(reporter: &Reporter) -> (Vec<MergePart>, Vec<MergePart>) {
    let entries = &reporter.job.durable().subtasks;
    let is_there = |part: &MergePart| {
        let phase = entries.get(part.subtask.index()).map(|entry| entry.phase);
        part.committed.is_some()
            && matches!(phase, Some(SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed))
    };
    merge_parts_of_job(&reporter.record, entries).into_iter().partition(is_there)
}

/// Describes a subtask without a result: how it ended, and its arguments.
fn describe_missing_subtask(reporter: &Reporter, id: SubtaskId) -> String {
    let entry = reporter.job.durable().subtasks.get(id.index());
    let how = match entry.and_then(|entry| entry.last_outcome) {
        Some(last) if last.is_success() => "left no result".to_owned(),
        Some(last) => describe_outcome(last),
        None => "did not finish".to_owned(),
    };
    let subtask = reporter.record.subtasks.get(id);
    let name = reporter.record.subtasks.label(id);
    let block = subtask.and_then(|it| it.block).filter(|_| reporter.record.options.is_dynamic());
    let name =
        name.map(|name| format!(" {name}")).or(block.map(|it| format!(", block {it}"))).unwrap_or_default();
    let args = subtask.iter().flat_map(|subtask| subtask.args.iter());
    let args = args.filter(|entry| matches!(SubtaskArgEntry::from(*entry), SubtaskArgEntry::Argument(_)));
    let args: String = args.map(|arg| format!(" {}", quoted(OsStr::from_bytes(arg)))).collect();
    let args = if args.is_empty() { args } else { format!("; its arguments:{args}") };
    format!("  subtask {id}{name}: {how}{args}")
}
