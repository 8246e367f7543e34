//! Builds the rows of job and subtask listings from the core's views and the daemon's own data.

use super::listing::JobListing;
use crate::daemon::clock;
use crate::daemon::net::caller::Caller;
use crate::daemon::node_names::node_name;
use crate::daemon::nodes::silence::describe_silence;
use crate::daemon::text::truncate_text;
use dc_job::job::{JobPhase, SubtaskPhase};
use dc_model::SubtaskId;
use dc_model::cluster::query::privacy::Listed;
use dc_model::cluster::{JobRow, JobState, SubtaskRow};
use dcsched_core::cluster::{Cluster, JobId, JobView, NodeId};

fn ns_to_ms(ns: u64) -> u64 {
    ns / 1_000_000
}

pub(crate) fn job_state(view: &JobView<'_>) -> JobState {
    let merges_partially =
        view.waits_for_merge() && matches!(view.job(), Some(job) if job.spec().merges_after_failure());
    match view.phase() {
        JobPhase::New => JobState::Waiting,
        JobPhase::Running | JobPhase::Stopping(_) if merges_partially => JobState::Merging,
        JobPhase::Running if view.suspended_since().is_some() => JobState::Suspended,
        JobPhase::Running if view.cores_and_nodes().0 > 0 => JobState::Running,
        JobPhase::Running => JobState::Waiting,
        JobPhase::Stopping(_) => JobState::Stopping,
        JobPhase::Merging | JobPhase::Merged => JobState::Merging,
        JobPhase::Ended(status) => JobState::Ended(view.end_state(status)),
    }
}

/// The state that listings show. A job is stopping until its end is on disk, because it has no status before.
pub(crate) fn listed_state(core: &Cluster, view: &JobView<'_>) -> JobState {
    match job_state(view) {
        JobState::Running if are_all_tasks_suspended(core, view) => JobState::Suspended,
        JobState::Ended(_) if view.status().is_none() => JobState::Stopping,
        state => state,
    }
}

/// Whether an array has tasks with processes, and an operator has suspended each of them.
fn are_all_tasks_suspended(core: &Cluster, view: &JobView<'_>) -> bool {
    let Some(job) = view.job() else { return false };
    let suspended = core.tables().suspended_tasks(view.id);
    if suspended.is_empty() {
        return false;
    }
    let started = job.durable().subtasks.iter().filter(|task| task.phase == SubtaskPhase::Computing);
    started.count() == suspended.len()
}

/// Remaining time at the rate so far, in ms; `None` before anything is done.
fn extrapolate_remaining_ms(ran_ms: u64, done: u64, left: u64) -> Option<u64> {
    let left_ms = (u128::from(ran_ms) * u128::from(left)).checked_div(u128::from(done))?;
    Some(u64::try_from(left_ms).unwrap_or(u64::MAX))
}

/// Whether a job that a node will merge has a finished subtask without a result. No dcrun is there to say so.
fn lacks_first_result(view: &JobView<'_>) -> bool {
    const SEARCHED_SUBTASKS_MAX: usize = 1000;
    let Some(job) = view.job() else { return false };
    let options = &job.spec().options;
    // Mappers have no results, and the ranks of an MPI job end together.
    if options.merge_command.is_empty() || options.second_stage.is_some() || options.mpi.is_some() {
        return false;
    }
    for (state, need) in job.durable().subtasks.iter().zip(&job.spec().needs).take(SEARCHED_SUBTASKS_MAX) {
        if need.cells > 0 && state.phase == SubtaskPhase::Computed {
            return state.result.is_none();
        }
    }
    false
}

