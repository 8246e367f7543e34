//! Tells the [`SilenceJudge`] what the cluster knows of a job, and returns its orders for the starters.

use crate::daemon::clock;
use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::node_names::node_name;
use dc_job::silence::{JobPart, PartOrder, PartStacks, SilenceJudge, WatchedUnit, look_interval_ms};
use dc_model::JobUuid;
use dc_model::wire::FromStarter;
use dcsched_core::cluster::{Cluster, JobView, NodeId};
use std::collections::BTreeMap;

/// How often a job's starters look for signs of life; 0 for a job that may be idle by its nature.
pub(crate) fn look_interval_of(core: &Cluster, view: &JobView<'_>) -> u32 {
    let Some(job) = view.job() else { return 0 };
    let options = &job.spec().options;
    if view.resource_request().is_interactive() || options.items.is_some() || core.tables().is_gather(view.id)
    {
        return 0;
    }
    let script = script_of(core, view).and_then(|script| script.job());
    let of_script = script.and_then(|script| script.spec().options.failure.stall_s);
    look_interval_ms(options.failure.stall_s.into_iter().chain(of_script).min())
}

/// Describes a running job's unusual silence; empty if it has none.
pub(crate) fn describe_silence(judge: &SilenceJudge, view: &JobView<'_>) -> String {
    match view.job() {
        Some(job) if view.suspended_since().is_none() => {
            judge.describe(view.id.0, |part| part.is_current(job))
        }
        _ => String::new(),
    }
}

fn script_of<'a>(core: &'a Cluster, view: &JobView<'_>) -> Option<JobView<'a>> {
    core.tables().job(view.resource_request().allocation?)
}

/// Whether a step of srun is judged only with its script. mpirun's daemons are such steps, and their ranks may be
/// silent for as long as rank 0 writes.
fn counts_for_script_only(core: &Cluster, view: &JobView<'_>) -> bool {
    let Some(step) = &view.resource_request().step else { return false };
    let is_in_batch_script =
        matches!(script_of(core, view), Some(script) if !script.resource_request().is_interactive());
    step.overlaps || is_in_batch_script
}

/// The running parts of a script's steps, by the index of their array task.
type StepsByTask = BTreeMap<Option<u32>, Vec<JobPart>>;

fn steps_by_task(core: &Cluster, script: &JobView<'_>) -> StepsByTask {
    let mut steps = StepsByTask::new();
    if !script.is_script() {
        return steps;
    }
    for step in core.tables().steps_of(script.id, None).into_iter().filter_map(|id| core.tables().job(id)) {
        if let Some(job) = step.job() {
            steps
                .entry(step.resource_request().parent_task())
                .or_default()
                .extend(JobPart::all(step.id.0, job));
        }
    }
    steps
}

fn unit_led_by(
    core: &Cluster,
    view: &JobView<'_>,
    part: JobPart,
    steps: &StepsByTask,
) -> Option<WatchedUnit> {
    if counts_for_script_only(core, view) {
        return None;
    }
    let job = view.job()?;
    let mut unit = WatchedUnit::led_by(part, job)?;
    unit.is_detached = view.resource_request().detached;
    if view.is_script() {
        unit.is_script = true;
        unit.may_requeue = !view.resource_request().no_requeue;
        let array = job.spec().options.array.as_ref();
        let task = array.zip(part.ranks.subtask).and_then(|(array, subtask)| array.index(subtask));
        unit.add_parts(steps.get(&task).into_iter().flatten().copied());
    }
    Some(unit)
}

/// Gives the judge a starter's `Silences` or `Stacks`, and returns its orders.
pub fn judge_report(
    judge: &mut SilenceJudge,
    core: &Cluster,
    job_cache: &JobCache,
    node: NodeId,
    uuid: JobUuid,
    report: FromStarter,
) -> Vec<PartOrder> {
    let Some(job) = core.tables().job_by_uuid(uuid) else { return Vec::new() };
    let Some(view) = core.tables().job(job).filter(|view| view.ended_at().is_none()) else {
        return Vec::new();
    };
    let now_ms = clock::now() / 1_000_000;
    match report {
        FromStarter::Silences(reports) => {
            let steps = steps_by_task(core, &view);
            let mut orders = Vec::new();
            for report in reports {
                let part = JobPart { job: job.0, ranks: report.ranks, node: node.0 };
                let unit = unit_led_by(core, &view, part, &steps);
                orders.extend(judge.on_report(now_ms, part, report, unit));
            }
            orders
        }
        FromStarter::Stacks { ranks, stacks } => {
            let title = format!("job {job} ({})", job_cache.name(view.id));
            let stacks = PartStacks { title, host: node_name(core, node), stacks };
            judge.on_stacks(now_ms, JobPart { job: job.0, ranks, node: node.0 }, &stacks)
        }
        _ => Vec::new(),
    }
}
