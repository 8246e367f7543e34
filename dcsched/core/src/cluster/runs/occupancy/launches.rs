//! Launches that wait for prologs. A script, a task and a gang wait for those of all their nodes.

use crate::cluster::planning::effects::Effects;
use dc_job::job::JobEvent;
use dc_model::cluster::occupancy::OccupancyPhase;
use dc_model::cluster::{JobKind, RunId};
use dc_model::{Attempt, JobId, NodeId, SubtaskId, Tick};
use dcsched_state::{ClusterAction, Tables};
use std::collections::{BTreeMap, BTreeSet};

/// A launch, with the attempt of its first subtask.
#[derive(Debug)]
struct HeldOrder {
    job: JobId,
    attempt: (SubtaskId, Attempt),
    action: ClusterAction,
}

impl HeldOrder {
    /// The attempts that the launch would start.
    fn attempts(&self) -> Vec<(SubtaskId, Attempt)> {
        let ClusterAction::LaunchGang { members, attempt, .. } = &self.action else {
            return vec![self.attempt];
        };
        let subtasks = members.iter().flat_map(|member| &member.subtasks);
        subtasks.map(|subtask| (*subtask, *attempt)).collect()
    }
}

#[derive(Default, Debug)]
pub(crate) struct HeldLaunches {
    orders: BTreeMap<(RunId, NodeId), Vec<HeldOrder>>,
    /// Attempts that were stopped before their launch was sent.
    withdrawn: Vec<(JobId, (SubtaskId, Attempt))>,
    /// Jobs whose suspension has ended in this step.
    continued: BTreeSet<JobId>,
}

impl HeldLaunches {
    fn nodes_of(&self, occupant: RunId) -> Vec<NodeId> {
        self.orders
            .range((occupant, NodeId::MIN)..=(occupant, NodeId::MAX))
            .map(|((_, node), _)| *node)
            .collect()
    }

    /// A scheduling pass may withdraw launches, or end a suspension, after their turn in its step.
    pub fn next_deadline(&self) -> Option<Tick> {
        if self.withdrawn.is_empty() && self.continued.is_empty() { None } else { Some(0) }
    }

    pub fn pop_withdrawn(&mut self) -> Option<(JobId, (SubtaskId, Attempt))> {
        self.withdrawn.pop()
    }

    /// Drops the orders that a failed prolog makes void. Returns the attempts of the occupant's script, if it is one, and
    /// the other jobs that waited for this node.
    pub(crate) fn drop_for_failed_prolog(
        &mut self,
        occupant: RunId,
        node: NodeId,
        is_script: bool,
    ) -> (Vec<(SubtaskId, Attempt)>, BTreeSet<JobId>) {
        let mut scripts = Vec::new();
        let mut others = BTreeSet::new();
        for ((_, at), held) in self.orders.range_mut((occupant, NodeId::MIN)..=(occupant, NodeId::MAX)) {
            if is_script {
                for order in held.extract_if(.., |order| order.job == occupant.job) {
                    scripts.push(order.attempt);
                }
            }
            if *at == node {
                for order in held.drain(..) {
                    others.insert(order.job);
                }
            }
        }
        (scripts, others)
    }

    /// The subtasks whose launches wait, with their jobs.
    pub fn subtasks(&self) -> BTreeSet<(JobId, SubtaskId)> {
        let mut subtasks = BTreeSet::new();
        for order in self.orders.values().flatten() {
            for (subtask, _) in order.attempts() {
                subtasks.insert((order.job, subtask));
            }
        }
        subtasks
    }

    pub fn drop_node(&mut self, node: NodeId) {
        self.orders.retain(|(_, other), _| *other != node);
    }

    /// Drops the launches for a node that registers again, except those of array tasks. A task that lost its launch
    /// would give its cores back, and its prolog would run twice.
    pub fn keep_only_tasks(&mut self, node: NodeId) {
        self.orders.retain(|(occupant, at), held| {
            if *at != node {
                return true;
            }
            held.retain(|order| occupant.task.is_some() && order.job == occupant.job);
            !held.is_empty()
        });
    }

