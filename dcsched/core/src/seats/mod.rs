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

mod check;
mod lanes;
mod layout;
mod part;
mod parts;
mod ready;
mod reserve;
mod room;

#[cfg(test)]
#[path = "seats_tests.rs"]
mod tests;

pub use check::{Misfit, check};
pub use part::PartSpec;
pub use ready::Ready;

use crate::job::{JobSpec, Need};
use crate::place::{Lack, Placement};
use dc_model::{Rank, SubtaskId};
use lanes::Lanes;
use parts::{Barred, Parts};
use reserve::Reserved;
use std::collections::BTreeSet;

/// How many subtasks of about the same memory are examined behind one that waits for memory.
const LOOK_AHEAD_MAX: usize = 16;

/// The rank and cores assigned to a subtask.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Seat {
    /// The subtask's position in the start order.
    pub place: u32,
    pub subtask: SubtaskId,
    pub rank: Rank,
    pub placement: Placement,
}

/// All subtasks in start order, and what each needs.
#[derive(Clone, Copy, Debug)]
pub struct Work<'a> {
    pub order: &'a [SubtaskId],
    pub needs: &'a [Need],
}

impl Work<'_> {
    fn at(&self, place: u32) -> (SubtaskId, Need) {
        let subtask = self.order[place as usize];
        (subtask, self.needs[subtask.index()])
    }
}

/// Which subtasks may overtake the first waiting one.
enum Beside {
    Any,
    /// Subtasks that request no memory.
    WithoutMemory,
    /// Subtasks that leave room for the reservation.
    Reserved,
}

/// Allocates a job's ranks, and the cores and memory of its node shares.
#[derive(Clone, Debug)]
pub struct Seats {
    lanes: Lanes,
    parts: Parts,
    /// The reservation for the first waiting subtask.
    reserved: Option<Reserved>,
    ranks_per_core: u32,
    has_memory: bool,
    /// Whether node shares come and go.
    is_elastic: bool,
    /// The first waiting subtask, if no node share could ever hold it.
    homeless: Option<SubtaskId>,
}

impl Seats {
    /// Creates an idle allocator: with one node share if the job runs on one machine, else with none.
    #[must_use]
    pub fn new(spec: &JobSpec) -> Self {
        let lanes = Lanes::new(spec);
        let mut parts = Parts::new(spec, lanes.entries_used().unwrap_or(0) as usize);
        let machine = PartSpec::machine(&spec.topology, spec.memory_max_bytes);
        parts.join(&PartSpec { devices: spec.devices.clone(), ..machine }, &spec.crowd);
        Self {
            lanes,
            parts,
            reserved: None,
            ranks_per_core: spec.ranks_per_core.max(1),
            has_memory: spec.needs.iter().any(|need| need.mem_bytes > 0),
            is_elastic: spec.releases,
            homeless: None,
        }
    }

    /// Adds a node share. A share without cores, or with a known number, is ignored.
    pub fn join(&mut self, part: &PartSpec) {
        self.parts.join(part, &[]);
        self.homeless = None;
    }

    /// Removes a lost node share. Its attempts must still free their ranks.
    pub fn lose(&mut self, part: u32) {
        self.parts.lose(part);
        self.reserved.take_if(|reserved| reserved.part == part);
    }

    /// Closes a node to new work, or opens it again.
    pub fn withdraw(&mut self, node: u32, is_withdrawn: bool) {
        self.parts.withdraw(node, is_withdrawn);
    }

    /// Drops the reservation, because the needs that it was made for have changed.
    pub fn forget_reservation(&mut self) {
        (self.reserved, self.homeless) = (None, None);
    }

    /// On a cluster, closes all current node shares to new work: their memory was sized for other needs.
    pub fn retire_parts(&mut self) {
        if self.is_elastic {
            self.parts.retire();
        }
    }

    /// Whether a node is closed to new work.
    #[must_use]
    pub fn is_withdrawn(&self, node: u32) -> bool {
        self.parts.is_withdrawn(node)
    }

    /// Releases all free cores on nodes that are closed to new work.
    pub fn release_withdrawn(&mut self, kept: &BTreeSet<u32>) -> Vec<(u32, Vec<u32>)> {
        self.parts.release_withdrawn(kept)
    }

    /// Releases all free cores, and drops node shares left without cores. Returns each share's number and its released
    /// core indices. `idle` restricts this to shares where nothing runs; shares in `retained` are skipped.
    pub fn release(&mut self, idle: bool, kept: &BTreeSet<u32>) -> Vec<(u32, Vec<u32>)> {
        let released = self.parts.release(idle, kept);
        self.reserved.take_if(|reserved| self.parts.get(reserved.part).is_none());
        released
    }

