//! A node's live state: its connection, its cores, and which jobs have them.

use super::cores::Cores;
use super::room::Room;
use super::{Action, Cluster, JobId, NodeId, Registration};
use dc_model::cluster::NodeState;
use dc_model::cluster::node::Incarnation;
use dc_model::{Attempt, SubtaskId, Tick};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
pub(super) struct Link {
    /// The node has listed all its attempts since it registered.
    pub settled: bool,
    pub heartbeats: u64,
    pub booted: Tick,
    /// The subtasks that the node has listed so far, while it registers.
    pub held: BTreeMap<JobId, BTreeSet<SubtaskId>>,
}

/// Live state of a node that has registered with this scheduler process, or that may still run something.
#[derive(Clone, Debug)]
pub(super) struct LiveNode {
    pub link: Option<Link>,
    pub incarnation: Incarnation,
    /// When the node was last heard on any connection; 0 if not since this scheduler started.
    pub heard: Tick,
    /// The last contact before the current registration. Set until the node has listed all its attempts.
    pub away_since: Option<Tick>,
    /// Sequence number of the node's `NodeUp` record. Nothing is launched there before that is durable, so that a
    /// restarted scheduler knows where something may run.
    pub up_seq: u64,
    /// Lease duration last sent to this node, in ns; 0 after expiry.
    pub lease_ns: u64,
    /// [`Cluster::is_node_ready`] and [`Cluster::is_node_usable`], as last sent to the node's jobs.
    pub told_usable: (bool, bool),
    /// Users whose jobs failed to start here and started elsewhere, and when.
    pub blamed_by: BTreeMap<u32, Tick>,
    /// The node's cores; empty before its first registration.
    pub cores: Cores,
    /// The node's entry in `Cluster::free_nodes`.
    pub room: Option<Room>,
    pub speed_permille: u32,
    /// Jobs that have cores on this node.
    pub jobs: BTreeSet<JobId>,
    /// Jobs that have a starter here, or have asked for one.
    pub opened: BTreeSet<JobId>,
    /// Ended attempts that a job's starter has announced and not reported yet.
    pub outstanding: BTreeMap<JobId, BTreeSet<(SubtaskId, Attempt)>>,
    /// The last signal sent to each attempt. Stored because the order may be lost with a connection.
    pub stops: BTreeMap<JobId, BTreeMap<(SubtaskId, Attempt), u8>>,
    pub done: u64,
    /// Total run time of the node's attempts, and their expected time on a typical node, in ns. The ratio is its speed.
    pub measured: (u128, u128),
}

impl LiveNode {
    pub fn unheard() -> Self {
        Self {
            link: None,
            incarnation: Incarnation::default(),
            heard: 0,
            away_since: None,
            up_seq: 0,
            lease_ns: 0,
            told_usable: (false, false),
            blamed_by: BTreeMap::new(),
            cores: Cores::default(),
            room: None,
            speed_permille: 1000,
            jobs: BTreeSet::new(),
            opened: BTreeSet::new(),
            outstanding: BTreeMap::new(),
            stops: BTreeMap::new(),
            done: 0,
            measured: (0, 0),
        }
    }

    pub fn is_settled(&self) -> bool {
        self.link.as_ref().is_some_and(|link| link.settled)
    }

    /// The node's speed, in thousandths of a typical node's: measured once there is enough data, else as configured.
    pub fn speed(&self) -> u32 {
        const ENOUGH_NS: u128 = 1_000_000_000;
        let (took, usual) = self.measured;
        if took < ENOUGH_NS {
            return self.speed_permille.max(1);
        }
        u32::try_from(usual * 1000 / took).unwrap_or(u32::MAX).clamp(50, 20_000)
    }

    /// Adds an attempt's run time and its expected time on a usual node. Old measurements fade.
    pub fn measure(&mut self, took_ns: u64, usual_ns: u64) {
        const FADES_NS: u128 = 600_000_000_000;
        self.measured.0 += u128::from(took_ns);
        self.measured.1 += u128::from(usual_ns);
        if self.measured.0 > FADES_NS {
            self.measured = (self.measured.0 / 2, self.measured.1 / 2);
        }
    }

    pub fn is_rebooted(&self, registration: &Registration) -> bool {
        self.incarnation.start > 0 && self.incarnation.boot != registration.incarnation.boot
    }

    pub fn register(&mut self, now: Tick, registration: &Registration, lease_ns: u64) {
        let booted =
            if self.is_rebooted(registration) { now } else { now.saturating_sub(registration.up_ns) };
        self.incarnation = registration.incarnation;
        self.cores.set_topology(&registration.topology, registration.memory_max_bytes);
        self.cores.stock.set_all(&registration.devices);
        if registration.speed_permille > 0 {
            self.speed_permille = registration.speed_permille;
        }
        self.link = Some(Link { settled: false, heartbeats: 0, booted, held: BTreeMap::new() });
        self.heard = now;
        self.lease_ns = lease_ns;
    }
}

impl Cluster {
    /// Whether new work may start on a node.
    pub(super) fn is_usable(&self, id: NodeId) -> bool {
        self.is_ready(id) && self.is_in_service(id)
    }

    /// Whether a job may start work on a node. Steps may also start on a draining node: their script would never end
    /// without them.
    pub(super) fn is_usable_for(&self, job: JobId, id: NodeId) -> bool {
        self.is_ready(id) && (self.is_in_service(id) || self.is_step(job))
    }

    pub(super) fn is_ready(&self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.is_settled() && node.up_seq <= self.durable_seq)
    }

    /// Whether a node is neither lost nor drained.
    pub(super) fn is_in_service(&self, id: NodeId) -> bool {
        self.durable.nodes.get(&id).is_some_and(|seen| seen.up && seen.drained.is_none())
    }

    /// Makes nodes usable whose `NodeUp` record has become durable.
    pub(super) fn note_usable(&mut self, now: Tick, out: &mut Vec<Action>) {
        while let Some((_, node)) =
            self.up_pending.front().copied().filter(|(seq, _)| *seq <= self.durable_seq)
        {
            self.up_pending.pop_front();
            self.tell_withdrawn(now, node, out);
            self.is_dirty = true;
        }
    }

    /// Records whether a job has a starter on a node. Returns whether that has changed.
    pub(super) fn set_opened(&mut self, id: JobId, node: NodeId, is_opened: bool) -> bool {
        let (Some(live), Some(node_now)) = (self.jobs.get_mut(&id), self.nodes.get_mut(&node)) else {
            return false;
        };
        if is_opened {
            node_now.opened.insert(id);
            live.opened.insert(node)
        } else {
            node_now.opened.remove(&id);
            live.opened.remove(&node)
        }
    }

    /// The node's state as shown to users.
    pub(super) fn node_state(&self, id: NodeId) -> NodeState {
        let Some(seen) = self.durable.nodes.get(&id) else { return NodeState::Lost };
        let live = self.nodes.get(&id);
        if !seen.up {
            NodeState::Lost
        } else if live.is_none_or(|node| node.link.is_none()) {
            NodeState::Suspect
        } else if seen.drained.is_none() {
            NodeState::Up
        } else if live.is_some_and(|node| node.jobs.is_empty()) {
            NodeState::Drained
        } else {
            NodeState::Draining
        }
    }
}
