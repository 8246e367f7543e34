//! Finds the shape of a waiting script on the free nodes, and picks its cores and devices there.

use super::near::OfferedShape;
use super::{NodeOffer, NodeShape, ShapeDemand, ShapeLimits, ShapeRules, choose_shape, or_unlimited};
use crate::cluster::nearness::NearnessRule;
use crate::cluster::priority::amounts::{HeldAmounts, HeldResource};
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{JobId, NodeId, Tables};
use dc_job::cost::mul_div;
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::{HoldingShare, MemoryRequest, NodeHolding, NodeRequest, ShapeRequest};
use dc_model::syntax::hostlist::natural_sort_key;
use dc_model::{GresCounts, Tick};
use std::collections::{BTreeMap, BTreeSet};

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
        let cores_min = if request.is_exclusive { pool.core_count() } else { self.cores_per_node_min() };
        cores >= cores_min && mem_bytes >= mem_bytes_min
    }

    /// Limits an offer to the cores near the job's GPUs, if it is bound to them.
    pub(super) fn bind_offer(&self, offer: &mut NodeOffer, pool: &NodeCorePool) {
        if self.request.binds_cores_to_gpus && !self.request.is_exclusive && self.gpu_count(1, 1) > 0 {
            let domains = pool.domains_near(&self.gpu_kinds());
            offer.cores_near_gpus =
                domains.map(|domains| domains.into_iter().map(|(_, cores)| cores).collect());
        }
    }
}

/// After how many nodes that each have room for an equal part of a job the search for offers ends. Most jobs need only
/// the first few nodes that suit them.
fn ample_nodes_wanted(request: &NodeRequest, asked: &ShapeRequest) -> usize {
    let names_nodes = !request.only.is_empty() || !asked.required_nodes.is_empty();
    if names_nodes {
        usize::MAX
    } else if asked.prefers_most_nodes {
        or_unlimited(asked.nodes_max) as usize
    } else if asked.has_gres() {
        GPU_NODES_COMPARED_MAX.max(asked.nodes_min as usize)
    } else {
        asked.nodes_min as usize
    }
}

impl Tables {
    /// The names of nodes that a job is restricted to.
    pub(crate) fn node_request_of(&self, id: JobId) -> Option<&NodeRequest> {
        Some(self.jobs.get(id)?.resource_request.node_request())
    }

    /// The rules of a job's queue, or of the one in which it is being scheduled.
    pub(crate) fn shape_rules_of(&self, id: JobId) -> ShapeRules {
        let index = &self.queue_index;
        let queue = if let Some(eligibility) = self.pass.eligibility()
            && eligibility.priority_key.id == id
        {
            eligibility.queue
        } else if let Some(subqueue) = index.subqueue_of(id) {
            subqueue.queue
        } else {
            0
        };
        index.policy().queues[queue].shape_rules
    }

    /// All that a script or one task of an array asks for.
    pub(crate) fn whole_shape_request(&self, id: JobId) -> Option<ShapeRequest> {
        let held = self.durable.allocations.get(&id);
        let request = &self.jobs.get(id)?.resource_request;
        match request.shape.as_deref() {
            Some(shape) if held.is_some() || shape.has_task_allocations => Some(shape.clone()),
            _ => Some(ShapeRequest::from_equal_nodes(&held?.request, request.scheduling.mem_bytes)),
        }
    }

    /// What a waiting script or the next task of an array asks for, in the queue in which it is being scheduled. For a
    /// script that has lost nodes, what it lacks: any nodes, since its neighbours may never be free.
    pub(crate) fn shape_demand(&self, id: JobId) -> Option<ShapeDemand> {
        let mut request = self.whole_shape_request(id)?;
        let mut nearness = NearnessRule::of_job(self, id);
        if let Some(held) = self.durable.allocations.get(&id)
            && (!held.cpus_by_node.is_empty() || held.started_at.is_some())
        {
            let nodes = held.missing_node_count() as u32;
            let rest = |all: u32, has: u32| if all == 0 { 0 } else { all.saturating_sub(has).max(nodes) };
            request.nodes_min = nodes;
            request.nodes_max = nodes;
            request.tasks = rest(request.tasks, held.shares.values().map(|share| share.tasks).sum());
            request.gpus = request.gpus.map_counts(|all| rest(all, self.gpus_held(id) as u32));
            request.required_nodes.clear();
            nearness = None;
        }
        let mut demand = ShapeDemand::new(request, self.shape_rules_of(id));
        demand.nearness = nearness;
        Some(demand)
    }

    /// Marks the offers of the nodes that a job requires.
    pub(crate) fn mark_required_offers(&self, demand: &ShapeDemand, offers: &mut [NodeOffer]) {
        let mut tasks_by_node = BTreeMap::new();
        for required in &demand.request.required_nodes {
            if let Some(node) = self.node_by_name(&required.name) {
                tasks_by_node.insert(node, required.tasks);
            }
        }
        for offer in offers {
            offer.required_tasks = tasks_by_node.get(&offer.node).copied();
        }
    }

