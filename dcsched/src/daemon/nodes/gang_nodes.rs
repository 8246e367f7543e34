//! What all nodes of a gang are told about each other. Computed for each node anew, it would take a time that grows
//! with the square of the gang's size.

use super::slurm_variables::job_env_value;
use crate::daemon::node_names::node_name;
use dc_job::job::launch_order::distinct_nodes;
use dc_model::job::JobRecord;
use dc_model::slurm::{format_per_node_counts, tasks_per_node};
use dc_model::syntax::hostlist;
use dc_model::task_layout::runs_on_nodes;
use dc_model::wire::ToStarter;
use dcsched_core::cluster::{Cluster, JobId, NodeId};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug)]
pub struct GangNodes {
    job: JobId,
    node_of_rank: Vec<u32>,
    /// The message with the nodes' names, in the order of their first ranks.
    pub names: ToStarter,
    /// For each rank, the place of its node among those names.
    pub indices: Vec<u32>,
    /// `SLURM_STEP_NODELIST`.
    pub hostlist: String,
    /// Each node's `SLURM_NODEID`.
    pub slurm_ids: BTreeMap<u32, u32>,
    /// `SLURM_STEP_TASKS_PER_NODE`.
    pub task_counts: String,
}

impl GangNodes {
    fn new(core: &Cluster, job: JobId, record: &JobRecord, node_of_rank: &[u32]) -> Self {
        let name_of = |node: &u32| node_name(core, NodeId(*node));
        let mut nodes = distinct_nodes(node_of_rank);
        let names = super::node_lists::node_name_bytes(core, &nodes);
        let places: BTreeMap<u32, u32> = nodes.iter().copied().zip(0..).collect();
        if job_env_value(record, "SLURM_DISTRIBUTION") == Some("arbitrary") {
            nodes.sort_by_cached_key(|node| {
                core.tables().node(NodeId(*node)).map(|view| hostlist::natural_sort_key(view.name()))
            });
        }
        Self {
            job,
            node_of_rank: node_of_rank.to_vec(),
            names: ToStarter::Nodes { first: 0, names },
            indices: node_of_rank.iter().map(|node| places[node]).collect(),
            hostlist: hostlist::compress(nodes.iter().map(name_of)),
            slurm_ids: nodes.into_iter().zip(0..).collect(),
            task_counts: format_per_node_counts(tasks_per_node(&runs_on_nodes(node_of_rank))),
        }
    }
}

/// The launches of a gang follow each other, so only the latest gang is kept.
#[derive(Debug, Default)]
pub struct LatestGang(Option<Arc<GangNodes>>);

impl LatestGang {
    pub fn nodes(
        &mut self,
        core: &Cluster,
        job: JobId,
        record: &JobRecord,
        node_of_rank: &[u32],
    ) -> Arc<GangNodes> {
        self.0.take_if(|latest| latest.job != job || latest.node_of_rank != node_of_rank);
        let latest = self.0.get_or_insert_with(|| Arc::new(GangNodes::new(core, job, record, node_of_rank)));
        Arc::clone(latest)
    }
}