    /// The occupants whose launches wait for a node, each with its attempt.
    pub fn waiting_on(&self, node: NodeId) -> Vec<(RunId, (SubtaskId, Attempt))> {
        let mut waiting = Vec::new();
        for ((occupant, at), held) in &self.orders {
            if *at == node {
                waiting.extend(held.iter().map(|order| (*occupant, order.attempt)));
            }
        }
        waiting
    }

    /// Sends a launch to its node, or holds it until the prologs have ended. `attempt` is that of any of its ranks.
    pub(crate) fn send_launch(
        &mut self,
        effects: &mut Effects<'_>,
        (job, node): (JobId, NodeId),
        attempt: (SubtaskId, Attempt),
        action: ClusterAction,
    ) {
        let (subtask, _) = attempt;
        let may_have_prolog = !effects.occupancies.is_empty() || effects.occupancies.has_hooks(node);
        if may_have_prolog || effects.task_suspended_since(job, subtask).is_some() {
            let occupant = effects.occupant_of(job, subtask);
            if awaits_prolog(effects, job, occupant, node) {
                let held = self.orders.entry((occupant, node)).or_default();
                held.push(HeldOrder { job, attempt, action });
                return;
            }
        }
        effects.open_starters(job, node);
        effects.emit(action);
    }

    /// Sends the order to stop an attempt, or withdraws its launch if that still waits.
    pub(crate) fn send_stop(
        &mut self,
        effects: &mut Effects<'_>,
        (job, node): (JobId, NodeId),
        attempt: (SubtaskId, Attempt),
        action: ClusterAction,
    ) {
        if self.orders.is_empty() {
            effects.emit(action);
            return;
        }
        let (subtask, _) = attempt;
        let key = (effects.occupant_of(job, subtask), node);
        let starts_attempt = |order: &HeldOrder| order.job == job && order.attempts().contains(&attempt);
        if let Some(held) = self.orders.get_mut(&key)
            && let Some(position) = held.iter().position(starts_attempt)
        {
            let attempts = held.remove(position).attempts();
            self.withdrawn.extend(attempts.into_iter().map(|attempt| (job, attempt)));
            if held.is_empty() {
                self.orders.remove(&key);
            }
        } else {
            effects.emit(action);
        }
    }

    pub(crate) fn release_launches(&mut self, effects: &mut Effects<'_>, occupant: RunId) {
        for node in self.nodes_of(occupant) {
            // A task that is launched before the node has listed its attempts would be missed in that list.
            let has_listed = matches!(effects.nodes.live(node), Some(live) if live.has_listed_attempts());
            if occupant.task.is_some() && !has_listed {
                continue;
            }
            let key = (occupant, node);
            if let Some(held) = self.orders.get(&key)
                && let Some(first) = held.first()
                && awaits_prolog(effects, first.job, occupant, node)
            {
                // A script that has lost a node is withdrawn at once, before another node can replace that one.
                let is_void = first.job == occupant.job && has_lost_node_in_prolog(effects, occupant);
                if !is_void || is_suspended(effects, first.job, occupant) {
                    continue;
                }
            }
            for order in self.orders.remove(&key).unwrap_or_default() {
                let (subtask, attempt) = order.attempt;
                if order.job == occupant.job && has_lost_node_in_prolog(effects, occupant) {
                    self.withdrawn.push((order.job, order.attempt));
                } else if effects.is_attempt_current(order.job, subtask, attempt) {
                    effects.open_starters(order.job, node);
                    effects.emit(order.action);
                }
            }
        }
    }

    /// Notes the end of a suspension. The launches wait for the end of the step, because a job is also continued in
    /// order to be stopped.
    pub(crate) fn on_continued(&mut self, id: JobId) {
        if !self.orders.is_empty() {
            self.continued.insert(id);
        }
    }

