//! Two dcds may use one node name, through cloned images or equal host names. The second is rejected as long as the
//! first may run something, so that no work is launched twice.

use super::{Action, Cluster, NodeId, Registration};
use dc_model::Tick;
use dc_model::cluster::ClusterRecord;

/// Why a registration is rejected as a duplicate of another node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Twin {
    /// Another dcd of this name is connected.
    IsConnected,
    /// Another dcd of this name may run something until its lease ends.
    HasLease,
}

impl Cluster {
    /// Whether a registration comes from another dcd than the one that holds the node's name and a lease. That is so if
    /// its state directory is another, or an older copy of the same, or if it booted before the known dcd was last
    /// heard (both then run from copies of one disk).
    #[must_use]
    pub fn twin(&self, registration: &Registration, now: Tick) -> Option<Twin> {
        let id = *self.durable.by_name.get(&registration.name)?;
        self.leases.of(id)?;
        let (home, known) = (self.durable.nodes.get(&id)?.home?, self.nodes.get(&id)?);
        let (new, old) = (&registration.incarnation, &known.incarnation);
        let is_older = new.start < old.start;
        let is_beside =
            old.start > 0 && new.boot != old.boot && known.heard > now.saturating_sub(registration.up_ns);
        let is_other = new.home != home || is_older || is_beside;
        is_other.then_some(if known.link.is_some() { Twin::IsConnected } else { Twin::HasLease })
    }

    /// Removes a lost node for good. No job has cores there; results stored there are lost to unfinished
    /// jobs.
    pub(super) fn on_forget(&mut self, id: NodeId, out: &mut Vec<Action>) {
        if self.durable.nodes.get(&id).is_none_or(|seen| seen.up) {
            return;
        }
        let holders = self.durable.allocations.iter().filter(|(_, held)| held.holds.contains_key(&id));
        holders.for_each(|(id, _)| self.hungry.insert(*id));
        self.is_dirty = true;
        self.commit(ClusterRecord::NodeForgotten { node: id }, out);
        if let Some(room) = self.nodes.remove(&id).and_then(|node| node.room) {
            self.rooms.remove(&room);
        }
    }
}
