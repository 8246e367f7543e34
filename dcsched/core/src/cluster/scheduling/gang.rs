//! Cores for the ranks of an MPI job, all at once: on the node with the fewest free cores that has enough;
//! else, where dc launches the ranks itself, on as few nodes as possible. `host_order.rs` has the exceptions.

use super::backfill::WholeJobRequest;
use super::free_nodes::NodeOfferMode;
use super::placement::PlacementResult;
use crate::cluster::Admission;
use crate::cluster::Placement;
use crate::cluster::Tables;
use crate::cluster::query::wording::count;
use crate::cluster::request::Request;
use crate::cluster::scheduling::backfill;
use crate::cluster::scheduling::gres;
use crate::cluster::scheduling::placement;
use crate::cluster::{JobId, NodeId};
use dc_job::auto_cores::max_ranks_on_node;
use dc_job::job::{CoreDemand, GangShape, JobEvent, JobSpec, min_gang_shape};
use dc_model::Tick;
use dc_model::cluster::NodeRequest;

/// Refuses a gang whose ranks can never fit on the nodes at once: it would wait for ever and reserve nodes meanwhile.
/// `sizes` holds the cores and memory of each node; `scope_text` names the nodes in the error.
pub(crate) fn check_gang_layout(
    spec: &JobSpec,
    request: &NodeRequest,
    sizes: Vec<(u32, u64)>,
    scope_text: &str,
) -> Result<(), String> {
    let [nodes_max, per_node] =
        [request.nodes_max, request.ranks_per_node].map(|most| if most == 0 { u32::MAX } else { most });
    let (ranks, nodes) = (spec.options.ranks, request.nodes_min);
    if !spec.may_span_nodes() && (nodes > 1 || per_node < ranks) {
        return Err("an MPI's own launcher starts all ranks on one node: leave out -N and --ntasks-per-node, or give \
                    --mpi=native".to_owned());
    }
    if nodes > ranks {
        return Err(format!(
            "it wants {nodes} nodes (-N), and has only {}: raise -n, or lower -N",
            count(ranks, "MPI rank")
        ));
    }
    let Some(mut left) = Some(spec).filter(|spec| spec.may_span_nodes()).and_then(min_gang_shape) else {
        return Ok(());
    };
    let ranks = left.rank_count();
    left.extra_ranks_per_core = if spec.options.oversubscribe { ranks } else { 0 };
    let capacity = |(cores, memory): (u32, u64)| {
        let most = per_node.min(left.oversubscribed_capacity(cores) / left.min_cores_per_rank().max(1));
        (memory.checked_div(left.mem_bytes).map_or(most, |fitting| fitting.min(most.into()) as u32), cores)
    };
    let mut capacities: Vec<_> = sizes.into_iter().map(capacity).collect();
    capacities.sort_unstable();
    for (ranks_max, cores) in capacities.into_iter().rev().take(nodes_max as usize) {
        left.place_ranks(cores, ranks_max);
    }
    if left.ranks.is_empty() {
        return Ok(());
    }
    let limits = [
        (request.nodes_max > 0, "-N"),
        (request.ranks_per_node > 0, "--ntasks-per-node"),
        (!request.only.is_empty(), "-w"),
        (!request.except.is_empty(), "-x"),
        (left.mem_bytes > 0, "--mem"),
    ];
    let limits: Vec<_> = limits.into_iter().filter_map(|(is_set, option)| is_set.then_some(option)).collect();
    let with = if limits.is_empty() { String::new() } else { format!(" with its {}", limits.join(" and ")) };
    Err(format!(
        "its {ranks} MPI ranks run at once, and all nodes{scope_text} have room for {}{with}: lower -n",
        ranks - left.rank_count()
    ))
}

impl Admission<'_> {
    /// Cores and memory of the nodes that `-w` and `-x` allow; `unknown_size` for those whose size is unknown.
    pub(crate) fn allowed_node_sizes(
        self,
        queue: usize,
        request: &NodeRequest,
        unknown_size: (u32, u64),
    ) -> Vec<(u32, u64)> {
        let size =
            |id| self.tables.nodes().node_size(id).map_or(unknown_size, |size| (size.cores, size.mem_bytes));
        let nodes = self
            .tables
            .queues()
            .nodes_in_queue(queue)
            .filter(|id| request.allows_node(&self.tables.durable.nodes[id].name));
        nodes
            .map(size)
            .chain(
                self.tables
                    .rules()
                    .on_demand_node_sizes(queue)
                    .iter()
                    .copied()
                    .filter(|_| request.only.is_empty()),
            )
            .collect()
    }
}

