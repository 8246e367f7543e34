//! The nodes that providers can supply, and how long they stay.

use crate::tables::Tables;
use dc_model::{JobId, NodeId, Tick};
use dcsched_policy::ProviderRules;
use std::collections::BTreeMap;

#[derive(Default, Debug)]
pub struct OnDemandNodes {
    /// Cores and memory in bytes of each node that providers can supply.
    sizes: Vec<(u32, u64)>,
    pub providers: Vec<ProviderRules>,
    /// When on-demand nodes expire, as known at `updated_at`.
    pub expiries: BTreeMap<NodeId, Tick>,
    updated_at: Tick,
}

impl OnDemandNodes {
    #[inline]
    pub fn sizes(&self) -> &[(u32, u64)] {
        &self.sizes
    }

    pub fn add_provider(&mut self, rules: &ProviderRules) {
        self.providers.push(*rules);
        for _ in 0..rules.nodes_max {
            self.sizes.push((rules.cores, rules.memory_bytes));
        }
    }

    pub fn set_expiries(&mut self, now: Tick, ends: BTreeMap<NodeId, Tick>) {
        self.updated_at = now;
        self.expiries = ends;
    }
}

impl Tables {
    pub fn does_node_outlast_job(&self, node: NodeId, id: JobId) -> bool {
        let OnDemandNodes { expiries, updated_at, .. } = self.nodes.on_demand();
        let Some(expiry) = expiries.get(&node) else { return true };
        self.is_inside_allocation(id)
            || self.time_needed_ns(*updated_at, id) <= expiry.saturating_sub(*updated_at)
    }

    /// Whether a node has cores in use, or results that a merge will fetch.
    #[must_use]
    pub fn is_node_busy(&self, node: NodeId) -> bool {
        let Some(live) = self.nodes.live(node) else { return false };
        let merges = |id: &JobId| match self.decoded_job(*id) {
            Some(job) => job.spec().has_merge(),
            None => false,
        };
        live.cores.free_count() < live.cores.core_count() || live.starter_jobs.iter().any(merges)
    }
}
