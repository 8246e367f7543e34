//! The reservation for the first waiting subtask. If it waits for memory, a NUMA domain is reserved and later starts
//! there are tracked. On a cluster, a whole node share is reserved if it waits for cores or needs more than one domain.

use super::{OrderedSubtasks, PlacementExclusion, SlotAllocator, SlotAssignment};
use crate::core_pool::{PlacementShortage, RankPlacement};
use crate::job::SubtaskNeed;
use dc_model::SubtaskId;
use std::collections::BTreeMap;

/// Capacity reserved for the first waiting subtask, and what overtaking subtasks use beside it.
#[derive(Clone, Debug)]
pub(super) struct SlotReservation {
    pub subtask: SubtaskId,
    pub node_share: u32,
    /// The reserved NUMA domain; `None` reserves the whole node share.
    domain: Option<u32>,
    /// Memory in bytes, and cores, that overtaking subtasks may use in the domain at a time.
    domain_allowance: (u64, u32),
    /// Memory that overtaking subtasks may use in the whole node share, in bytes.
    share_allowance_bytes: u64,
    /// Each overtaking subtask's use, by placement serial: memory and cores in the domain, and memory in the share.
    overtaking: BTreeMap<u64, (u64, u32, u64)>,
}

impl SlotReservation {
    fn used(&self) -> (u64, u32, u64) {
        self.overtaking.values().fold((0, 0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1, sum.2 + one.2))
    }

    pub fn on_placement_freed(&mut self, placement: &RankPlacement) {
        self.overtaking.remove(&placement.serial);
    }
}

/// How many of the emptiest node shares are examined first for a reservation.
const RESERVATION_CANDIDATES_MAX: usize = 64;

impl SlotAllocator {
    /// Reserves a domain or node share for the first waiting subtask. Returns `false` if nothing may overtake it.
    pub(super) fn try_reserve(
        &mut self,
        position: u32,
        shortage: PlacementShortage,
        work: OrderedSubtasks<'_>,
    ) -> bool {
        let (subtask, need) = work.at(position);
        if self.reservation.as_ref().is_some_and(|reserved| reserved.subtask == subtask) {
            return true;
        }
        self.reservation = None;
        if self.rank_slots.cpu_map_entries().is_some() {
            return false;
        }
        if !self.is_elastic {
            self.reservation = (shortage == PlacementShortage::Memory)
                .then(|| self.domain_reservation(0, subtask, need))
                .flatten();
            return self.reservation.is_some();
        }
        if self.unplaceable_subtask == Some(subtask) {
            return true;
        }
        let homes = || self.node_shares.reservation_candidates(RESERVATION_CANDIDATES_MAX);
        let domain = || homes().find_map(|node_share| self.domain_reservation(node_share, subtask, need));
        let whole = |node_share: u32| {
            let pool = &self.node_shares.get(node_share)?.pool;
            (pool.max_concurrent_ranks(need) > 0).then_some(SlotReservation {
                subtask,
                node_share,
                domain: None,
                domain_allowance: (0, 0),
                share_allowance_bytes: 0,
                overtaking: BTreeMap::new(),
            })
        };
        let domain = (shortage == PlacementShortage::Memory).then(domain).flatten();
        self.reservation = domain.or_else(|| homes().find_map(whole));
        self.unplaceable_subtask = self.reservation.is_none().then_some(subtask);
        true
    }

    /// Reserves a NUMA domain of this node share that could meet the need alone.
    fn domain_reservation(
        &self,
        node_share: u32,
        subtask: SubtaskId,
        need: SubtaskNeed,
    ) -> Option<SlotReservation> {
        let pool = &self.node_shares.get(node_share)?.pool;
        let domain = pool.best_single_domain(need)?;
        let (mem_bytes, cores) = pool.domain_capacity(domain);
        // If ranks share cores, free capacity does not mean free cores, so nothing may start in the domain.
        let cores = if self.ranks_per_core > 1 { 0 } else { cores - need.cores.max(1) };
        Some(SlotReservation {
            subtask,
            node_share,
            domain: Some(domain),
            domain_allowance: (mem_bytes - need.mem_bytes, cores),
            share_allowance_bytes: pool.memory_bytes() - need.mem_bytes,
            overtaking: BTreeMap::new(),
        })
    }

    /// Places an overtaking subtask if it leaves room for the waiting one: in its best location, or else in another
    /// domain or node share.
    pub(super) fn try_assign_beside_reservation(
        &mut self,
        position: u32,
        work: OrderedSubtasks<'_>,
    ) -> Result<SlotAssignment, PlacementShortage> {
        let Some((node_share, domain)) =
            self.reservation.as_ref().map(|reserved| (reserved.node_share, reserved.domain))
        else {
            // No node share can hold the waiting subtask, whatever this one does.
            return self.try_assign(position, work, None);
        };
        let elsewhere = Some(PlacementExclusion { node_share, domain });
        if domain.is_none() {
            return self.try_assign(position, work, elsewhere);
        }
        let mut last = PlacementShortage::Memory;
        let is_single = work.at(position).1.cores <= 1;
        for excluded in [None, elsewhere] {
            let slot = match self.try_assign(position, work, excluded) {
                Ok(slot) => slot,
                // If nothing fits anywhere, excluding a domain cannot help.
                Err(shortage) if is_single => return Err(shortage),
                Err(shortage) => {
                    last = shortage;
                    continue;
                }
            };
            if self.try_fit_beside_reservation(&slot.placement) {
                return Ok(slot);
            }
            self.rank_slots.free(slot.rank.0);
            self.node_shares.free(&slot.placement);
        }
        Err(last)
    }

    /// Whether an overtaking subtask may use this placement. If so, its use is recorded.
    fn try_fit_beside_reservation(&mut self, placement: &RankPlacement) -> bool {
        let Some(reserved) =
            self.reservation.as_mut().filter(|reserved| reserved.node_share == placement.node_share)
        else {
            return true;
        };
        let domain = reserved.domain.unwrap_or_default();
        let here = placement.memory.iter().filter(|(other, _)| *other == domain);
        let cores = self
            .node_shares
            .get(placement.node_share)
            .map_or(0, |node_share| node_share.pool.core_count_in_domain(placement, domain));
        let takes = (here.map(|(_, bytes)| bytes).sum::<u64>(), cores, placement.mem_bytes());
        let used = reserved.used();
        let fits = used.0 + takes.0 <= reserved.domain_allowance.0
            && used.1 + takes.1 <= reserved.domain_allowance.1
            && used.2 + takes.2 <= reserved.share_allowance_bytes;
        let leaves_room = fits || takes == (0, 0, 0);
        if leaves_room {
            reserved.overtaking.insert(placement.serial, takes);
        }
        leaves_room
    }
}
