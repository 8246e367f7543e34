//! Lays ranks out on nodes that differ in their cores, memory, devices or CPU numbers. The admission of a job and its
//! placement both use these functions, so an accepted job starts at the latest when its nodes are idle.

use crate::amounts::or_unlimited;
use crate::resource_amount::ResourceAmount;
use crate::shape::need::ShapeRules;
use dc_job::auto_cores::max_ranks_on_node;
use dc_job::job::{GangShape, JobSpec};
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::{MemoryRequest, NodeRequest};
use dc_model::{CpuSet, NodeId};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// The memory that all ranks of a gang need together.
pub fn gang_memory_bytes(spec: &JobSpec) -> u64 {
    let with_work = spec.needs.iter().filter(|need| need.cells > 0);
    with_work.fold(0u64, |sum, need| sum.saturating_add(need.mem_bytes))
}

/// The memory that ranks need.
#[derive(Clone, Copy)]
pub struct RankMemory {
    /// The most that one rank needs.
    pub each_bytes: u64,
    /// What all ranks need together. With unequal ranks that is less than `each_bytes` for each.
    pub all_bytes: u64,
    /// The most that the job's queue allows on one node.
    pub node_max_bytes: u64,
}

impl RankMemory {
    pub fn of_subtasks(each_bytes: u64) -> Self {
        Self { each_bytes, all_bytes: u64::MAX, node_max_bytes: u64::MAX }
    }

    pub fn of_gang(spec: &JobSpec, shape: &GangShape) -> Self {
        Self { each_bytes: shape.mem_bytes, all_bytes: gang_memory_bytes(spec), node_max_bytes: u64::MAX }
    }

    /// Adds a queue's `memory_max` for each node. Admission has applied it only to ranks with one subtask each.
    pub fn within(mut self, rules: ShapeRules) -> Self {
        if let MemoryRequest::PerNode(bytes @ 1..) = rules.memory_max {
            self.node_max_bytes = bytes;
        }
        self
    }

    /// How many ranks may be on a node that has so much memory for them.
    pub fn ranks_fitting_in(self, bytes: u64) -> u32 {
        let bytes = bytes.min(self.node_max_bytes);
        match bytes.checked_div(self.each_bytes) {
            Some(fitting) if bytes < self.all_bytes => u32::try_from(fitting).unwrap_or(u32::MAX),
            _ => u32::MAX,
        }
    }

    /// Lowers the memory that a gang takes of nodes to what its ranks need together. Nodes keep that of the largest
    /// rank for each, which can exceed a limit that the job has passed at its submission.
    pub fn counted_against_limits(
        self,
        mut takes: Vec<(NodeId, ResourceAmount)>,
    ) -> Vec<(NodeId, ResourceAmount)> {
        let mut left_bytes = self.all_bytes;
        for (_, take) in &mut takes {
            take.mem_bytes = take.mem_bytes.min(left_bytes);
            left_bytes -= take.mem_bytes;
        }
        takes
    }

    pub fn for_ranks(self, ranks: u32) -> u64 {
        self.each_bytes.saturating_mul(ranks.into()).min(self.all_bytes)
    }
}

/// What a job may take of one node.
#[derive(Clone)]
pub struct RankRoom {
    pub node: NodeId,
    pub cores: u32,
    /// The number of ranks that the memory and the devices are enough for.
    pub ranks_max: u32,
    /// The core of each CPU that the job may take. It is empty for a job without a CPU map.
    pub core_of_cpu: BTreeMap<u32, u32>,
}

impl RankRoom {
    /// The room of a pool if it were idle.
    pub fn of_idle_pool(node: NodeId, pool: &NodeCorePool, spec: &JobSpec, memory: RankMemory) -> Self {
        let by_devices = spec.options.resources.times_fitting_in(&pool.device_pool.all);
        let ranks_max = by_devices.min(memory.ranks_fitting_in(pool.memory_bytes()));
        let mut room = Self { node, cores: pool.own_core_count(), ranks_max, core_of_cpu: BTreeMap::new() };
        if spec.cpu_map().is_some() {
            match pool.carved_cores() {
                [] => room.add_cpus(pool, 0..pool.core_count()),
                carved => room.add_cpus(pool, carved.iter().copied()),
            }
        }
        room
    }

    pub fn add_cpus(&mut self, pool: &NodeCorePool, cores: impl IntoIterator<Item = u32>) {
        for core in cores {
            for cpu in pool.cpus_of(&[core]).iter() {
                self.core_of_cpu.insert(cpu, core);
            }
        }
    }

