//! Places jobs for which it is not enough to count free cores: those with a CPU map, and gangs that do not fit evenly
//! on the nodes that are offered first. `GangLayout` has the rules.

use super::backfill::WholeJobRequest;
use super::free_nodes::{NodeOfferMode, offered_nodes};
use super::gang::{ranks_fitting_besides_cores, slots_of};
use super::host_order::{has_ordered_nodes, host_order_key, ranks_by_layout};
use super::subtasks::take_node_share;
use crate::cluster::planning::demand::node_fit::node_eligibility;
use crate::cluster::planning::rules::core_caps::core_caps;
use crate::cluster::planning::rules::eligibility::free_cores_for;
use crate::cluster::planning::rules::turn_limits::{
    amounts_left_for_run, exceeded_resource, is_turn_limited, takes_of_ranks,
};
use dc_job::job::{CoreDemand, GangShape, JobEvent, JobRanks, JobSpec};
use dc_model::cluster::NodeRequest;
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::{
    GangLayout, HeldResource, LimitedLayout, MappedRanks, NodeRanks, RankMemory, RankRoom, gang_memory_bytes,
    most_ranks_on_a_node, or_unlimited,
};
use dcsched_state::Tables;
use std::collections::{BTreeMap, BTreeSet};

/// Searches the nodes of a cluster for room for a job's ranks.
#[derive(Clone, Copy)]
pub(crate) struct LayoutSearch<'a> {
    tables: &'a Tables,
}

impl<'a> LayoutSearch<'a> {
    pub fn new(tables: &'a Tables) -> Self {
        Self { tables }
    }

    /// The memory of a gang's ranks. Inside a batch job the rules of its queue apply to that job as a whole.
    fn gang_memory(self, id: JobId, spec: &JobSpec, shape: &GangShape) -> RankMemory {
        let memory = RankMemory::of_gang(spec, shape);
        if self.tables.is_inside_allocation(id) {
            return memory;
        }
        memory.within(self.tables.shape_rules_of(id))
    }

    /// Whether the `memory_max` of its queue allows all ranks of a gang on one node.
    pub(crate) fn may_use_one_node(self, id: JobId, spec: &JobSpec) -> bool {
        let memory = self.gang_memory(id, spec, &GangShape::default());
        memory.all_bytes <= memory.node_max_bytes
    }

    /// Whether the limits of a gang and the `memory_max` of its queue allow this layout.
    pub(crate) fn is_allowed(self, id: JobId, shape: &GangShape, layout: &[NodeRanks]) -> bool {
        let Some(job) = self.tables.decoded_job(id) else { return false };
        let memory = self.gang_memory(id, job.spec(), shape);
        most_ranks_on_a_node(layout) <= Some(memory.ranks_fitting_in(u64::MAX))
            && self.exceeded_by(id, memory, layout).is_none()
    }

    /// The resource of which a gang would hold too much with a layout.
    fn exceeded_by(self, id: JobId, memory: RankMemory, layout: &[NodeRanks]) -> Option<HeldResource> {
        if !is_turn_limited(self.tables) {
            return None;
        }
        let takes = takes_of_ranks(self.tables, id, memory.each_bytes, &slots_of(layout));
        exceeded_resource(self.tables, id, &memory.counted_against_limits(takes))
    }

    /// The ranks that a waiting gang has nodes reserved or preempts for. These are the fewest that it can run with,
    /// unless each of so few needs more memory than even idle nodes have.
    pub(crate) fn shape_to_wait_for(self, id: JobId, request: &NodeRequest) -> Option<GangShape> {
        let job = self.tables.decoded_job(id)?;
        let fewest = job.min_shape()?;
        let gang = GangLayout { spec: job.spec(), request };
        if fewest.mem_bytes == 0 || gang.spec.options.ranks_min.is_none() {
            return Some(fewest);
        }
        let lay_out = |shape: &GangShape| {
            gang.on_rooms(shape, &self.idle_rooms(id, gang, self.gang_memory(id, gang.spec, shape)))
        };
        if lay_out(&fewest).is_ok() {
            return Some(fewest);
        }
        let mut shape = job.gang_shape()?;
        while let Err(fitting) = lay_out(&shape) {
            match gang.fewer_ranks(&shape, fitting) {
                Some(ranks) => shape = job.shape_with_ranks(ranks)?,
                None => return Some(fewest),
            }
        }
        Some(shape)
    }

