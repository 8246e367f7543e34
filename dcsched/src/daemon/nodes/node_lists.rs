//! Sends starters their position in the job: the job id, their node's index, and the other nodes as they join. The
//! order of nodes belongs to the job's state; this file only tracks what each starter was sent.

use crate::daemon::Daemon;
use dc_job::core_pool::CpuBind;
use dc_job::job::launch_order;
use dc_model::JobUuid;
use dc_model::wire::{StarterPlacement, ToStarter};
use dcsched_core::cluster::{JobId, NodeId};
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct SentNodeLists {
    /// How many of the job's nodes each starter knows.
    known_node_counts: BTreeMap<(JobId, NodeId), u32>,
    /// The fewest cores that a subtask of the job has.
    cores_min: BTreeMap<JobId, u32>,
}

impl SentNodeLists {
    /// Forgets which of its job's nodes a starter knows, so that the next launch sends it the whole list. For a starter
    /// that is new or may have missed messages.
    pub fn reset_starter(&mut self, job: JobId, node: NodeId) {
        self.known_node_counts.remove(&(job, node));
    }

    pub fn on_ended(&mut self, job: JobId) {
        self.cores_min.remove(&job);
        let sent: Vec<_> =
            self.known_node_counts.range((job, 0)..=(job, NodeId::MAX)).map(|(key, _)| *key).collect();
        sent.iter().for_each(|key| {
            self.known_node_counts.remove(key);
        });
    }
}

impl Daemon {
    /// Computes what a new starter is told about its place in the job: the job id, its node's name and index, and the
    /// most ranks it may run.
    pub(crate) fn starter_placement(&mut self, node: NodeId, id: JobId) -> Option<StarterPlacement> {
        self.sent_node_lists.reset_starter(id, node);
        let threads = self.node_facts.get(&node).map_or(0, |facts| facts.threads);
        let (view, node_view) = (self.core.jobs().get(id)?, self.core.nodes().get(node)?);
        let job = view.job()?;
        let spec = job.spec();
        let place = |index, ranks_max| StarterPlacement {
            job: id,
            host: node_view.name().as_bytes().to_vec(),
            node: index,
            ranks_max,
        };
        if spec.is_gang() {
            // The launch of a gang says where its ranks are.
            return Some(place(0, spec.options.ranks));
        }
        let cores_min = *self
            .sent_node_lists
            .cores_min
            .entry(id)
            .or_insert_with(|| spec.needs.iter().map(|need| need.cores).min().unwrap_or(1).max(1));
        let units =
            if matches!(spec.bind(), CpuBind::Thread) { threads } else { node_view.total_and_used_cores().0 };
        let per_node = match view.resource_request().nodes.ranks_per_node {
            0 => u32::MAX,
            count => count,
        };
        let ranks_max = (units / cores_min).min(per_node).min(spec.options.ranks).max(1);
        Some(place(job.durable().node_index(node).unwrap_or(0), ranks_max))
    }

    /// Sends a starter the names of the nodes that joined its job since its last launch. Call before a launch.
    pub(crate) fn send_job_nodes(&mut self, node: NodeId, id: JobId) {
        let Some(view) = self.core.jobs().get(id) else { return };
        let Some(job) = view.job().filter(|job| !job.spec().is_gang()) else { return };
        let nodes = &job.durable().nodes;
        let sent = self.sent_node_lists.known_node_counts.entry((id, node)).or_insert(0);
        let Some(new_nodes) = nodes.get(*sent as usize..).filter(|new_nodes| !new_nodes.is_empty()) else {
            return;
        };
        let (first, uuid) = (std::mem::replace(sent, nodes.len() as u32), view.uuid());
        let names = self.node_name_bytes(new_nodes);
        self.queue_for_starter(node, uuid, &ToStarter::Nodes { first, names });
    }

    /// Sends a starter the names of a gang's nodes, before the gang is launched. `nodes` has the node of each rank.
    pub(crate) fn send_gang_nodes(&mut self, node: NodeId, job: JobUuid, nodes: &[NodeId]) {
        let names = self.node_name_bytes(&launch_order::distinct_nodes(nodes));
        self.queue_for_starter(node, job, &ToStarter::Nodes { first: 0, names });
    }

    fn node_name_bytes(&self, nodes: &[NodeId]) -> Vec<Vec<u8>> {
        let name = |id: &NodeId| self.core.nodes().get(*id).map(|view| view.name().as_bytes().to_vec());
        nodes.iter().map(|id| name(id).unwrap_or_default()).collect()
    }
}
