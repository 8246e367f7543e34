//! Batch scripts whose nodes fail: late ends, reruns, and moves to other nodes. docs/design/cluster-states.md has the table.

use super::{Action, Cluster, JobId, NodeId};
use crate::job::{Event as JobEvent, JobPhase};
use dc_model::cluster::node::Held;
use dc_model::cluster::{Change, ClusterRecord};
use dc_model::{Attempt, Outcome, StopReason, SubtaskId, Tick, exit};

impl Cluster {
    pub(super) fn is_array(&self, id: JobId) -> bool {
        self.job(id).and_then(|view| view.job()).is_some_and(|job| job.spec().options.array.is_some())
    }

    pub(super) fn is_script(&self, id: JobId) -> bool {
        self.job(id).is_some_and(|view| view.is_script())
    }

    /// The outcome that is recorded for an attempt that has ended by itself.
    pub(super) fn judged(&self, id: JobId, outcome: Outcome) -> Outcome {
        let lacked_memory =
            self.durable.jobs.get(&id).is_some_and(|it| it.incidents().has_step_out_of_memory);
        match outcome {
            Outcome::CANCELLED if self.is_array(id) => Outcome::Exited(exit::CANCELLED),
            Outcome::Exited(_) if lacked_memory && !self.is_array(id) => Outcome::OutOfMemory,
            outcome => outcome,
        }
    }

    /// Reinstates the abandoned attempts whose ends a node announces, unless a later attempt was launched.
    pub(super) fn reinstate(
        &mut self,
        now: Tick,
        node: NodeId,
        id: JobId,
        held: &[Held],
        out: &mut Vec<Action>,
    ) {
        let Some(view) = self.job(id).filter(|view| view.is_script()) else { return };
        let is_latest = |held: &&Held| {
            // Without a recorded interruption, the attempt's launch record was lost in a crash of the scheduler.
            held.ended
                && view
                    .interruption(held.subtask)
                    .is_none_or(|it| it.attempt.is_some_and(|lost| lost <= held.attempt))
        };
        let event = |held: &Held| JobEvent::Reinstated {
            subtask: held.subtask,
            attempt: held.attempt,
            node,
            is_last_sent: view.interruption(held.subtask).is_some(),
        };
        let events: Vec<_> = held.iter().rev().filter(is_latest).map(event).collect();
        if !events.is_empty() {
            self.uncertain.insert(id);
            self.step_job_all(now, id, events, out);
        }
    }

    pub(super) fn note_launched(
        &mut self,
        id: JobId,
        subtask: SubtaskId,
        attempt: Attempt,
        out: &mut Vec<Action>,
    ) {
        let lost =
            self.durable.jobs.get(&id).and_then(|it| it.incidents().interruptions.get(&subtask)?.attempt);
        if lost.is_some_and(|lost| lost < attempt) {
            self.commit(ClusterRecord::Rerun { job: id, subtask }, out);
        }
    }

    /// Whether a script that is no array was interrupted, and has not been launched again.
    pub(super) fn awaits_rerun(&self, id: JobId) -> bool {
        let Some(kept) = self.durable.jobs.get(&id) else { return false };
        kept.incidents().interruptions.values().any(|it| it.attempt.is_some()) && !self.is_array(id)
    }

    /// Whether a script may not start on the nodes that it holds, and has to wait for nodes again.
    pub(super) fn must_move(&self, id: JobId) -> bool {
        let Some(held) = self.durable.allocations.get(&id).filter(|held| held.began.is_some()) else {
            return false;
        };
        let (Some(kept), Some(live)) = (self.durable.jobs.get(&id), self.jobs.get(&id)) else { return false };
        let is_bad = |node: &NodeId| !self.is_in_service(*node) || self.cannot_run(*node, id);
        let has_had_its_turn = || match self.is_array(id) {
            true => held.holds.keys().any(|node| self.is_ruled_out(id, *node)) || self.could_add_lanes(id),
            false => self.awaits_rerun(id),
        };
        let is_unfit = live.is_held_back
            || held.missing() > 0
            || held.holds.keys().any(is_bad)
            || kept.began.is_some() && has_had_its_turn();
        is_unfit && !self.is_moving_placeholder(id)
    }

    /// Whether a node that a script holds is not ready. A script starts on all its nodes or not at all.
    pub(super) fn awaits_held_nodes(&self, id: JobId) -> bool {
        self.holds(id).is_some_and(|holds| !holds.keys().all(|node| self.is_ready(*node)))
            && !self.is_moving_placeholder(id)
    }

    /// Whether a script still has this node. The tasks of an array without an allocation have those that they run on.
    pub(super) fn holds_node(&self, script: JobId, node: NodeId) -> bool {
        self.holds(script).is_none_or(|holds| holds.contains_key(&node))
    }

    /// Requeues scripts that must move, and replaces the lost nodes of those that run on.
    pub(super) fn want_moves(&mut self, now: Tick, out: &mut Vec<Action>) {
        while let Some(id) = self.unsettled_scripts.pop_first() {
            self.stop_interrupted_runs(now, id, out);
            let Some(view) = self.job(id).filter(|_| self.must_move(id) && !self.is_requeued(id)) else {
                continue;
            };
            if self.has_lost_placeholder(id) {
                self.stop_job(now, id, StopReason::Error, "all its nodes have failed".to_owned(), out);
            } else if view.job().is_none_or(|job| job.is_idle()) {
                self.on_change(now, id, Box::new(Change { requeue: true, ..Change::default() }), out);
                self.want_waiting(now, out);
            } else if view.phase() == JobPhase::Running {
                let held = self.holds(id).into_iter().flat_map(|holds| holds.keys().copied());
                let is_lost = |node: &NodeId| self.durable.nodes.get(node).is_some_and(|seen| !seen.up);
                for node in held.filter(is_lost).collect::<Vec<_>>() {
                    self.replace_node(id, node, out);
                }
            }
        }
    }
}
