//! Explanations of a preemption, for both the preempting job and its victims.

use super::claims::{PreemptionState, VictimStage};
use super::unsaved_work;
use dc_model::cluster::Target;
use dc_model::cluster::query::detail::PREEMPTING_REASON_PREFIX;
use dc_model::{JobId, TimeSpec};
use dcsched_policy::display_duration;
use dcsched_state::Tables;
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
        let mut jobs = BTreeSet::new();
        let mut last_grace_end = None;
        for (key, victim) in self.victims() {
            if !victim.nodes.iter().any(|node| claim.claimed.contains_key(node)) {
                continue;
            }
            jobs.insert(key.job);
            if victim.stage == VictimStage::Checkpointing {
                last_grace_end = last_grace_end.max(Some(victim.grace_end));
            }
        }
        let what = match last_grace_end {
            Some(end) => {
                let left = display_duration(end.saturating_sub(tables.queue_index.now()));
                format!("to save, for {left} at most")
            }
            None => "to stop".to_owned(),
        };
        Some(format!("{PREEMPTING_REASON_PREFIX}{}: waits for the work there {what}", format_job_list(&jobs)))
    }

    /// Describes past, current and possible preemptions of a job, in several lines.
    pub(crate) fn explain_preemption(&self, tables: &Tables, id: JobId) -> String {
        let view = tables.view_of(id);
        let mut lines = Vec::new();
        lines.extend(self.victims_text(id, &[VictimStage::Checkpointing], "asked to save"));
        lines.extend(self.victims_text(id, &[VictimStage::Stopping, VictimStage::Killing], "being stopped"));
        let (cores, _) = view.cores_and_nodes();
        if cores > 0 {
            lines.extend(self.preemption_wait_text(tables, id));
        }
        if tables.is_barred_from_preempting(id) && view.ended_at().is_none() {
            lines.push("it has failed to start after a preemption, and preempts nothing more".to_owned());
        }
        let past = view.preemptions();
        if past.count > 0 {
            let times =
                if past.count == 1 { "once,".to_owned() } else { format!("{} times, last", past.count) };
            let by = past.by;
            let ago = display_duration(tables.queue_index.now().saturating_sub(past.at));
            let lost = core_time_in_whole_seconds(past.lost_ms);
            lines.push(format!("it was preempted {times} by job {by}, {ago} ago; unsaved core time: {lost}"));
        }
        lines.extend(possible_preemption_text(tables, id));
        lines.into_iter().map(|line| line + "\n").collect()
    }

    /// Says which parts of a job are in these stages of a preemption, and for which jobs.
    fn victims_text(&self, id: JobId, stages: &[VictimStage], what: &str) -> Option<String> {
        let mut keys = Vec::new();
        let mut preemptors = BTreeSet::new();
        for (key, victim) in self.victims().range(Target::all_of(id)) {
            if stages.contains(&victim.stage)
                && let Some(by) = victim.preemptor()
            {
                keys.push(key);
                preemptors.insert(by);
            }
        }
        let who = match keys[..] {
            [] => return None,
            [Target { subtask: None, .. }] => "it is".to_owned(),
            [_] => "one of its subtasks is".to_owned(),
            _ => format!("{} of its subtasks are", keys.len()),
        };
        Some(format!("{who} {what}, to make room for {}", format_job_list(&preemptors)))
    }
}

fn core_time_in_whole_seconds(ms: u64) -> TimeSpec {
    TimeSpec { ms: ms / 1000 * 1000 }
}

/// Says which queues and QOS may preempt a running job, and what it would lose.
fn possible_preemption_text(tables: &Tables, id: JobId) -> Option<String> {
    let index = &tables.queue_index;
    let subqueue = index.subqueue_of(id)?;
    let mut queues = Vec::new();
    for queue in &index.policy().queues {
        if queue.preempts.contains(&subqueue.queue) {
            queues.push(queue.name.as_str());
        }
    }
    let mut preemptors = Vec::new();
    if !queues.is_empty() {
        preemptors.push(format!("queue {}", queues.join(" or ")));
    }
    for qos in &index.policy().qos {
        if matches!(subqueue.class.qos, Some(own) if qos.preempts.contains(&own)) {
            preemptors.push(format!("QOS {}", qos.name));
        }
    }
    if preemptors.is_empty() || !index.jobs_with_cores().contains(&id) {
        return None;
    }
    let steps = tables.running_steps(Target::whole(id));
    let is_asking =
        |id: &JobId| unsaved_work::checkpoint_progress(tables, Target::whole(*id)).polls_for_checkpoints;
    let saves = if tables.is_rerun_forbidden(id) {
        "it would not run again (--no-requeue)"
    } else if tables.protects_files(id) {
        "it would not run again if it has written files (--restarts)"
    } else if steps.iter().any(|step| !tables.continues_from_checkpoints(*step)) {
        "some of its steps would begin anew"
    } else if is_asking(&id) || !steps.is_empty() && steps.iter().all(is_asking) {
        "it saves on request"
    } else {
        "it is not known to save on request"
    };
    let unsaved_ms = unsaved_work::unsaved_core_ms(tables, Target::whole(id), u64::MAX);
    let unsaved = core_time_in_whole_seconds(unsaved_ms);
    Some(format!("{} may preempt it: {saves}; unsaved core time: {unsaved}", preemptors.join(" or ")))
}
