//! The cluster's side of nodes on demand: what pending jobs need, and how long such nodes stay.

use crate::cluster::{Cluster, JobId, JobSubmission, NodeId, Tables};
use crate::provider::{ProviderJobDemand, ProviderRules};
use dc_job::job::{JobSpec, MaxSubtaskNeed};
use dc_model::Tick;
use dc_model::cluster::ResourceRequest;
use std::collections::BTreeMap;

/// Maximum number of pending jobs whose demand for on-demand nodes is computed. The others count once these have
/// started.
const PROVIDER_DEMAND_JOBS_MAX: usize = 1000;

#[derive(Default, Debug)]
pub(crate) struct OnDemandNodes {
    /// Cores and memory in bytes of each node that providers can supply.
    sizes: Vec<(u32, u64)>,
    providers: Vec<ProviderRules>,
    /// When on-demand nodes expire, as known at `updated_at`.
    expiries: BTreeMap<NodeId, Tick>,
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
    pub(crate) fn does_node_outlast_job(&self, node: NodeId, id: JobId) -> bool {
        let OnDemandNodes { expiries, updated_at, .. } = self.nodes.on_demand();
        let Some(expiry) = expiries.get(&node) else { return true };
        self.is_inside_allocation(id)
            || self.time_needed_ns(*updated_at, id) <= expiry.saturating_sub(*updated_at)
    }

    fn time_needed_ns(&self, now: Tick, id: JobId) -> u64 {
        let Some(entry) = self.jobs.get(id) else { return 0 };
        let ran_ns = now.saturating_sub(entry.started_at.unwrap_or(now));
        requested_time_ns(&entry.resource_request).saturating_sub(ran_ns)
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

    /// Refuses a job that no provider would ever be asked for, unless a permanent node could run a part of it.
    pub(crate) fn check_providers_can_serve(
        &self,
        job: &JobSubmission,
        spec: &JobSpec,
        queue: usize,
    ) -> Result<(), String> {
        let holds = job.resource_request.own_allocation.as_ref();
        let is_inside_allocation = holds.is_none() && job.resource_request.allocation.is_some();
        if self.on_demand_node_sizes(queue).is_empty() || is_inside_allocation {
            return Ok(());
        }
        let request = match holds {
            Some(holds) => &holds.nodes,
            None => &job.resource_request.nodes,
        };
        let mut demand = ProviderJobDemand {
            time_ns: requested_time_ns(&job.resource_request),
            nodes_min: request.nodes_min,
            ..ProviderJobDemand::default()
        };
        if let Some(holds) = holds {
            demand.pieces = 1;
            demand.cores = holds.cores;
        } else {
            demand.per_node = request.ranks_per_node;
            demand = demand_of_all_ranks(spec, MaxSubtaskNeed::from_needs(&spec.needs), demand);
        }
        if self.nodes_in_queue(queue).any(|node| could_permanent_node_help(self, node, &demand)) {
            return Ok(());
        }
        for name in &request.only {
            if !self.durable.node_by_name.contains_key(name) {
                return Err(format!(
                    "no node is called {name}, and a provider cannot be asked for a certain one"
                ));
            }
        }
        let mut reasons = Vec::new();
        for rules in &self.nodes.on_demand().providers {
            match rules.nodes_for_demand(&demand) {
                Ok(_) => return Ok(()),
                Err(reason) => reasons.push(reason.to_string()),
            }
        }
        reasons.dedup();
        Err(format!("no provider can serve it: {}; see [[provider]] in dc.toml", reasons.join(", or ")))
    }

    /// Returns what the first pending jobs need of on-demand nodes.
    #[must_use]
    pub fn node_demands(&self, now: Tick) -> Vec<ProviderJobDemand> {
        let mut demands = Vec::new();
        for id in self.jobs.pending().take(PROVIDER_DEMAND_JOBS_MAX) {
            if self.may_use_new_node(id) {
                demands.extend(self.node_demand_of(now, id));
            }
        }
        demands
    }

    /// Returns what a pending job needs of on-demand nodes, if a new node could help it.
    #[must_use]
    pub fn node_demand_of(&self, now: Tick, id: JobId) -> Option<ProviderJobDemand> {
        let entry = self.jobs.get(id)?;
        let live = self.jobs.live(id)?;
        if !self.jobs.is_pending(id) {
            return None;
        }
        let held = self.durable.allocations.get(&id);
        let request = match held {
            Some(held) => &held.request.nodes,
            None => &entry.resource_request.nodes,
        };
        if !request.only.is_empty() || held.is_none() && self.is_inside_allocation(id) {
            return None;
        }
        let mut demand = ProviderJobDemand {
            is_exclusive: request.exclusive,
            time_ns: self.time_needed_ns(now, id),
            ..ProviderJobDemand::default()
        };
        if let Some(held) = held {
            let pieces = held.missing_node_count() as u64;
            if pieces == 0 {
                return None;
            }
            let cores = held.request.cores;
            demand.is_exclusive |= cores == 0;
            return Some(ProviderJobDemand { pieces, pieces_min: pieces, cores, per_node: 1, ..demand });
        }
        if entry.resource_request.has_task_allocations() {
            let nodes_min = request.nodes_min.max(1);
            let cores = entry.resource_request.scheduling.cores_min.div_ceil(nodes_min);
            let pieces_min = u64::from(nodes_min);
            let pieces = pieces_min * live.core_demand().cores.max(1);
            return Some(ProviderJobDemand { pieces, pieces_min, cores, nodes_min, ..demand });
        }
        demand.per_node = request.ranks_per_node;
        demand.nodes_min =
            if live.node_shares.is_empty() { request.nodes_min.min(self.nodes_needed(id)) } else { 0 };
        demand.nodes_max = match request.nodes_max {
            0 => None,
            nodes_max => Some(nodes_max.saturating_sub(live.node_shares.node_count())),
        };
        let Some(job) = &live.job else {
            let decode_spec = self.jobs.spec_decoder()?;
            let spec = decode_spec(&entry.resource_request, &entry.record.bytes())?;
            return Some(demand_of_all_ranks(&spec, MaxSubtaskNeed::from_needs(&spec.needs), demand));
        };
        if job.spec().is_gang() {
            return Some(demand_of_all_ranks(job.spec(), job.max_need(), demand));
        }
        let core_demand = job.core_demand();
        let pieces = core_demand.cores.div_ceil(u64::from(core_demand.piece.max(1)));
        Some(ProviderJobDemand { pieces, cores: core_demand.piece, mem_bytes: live.mem_bytes_max, ..demand })
    }
}

impl Cluster {
    /// Registers a provider of on-demand nodes, so that jobs that need its nodes are accepted.
    pub fn add_provider(&mut self, rules: &ProviderRules) {
        self.tables.nodes.add_provider(rules);
    }

