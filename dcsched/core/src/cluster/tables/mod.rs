//! The tables that all decisions read: the journal, jobs, nodes, allocations and queues. They know nothing of the
//! components of [`super::Cluster`], and nothing here passes an event to a job.

mod effects;
pub(super) mod ended_jobs;
pub(super) mod job_map;
mod job_table;
mod journal;
mod lookups;
mod node_registry;
mod views;

pub(crate) use effects::Effects;
pub(crate) use journal::{AfterSync, JournalCursor};
pub use lookups::FailedLookup;
pub use views::{Admission, Allocations, Jobs, Nodes, Placement, Queues, SiteRules};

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
pub(crate) struct Tables {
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

impl Tables {
    /// Applies a record to the durable state and appends it to the journal.
    pub fn commit_record(&mut self, record: ClusterRecord, out: &mut Vec<ClusterAction>) {
        let updated = self.durable.apply_record(&record, |_, _| None);
        assert!(updated.is_ok(), "the core proposed what cannot stand: {record:?}");
        if matches!(record, ClusterRecord::NodeSeen { .. } | ClusterRecord::NodeForgotten { .. }) {
            self.queue_index.drop_node_map();
        }
        self.journal.append(record, 0, out);
    }
}
