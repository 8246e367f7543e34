//! Nodes that an operator has set down: they are drained, and their jobs fare as after the loss of a node, but get their
//! grace period.

use crate::cluster::Tables;
use crate::cluster::allocations::allocation;
use crate::cluster::preemption::stop_notes;
use crate::cluster::preemption::victims;
use crate::cluster::request::Request;
use crate::cluster::{ClusterAction, JobId, JobKind, NodeId};
use dc_job::job::JobEvent;
use dc_model::cluster::control::ControlRecord;
use dc_model::{StopReason, SubtaskId};

pub(crate) fn set_node_down(tables: &Tables, node: NodeId, reason: String) -> Vec<Request> {
    let mut requests = Vec::new();
    requests.push(Request::DrainNode { node, reason });
    if tables.durable.nodes.contains_key(&node) && !tables.durable.control.down.contains(&node) {
        requests.push(Request::RecordControl(ControlRecord::NodeDown { node }));
    }
    requests
}

/// Stops what a job runs on nodes that are down, also if a node has reported it only after a restart of the scheduler.
pub(super) fn stop_job_on_down_nodes(
    tables: &mut Tables,
    id: JobId,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    if tables.jobs().is_being_stopped(id) || tables.jobs.unreconciled.contains(&id) {
        return requests;
    }
    let mut subtasks = Vec::new();
    for (target, nodes) in victims::possible_victims_of_job(tables, id) {
        let Some(node) = nodes.intersection(&tables.durable.control.down).next().copied() else {
            continue;
        };
        match target.subtask {
            Some(subtask) => subtasks.push(subtask),
            None => {
                requests.extend(stop_job_of_down_node(tables, id, node));
            }
        }
    }
    requests.extend(stop_subtasks_of_down_node(tables, id, subtasks, out));
    requests
}

fn stop_job_of_down_node(tables: &mut Tables, id: JobId, node: NodeId) -> Vec<Request> {
    let mut requests = Vec::new();
    if outlives_node(tables, id, node) {
        requests.extend(stop_steps_on_down_node(tables, id, node));
        return requests;
    }
    let is_interactive = tables.jobs().kind(id) == Some(JobKind::Interactive);
    if !is_interactive && !tables.jobs().is_rerun_forbidden(id) {
        requests.push(Request::RequeueJob(id));
        return requests;
    }
    tables.jobs.live.entry(id).and_modify(|live| live.faults_mut().is_node_down = true);
    let why =
        format!("an operator has set {} down, and the job cannot run again", tables.nodes().node_name(node));
    requests.push(Request::StopJob { job: id, reason: StopReason::Error, why });
    requests
}

/// Whether a job is a script with `--no-kill` that runs on a node which is not down.
fn outlives_node(tables: &Tables, id: JobId, node: NodeId) -> bool {
    let script =
        tables.jobs().get(id).filter(|view| view.resource_request().no_kill).and_then(|view| view.job());
    let host = script.and_then(|job| job.running(SubtaskId(0))).map(|running| running.placement.node);
    host.is_some_and(|host| !tables.durable.control.down.contains(&host))
        && tables.jobs().allocation_cpus(id).is_some_and(|held| held.contains_key(&node))
        && tables.jobs().decoded_kind(id) != Some(JobKind::Array)
}

/// Takes a down node from a script as soon as its steps there have ended, before the next step can get it.
pub(super) fn drop_down_nodes_of_scripts(tables: &mut Tables, out: &mut Vec<ClusterAction>) {
    let down =
        tables.durable.control.down.iter().filter_map(|node| Some((*node, tables.nodes.live.get(node)?)));
    let held: Vec<_> = down.flat_map(|(node, live)| live.jobs.iter().map(move |id| (*id, node))).collect();
    for (id, node) in held {
        if outlives_node(tables, id, node) && !tables.jobs().is_being_stopped(id) {
            allocation::request_replacement_node(tables, id, node, out);
        }
    }
}

fn stop_steps_on_down_node(tables: &mut Tables, id: JobId, node: NodeId) -> Vec<Request> {
    let mut requests = Vec::new();
    for step in tables.allocations().jobs_in(id).collect::<Vec<_>>() {
        let is_there = tables.jobs.live.get(&step).is_some_and(|live| live.node_shares.cores_on(node) > 0);
        if is_there && !tables.jobs().is_being_stopped(step) {
            let why = format!("an operator has set {} down", tables.nodes().node_name(node));
            requests.push(Request::StopJob { job: step, reason: StopReason::Error, why });
        }
    }
    requests
}

fn stop_subtasks_of_down_node(
    tables: &mut Tables,
    id: JobId,
    mut subtasks: Vec<SubtaskId>,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    let Some(job) = tables.jobs().get(id).and_then(|view| view.job()) else { return requests };
    subtasks.retain(|it| {
        job.can_requeue(*it) && job.running(*it).is_some_and(|run| !job.is_requeued(*it, run.attempt))
    });
    if subtasks.is_empty() {
        return requests;
    }
    if tables.jobs().is_rerun_forbidden(id) {
        requests.extend(stop_notes::cancel_tasks(tables, id, subtasks, out));
    } else {
        requests.push(Request::step(id, [JobEvent::Requeue { subtasks }]));
    }
    requests
}
