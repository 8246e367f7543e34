//! The cluster's side of nodes on demand: what pending jobs need, and how long such nodes stay.

use crate::cluster::Admission;
use crate::cluster::Nodes;
use crate::cluster::Placement;
use crate::cluster::{Cluster, JobId, JobSubmission, NodeId};
use crate::provider::{ProviderJobDemand, ProviderRules};
use dc_job::job::{JobSpec, MaxSubtaskNeed};
use dc_model::Tick;
use std::collections::BTreeMap;

/// Maximum number of pending jobs whose demand for on-demand nodes is computed. The others count once these have
/// started.
const PROVIDER_DEMAND_JOBS_MAX: usize = 1000;

#[derive(Default, Debug)]
pub(crate) struct OnDemandNodes {
    /// Cores and memory in bytes of each node that providers can supply.
    pub sizes: Vec<(u32, u64)>,
    providers: Vec<ProviderRules>,
    /// When on-demand nodes expire, as known at `updated_at`.
    expiries: BTreeMap<NodeId, Tick>,
    updated_at: Tick,
}

impl Nodes<'_> {
    pub(crate) fn does_node_outlast_job(self, node: NodeId, id: JobId) -> bool {
        let OnDemandNodes { expiries, updated_at, .. } = &self.tables.nodes.on_demand;
        expiries.get(&node).is_none_or(|expiries| {
            self.tables.allocations().is_inside_allocation(id)
                || self.time_needed_ns(*updated_at, id) <= expiries.saturating_sub(*updated_at)
        })
    }

    fn time_needed_ns(self, now: Tick, id: JobId) -> u64 {
        let Some(entry) = self.tables.durable.jobs.get(&id) else { return 0 };
        let limit_ns = entry
            .resource_request
            .own_allocation
            .as_ref()
            .and_then(|holds| holds.time_limit_ns)
            .or(entry.resource_request.time_limit_ns);
        limit_ns
            .unwrap_or(0)
            .saturating_sub(entry.started_at.map_or(0, |started_at| now.saturating_sub(started_at)))
    }

    /// Whether a node has cores in use, or results that a merge will fetch.
    #[must_use]
    pub fn is_node_busy(self, node: NodeId) -> bool {
        let merges = |id: &JobId| {
            self.tables
                .jobs
                .live
                .get(id)
                .and_then(|live| live.job.as_ref())
                .is_some_and(|job| job.spec().has_merge())
        };
        self.tables.nodes.live.get(&node).is_some_and(|node| {
            node.cores.free_count() < node.cores.core_count() || node.starter_jobs.iter().any(merges)
        })
    }
}

impl Admission<'_> {
    /// Refuses a job that no provider would ever be asked for, unless a permanent node could run a part of it.
    pub(crate) fn check_providers_can_serve(
        self,
        job: &JobSubmission,
        spec: &JobSpec,
        queue: usize,
    ) -> Result<(), String> {
        let holds = job.resource_request.own_allocation.as_ref();
        if self.tables.rules().on_demand_node_sizes(queue).is_empty()
            || holds.is_none() && job.resource_request.allocation.is_some()
        {
            return Ok(());
        }
        let request = holds.map_or(&job.resource_request.nodes, |holds| &holds.nodes);
        let limit_ns = holds.and_then(|holds| holds.time_limit_ns).or(job.resource_request.time_limit_ns);
        let demand = ProviderJobDemand {
            time_ns: limit_ns.unwrap_or(0),
            nodes_min: request.nodes_min,
            ..ProviderJobDemand::default()
        };
        let demand = match holds {
            Some(holds) => ProviderJobDemand { pieces: 1, cores: holds.cores, ..demand },
            None => demand_of_all_ranks(
                spec,
                MaxSubtaskNeed::from_needs(&spec.needs),
                ProviderJobDemand { per_node: request.ranks_per_node, ..demand },
            ),
        };
        // A node that has not registered since a restart may have any size.
        let could_help = |id: NodeId| {
            let cores = self
                .tables
                .nodes
                .live
                .get(&id)
                .map(|node| &node.cores)
                .filter(|cores| cores.core_count() > 0);
            !self.tables.nodes.on_demand.expiries.contains_key(&id)
                && cores
                    .is_none_or(|it| it.core_count() >= demand.cores && it.memory_bytes() >= demand.mem_bytes)
        };
        if self.tables.queues().nodes_in_queue(queue).any(could_help) {
            return Ok(());
        }
        if let Some(name) =
            request.only.iter().find(|name| !self.tables.durable.node_by_name.contains_key(*name))
        {
            return Err(format!(
                "no node is called {name}, and a provider cannot be asked for a certain one"
            ));
        }
        let reasons =
            self.tables.nodes.on_demand.providers.iter().map(|rules| rules.nodes_for_demand(&demand).err());
        let Some(mut reasons) = reasons.collect::<Option<Vec<_>>>() else { return Ok(()) };
        reasons.dedup();
        Err(format!("no provider can serve it: {}; see [[provider]] in dc.toml", reasons.join(", or ")))
    }
}

