//! Batch scripts whose nodes fail: late ends, reruns, and moves to other nodes. docs/design/cluster-states.md has the table.

use crate::cluster::Allocations;
use crate::cluster::Jobs;
use crate::cluster::Tables;
use crate::cluster::allocations::allocation;
use crate::cluster::jobs::step_failure;
use crate::cluster::request::Request;
use crate::cluster::{Cluster, ClusterAction, JobId, JobKind, NodeId};
use dc_job::job::{JobEvent, JobPhase};
use dc_model::cluster::ClusterRecord;
use dc_model::cluster::node::HeldAttempt;
use dc_model::{Attempt, Outcome, StopReason, SubtaskId, Tick, exit};

impl Jobs<'_> {
    pub(crate) fn is_script(self, id: JobId) -> bool {
        self.get(id).is_some_and(|view| view.is_script())
    }

    /// Returns the outcome to record for an attempt that has ended without being stopped by dc.
    pub(crate) fn effective_outcome(
        self,
        id: JobId,
        subtask: dc_model::SubtaskId,
        began: Tick,
        outcome: Outcome,
    ) -> Outcome {
        let incidents = self.durable.jobs.get(&id).map(|it| it.incidents());
        let lacked_memory = incidents.is_some_and(|it| match it.tasks_out_of_memory.is_empty() {
            true => it.has_step_out_of_memory && self.decoded_kind(id) != Some(JobKind::Array),
            false => {
                let task =
                    self.get(id).and_then(|view| view.job()?.spec().options.array.as_ref()?.index(subtask));
                task.and_then(|task| it.tasks_out_of_memory.get(&task)).is_some_and(|at| *at > began)
            }
        });
        match outcome {
            Outcome::CANCELLED if self.decoded_kind(id) == Some(JobKind::Array) => {
                Outcome::Exited(exit::CANCELLED)
            }
            Outcome::Exited(_) if lacked_memory => Outcome::OutOfMemory,
            outcome => outcome,
        }
    }

    /// Whether a script that is no array was interrupted, and has not been launched again.
    pub(crate) fn awaits_rerun(self, id: JobId) -> bool {
        let Some(entry) = self.durable.jobs.get(&id) else { return false };
        entry.incidents().interruptions.values().any(|it| it.attempt.is_some())
            && self.decoded_kind(id) != Some(JobKind::Array)
    }
}

impl Allocations<'_> {
    /// Whether a script may not start on the nodes that it holds, and has to wait for nodes again.
    pub(crate) fn must_change_nodes(self, id: JobId) -> bool {
        let Some(held) = self.tables.durable.allocations.get(&id).filter(|held| held.started_at.is_some())
        else {
            return false;
        };
        let (Some(entry), Some(live)) = (self.tables.durable.jobs.get(&id), self.tables.jobs.live.get(&id))
        else {
            return false;
        };
        let is_bad = |node: &NodeId| {
            !self.tables.nodes().is_node_in_service(*node) || self.tables.nodes().has_node_refused(*node, id)
        };
        let has_had_its_turn = || match self.tables.jobs().decoded_kind(id) == Some(JobKind::Array) {
            true => {
                held.cpus_by_node.keys().any(|node| self.tables.rules().is_forbidden_by_policy(id, *node))
                    || self.could_add_lanes(id)
            }
            false => self.tables.jobs().awaits_rerun(id),
        };
        let is_unfit = live.is_held_back
            || held.missing_node_count() > 0
            || held.cpus_by_node.keys().any(is_bad)
            || entry.started_at.is_some() && has_had_its_turn();
        is_unfit && !self.is_moving_placeholder(id)
    }

    /// Whether a node that a script holds is not ready. A script starts on all its nodes or not at all.
    pub(crate) fn has_unready_node(self, id: JobId) -> bool {
        self.tables
            .jobs()
            .allocation_cpus(id)
            .is_some_and(|holds| !holds.keys().all(|node| self.tables.nodes().is_node_ready(*node)))
            && !self.is_moving_placeholder(id)
    }

    /// Whether a script's allocation still includes this node. True for an array without an allocation, whose tasks
    /// hold the nodes that they run on.
    pub(crate) fn script_holds_node(self, script: JobId, node: NodeId) -> bool {
        self.tables.jobs().allocation_cpus(script).is_none_or(|holds| holds.contains_key(&node))
    }
}

/// Takes back a script's abandoned attempts that a registering node lists as ended, so that their ends count. Not
/// if a later attempt was launched.
pub(crate) fn reinstate_attempts(
    tables: &mut Tables,
    node: NodeId,
    id: JobId,
    held: &[HeldAttempt],
) -> Vec<Request> {
    let mut requests = Vec::new();
    let Some(view) = tables.jobs().get(id).filter(|view| view.is_script()) else { return requests };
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
        tables.jobs.unreconciled.insert(id);
        requests.push(Request::step(id, events));
    }
    requests
}

pub(crate) fn record_rerun_if_interrupted(
    tables: &mut Tables,
    id: JobId,
    subtask: SubtaskId,
    attempt: Attempt,
    out: &mut Vec<ClusterAction>,
) {
    let lost =
        tables.durable.jobs.get(&id).and_then(|it| it.incidents().interruptions.get(&subtask)?.attempt);
    if lost.is_some_and(|lost| lost < attempt) {
        tables.commit_record(ClusterRecord::Rerun { job: id, subtask }, out);
    }
}

impl Cluster {
    /// Requeues scripts that must move, and replaces the lost nodes of those that run on.
    pub(crate) fn move_scripts_off_bad_nodes(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        while let Some(id) = self.tables.jobs.scripts_to_check.pop_first() {
            let requests = step_failure::stop_interrupted_runs(&mut self.tables, id);
            self.perform(now, requests, out);
            let Some(view) = self.tables.jobs().get(id).filter(|_| {
                self.tables.allocations().must_change_nodes(id) && !self.tables.jobs().is_being_requeued(id)
            }) else {
                continue;
            };
            if self.tables.allocations().has_lost_placeholder(id) {
                self.stop_job(now, id, StopReason::Error, "all its nodes have failed".to_owned(), out);
            } else if view.kind() == JobKind::Interactive
                && view.phase() == JobPhase::Running
                && !self.tables.jobs().is_held_back(id)
                && matches!(view.job(), Some(job) if job.is_idle() && job.waiting_count() > 0)
            {
                // An srun or salloc cannot be requeued, and would keep its nodes without ever starting.
                let why = "one of its nodes has failed or was drained before it could start".to_owned();
                self.stop_job(now, id, StopReason::Error, why, out);
            } else if view.job().is_none_or(|job| job.is_idle()) {
                self.perform(now, [Request::RequeueJob(id)], out);
            } else if view.phase() == JobPhase::Running {
                let held = self
                    .tables
                    .jobs()
                    .allocation_cpus(id)
                    .into_iter()
                    .flat_map(|holds| holds.keys().copied());
                let is_lost = |node: &NodeId| {
                    self.tables.durable.nodes.get(node).is_some_and(|node_record| !node_record.is_up)
                };
                for node in held.filter(is_lost).collect::<Vec<_>>() {
                    allocation::request_replacement_node(&mut self.tables, id, node, out);
                }
            }
        }
    }
}
