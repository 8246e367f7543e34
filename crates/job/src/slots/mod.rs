//! Decides which subtask starts next, and on which rank, cores and memory. Used both to run a job and to plan one.
//!
//! Subtasks start in the order of their cost. Nothing overtakes a first subtask that waits for cores. If it waits for
//! memory, a NUMA domain is reserved for it, and later subtasks may start as long as together they leave room for it.
//! So it starts at the latest when the subtasks that ran when it began to wait have ended. If no single domain has
//! enough memory for it, nothing overtakes it.
//!
//! On a cluster, a subtask that nothing overtakes would hold up all nodes. So one node share is reserved for it:
//! nothing starts there before it, while other shares stay in use. It starts at the latest when the subtasks that ran
//! there have ended. A subtask that no share could ever hold waits for a larger one, and blocks nothing.

mod capacity_index;
mod check;
mod layout;
mod node_share;
mod node_share_set;
mod rank_slots;
mod ready;
mod reserve;

#[cfg(test)]
#[path = "allocator_tests.rs"]
mod tests;

pub use check::{UnplaceableReason, check_job_fits};
pub use node_share::NodeShareSpec;
pub use ready::StartOrderQueue;

use crate::core_pool::{PlacementShortage, RankPlacement};
use crate::job::{JobSpec, SubtaskNeed};
use dc_model::{Rank, SubtaskId};
use node_share_set::{NodeShareSet, PlacementExclusion};
use rank_slots::RankSlots;
use reserve::SlotReservation;
use std::collections::BTreeSet;

/// When the first subtask in the queue waits for memory, this many later ones of about the same memory are examined for
/// overtaking it.
const OVERTAKE_CANDIDATES_MAX: usize = 16;

/// The rank and cores assigned to a subtask.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SlotAssignment {
    /// The subtask's position in the start order.
    pub position: u32,
    pub subtask: SubtaskId,
    pub rank: Rank,
    pub placement: RankPlacement,
}

/// All subtasks in start order, and what each needs.
#[derive(Clone, Copy, Debug)]
pub struct OrderedSubtasks<'a> {
    pub order: &'a [SubtaskId],
    pub needs: &'a [SubtaskNeed],
}

impl OrderedSubtasks<'_> {
    fn at(&self, position: u32) -> (SubtaskId, SubtaskNeed) {
        let subtask = self.order[position as usize];
        (subtask, self.needs[subtask.index()])
    }
}

/// Which subtasks may overtake the first waiting one.
enum OvertakePolicy {
    Any,
    /// Subtasks that request no memory.
    WithoutMemory,
    /// Subtasks that leave room for the reservation.
    Reserved,
}

/// Allocates a job's ranks, and the cores and memory of its node shares.
#[derive(Clone, Debug)]
pub struct SlotAllocator {
    rank_slots: RankSlots,
    node_shares: NodeShareSet,
    /// The NUMA domain or node share that is reserved for the first waiting subtask.
    reservation: Option<SlotReservation>,
    ranks_per_core: u32,
    has_memory: bool,
    /// Whether node shares come and go.
    is_elastic: bool,
    /// The first waiting subtask, if no node share could ever hold it.
    unplaceable_subtask: Option<SubtaskId>,
}

impl SlotAllocator {
    /// Creates an idle allocator: with one node share if the job runs on one machine, else with none.
    #[must_use]
    pub fn new(spec: &JobSpec) -> Self {
        let rank_slots = RankSlots::new(spec);
        let mut node_shares = NodeShareSet::new(spec);
        let machine = NodeShareSpec::whole_machine(&spec.topology, spec.memory_max_bytes);
        node_shares.add(&NodeShareSpec { devices: spec.devices.clone(), ..machine }, &spec.core_contention);
        Self {
            rank_slots,
            node_shares,
            reservation: None,
            ranks_per_core: spec.ranks_per_core.max(1),
            has_memory: spec.needs.iter().any(|need| need.mem_bytes > 0),
            is_elastic: spec.releases_cores,
            unplaceable_subtask: None,
        }
    }

    /// Adds a node share. A share without cores, or with a known number, is ignored.
    pub fn add_node_share(&mut self, node_share: &NodeShareSpec) {
        self.node_shares.add(node_share, &[]);
        self.unplaceable_subtask = None;
    }

    /// Removes a lost node share. Its attempts must still free their ranks.
    pub fn remove_node_share(&mut self, node_share: u32) {
        self.node_shares.remove(node_share);
        self.reservation.take_if(|reserved| reserved.node_share == node_share);
    }

