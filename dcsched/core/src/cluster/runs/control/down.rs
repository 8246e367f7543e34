//! Nodes that an operator has set down: they are drained, and their jobs fare as after the loss of a node, but get their
//! grace period.

use crate::cluster::Cluster;
use crate::cluster::planning::preemption::victims;
use crate::cluster::runs::jobs::{allocation, replacement};
use dc_job::job::JobEvent;
use dc_model::cluster::{ClusterRecord, JobKind, Target};
use dc_model::{JobId, NodeId, StopReason, SubtaskId, Tick};
use dcsched_state::{ClusterAction, Tables};
use std::collections::BTreeSet;

pub(crate) fn has_jobs_on_down_nodes(tables: &Tables) -> bool {
    for node in &tables.durable.control.down {
        if let Some(live) = tables.nodes.live(*node)
            && !live.jobs.is_empty()
        {
            return true;
        }
    }
    false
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
pub(crate) fn drop_down_nodes_of_scripts(tables: &mut Tables, out: &mut Vec<ClusterAction>) {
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

impl Cluster {
    /// Stops what a job runs on nodes that are down, also if a node has reported it only after a restart of the scheduler.
    pub(crate) fn stop_job_on_down_nodes(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        if self.tables.is_being_stopped(id) || self.tables.jobs.is_unreconciled(id) {
            return;
        }
        let mut subtasks = Vec::new();
        for (target, nodes) in victims::possible_victims_of_job(&self.tables, id) {
            let Some(node) = nodes.intersection(&self.tables.durable.control.down).next().copied() else {
                continue;
            };
            match target.subtask {
                _ if outlives_node(&self.tables, target, node) => {
                    self.stop_steps_on_down_node(now, target, node, out)
                }
                Some(subtask) => subtasks.push((subtask, node)),
                None => self.stop_job_of_down_node(now, id, node, out),
            }
        }
        self.stop_subtasks_of_down_node(now, id, subtasks, out);
    }

    fn stop_job_of_down_node(&mut self, now: Tick, id: JobId, node: NodeId, out: &mut Vec<ClusterAction>) {
        let is_interactive = self.tables.job_kind(id) == Some(JobKind::Interactive);
        if !is_interactive && !self.tables.is_rerun_forbidden(id) {
            return self.requeue_job(now, id, out);
        }
        let live = &mut self.tables.jobs[id].live;
        live.faults_mut().is_node_down = true;
        let why =
            format!("an operator has set {} down, and the job cannot run again", self.tables.node_name(node));
        self.stop_job(now, id, StopReason::Error, why, out);
    }

    fn stop_steps_on_down_node(
        &mut self,
        now: Tick,
        target: Target,
        node: NodeId,
        out: &mut Vec<ClusterAction>,
    ) {
        let steps: BTreeSet<JobId> = self.tables.jobs_inside(target).into_iter().collect();
        for step in steps {
            if self.tables.cores_on(step, node) > 0 && !self.tables.is_being_stopped(step) {
                let why = format!("an operator has set {} down", self.tables.node_name(node));
                self.stop_job(now, step, StopReason::Error, why, out);
            }
        }
    }

    /// Each subtask comes with its node that is down.
    fn stop_subtasks_of_down_node(
        &mut self,
        now: Tick,
        id: JobId,
        subtasks: Vec<(SubtaskId, NodeId)>,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(job) = self.tables.decoded_job(id) else { return };
        let mut victims = Vec::new();
        for (subtask, node) in subtasks {
            if let Some(running) = job.running(subtask)
                && job.can_requeue(subtask)
                && !job.is_requeued(subtask, running.attempt)
                && !self.tables.has_lost_step(id, subtask, running.attempt)
            {
                victims.push((subtask, running.attempt, node));
            }
        }
        if victims.is_empty() {
            return;
        }
        if self.tables.is_rerun_forbidden(id) && self.tables.is_script(id) {
            // A task that has lost a node is stopped, and ends as node-failed.
            for (subtask, attempt, node) in victims {
                self.tables.commit_record(ClusterRecord::StepLost { job: id, subtask, attempt, node }, out);
            }
            return self.stop_interrupted_runs(now, id, out);
        }
        let subtasks = victims.into_iter().map(|(subtask, ..)| subtask).collect();
        if self.tables.is_rerun_forbidden(id) {
            self.cancel_tasks(now, id, subtasks, out)
        } else {
            self.step_job(now, id, JobEvent::Requeue { subtasks }, out)
        }
    }
}