impl Placement<'_> {
    /// Returns what the first pending jobs need of on-demand nodes.
    #[must_use]
    pub fn node_demands(self, now: Tick) -> Vec<ProviderJobDemand> {
        self.tables
            .jobs
            .pending
            .iter()
            .take(PROVIDER_DEMAND_JOBS_MAX)
            .filter(|id| self.tables.rules().may_use_new_node(**id))
            .filter_map(|id| self.node_demand_of(now, *id))
            .collect()
    }

    /// Returns what a pending job needs of on-demand nodes, if a new node could help it.
    #[must_use]
    pub fn node_demand_of(self, now: Tick, id: JobId) -> Option<ProviderJobDemand> {
        let (entry, live) = (
            self.tables.durable.jobs.get(&id)?,
            self.tables.jobs.live.get(&id).filter(|_| self.tables.jobs.pending.contains(&id))?,
        );
        let held = self.tables.durable.allocations.get(&id);
        let request = held.map_or(&entry.resource_request.nodes, |held| &held.request.nodes);
        if !request.only.is_empty() || held.is_none() && self.tables.allocations().is_inside_allocation(id) {
            return None;
        }
        let mut demand = ProviderJobDemand {
            is_exclusive: request.exclusive,
            time_ns: self.tables.nodes().time_needed_ns(now, id),
            ..ProviderJobDemand::default()
        };
        if let Some(held) = held {
            let (pieces, cores) = (held.missing_node_count() as u64, held.request.cores);
            demand.is_exclusive |= cores == 0;
            return (pieces > 0).then_some(ProviderJobDemand {
                pieces,
                pieces_min: pieces,
                cores,
                per_node: 1,
                ..demand
            });
        }
        if entry.resource_request.has_task_allocations() {
            let (nodes, scheduling) = (request.nodes_min.max(1), &entry.resource_request.scheduling);
            let (pieces_min, cores) = (u64::from(nodes), scheduling.cores_min.div_ceil(nodes));
            let pieces = pieces_min * live.core_demand().cores.max(1);
            return Some(ProviderJobDemand { pieces, pieces_min, cores, nodes_min: nodes, ..demand });
        }
        demand.per_node = request.ranks_per_node;
        demand.nodes_min =
            if live.node_shares.is_empty() { request.nodes_min.min(self.nodes_needed(id)) } else { 0 };
        demand.nodes_max =
            (request.nodes_max > 0).then(|| request.nodes_max.saturating_sub(live.node_shares.node_count()));
        Some(match &live.job {
            Some(job) if job.spec().is_gang() => demand_of_all_ranks(job.spec(), job.max_need(), demand),
            Some(job) => {
                let core_demand = job.core_demand();
                let pieces = core_demand.cores.div_ceil(u64::from(core_demand.piece.max(1)));
                ProviderJobDemand {
                    pieces,
                    cores: core_demand.piece,
                    mem_bytes: live.mem_bytes_max,
                    ..demand
                }
            }
            None => {
                let spec = self.tables.jobs.decode_spec?(&entry.resource_request, &entry.record.bytes())?;
                demand_of_all_ranks(&spec, MaxSubtaskNeed::from_needs(&spec.needs), demand)
            }
        })
    }
}

impl Cluster {
    /// Registers a provider of on-demand nodes, so that jobs that need its nodes are accepted.
    pub fn add_provider(&mut self, rules: &ProviderRules) {
        self.tables.nodes.on_demand.providers.push(*rules);
        self.tables
            .nodes
            .on_demand
            .sizes
            .extend(std::iter::repeat_n((rules.cores, rules.memory_bytes), rules.nodes_max as usize));
    }

    /// Sets when on-demand nodes expire. A job with a time limit gets only nodes that outlast it.
    pub fn set_node_expiries(&mut self, now: Tick, ends: BTreeMap<NodeId, Tick>) {
        (self.tables.nodes.on_demand.updated_at, self.tables.nodes.on_demand.expiries) = (now, ends);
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