    /// The cores of these CPUs, if the job may take them all.
    pub fn cores_of(&self, cpus: &CpuSet) -> Option<BTreeSet<u32>> {
        let mut cores = BTreeSet::new();
        for cpu in cpus.iter() {
            cores.insert(*self.core_of_cpu.get(&cpu)?);
        }
        if cores.len() <= self.cores as usize { Some(cores) } else { None }
    }
}

/// The ranks that one node gets.
pub struct NodeRanks {
    pub node: NodeId,
    pub ranks: u32,
    pub cores: u32,
    /// The number and the cores of each rank. It is empty for a job without a CPU map.
    pub cores_of_rank: BTreeMap<u32, BTreeSet<u32>>,
}

impl NodeRanks {
    pub fn on_any_cores(node: NodeId, ranks: u32, cores: u32) -> Self {
        Self { node, ranks, cores, cores_of_rank: BTreeMap::new() }
    }
}

pub fn most_ranks_on_a_node(layout: &[NodeRanks]) -> Option<u32> {
    layout.iter().map(|placed| placed.ranks).max()
}

/// Ranks that wait for the CPUs which `map_cpu` or `mask_cpu` names.
#[derive(Clone)]
pub struct MappedRanks<'a> {
    entries: &'a [CpuSet],
    may_share_cpus: bool,
    /// The number of waiting ranks of each entry, by the lowest of these ranks.
    waiting: BTreeMap<u32, u32>,
}

impl<'a> MappedRanks<'a> {
    /// `count_of` gives the number of waiting ranks of an entry. The result is `None` for a job without a CPU map.
    pub fn new(spec: &'a JobSpec, count_of: impl Fn(u32) -> u32) -> Option<Self> {
        let entries = spec.cpu_map()?;
        let mut waiting = BTreeMap::new();
        for entry in 0..entries.len() as u32 {
            let count = count_of(entry);
            if count > 0 {
                waiting.insert(entry, count);
            }
        }
        Some(Self { entries, may_share_cpus: spec.options.oversubscribe, waiting })
    }

    /// Removes the lowest ranks whose CPUs the node has room for, and returns them.
    pub fn place(&mut self, room: &RankRoom, ranks_max: u32) -> NodeRanks {
        let mut placed = NodeRanks::on_any_cores(room.node, 0, 0);
        let mut taken_cpus = CpuSet::new();
        let mut taken_cores = BTreeSet::new();
        let mut next = 0;
        while placed.ranks < ranks_max.min(room.ranks_max)
            && let Some((&rank, &count)) = self.waiting.range(next..).next()
        {
            next = rank + 1;
            let cpus = &self.entries[rank as usize % self.entries.len()];
            if !self.may_share_cpus && cpus.intersects(&taken_cpus) {
                continue;
            }
            let Some(cores) = room.cores_of(cpus) else { continue };
            let more_cores = cores.difference(&taken_cores).count() as u32;
            if placed.cores + more_cores > room.cores {
                continue;
            }
            taken_cpus = taken_cpus.union(cpus);
            taken_cores.extend(&cores);
            placed.ranks += 1;
            placed.cores += more_cores;
            placed.cores_of_rank.insert(rank, cores);
            self.waiting.remove(&rank);
            if count > 1 {
                self.waiting.insert(rank + self.entries.len() as u32, count - 1);
            }
        }
        placed
    }
}

/// The ranks of a gang that have no node yet.
#[derive(Clone)]
enum UnplacedRanks<'a> {
    OnAnyCores(GangShape),
    Mapped(MappedRanks<'a>),
}

impl<'a> UnplacedRanks<'a> {
    fn new(spec: &'a JobSpec, shape: &GangShape) -> Self {
        let ranks = shape.rank_count();
        let entries = spec.cpu_map().unwrap_or_default().len() as u32;
        match MappedRanks::new(spec, |entry| ranks.saturating_sub(entry).div_ceil(entries)) {
            Some(mapped) => Self::Mapped(mapped),
            None => Self::OnAnyCores(shape.clone()),
        }
    }

    fn place(&mut self, room: &RankRoom, ranks_max: u32) -> NodeRanks {
        match self {
            Self::OnAnyCores(shape) => {
                let (ranks, cores) = shape.place_ranks(room.cores, ranks_max.min(room.ranks_max));
                NodeRanks::on_any_cores(room.node, ranks, cores)
            }
            Self::Mapped(mapped) => mapped.place(room, ranks_max),
        }
    }
}

