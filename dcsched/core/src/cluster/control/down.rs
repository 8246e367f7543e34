//! Nodes that an operator has set down: they are drained, and their jobs fare as after the loss of a node, but get their
//! grace period.

use crate::cluster::allocations::{allocation, replacement};
use crate::cluster::jobs::step_failure;
use crate::cluster::preemption::{stop_notes, victims};
use crate::cluster::request::Request;
use crate::cluster::{ClusterAction, JobId, JobKind, NodeId, Tables, Target};
use dc_job::job::JobEvent;
use dc_model::cluster::ClusterRecord;
use dc_model::cluster::control::ControlRecord;
use dc_model::{StopReason, SubtaskId};
use std::collections::BTreeSet;

pub(crate) fn set_node_down(tables: &Tables, node: NodeId, reason: String) -> Vec<Request> {
    let mut requests = vec![Request::DrainNode { node, reason }];
    if tables.durable.nodes.contains_key(&node) && !tables.durable.control.down.contains(&node) {
        requests.push(Request::RecordControl(ControlRecord::NodeDown { node }));
    }
    requests
}

pub(super) fn has_jobs_on_down_nodes(tables: &Tables) -> bool {
    for node in &tables.durable.control.down {
        if let Some(live) = tables.nodes.live(*node)
            && !live.jobs.is_empty()
        {
            return true;
        }
    }
    false
}

/// Stops what a job runs on nodes that are down, also if a node has reported it only after a restart of the scheduler.
pub(super) fn stop_job_on_down_nodes(
    tables: &mut Tables,
    id: JobId,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    if tables.is_being_stopped(id) || tables.jobs.is_unreconciled(id) {
        return requests;
    }
    let mut subtasks = Vec::new();
    for (target, nodes) in victims::possible_victims_of_job(tables, id) {
        let Some(node) = nodes.intersection(&tables.durable.control.down).next().copied() else {
            continue;
        };
        match target.subtask {
            _ if outlives_node(tables, target, node) => {
                requests.extend(stop_steps_on_down_node(tables, target, node))
            }
            Some(subtask) => subtasks.push((subtask, node)),
            None => requests.push(stop_job_of_down_node(tables, id, node)),
        }
    }
    requests.extend(stop_subtasks_of_down_node(tables, id, subtasks, out));
    requests
}

fn stop_job_of_down_node(tables: &mut Tables, id: JobId, node: NodeId) -> Request {
    let is_interactive = tables.job_kind(id) == Some(JobKind::Interactive);
    if !is_interactive && !tables.is_rerun_forbidden(id) {
        return Request::RequeueJob(id);
    }
    let live = &mut tables.jobs[id].live;
    live.faults_mut().is_node_down = true;
    let why = format!("an operator has set {} down, and the job cannot run again", tables.node_name(node));
    Request::StopJob { job: id, reason: StopReason::Error, why }
}

/// Whether this is a script or task with `--no-kill` that runs on a node which is not down.
fn outlives_node(tables: &Tables, target: Target, node: NodeId) -> bool {
    let id = target.job;
    let Some(view) = tables.job(id) else { return false };
    if !view.resource_request().no_kill {
        return false;
    }
    let Some(job) = view.job() else { return false };
    let Some(script) = job.running(target.subtask.unwrap_or(SubtaskId(0))) else { return false };
    if tables.durable.control.down.contains(&NodeId(script.placement.node)) {
        return false;
    }
    if let Some(subtask) = target.subtask {
        return tables.allocation_for_subtask(id, subtask).is_some();
    }
    tables.allocation_cpus(id).is_some_and(|held| held.contains_key(&node))
}

/// Takes a down node from a script or task as soon as its steps there have ended, before the next step can get it.
pub(super) fn drop_down_nodes_of_scripts(tables: &mut Tables, out: &mut Vec<ClusterAction>) {
    let mut held = Vec::new();
    for &node in &tables.durable.control.down {
        let Some(live) = tables.nodes.live(node) else { continue };
        for &id in &live.jobs {
            for allocation in tables.allocation_for_job(id) {
                if allocation.holding(node).is_some() {
                    held.extend(allocation.target().map(|target| (target, node)));
                }
            }
        }
    }
    for (target, node) in held {
        if !outlives_node(tables, target, node) || tables.is_being_stopped(target.job) {
            continue;
        }
        match target.subtask {
            Some(subtask) => replacement::give_up_node(tables, target.job, subtask, node),
            None => allocation::request_replacement_node(tables, target.job, node, out),
        }
    }
}

fn stop_steps_on_down_node(tables: &Tables, target: Target, node: NodeId) -> Vec<Request> {
    let mut requests = Vec::new();
    let steps: BTreeSet<JobId> = tables.jobs_inside(target).into_iter().collect();
    for step in steps {
        if tables.cores_on(step, node) > 0 && !tables.is_being_stopped(step) {
            let why = format!("an operator has set {} down", tables.node_name(node));
            requests.push(Request::StopJob { job: step, reason: StopReason::Error, why });
        }
    }
    requests
}

/// Each subtask comes with its node that is down.
fn stop_subtasks_of_down_node(
    tables: &mut Tables,
    id: JobId,
    subtasks: Vec<(SubtaskId, NodeId)>,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let Some(job) = tables.decoded_job(id) else { return Vec::new() };
    let mut victims = Vec::new();
    for (subtask, node) in subtasks {
        if let Some(running) = job.running(subtask)
            && job.can_requeue(subtask)
            && !job.is_requeued(subtask, running.attempt)
            && !tables.has_lost_step(id, subtask, running.attempt)
        {
            victims.push((subtask, running.attempt, node));
        }
    }
    if victims.is_empty() {
        return Vec::new();
    }
    if tables.is_rerun_forbidden(id) && tables.is_script(id) {
        // A task that has lost a node is stopped, and ends as node-failed.
        for (subtask, attempt, node) in victims {
            tables.commit_record(ClusterRecord::StepLost { job: id, subtask, attempt, node }, out);
        }
        return step_failure::stop_interrupted_runs(tables, id);
    }
    let subtasks = victims.into_iter().map(|(subtask, ..)| subtask).collect();
    if tables.is_rerun_forbidden(id) {
        stop_notes::cancel_tasks(tables, id, subtasks, out)
    } else {
        vec![Request::step(id, [JobEvent::Requeue { subtasks }])]
    }
}
