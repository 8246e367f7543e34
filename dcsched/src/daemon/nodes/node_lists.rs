//! Sends starters their position in the job: the job id, their node's index, and the other nodes as they join. The
//! order of nodes belongs to the job's state; this file only tracks what each starter was sent.

use super::NodeLinks;
use crate::daemon::net::connections::Connections;
use dc_job::core_pool::CpuBind;
use dc_model::wire::{StarterPlacement, ToStarter};
use dcsched_core::cluster::{Cluster, JobId, NodeId};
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
        while let Some((&starter, _)) =
            self.known_node_counts.range((job, NodeId::MIN)..=(job, NodeId::MAX)).next()
        {
            self.known_node_counts.remove(&starter);
        }
    }
}

pub(super) fn node_name_bytes(core: &Cluster, nodes: &[u32]) -> Vec<Vec<u8>> {
    let name = |node: &u32| match core.tables().node(NodeId(*node)) {
        Some(view) => view.name().as_bytes().to_vec(),
        None => Vec::new(),
    };
    nodes.iter().map(name).collect()
}

impl NodeLinks {
    /// Computes what a new starter is told about its place in the job: the job id, its node's name and index, and the
    /// most ranks it may run.
    pub fn starter_placement(&mut self, core: &Cluster, node: NodeId, id: JobId) -> Option<StarterPlacement> {
        self.sent_node_lists.reset_starter(id, node);
        let view = core.tables().job(id)?;
        let node_view = core.tables().node(node)?;
        let job = view.job()?;
        let spec = job.spec();
        let host = node_view.name().as_bytes().to_vec();
        if spec.is_gang() {
            // The launch of a gang says where its ranks are.
            return Some(StarterPlacement { job: id.0, host, node: 0, ranks_max: spec.options.ranks });
        }
        let fewest_cores = || spec.needs.iter().map(|need| need.cores).min().unwrap_or(1).max(1);
        let cores_min = *self.sent_node_lists.cores_min.entry(id).or_insert_with(fewest_cores);
        let units = match spec.bind() {
            CpuBind::Thread => self.threads(node),
            _ => node_view.total_and_used_cores().0,
        };
        let per_node = match view.resource_request().nodes.ranks_per_node {
            0 => u32::MAX,
            count => count,
        };
        let ranks_max = (units / cores_min).min(per_node).min(spec.options.ranks).max(1);
        Some(StarterPlacement {
            job: id.0,
            host,
            node: job.durable().node_index(node.0).unwrap_or(0),
            ranks_max,
        })
    }

    /// Sends a starter the names of the nodes that joined its job since its last launch. Call before a launch.
    pub fn send_job_nodes(&mut self, connections: &mut Connections, core: &Cluster, node: NodeId, id: JobId) {
        let Some(view) = core.tables().job(id) else { return };
        let Some(job) = view.job().filter(|job| !job.spec().is_gang()) else { return };
        let nodes = &job.durable().nodes;
        let sent = self.sent_node_lists.known_node_counts.entry((id, node)).or_insert(0);
        if *sent as usize >= nodes.len() {
            return;
        }
        let first = std::mem::replace(sent, nodes.len() as u32);
        let names = node_name_bytes(core, &nodes[first as usize..]);
        self.queue_for_starter(connections, node, view.uuid(), &ToStarter::Nodes { first, names });
    }
}
