//! What the checks of features may read of a simulation while its scheduler runs.

use crate::faults::FaultRates;
use crate::node::SimNode;
use crate::random_jobs::{SimJob, job_index};
use crate::run::SECOND;
use dc_model::cluster::ClusterRecord;
use dc_model::{JobId, NodeId, Tick};
use dcsched_core::cluster::Cluster;
use std::collections::BTreeMap;
use std::ops::Range;

pub struct WorldView<'a> {
    pub now: Tick,
    pub faults: FaultRates,
    pub epoch: u32,
    pub jobs: &'a [SimJob],
    pub nodes: &'a [SimNode],
    /// The connection of each node, as the scheduler has it.
    pub links: &'a [Option<u64>],
    /// The node index for each node number in the journal.
    pub node_indices: &'a BTreeMap<NodeId, usize>,
    pub records: &'a [ClusterRecord],
    pub maintenances: &'a [Range<Tick>],
    /// The core after the event whose actions are being checked.
    pub cluster: &'a Cluster,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DrainState {
    InService,
    Drained,
    /// The node is drained with `--move`.
    Moving,
}

impl WorldView<'_> {
    pub fn job_index_of(&self, id: JobId) -> Option<usize> {
        let view = self.cluster.tables().job(id)?;
        Some(job_index(view.uuid()))
    }

    /// Whether a node has had a working connection for long enough that the scheduler knows all about it.
    pub fn is_in_contact(&self, at: usize) -> bool {
        match &self.nodes[at].link {
            Some(link) => {
                self.links[at] == Some(link.number) && !link.has_fault && link.since + 5 * SECOND < self.now
            }
            None => false,
        }
    }

    /// The state of a node according to the journal.
    pub fn drain_state(&self, id: NodeId) -> DrainState {
        let mut state = DrainState::InService;
        for record in self.records {
            match *record {
                ClusterRecord::NodeDrain { node, drain: false, .. } if node == id => {
                    state = DrainState::InService;
                }
                ClusterRecord::NodeDrain { node, .. } if node == id && state == DrainState::InService => {
                    state = DrainState::Drained;
                }
                ClusterRecord::MoveOrdered { node } if node == id => state = DrainState::Moving,
                _ => {}
            }
        }
        state
    }
}
