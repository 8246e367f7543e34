//! Runs the merge in its own thread, and applies its outcome to the job.

use super::{Backend, MergeVerdict, ResultLocation, RunLoop};
use crate::merge::{MergeFailure, MergeOutcome, ResultMerger, merge_parts_of_job, table_for_job};
use crate::ui::reporter::{AttachRole, Reporter, ReporterMessage};
use dc_job::job::JobPhase;
use dc_merge::MergePart;
use dc_model::job::MergeTarget;
use dc_model::{SubtaskId, exit};

/// Maximum number of subtasks named in the message about results that the merge has refused.
const REFUSED_SUBTASKS_SHOWN_MAX: usize = 10;

impl<B: Backend> RunLoop<B> {
    /// Starts a thread that merges results into all of the job's merge targets: the results in `only`, or else all.
    pub(super) fn start_merge(&mut self, only: Option<Vec<MergePart>>) {
        let targets = self.backend.reporter().record.options.merges.clone();
        self.start_merge_into(targets, only);
    }

    /// Without targets, this only saves the results of a sweep.
    pub(super) fn start_merge_into(&mut self, targets: Vec<MergeTarget>, only: Option<Vec<MergePart>>) {
        let files_max = self.backend.open_file_limits();
        let reporter = self.backend.reporter();
        let record = &reporter.record;
        let entries = &reporter.job.durable().subtasks;
        let is_complete = only.is_none();
        let mut parts = only.unwrap_or_else(|| merge_parts_of_job(record, entries));
        // Mappers before reducers have no results.
        parts.retain(|part| part.subtask.0 >= record.options.second_stage.unwrap_or(0));
        let job = record.uuid;
        let sheet = table_for_job(record, entries);
        let sweep = crate::rerun_store::SweepResults::of_job(record, entries);
        let blocks = record.first_program_subtask_count();
        let command_context = reporter.merge_command_context(&self.hello, files_max);
        let stopper = reporter.merge_stopper.clone();
        let mailbox = reporter.mailbox.clone();
        // Another merge may follow one that has refused or lost results.
        let may_repeat = reporter.run_options.partial || reporter.job.should_name_nodes();
        let domain = if may_repeat { self.domain.clone() } else { self.domain.take() };
        let results = self.backend.locate_results(&parts);
        let merge = move |dir| {
            ResultMerger {
                dir,
                job,
                parts,
                sheet,
                targets,
                domain,
                blocks,
                command_context,
                stopper,
                is_complete,
                sweep,
            }
            .run_and_diagnose()
        };
        let thread_mailbox = mailbox.clone();
        let work = move || {
            let end = match results {
                ResultLocation::InJobDirectory(dir) => merge(dir),
                ResultLocation::Fetched(fetch) => match fetch() {
                    Ok(spool) => merge(spool.dir().clone()),
                    Err(end) => end,
                },
            };
            thread_mailbox.push(ReporterMessage::Merged(end));
        };
        if let Err(error) = std::thread::Builder::new().name("merge".to_owned()).spawn(work) {
            mailbox
                .push(ReporterMessage::Merged(MergeFailure::from_io_error("start a thread", &error).into()));
        }
    }

    pub(super) fn on_merged(&mut self, mut end: MergeOutcome) {
        let reporter = self.backend.reporter();
        reporter.on_merge_ended();
        // The verdict ends the job, and starts those that wait for its state.
        if matches!(&end, MergeOutcome::Ended(Ok(_), refused) if refused.is_empty())
            && reporter.job.durable().phase == JobPhase::Merging
            && let Err(error) = crate::arrays::commit_state(&reporter.record)
        {
            end = MergeFailure::local(error.to_string()).into();
        }
        let verdict = match end {
            // The job keeps waiting for a dcrun that can merge it.
            MergeOutcome::Ended(Err(failed), _) if is_watcher_local_failure(reporter, &failed) => {
                let status =
                    if crate::console::is_stdout_closed() { exit::BROKEN_PIPE } else { failed.status };
                reporter.detach_status.get_or_insert(status);
                return reporter.report_merged(&Err(failed));
            }
            MergeOutcome::Ended(result, refused) => {
                reporter.report_merged(&result);
                if refused.is_empty() {
                    match result {
                        Ok(_) => MergeVerdict::Merged(exit::OK),
                        Err(failure) => MergeVerdict::Merged(failure.status),
                    }
                } else {
                    reporter.print(refused_results_message(&refused, self.is_resumable));
                    MergeVerdict::Refused(refused)
                }
            }
            MergeOutcome::Lost(subtasks, why) => {
                let all = if reporter.job.spec().is_gang() { "; all ranks run again" } else { "" };
                reporter.print_unless_quiet(format!(
                    "{} lost and computed again: {why}{all}",
                    result_count_phrase(subtasks.len())
                ));
                MergeVerdict::Lost(subtasks)
            }
        };
        self.backend.on_merged(verdict);
    }
}

/// Whether the merge has failed in a dcrun that only watches the job, for a reason local to that dcrun, such as a
/// closed pipe or a full disk.
fn is_watcher_local_failure(reporter: &Reporter, failed: &MergeFailure) -> bool {
    let is_local = failed.is_local || failed.status == exit::BROKEN_PIPE;
    reporter.role == AttachRole::Watcher
        && reporter.job.durable().phase == JobPhase::Merging
        && (is_local || crate::console::is_stdout_closed())
}

pub(super) fn result_count_phrase(count: usize) -> String {
    if count == 1 { "1 result is".to_owned() } else { format!("{count} results are") }
}

/// Formats the message about subtask results that the merge has refused.
fn refused_results_message(subtasks: &[SubtaskId], is_resumable: bool) -> String {
    let shown: Vec<String> =
        subtasks.iter().take(REFUSED_SUBTASKS_SHOWN_MAX).map(SubtaskId::to_string).collect();
    let more = subtasks.len() - shown.len();
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let plural = if subtasks.len() > 1 { "s" } else { "" };
    let advice = match is_resumable {
        true => "will be computed again: fix the program, then resume, with --force if its file has changed",
        false => "cannot be merged: fix the program, then run the job again",
    };
    format!("the result{plural} of subtask{plural} {}{more} {advice}", shown.join(", "))
}
