//! Finds the shape of a waiting script on the free nodes, and picks its cores and devices there.

use super::{NodeOffer, NodeShape, ShapeDemand, ShapeLimits, ShapeRules, choose_shape};
use crate::cluster::Jobs;
use crate::cluster::Placement;
use crate::cluster::Queues;
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{JobId, NodeId};
use dc_job::cost::mul_div;
use dc_job::node_pool::NodeCorePool;
use dc_model::GresCounts;
use dc_model::cluster::{HoldingShare, MemoryRequest, NodeHolding, NodeRequest, ShapeRequest};

/// A job with GPUs gets the tightest of this many nodes that each have room for it.
const GPU_NODES_COMPARED_MAX: usize = 16;

impl ShapeDemand {
    /// The requested GPUs, of any count.
    fn gpu_kinds(&self) -> GresCounts {
        self.gres(1, 1)
    }

    fn cores_per_node_min(&self) -> u32 {
        let request = &self.request;
        if request.counts_threads { 1 } else { request.cpus_per_task.max(request.cpus_per_node_min).max(1) }
    }

    /// A lower bound of the cores on all nodes.
    fn cores_min(&self) -> u64 {
        let tasks =
            if self.request.overcommits || self.request.counts_threads { 0 } else { self.request.tasks };
        u64::from(tasks) * u64::from(self.request.cpus_per_task.max(1))
    }

    /// False only if the job has no use for so many cores and bytes of a node.
    pub(crate) fn may_fit(&self, cores: u32, mem_bytes: u64, pool: &NodeCorePool) -> bool {
        let request = &self.request;
        let mem_bytes_min = match request.memory {
            MemoryRequest::PerNode(bytes) | MemoryRequest::PerCpu(bytes) => bytes,
            _ => 0,
        };
        cores >= if request.is_exclusive { pool.core_count() } else { self.cores_per_node_min() }
            && mem_bytes >= mem_bytes_min
    }

    /// Limits an offer to the cores near the job's GPUs, if it is bound to them.
    pub(super) fn bind_offer(&self, offer: &mut NodeOffer, pool: &NodeCorePool) {
        if self.request.binds_cores_to_gpus && !self.request.is_exclusive && self.gpu_count(1, 1) > 0 {
            offer.cores_near_gpus = pool
                .domains_near(&self.gpu_kinds())
                .map(|domains| domains.into_iter().map(|it| it.1).collect());
        }
    }
}

/// Whole nodes of unequal sizes that are within the limits together, though one of them exceeds its equal part.
fn smallest_whole_nodes(
    demand: &ShapeDemand,
    mut offers: Vec<NodeOffer>,
    limits: ShapeLimits,
) -> Option<Vec<NodeShape>> {
    if !demand.request.is_exclusive || (limits.cores, limits.gpus) == (u64::MAX, u64::MAX) {
        return None;
    }
    let mut fewest = demand.clone();
    fewest.request.prefers_most_nodes = false;
    offers.iter_mut().for_each(|offer| offer.tier = Default::default());
    offers.sort_by_key(|offer| (offer.all_gpus, offer.all_cores));
    choose_shape(&fewest, &offers, ShapeLimits::NONE).filter(|shape| {
        shape.iter().map(|it| u64::from(it.cores)).sum::<u64>() <= limits.cores
            && shape.iter().map(|it| it.gpus).sum::<u64>() <= limits.gpus
    })
}

impl<'a> Jobs<'a> {
    /// The names of nodes that a job, or an allocation without a job, is restricted to.
    pub(crate) fn node_request_of(self, id: JobId) -> Option<&'a NodeRequest> {
        match self.durable.allocations.get(&id) {
            Some(held) => Some(&held.request.nodes),
            None => Some(&self.durable.jobs.get(&id)?.resource_request.nodes),
        }
    }
}

impl Queues<'_> {
    /// The rules of a job's queue, or of the one in which it is being scheduled.
    pub(crate) fn shape_rules_of(self, id: JobId) -> ShapeRules {
        let of_pass = self.tables.pass.eligibility.filter(|it| it.priority_key.id == id).map(|it| it.queue);
        let queue = of_pass.or_else(|| Some(self.tables.queue_index.subqueue_of(id)?.queue)).unwrap_or(0);
        self.tables.queue_index.policy.queues[queue].shape_rules
    }
}

