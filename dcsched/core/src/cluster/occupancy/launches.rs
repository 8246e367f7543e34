//! Launches that wait for prologs. A script, a task and a gang wait for those of all their nodes.

use super::Occupant;
use crate::cluster::nodes::start_failure::{UNSTARTED_OUTCOME, abandoned_end_event};
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_job::job::JobEvent;
use dc_model::cluster::occupancy::OccupancyPhase;
use dc_model::{Attempt, StopReason, SubtaskId, Tick};
use std::collections::{BTreeMap, BTreeSet};

/// A launch, or an order to stop what such a launch starts.
#[derive(Debug)]
struct HeldOrder {
    job: JobId,
    attempt: (SubtaskId, Attempt),
    action: ClusterAction,
}

#[derive(Default, Debug)]
pub(crate) struct HeldLaunches {
    orders: BTreeMap<(Occupant, NodeId), Vec<HeldOrder>>,
    /// Attempts of scripts that were stopped before their launch was sent.
    withdrawn: Vec<(JobId, (SubtaskId, Attempt))>,
}

impl HeldLaunches {
    fn nodes_of(&self, occupant: Occupant) -> Vec<NodeId> {
        self.orders.range((occupant, 0)..=(occupant, NodeId::MAX)).map(|(key, _)| key.1).collect()
    }

    /// A scheduling pass may withdraw launches after their turn in its step.
    pub fn next_deadline(&self) -> Option<Tick> {
        (!self.withdrawn.is_empty()).then_some(0)
    }

    pub(super) fn drop_node(&mut self, node: NodeId) {
        self.orders.retain(|key, _| key.1 != node);
    }
}

impl Cluster {
    /// Sends a launch to its node, or holds it until the prologs have ended. `attempt` is that of any of its ranks.
    pub(crate) fn send_launch(
        &mut self,
        (job, node): (JobId, NodeId),
        attempt: (SubtaskId, Attempt),
        action: ClusterAction,
        out: &mut Vec<ClusterAction>,
    ) {
        if !self.occupancies.is_empty() {
            let occupant = self.occupant_of(job, attempt.0);
            if self.awaits_prolog(job, occupant, node) {
                let held = self.held_launches.orders.entry((occupant, node)).or_default();
                return held.push(HeldOrder { job, attempt, action });
            }
        }
        self.open_starters(job, node, out);
        out.push(action);
    }

    /// Sends the order to stop an attempt, which must not overtake its launch.
    pub(crate) fn send_stop(
        &mut self,
        (job, node): (JobId, NodeId),
        attempt: (SubtaskId, Attempt),
        action: ClusterAction,
        out: &mut Vec<ClusterAction>,
    ) {
        if self.held_launches.orders.is_empty() {
            return out.push(action);
        }
        let (key, is_script) = ((self.occupant_of(job, attempt.0), node), self.is_script(job));
        let held = self.held_launches.orders.get_mut(&key).filter(|held| held.iter().any(|it| it.job == job));
        match held {
            None => out.push(action),
            Some(held) if is_script => {
                held.retain(|it| it.job != job);
                if held.is_empty() {
                    self.held_launches.orders.remove(&key);
                }
                self.held_launches.withdrawn.push((job, attempt));
            }
            Some(held) => held.push(HeldOrder { job, attempt, action }),
        }
    }

    /// A job that was suspended during its prolog stays unlaunched.
    fn awaits_prolog(&self, job: JobId, occupant: Occupant, node: NodeId) -> bool {
        if self.is_suspended(job) {
            return true;
        }
        let is_gang = || self.job(job).and_then(|view| view.job()).is_some_and(|job| job.spec().is_gang());
        if job == occupant.0 && (self.is_script(job) || is_gang()) {
            return self.occupancies.current(occupant).any(|(_, it)| it.phase == OccupancyPhase::Prolog);
        }
        let own = self.occupancies.current_on(occupant, node).and_then(|key| self.occupancies.get(key));
        own.is_some_and(|it| it.phase == OccupancyPhase::Prolog)
    }

    /// Whether nothing of a job can have been launched on a node since its last epilog there.
    pub(crate) fn is_before_first_launch(&self, id: JobId, node: NodeId) -> bool {
        !self.occupancies.current_of_job(id, node).is_empty()
            && self
                .nodes
                .get(&node)
                .is_some_and(|it| it.has_listed_attempts() && !it.starter_jobs.contains(&id))
    }

