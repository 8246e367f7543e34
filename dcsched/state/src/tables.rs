//! The tables that all decisions read: the journal, jobs, nodes, allocations and queues. Nothing here passes an event to a job.

use crate::action::ClusterAction;
use crate::allocations::gathers::{EarlyGathers, GatherJobs};
use crate::allocations::steps::StepTracker;
use crate::allocations::table::AllocationTable;
use crate::config::ClusterConfig;
use crate::durable::DurableClusterState;
use crate::jobs::table::JobTable;
use crate::journal::JournalCursor;
use crate::nodes::occupancies::OccupancyTable;
use crate::nodes::registry::NodeRegistry;
use crate::pass::state::PassState;
use dc_model::NodeId;
use dc_model::cluster::{ClusterRecord, NodeSize};
use dcsched_fit::NodeSizes;
use dcsched_policy::QueueIndex;

#[derive(Default, Debug)]
pub struct Tables {
    pub config: ClusterConfig,
    pub journal: JournalCursor,
    pub durable: DurableClusterState,
    pub jobs: JobTable,
    pub nodes: NodeRegistry,
    pub allocations: AllocationTable,
    pub steps: StepTracker,
    pub gathers: GatherJobs,
    pub early_gathers: EarlyGathers,
    pub occupancies: OccupancyTable,
    pub queue_index: QueueIndex,
    pub pass: PassState,
}

impl NodeSizes for Tables {
    fn node_size(&self, node: NodeId) -> Option<&NodeSize> {
        Tables::node_size(self, node)
    }

    fn limited_gpu_types(&self) -> &[String] {
        &self.queue_index.policy().limited_gpu_types
    }
}

impl Tables {
    /// Applies a record to the durable state and appends it to the journal.
    pub fn commit_record(&mut self, record: ClusterRecord, out: &mut Vec<ClusterAction>) {
        let updated = self.apply_record(&record, |_, _| None);
        assert!(updated.is_ok(), "the core proposed what cannot stand: {record:?}");
        if matches!(record, ClusterRecord::NodeSeen { .. } | ClusterRecord::NodeForgotten { .. }) {
            self.queue_index.drop_node_map();
        }
        self.journal.append(record, 0, out);
    }
}