    /// Sets when on-demand nodes expire. A job with a time limit gets only nodes that outlast it.
    pub fn set_node_expiries(&mut self, now: Tick, ends: BTreeMap<NodeId, Tick>) {
        self.tables.nodes.set_on_demand_expiries(now, ends);
    }
}

fn demand_of_all_ranks(
    spec: &JobSpec,
    MaxSubtaskNeed { cores, mem_bytes }: MaxSubtaskNeed,
    demand: ProviderJobDemand,
) -> ProviderJobDemand {
    let pieces = u64::from(spec.options.ranks).min(spec.needs.len() as u64);
    let pieces_min = if spec.is_gang() { pieces.min(u64::from(spec.ranks_min())) } else { 1 };
    let nodes_max = if spec.is_gang() && !spec.may_span_nodes() { Some(1) } else { demand.nodes_max };
    ProviderJobDemand { pieces, pieces_min, cores, mem_bytes, nodes_max, ..demand }
}

/// The time limit of a job's allocation, or else its own; 0 if it has none.
fn requested_time_ns(request: &ResourceRequest) -> u64 {
    if let Some(holds) = &request.own_allocation
        && let Some(limit_ns) = holds.time_limit_ns
    {
        return limit_ns;
    }
    request.time_limit_ns.unwrap_or(0)
}

fn could_permanent_node_help(tables: &Tables, node: NodeId, demand: &ProviderJobDemand) -> bool {
    if tables.nodes.on_demand().expiries.contains_key(&node) {
        return false;
    }
    match tables.nodes.live(node) {
        Some(live) if live.cores.core_count() > 0 => {
            live.cores.core_count() >= demand.cores && live.cores.memory_bytes() >= demand.mem_bytes
        }
        // A node that has not registered since a restart may have any size.
        _ => true,
    }
}
