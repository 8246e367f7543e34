//! The occupancies of all nodes, by node and by job.

use crate::journal::AfterSync;
use crate::tables::Tables;
use dc_model::cluster::RunId;
use dc_model::cluster::occupancy::{JobWaitStatus, Occupancy, OccupancyPhase, OccupancyState};
use dc_model::{Attempt, JobId, NodeId, SubtaskId, Tick};
use std::collections::{BTreeMap, BTreeSet};

/// A node, and the number of an occupancy there.
pub type OccupancyKey = (NodeId, u64);

/// The cores and memory that a job has given back, which stay taken in the node's pool.
#[derive(Default, Debug)]
pub struct KeptResources {
    pub cores: Vec<u32>,
    pub mem_bytes: u64,
}

#[derive(Debug)]
pub struct LiveOccupancy {
    pub description: Occupancy,
    pub needs_prolog: bool,
    /// As the node has last reported it.
    pub phase: OccupancyPhase,
    pub has_failed: bool,
    /// The job has left the node, and will not return to this occupancy.
    pub has_left: bool,
    /// The cores that the job has.
    pub held: BTreeSet<u32>,
    pub kept: KeptResources,
    /// The attempt of an array's task.
    pub attempt: Option<(SubtaskId, Attempt)>,
    pub status: Option<JobWaitStatus>,
    /// The subtask whose failure `status` has.
    pub failed_subtask: Option<SubtaskId>,
    /// The node was sent the begin, or has listed the occupancy.
    pub is_known_to_node: bool,
    is_listed: bool,
}

impl LiveOccupancy {
    pub fn new(description: Occupancy, needs_prolog: bool) -> Self {
        Self {
            description,
            needs_prolog,
            phase: OccupancyPhase::Prolog,
            has_failed: false,
            has_left: false,
            held: BTreeSet::new(),
            kept: KeptResources::default(),
            attempt: None,
            status: None,
            failed_subtask: None,
            is_known_to_node: false,
            is_listed: true,
        }
    }

    pub fn occupant(&self) -> RunId {
        RunId::new(self.description.job, self.description.task)
    }

    pub fn set_state(&mut self, state: &OccupancyState) {
        self.phase = state.phase;
        self.has_failed = !state.failure.is_empty();
        self.has_left |= state.phase >= OccupancyPhase::Epilog;
    }
}

#[derive(Default, Debug)]
pub struct OccupancyTable {
    all: BTreeMap<OccupancyKey, LiveOccupancy>,
    by_occupant: BTreeSet<(RunId, OccupancyKey)>,
    /// The nodes that have asked for occupancies, each with whether it has finished registering.
    nodes: BTreeMap<NodeId, bool>,
    last_number: u64,
    /// Occupancies that have begun or grown since the last order to their node.
    pub unsent_begins: BTreeSet<OccupancyKey>,
    pub unsent_ends: BTreeSet<OccupancyKey>,
    /// Failed occupancies, which last until their node's drain is durable.
    pub awaiting_drain: AfterSync<OccupancyKey>,
}

impl OccupancyTable {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Whether jobs get occupancies of this node.
    pub fn is_tracked(&self, node: NodeId) -> bool {
        self.nodes.get(&node) == Some(&true)
    }

    /// Whether a node has asked for occupancies. This is known before the end of its registration.
    pub fn has_hooks(&self, node: NodeId) -> bool {
        self.nodes.contains_key(&node)
    }

    pub fn has_kept_cores(&self, node: NodeId) -> bool {
        self.on_node(node).any(|(_, live)| !live.kept.cores.is_empty())
    }

    /// A node that a task occupies, or a job with any of its tasks.
    pub fn first_node_of(&self, run: RunId) -> Option<NodeId> {
        let occupants = if run.task.is_some() { run..=run } else { RunId::all_of(run.job) };
        let first = (*occupants.start(), (NodeId::MIN, 0));
        let last = (*occupants.end(), (NodeId::MAX, u64::MAX));
        self.by_occupant.range(first..=last).next().map(|(_, (node, _))| *node)
    }

    /// Time only moves forward, also across restarts, so no earlier scheduler has used the number.
    pub fn next_number(&mut self, now: Tick) -> u64 {
        self.last_number = now.max(self.last_number.saturating_add(1));
        self.last_number
    }

    pub fn insert(&mut self, node: NodeId, live: LiveOccupancy) -> OccupancyKey {
        let key = (node, live.description.number);
        self.last_number = self.last_number.max(live.description.number);
        self.by_occupant.insert((live.occupant(), key));
        self.all.insert(key, live);
        key
    }

