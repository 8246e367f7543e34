//! A node that backfill could reserve, and what it has free at each time. Most nodes are ruled out by their cores and
//! memory, so devices are counted only on demand.

use crate::cluster::planning::rules::core_caps::{CoreCap, ReservedCores, most_reserved_at_once};
use crate::cluster::planning::rules::turn_limits::capacity_of;
use dc_job::node_pool::NodeCorePool;
use dc_model::{NodeId, Tick};
use dcsched_fit::{NameKey, NodeOffer, NodeTier, ResourceAmount, ShapeDemand};
use dcsched_policy::JobGroup;
use dcsched_state::{LiveNode, Tables};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;

/// Resources that a running job or an earlier reservation holds, and until when. `None` stands for the whole node.
type HeldUntil<'a> = (Tick, Option<&'a ResourceAmount>);

pub(crate) struct BackfillCandidate<'a> {
    tables: &'a Tables,
    pool: &'a NodeCorePool,
    pub node: NodeId,
    pub name: NameKey,
    pub tier: NodeTier,
    pub cores: u32,
    pub free_cores: u32,
    pub was_reserved: bool,
    busy: Vec<HeldUntil<'a>>,
    /// The caps that the job is under, each with the cores that its group holds, and until when.
    caps: Vec<(CoreCap, Vec<(Tick, u32)>)>,
    reserved_cores: BTreeMap<usize, ReservedCores>,
    /// The last result of [`Self::useful_offer_at`], and the times for which it holds.
    last_offer: RefCell<CachedOffer>,
}

#[derive(Default)]
struct CachedOffer {
    during: Range<Tick>,
    offer: Option<Box<NodeOffer>>,
}

impl<'a> BackfillCandidate<'a> {
    pub fn new(
        tables: &'a Tables,
        node: NodeId,
        live: &'a LiveNode,
        was_reserved: bool,
        busy: Vec<HeldUntil<'a>>,
    ) -> Self {
        let pool = &live.cores;
        Self {
            tables,
            pool,
            node,
            name: live.name_key,
            tier: live.tier,
            cores: pool.core_count(),
            free_cores: pool.free_count(),
            was_reserved,
            busy,
            caps: Vec::new(),
            reserved_cores: BTreeMap::new(),
            last_offer: RefCell::default(),
        }
    }

    pub fn capacity(&self) -> ResourceAmount {
        capacity_of(self.pool)
    }

    /// The times at which resources become free.
    pub fn ends(&self) -> impl Iterator<Item = Tick> {
        self.busy
            .iter()
            .map(|(end, _)| *end)
            .chain(self.reserved_cores.values().map(|reserved| reserved.until))
    }

    pub fn add_cap(&mut self, cap: CoreCap, held: Vec<(Tick, u32)>) {
        self.caps.push((cap, held));
    }

    /// Counts the cores of an operator's reservation as held. Returns whether that is new.
    pub fn keep_reserved_cores(&mut self, reservation: usize, reserved: ReservedCores) -> bool {
        if matches!(self.reserved_cores.get(&reservation), Some(known) if known.until >= reserved.until) {
            return false;
        }
        self.reserved_cores.insert(reservation, reserved);
        self.last_offer.take();
        true
    }

    fn reserved_cores_at(&self, at: Tick) -> u32 {
        most_reserved_at_once(self.reserved_cores.values().copied().filter(|reserved| reserved.until > at))
    }

    /// The cores that each cap allows at a time.
    pub fn room_under_caps_at(&self, at: Tick) -> Vec<(JobGroup, u32)> {
        let mut rooms = Vec::new();
        for (cap, held) in &self.caps {
            let used = held.iter().filter(|(end, _)| *end > at).map(|(_, cores)| cores).sum();
            rooms.push((cap.group, cap.max.saturating_sub(used)));
        }
        rooms
    }

    pub fn close_until(&mut self, until: Tick) {
        self.busy.push((until, None));
        self.last_offer.take();
    }

