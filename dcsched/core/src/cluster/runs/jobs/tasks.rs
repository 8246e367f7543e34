//! Suspends single tasks of an array, and lets them go on.

use super::suspend;
use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::priority::fair_share::ChargedLoad;
use crate::cluster::planning::refusal::Refusal;
use dc_job::job::JobPhase;
use dc_model::cluster::control::TaskChange;
use dc_model::cluster::{ResourceRequest, Target};
use dc_model::job::Array;
use dc_model::{JobId, Record, SubtaskId, Tick};
use dcsched_policy::UsageRates;
use dcsched_state::{ClusterAction, Tables, change_tasks};

/// Whether a job runs in a task that is suspended by itself. Such a job may have been submitted since, as by
/// `srun --jobid`.
pub(crate) fn is_in_suspended_task(tables: &Tables, request: &ResourceRequest) -> bool {
    if let Some(script) = request.allocation
        && let Some(index) = request.parent_task()
        && let Some(array) = tables.decoded_array(script)
        && let Some(subtask) = array.subtask(index)
    {
        return tables.task_suspended_since(script, subtask).is_some();
    }
    false
}

/// Checks that tasks can be suspended, or continued. Returns those of them that run or are suspended.
pub fn check_task_suspension(tables: &Tables, id: JobId, tasks: &Array) -> Result<Vec<SubtaskId>, Refusal> {
    let Some(view) = tables.job(id) else { return Err(format!("there is no job {id}").into()) };
    if view.status().is_some() {
        return Err(format!("job {id} has ended").into());
    }
    if view.phase() != JobPhase::New && tables.is_being_stopped(id) {
        return Err(format!("job {id} is ending").into());
    }
    if view.resource_request().own_allocation.is_some() {
        return Err(format!("job {id} has one allocation: name all of it, as {id}").into());
    }
    let mut running = tables.running_tasks(id, tasks);
    // A task that was suspended in its prolog waits for cores again after a restart of a daemon.
    let mut suspended = tables.suspended_tasks(id);
    let unfinished = if suspended.is_empty() { Vec::new() } else { tables.unfinished_tasks(id, Some(tasks)) };
    suspended.retain(|subtask| unfinished.binary_search(subtask).is_ok());
    running.extend(suspended);
    running.sort_unstable();
    running.dedup();
    if running.is_empty() {
        return Err(format!("no such task of job {id} runs: dcqueue -s {id} lists them").into());
    }
    Ok(running)
}

/// Ends what a task has for one attempt, if this record ends the attempt.
pub(crate) fn on_task_record(tables: &mut Tables, id: JobId, record: &Record, out: &mut Vec<ClusterAction>) {
    if let Record::Done { subtask, .. }
    | Record::AttemptFailed { subtask, .. }
    | Record::GivenUp { subtask, .. } = *record
        && tables.durable.tasks.run(id, subtask).is_some()
    {
        change_tasks(tables, id, vec![subtask], TaskChange::RunEnded, out);
    }
}

/// Journals that a suspended task continues, and refunds its pause. The time for which its whole array was suspended
/// is credited to the array.
pub(crate) fn continue_task(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    subtask: SubtaskId,
    out: &mut Vec<ClusterAction>,
) {
    let Some(since) = tables.task_suspended_since(id, subtask) else { return };
    let until = tables.durable.control.suspended_since(id, None).unwrap_or(now);
    change_tasks(tables, id, vec![subtask], TaskChange::Continued { ns: until.saturating_sub(since) }, out);
    let meter = tables.job_meter(id);
    let Some(held) = meter.of_subtask(subtask) else { return };
    let rates = UsageRates::new(held, meter.weights, tables.queue_index.policy());
    Effects::new(tables, out).refund_usage(id, ChargedLoad { cores: held.cores, rates }, since..until);
}

impl Cluster {
    pub(crate) fn on_suspend_tasks(
        &mut self,
        now: Tick,
        id: JobId,
        tasks: &Array,
        is_suspended: bool,
        out: &mut Vec<ClusterAction>,
    ) {
        let Ok(named) = check_task_suspension(&self.tables, id, tasks) else { return };
        match (is_suspended, self.tables.is_suspended(id)) {
            (true, true) => {}
            (true, false) => self.suspend_tasks(now, id, named, out),
            (false, false) => {
                for subtask in named {
                    self.end_suspension(now, Target::subtask(id, subtask), out);
                }
            }
            (false, true) => self.continue_tasks_of_suspended_array(now, id, &named, out),
        }
    }

    /// Continues these tasks, which are sorted. The others stay suspended, each by itself.
    pub(crate) fn continue_tasks_of_suspended_array(
        &mut self,
        now: Tick,
        id: JobId,
        named: &[SubtaskId],
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(array) = self.tables.decoded_array(id) else { return };
        let mut others = self.tables.running_tasks(id, array);
        others.retain(|subtask| named.binary_search(subtask).is_err());
        self.on_suspend(now, id, false, out);
        self.suspend_tasks(now, id, others, out);
    }

    /// Suspends running tasks, and the steps and other jobs in them.
    pub(crate) fn suspend_tasks(
        &mut self,
        now: Tick,
        id: JobId,
        mut subtasks: Vec<SubtaskId>,
        out: &mut Vec<ClusterAction>,
    ) {
        subtasks.retain(|subtask| self.tables.task_suspended_since(id, *subtask).is_none());
        let mut inner = Vec::new();
        for &subtask in &subtasks {
            inner.extend(self.tables.jobs_inside(Target::subtask(id, subtask)));
        }
        change_tasks(&mut self.tables, id, subtasks, TaskChange::Suspended { since: now }, out);
        inner.retain(|job| !self.tables.is_being_stopped(*job));
        for &job in &inner {
            suspend::suspend_job(&mut self.tables, now, job, out);
        }
        for job in inner {
            self.refresh_job_rules(now, job, out);
        }
    }
}
