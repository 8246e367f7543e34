//! Which ends count as stops. A node reports whether it had signalled an attempt before the attempt ended; if not, the
//! attempt keeps its own status, whatever the scheduler has ordered meanwhile. The exception is a script that has
//! learned of its stop from the scheduler. docs/design/preemption-states.md has the table.

use dc_job::job::{JobPhase, SubtaskPhase};
use dc_model::cluster::{ClusterRecord, StopNote};
use dc_model::{Attempt, JobId, SubtaskId};
use dcsched_state::{ClusterAction, Tables};

/// Journals that any later end of a script's running attempt counts as a stop. `only` limits this to one array
/// task.
pub(crate) fn record_stop_known(
    tables: &mut Tables,
    id: JobId,
    only: Option<SubtaskId>,
    out: &mut Vec<ClusterAction>,
) {
    let Some(view) = tables.job(id) else { return };
    let Some(job) = view.job() else { return };
    if !view.kind().runs_script() {
        return;
    }
    let entries = &job.durable().subtasks;
    let indices = match only {
        Some(subtask) => subtask.index()..subtask.index() + 1,
        None => 0..entries.len(),
    };
    let mut notes = Vec::new();
    for index in indices {
        let Some(entry) = entries.get(index) else { continue };
        let subtask = SubtaskId(index as u32);
        let may_run = entry.phase == SubtaskPhase::Computing || job.is_unreported(subtask, entry.attempt);
        if may_run && !tables.attempt_knows_of_stop(id, subtask, entry.attempt) {
            notes.push(StopNote::Known { subtask, attempt: entry.attempt });
        }
    }
    for note in notes {
        tables.commit_record(ClusterRecord::StopNoted { job: id, note }, out);
    }
}

/// Records that a step of this user was stopped or refused. If its script is being stopped, the script continues
/// without the step's work, and may end before its own signal arrives.
pub(crate) fn record_step_denied(
    tables: &mut Tables,
    uid: u32,
    id: JobId,
    task: Option<u32>,
    out: &mut Vec<ClusterAction>,
) {
    let Some((script, subtask)) = tables.script_of(id, task) else { return };
    let view = tables.view_of(script);
    if view.uid() == uid && tables.is_being_stopped(script) {
        record_stop_known(tables, script, subtask, out);
    }
}

/// Records that a step is denied to its script; call before any job is stopped. A step whose client is gone passes
/// nothing on to its script.
pub(crate) fn on_step_stopping(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let Some(view) = tables.job(id) else { return };
    if view.resource_request().allocation.is_none() {
        return;
    }
    let live = &tables.jobs[id].live;
    let is_abandoned =
        view.subscriber_count() == 0 && live.had_subscriber && !view.resource_request().detached;
    if !is_abandoned && !matches!(view.phase(), JobPhase::Stopping(_) | JobPhase::Ended(_)) {
        record_step_denied(tables, view.uid(), id, None, out);
    }
}

/// Records that a stopped or failed step is denied to its script when a client subscribes to it. The client of an
/// abandoned step may have come back.
pub(crate) fn on_step_subscribed(tables: &mut Tables, id: JobId, out: &mut Vec<ClusterAction>) {
    let view = tables.view_of(id);
    if view.resource_request().allocation.is_none() {
        return;
    }
    if matches!(view.phase(), JobPhase::Stopping(_) | JobPhase::Ended(1..)) {
        record_step_denied(tables, view.uid(), id, None, out);
    }
}

/// Takes a preemption out of the counts if its victim has ended by itself. `of` is `None` if the victim is the
/// whole job.
pub(crate) fn record_ended_before_preemption(
    tables: &mut Tables,
    id: JobId,
    of: Option<(SubtaskId, Attempt)>,
    out: &mut Vec<ClusterAction>,
) {
    let Some(view) = tables.job(id) else { return };
    if view.preemptions().is_preemption_open(of) {
        let note = StopNote::EndedFirst { subtask: of.map(|(subtask, _)| subtask) };
        tables.commit_record(ClusterRecord::StopNoted { job: id, note }, out);
    }
}