    /// What the job being scheduled may take of a node now, if that is of use to it.
    fn free_offer(
        &self,
        id: JobId,
        demand: &ShapeDemand,
        request: &NodeRequest,
        node: NodeId,
    ) -> Option<NodeOffer> {
        let live = &self.nodes[node];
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
        let size = self.node_size(node)?;
        let whole = NodeOffer { tier: live.tier, ..demand.offer_without_devices(node, size) };
        let fit_count = |asked: &GresCounts| asked.times_fitting_in(&pool.device_pool.free);
        let mut offer = demand.reduced_offer(whole, (pool.free_count(), pool.memory_free_bytes()), fit_count);
        demand.capacity(&offer)?;
        for left in self.resources_left_by_others(id, node) {
            let fit_count = |asked: &GresCounts| ResourceAmount::new(0, 0, asked).guaranteed_fit_count(&left);
            offer = demand.reduced_offer(offer, (left.cores, left.mem_bytes), fit_count);
        }
        if self.is_turn_limited() {
            offer = self.shape_limits().reduce_offer(demand, offer)?;
        }
        offer.cores = offer.cores.min(self.free_cores_for(id, node));
        demand.bind_offer(&mut offer, pool);
        demand.capacity(&offer)?;
        let is_allowed =
            self.can_use_node(id, request, node) && self.limits_allow_node(id, node, Some(demand));
        if is_allowed { Some(offer) } else { None }
    }