    pub fn remove(&mut self, key: OccupancyKey) -> Option<LiveOccupancy> {
        let live = self.all.remove(&key)?;
        self.by_occupant.remove(&(live.occupant(), key));
        Some(live)
    }

    pub fn get(&self, key: OccupancyKey) -> Option<&LiveOccupancy> {
        self.all.get(&key)
    }

    pub fn get_mut(&mut self, key: OccupancyKey) -> Option<&mut LiveOccupancy> {
        self.all.get_mut(&key)
    }

    pub fn on_node(&self, node: NodeId) -> impl Iterator<Item = (OccupancyKey, &LiveOccupancy)> {
        self.all.range((node, 0)..=(node, u64::MAX)).map(|(key, live)| (*key, live))
    }

    pub fn of_job(&self, id: JobId) -> impl Iterator<Item = (OccupancyKey, &LiveOccupancy)> {
        let later = self.by_occupant.range((RunId::of_job(id), (NodeId::MIN, 0))..);
        let own = later.take_while(move |(occupant, _)| occupant.job == id);
        own.map(|(_, key)| (*key, &self.all[key]))
    }

    /// The occupancies that an occupant has not left.
    pub fn current(&self, occupant: RunId) -> impl Iterator<Item = (OccupancyKey, &LiveOccupancy)> {
        let all = self.by_occupant.range((occupant, (NodeId::MIN, 0))..=(occupant, (NodeId::MAX, u64::MAX)));
        all.map(|(_, key)| (*key, &self.all[key])).filter(|(_, live)| !live.has_left)
    }

    /// The nodes that an occupant has left, and whose epilogs are yet to end.
    pub fn nodes_with_due_epilog(&self, occupant: RunId) -> impl Iterator<Item = NodeId> {
        let all = self.by_occupant.range((occupant, (NodeId::MIN, 0))..=(occupant, (NodeId::MAX, u64::MAX)));
        let left = all.filter(|(_, key)| self.all[key].has_left);
        left.map(|(_, (node, _))| *node).filter(|node| self.is_tracked(*node))
    }

    pub fn current_on(&self, occupant: RunId, node: NodeId) -> Option<OccupancyKey> {
        let all = self.by_occupant.range((occupant, (node, 0))..=(occupant, (node, u64::MAX)));
        all.map(|(_, key)| *key).find(|key| !self.all[key].has_left)
    }

    /// The occupancies of a node that a job or its tasks have not left.
    pub fn current_of_job(&self, id: JobId, node: NodeId) -> Vec<OccupancyKey> {
        let mut keys = Vec::new();
        for (key, live) in self.on_node(node) {
            if live.occupant().job == id && !live.has_left {
                keys.push(key);
            }
        }
        keys
    }

    /// The occupancies of a node whose cores a job has not given back, the newest first.
    pub fn holding_cores_of_job(&self, id: JobId, node: NodeId) -> Vec<OccupancyKey> {
        let mut keys = Vec::new();
        for (key, live) in self.on_node(node) {
            if live.occupant().job == id && (!live.has_left || !live.held.is_empty()) {
                keys.push(key);
            }
        }
        keys.reverse();
        keys
    }

    /// Ends the occupancy of a task's run while its array still has the cores. They wait for the epilog when the
    /// array gives them back.
    pub fn mark_replaced(&mut self, key: OccupancyKey) {
        if let Some(live) = self.all.get_mut(&key) {
            live.has_left = true;
        }
        self.unsent_ends.insert(key);
    }

    pub fn mark_left(&mut self, key: OccupancyKey) {
        if let Some(live) = self.all.get_mut(&key) {
            live.has_left = true;
            live.held.clear();
        }
        self.unsent_ends.insert(key);
    }

    /// Stops tracking a node until it has registered again. Returns the cores and memory that were kept there.
    pub fn suspend_node(&mut self, node: NodeId) -> Vec<KeptResources> {
        self.nodes.remove(&node);
        self.unsent_begins.retain(|(other, _)| *other != node);
        self.unsent_ends.retain(|(other, _)| *other != node);
        self.awaiting_drain.retain(|(other, _)| *other != node);
        let mut kept = Vec::new();
        for (_, live) in self.all.range_mut((node, 0)..=(node, u64::MAX)) {
            live.is_listed = false;
            live.held.clear();
            kept.push(std::mem::take(&mut live.kept));
        }
        kept
    }

