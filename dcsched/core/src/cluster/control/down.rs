//! Nodes that an operator has set down: they are drained, and their jobs fare as after the loss of a node, but get their
//! grace period.

use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_job::job::JobEvent;
use dc_model::cluster::control::ControlRecord;
use dc_model::{StopReason, SubtaskId, Tick};

impl Cluster {
    pub(super) fn set_node_down(
        &mut self,
        now: Tick,
        node: NodeId,
        reason: String,
        out: &mut Vec<ClusterAction>,
    ) {
        self.on_drain(now, node, true, reason, out);
        if self.durable.nodes.contains_key(&node) && !self.durable.control.down.contains(&node) {
            self.record_control(ControlRecord::NodeDown { node }, out);
        }
    }

    /// Also finds the work that a node reports after a restart of the scheduler.
    pub(super) fn stop_jobs_on_down_nodes(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        for id in self.jobs_on(self.durable.control.down.iter()) {
            if self.is_being_stopped(id) || self.unreconciled_jobs.contains(&id) {
                continue;
            }
            let mut subtasks = Vec::new();
            for ((_, subtask), nodes) in self.possible_victims_of_job(id) {
                let Some(node) = nodes.intersection(&self.durable.control.down).next().copied() else {
                    continue;
                };
                match subtask {
                    Some(subtask) => subtasks.push(subtask),
                    None => self.stop_job_of_down_node(now, id, node, out),
                }
            }
            self.stop_subtasks_of_down_node(now, id, subtasks, out);
        }
    }

    fn stop_job_of_down_node(&mut self, now: Tick, id: JobId, node: NodeId, out: &mut Vec<ClusterAction>) {
        if self.outlives_node(id, node) {
            return self.stop_steps_on_down_node(now, id, node, out);
        }
        let is_interactive = self.job(id).is_some_and(|view| view.resource_request().is_interactive());
        if !is_interactive && !self.is_rerun_forbidden(id) {
            return self.requeue_victim(now, id, out);
        }
        self.jobs.entry(id).and_modify(|live| live.faults_mut().is_node_down = true);
        let why = format!("an operator has set {} down, and the job cannot run again", self.node_name(node));
        self.stop_job(now, id, StopReason::Error, why, out);
    }

    /// Whether a job is a script with `--no-kill` that runs on a node which is not down.
    fn outlives_node(&self, id: JobId, node: NodeId) -> bool {
        let script = self.job(id).filter(|view| view.resource_request().no_kill).and_then(|view| view.job());
        let host = script.and_then(|job| job.running(SubtaskId(0))).map(|running| running.placement.node);
        host.is_some_and(|host| !self.durable.control.down.contains(&host))
            && self.allocation_cpus(id).is_some_and(|held| held.contains_key(&node))
            && !self.is_array(id)
    }

    /// Takes a down node from a script as soon as its steps there have ended, before the next step can get it.
    pub(super) fn drop_down_nodes_of_scripts(&mut self, out: &mut Vec<ClusterAction>) {
        let down = self.durable.control.down.iter().filter_map(|node| Some((*node, self.nodes.get(node)?)));
        let held: Vec<_> =
            down.flat_map(|(node, live)| live.jobs.iter().map(move |id| (*id, node))).collect();
        for (id, node) in held {
            if self.outlives_node(id, node) && !self.is_being_stopped(id) {
                self.request_replacement_node(id, node, out);
            }
        }
    }

    fn stop_steps_on_down_node(&mut self, now: Tick, id: JobId, node: NodeId, out: &mut Vec<ClusterAction>) {
        for step in self.allocations.get(&id).map(|held| held.jobs.clone()).unwrap_or_default() {
            let is_there = self.jobs.get(&step).is_some_and(|live| live.node_shares.cores_on(node) > 0);
            if is_there && !self.is_being_stopped(step) {
                let why = format!("an operator has set {} down", self.node_name(node));
                self.stop_job(now, step, StopReason::Error, why, out);
            }
        }
    }

    fn stop_subtasks_of_down_node(
        &mut self,
        now: Tick,
        id: JobId,
        mut subtasks: Vec<SubtaskId>,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(job) = self.job(id).and_then(|view| view.job()) else { return };
        subtasks.retain(|it| {
            job.can_requeue(*it) && job.running(*it).is_some_and(|run| !job.is_requeued(*it, run.attempt))
        });
        if subtasks.is_empty() {
            return;
        }
        if self.is_rerun_forbidden(id) {
            self.cancel_tasks(now, id, subtasks, out);
        } else {
            self.step_job(now, id, JobEvent::Requeue { subtasks }, out);
        }
    }
}
