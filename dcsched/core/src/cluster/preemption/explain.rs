//! Explanations of a preemption, for both the preempting job and its victims.

use super::claims::VictimStage;
use crate::cluster::JobId;
use crate::cluster::Tables;
use crate::cluster::Target;
use crate::cluster::preemption::claims::PreemptionState;
use crate::cluster::preemption::unsaved_work;
use crate::cluster::query::status::display_duration;
use std::collections::BTreeSet;

/// The most job numbers that one line of a preemption's explanation lists.
const LISTED_JOBS_MAX: usize = 8;

fn format_job_list(jobs: &BTreeSet<JobId>) -> String {
    let ids: Vec<_> = jobs.iter().map(JobId::to_string).collect();
    match ids.len() {
        1 => format!("job {}", ids[0]),
        ..=LISTED_JOBS_MAX => format!("jobs {}", ids.join(" ")),
        count => format!("{count} jobs"),
    }
}

impl PreemptionState {
    /// The pending reason of a preempting job that waits for its victims to checkpoint or stop.
    pub(crate) fn preemption_wait_text(&self, tables: &Tables, id: JobId) -> Option<String> {
        let claim = tables.pass.claim_of(id)?;
        let victims = self.victims().iter();
        let victims = victims.filter(|(_, it)| it.nodes.iter().any(|node| claim.claimed.contains_key(node)));
        let saving = victims
            .clone()
            .filter(|(_, it)| it.stage == VictimStage::Checkpointing)
            .map(|(_, it)| it.grace_end)
            .max();
        let what = saving.map_or("to stop".to_owned(), |end| {
            format!("to save, for {} at most", display_duration(end.saturating_sub(tables.queue_index.now)))
        });
        Some(format!(
            "preempts {}: waits for the work there {what}",
            format_job_list(&victims.map(|(key, _)| key.job).collect())
        ))
    }

    /// Describes past, current and possible preemptions of a job, in several lines.
    pub(crate) fn explain_preemption(&self, tables: &Tables, id: JobId) -> String {
        let Some(view) = tables.jobs().get(id) else { return String::new() };
        let mut text = String::new();
        let victims = self.victims().range(Target::all_of(id));
        for (stages, what) in [
            (&[VictimStage::Checkpointing][..], "asked to save"),
            (&[VictimStage::Stopping, VictimStage::Killing], "being stopped"),
        ] {
            let these: Vec<_> = victims
                .clone()
                .filter(|(_, it)| stages.contains(&it.stage) && it.preemptor().is_some())
                .collect();
            let who = match these[..] {
                [] => continue,
                [(Target { subtask: None, .. }, _)] => "it is".to_owned(),
                [_] => "one of its subtasks is".to_owned(),
                _ => format!("{} of its subtasks are", these.len()),
            };
            text += &format!(
                "{who} {what}, to make room for {}\n",
                format_job_list(&these.iter().filter_map(|(_, it)| it.preemptor()).collect())
            );
        }
        text.extend(
            self.preemption_wait_text(tables, id)
                .filter(|_| view.cores_and_nodes().0 > 0)
                .map(|line| line + "\n"),
        );
        if tables.jobs().is_barred_from_preempting(id) && view.ended_at().is_none() {
            text += "it has failed to start after a preemption, and preempts nothing more\n";
        }
        let (past, now) = (view.preemptions(), tables.queue_index.now);
        if past.count > 0 {
            let times =
                if past.count == 1 { "once,".to_owned() } else { format!("{} times, last", past.count) };
            let (ago, lost) =
                (display_duration(now.saturating_sub(past.at)), core_time_in_whole_seconds(past.lost_ms));
            text += &format!(
                "it was preempted {times} by job {}, {ago} ago; unsaved core time: {lost}\n",
                past.by
            );
        }
        let line =
            tables.queue_index.subqueue_of(id).filter(|_| tables.queue_index.jobs_with_cores.contains(&id));
        let queues = tables
            .queue_index
            .policy
            .queues
            .iter()
            .filter(|it| line.is_some_and(|line| it.preempts.contains(&line.queue)));
        let queues: Vec<_> = queues.map(|it| &*it.name).collect();
        if !queues.is_empty() {
            let steps = tables.allocations().running_steps(id);
            let is_asking = |id: &JobId| {
                unsaved_work::checkpoint_progress(tables, Target::whole(*id)).polls_for_checkpoints
            };
            let saves = if tables.jobs().is_rerun_forbidden(id) {
                "it would not run again (--no-requeue)"
            } else if tables.jobs().protects_files(id) {
                "it would not run again if it has written files (--restarts)"
            } else if steps.iter().any(|step| !tables.jobs().continues_from_checkpoints(*step)) {
                "some of its steps would begin anew"
            } else if is_asking(&id) || !steps.is_empty() && steps.iter().all(is_asking) {
                "it saves on request"
            } else {
                "it is not known to save on request"
            };
            let unsaved = core_time_in_whole_seconds(unsaved_work::unsaved_core_ms(
                tables,
                Target::whole(id),
                u64::MAX,
            ));
            text += &format!(
                "queue {} may preempt it: {saves}; unsaved core time: {unsaved}\n",
                queues.join(" or ")
            );
        }
        text
    }
}

fn core_time_in_whole_seconds(ms: u64) -> dc_model::TimeSpec {
    dc_model::TimeSpec { ms: ms / 1000 * 1000 }
}
