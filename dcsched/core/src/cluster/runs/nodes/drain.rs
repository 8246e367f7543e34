//! Drains and resumes a node, and sets it down.

use crate::cluster::Cluster;
use dc_model::cluster::control::ControlRecord;
use dc_model::cluster::{ClusterRecord, NodeCheck};
use dc_model::{NodeId, Tick};
use dcsched_state::ClusterAction;

impl Cluster {
    /// Drains a node, so that nothing new starts there, or resumes it.
    pub(crate) fn on_drain(
        &mut self,
        now: Tick,
        node: NodeId,
        drain: bool,
        reason: String,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(record) = self.tables.durable.nodes.get(&node) else { return };
        if !drain {
            // Whatever made the node refuse jobs may have been repaired.
            self.tables.jobs.clear_faults_of_node(node);
            if let Some(live_node) = self.tables.nodes.live_mut(node) {
                live_node.blamed_by.clear();
            }
            self.tables.pass.request_pass();
        }
        let new_reason = if drain { Some(&reason) } else { None };
        if record.drain_reason.as_ref() == new_reason {
            return;
        }
        let is_full = drain && NodeCheck::of_drain_reason(&reason) == Some(NodeCheck::DiskSpace);
        self.tables.commit_record(ClusterRecord::NodeDrain { node, drain, reason }, out);
        self.tables.pass.request_pass();
        self.update_node(now, node, out);
        if is_full {
            for id in Vec::from_iter(self.tables.jobs.ids()) {
                self.stop_if_out_of_spools(now, id, out);
            }
        }
    }

    pub(crate) fn set_node_down(
        &mut self,
        now: Tick,
        node: NodeId,
        reason: String,
        out: &mut Vec<ClusterAction>,
    ) {
        self.on_drain(now, node, true, reason, out);
        if self.tables.durable.nodes.contains_key(&node) && !self.tables.durable.control.down.contains(&node)
        {
            self.tables.record_control(ControlRecord::NodeDown { node }, out);
        }
    }
}
