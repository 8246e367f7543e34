//! The checks of a change of one job: hold, release, update and requeue.

use super::admit::policy_hold_reason;
use super::dependency_checks::check_dependencies;
use super::ended_requeue::{check_ended_runs_can_begin, check_requeue_of_ended_job};
use super::resize::{check_size_change, rank_limit, resizes_waiting_tasks};
use super::time_limit::{check_task_time_limit, check_time_limit};
use crate::cluster::planning::refusal::Refusal;
use dc_job::job::JobPhase;
use dc_model::cluster::{Change, JobKind};
use dc_model::job::Array;
use dc_model::{JobId, StopReason};
use dcsched_fit::SECOND_NS;
use dcsched_state::Tables;

/// Whether a batch script is being stopped only because of its time limit. It can still be requeued, as its trap of
/// SIGTERM may do.
pub(crate) fn is_script_at_time_limit(tables: &Tables, id: JobId) -> bool {
    let view = tables.view_of(id);
    let is_cancelled = matches!(tables.jobs.live(id), Some(live) if live.faults().is_cancelled_late);
    view.kind() == JobKind::Script
        && view.phase() == JobPhase::Stopping(StopReason::TimeLimit)
        && !is_cancelled
}

/// Checks that a job can be held, released, updated or requeued as `change` asks.
pub fn check_change(tables: &Tables, id: JobId, change: &Change) -> Result<(), Refusal> {
    let Some(view) = tables.job(id) else {
        return Err(format!("there is no job {id}").into());
    };
    if !tables.is_unfinished(id) {
        let requeue =
            Change { requeue: true, held: change.held, tasks: change.tasks.clone(), ..Change::default() };
        if *change == requeue {
            return Ok(check_requeue_of_ended_job(tables, id, change.tasks.as_ref())?);
        }
        return Err(format!("job {id} has ended, and cannot be changed: submit it again").into());
    }
    let is_late_requeue = change.requeue && is_script_at_time_limit(tables, id);
    if !matches!(view.phase(), JobPhase::New | JobPhase::Running) && !is_late_requeue {
        return Err(format!("job {id} is ending, and cannot be changed any more").into());
    }
    if let Some(ranks_max) = change.ranks_max {
        return check_throttle_change(tables, id, change, ranks_max);
    }
    if let Some(tasks) = &change.tasks {
        return check_task_change(tables, id, change, tasks);
    }
    if change.no_requeue.is_some() && !view.kind().is_batch() {
        return Err(format!("job {id} is no batch script, so that requeue does not apply to it").into());
    }
    if change.size.is_some() {
        check_size_change(tables, id)?;
    }
    let is_running = tables.is_job_running(id);
    if change.top_rank.is_some() && is_running && view.kind() != JobKind::Array {
        return Err(format!("job {id} is running, and only a waiting job can be put on top").into());
    }
    if needs_waiting_job(tables, id, change) && is_running && !change.requeue {
        return Err(format!(
                "job {id} is running, and only a waiting job can be changed in this way: dcctl requeue {id} stops and requeues it"
            ).into());
    }
    if change.requeue && view.kind() == JobKind::Interactive {
        return Err(format!(
            "job {id} belongs to an srun or salloc, which cannot run again: cancel it instead"
        )
        .into());
    }
    if change.requeue && view.kind() == JobKind::Step {
        let script = view.resource_request().allocation.unwrap_or(id);
        return Err(format!(
            "job {id} is a step, which runs again only with its script: requeue job {script}"
        )
        .into());
    }
    if change.requeue && !is_running {
        return Err(format!("job {id} waits already: only a job that runs can be requeued").into());
    }
    let task_time_ns = change.task_time_s.map(|seconds| u64::from(seconds) * SECOND_NS);
    // An operator may extend what runs beyond its queue's maximum. An array that has begun may run nothing.
    let is_idle_array = is_idle_array(tables, id);
    if let Some(limit_ns) = change.time_limit_ns.or(task_time_ns)
        && change.ticket.is_none()
        && (!is_running || is_idle_array || change.requeue)
    {
        check_time_limit(tables, id, limit_ns)?;
    }
    match &change.others {
        Some(others) => Ok(check_dependencies(tables, &others.after, id)?),
        None => Ok(()),
    }
}

fn is_idle_array(tables: &Tables, id: JobId) -> bool {
    let view = tables.view_of(id);
    matches!(view.job(), Some(job) if view.kind() == JobKind::Array && job.is_idle())
}

/// Whether this change can only be made to a job that waits.
fn needs_waiting_job(tables: &Tables, id: JobId, change: &Change) -> bool {
    // A restore from backup holds running jobs of any kind.
    let may_hold = tables.is_script(id) || tables.is_held_back(id);
    if change.held.is_some() && !may_hold {
        return true;
    }
    if change.ticket.is_some()
        && policy_hold_reason(tables, id).is_none()
        && !(change.policy.is_some() && is_idle_array(tables, id))
        && !resizes_waiting_tasks(tables, id, change)
    {
        return true;
    }
    // An array that has begun may lose its dependencies, which frees the tasks that `aftercorr` blocks.
    let frees_tasks = tables.job_kind(id) == Some(JobKind::Array)
        && matches!(&change.others, Some(others) if others.after.is_empty() && !others.is_singleton);
    change.begin_ns.is_some() || change.others.is_some() && !frees_tasks || change.name.is_some()
}

fn check_throttle_change(tables: &Tables, id: JobId, change: &Change, ranks_max: u32) -> Result<(), Refusal> {
    rank_limit(tables, id, ranks_max)?;
    if change.tasks.is_some()
        && let Some(spec) = tables.spec_of(id)
        && spec.options.array.is_some()
    {
        return Err(format!("a throttle is that of the whole array: name it, as {id}").into());
    }
    let alone = Change { ranks_max: Some(ranks_max), tasks: change.tasks.clone(), ..Change::default() };
    if *change != alone {
        return Err("the throttle is changed by itself: give the other settings in a second command"
            .to_owned()
            .into());
    }
    Ok(())
}

fn check_task_change(tables: &Tables, id: JobId, change: &Change, tasks: &Array) -> Result<(), Refusal> {
    let Change { requeue, held, task_time_s, .. } = *change;
    let allowed = Change { requeue, held, task_time_s, tasks: Some(tasks.clone()), ..Change::default() };
    if *change != allowed {
        return Err(format!(
                "the tasks of an array share all settings but their time limits and holds: name the whole array, as {id}"
            ).into());
    }
    if requeue {
        let ended = tables.ended_runs(id, Some(tasks));
        if ended.is_empty() && tables.running_tasks(id, tasks).is_empty() {
            return Err(format!(
                    "no such task of job {id} runs or has ended, and one that is being stopped must end first: dcqueue -s {id} lists them"
                )
                .into());
        }
        check_ended_runs_can_begin(tables, id, &ended)?;
    } else if tables.unfinished_tasks(id, Some(tasks)).is_empty() {
        return Err(format!("no such task of job {id} waits or runs: dcqueue -s {id} lists them").into());
    }
    if let Some(seconds) = task_time_s {
        check_task_time_limit(tables, id, tasks, seconds)?;
    }
    Ok(())
}
