//! Requests that hold, release, change or requeue jobs. A request applies to all jobs that it names, or to none.

use crate::daemon::clock;
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::net::authorization::Permission;
use crate::daemon::net::caller::Caller;
use crate::daemon::submit_filter::UpdateAnswers;
use dc_model::SubtaskId;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::{Change, Hold};
use dc_model::format::count_with_noun;
use dc_model::job::Array;
use dcsched_core::cluster::check_change;
use dcsched_core::cluster::{Cluster, JobId, JobView};

const SECOND_NS: u64 = 1_000_000_000;

/// Checks a request, and returns the change for each of its jobs. An error is the text of the refusal.
pub fn check_changes(
    core: &mut Cluster,
    job_cache: &JobCache,
    caller: Caller,
    jobs: &[JobId],
    mut change: Change,
    answers: &UpdateAnswers,
) -> Result<Vec<(JobId, Change)>, String> {
    let others = if jobs.len() > 1 { "; nothing was changed" } else { "" };
    change.task_time_s = None;
    if let Some(size) = &mut change.size {
        size.expected = None;
        change.ticket.get_or_insert_default();
    }
    if let Some(others) = &mut change.others {
        core.tables().resolve_task_numbers(&mut others.after);
    }
    if let Some(begin_ns) = &mut change.begin_ns
        && *begin_ns > 0
    {
        *begin_ns = clock::tick_from_begin_time(*begin_ns);
    }
    let mut changes = Vec::new();
    for &id in jobs {
        let view = caller.authorized_job(core, JobRef::Id(id.0), Permission::Change)?;
        let refusal = |why: String| format!("{why}{}{others}", answers.refusal_suffix(id));
        if !caller.may(Permission::Drain, None) {
            check_needs_no_operator(core, &view, &change).map_err(refusal)?;
        }
        let mut own = answers.amended(id, &change);
        if is_for_rest_of_array(core, id, &own) {
            own.tasks = None;
        }
        // An array's new time limit applies to each task.
        if job_cache.is_array(id)
            && let Some(ns) = own.time_limit_ns.take()
        {
            own.task_time_s = Some(u32::try_from(ns.div_ceil(SECOND_NS)).unwrap_or(u32::MAX));
        }
        check_change(core.tables(), id, &own).map_err(|why| refusal(why.to_string()))?;
        if own.requeue {
            let tasks = requeued_tasks(core, id, &own);
            core.status()
                .check_no_deferred_end(id, tasks.as_deref())
                .map_err(|why| refusal(why.to_string()))?;
        }
        changes.push((id, own));
    }
    if let Err(why) = core.check_transfers(&changes) {
        let suffix = jobs.iter().map(|id| answers.refusal_suffix(*id)).max().unwrap_or_default();
        return Err(format!("{why}{suffix}{others}"));
    }
    Ok(changes)
}

/// Whether a change of settings that tasks share names all tasks of an array that have not ended.
fn is_for_rest_of_array(core: &Cluster, id: JobId, change: &Change) -> bool {
    let Some(tasks) = &change.tasks else { return false };
    let Change { requeue, held, time_limit_ns, ranks_max, .. } = *change;
    let own_settings =
        Change { requeue, held, time_limit_ns, ranks_max, tasks: Some(tasks.clone()), ..Change::default() };
    if *change == own_settings {
        return false;
    }
    let named = core.tables().unfinished_tasks(id, Some(tasks));
    !named.is_empty() && named == core.tables().unfinished_tasks(id, None)
}

/// Refuses a change that only an operator may make.
fn check_needs_no_operator(core: &Cluster, view: &JobView<'_>, change: &Change) -> Result<(), String> {
    let id = view.id;
    if let Some(held) = change.held {
        let concerns_tasks = change.tasks.is_some() || held == Hold::No;
        if concerns_tasks
            && core.tables().task_holds(id, change.tasks.as_ref()).any(|(_, hold)| hold == Hold::ByOperator)
        {
            return Err(format!("a task of job {id} is held by an operator: ask one to release it"));
        }
        if view.resource_request().waits.held == Hold::ByOperator {
            return Err(format!("job {id} is held by an operator: ask one to release it"));
        }
    }
    if change.priority.is_some() {
        return Err("only an operator may change a job's priority".to_owned());
    }
    if matches!(change.nice, Some(nice) if nice < 0) {
        return Err("only an operator may set a negative nice value".to_owned());
    }
    if let Some(new_ns) = change.time_limit_ns
        && let Some(old_ns) = shortest_running_time_limit(core, view, change.tasks.as_ref())
        && (new_ns == 0 || new_ns > old_ns)
    {
        return Err(format!("job {id} runs already: only an operator may raise its time limit"));
    }
    Ok(())
}

/// The time limit of a job that runs, or the shortest of those of the named `tasks` that run.
fn shortest_running_time_limit(core: &Cluster, view: &JobView<'_>, tasks: Option<&Array>) -> Option<u64> {
    if !core.tables().is_job_running(view.id) {
        return None;
    }
    let options = view.job().map(|job| &job.spec().options);
    let Some(array) = options.and_then(|options| options.array.as_ref()) else { return view.time_limit_ns() };
    let running = core.tables().running_tasks(view.id, tasks.unwrap_or(array));
    let limits_s = running.into_iter().map(|subtask| core.tables().task_limit_s(view.id, subtask));
    let shortest_s = limits_s.filter(|seconds| *seconds > 0).min()?;
    Some(u64::from(shortest_s) * SECOND_NS)
}

/// The running tasks that a change requeues; `None` unless it requeues named tasks.
pub fn requeued_tasks(core: &Cluster, id: JobId, change: &Change) -> Option<Vec<SubtaskId>> {
    match &change.tasks {
        Some(tasks) if change.requeue => Some(core.tables().running_tasks(id, tasks)),
        _ => None,
    }
}

/// The line of the reply for a change that is about to be made.
pub fn describe_change(
    core: &Cluster,
    id: JobId,
    change: &Change,
    requeued_tasks: Option<&[SubtaskId]>,
) -> String {
    let ended = if change.requeue { core.tables().ended_runs(id, change.tasks.as_ref()).len() } else { 0 };
    if ended > 0 && change.tasks.is_none() {
        return format!("job {id} is requeued");
    } else if ended > 0 {
        let count = ended + requeued_tasks.unwrap_or_default().len();
        let verb = if count == 1 { "is" } else { "are" };
        return format!("{} of job {id} {verb} requeued", count_with_noun(count as u64, "task", "tasks"));
    }
    match requeued_tasks.unwrap_or_default().len() {
        0 if change.requeue => return format!("job {id} is being stopped and requeued"),
        0 => {}
        1 => return format!("1 task of job {id} is being stopped and requeued"),
        count => return format!("{count} tasks of job {id} are being stopped and requeued"),
    }
    let Some(held) = change.held else { return format!("job {id} is changed") };
    let subject = match &change.tasks {
        Some(_) if change.ranks_max.is_some() => format!("job {id}"),
        Some(tasks) if tasks.count() == 1 => format!("job {id}_{}", tasks.indices().next().unwrap_or(0)),
        Some(_) => format!("each named task of job {id}"),
        None => format!("job {id}"),
    };
    if held != Hold::No {
        return format!("{subject} is held");
    }
    let was_free = matches!(core.tables().job(id), Some(view) if view.resource_request().waits.held == Hold::No)
        && core.tables().task_holds(id, change.tasks.as_ref()).next().is_none();
    if was_free {
        format!("{subject} was not held: see dcctl explain {id}")
    } else {
        format!("{subject} is released")
    }
}
