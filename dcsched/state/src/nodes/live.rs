//! A node's live state: its connection, its cores, and which jobs have them.

use super::free::FreeNode;
use super::registration::NodeRegistration;
use crate::journal::JournalCursor;
use crate::tables::Tables;
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::NodeState;
use dc_model::cluster::control::RebootStage;
use dc_model::cluster::node::NodeIncarnation;
use dc_model::{Attempt, JobId, NodeId, SubtaskId, Tick, Topology};
use dcsched_fit::{NameKey, NodeTier};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
pub struct NodeConnection {
    /// The node has listed all its attempts since it registered.
    pub is_listing_complete: bool,
    pub heartbeats: u64,
    pub booted_at: Tick,
    /// The subtasks that the node has listed so far, while it registers.
    pub listed_subtasks: BTreeMap<JobId, BTreeSet<SubtaskId>>,
}

/// Live state of a node that has registered with this scheduler process, or that may still run something.
#[derive(Clone, Debug)]
pub struct LiveNode {
    pub connection: Option<NodeConnection>,
    pub incarnation: NodeIncarnation,
    /// When the node was last heard on any connection; 0 if not since this scheduler started.
    pub last_heard: Tick,
    /// When the node was last heard before its current registration. Set until the node has listed all its attempts.
    pub away_since: Option<Tick>,
    /// Sequence number of the node's `NodeUp` record. Nothing is launched there before that is durable, so that a
    /// restarted scheduler knows where something may run.
    pub up_seq: u64,
    /// Lease duration last sent to this node, in ns; 0 after expiry.
    pub lease_ns: u64,
    /// [`Tables::is_node_ready`] and [`Tables::is_node_usable`], as last sent to the node's jobs.
    pub notified_usability: (bool, bool),
    /// Users whose jobs failed to start here and started elsewhere, and when.
    pub blamed_by: BTreeMap<u32, Tick>,
    /// The node's cores; empty before its first registration.
    pub cores: NodeCorePool,
    /// Other cores and the memory limit that a restarted dcd has reported. Running jobs have the old cores, so the node
    /// drains first.
    pub next_topology: Option<Box<(Topology, u64)>>,
    /// The node's entry in `NodeRegistry::free`.
    pub free_node_key: Option<FreeNode>,
    pub tier: NodeTier,
    pub name_key: NameKey,
    pub speed_permille: u32,
    /// Jobs that have cores on this node.
    pub jobs: BTreeSet<JobId>,
    /// Jobs that have a starter here, or have asked for one.
    pub starter_jobs: BTreeSet<JobId>,
    /// Those of them whose starter is left from an earlier occupancy, and has got no launch in the current one.
    pub idle_starter_jobs: BTreeSet<JobId>,
    /// Ended attempts that a job's starter has announced and not reported yet.
    pub outstanding_ends: BTreeMap<JobId, BTreeSet<(SubtaskId, Attempt)>>,
    /// The last signal sent to each attempt. Stored because the order may be lost with a connection.
    pub stop_signals: BTreeMap<JobId, BTreeMap<(SubtaskId, Attempt), u8>>,
    pub subtasks_done: u64,
    /// Total run time of the node's attempts, in ns.
    sampled_took_ns: u128,
    /// The expected time of those attempts on a typical node, in ns. The ratio of the two is the node's speed.
    sampled_usual_ns: u128,
}

impl LiveNode {
    pub fn unregistered() -> Self {
        Self {
            connection: None,
            incarnation: NodeIncarnation::default(),
            last_heard: 0,
            away_since: None,
            up_seq: 0,
            lease_ns: 0,
            notified_usability: (false, false),
            blamed_by: BTreeMap::new(),
            cores: NodeCorePool::default(),
            next_topology: None,
            free_node_key: None,
            tier: NodeTier::default(),
            name_key: NameKey::default(),
            speed_permille: 1000,
            jobs: BTreeSet::new(),
            starter_jobs: BTreeSet::new(),
            idle_starter_jobs: BTreeSet::new(),
            outstanding_ends: BTreeMap::new(),
            stop_signals: BTreeMap::new(),
            subtasks_done: 0,
            sampled_took_ns: 0,
            sampled_usual_ns: 0,
        }
    }

    fn is_ready(&self, journal: &JournalCursor) -> bool {
        self.has_listed_attempts() && journal.is_durable(self.up_seq)
    }

    pub fn has_listed_attempts(&self) -> bool {
        matches!(&self.connection, Some(connection) if connection.is_listing_complete)
    }

    /// The node's speed, in thousandths of a typical node's: measured once there is enough data, else as configured.
    pub fn effective_speed_permille(&self) -> u32 {
        const SPEED_SAMPLE_NS_MIN: u128 = 1_000_000_000;
        if self.sampled_took_ns < SPEED_SAMPLE_NS_MIN {
            return self.speed_permille.max(1);
        }
        let permille = self.sampled_usual_ns * 1000 / self.sampled_took_ns;
        u32::try_from(permille).unwrap_or(u32::MAX).clamp(50, 20_000)
    }

