//! Runs the merge in its own thread, and applies its outcome to the job.

use super::{Backend, Results, Run, Verdict};
use crate::run::merge::{Failed, Merge, MergeEnd, parts, sheet};
use crate::run::ui::reporter::{FollowerRole, Front, Notice};
use dc_merge::Part;
use dc_model::{SubtaskId, exit};
use dcsched_core::job::JobPhase;

/// Limit on the subtasks named in one message.
const REFUSED_SHOWN_MAX: usize = 10;

impl<B: Backend> Run<B> {
    /// Merges these parts, or all, into all targets.
    pub(super) fn start_merge(&mut self, only: Option<Vec<Part>>) {
        let files_max = self.backend.files_max();
        let front = self.backend.front();
        let (record, entries) = (&front.record, &front.job.durable().entries);
        let (is_whole, parts) = (only.is_none(), only.unwrap_or_else(|| parts(record, entries)));
        let (job, sheet, targets) = (record.uuid, sheet(record, entries), record.options.merges.clone());
        let (blocks, around) = (record.of_first_program(), front.around_command(&self.hello, files_max));
        let (leash, mailbox) = (front.leash.clone(), front.mailbox.clone());
        // Another merge may follow one that has refused or lost results.
        let may_repeat = front.view.partial || front.job.names_nodes();
        let domain = if may_repeat { self.domain.clone() } else { self.domain.take() };
        let results = self.backend.results(&parts);
        let merge = move |dir| {
            Merge { dir, job, parts, sheet, targets, domain, blocks, around, leash, is_whole }.judge()
        };
        let told = mailbox.clone();
        let work = move || {
            let end = match results {
                Results::In(dir) => merge(dir),
                Results::Fetched(fetch) => fetch().map_or_else(|end| end, |spool| merge(spool.dir().clone())),
            };
            told.push(Notice::Merged(end));
        };
        if let Err(error) = std::thread::Builder::new().name("merge".to_owned()).spawn(work) {
            mailbox.push(Notice::Merged(Failed::own("start a thread", &error).into()));
        }
    }

    pub(super) fn on_merged(&mut self, end: MergeEnd) {
        let recomputes = self.backend.recomputes_results();
        let front = self.backend.front();
        front.on_merge_ended();
        let verdict = match end {
            // The job keeps waiting for a dcrun that can merge it.
            MergeEnd::Ended(Err(failed), _) if is_watchers_own(front, &failed) => {
                let status =
                    if crate::run::ui::console::is_stdout_gone() { exit::BROKEN_PIPE } else { failed.status };
                front.leaves_with.get_or_insert(status);
                return front.tell_merged(&Err(failed));
            }
            MergeEnd::Ended(result, refused) => {
                front.tell_merged(&result);
                if refused.is_empty() {
                    Verdict::Merged(result.map_or_else(|failed| failed.status, |_| exit::OK))
                } else {
                    front.say(refused_text(&refused, self.is_resumable));
                    Verdict::Refused(refused)
                }
            }
            MergeEnd::Lost(subtasks, why) if !recomputes => {
                front.say(format!("cannot merge: {} lost: {why}", results_are(subtasks.len())));
                Verdict::Refused(subtasks)
            }
            MergeEnd::Lost(subtasks, why) => {
                let all = if front.job.spec().is_gang() { "; all ranks run again" } else { "" };
                front.say_if_not_quiet(format!(
                    "{} lost and computed again: {why}{all}",
                    results_are(subtasks.len())
                ));
                Verdict::Lost(subtasks)
            }
        };
        self.backend.on_merged(verdict);
    }
}

/// Whether a watcher's merge has failed for a reason of its own, such as a closed pipe or a full disk.
fn is_watchers_own(front: &Front, failed: &Failed) -> bool {
    let is_local = failed.is_local || failed.status == exit::BROKEN_PIPE;
    front.role == FollowerRole::Watcher
        && front.job.durable().phase == JobPhase::Merging
        && (is_local || crate::run::ui::console::is_stdout_gone())
}

pub(super) fn results_are(count: usize) -> String {
    if count == 1 { "1 result is".to_owned() } else { format!("{count} results are") }
}

/// The message about results that a merge refuses.
fn refused_text(subtasks: &[SubtaskId], is_resumable: bool) -> String {
    let shown: Vec<String> = subtasks.iter().take(REFUSED_SHOWN_MAX).map(SubtaskId::to_string).collect();
    let more = subtasks.len() - shown.len();
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    let plural = if subtasks.len() > 1 { "s" } else { "" };
    let advice = match is_resumable {
        true => "will be computed again: fix the kernel, then resume, with --force if its file has changed",
        false => "cannot be merged: fix the kernel, then run the job again",
    };
    format!("the result{plural} of subtask{plural} {}{more} {advice}", shown.join(", "))
}