    pub(super) fn release_launches(&mut self, occupant: Occupant, out: &mut Vec<ClusterAction>) {
        for node in self.held_launches.nodes_of(occupant) {
            let first = self.held_launches.orders[&(occupant, node)].first();
            if first.is_some_and(|it| self.awaits_prolog(it.job, occupant, node)) {
                continue;
            }
            for HeldOrder { job, attempt, action } in
                self.held_launches.orders.remove(&(occupant, node)).unwrap_or_default()
            {
                if job == occupant.0 && self.has_lost_node_in_prolog(occupant) {
                    self.held_launches.withdrawn.push((job, attempt));
                } else if self.is_attempt_current(job, attempt) {
                    self.open_starters(job, node, out);
                    out.push(action);
                }
            }
        }
    }

    /// Whether a node of a batch script or task was lost while its launch waited. It starts on all its nodes or not at
    /// all.
    fn has_lost_node_in_prolog(&self, (id, task): Occupant) -> bool {
        if !self.is_script(id) || self.durable.jobs[&id].resource_request.is_interactive() {
            return false;
        }
        let is_short =
            matches!(self.durable.allocations.get(&id), Some(held) if held.missing_node_count() > 0);
        let is_up = |node: NodeId| matches!(self.durable.nodes.get(&node), Some(known) if known.is_up);
        is_short || self.holdings_of(id, task).iter().flatten().any(|holding| !is_up(holding.node))
    }

    /// Sends the launches that waited for the end of a job's suspension.
    pub(crate) fn release_launches_of_job(&mut self, id: JobId, out: &mut Vec<ClusterAction>) {
        let keys = self.held_launches.orders.keys();
        let occupants: BTreeSet<_> = keys.map(|key| key.0).filter(|occupant| occupant.0 == id).collect();
        occupants.into_iter().for_each(|occupant| self.release_launches(occupant, out));
    }

    fn is_attempt_current(&self, id: JobId, (subtask, attempt): (SubtaskId, Attempt)) -> bool {
        self.job(id).and_then(|view| view.job()).is_some_and(|job| job.accepts_reports_of(subtask, attempt))
    }

    /// Takes a node from the jobs that waited for its prolog. The daemon has drained it.
    pub(super) fn on_prolog_failed(
        &mut self,
        now: Tick,
        node: NodeId,
        occupant @ (id, _): Occupant,
        why: &str,
        out: &mut Vec<ClusterAction>,
    ) {
        let (is_script, mut scripts, mut others) = (self.is_script(id), Vec::new(), BTreeSet::new());
        for at in self.held_launches.nodes_of(occupant) {
            let Some(held) = self.held_launches.orders.get_mut(&(occupant, at)) else { continue };
            scripts.extend(held.extract_if(.., |it| it.job == id && is_script).map(|it| it.attempt));
            others.extend(held.extract_if(.., |_| at == node).map(|it| it.job));
        }
        // The ranks of a gang on other nodes are stopped by the loss of this one.
        self.release_launches(occupant, out);
        for uuid in others.into_iter().filter_map(|job| Some(self.job(job)?.uuid())).collect::<Vec<_>>() {
            self.on_node_refused_job(now, node, uuid, why.to_owned(), out);
        }
        if !is_script {
            return;
        }
        self.exclude_node(id, node, None, why.to_owned());
        self.bar_from_preempting(id, None, out);
        let runs =
            scripts.is_empty() && self.job(id).and_then(|view| view.job()).is_some_and(|job| !job.is_idle());
        if runs {
            self.request_replacement_node(id, node, out);
        }
        // An srun or salloc has already got its list of nodes.
        let request = self.job(id).map(|view| view.resource_request());
        let must_end = request.is_some_and(|it| it.is_interactive() && !(it.no_kill && runs));
        let ends = scripts.into_iter().map(|attempt| abandoned_end_event(attempt, UNSTARTED_OUTCOME));
        self.step_job_with_events(
            now,
            id,
            [self.node_usability_event(id, node)].into_iter().chain(ends),
            out,
        );
        if must_end {
            self.jobs.entry(id).and_modify(|live| live.faults_mut().is_node_down = true);
            self.stop_job(now, id, StopReason::Error, format!("{}: {why}", self.node_name(node)), out);
        }
    }

    /// Ends the attempts whose launches were withdrawn, and the occupancies that waited for the journal.
    pub(crate) fn advance_occupancies(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        while let Some((id, attempt)) = self.held_launches.withdrawn.pop() {
            let mut events = vec![abandoned_end_event(attempt, UNSTARTED_OUTCOME)];
            // The task's allocation ends with it, as after a reported end: it may have lost a node.
            if let Some(task) = self.task_allocations.of_subtask(id, attempt.0) {
                events.push(JobEvent::Yield(task.holdings.first().map(|holding| holding.node)));
            }
            self.step_job_with_events(now, id, events, out);
        }
        self.forget_drained_occupancies(out);
    }
}
