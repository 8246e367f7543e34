//! Mappers whose output is lost with their node while reducers still need it. docs/design/job-states.md has the table.
//!
//! A mapper's result is the checksum of its output. Reducers divide the keys by the output of all mappers, so they all
//! begin again unless a repeated mapper is known to give the same.

use crate::job::event::JobAction;
use crate::job::{Job, JobPhase, SubtaskPhase};
use dc_model::{Attempt, Record, ResultMeta, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};

const SIGKILL: u8 = 9;

#[derive(Clone, Default, Debug)]
pub(crate) struct LostOutputs {
    earlier_results: BTreeMap<SubtaskId, ResultMeta>,
    /// The attempts of reducers that were told to stop. They do not count, even if they succeed first.
    void_attempts: BTreeSet<(SubtaskId, Attempt)>,
}

pub(crate) fn is_void(job: &Job, subtask: SubtaskId, attempt: Attempt) -> bool {
    matches!(&job.lost_outputs, Some(lost) if lost.void_attempts.contains(&(subtask, attempt)))
}

/// Handles the report of a reducer, which lists itself and the mappers whose output it cannot get.
pub(crate) fn on_reported(job: &mut Job, subtasks: &[SubtaskId], out: &mut Vec<JobAction>) {
    let Some(first_reducer) = job.spec.options.second_stage else { return };
    let is_running_reducer =
        |subtask: &SubtaskId| subtask.0 >= first_reducer && job.live.running(*subtask).is_some();
    if job.durable.phase != JobPhase::Running || !subtasks.iter().any(is_running_reducer) {
        return;
    }
    for &subtask in subtasks {
        if subtask.0 >= first_reducer {
            stop_reducer(job, subtask, out);
        } else if let Some(result) = discard(job, subtask, out) {
            job.lost_outputs.get_or_insert_default().earlier_results.insert(subtask, result);
        }
    }
    job.recount_subtasks();
}

/// Comes before the record of a subtask's success, so that no crash keeps both its output and the reducers of another.
pub(crate) fn before_success(
    job: &mut Job,
    subtask: SubtaskId,
    result: Option<ResultMeta>,
    out: &mut Vec<JobAction>,
) {
    let Some(first_reducer) = job.spec.options.second_stage else { return };
    if subtask.0 >= first_reducer || job.durable.subtasks[subtask.index()].attempt <= Attempt(1) {
        return;
    }
    let earlier = job.lost_outputs.as_mut().and_then(|lost| lost.earlier_results.remove(&subtask));
    if earlier.is_some() && earlier == result {
        return;
    }
    for reducer in (first_reducer..job.durable.subtasks.len() as u32).map(SubtaskId) {
        stop_reducer(job, reducer, out);
        discard(job, reducer, out);
    }
    job.recount_subtasks();
}

/// Whether a success has to be given up: a job that is stopping cannot discard the results of its reducers.
pub(crate) fn is_too_late(job: &Job, subtask: SubtaskId) -> bool {
    let Some(first_reducer) = job.spec.options.second_stage else { return false };
    let mut reducers = job.durable.subtasks.iter().skip(first_reducer as usize);
    job.durable.phase != JobPhase::Running
        && subtask.0 < first_reducer
        && reducers.any(|reducer| reducer.attempt > Attempt(0))
}

fn stop_reducer(job: &mut Job, subtask: SubtaskId, out: &mut Vec<JobAction>) {
    let Some(state) = job.durable.subtasks.get(subtask.index()) else { return };
    let attempt = state.attempt;
    if state.phase == SubtaskPhase::Computing {
        job.lost_outputs.get_or_insert_default().void_attempts.insert((subtask, attempt));
    }
    if let Some(running) = job.live.running(subtask) {
        out.push(JobAction::Stop {
            subtask,
            attempt,
            node_share: running.placement.node_share,
            signal: SIGKILL,
        });
    }
}

/// Queues a subtask again if it is done, and returns the result that it had.
fn discard(job: &mut Job, subtask: SubtaskId, out: &mut Vec<JobAction>) -> Option<ResultMeta> {
    let state = job.durable.subtasks.get(subtask.index())?;
    if job.durable.phase != JobPhase::Running
        || !matches!(state.phase, SubtaskPhase::Computed | SubtaskPhase::Merging)
    {
        return None;
    }
    let result = state.result.as_deref().copied();
    job.commit_record(Record::ResultLost { subtask, attempt: state.attempt }, out);
    job.live.enqueue(&job.spec, subtask);
    result
}