impl Placement<'_> {
    /// All that a script or one task of an array asks for.
    pub(crate) fn whole_shape_request(self, id: JobId) -> Option<ShapeRequest> {
        let (entry, held) = (self.tables.durable.jobs.get(&id), self.tables.durable.allocations.get(&id));
        let mem_bytes = entry.map_or(0, |entry| entry.resource_request.scheduling.mem_bytes);
        Some(match entry.and_then(|entry| entry.resource_request.shape.as_deref()) {
            Some(shape) if held.is_some() || shape.has_task_allocations => shape.clone(),
            _ => ShapeRequest::from_equal_nodes(&held?.request, mem_bytes),
        })
    }

    /// What a waiting script or the next task of an array asks for, in the queue in which it is being scheduled. For a
    /// script that has lost nodes, what it lacks.
    pub(crate) fn shape_demand(self, id: JobId) -> Option<ShapeDemand> {
        let (mut request, held) = (self.whole_shape_request(id)?, self.tables.durable.allocations.get(&id));
        if let Some(held) = held.filter(|held| !held.cpus_by_node.is_empty() || held.started_at.is_some()) {
            let nodes = held.missing_node_count() as u32;
            let rest = |all: u32, has: u32| if all == 0 { 0 } else { all.saturating_sub(has).max(nodes) };
            (request.nodes_min, request.nodes_max) = (nodes, nodes);
            request.tasks = rest(request.tasks, held.shares.values().map(|share| share.tasks).sum());
            request.gpus =
                request.gpus.map_counts(|all| rest(all, self.tables.allocations().gpus_held(id) as u32));
            request.required_nodes.clear();
        }
        Some(ShapeDemand::new(request, self.tables.queues().shape_rules_of(id)))
    }

    /// Marks the offers of the nodes that a job requires.
    pub(crate) fn mark_required_offers(self, demand: &ShapeDemand, offers: &mut [NodeOffer]) {
        let required = demand.request.required_nodes.iter();
        let tasks: std::collections::BTreeMap<NodeId, u32> =
            required.filter_map(|it| Some((self.tables.nodes().node_by_name(&it.name)?, it.tasks))).collect();
        offers.iter_mut().for_each(|offer| offer.required_tasks = tasks.get(&offer.node).copied());
    }

    /// What the job being scheduled may take of a node now, if that is of use to it.
    fn free_offer(
        self,
        id: JobId,
        demand: &ShapeDemand,
        request: &NodeRequest,
        node: NodeId,
    ) -> Option<NodeOffer> {
        let live = self.tables.nodes.live.get(&node)?;
        let pool = &live.cores;
        // The cheap tests first: on a busy cluster most nodes fail them.
        if !demand.may_fit(pool.free_count(), pool.memory_free_bytes(), pool)
            || demand.request.has_gres() && pool.device_pool.free.is_empty()
            || self
                .backfill_spare_resources(node)
                .any(|spare| !demand.may_fit(spare.cores, spare.mem_bytes, pool))
        {
            return None;
        }
        let size = self.tables.nodes().node_size(node)?;
        let whole = NodeOffer { tier: live.tier, ..demand.offer_without_devices(node, size) };
        let fit_count = |asked: &GresCounts| asked.times_fitting_in(&pool.device_pool.free);
        let mut offer = demand.reduced_offer(whole, (pool.free_count(), pool.memory_free_bytes()), fit_count);
        demand.capacity(&offer)?;
        for left in self.resources_left_by_others(id, node) {
            let fit_count = |asked: &GresCounts| ResourceAmount::new(0, 0, asked).guaranteed_fit_count(&left);
            offer = demand.reduced_offer(offer, (left.cores, left.mem_bytes), fit_count);
        }
        offer.cores = offer.cores.min(self.free_cores_for(id, node));
        demand.bind_offer(&mut offer, pool);
        (demand.capacity(&offer).is_some() && self.can_use_node(id, request, node)).then_some(offer)
    }

    /// The shape that the job being scheduled could get now. `scan_budget` counts down the nodes that are examined.
    pub(crate) fn shape_on_free_nodes(
        self,
        id: JobId,
        demand: &ShapeDemand,
        scan_budget: &mut u32,
    ) -> Option<Vec<NodeShape>> {
        let eligibility = self.tables.pass.eligibility;
        let (request, asked) = (self.tables.jobs().node_request_of(id)?, &demand.request);
        if eligibility.is_some_and(|it| !it.can_start_now) {
            return None;
        }
        // On a busy cluster most jobs fail already by the numbers of free cores.
        let whole_node = eligibility
            .filter(|_| asked.is_exclusive)
            .map(|it| self.tables.queues().queue_size(it.queue).smallest_node_cores);
        let cores_per_node = demand.cores_per_node_min().max(whole_node.unwrap_or(0));
        let (free_nodes, free_cores) = self.tables.nodes.free.count_with(cores_per_node);
        if free_nodes < asked.nodes_min as usize || free_cores < demand.cores_min() {
            return None;
        }
        let limits = eligibility
            .map_or(ShapeLimits::NONE, |it| ShapeLimits { cores: it.cores_left, gpus: it.gpus_left });
        let mut offer = |node: NodeId| {
            *scan_budget = scan_budget.saturating_sub(1);
            self.free_offer(id, demand, request, node)
        };
        let named = !request.only.is_empty() || !asked.required_nodes.is_empty();
        // Most jobs need only the first few nodes that suit them.
        let tasks_per_node = asked.tasks.div_ceil(asked.nodes_min);
        let gpus_per_node = demand.gpu_total.div_ceil(asked.nodes_min);
        let is_ample = |offer: &NodeOffer| {
            demand
                .capacity(offer)
                .is_some_and(|room| room.tasks >= tasks_per_node && room.gpus >= gpus_per_node)
        };
        let enough = match asked.prefers_most_nodes {
            _ if named || asked.is_exclusive && (limits.cores, limits.gpus) != (u64::MAX, u64::MAX) => {
                usize::MAX
            }
            true => super::need::or_unlimited(asked.nodes_max) as usize,
            false if asked.has_gres() => GPU_NODES_COMPARED_MAX.max(asked.nodes_min as usize),
            false => asked.nodes_min as usize,
        };
        let mut offers = Vec::new();
        for tier in self.tables.nodes.free.tiers() {
            let mut ample = 0;
            for node in self.tables.nodes.free.tightest_first(tier, cores_per_node) {
                let is_named = || request.allows_node(self.tables.nodes().node_name(node));
                let Some(offer) = (request.only.is_empty() || is_named()).then(|| offer(node)).flatten()
                else {
                    continue;
                };
                ample += usize::from(is_ample(&offer));
                offers.push(offer);
                if ample >= enough {
                    break;
                }
            }
            if ample >= enough {
                break;
            }
        }
        if asked.has_gres() {
            offers.sort_by_cached_key(|it| {
                (it.tier, self.tables.nodes.live[&it.node].cores.device_pool.free.len())
            });
        }
        self.mark_required_offers(demand, &mut offers);
        let Some(shape) = choose_shape(demand, &offers, limits) else {
            return smallest_whole_nodes(demand, offers, limits);
        };
        if shape.len() == 1 || !asked.spreads_tasks && asked.tasks_per_node == 0 {
            return Some(shape);
        }
        // As in Slurm, the first nodes of the job's list get the odd tasks.
        let chosen: std::collections::BTreeSet<_> = shape.iter().map(|it| it.node).collect();
        offers.retain(|it| chosen.contains(&it.node));
        offers.sort_by_cached_key(|it| {
            dc_model::syntax::hostlist::natural_sort_key(self.tables.nodes().node_name(it.node))
        });
        choose_shape(demand, &offers, limits).or(Some(shape))
    }

    /// Picks the cores and devices of a shape.
    pub(crate) fn pick_holdings(
        self,
        id: JobId,
        demand: &ShapeDemand,
        shape: &[NodeShape],
    ) -> Vec<NodeHolding> {
        let request = &demand.request;
        let holding = |it: &NodeShape| {
            let pool = &self.tables.nodes.live.get(&it.node)?.cores;
            let (cores, devices) = match request.gres_per_task.is_empty() {
                _ if request.is_exclusive => (pool.pick_free_cores(it.cores), pool.device_pool.free.clone()),
                _ if request.binds_cores_to_gpus => pool.pick_bound_to_devices(it.cores, &it.gres),
                false if request.gres_per_node.is_empty() => {
                    pool.pick_with_devices(it.cores, &request.gres_per_task, it.tasks)
                }
                _ => pool.pick_with_devices(it.cores, &it.gres, 1),
            };
            let is_memory_limit = request.memory != MemoryRequest::Default;
            let mem_bytes = if is_memory_limit {
                it.mem_bytes
            } else {
                self.memory_share_of_cores(id, it.node, it.cores, it.gpus)
            };
            let share =
                HoldingShare { node_count: shape.len() as u32, tasks: it.tasks, mem_bytes, is_memory_limit };
            Some(NodeHolding { node: it.node, cpus: pool.cpus_of(&cores), devices, share })
        };
        shape.iter().filter_map(holding).collect()
    }

    /// The memory that a job without a request gets on a node: its cores' share of all, or less, so that the other free
    /// cores keep as much each.
    pub(crate) fn memory_share_of_cores(self, id: JobId, node: NodeId, cores: u32, gpus: u64) -> u64 {
        let Some(pool) = self.tables.nodes.live.get(&node).map(|live| &live.cores) else { return 0 };
        let of_free = mul_div(pool.memory_free_bytes(), cores.into(), pool.free_count().into());
        let allowed = self.tables.allocations().queue_memory_max(id, node, cores, gpus).unwrap_or(u64::MAX);
        let left = self.resources_left_by_others(id, node).into_iter().map(|left| left.mem_bytes);
        left.fold(pool.memory_share(cores).min(of_free).min(allowed), u64::min)
    }

    /// Whether a waiting script would fit on these nodes if they were idle.
    pub(crate) fn fits_on_idle(self, demand: &ShapeDemand, nodes: impl Iterator<Item = NodeId>) -> bool {
        let mut offers: Vec<_> = nodes
            .filter_map(|node| Some(demand.idle_offer(node, self.tables.nodes().node_size(node)?)))
            .collect();
        self.mark_required_offers(demand, &mut offers);
        choose_shape(demand, &offers, ShapeLimits::NONE).is_some()
    }
}
