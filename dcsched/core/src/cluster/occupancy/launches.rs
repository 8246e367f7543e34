//! Launches that wait for prologs. A script, a task and a gang wait for those of all their nodes.

use crate::cluster::Effects;
use crate::cluster::Nodes;
use crate::cluster::Tables;
use crate::cluster::allocations::allocation;
use crate::cluster::nodes::start_failure;
use crate::cluster::nodes::start_failure::{UNSTARTED_OUTCOME, abandoned_end_event};
use crate::cluster::occupancy::end;
use crate::cluster::preemption::preemptor;
use crate::cluster::{Cluster, ClusterAction, JobId, JobKind, NodeId, RunId};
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
    orders: BTreeMap<(RunId, NodeId), Vec<HeldOrder>>,
    /// Attempts of scripts that were stopped before their launch was sent.
    withdrawn: Vec<(JobId, (SubtaskId, Attempt))>,
}

impl HeldLaunches {
    fn nodes_of(&self, occupant: RunId) -> Vec<NodeId> {
        self.orders.range((occupant, 0)..=(occupant, NodeId::MAX)).map(|(key, _)| key.1).collect()
    }

    /// A scheduling pass may withdraw launches after their turn in its step.
    pub fn next_deadline(&self) -> Option<Tick> {
        (!self.withdrawn.is_empty()).then_some(0)
    }

    pub fn pop_withdrawn(&mut self) -> Option<(JobId, (SubtaskId, Attempt))> {
        self.withdrawn.pop()
    }

    /// Drops the orders that a failed prolog makes void. Returns the attempts of the occupant's script, if it is one, and
    /// the other jobs that waited for this node.
    fn drop_for_failed_prolog(
        &mut self,
        occupant: RunId,
        node: NodeId,
        is_script: bool,
    ) -> (Vec<(SubtaskId, Attempt)>, BTreeSet<JobId>) {
        let mut scripts = Vec::new();
        let mut others = BTreeSet::new();
        for ((_, at), held) in self.orders.range_mut((occupant, 0)..=(occupant, NodeId::MAX)) {
            scripts.extend(
                held.extract_if(.., |order| order.job == occupant.job && is_script)
                    .map(|order| order.attempt),
            );
            others.extend(held.extract_if(.., |_| *at == node).map(|order| order.job));
        }
        (scripts, others)
    }

    pub fn drop_node(&mut self, node: NodeId) {
        self.orders.retain(|key, _| key.1 != node);
    }
}

impl HeldLaunches {
    /// Sends a launch to its node, or holds it until the prologs have ended. `attempt` is that of any of its ranks.
    pub(crate) fn send_launch(
        &mut self,
        effects: &mut Effects<'_>,
        (job, node): (JobId, NodeId),
        attempt: (SubtaskId, Attempt),
        action: ClusterAction,
    ) {
        if !effects.occupancies.is_empty() {
            let occupant = effects.allocations().occupant_of(job, attempt.0);
            if awaits_prolog(effects, job, occupant, node) {
                let held = self.orders.entry((occupant, node)).or_default();
                return held.push(HeldOrder { job, attempt, action });
            }
        }
        effects.open_starters(job, node);
        effects.emit(action);
    }

    /// Sends the order to stop an attempt, which must not overtake its launch.
    pub(crate) fn send_stop(
        &mut self,
        effects: &mut Effects<'_>,
        (job, node): (JobId, NodeId),
        attempt: (SubtaskId, Attempt),
        action: ClusterAction,
    ) {
        if self.orders.is_empty() {
            return effects.emit(action);
        }
        let (key, is_script) =
            ((effects.allocations().occupant_of(job, attempt.0), node), effects.jobs().is_script(job));
        let held = self.orders.get_mut(&key).filter(|held| held.iter().any(|it| it.job == job));
        match held {
            None => effects.emit(action),
            Some(held) if is_script => {
                held.retain(|it| it.job != job);
                if held.is_empty() {
                    self.orders.remove(&key);
                }
                self.withdrawn.push((job, attempt));
            }
            Some(held) => held.push(HeldOrder { job, attempt, action }),
        }
    }

    pub(crate) fn release_launches(&mut self, effects: &mut Effects<'_>, occupant: RunId) {
        for node in self.nodes_of(occupant) {
            let first = self.orders[&(occupant, node)].first();
            if first.is_some_and(|it| awaits_prolog(effects, it.job, occupant, node)) {
                continue;
            }
            for HeldOrder { job, attempt, action } in
                self.orders.remove(&(occupant, node)).unwrap_or_default()
            {
                if job == occupant.job && has_lost_node_in_prolog(effects, occupant) {
                    self.withdrawn.push((job, attempt));
                } else if is_attempt_current(effects, job, attempt) {
                    effects.open_starters(job, node);
                    effects.emit(action);
                }
            }
        }
    }

    /// Sends the launches that waited for the end of a job's suspension.
    pub(crate) fn release_launches_of_job(&mut self, effects: &mut Effects<'_>, id: JobId) {
        let keys = self.orders.keys();
        let occupants: BTreeSet<_> = keys.map(|key| key.0).filter(|occupant| occupant.job == id).collect();
        occupants.into_iter().for_each(|occupant| self.release_launches(effects, occupant));
    }
}