    fn held_at(&self, at: Tick) -> impl Iterator<Item = Option<&ResourceAmount>> {
        self.busy.iter().filter(move |(end, _)| *end > at).map(|(_, amount)| *amount)
    }

    fn free_cores_and_bytes_at(&self, at: Tick) -> (u32, u64) {
        let mut cores = self.cores;
        let mut mem_bytes = self.pool.memory_bytes();
        for held in self.held_at(at) {
            let Some(held) = held else { return (0, 0) };
            cores = cores.saturating_sub(held.cores);
            mem_bytes = mem_bytes.saturating_sub(held.mem_bytes);
        }
        cores = cores.saturating_sub(self.reserved_cores_at(at));
        for (_, room) in self.room_under_caps_at(at) {
            cores = cores.min(room);
        }
        (cores, mem_bytes)
    }

    pub fn free_cores_at(&self, at: Tick) -> u32 {
        let (cores, _) = self.free_cores_and_bytes_at(at);
        cores
    }

    pub fn free_resources_at(&self, at: Tick) -> ResourceAmount {
        let mut free = self.capacity();
        for held in self.held_at(at) {
            let Some(held) = held else { return ResourceAmount::default() };
            free.subtract(held);
        }
        free.cores = free.cores.saturating_sub(self.reserved_cores_at(at));
        free
    }

    /// The fewest cores that become free together with a GPU after this time.
    pub fn cores_freed_with_gpu(&self, at: Tick) -> u32 {
        self.held_at(at).flatten().filter(|held| held.gpus() > 0).map(|held| held.cores).min().unwrap_or(0)
    }

    /// Whether the node is full, and the end of any one of its several jobs makes room for a shape of one task. Such a
    /// node can be reserved without leaving a core idle.
    pub fn has_room_after_any_end(&self, demand: &ShapeDemand) -> bool {
        let request = &demand.request;
        let is_one_task =
            request.tasks.max(request.tasks_per_node).max(request.nodes_min) <= 1 && !request.has_gres();
        let makes_room = |held: &ResourceAmount| {
            let idle = demand.offer_without_devices(self.node, self.tables.node_size(self.node)?);
            demand.capacity(&demand.reduced_offer(idle, (held.cores, held.mem_bytes), |_| 0))
        };
        is_one_task
            && self.free_cores == 0
            && self.busy.len() > 1
            && self.busy.iter().all(|(_, held)| held.and_then(makes_room).is_some())
    }

    /// What a shape could have of the node at a time, if that is of use to it.
    pub fn useful_offer_at(&self, demand: &ShapeDemand, at: Tick) -> Option<NodeOffer> {
        let mut last = self.last_offer.borrow_mut();
        if !last.during.contains(&at) {
            let mut during = 0..Tick::MAX;
            for end in self.ends() {
                if end <= at {
                    during.start = during.start.max(end);
                } else {
                    during.end = during.end.min(end);
                }
            }
            *last = CachedOffer { during, offer: self.compute_offer(demand, at).map(Box::new) };
        }
        last.offer.as_deref().cloned()
    }

    fn compute_offer(&self, demand: &ShapeDemand, at: Tick) -> Option<NodeOffer> {
        let (cores, mem_bytes) = self.free_cores_and_bytes_at(at);
        if !demand.may_fit(cores, mem_bytes, self.pool) {
            return None;
        }
        let mut idle = demand.idle_offer(self.node, self.tables.node_size(self.node)?);
        let required = demand
            .request
            .required_nodes
            .iter()
            .find(|required| required.name == self.tables.node_name(self.node));
        idle.tier = self.tier;
        idle.required_tasks = required.map(|required| required.tasks);
        let fit_count = |asked: &_| ResourceAmount::new(0, 0, asked).fit_count(&self.free_resources_at(at));
        let offer = demand.reduced_offer(idle, (cores, mem_bytes), fit_count);
        demand.capacity(&offer)?;
        Some(offer)
    }
}