    /// The node that a node share is on.
    #[must_use]
    pub fn node_of(&self, part: u32) -> Option<u32> {
        self.parts.get(part).map(|part| part.node)
    }

    /// The speed of a node share's cores; 1000 is the mean.
    #[must_use]
    pub fn speed_permille(&self, part: u32) -> u32 {
        self.parts.get(part).map_or(1000, |part| part.speed_permille)
    }

    /// The NUMA domain of a placement's first core, and how many cores its node share has there.
    #[must_use]
    pub fn numa_of(&self, placement: &Placement) -> (u32, u64) {
        self.parts.get(placement.part).map_or((0, 1), |part| {
            let domain = part.pool.domain_of(placement);
            (domain, part.pool.capacity(domain).1.into())
        })
    }

    #[must_use]
    pub fn has_parts(&self) -> bool {
        !self.parts.is_empty()
    }

    /// Cores (or hardware threads, if ranks are bound to those) that can take another rank, over all node shares.
    #[must_use]
    pub fn open_cores(&self) -> u64 {
        self.parts.open_cores()
    }

    /// The number of free ranks; all of them if each subtask has its own.
    #[must_use]
    pub fn free_lanes(&self) -> u32 {
        self.lanes.free_count()
    }

    /// Marks a rank as used by an attempt that is known to have it, even if another attempt has it too.
    pub fn hold_lane(&mut self, rank: Rank) {
        self.lanes.share(rank.0);
    }

    /// Frees a rank taken by [`SlotAllocator::hold_rank`].
    pub fn let_lane_go(&mut self, rank: Rank) {
        self.lanes.give_back(rank.0);
    }

    /// Allocates the cores that an attempt already has, and the memory it needs; the caller handles its rank. `cores`
    /// is as in [`RankPlacement::cores`]. Returns `None` if they do not exist or are not free.
    pub fn adopt(&mut self, part: u32, cores: &[u32], need: Need) -> Option<Placement> {
        self.parts.adopt(part, cores, need)
    }

    /// How many subtasks with such a need can run at once.
    #[must_use]
    pub fn slots(&self, need: Need) -> u32 {
        let over_parts = |need: Need, most: u32| {
            self.parts.iter().fold(0u32, |sum, part| {
                let slots = part.pool.slots(need).min(most).min(part.ranks_max.unwrap_or(u32::MAX));
                sum.saturating_add(slots)
            })
        };
        match self.lanes.entries_used() {
            // Entries that overlap are run at once only where cores may be shared.
            Some(entries) if self.ranks_per_core == 1 => over_parts(Need { cores: 1, ..need }, entries),
            Some(_) => self.lanes.count(),
            None => over_parts(need, u32::MAX).min(self.lanes.count()),
        }
    }

    /// An empty queue for ready subtasks, in classes so that a step examines only a few of them.
    #[must_use]
    pub fn ready(&self) -> Ready {
        Ready::new(if self.is_lane_tied() {
            self.lanes.entries_used().unwrap_or(1)
        } else if self.has_memory {
            1 + u64::BITS
        } else {
            1
        })
    }

    /// A subtask's class in the queue: by its entry of the CPU map, or by its approximate memory.
    #[must_use]
    pub fn class(&self, subtask: SubtaskId, need: Need) -> u32 {
        if self.is_lane_tied() {
            subtask.0 % self.lanes.entries_used().unwrap_or(1).max(1)
        } else if self.has_memory {
            need.mem_bytes.checked_ilog2().map_or(0, |log| log + 1)
        } else {
            0
        }
    }

    /// The cores of a placement, by the topology's, whatever ranks are bound to.
    pub fn cores_of(&self, placement: &Placement) -> impl Iterator<Item = u32> {
        self.parts.get(placement.part).into_iter().flat_map(|part| part.pool.cores_of(placement))
    }

    /// Whether a single-core subtask would find a rank and a core.
    #[must_use]
    pub fn any_free(&self) -> bool {
        self.lanes.any_free() && self.parts.any_open()
    }

    /// Assigns a slot to the next ready subtask, which the caller then dequeues. Returns `None` if all must wait.
    pub fn try_seat(&mut self, ready: &Ready, work: Work<'_>) -> Option<Seat> {
        let head = ready.first()?;
        if !self.any_free() {
            return None;
        }
        let lack = match self.try_head(head, work) {
            Ok(seat) => {
                self.on_taken_over(seat.subtask);
                return Some(seat);
            }
            Err(lack) => lack,
        };
        self.try_overtake(head, lack, ready, work)
    }