    /// Updates the node's measured speed with an attempt's run time and its expected time on a typical node. Old
    /// measurements fade.
    pub fn add_speed_sample(&mut self, took_ns: u64, usual_ns: u64) {
        const SPEED_WINDOW_NS: u128 = 600_000_000_000;
        self.sampled_took_ns += u128::from(took_ns);
        self.sampled_usual_ns += u128::from(usual_ns);
        if self.sampled_took_ns > SPEED_WINDOW_NS {
            self.sampled_took_ns /= 2;
            self.sampled_usual_ns /= 2;
        }
    }

    pub fn is_rebooted(&self, registration: &NodeRegistration) -> bool {
        self.incarnation.start_count > 0 && self.incarnation.boot_id != registration.incarnation.boot_id
    }

    pub fn register(&mut self, now: Tick, registration: &NodeRegistration, lease_ns: u64) {
        let is_rebooted = self.is_rebooted(registration);
        let booted_at = if is_rebooted { now } else { now.saturating_sub(registration.uptime_ns) };
        self.incarnation = registration.incarnation;
        let NodeRegistration { topology, memory_max_bytes, .. } = registration;
        let must_drain = !is_rebooted && !self.jobs.is_empty() && !self.cores.has_same_cores(topology);
        if must_drain {
            self.next_topology = Some(Box::new((topology.clone(), *memory_max_bytes)));
        } else {
            self.next_topology = None;
            self.cores.set_topology(topology, *memory_max_bytes);
        }
        self.cores.device_pool.set_devices(&registration.devices);
        if registration.speed_permille > 0 {
            self.speed_permille = registration.speed_permille;
        }
        self.connection = Some(NodeConnection {
            is_listing_complete: false,
            heartbeats: 0,
            booted_at,
            listed_subtasks: BTreeMap::new(),
        });
        self.last_heard = now;
        self.lease_ns = lease_ns;
    }
}

impl Tables {
    /// Whether new work may start on a node.
    pub fn is_node_usable(&self, id: NodeId) -> bool {
        let Some(node) = self.nodes.live(id) else { return false };
        node.is_ready(&self.journal) && node.next_topology.is_none() && self.is_node_in_service(id)
    }

    /// Whether a job may start work on a node. Steps may also start on a draining node: their script would never end
    /// without them. Before a reboot, which no operator has to end, that holds for all jobs in an allocation.
    pub fn is_node_usable_for(&self, job: JobId, id: NodeId) -> bool {
        if self.is_node_usable(id) {
            return true;
        }
        if !self.is_node_ready(id) || matches!(self.reboot_stage(id), Some(RebootStage::Rebooting(_))) {
            return false;
        }
        if self.outer_job(job).is_some() {
            return true;
        }
        if self.reboot_stage(id) != Some(RebootStage::Draining) {
            return false;
        }
        let node_record = &self.durable.nodes[&id];
        node_record.drain_reason.is_none() && matches!(self.allocation_of(job), Some(outer) if outer != job)
    }

    /// Whether a node that has registered can be given work: it has listed what it runs, and its record is on disk.
    #[must_use]
    pub fn is_node_ready(&self, id: NodeId) -> bool {
        let Some(node) = self.nodes.live(id) else { return false };
        node.is_ready(&self.journal)
    }

    /// Whether a node is neither lost nor drained, and is not about to go down.
    #[must_use]
    pub fn is_node_in_service(&self, id: NodeId) -> bool {
        let durable = &self.durable;
        let Some(node_record) = durable.nodes.get(&id) else { return false };
        node_record.is_up && node_record.drain_reason.is_none() && !durable.control.closes_node(id)
    }

    /// The node's state as shown to users.
    pub fn node_state(&self, id: NodeId) -> NodeState {
        let Some(node_record) = self.durable.nodes.get(&id) else { return NodeState::Lost };
        if !node_record.is_up {
            return NodeState::Lost;
        }
        let Some(live) = self.nodes.live(id) else { return NodeState::Suspect };
        if live.connection.is_none() {
            NodeState::Suspect
        } else if self.is_node_in_service(id) && live.next_topology.is_none() {
            NodeState::Up
        } else if self.is_node_idle(id) {
            NodeState::Drained
        } else {
            NodeState::Draining
        }
    }

    /// Records whether a job has a starter on a node. Returns whether that has changed.
    pub fn set_has_starter(&mut self, id: JobId, node: NodeId, is_opened: bool) -> bool {
        // A node may report a starter of a job that has been forgotten.
        let Some(live) = self.jobs.live_mut(id) else { return false };
        let Some(live_node) = self.nodes.live_mut(node) else { return false };
        live_node.idle_starter_jobs.remove(&id);
        if is_opened {
            live_node.starter_jobs.insert(id);
            live.starter_nodes.insert(node)
        } else {
            live_node.starter_jobs.remove(&id);
            live.starter_nodes.remove(&node)
        }
    }
}