    /// Closes a node to new work, or opens it again.
    pub fn set_node_withdrawn(&mut self, node: u32, is_withdrawn: bool) {
        self.node_shares.set_node_withdrawn(node, is_withdrawn);
    }

    /// Drops the reservation for the first waiting subtask, because the needs that it was made for have changed.
    pub fn clear_reservation(&mut self) {
        (self.reservation, self.unplaceable_subtask) = (None, None);
    }

    /// On a cluster, closes all current node shares to new work: their memory was sized for other needs.
    pub fn retire_node_shares(&mut self) {
        if self.is_elastic {
            self.node_shares.retire_all_shares();
        }
    }

    /// Whether a node is closed to new work.
    #[must_use]
    pub fn is_withdrawn(&self, node: u32) -> bool {
        self.node_shares.is_withdrawn(node)
    }

    /// Releases all free cores on nodes that are closed to new work.
    pub fn release_withdrawn_cores(&mut self, retained: &BTreeSet<u32>) -> Vec<(u32, Vec<u32>)> {
        self.node_shares.release_withdrawn_cores(retained)
    }

    /// Releases all free cores, and drops node shares left without cores. Returns each share's number and its released
    /// core indices. `idle` restricts this to shares where nothing runs; shares in `retained` are skipped.
    pub fn release_free_cores(&mut self, idle: bool, retained: &BTreeSet<u32>) -> Vec<(u32, Vec<u32>)> {
        let released = self.node_shares.release_free_cores(idle, retained);
        self.reservation.take_if(|reserved| self.node_shares.get(reserved.node_share).is_none());
        released
    }

    /// The node that a node share is on.
    #[must_use]
    pub fn node_of(&self, node_share: u32) -> Option<u32> {
        self.node_shares.get(node_share).map(|node_share| node_share.node)
    }

    /// The ranks of a gang that belong in these node shares.
    pub fn fixed_ranks(&self) -> impl Iterator<Item = u32> {
        self.node_shares.iter().flat_map(|node_share| node_share.fixed_ranks.iter().copied())
    }

    /// The speed of a node share's cores; 1000 is the mean.
    #[must_use]
    pub fn speed_permille(&self, node_share: u32) -> u32 {
        self.node_shares.get(node_share).map_or(1000, |node_share| node_share.speed_permille)
    }

    /// The NUMA domain of a placement's first core, and how many cores its node share has there.
    #[must_use]
    pub fn numa_of(&self, placement: &RankPlacement) -> (u32, u64) {
        self.node_shares.get(placement.node_share).map_or((0, 1), |node_share| {
            let domain = node_share.pool.domain_of_placement(placement);
            (domain, node_share.pool.domain_capacity(domain).1.into())
        })
    }

    #[must_use]
    pub fn has_node_shares(&self) -> bool {
        !self.node_shares.is_empty()
    }

    /// Cores (or hardware threads, if ranks are bound to those) that can take another rank, over all node shares.
    #[must_use]
    pub fn available_cores(&self) -> u64 {
        self.node_shares.available_cores()
    }

    /// The number of free ranks; all of them if each subtask has its own.
    #[must_use]
    pub fn free_rank_count(&self) -> u32 {
        self.rank_slots.free_count()
    }

    /// The number of free ranks of a CPU map entry; `None` if each subtask has its own rank.
    #[must_use]
    pub fn free_ranks_of_entry(&self, entry: u32) -> Option<u32> {
        self.rank_slots.free_count_of_entry(entry)
    }

    /// The number of node shares in which the CPUs of a CPU map entry are free.
    #[must_use]
    pub fn shares_with_free_entry(&self, entry: u32) -> u32 {
        self.node_shares.count_with_free_entry(entry)
    }

    #[must_use]
    pub fn ranks_on_node(&self, node: u32) -> u32 {
        self.node_shares.ranks_on_node(node)
    }

    /// Adds ranks until there are this many. Returns whether any were added.
    pub fn raise_rank_count(&mut self, count: u32) -> bool {
        self.rank_slots.raise_count(count)
    }

    /// Marks a rank as used by an attempt that is known to have it, even if another attempt has it too.
    pub fn hold_rank(&mut self, rank: Rank) {
        self.rank_slots.take_shared(rank.0);
    }

    /// Frees a rank taken by [`SlotAllocator::hold_rank`].
    pub fn release_held_rank(&mut self, rank: Rank) {
        self.rank_slots.free(rank.0);
    }

    /// Allocates the cores that an attempt already has, and the memory it needs; the caller handles its rank. `cores`
    /// is as in [`RankPlacement::cores`]. Returns `None` if they do not exist or are not free.
    pub fn adopt(&mut self, node_share: u32, cores: &[u32], need: SubtaskNeed) -> Option<RankPlacement> {
        self.node_shares.adopt(node_share, cores, need)
    }