impl Placement<'_> {
    /// Whether a gang fits on nodes that are all of a lower tier than this one.
    fn fits_below_tier_of(
        self,
        node: NodeId,
        id: JobId,
        request: &NodeRequest,
        ranks: &GangShape,
        scan_budget: &mut u32,
    ) -> bool {
        let tier = |node: &NodeId| self.tables.nodes.live.get(node).map(|live| live.tier);
        if self.tables.jobs().allocation_of(id).is_some()
            || self.tables.nodes.free.tiers().next() >= tier(&node)
        {
            return false;
        }
        let slots = self.distribute_ranks(id, request, ranks.clone(), scan_budget);
        slots.iter().map(|slot| slot.1).sum::<u32>() == ranks.rank_count()
            && slots.iter().all(|slot| tier(&slot.0) < tier(&node))
    }

    /// Returns the oversubscribed shape and node request of a gang whose ranks may share cores, if its eligible nodes
    /// have too few cores for it.
    pub(crate) fn oversubscribed_layout(
        self,
        id: JobId,
        request: &NodeRequest,
    ) -> Option<(GangShape, NodeRequest)> {
        let job =
            self.tables.jobs.live.get(&id)?.job.as_ref().filter(|job| job.spec().options.oversubscribe)?;
        let nodes_max = if job.spec().may_span_nodes() { request.nodes_max } else { 1 };
        let may_use = |node: &&NodeId| {
            self.tables.nodes().is_node_usable_for(id, **node) && self.is_node_eligible(id, request, **node)
        };
        let pools = self
            .tables
            .nodes
            .live
            .keys()
            .filter(may_use)
            .filter_map(|node| self.tables.allocations().core_pool_for_job(id, *node));
        let mut cores: Vec<u32> = pools.map(|pool| pool.own_core_count()).collect();
        cores.sort_unstable_by(|a, b| b.cmp(a));
        cores.truncate(if nodes_max == 0 { usize::MAX } else { nodes_max as usize });
        let spread = job.gang_shape()?.oversubscribed_to_fit(&cores, request);
        (spread.extra_ranks_per_core > 0).then(|| (spread, NodeRequest { nodes_max, ..request.clone() }))
    }

    /// Distributes a gang's ranks over free nodes, and returns each node with its rank and core counts. Places fewer
    /// than all ranks if no more fit; empty if they fit on too few nodes.
    pub(crate) fn distribute_ranks(
        self,
        id: JobId,
        request: &NodeRequest,
        left: GangShape,
        scan_budget: &mut u32,
    ) -> Vec<(NodeId, u32, u32)> {
        if let Some(layout) = self.ranks_by_layout(id, left.rank_count()) {
            return self.fit_layout(id, request, &left, &layout);
        }
        let in_order = self.nodes_from_first_host(id, request, &left, scan_budget);
        let slots = self.fill_nodes(id, request, left.clone(), in_order);
        if slots.iter().map(|slot| slot.1).sum::<u32>() == left.rank_count() {
            return slots;
        }
        let piece = left.min_cores_per_rank();
        let cores = left.ranks.iter().map(|(ranks, cores)| u64::from(*ranks) * u64::from(*cores)).sum();
        let one = CoreDemand { cores, piece, piece_mem_bytes: left.mem_bytes };
        // Between larger ranks some cores may stay free: nodes with enough cores may not be enough.
        let is_even = left.ranks.len() == 1;
        let offer =
            if request.nodes_min > 1 || !is_even { NodeOfferMode::All } else { NodeOfferMode::Enough };
        let mut slots =
            self.fill_nodes(id, request, left, self.offered_nodes(id, request, one, offer, scan_budget));
        if is_even && self.has_ordered_nodes(id) {
            slots.sort_by_cached_key(|(node, ..)| self.host_order_key(*node));
        }
        slots
    }

    /// How many ranks a node's free memory and devices suffice for.
    pub(super) fn ranks_fitting_besides_cores(self, id: JobId, node: NodeId, mem_bytes: u64) -> u32 {
        let Some(pool) = self.tables.allocations().core_pool_for_job(id, node) else { return 0 };
        let by_memory = pool.memory_free_bytes().checked_div(mem_bytes).and_then(|it| u32::try_from(it).ok());
        let by_spare = self.ranks_fitting_spare(id, node, mem_bytes, 1);
        by_memory.unwrap_or(u32::MAX).min(by_spare).min(self.ranks_fitting_free_gres(id, pool))
    }

    /// Gives each of these nodes in turn as many of a gang's ranks as it can take.
    fn fill_nodes(
        self,
        id: JobId,
        request: &NodeRequest,
        mut left: GangShape,
        mut nodes: Vec<NodeId>,
    ) -> Vec<(NodeId, u32, u32)> {
        if request.nodes_max > 0 {
            nodes.truncate(request.nodes_max as usize);
        }
        let mut slots = Vec::new();
        for (at, node) in nodes.iter().enumerate() {
            let ranks_max = max_ranks_on_node(request, at, left.rank_count())
                .min(self.ranks_fitting_besides_cores(id, *node, left.mem_bytes));
            let (ranks, cores) = left.place_ranks(self.free_cores_for(id, *node), ranks_max);
            if ranks > 0 {
                slots.push((*node, ranks, cores));
            }
            if left.ranks.is_empty() {
                break;
            }
        }
        if slots.len() < request.nodes_min as usize {
            slots.clear();
        }
        slots
    }
}

