//! Batch scripts whose nodes fail: late ends, reruns, and moves to other nodes. docs/design/cluster-states.md has the table.

use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_job::job::{JobEvent, JobPhase};
use dc_model::cluster::node::HeldAttempt;
use dc_model::cluster::{Change, ClusterRecord};
use dc_model::{Attempt, Outcome, StopReason, SubtaskId, Tick, exit};

impl Cluster {
    pub(crate) fn is_array(&self, id: JobId) -> bool {
        self.job(id).and_then(|view| view.job()).is_some_and(|job| job.spec().options.array.is_some())
    }

    pub(crate) fn is_script(&self, id: JobId) -> bool {
        self.job(id).is_some_and(|view| view.is_script())
    }

    /// Returns the outcome to record for an attempt that has ended without being stopped by dc.
    pub(crate) fn effective_outcome(
        &self,
        id: JobId,
        subtask: dc_model::SubtaskId,
        began: Tick,
        outcome: Outcome,
    ) -> Outcome {
        let incidents = self.durable.jobs.get(&id).map(|it| it.incidents());
        let lacked_memory = incidents.is_some_and(|it| match it.tasks_out_of_memory.is_empty() {
            true => it.has_step_out_of_memory && !self.is_array(id),
            false => {
                let task =
                    self.job(id).and_then(|view| view.job()?.spec().options.array.as_ref()?.index(subtask));
                task.and_then(|task| it.tasks_out_of_memory.get(&task)).is_some_and(|at| *at > began)
            }
        });
        match outcome {
            Outcome::CANCELLED if self.is_array(id) => Outcome::Exited(exit::CANCELLED),
            Outcome::Exited(_) if lacked_memory => Outcome::OutOfMemory,
            outcome => outcome,
        }
    }

    /// Takes back a script's abandoned attempts that a registering node lists as ended, so that their ends count. Not
    /// if a later attempt was launched.
    pub(crate) fn reinstate_attempts(
        &mut self,
        now: Tick,
        node: NodeId,
        id: JobId,
        held: &[HeldAttempt],
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(view) = self.job(id).filter(|view| view.is_script()) else { return };
        let is_latest = |held: &&HeldAttempt| {
            // Without a recorded interruption, the attempt's launch record was lost in a crash of the scheduler.
            held.ended
                && view
                    .interruption(held.subtask)
                    .is_none_or(|it| it.attempt.is_some_and(|lost| lost <= held.attempt))
        };
        let event = |held: &HeldAttempt| JobEvent::Reinstated {
            subtask: held.subtask,
            attempt: held.attempt,
            node,
            is_last_sent: view.interruption(held.subtask).is_some(),
        };
        let events: Vec<_> = held.iter().rev().filter(is_latest).map(event).collect();
        if !events.is_empty() {
            self.unreconciled_jobs.insert(id);
            self.step_job_with_events(now, id, events, out);
        }
    }

    pub(crate) fn record_rerun_if_interrupted(
        &mut self,
        id: JobId,
        subtask: SubtaskId,
        attempt: Attempt,
        out: &mut Vec<ClusterAction>,
    ) {
        let lost =
            self.durable.jobs.get(&id).and_then(|it| it.incidents().interruptions.get(&subtask)?.attempt);
        if lost.is_some_and(|lost| lost < attempt) {
            self.commit_record(ClusterRecord::Rerun { job: id, subtask }, out);
        }
    }

    /// Whether a script that is no array was interrupted, and has not been launched again.
    pub(crate) fn awaits_rerun(&self, id: JobId) -> bool {
        let Some(entry) = self.durable.jobs.get(&id) else { return false };
        entry.incidents().interruptions.values().any(|it| it.attempt.is_some()) && !self.is_array(id)
    }

    /// Whether a script may not start on the nodes that it holds, and has to wait for nodes again.
    pub(crate) fn must_change_nodes(&self, id: JobId) -> bool {
        let Some(held) = self.durable.allocations.get(&id).filter(|held| held.started_at.is_some()) else {
            return false;
        };
        let (Some(entry), Some(live)) = (self.durable.jobs.get(&id), self.jobs.get(&id)) else {
            return false;
        };
        let is_bad = |node: &NodeId| !self.is_node_in_service(*node) || self.has_node_refused(*node, id);
        let has_had_its_turn = || match self.is_array(id) {
            true => {
                held.cpus_by_node.keys().any(|node| self.is_forbidden_by_policy(id, *node))
                    || self.could_add_lanes(id)
            }
            false => self.awaits_rerun(id),
        };
        let is_unfit = live.is_held_back
            || held.missing_node_count() > 0
            || held.cpus_by_node.keys().any(is_bad)
            || entry.started_at.is_some() && has_had_its_turn();
        is_unfit && !self.is_moving_placeholder(id)
    }

    /// Whether a node that a script holds is not ready. A script starts on all its nodes or not at all.
    pub(crate) fn has_unready_node(&self, id: JobId) -> bool {
        self.allocation_cpus(id).is_some_and(|holds| !holds.keys().all(|node| self.is_node_ready(*node)))
            && !self.is_moving_placeholder(id)
    }

    /// Whether a script's allocation still includes this node. True for an array without an allocation, whose tasks
    /// hold the nodes that they run on.
    pub(crate) fn script_holds_node(&self, script: JobId, node: NodeId) -> bool {
        self.allocation_cpus(script).is_none_or(|holds| holds.contains_key(&node))
    }

    /// Requeues scripts that must move, and replaces the lost nodes of those that run on.
    pub(crate) fn move_scripts_off_bad_nodes(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        while let Some(id) = self.scripts_to_check.pop_first() {
            self.stop_interrupted_runs(now, id, out);
            let Some(view) =
                self.job(id).filter(|_| self.must_change_nodes(id) && !self.is_being_requeued(id))
            else {
                continue;
            };
            if self.has_lost_placeholder(id) {
                self.stop_job(now, id, StopReason::Error, "all its nodes have failed".to_owned(), out);
            } else if view.resource_request().is_interactive()
                && view.phase() == JobPhase::Running
                && !self.jobs[&id].is_held_back
                && matches!(view.job(), Some(job) if job.is_idle() && job.waiting_count() > 0)
            {
                // An srun or salloc cannot be requeued, and would keep its nodes without ever starting.
                let why = "one of its nodes has failed or was drained before it could start".to_owned();
                self.stop_job(now, id, StopReason::Error, why, out);
            } else if view.job().is_none_or(|job| job.is_idle()) {
                self.on_change(now, id, Box::new(Change { requeue: true, ..Change::default() }), out);
                self.resolve_dependencies(now, out);
            } else if view.phase() == JobPhase::Running {
                let held = self.allocation_cpus(id).into_iter().flat_map(|holds| holds.keys().copied());
                let is_lost = |node: &NodeId| {
                    self.durable.nodes.get(node).is_some_and(|node_record| !node_record.is_up)
                };
                for node in held.filter(is_lost).collect::<Vec<_>>() {
                    self.request_replacement_node(id, node, out);
                }
            }
        }
    }
}