    /// How many subtasks that each need these cores and memory can run at once.
    #[must_use]
    pub fn max_concurrent_ranks(&self, need: SubtaskNeed) -> u32 {
        let over_parts = |need: SubtaskNeed, most: u32| {
            self.node_shares.iter().fold(0u32, |sum, node_share| {
                let slots = node_share
                    .pool
                    .max_concurrent_ranks(need)
                    .min(most)
                    .min(node_share.ranks_max.unwrap_or(u32::MAX));
                sum.saturating_add(slots)
            })
        };
        match self.rank_slots.cpu_map_entries() {
            // Entries that overlap are run at once only where cores may be shared.
            Some(entries) if self.ranks_per_core == 1 => {
                over_parts(SubtaskNeed { cores: 1, ..need }, entries)
            }
            Some(_) => self.rank_slots.count(),
            None => over_parts(need, u32::MAX).min(self.rank_slots.count()),
        }
    }

    /// An empty queue for ready subtasks, in classes so that a step examines only a few of them.
    #[must_use]
    pub fn new_ready_queue(&self) -> StartOrderQueue {
        StartOrderQueue::new(if self.is_rank_tied_to_cpus() {
            self.rank_slots.cpu_map_entries().unwrap_or(1)
        } else if self.has_memory {
            1 + u64::BITS
        } else {
            1
        })
    }

    /// A subtask's class in the queue: by its entry of the CPU map, or by its approximate memory.
    #[must_use]
    pub fn resource_class(&self, subtask: SubtaskId, need: SubtaskNeed) -> u32 {
        if self.is_rank_tied_to_cpus() {
            subtask.0 % self.rank_slots.cpu_map_entries().unwrap_or(1).max(1)
        } else if self.has_memory {
            need.mem_bytes.checked_ilog2().map_or(0, |log| log + 1)
        } else {
            0
        }
    }

    /// The cores of a placement as indices into its node share's topology, whatever ranks are bound to.
    pub fn cores_of(&self, placement: &RankPlacement) -> impl Iterator<Item = u32> {
        self.node_shares
            .get(placement.node_share)
            .into_iter()
            .flat_map(|node_share| node_share.pool.cores_of(placement))
    }

    /// Whether a single-core subtask would find a rank and a core.
    #[must_use]
    pub fn has_free_slot(&self) -> bool {
        self.rank_slots.has_free_rank() && self.node_shares.has_capacity()
    }

    /// Assigns a slot to the next ready subtask, which the caller then dequeues. Returns `None` if all must wait.
    pub fn try_assign_next(
        &mut self,
        ready: &StartOrderQueue,
        work: OrderedSubtasks<'_>,
    ) -> Option<SlotAssignment> {
        let head = ready.first()?;
        if !self.has_free_slot() {
            return None;
        }
        let shortage = match self.try_assign_first(head, work) {
            Ok(slot) => {
                self.end_reservation(slot.subtask);
                return Some(slot);
            }
            Err(shortage) => shortage,
        };
        self.try_overtake(head, shortage, ready, work)
    }

    /// Finds a slot for the subtask at this position, on none of these nodes.
    pub fn try_assign_avoiding(
        &mut self,
        position: u32,
        work: OrderedSubtasks<'_>,
        nodes: &BTreeSet<u32>,
    ) -> Option<SlotAssignment> {
        let open: Vec<u32> = nodes.iter().copied().filter(|node| !self.is_withdrawn(*node)).collect();
        open.iter().for_each(|node| self.set_node_withdrawn(*node, true));
        let slot = self.try_assign(position, work, None).ok();
        open.iter().for_each(|node| self.set_node_withdrawn(*node, false));
        slot
    }

    /// Places a rank of a gang, regardless of what else waits.
    pub fn try_place_rank(&mut self, rank: Rank, need: SubtaskNeed) -> Option<RankPlacement> {
        self.node_shares.allocate(rank.0, self.rank_slots.cpu_map_entry(rank.0), need, None).ok()
    }

