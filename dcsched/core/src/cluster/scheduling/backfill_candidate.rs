//! A node that backfill could reserve, and what it has free at each time. Most nodes are ruled out by their cores and
//! memory, so devices are counted only on demand.

use super::free_nodes::NodeTier;
use crate::cluster::Tables;
use crate::cluster::shape::{NodeOffer, ShapeDemand};
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{LiveNode, NodeId};
use dc_job::node_pool::NodeCorePool;
use dc_model::Tick;
use std::cell::RefCell;
use std::ops::Range;

/// Resources that a running job or an earlier reservation holds, and until when. `None` stands for the whole node.
type HeldUntil<'a> = (Tick, Option<&'a ResourceAmount>);

pub(super) struct BackfillCandidate<'a> {
    tables: &'a Tables,
    pool: &'a NodeCorePool,
    pub node: NodeId,
    pub tier: NodeTier,
    pub cores: u32,
    pub free_cores: u32,
    pub was_reserved: bool,
    busy: Vec<HeldUntil<'a>>,
    /// The last result of [`Self::useful_offer_at`], and the times for which it holds.
    last_offer: RefCell<(Range<Tick>, Option<Box<NodeOffer>>)>,
}

pub(super) fn capacity_of(pool: &NodeCorePool) -> ResourceAmount {
    ResourceAmount::from_devices(pool.core_count(), pool.memory_bytes(), &pool.device_pool.all)
}

impl<'a> BackfillCandidate<'a> {
    pub fn new(
        tables: &'a Tables,
        (node, live): (NodeId, &'a LiveNode),
        was_reserved: bool,
        busy: Vec<HeldUntil<'a>>,
    ) -> Self {
        let (pool, tier, last_offer) = (&live.cores, live.tier, RefCell::default());
        let (cores, free_cores) = (pool.core_count(), pool.free_count());
        Self { tables, pool, node, tier, cores, free_cores, was_reserved, busy, last_offer }
    }

    pub fn capacity(&self) -> ResourceAmount {
        capacity_of(self.pool)
    }

    /// The times at which resources become free.
    pub fn ends(&self) -> impl Iterator<Item = Tick> {
        self.busy.iter().map(|it| it.0)
    }

    pub fn close_until(&mut self, until: Tick) {
        self.busy.push((until, None));
        self.last_offer.take();
    }

    fn held_at(&self, at: Tick) -> impl Iterator<Item = Option<&ResourceAmount>> {
        self.busy.iter().filter(move |it| it.0 > at).map(|it| it.1)
    }

    pub fn free_cores_and_bytes_at(&self, at: Tick) -> (u32, u64) {
        let free = self.held_at(at).try_fold((self.cores, self.pool.memory_bytes()), |free, held| {
            Some((free.0.saturating_sub(held?.cores), free.1.saturating_sub(held?.mem_bytes)))
        });
        free.unwrap_or_default()
    }

    pub fn free_resources_at(&self, at: Tick) -> ResourceAmount {
        let mut free = self.capacity();
        for held in self.held_at(at) {
            let Some(held) = held else { return ResourceAmount::default() };
            free.subtract(held);
        }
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
            let idle = demand.offer_without_devices(self.node, self.tables.nodes().node_size(self.node)?);
            demand.capacity(&demand.reduced_offer(idle, (held.cores, held.mem_bytes), |_| 0))
        };
        is_one_task
            && self.free_cores == 0
            && self.busy.len() > 1
            && self.busy.iter().all(|it| it.1.and_then(makes_room).is_some())
    }

    /// What a shape could have of the node at a time, if that is of use to it.
    pub fn useful_offer_at(&self, demand: &ShapeDemand, at: Tick) -> Option<NodeOffer> {
        let mut last = self.last_offer.borrow_mut();
        if !last.0.contains(&at) {
            let (from, until) = self.ends().fold((0, Tick::MAX), |(from, until), end| {
                if end <= at { (end.max(from), until) } else { (from, end.min(until)) }
            });
            *last = (from..until, self.compute_offer(demand, at).map(Box::new));
        }
        last.1.as_deref().cloned()
    }

    fn compute_offer(&self, demand: &ShapeDemand, at: Tick) -> Option<NodeOffer> {
        let free =
            Some(self.free_cores_and_bytes_at(at)).filter(|it| demand.may_fit(it.0, it.1, self.pool))?;
        let idle = demand.idle_offer(self.node, self.tables.nodes().node_size(self.node)?);
        let required = demand
            .request
            .required_nodes
            .iter()
            .find(|it| it.name == self.tables.nodes().node_name(self.node));
        let idle = NodeOffer { tier: self.tier, required_tasks: required.map(|it| it.tasks), ..idle };
        let fit_count = |asked: &_| ResourceAmount::new(0, 0, asked).fit_count(&self.free_resources_at(at));
        Some(demand.reduced_offer(idle, free, fit_count)).filter(|offer| demand.capacity(offer).is_some())
    }
}