impl JobListing<'_> {
    /// Builds a job's row for a listing. Its reason for waiting is looked up only if `with_reason` is set.
    pub(super) fn job_row(&self, caller: Caller, id: JobId, with_reason: bool) -> Option<JobRow> {
        let view = self.core.tables().job(id)?;
        let audience = caller.audience(view.uid());
        let silence = describe_silence(self.silences, &view);
        let reason = match view.status() {
            Some(_) => truncate_text(&self.job_cache.failure_reason(self.core, id, audience)),
            None if !silence.is_empty() => silence,
            None if with_reason && lacks_first_result(&view) => {
                "the merge will fail: a subtask has left no result; see dc-merging(7)".to_owned()
            }
            None if with_reason => {
                truncate_text(&self.core.status().shown_to(audience).pending_reason_text(id))
            }
            None => String::new(),
        };
        let job = view.job();
        let is_array = self.job_cache.is_array(id);
        let (mut cores, mut nodes) = view.cores_and_nodes();
        let tally = self.job_cache.completion(&view);
        let outline = self.job_cache.job_size(id);
        let phase = view.phase();
        let has_ended = matches!(phase, JobPhase::Ended(_));
        let ran_ms = view.first_launch().map(|at| {
            let until = view.run_time_end(clock::now());
            ns_to_ms(until.saturating_sub(at))
        });
        let cells_done = tally.cells_done.saturating_add(self.attempts.job_cells_done(id));
        let left_ms = if cores == 0 || has_ended {
            None
        } else {
            let left = tally.cells.saturating_sub(cells_done);
            let learned = job.and_then(|job| job.cost_model().predict_ns(left));
            learned
                .map(|ns| ns_to_ms(ns / u64::from(cores)))
                .or_else(|| extrapolate_remaining_ms(ran_ms?, cells_done, left))
        };
        let held: Vec<u32> = self.core.tables().allocation_cores(id).map(|(_, cores)| cores).collect();
        if !held.is_empty() {
            cores = held.iter().sum();
            nodes = held.len() as u32;
        }
        let row = JobRow {
            id: id.0,
            uuid: view.uuid(),
            name: truncate_text(self.job_cache.name(view.id)),
            uid: view.uid(),
            state: listed_state(self.core, &view),
            reason,
            status: view.status(),
            ranks: match view.resource_request().ranks_max {
                Some(throttle) if is_array => throttle,
                _ => outline.ranks,
            },
            cores,
            nodes,
            requested: view.resource_request().cores_and_nodes(is_array),
            subtasks: self.job_cache.subtask_count(&view),
            subtasks_done: tally.done,
            cells: tally.cells,
            cells_done,
            ran_ms,
            left_ms,
        };
        Some(row.shown_to(audience))
    }

    /// The row of one subtask of a job that has not started.
    pub(super) fn pending_subtask_row(&self, id: JobId, subtask: SubtaskId) -> Option<SubtaskRow> {
        let described = self.job_cache.decoded_job(self.core, id)?;
        let cells = described.record.subtasks.get(subtask)?.cells;
        Some(SubtaskRow {
            subtask,
            state: SubtaskPhase::Waiting.display_name().to_owned(),
            cells,
            cells_done: 0,
            attempt: dc_model::Attempt(0),
            rank: None,
            node: String::new(),
            ran_ms: None,
            left_ms: None,
        })
    }

    /// The rows of an ended job's subtasks. The job's state is decoded once for all of them.
    pub(super) fn ended_subtask_rows(
        &self,
        view: &JobView<'_>,
        subtasks: impl Iterator<Item = SubtaskId>,
    ) -> Option<Vec<SubtaskRow>> {
        let durable = view.archived()?.decode().ok()?;
        let mut record = dc_spool::job::decode(&view.record()).ok()?;
        durable.apply_splits_to(&mut record);
        let row = |subtask: SubtaskId| {
            let entry = durable.subtasks.get(subtask.index())?;
            let cells = record.subtasks.get(subtask)?.cells;
            let is_done = matches!(
                entry.phase,
                SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed
            );
            let phase = match entry.phase {
                SubtaskPhase::Computed if record.options.merges.is_empty() => SubtaskPhase::Completed,
                phase => phase,
            };
            Some(SubtaskRow {
                subtask,
                state: phase.display_name().to_owned(),
                cells,
                cells_done: if is_done { cells } else { 0 },
                attempt: entry.attempt,
                rank: None,
                node: if entry.node == 0 { String::new() } else { node_name(self.core, NodeId(entry.node)) },
                ran_ms: None,
                left_ms: None,
            })
        };
        Some(subtasks.filter_map(row).collect())
    }

    /// The row of one subtask of a job that has started and not ended.
    pub(super) fn subtask_row(&self, view: &JobView<'_>, subtask: SubtaskId) -> Option<SubtaskRow> {
        let id = view.id;
        let job = view.job()?;
        let entry = job.durable().subtasks.get(subtask.index())?;
        let need = job.spec().needs.get(subtask.index())?;
        let running = job.running(subtask).filter(|running| running.predecessor.is_none());
        let is_done =
            matches!(entry.phase, SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed);
        let node = if entry.node == 0 { String::new() } else { node_name(self.core, NodeId(entry.node)) };
        // Only the ledger knows the launches from before a restart.
        let journalled = self.ledger.running_attempt(id, subtask).map(|attempt| attempt.since);
        let started = running.and(self.attempts.start_time(id, subtask).or(journalled));
        let ran_ms = started.map(|started| ns_to_ms(clock::now().saturating_sub(started)));
        let reported_cells =
            running.and_then(|running| self.attempts.cells_done(id, subtask, running.attempt));
        let left = need.cells.saturating_sub(reported_cells.unwrap_or(0));
        let predicted = job.cost_model().predict_ns(left / u64::from(need.cores.max(1))).map(ns_to_ms);
        let left_ms = ran_ms.and_then(|ran| match reported_cells {
            Some(reported_cells) => predicted.or_else(|| extrapolate_remaining_ms(ran, reported_cells, left)),
            None => predicted.map(|whole| whole.saturating_sub(ran)),
        });
        Some(SubtaskRow {
            subtask,
            state: job.display_state(subtask).to_owned(),
            cells: need.cells,
            cells_done: if is_done { need.cells } else { reported_cells.unwrap_or(0) },
            attempt: entry.attempt,
            rank: running.map(|running| running.rank),
            node,
            ran_ms,
            left_ms,
        })
    }
}
