//! Which ends count as stops. A node reports whether it had signalled an attempt before the attempt ended; if not, the
//! attempt keeps its own status, whatever the scheduler has ordered meanwhile. The exception is a script that has
//! learned of its stop from the scheduler. docs/design/preemption-states.md has the table.

use crate::cluster::Cluster;
use crate::cluster::{ClusterAction, JobId, Tables};
use dc_job::job::{JobEvent, JobPhase, SubtaskPhase};
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, StopNote};
use dc_model::stored::StoredFormat;
use dc_model::{Attempt, SubtaskId, layouts};
use std::collections::BTreeMap;

/// Which of a job's attempts have learned from the scheduler that they are being stopped, and which were cancelled.
/// Durable; an entry is void once its attempt has ended.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub(crate) struct AttemptStopNotes {
    known: BTreeMap<SubtaskId, Attempt>,
    cancelled: BTreeMap<SubtaskId, Attempt>,
}

layouts! { StoredFormat; struct AttemptStopNotes { known, cancelled } }

impl AttemptStopNotes {
    pub const NONE: Self = Self { known: BTreeMap::new(), cancelled: BTreeMap::new() };

    pub fn mark_stop_known(&mut self, subtask: SubtaskId, attempt: Attempt) {
        self.known.insert(subtask, attempt);
    }

    pub fn mark_cancelled(&mut self, subtask: SubtaskId, attempt: Attempt) {
        self.cancelled.insert(subtask, attempt);
    }

    pub fn forget(&mut self, subtask: SubtaskId) {
        self.known.remove(&subtask);
        self.cancelled.remove(&subtask);
    }

    pub fn is_stop_known(&self, subtask: SubtaskId, attempt: Attempt) -> bool {
        self.known.get(&subtask) == Some(&attempt)
    }

    pub fn is_cancelled(&self, subtask: SubtaskId) -> bool {
        self.cancelled.contains_key(&subtask)
    }

    pub fn cancelled_subtasks(&self) -> Vec<SubtaskId> {
        self.cancelled.keys().copied().collect()
    }
}

impl Tables {
    pub(crate) fn attempt_knows_of_stop(&self, id: JobId, subtask: SubtaskId, attempt: Attempt) -> bool {
        let Some(entry) = self.jobs.get(id) else { return false };
        entry.incidents().stops.is_stop_known(subtask, attempt)
    }

    /// Returns the script that a job runs in, or the job itself if it is a script. For an array, also the subtask of
    /// the task where that is known.
    #[must_use]
    pub fn script_of(&self, id: JobId, task: Option<u32>) -> Option<(JobId, Option<SubtaskId>)> {
        let request = self.job(id)?.resource_request();
        let task = match &request.step {
            Some(step) => step.task,
            None => request.array_task.or(task),
        };
        let script = self.job(request.allocation.unwrap_or(id))?;
        if !script.kind().runs_script() {
            return None;
        }
        let mut subtask = None;
        if let Some(array) = &script.job()?.spec().options.array
            && let Some(index) = task
        {
            subtask = array.subtask(index);
        }
        Some((script.id, subtask))
    }
}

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
    let Some(view) = tables.job(id) else { return };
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

impl Cluster {
    /// Cancels tasks of an array. For running tasks only the request is journalled: their nodes report whether the
    /// signal came in time.
    pub(crate) fn cancel_tasks(
        &mut self,
        now: Tick,
        id: JobId,
        subtasks: Vec<SubtaskId>,
        out: &mut Vec<ClusterAction>,
    ) {
        let mut notes = Vec::new();
        if let Some(view) = self.tables.job(id)
            && let Some(job) = view.job()
            && view.phase() == JobPhase::Running
        {
            for &subtask in &subtasks {
                if let Some(entry) = job.durable().subtasks.get(subtask.index())
                    && entry.phase == SubtaskPhase::Computing
                {
                    notes.push(StopNote::Cancelled { subtask, attempt: entry.attempt });
                }
            }
        }
        for note in notes {
            self.tables.commit_record(ClusterRecord::StopNoted { job: id, note }, out);
        }
        self.step_job(now, id, JobEvent::Cancel { subtasks }, out);
    }
}