    /// The offers of the nodes with at least `cores_per_node` free cores, in the order of preference. The search ends
    /// after `enough` nodes with room for an equal part of the job.
    fn free_offers(
        &self,
        id: JobId,
        demand: &ShapeDemand,
        request: &NodeRequest,
        cores_per_node: u32,
        enough: usize,
        scan_budget: &mut u32,
    ) -> Vec<NodeOffer> {
        let asked = &demand.request;
        let free = self.nodes.free();
        let tasks_per_node = asked.tasks.div_ceil(asked.nodes_min);
        let gpus_per_node = demand.gpu_total.div_ceil(asked.nodes_min);
        let mut offers = Vec::new();
        'tiers: for tier in free.tiers() {
            let mut ample = 0;
            for node in free.tightest_first(tier, cores_per_node) {
                if !request.only.is_empty() && !request.allows_node(self.node_name(node)) {
                    continue;
                }
                *scan_budget = scan_budget.saturating_sub(1);
                let Some(offer) = self.free_offer(id, demand, request, node) else { continue };
                if let Some(room) = demand.capacity(&offer)
                    && room.tasks >= tasks_per_node
                    && room.gpus >= gpus_per_node
                {
                    ample += 1;
                }
                offers.push(offer);
                if ample >= enough {
                    break 'tiers;
                }
            }
        }
        if asked.has_gres() {
            offers.sort_by_cached_key(|offer| {
                (offer.tier, self.nodes[offer.node].cores.device_pool.free.len())
            });
        }
        self.mark_required_offers(demand, &mut offers);
        offers
    }

    /// The shape that the job being scheduled could get now. `scan_budget` counts down the nodes that are examined.
    pub(crate) fn shape_on_free_nodes(
        &self,
        id: JobId,
        demand: &ShapeDemand,
        scan_budget: &mut u32,
    ) -> Option<Vec<NodeShape>> {
        let limits = self.shape_limits();
        let mut shape = self.shape_within(id, demand, &limits, scan_budget)?;
        if self.exceeded_by_shape(id, demand, &shape) == Some(HeldResource::Nodes) {
            let allowed = HeldAmounts { nodes: self.new_nodes_left(id), ..*limits.allowed() };
            shape = self.shape_within(id, demand, &ShapeLimits::new(self, allowed), scan_budget)?;
        }
        if self.exceeded_by_shape(id, demand, &shape).is_none() { Some(shape) } else { None }
    }

    fn shape_within(
        &self,
        id: JobId,
        demand: &ShapeDemand,
        limits: &ShapeLimits<'_>,
        scan_budget: &mut u32,
    ) -> Option<Vec<NodeShape>> {
        let request = self.node_request_of(id)?;
        let asked = &demand.request;
        let mut cores_per_node = demand.cores_per_node_min();
        if let Some(eligibility) = self.pass.eligibility() {
            if !eligibility.can_start_now {
                return None;
            }
            if asked.is_exclusive {
                let queue_size = self.queue_size(eligibility.queue);
                cores_per_node = cores_per_node.max(queue_size.smallest_node_cores);
            }
        }
        // On a busy cluster most jobs fail already by the numbers of free cores.
        let (free_nodes, free_cores) = self.nodes.free().count_with(cores_per_node);
        if free_nodes < asked.nodes_min as usize || free_cores < demand.cores_min() {
            return None;
        }
        let anywhere = demand.without_nearness();
        let mut choose_among = |demand: &ShapeDemand, enough: usize| {
            let mut offers = self.free_offers(id, demand, request, cores_per_node, enough, scan_budget);
            let mut shape = choose_shape(demand, &offers, limits);
            // The first nodes may have room, and exceed a limit that later ones do not.
            if shape.is_none() && offers.len() >= enough && limits.depend_on_nodes(demand) {
                offers = self.free_offers(id, demand, request, cores_per_node, usize::MAX, scan_budget);
                shape = choose_shape(demand, &offers, limits);
            }
            Some(OfferedShape { shape: shape?, offers })
        };
        let mut found = choose_among(&anywhere, ample_nodes_wanted(request, asked))?;
        let offer_of = |node| self.free_offer(id, demand, request, node);
        if let Some(nearer) = self.nearer_shape(&anywhere, &found, limits, offer_of) {
            found = nearer;
        }
        // All free nodes are searched only if the nearby ones do not satisfy `--contiguous` or `--switches`.
        if let Some(rule) = &demand.nearness
            && !rule.is_met_by(&found.nodes())
        {
            found = choose_among(demand, usize::MAX)?;
        }
        let OfferedShape { shape, mut offers } = found;
        if shape.len() == 1 || !asked.spreads_tasks && asked.tasks_per_node == 0 {
            return Some(shape);
        }
        // As in Slurm, the first nodes of the job's list get the odd tasks.
        let chosen: BTreeSet<_> = shape.iter().map(|part| part.node).collect();
        offers.retain(|offer| chosen.contains(&offer.node));
        offers.sort_by_cached_key(|offer| natural_sort_key(self.node_name(offer.node)));
        choose_shape(demand, &offers, limits).or(Some(shape))
    }

    /// Picks the cores and devices of a shape.
    pub(crate) fn pick_holdings(
        &self,
        id: JobId,
        demand: &ShapeDemand,
        shape: &[NodeShape],
    ) -> Vec<NodeHolding> {
        let request = &demand.request;
        let is_memory_limit = request.memory != MemoryRequest::Default;
        let mut holdings = Vec::with_capacity(shape.len());
        for part in shape {
            let live = &self.nodes[part.node];
            let pool = &live.cores;
            let (cores, devices) = if request.is_exclusive {
                (pool.pick_free_cores(part.cores), pool.device_pool.free.clone())
            } else if request.binds_cores_to_gpus {
                pool.pick_bound_to_devices(part.cores, &part.gres)
            } else if !request.gres_per_task.is_empty() && request.gres_per_node.is_empty() {
                pool.pick_with_devices(part.cores, &request.gres_per_task, part.tasks)
            } else {
                pool.pick_with_devices(part.cores, &part.gres, 1)
            };
            let mem_bytes = if is_memory_limit {
                part.mem_bytes
            } else {
                let allowed = self.amounts_left_for_run().mem_bytes / shape.len() as u64;
                self.memory_share_of_cores(id, part.node, part.cores, part.gpus).min(allowed)
            };
            let share = HoldingShare {
                node_count: shape.len() as u32,
                tasks: part.tasks,
                mem_bytes,
                is_memory_limit,
            };
            holdings.push(NodeHolding { node: part.node, cpus: pool.cpus_of(&cores), devices, share });
        }
        holdings
    }

    /// The memory that a job without a request gets on a node: its cores' share of all, or less, so that the other free
    /// cores keep as much each.
    pub(crate) fn memory_share_of_cores(&self, id: JobId, node: NodeId, cores: u32, gpus: u64) -> u64 {
        let Some(live) = self.nodes.live(node) else { return 0 };
        let pool = &live.cores;
        let of_free = mul_div(pool.memory_free_bytes(), cores.into(), pool.free_count().into());
        let allowed = self.queue_memory_max(id, node, cores, gpus).unwrap_or(u64::MAX);
        let allowed = allowed.min(self.amounts_left_for_run().mem_bytes);
        let left = self.resources_left_by_others(id, node).into_iter().map(|left| left.mem_bytes);
        left.fold(pool.memory_share(cores).min(of_free).min(allowed), u64::min)
    }

    /// Whether a waiting script would fit on these nodes if they were idle.
    pub(crate) fn fits_on_idle(&self, demand: &ShapeDemand, nodes: impl Iterator<Item = NodeId>) -> bool {
        let mut offers: Vec<_> =
            nodes.filter_map(|node| Some(demand.idle_offer(node, self.node_size(node)?))).collect();
        self.mark_required_offers(demand, &mut offers);
        choose_shape(&demand.as_of(Tick::MAX), &offers, &ShapeLimits::NONE).is_some()
    }
}