/// How many ranks each node of `-N` gets.
#[derive(Clone, Copy)]
enum Spread {
    /// Each gets an equal part, and more if the nodes after it are too small for theirs.
    Even,
    /// Each gets all that it can take, except one rank for each node after it.
    Packed,
}

/// A gang that is to be laid out.
#[derive(Clone, Copy)]
pub struct GangLayout<'a> {
    pub spec: &'a JobSpec,
    pub request: &'a NodeRequest,
}

impl GangLayout<'_> {
    /// Lays out all ranks of a shape, on the nodes with the most room. Among equal nodes the order of `rooms` counts.
    /// The error is the number of ranks that fit.
    pub fn on_rooms<'r>(
        self,
        shape: &GangShape,
        rooms: impl IntoIterator<Item = &'r RankRoom>,
    ) -> Result<Vec<NodeRanks>, u32> {
        let all = UnplacedRanks::new(self.spec, shape);
        let mut useful = Vec::new();
        for room in rooms {
            let capacity = all.clone().place(room, or_unlimited(self.request.ranks_per_node)).ranks;
            if capacity > 0 {
                useful.push((capacity, room));
            }
        }
        useful.sort_by_key(|(capacity, _)| Reverse(*capacity));
        let mut fitting = 0;
        // Small ranks can fill the only nodes that are wide enough for large ones, so narrow nodes get a turn first.
        for is_reversed in [false, true] {
            if is_reversed {
                useful.sort_by_key(|(_, room)| Reverse(room.cores));
                useful.truncate(self.nodes_max());
                useful.reverse();
            }
            for spread in [Spread::Even, Spread::Packed] {
                match self.fill(all.clone(), shape.rank_count(), &useful, spread) {
                    Ok(layout) => return Ok(layout),
                    Err(ranks) => fitting = fitting.max(ranks),
                }
            }
        }
        Err(fitting)
    }

    /// Like [`Self::on_rooms`], but with `--oversubscribe` as few ranks as possible share a core. Writes their number
    /// into `shape`.
    pub fn with_least_sharing(
        self,
        shape: &mut GangShape,
        rooms: &[RankRoom],
    ) -> Result<Vec<NodeRanks>, u32> {
        if self.spec.options.oversubscribe && self.spec.cpu_map().is_none() {
            let extras: Vec<u32> = (0..shape.rank_count()).collect();
            let least = extras.partition_point(|extra| {
                shape.extra_ranks_per_core = *extra;
                self.on_rooms(shape, rooms).is_err()
            });
            shape.extra_ranks_per_core = least as u32;
        }
        self.on_rooms(shape, rooms)
    }

    /// The number of ranks to try after only `fitting` of a shape had room; `None` if the job cannot run with fewer.
    pub fn fewer_ranks(self, shape: &GangShape, fitting: u32) -> Option<u32> {
        let ranks = fitting.max(self.spec.ranks_min()).max(self.request.nodes_min);
        if ranks < shape.rank_count() { Some(ranks) } else { None }
    }

    fn nodes_max(self) -> usize {
        if self.spec.may_span_nodes() { or_unlimited(self.request.nodes_max) as usize } else { 1 }
    }

    /// Gives ranks to the rooms in turn. Each room comes with the number of ranks that it could take alone.
    fn fill(
        self,
        mut unplaced: UnplacedRanks<'_>,
        ranks: u32,
        rooms: &[(u32, &RankRoom)],
        spread: Spread,
    ) -> Result<Vec<NodeRanks>, u32> {
        let mut layout = Vec::new();
        let mut left = ranks;
        let mut room_after: u32 = 0;
        for (capacity, _) in rooms.iter().take(self.nodes_max()) {
            room_after = room_after.saturating_add(*capacity);
        }
        for (capacity, room) in rooms {
            if left == 0 || layout.len() == self.nodes_max() {
                break;
            }
            room_after = room_after.saturating_sub(*capacity);
            let wanted = match spread {
                Spread::Even => {
                    max_ranks_on_node(self.request, layout.len(), left).max(left.saturating_sub(room_after))
                }
                Spread::Packed => {
                    left.saturating_sub(self.request.nodes_min.saturating_sub(layout.len() as u32 + 1))
                }
            };
            let placed = unplaced.place(room, wanted.min(or_unlimited(self.request.ranks_per_node)));
            if placed.ranks > 0 {
                left -= placed.ranks;
                layout.push(placed);
            }
        }
        if layout.len() < self.request.nodes_min as usize {
            return Err(0);
        }
        if left == 0 { Ok(layout) } else { Err(ranks - left) }
    }
}