    pub(crate) fn release_launches_of_continued_jobs(&mut self, effects: &mut Effects<'_>) {
        if self.continued.is_empty() {
            return;
        }
        let continued = std::mem::take(&mut self.continued);
        let mut occupants = BTreeSet::new();
        for (occupant, _) in self.orders.keys() {
            if continued.contains(&occupant.job) {
                occupants.insert(*occupant);
            }
        }
        for occupant in occupants {
            self.release_launches(effects, occupant);
        }
    }

    pub fn has_launch_of(&self, job: JobId, only: Option<SubtaskId>) -> bool {
        let is_named = |(subtask, _): &(SubtaskId, Attempt)| only.is_none() || only == Some(*subtask);
        let mut held = self.orders.values().flatten();
        held.any(|order| order.job == job && order.attempts().iter().any(is_named))
    }
}

/// Whether a job, or the task in which it runs, is suspended.
fn is_suspended(tables: &Tables, job: JobId, occupant: RunId) -> bool {
    let subtask = occupant.task.and_then(|index| tables.decoded_array(occupant.job)?.subtask(index));
    let is_task_suspended =
        matches!(subtask, Some(subtask) if tables.task_suspended_since(occupant.job, subtask).is_some());
    tables.is_suspended(job) || is_task_suspended
}

/// A job that was suspended during its prolog stays unlaunched.
fn awaits_prolog(tables: &Tables, job: JobId, occupant: RunId, node: NodeId) -> bool {
    if is_suspended(tables, job, occupant) {
        return true;
    }
    // The lost launches of a node that registers are repeated before its occupancies are matched. It may have listed a
    // failed prolog, or lack the occupancy that a step needs.
    if !tables.occupancies.is_tracked(node) {
        let must_wait = match tables.occupancies.current_on(occupant, node) {
            Some(key) => matches!(tables.occupancies.get(key), Some(own) if own.has_failed),
            None => tables.occupancies.has_hooks(node) && tables.step_request_of(job).is_some(),
        };
        if must_wait {
            return true;
        }
    }
    if job == occupant.job && (tables.is_script(job) || tables.is_decoded_gang(job)) {
        return tables.occupancies.current(occupant).any(|(_, live)| live.phase == OccupancyPhase::Prolog);
    }
    let Some(key) = tables.occupancies.current_on(occupant, node) else { return false };
    let Some(own) = tables.occupancies.get(key) else { return false };
    // A step may arrive between a failed prolog and the end of its job, which then withdraws the launch.
    let is_late_step = job != occupant.job && own.has_failed && tables.is_being_stopped(occupant.job);
    own.phase == OccupancyPhase::Prolog || is_late_step
}

/// Whether a node of a batch script or task was lost while its launch waited. It starts on all its nodes or not at all.
fn has_lost_node_in_prolog(tables: &Tables, run: RunId) -> bool {
    let Some(view) = tables.job(run.job) else { return false };
    if !view.is_script() || view.kind() == JobKind::Interactive {
        return false;
    }
    let Some(allocation) = tables.allocation_for_run(run) else { return false };
    let is_up = |node: NodeId| matches!(tables.durable.nodes.get(&node), Some(known) if known.is_up);
    tables.is_waiting_for_nodes(run.job) || allocation.holdings().any(|holding| !is_up(holding.node))
}

/// Ends the allocation of a task that was not launched, as after a reported end. It may have a node that is lost or has
/// failed, so the next task must not get it.
pub(crate) fn release_of_task(tables: &Tables, id: JobId, subtask: SubtaskId) -> Option<JobEvent> {
    let task = tables.allocation_for_subtask(id, subtask)?;
    let node = task.holdings().next().map(|holding| holding.node.0);
    Some(JobEvent::Yield(node))
}

/// The steps and dcruns of a script or task that have cores on a node. Their launches may not be ordered yet.
pub(crate) fn inner_jobs_on(tables: &Tables, run: RunId, node: NodeId) -> Vec<JobId> {
    let mut found = Vec::new();
    let Some(allocation) = tables.allocation_for_run(run) else { return found };
    for &id in allocation.jobs() {
        if id != run.job && tables.cores_on(id, node) > 0 {
            found.push(id);
        }
    }
    found
}