    /// What a job may take of a node now.
    fn free_room(self, id: JobId, spec: &JobSpec, node: NodeId, memory: RankMemory) -> RankRoom {
        let has_all_memory = memory.all_bytes < u64::MAX
            && ranks_fitting_besides_cores(self.tables, id, node, memory.all_bytes) > 0;
        let mem_bytes = if has_all_memory { 0 } else { memory.each_bytes };
        let ranks_max = ranks_fitting_besides_cores(self.tables, id, node, mem_bytes);
        let mut room = RankRoom {
            node,
            cores: free_cores_for(self.tables, id, node),
            ranks_max: ranks_max.min(memory.ranks_fitting_in(u64::MAX)),
            core_of_cpu: BTreeMap::new(),
        };
        if spec.cpu_map().is_some()
            && let Some(pool) = self.tables.core_pool_for_job(id, node)
        {
            room.add_cpus(pool, pool.pick_free_cores(pool.free_count()));
        }
        room
    }

    /// Up to `ranks_max` waiting subtasks whose CPUs are free on a node; `None` unless the job has independent subtasks
    /// and a CPU map.
    pub(crate) fn mapped_subtasks_on(
        self,
        id: JobId,
        request: &NodeRequest,
        node: NodeId,
        demand: CoreDemand,
        ranks_max: u32,
    ) -> Option<NodeRanks> {
        let job = self.tables.decoded_job(id)?;
        if job.spec().is_gang() {
            return None;
        }
        let ranks = JobRanks::of(job);
        let mut waiting = MappedRanks::new(job.spec(), |entry| ranks.waiting_for_map_entry(entry))?;
        let room = self.free_room(id, job.spec(), node, RankMemory::of_subtasks(demand.piece_mem_bytes));
        let allowed = or_unlimited(request.ranks_per_node).saturating_sub(ranks.running_on_node(node.0));
        Some(waiting.place(&room, ranks_max.min(allowed)))
    }

    /// Finds free room for these ranks of a gang on the node where they were launched.
    pub(crate) fn launched_ranks_on(
        self,
        id: JobId,
        node: NodeId,
        ranks: &[u32],
    ) -> Option<(NodeRanks, RankMemory)> {
        let job = self.tables.decoded_job(id)?;
        let spec = job.spec();
        let pool = self.tables.core_pool_for_job(id, node)?;
        let mut placed = NodeRanks::on_any_cores(node, ranks.len() as u32, 0);
        let mut memory = RankMemory::of_subtasks(0);
        let mut mapped_cores = BTreeSet::new();
        for &rank in ranks {
            let need = JobRanks::of(job).gang_needs().get(rank as usize)?;
            placed.cores += need.cores.max(1);
            memory.each_bytes = memory.each_bytes.max(need.mem_bytes);
            if let Some(entries) = spec.cpu_map() {
                let cores = pool.cores_with_cpus(entries.get(rank as usize % entries.len().max(1))?);
                if cores.is_empty() || !pool.are_free(&cores) {
                    return None;
                }
                mapped_cores.extend(cores.iter().copied());
                placed.cores_of_rank.insert(rank, BTreeSet::from_iter(cores));
            }
        }
        memory.all_bytes = gang_memory_bytes(spec);
        if !mapped_cores.is_empty() {
            placed.cores = mapped_cores.len() as u32;
        } else if spec.options.oversubscribe {
            placed.cores = placed.cores.min(pool.free_count()).max(1);
        }
        let has_room = placed.cores <= pool.free_count()
            && memory.for_ranks(placed.ranks) <= pool.memory_free_bytes()
            && placed.ranks <= spec.options.resources.times_fitting_in(&pool.device_pool.free);
        if has_room && placed.ranks > 0 { Some((placed, memory)) } else { None }
    }