    pub fn on_listed(&mut self, node: NodeId, listed: Vec<(Occupancy, OccupancyState)>) {
        self.nodes.insert(node, false);
        for (description, state) in listed {
            let known = self.remove((node, description.number));
            let mut live = LiveOccupancy { is_known_to_node: true, ..LiveOccupancy::new(description, true) };
            if let Some(known) = known {
                live.has_left = known.has_left;
                live.status = known.status;
                live.failed_subtask = known.failed_subtask;
            }
            live.set_state(&state);
            self.insert(node, live);
        }
    }

    /// Drops the occupancies that a node has not listed, and tracks it if it has sent a list. Returns their occupants.
    pub fn finish_listing(&mut self, node: NodeId) -> Vec<RunId> {
        if let Some(is_tracked) = self.nodes.get_mut(&node) {
            *is_tracked = true;
        }
        let mut unlisted = Vec::new();
        let mut occupants = Vec::new();
        for (key, live) in self.on_node(node) {
            if !live.is_listed {
                unlisted.push(key);
                occupants.push(live.occupant());
            }
        }
        for key in unlisted {
            self.remove(key);
        }
        occupants
    }

    /// Whether an occupant has a newer occupancy of the same node, which it has not left.
    pub fn has_successor(&self, occupant: RunId, (node, number): OccupancyKey) -> bool {
        self.current(occupant)
            .any(|((other_node, other_number), _)| other_node == node && other_number > number)
    }
}

impl Tables {
    /// The tasks of a job, or the job itself, whose epilogs are due or running, each with its node.
    pub fn completing_nodes(&self, id: JobId) -> impl Iterator<Item = (Option<u32>, NodeId)> {
        let left = self.occupancies.of_job(id).filter(|(_, live)| live.has_left);
        left.map(|((node, _), live)| (live.occupant().task, node))
    }

    /// A node on which the epilog of a requeued script is yet to end. Until then the script gets no nodes.
    pub fn node_of_earlier_epilog(&self, id: JobId) -> Option<NodeId> {
        let (_, node) = self.completing_nodes(id).find(|(task, _)| task.is_none())?;
        let allocation = self.own_allocation(id)?;
        let is_waiting = allocation.pools().is_empty() && !self.is_job_running(id);
        if is_waiting { Some(node) } else { None }
    }

    /// The jobs whose epilogs are due or running on a node.
    pub fn completing_jobs(&self, node: NodeId) -> impl Iterator<Item = JobId> {
        let left = self.occupancies.on_node(node).filter(|(_, live)| live.has_left);
        left.map(|(_, live)| live.occupant().job)
    }

    /// Whether no job has cores of a node, and no epilog is due there.
    #[must_use]
    pub fn is_node_idle(&self, node: NodeId) -> bool {
        let Some(live) = self.nodes.live(node) else { return false };
        live.jobs.is_empty() && self.occupancies.on_node(node).next().is_none()
    }

    /// Whether the job has an occupancy of the node, so that the node's hooks may ask about it.
    #[must_use]
    pub fn occupies_node(&self, id: JobId, node: NodeId) -> bool {
        self.occupancies.of_job(id).any(|((occupied, _), _)| occupied == node)
    }

    /// The occupant for which a job's subtask runs.
    pub fn occupant_of(&self, id: JobId, subtask: SubtaskId) -> RunId {
        let view = self.view_of(id);
        let request = view.resource_request();
        match self.allocation_of(id) {
            Some(outer) if self.allocations.has_own(outer) => RunId::of_job(outer),
            Some(outer) => RunId::new(outer, request.parent_task()),
            None => {
                let Some(job) = view.job() else { return RunId::of_job(id) };
                let Some(array) = &job.spec().options.array else { return RunId::of_job(id) };
                RunId::new(id, array.index(subtask))
            }
        }
    }

    /// Whether any node runs the prolog of a job that is no array.
    #[must_use]
    pub fn runs_prolog_of(&self, id: JobId) -> bool {
        self.occupancies.current(RunId::of_job(id)).any(|(_, live)| live.phase == OccupancyPhase::Prolog)
    }

    /// Whether nothing of a job can have been launched on a node since its last epilog there.
    pub fn is_before_first_launch(&self, id: JobId, node: NodeId) -> bool {
        if self.occupancies.current_of_job(id, node).is_empty() {
            return false;
        }
        let Some(live) = self.nodes.live(node) else { return false };
        let has_launch = live.starter_jobs.contains(&id) && !live.idle_starter_jobs.contains(&id);
        live.has_listed_attempts() && !has_launch
    }
}
