//! What a node reports when it registers. Two dcds may use one node name, through cloned images or equal host names. The
//! second is refused as long as the first may run something, so that no work is launched twice.

use crate::tables::Tables;
use dc_model::cluster::node::NodeIncarnation;
use dc_model::{GresDevice, NodeId, Tick, Topology};

/// Why a registration is rejected as a duplicate of another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DuplicateNode {
    /// Another dcd of this name is connected.
    IsConnected,
    /// Another dcd of this name may run something until its lease ends.
    HasLease,
}

/// What a node reports when it registers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeRegistration {
    pub name: String,
    /// Identifies this run of the node's dcd.
    pub incarnation: NodeIncarnation,
    /// Time since the node's boot, in ns.
    pub uptime_ns: u64,
    pub topology: Topology,
    /// Configured speed, in thousandths of a typical node's; 0 means that it is measured.
    pub speed_permille: u32,
    /// The most memory that all ranks together may have, in bytes; 0 means all memory of the node's NUMA domains.
    pub memory_max_bytes: u64,
    pub devices: Vec<GresDevice>,
}

impl Tables {
    /// Whether a registration comes from another dcd than the one that holds the node's name and a lease. That is so if
    /// its state directory is another, or an older copy of the same, or if it booted before the known dcd was last
    /// heard (both then run from copies of one disk).
    #[must_use]
    pub fn duplicate_node(&self, registration: &NodeRegistration, now: Tick) -> Option<DuplicateNode> {
        let id = *self.durable.node_by_name.get(&registration.name)?;
        let home = self.durable.nodes[&id].state_dir_id?;
        if self.nodes.leases().expiry_of(id).is_none() {
            let must_wait = registration.incarnation.state_dir_id != home && self.has_ending_gang(id);
            return must_wait.then_some(DuplicateNode::HasLease);
        }
        let known = &self.nodes[id];
        let new = &registration.incarnation;
        let old = &known.incarnation;
        let is_older = new.start_count < old.start_count;
        let is_beside = old.start_count > 0
            && new.boot_id != old.boot_id
            && known.last_heard > now.saturating_sub(registration.uptime_ns);
        let is_other = new.state_dir_id != home || is_older || is_beside;
        if !is_other {
            None
        } else if known.connection.is_some() {
            Some(DuplicateNode::IsConnected)
        } else {
            Some(DuplicateNode::HasLease)
        }
    }

    /// Whether the journal still has ranks of an MPI job on a lost node, because the job's other ranks have not ended
    /// or are yet to be reported. A restarted scheduler would launch them again if the node came back without their files.
    fn has_ending_gang(&self, node: NodeId) -> bool {
        let awaits_reports = !self.nodes.have_all_reported();
        for (_, entry) in self.jobs.iter() {
            let live = &entry.live;
            let Some(job) = &live.job else { continue };
            if job.has_unrecorded_ends()
                && job.durable().subtasks.iter().any(|subtask| subtask.node == node.0)
            {
                return true;
            }
            if awaits_reports && job.spec().is_gang() && !job.unreported_attempts_on(node.0).is_empty() {
                return true;
            }
        }
        false
    }
}