    /// Finds a slot for the first subtask: anywhere, or in the node share reserved for it.
    fn try_assign_first(
        &mut self,
        head: u32,
        work: OrderedSubtasks<'_>,
    ) -> Result<SlotAssignment, PlacementShortage> {
        let (subtask, need) = work.at(head);
        let shortage = match self.try_assign(head, work, None) {
            Ok(slot) => return Ok(slot),
            Err(shortage) => shortage,
        };
        let home =
            self.reservation.as_ref().filter(|reserved| self.is_elastic && reserved.subtask == subtask);
        let (Some(node_share), Some(rank)) =
            (home.map(|home| home.node_share), self.rank_slots.candidate_ranks(subtask).first().copied())
        else {
            return Err(shortage);
        };
        let placement = self
            .node_shares
            .allocate_in(node_share, rank, self.rank_slots.cpu_map_entry(rank), need, None)
            .map_err(|_| shortage)?;
        self.rank_slots.take(rank);
        Ok(SlotAssignment { position: head, subtask, rank: Rank(rank), placement })
    }

    /// Finds a slot for a subtask behind the first waiting one.
    fn try_overtake(
        &mut self,
        head: u32,
        shortage: PlacementShortage,
        ready: &StartOrderQueue,
        work: OrderedSubtasks<'_>,
    ) -> Option<SlotAssignment> {
        let (mut policy, each) = if self.is_rank_tied_to_cpus() {
            (
                if shortage == PlacementShortage::Memory {
                    OvertakePolicy::WithoutMemory
                } else {
                    OvertakePolicy::Any
                },
                1,
            )
        } else if self.try_reserve(head, shortage, work) {
            (OvertakePolicy::Reserved, OVERTAKE_CANDIDATES_MAX)
        } else {
            return None;
        };
        // A need no smaller than a refused one is refused too.
        let mut refused: Vec<SubtaskNeed> = Vec::new();
        for position in ready.class_heads(each).into_iter().filter(|position| *position != head) {
            let (_, need) = work.at(position);
            let is_hopeless = match policy {
                OvertakePolicy::Any => false,
                OvertakePolicy::WithoutMemory => need.mem_bytes > 0,
                OvertakePolicy::Reserved => {
                    refused.iter().any(|no| no.mem_bytes <= need.mem_bytes && no.cores <= need.cores)
                }
            };
            if is_hopeless {
                continue;
            }
            let assigned = match policy {
                OvertakePolicy::Reserved => self.try_assign_beside_reservation(position, work),
                OvertakePolicy::Any | OvertakePolicy::WithoutMemory => self.try_assign(position, work, None),
            };
            match assigned {
                Ok(slot) => return Some(slot),
                Err(PlacementShortage::Memory) if matches!(policy, OvertakePolicy::Any) => {
                    policy = OvertakePolicy::WithoutMemory
                }
                Err(_) => refused.push(need),
            }
        }
        None
    }

    /// Finds a rank and cores for a ready subtask, outside the `excluded` node share or domain.
    fn try_assign(
        &mut self,
        position: u32,
        work: OrderedSubtasks<'_>,
        excluded: Option<PlacementExclusion>,
    ) -> Result<SlotAssignment, PlacementShortage> {
        let (subtask, need) = work.at(position);
        let mut shortage = PlacementShortage::Cores;
        for rank in self.rank_slots.candidate_ranks(subtask) {
            match self.node_shares.allocate(rank, self.rank_slots.cpu_map_entry(rank), need, excluded) {
                Ok(placement) => {
                    self.rank_slots.take(rank);
                    return Ok(SlotAssignment { position, subtask, rank: Rank(rank), placement });
                }
                Err(PlacementShortage::Memory) => shortage = PlacementShortage::Memory,
                Err(PlacementShortage::Cores) => {}
            }
        }
        Err(shortage)
    }

    /// Frees the rank, cores and memory of an ended attempt.
    pub fn free_slot(&mut self, rank: Rank, placement: &RankPlacement) {
        self.rank_slots.free(rank.0);
        self.node_shares.free(placement);
        if let Some(reserved) =
            self.reservation.as_mut().filter(|reserved| reserved.node_share == placement.node_share)
        {
            reserved.on_placement_freed(placement);
        }
    }

    /// The rank for a subtask that takes over another's cores: its own rank, if it has one. `None` if that rank is tied
    /// to other CPUs.
    #[must_use]
    pub fn successor_rank(&self, subtask: SubtaskId, predecessor: Rank) -> Option<Rank> {
        self.rank_slots.successor_rank(subtask.0, predecessor.0).map(Rank)
    }

    /// Ends a subtask's reservation, once it has a slot or takes one over.
    pub fn end_reservation(&mut self, subtask: SubtaskId) {
        self.reservation.take_if(|reserved| reserved.subtask == subtask);
    }

    /// Whether each subtask has its own rank, tied to particular CPUs.
    fn is_rank_tied_to_cpus(&self) -> bool {
        self.rank_slots.is_one_per_subtask() && self.rank_slots.cpu_map_entries().is_some()
    }
}