    /// Sorts nodes in an order that does not depend on what runs on them.
    pub(crate) fn sort_for_layout(self, nodes: &mut [NodeId]) {
        nodes.sort_by_cached_key(|node| {
            let tier = self.tables.nodes.live(*node).map(|live| live.tier);
            (tier, host_order_key(self.tables, *node))
        });
    }

    /// The rooms of all nodes that a job may use, as if they were idle.
    fn idle_rooms(self, id: JobId, gang: GangLayout<'_>, memory: RankMemory) -> Vec<RankRoom> {
        let is_eligible = node_eligibility(self.tables, id, gang.request);
        let mut nodes: Vec<NodeId> = self.tables.nodes.all_live().keys().copied().collect();
        nodes.retain(|node| self.tables.is_node_usable_for(id, *node) && is_eligible(*node));
        self.sort_for_layout(&mut nodes);
        let mut rooms = Vec::new();
        for node in nodes {
            if let Some(pool) = self.tables.core_pool_for_job(id, node) {
                let mut room = RankRoom::of_idle_pool(node, pool, gang.spec, memory);
                if let Some(eligibility) = self.tables.pass.eligibility() {
                    for cap in core_caps(self.tables, eligibility, node) {
                        room.cores = room.cores.min(cap.max);
                    }
                }
                rooms.push(room);
            }
        }
        rooms
    }

    /// The nodes to reserve for a gang with a CPU map. Backfill counts only cores, and could choose nodes that lack
    /// some of the CPUs.
    pub(crate) fn reservation_for_cpu_map(
        self,
        id: JobId,
        request: &NodeRequest,
    ) -> Option<(NodeRequest, WholeJobRequest)> {
        let job = self.tables.decoded_job(id)?;
        job.spec().cpu_map()?;
        let gang = GangLayout { spec: job.spec(), request };
        let shape = self.shape_to_wait_for(id, request).or_else(|| job.gang_shape())?;
        let rooms = self.idle_rooms(id, gang, self.gang_memory(id, gang.spec, &shape));
        let layout = gang.on_rooms(&shape, &rooms).ok()?;
        let mut only = Vec::new();
        for placed in &layout {
            only.push(self.tables.node_name(placed.node).to_owned());
        }
        let whole = WholeJobRequest {
            nodes_min: layout.len(),
            cores_per_node: 1,
            ranks: shape,
            is_exclusive: request.exclusive,
        };
        Some((NodeRequest { only, ..request.clone() }, whole))
    }

    /// Lays out one shape of a gang on these free nodes. The error is the number of ranks that fit.
    fn lay_out_shape(
        self,
        id: JobId,
        gang: GangLayout<'_>,
        shape: &mut GangShape,
        nodes: &[NodeId],
    ) -> Result<Vec<NodeRanks>, u32> {
        let memory = self.gang_memory(id, gang.spec, shape);
        let mut rooms = Vec::new();
        for node in nodes {
            rooms.push(self.free_room(id, gang.spec, *node, memory));
        }
        let exceeded = |layout: &[NodeRanks]| self.exceeded_by(id, memory, layout);
        let limited = LimitedLayout::new(gang, self.tables, &exceeded);
        limited.lay_out(shape, &rooms, || self.idle_rooms(id, gang, memory))
    }

