//! The tables that all decisions read: the journal, jobs, nodes, allocations and queues. They know nothing of the
//! components of [`super::Cluster`], and nothing here passes an event to a job.

mod effects;
pub(super) mod ended_jobs;
pub(super) mod job_map;
mod job_table;
mod journal;
mod node_registry;

pub(crate) use effects::Effects;
pub(crate) use journal::{AfterSync, JournalCursor};

use super::allocations::AllocationTable;
use super::jobs::early_gather::EarlyGathers;
use super::jobs::gather::GatherJobs;
use super::jobs::step::StepTracker;
use super::occupancy::OccupancyTable;
use super::priority::queue_index::QueueIndex;
use super::scheduling::pass_state::PassState;
use super::state::durable::DurableClusterState;
use super::{ClusterAction, ClusterConfig};
use dc_model::cluster::ClusterRecord;
use job_table::JobTable;
use node_registry::NodeRegistry;

#[derive(Default, Debug)]
pub struct Tables {
    pub(crate) config: ClusterConfig,
    pub(crate) journal: JournalCursor,
    pub(crate) durable: DurableClusterState,
    pub(crate) jobs: JobTable,
    pub(crate) nodes: NodeRegistry,
    pub(crate) allocations: AllocationTable,
    pub(crate) steps: StepTracker,
    pub(crate) gathers: GatherJobs,
    pub(crate) early_gathers: EarlyGathers,
    pub(crate) occupancies: OccupancyTable,
    pub(crate) queue_index: QueueIndex,
    pub(crate) pass: PassState,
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
