//! Sends starters their position in the job: the job id, their node's index, and the other nodes as they join. The
//! order of nodes belongs to the job's state; this file only tracks what each starter was sent.

use super::Daemon;
use dc_model::JobUuid;
use dc_model::wire::{Place, ToStarter};
use dcsched_core::cluster::{JobId, NodeId};
use dcsched_core::job::order;
use dcsched_core::place::Bind;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub struct Places {
    /// How many of the job's nodes each starter knows.
    told: BTreeMap<(JobId, NodeId), u32>,
    /// The fewest cores that a subtask of the job has.
    cores_min: BTreeMap<JobId, u32>,
}

impl Places {
    /// Makes the next launch send all nodes, to a starter that is new or may have missed messages.
    pub fn tell_again(&mut self, job: JobId, node: NodeId) {
        self.told.remove(&(job, node));
    }

    pub fn on_ended(&mut self, job: JobId) {
        self.cores_min.remove(&job);
        let told: Vec<_> = self.told.range((job, 0)..=(job, NodeId::MAX)).map(|(key, _)| *key).collect();
        told.iter().for_each(|key| {
            self.told.remove(key);
        });
    }
}

impl Daemon {
    /// Computes a new starter's position in its job.
    pub(super) fn place(&mut self, node: NodeId, id: JobId) -> Option<Place> {
        self.places.tell_again(id, node);
        let threads = self.facts.get(&node).map_or(0, |facts| facts.threads);
        let (view, node_view) = (self.core.job(id)?, self.core.node(node)?);
        let job = view.job()?;
        let spec = job.spec();
        let place = |index, ranks_max| Place {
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
            .places
            .cores_min
            .entry(id)
            .or_insert_with(|| spec.needs.iter().map(|need| need.cores).min().unwrap_or(1).max(1));
        let units = if matches!(spec.bind(), Bind::Thread) { threads } else { node_view.cores().0 };
        let per_node = match view.wants().nodes.ranks_per_node {
            0 => u32::MAX,
            count => count,
        };
        let ranks_max = (units / cores_min).min(per_node).min(spec.options.ranks).max(1);
        Some(place(job.durable().index_of(node).unwrap_or(0), ranks_max))
    }

    /// Before a launch: sends the nodes that joined the job since the last launch there.
    pub(super) fn tell_nodes_of_job(&mut self, node: NodeId, id: JobId) {
        let Some(view) = self.core.job(id) else { return };
        let Some(job) = view.job().filter(|job| !job.spec().is_gang()) else { return };
        let nodes = &job.durable().nodes;
        let told = self.places.told.entry((id, node)).or_insert(0);
        let Some(news) = nodes.get(*told as usize..).filter(|news| !news.is_empty()) else { return };
        let (first, uuid) = (std::mem::replace(told, nodes.len() as u32), view.uuid());
        let names = self.names_of(news);
        self.order(node, uuid, &ToStarter::Nodes { first, names });
    }

    /// Before a gang's launch: sends its nodes. `nodes`: the node of each rank.
    pub(super) fn tell_nodes_of_gang(&mut self, node: NodeId, job: JobUuid, nodes: &[NodeId]) {
        let names = self.names_of(&order::in_order(nodes));
        self.order(node, job, &ToStarter::Nodes { first: 0, names });
    }

    fn names_of(&self, nodes: &[NodeId]) -> Vec<Vec<u8>> {
        let name = |id: &NodeId| self.core.node(*id).map(|view| view.name().as_bytes().to_vec());
        nodes.iter().map(|id| name(id).unwrap_or_default()).collect()
    }
}