    /// Searches all free nodes for a gang's ranks, or for as many as fit if the job can run with fewer than `shape`.
    pub(crate) fn search_gang_layout(
        self,
        id: JobId,
        request: &NodeRequest,
        mut shape: GangShape,
        scan_budget: &mut u32,
    ) -> Option<(GangShape, Vec<NodeRanks>)> {
        let job = self.tables.decoded_job(id)?;
        if ranks_by_layout(self.tables, id, shape.rank_count()).is_some() {
            return None;
        }
        let request = &amounts_left_for_run(self.tables).limit_node_request(request);
        let options = &job.spec().options;
        let do_nodes_decide_limits =
            is_turn_limited(self.tables) && (request.exclusive || !options.resources.is_empty());
        let has_equal_memory =
            gang_memory_bytes(job.spec()) >= shape.mem_bytes.saturating_mul(shape.rank_count().into());
        let is_counting_enough = request.nodes_max == 0
            && !do_nodes_decide_limits
            && request.nodes_min <= 1
            && shape.ranks.len() == 1
            && has_equal_memory
            && !options.oversubscribe
            && options.ranks_min.is_none()
            && job.spec().has_rank_per_subtask();
        if is_counting_enough && job.spec().cpu_map().is_none() {
            // The caller has tried that, and a second search would only take time.
            return None;
        }
        let gang = GangLayout { spec: job.spec(), request };
        let piece = if job.spec().cpu_map().is_some() { 1 } else { shape.min_cores_per_rank() };
        let one_rank = CoreDemand { cores: u64::MAX, piece, piece_mem_bytes: 0 };
        let mut nodes = offered_nodes(self.tables, id, request, one_rank, NodeOfferMode::All, scan_budget);
        if nodes.len() < request.nodes_min as usize {
            return None;
        }
        self.sort_for_layout(&mut nodes);
        loop {
            match self.lay_out_shape(id, gang, &mut shape, &nodes) {
                Ok(mut layout) => {
                    if shape.ranks.len() == 1 && has_ordered_nodes(self.tables, id) {
                        layout.sort_by_cached_key(|placed| host_order_key(self.tables, placed.node));
                    }
                    return Some((shape, layout));
                }
                Err(fitting) => shape = job.shape_with_ranks(gang.fewer_ranks(&shape, fitting)?)?,
            }
        }
    }
}

/// Takes devices near the cores of each rank, and returns the cores of all ranks. The caller takes the cores.
pub(crate) fn pick_mapped_cores(
    tables: &mut Tables,
    id: JobId,
    node: NodeId,
    ranks: &[&BTreeSet<u32>],
) -> Vec<u32> {
    let each = tables.gres_request(id).cloned().unwrap_or_default();
    let Some(pool) = tables.core_pool_for_job_mut(id, node) else { return Vec::new() };
    let mut free = pool.device_pool.free.clone();
    let mut devices = Vec::new();
    let mut all_cores = BTreeSet::new();
    for cores in ranks {
        let numa = cores.first().and_then(|core| pool.numa_node_of(*core));
        devices.extend(each.take_devices(&mut free, |device| device.numa == numa));
        all_cores.extend(*cores);
    }
    let all_cores: Vec<u32> = all_cores.into_iter().collect();
    pool.device_pool.assign_with_cores(&all_cores, devices);
    all_cores
}

/// Gives independent subtasks the cores of their CPUs. Each gets its own node share unless they share cores, so that
/// its memory and devices are free again as soon as its cores are.
pub(crate) fn assign_mapped_shares(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    placed: &NodeRanks,
    rank_mem_bytes: u64,
) -> Vec<JobEvent> {
    let ranks: Vec<&BTreeSet<u32>> = placed.cores_of_rank.values().collect();
    let cores_of_all: usize = ranks.iter().map(|cores| cores.len()).sum();
    let ranks_per_share = if cores_of_all == placed.cores as usize { 1 } else { ranks.len() };
    let mut events = Vec::new();
    for of_share in ranks.chunks(ranks_per_share) {
        let cores = pick_mapped_cores(tables, id, placed.node, of_share);
        let mem_bytes = rank_mem_bytes.saturating_mul(of_share.len() as u64);
        if let Some((_, share_events)) = take_node_share(tables, now, id, placed.node, &cores, mem_bytes) {
            events.extend(share_events);
        }
    }
    events
}