    /// Places a rank of a gang, regardless of what else waits.
    pub fn try_rank(&mut self, rank: Rank, need: Need) -> Option<Placement> {
        self.parts.take(rank.0, self.lanes.entry(rank.0), need, None).ok()
    }

    /// Finds a slot for the first subtask: anywhere, or in the node share reserved for it.
    fn try_head(&mut self, head: u32, work: Work<'_>) -> Result<Seat, Lack> {
        let (subtask, need) = work.at(head);
        let lack = match self.try_place(head, work, None) {
            Ok(seat) => return Ok(seat),
            Err(lack) => lack,
        };
        let home = self.reserved.as_ref().filter(|reserved| self.is_elastic && reserved.subtask == subtask);
        let (Some(part), Some(rank)) =
            (home.map(|home| home.part), self.lanes.candidates(subtask).first().copied())
        else {
            return Err(lack);
        };
        let placement =
            self.parts.take_in(part, rank, self.lanes.entry(rank), need, None).map_err(|_| lack)?;
        self.lanes.take(rank);
        Ok(Seat { place: head, subtask, rank: Rank(rank), placement })
    }

    /// Finds a slot for a subtask behind the first waiting one.
    fn try_overtake(&mut self, head: u32, lack: Lack, ready: &Ready, work: Work<'_>) -> Option<Seat> {
        let (mut beside, each) = if self.is_lane_tied() {
            (if lack == Lack::Memory { Beside::WithoutMemory } else { Beside::Any }, 1)
        } else if self.maybe_reserve(head, lack, work) {
            (Beside::Reserved, LOOK_AHEAD_MAX)
        } else {
            return None;
        };
        // A need no smaller than a refused one is refused too.
        let mut refused: Vec<Need> = Vec::new();
        for place in ready.heads(each).into_iter().filter(|place| *place != head) {
            let (_, need) = work.at(place);
            let is_hopeless = match beside {
                Beside::Any => false,
                Beside::WithoutMemory => need.mem_bytes > 0,
                Beside::Reserved => {
                    refused.iter().any(|no| no.mem_bytes <= need.mem_bytes && no.cores <= need.cores)
                }
            };
            if is_hopeless {
                continue;
            }
            let seated = match beside {
                Beside::Reserved => self.try_beside(place, work),
                Beside::Any | Beside::WithoutMemory => self.try_place(place, work, None),
            };
            match seated {
                Ok(seat) => return Some(seat),
                Err(Lack::Memory) if matches!(beside, Beside::Any) => beside = Beside::WithoutMemory,
                Err(_) => refused.push(need),
            }
        }
        None
    }

    /// Finds a rank and cores for a ready subtask, outside the `excluded` node share or domain.
    fn try_place(&mut self, place: u32, work: Work<'_>, barred: Option<Barred>) -> Result<Seat, Lack> {
        let (subtask, need) = work.at(place);
        let mut lack = Lack::Cores;
        for rank in self.lanes.candidates(subtask) {
            match self.parts.take(rank, self.lanes.entry(rank), need, barred) {
                Ok(placement) => {
                    self.lanes.take(rank);
                    return Ok(Seat { place, subtask, rank: Rank(rank), placement });
                }
                Err(Lack::Memory) => lack = Lack::Memory,
                Err(Lack::Cores) => {}
            }
        }
        Err(lack)
    }

    /// Frees the rank, cores and memory of an ended attempt.
    pub fn give_back(&mut self, rank: Rank, placement: &Placement) {
        self.lanes.give_back(rank.0);
        self.parts.give_back(placement);
        if let Some(reserved) = self.reserved.as_mut().filter(|reserved| reserved.part == placement.part) {
            reserved.on_given_back(placement);
        }
    }

    /// The rank for a subtask that takes over another's cores: its own rank, if it has one. `None` if that rank is tied
    /// to other CPUs.
    #[must_use]
    pub fn lane_behind(&self, subtask: SubtaskId, ahead: Rank) -> Option<Rank> {
        self.lanes.behind(subtask.0, ahead.0).map(Rank)
    }

    /// Ends a subtask's reservation, once it has a slot or takes one over.
    pub fn on_taken_over(&mut self, subtask: SubtaskId) {
        self.reserved.take_if(|reserved| reserved.subtask == subtask);
    }

    /// Whether each subtask has its own rank, tied to particular CPUs.
    fn is_lane_tied(&self) -> bool {
        self.lanes.is_own() && self.lanes.entries_used().is_some()
    }
}
