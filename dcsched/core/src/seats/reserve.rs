//! The reservation for the first waiting subtask. If it waits for memory, a NUMA domain is reserved and later starts
//! there are tracked. On a cluster, a whole node share is reserved if it waits for cores or needs more than one domain.

use super::{Barred, Seat, Seats, Work};
use crate::job::Need;
use crate::place::{Lack, Placement};
use dc_model::SubtaskId;
use std::collections::BTreeMap;

/// Capacity reserved for the first waiting subtask, and what overtaking subtasks use beside it.
#[derive(Clone, Debug)]
pub(super) struct Reserved {
    pub subtask: SubtaskId,
    pub part: u32,
    /// The reserved NUMA domain; `None` reserves the whole node share.
    domain: Option<u32>,
    /// Memory in bytes, and cores, that overtaking subtasks may use in the domain at a time.
    room: (u64, u32),
    /// Memory that overtaking subtasks may use in the whole node share, in bytes.
    part_room: u64,
    /// Each overtaking subtask's use, by placement serial: memory and cores in the domain, and memory in the share.
    overtook: BTreeMap<u64, (u64, u32, u64)>,
}

impl Reserved {
    fn used(&self) -> (u64, u32, u64) {
        self.overtook.values().fold((0, 0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1, sum.2 + one.2))
    }

    pub fn on_given_back(&mut self, placement: &Placement) {
        self.overtook.remove(&placement.ticket);
    }
}

/// How many of the emptiest node shares are examined first for a reservation.
const LOOK_MAX: usize = 64;

impl Seats {
    /// Reserves a domain or node share for the first waiting subtask. Returns `false` if nothing may overtake it.
    pub(super) fn maybe_reserve(&mut self, place: u32, lack: Lack, work: Work<'_>) -> bool {
        let (subtask, need) = work.at(place);
        if self.reserved.as_ref().is_some_and(|reserved| reserved.subtask == subtask) {
            return true;
        }
        self.reserved = None;
        if self.lanes.entries_used().is_some() {
            return false;
        }
        if !self.is_elastic {
            self.reserved = (lack == Lack::Memory).then(|| self.domain_of(0, subtask, need)).flatten();
            return self.reserved.is_some();
        }
        if self.homeless == Some(subtask) {
            return true;
        }
        let homes = || self.parts.homes(LOOK_MAX);
        let domain = || homes().find_map(|part| self.domain_of(part, subtask, need));
        let whole = |part: u32| {
            let pool = &self.parts.get(part)?.pool;
            (pool.slots(need) > 0).then_some(Reserved {
                subtask,
                part,
                domain: None,
                room: (0, 0),
                part_room: 0,
                overtook: BTreeMap::new(),
            })
        };
        let domain = (lack == Lack::Memory).then(domain).flatten();
        self.reserved = domain.or_else(|| homes().find_map(whole));
        self.homeless = self.reserved.is_none().then_some(subtask);
        true
    }

    /// Reserves a NUMA domain of this node share that could meet the need alone.
    fn domain_of(&self, part: u32, subtask: SubtaskId, need: Need) -> Option<Reserved> {
        let pool = &self.parts.get(part)?.pool;
        let domain = pool.home(need)?;
        let (mem_bytes, cores) = pool.capacity(domain);
        // If ranks share cores, free capacity does not mean free cores, so nothing may start in the domain.
        let cores = if self.ranks_per_core > 1 { 0 } else { cores - need.cores.max(1) };
        Some(Reserved {
            subtask,
            part,
            domain: Some(domain),
            room: (mem_bytes - need.mem_bytes, cores),
            part_room: pool.memory_bytes() - need.mem_bytes,
            overtook: BTreeMap::new(),
        })
    }

    /// Places an overtaking subtask if it leaves room for the waiting one: in its best location, or else in another
    /// domain or node share.
    pub(super) fn try_beside(&mut self, place: u32, work: Work<'_>) -> Result<Seat, Lack> {
        let Some((part, domain)) = self.reserved.as_ref().map(|reserved| (reserved.part, reserved.domain))
        else {
            // No node share can hold the waiting subtask, whatever this one does.
            return self.try_place(place, work, None);
        };
        let elsewhere = Some(Barred { part, domain });
        if domain.is_none() {
            return self.try_place(place, work, elsewhere);
        }
        let mut last = Lack::Memory;
        let is_single = work.at(place).1.cores <= 1;
        for barred in [None, elsewhere] {
            let seat = match self.try_place(place, work, barred) {
                Ok(seat) => seat,
                // If nothing fits anywhere, excluding a domain cannot help.
                Err(lack) if is_single => return Err(lack),
                Err(lack) => {
                    last = lack;
                    continue;
                }
            };
            if self.leaves_room(&seat.placement) {
                return Ok(seat);
            }
            self.lanes.give_back(seat.rank.0);
            self.parts.give_back(&seat.placement);
        }
        Err(last)
    }

    /// Whether an overtaking subtask may use this placement. If so, its use is recorded.
    fn leaves_room(&mut self, placement: &Placement) -> bool {
        let Some(reserved) = self.reserved.as_mut().filter(|reserved| reserved.part == placement.part) else {
            return true;
        };
        let domain = reserved.domain.unwrap_or_default();
        let here = placement.memory.iter().filter(|(other, _)| *other == domain);
        let cores = self.parts.get(placement.part).map_or(0, |part| part.pool.cores_in(placement, domain));
        let takes = (here.map(|(_, bytes)| bytes).sum::<u64>(), cores, placement.mem_bytes());
        let used = reserved.used();
        let fits = used.0 + takes.0 <= reserved.room.0
            && used.1 + takes.1 <= reserved.room.1
            && used.2 + takes.2 <= reserved.part_room;
        let leaves_room = fits || takes == (0, 0, 0);
        if leaves_room {
            reserved.overtook.insert(placement.ticket, takes);
        }
        leaves_room
    }
}
