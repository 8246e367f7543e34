//! The checks of a submitted step against its script.

use crate::cluster::planning::submission::JobSubmission;
use dc_job::job::{JobPhase, JobSpec};
use dc_model::cluster::{ResourceRequest, RunId, StepRequest};
use dc_model::{CpuBind, CpuSet, JobId, NodeId};
use dcsched_fit::StepDemand;
use dcsched_state::Tables;
use std::collections::BTreeSet;
use std::sync::Arc;

const SCRIPT_IS_OVER: &str = "Job/step already completing or completed";
pub(crate) const NODE_CONFIG_UNAVAILABLE: &str = "Requested node configuration is not available";

/// Returns the script or task of a well-formed step, and a copy of the step's request.
fn valid_step(spec: &JobSpec, request: &ResourceRequest) -> Option<(RunId, StepRequest)> {
    let ranks = spec.options.ranks;
    let is_step = spec.options.is_step
        && spec.may_span_nodes()
        && spec.needs.len() == ranks as usize
        && (1..=ranks).contains(&request.nodes.nodes_min)
        && request.shape.is_none()
        && request.own_allocation.is_none();
    if !is_step {
        return None;
    }
    if let Some(layout) = &request.step_layout
        && !layout.is_valid_for(ranks, request.nodes.nodes_min)
    {
        return None;
    }
    let step = request.step.as_deref()?;
    Some((RunId::new(request.allocation?, step.task), step.clone()))
}

/// Whether the submission of a step of srun or dcrun has to wait. After a restart only the script's node can tell
/// whether the run that submits it still exists.
#[must_use]
pub fn must_step_wait(tables: &Tables, request: &ResourceRequest) -> bool {
    let Some(script) = request.allocation else { return false };
    if let Some(step) = &request.step
        && (!tables.journal.has_disk_space() || tables.is_script_unreported(script, step.task))
    {
        return true;
    }
    tables.is_script_unreported(script, request.array_task)
}

/// Refuses a job submitted by an array task that is not running, because nothing would end that job.
pub(crate) fn check_parent_task(tables: &Tables, request: &ResourceRequest) -> Result<(), String> {
    let Some(array) = request.allocation else { return Ok(()) };
    match request.array_task {
        Some(index) if tables.placement_of(array, Some(index)).is_none() => {
            Err(format!("task {array}_{index} does not run: submit the job from a running task"))
        }
        None if tables.has_task_allocations(array) => {
            Err("only a running task of an array can submit a job into it".to_owned())
        }
        _ => Ok(()),
    }
}

/// Admits a submitted step and gives it its number. Refuses a step that would not fit into its script's cores even
/// if all were free.
pub(crate) fn admit_step(tables: &Tables, job: &mut JobSubmission) -> Result<(), String> {
    let spec = job.decoded.spec();
    let request = &mut *job.resource_request;
    let Some((run, mut step)) = valid_step(spec, request) else {
        return Err("it is not a valid step of a script".to_owned());
    };
    let script = match tables.job(run.job) {
        Some(script) if script.uid() == job.uid && script.phase() == JobPhase::Running => script,
        _ => return Err(SCRIPT_IS_OVER.to_owned()),
    };
    let placement = match tables.placement_of(run.job, run.task) {
        Some(placement) if !tables.is_being_requeued(run.job) => placement,
        _ => return Err(SCRIPT_IS_OVER.to_owned()),
    };
    step.number = tables.steps.next_number(run);
    if tables.uses_allocations(run.job) {
        step.cpus = CpuSet::default();
        step.devices = Vec::new();
    } else {
        step.cpus = placement.cpus.clone();
        step.devices = placement.devices.clone();
    }
    request.no_kill &= script.resource_request().no_kill;
    let own_nodes = tables.nodes_of_script(run.job, run.task, NodeId(placement.node));
    let own_names: BTreeSet<&str> = own_nodes.iter().map(|own| tables.node_name(own.node)).collect();
    let is_own = |name: &String| own_names.contains(name.as_str());
    let has_lost_node = matches!(tables.allocation_for_run(run), Some(held) if held.has_lost_node());
    // The script's variables still name a lost node. `place_step` decides if the step can do without it.
    let names_lost_node = has_lost_node && !request.nodes.only.iter().all(is_own);
    if !names_lost_node {
        request.nodes.only.retain(is_own);
    }
    let idle: Vec<_> = tables.idle_script_pools(run.job, request, &step).collect();
    if let CpuBind::Fixed(masks) = spec.bind() {
        for (_, pool) in &idle {
            let cpus = pool.cpus_of(&pool.pick_free_cores(pool.free_count()));
            if masks.iter().any(|mask| mask.intersection(&cpus) != *mask) {
                return Err("CPU binding outside of job step allocation".to_owned());
            }
        }
    }
    if !names_lost_node && !StepDemand::as_requested(spec, request, &step).fits(&idle) {
        return Err(NODE_CONFIG_UNAVAILABLE.to_owned());
    }
    request.step = Some(Arc::new(step));
    Ok(())
}

/// Checks that the allocation exists, belongs to this user and is not being freed. A script that awaits its rerun
/// accepts no job either: a late job of its last run would run beside the next.
pub(crate) fn check_allocation_accepts_jobs(tables: &Tables, id: JobId, uid: u32) -> Result<(), String> {
    let accepts_jobs = match tables.durable.allocations.get(&id) {
        Some(allocation) if allocation.uid != uid => {
            return Err(format!(
                "allocation {id} is another user's: unset DC_ALLOCATION to submit a job of its own"
            ));
        }
        Some(allocation) => {
            // After a crash of the scheduler, a rerun may have started without a record of its launch.
            let is_between_runs = tables.awaits_rerun(id) && !tables.has_active_attempts(id);
            !allocation.is_freed && !tables.is_being_requeued(id) && !is_between_runs
        }
        None => {
            matches!(tables.job(id), Some(array) if array.uid() == uid) && tables.has_task_allocations(id)
        }
    };
    if !accepts_jobs {
        return Err(format!(
            "there is no allocation {id} any more: its script has ended; unset DC_ALLOCATION to submit a job of its own"
        ));
    }
    Ok(())
}