impl Nodes<'_> {
    /// Whether nothing of a job can have been launched on a node since its last epilog there.
    pub(crate) fn is_before_first_launch(self, id: JobId, node: NodeId) -> bool {
        !self.tables.occupancies.current_of_job(id, node).is_empty()
            && self
                .tables
                .nodes
                .live
                .get(&node)
                .is_some_and(|it| it.has_listed_attempts() && !it.starter_jobs.contains(&id))
    }
}

/// A job that was suspended during its prolog stays unlaunched.
fn awaits_prolog(tables: &Tables, job: JobId, occupant: RunId, node: NodeId) -> bool {
    if tables.jobs().is_suspended(job) {
        return true;
    }
    let is_gang =
        || tables.jobs().get(job).and_then(|view| view.job()).is_some_and(|job| job.spec().is_gang());
    if job == occupant.job && (tables.jobs().is_script(job) || is_gang()) {
        return tables.occupancies.current(occupant).any(|(_, it)| it.phase == OccupancyPhase::Prolog);
    }
    let own = tables.occupancies.current_on(occupant, node).and_then(|key| tables.occupancies.get(key));
    own.is_some_and(|it| it.phase == OccupancyPhase::Prolog)
}

/// Whether a node of a batch script or task was lost while its launch waited. It starts on all its nodes or not at all.
fn has_lost_node_in_prolog(tables: &Tables, run: RunId) -> bool {
    let Some(view) = tables.jobs().get(run.job) else { return false };
    if !view.is_script() || view.kind() == JobKind::Interactive {
        return false;
    }
    let Some(allocation) = tables.allocations().of_run(run) else { return false };
    let is_up = |node: NodeId| matches!(tables.durable.nodes.get(&node), Some(known) if known.is_up);
    tables.jobs().is_waiting_for_nodes(run.job) || allocation.holdings().any(|holding| !is_up(holding.node))
}

fn is_attempt_current(tables: &Tables, id: JobId, (subtask, attempt): (SubtaskId, Attempt)) -> bool {
    tables
        .jobs()
        .get(id)
        .and_then(|view| view.job())
        .is_some_and(|job| job.accepts_reports_of(subtask, attempt))
}

impl Cluster {
    /// Takes a node from the jobs that waited for its prolog. The daemon has drained it.
    pub(super) fn on_prolog_failed(
        &mut self,
        now: Tick,
        node: NodeId,
        occupant @ RunId { job: id, .. }: RunId,
        why: &str,
        out: &mut Vec<ClusterAction>,
    ) {
        let is_script = self.tables.jobs().is_script(id);
        let (scripts, others) = self.held_launches.drop_for_failed_prolog(occupant, node, is_script);
        // The ranks of a gang on other nodes are stopped by the loss of this one.
        self.held_launches.release_launches(&mut self.tables.effects(out), occupant);
        for uuid in
            others.into_iter().filter_map(|job| Some(self.tables.jobs().get(job)?.uuid())).collect::<Vec<_>>()
        {
            self.on_node_refused_job(now, node, uuid, why.to_owned(), out);
        }
        if !is_script {
            return;
        }
        start_failure::exclude_node(&mut self.tables, id, node, None, why.to_owned());
        preemptor::bar_from_preempting(&mut self.tables, id, None, out);
        let runs = scripts.is_empty()
            && self.tables.jobs().get(id).and_then(|view| view.job()).is_some_and(|job| !job.is_idle());
        if runs {
            allocation::request_replacement_node(&mut self.tables, id, node, out);
        }
        // An srun or salloc has already got its list of nodes.
        let must_end = match self.tables.jobs().require(id) {
            Some(view) => view.kind() == JobKind::Interactive && !(view.resource_request().no_kill && runs),
            None => false,
        };
        let ends = scripts.into_iter().map(|attempt| abandoned_end_event(attempt, UNSTARTED_OUTCOME));
        self.step_job_with_events(
            now,
            id,
            [self.tables.nodes().node_usability_event(id, node)].into_iter().chain(ends),
            out,
        );
        if must_end {
            self.tables.jobs.live.entry(id).and_modify(|live| live.faults_mut().is_node_down = true);
            self.stop_job(
                now,
                id,
                StopReason::Error,
                format!("{}: {why}", self.tables.nodes().node_name(node)),
                out,
            );
        }
    }

    /// Ends the attempts whose launches were withdrawn, and the occupancies that waited for the journal.
    pub(crate) fn advance_occupancies(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        while let Some((id, attempt)) = self.held_launches.pop_withdrawn() {
            let mut events = vec![abandoned_end_event(attempt, UNSTARTED_OUTCOME)];
            // The task's allocation ends with it, as after a reported end: it may have lost a node.
            if let Some(task) = self.tables.allocations().of_subtask(id, attempt.0) {
                events.push(dc_job::job::JobEvent::Yield(task.holdings().next().map(|holding| holding.node)));
            }
            self.step_job_with_events(now, id, events, out);
        }
        let requests = end::forget_drained_occupancies(&mut self.tables, out);
        self.perform(now, requests, out);
    }
}