pub(crate) fn place_gang(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    request: &NodeRequest,
    demand: CoreDemand,
    scan_budget: &mut u32,
) -> (PlacementResult, Vec<Request>) {
    let shared = tables.placement().oversubscribed_layout(id, request);
    let (spread, request) = match &shared {
        Some((spread, request)) => (Some(spread.clone()), request),
        None => (tables.jobs.live.get(&id).and_then(|live| live.job.as_ref()?.multi_node_shape()), request),
    };
    let layout =
        spread.as_ref().and_then(|spread| tables.placement().ranks_by_layout(id, spread.rank_count()));
    let starts_on_first_host = spread.as_ref().is_some_and(|spread| {
        !tables.placement().nodes_from_first_host(id, request, spread, scan_budget).is_empty()
    });
    let is_for_one = request.nodes_min <= 1
        && layout.is_none()
        && !starts_on_first_host
        && spread.as_ref().is_none_or(|spread| {
            request.ranks_per_node == 0 || spread.rank_count() <= request.ranks_per_node
        });
    if is_for_one
        && let Some(node) =
            tables.placement().offered_nodes(id, request, demand, NodeOfferMode::BestFit, scan_budget).first()
        && !spread.as_ref().is_some_and(|spread| {
            tables.placement().fits_below_tier_of(*node, id, request, spread, scan_budget)
        })
    {
        let node = *node;
        let (_, requests) = placement::assign_cores(tables, now, id, node, demand.piece, request, demand);
        return (PlacementResult::Placed, requests);
    }
    let Some(mut spread) = spread else {
        let cores_per_node = if request.exclusive { 1 } else { demand.piece };
        let whole = WholeJobRequest {
            nodes_min: 1,
            cores_per_node,
            ranks: GangShape::default(),
            is_exclusive: request.exclusive,
        };
        backfill::reserve_for_backfill(tables, id, request, whole);
        return (PlacementResult::NeedsReservation, Vec::new());
    };
    let nodes_min = loop {
        let nodes_min = tables.placement().distribute_ranks(id, request, spread.clone(), scan_budget);
        let found = nodes_min.iter().map(|(_, ranks, _)| ranks).sum();
        if found == spread.rank_count() {
            break nodes_min;
        }
        let job = tables.jobs.live.get(&id).and_then(|live| live.job.as_ref());
        match job.and_then(|job| job.shape_with_ranks(found)) {
            Some(fewer) => spread = fewer,
            None => break Vec::new(),
        }
    };
    let mem_bytes = spread.mem_bytes;
    if nodes_min.is_empty() {
        let least = tables.jobs.live.get(&id).and_then(|live| live.job.as_ref()?.min_shape());
        let ranks = least.filter(|_| spread.extra_ranks_per_core == 0).unwrap_or(spread);
        let (nodes_min, cores_per_node) = (request.nodes_min.max(1) as usize, ranks.min_cores_per_rank());
        backfill::reserve_for_backfill(
            tables,
            id,
            request,
            WholeJobRequest { nodes_min, cores_per_node, ranks, is_exclusive: request.exclusive },
        );
        return (PlacementResult::NeedsReservation, Vec::new());
    }
    let mut events = Vec::new();
    for (at, (node, ranks, cores_per_node)) in nodes_min.into_iter().enumerate() {
        let Some(pool) = tables.allocations().core_pool_for_job(id, node) else { continue };
        let cores_per_node = gres::pick_share_cores(
            tables,
            id,
            node,
            if request.exclusive { pool.free_count() } else { cores_per_node },
            ranks,
        );
        let memory_bytes = u64::from(ranks).saturating_mul(mem_bytes);
        for mut event in placement::take_node_share(tables, now, id, node, &cores_per_node, memory_bytes)
            .into_iter()
            .flat_map(|node_share| node_share.1)
        {
            if let JobEvent::NodeShareJoined(node_share) = &mut event {
                // A whole node may have room for the ranks of the others too.
                node_share.ranks_max = Some(ranks);
                node_share.fixed_ranks = match layout.as_ref().and_then(|layout| layout.get(at)) {
                    Some((_, ranks)) => ranks.clone(),
                    None if at == 0 && tables.placement().has_ordered_nodes(id) => vec![0],
                    None => Vec::new(),
                };
            }
            events.push(event);
        }
    }
    (PlacementResult::Placed, vec![Request::step(id, events)])
}
