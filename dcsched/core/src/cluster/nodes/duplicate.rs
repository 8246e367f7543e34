//! Two dcds may use one node name, through cloned images or equal host names. The second is rejected as long as the
//! first may run something, so that no work is launched twice.

use crate::cluster::state::entries::JobEntry;
use crate::cluster::{ClusterAction, NodeId, NodeRegistration, Tables};
use dc_model::Tick;
use dc_model::cluster::ClusterRecord;

/// Why a registration is rejected as a duplicate of another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DuplicateNode {
    /// Another dcd of this name is connected.
    IsConnected,
    /// Another dcd of this name may run something until its lease ends.
    HasLease,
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
        for (_, JobEntry { live, .. }) in self.jobs.iter() {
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

/// Removes a lost node for good. No job has cores there; results stored there are lost to unfinished
/// jobs.
pub(crate) fn on_forget_node(tables: &mut Tables, id: NodeId, out: &mut Vec<ClusterAction>) {
    let Some(node_record) = tables.durable.nodes.get(&id) else { return };
    if node_record.is_up {
        return;
    }
    for holder in tables.durable.allocations_on(id) {
        tables.jobs.mark_pending(holder);
    }
    tables.pass.request_pass();
    tables.commit_record(ClusterRecord::NodeForgotten { node: id }, out);
    tables.nodes.remove(id);
}
