//! Finds cores for all ranks of a gang in its node shares.

use super::balance::arrange;
use super::gang::Gang;
use super::gang_lists::{by_speed, needs_of};
use super::spec::Need;
use crate::cost::order;
use crate::place::Placement;
use crate::seats::{Seats, Work};
use dc_model::{Rank, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};

/// Speeds are rounded to this many thousandths.
const SPEED_STEP: u32 = 50;

impl Gang {
    /// Places as many ranks as fit and are allowed. Returns `None` if fewer than the minimum fit.
    pub(super) fn try_seats(&mut self, subtasks: &[Need]) -> Option<Vec<Placement>> {
        loop {
            match self.try_all() {
                Ok(seats) => return Some(self.by_cost(subtasks, seats)),
                // Fewer ranks have more subtasks each, which may need more memory.
                Err(fitting) if fitting >= self.ranks_min => self.divide(subtasks, fitting),
                Err(_) => break,
            }
        }
        self.divide(subtasks, self.ranks_max);
        None
    }

    /// Places every rank: in the first node share that holds all, else across several. The error is the number of ranks
    /// that fit.
    fn try_all(&mut self) -> Result<Vec<Placement>, u32> {
        // Ranks with the most cores first, while they still fit into one domain; then those with the most cells.
        let mut order = order(self.needs.iter().map(|need| (need.cells, need.cores)));
        order.sort_by_key(|rank| std::cmp::Reverse(self.needs[rank.index()].cores));
        let work = Work { order: &order, needs: &self.needs };
        let mut most = 0;
        for part in self.parts.values_mut() {
            // Skip shares that are too small: a try takes time per rank, and a gang may have hundreds of shares.
            let least = Need { cells: 1, cores: 1, mem_bytes: 0 };
            if self.may_spread && (part.slots(least) as usize) < self.needs.len() {
                continue;
            }
            let mut seats = vec![None; self.needs.len()];
            fill(part, work, &mut seats);
            if seats.iter().all(Option::is_some) {
                return Ok(seats.into_iter().flatten().collect());
            }
            give_back(part, &seats);
            most = most.max(seats.iter().flatten().count() as u32);
        }
        if !self.may_spread {
            return Err(most);
        }
        self.consecutive()
    }

    /// Places ranks across several node shares, keeping as many consecutive ranks as possible in the same share.
    fn consecutive(&mut self) -> Result<Vec<Placement>, u32> {
        let mut seats = vec![None; self.needs.len()];
        for part in self.parts.values_mut() {
            // Skip a rank that is too large, as `GangShape::place_ranks` did when the shares were sized.
            for ((rank, seat), need) in (0..).map(Rank).zip(&mut seats).zip(&self.needs) {
                if seat.is_none() && part.any_free() {
                    *seat = part.try_rank(rank, *need);
                }
            }
        }
        if seats.iter().any(Option::is_none) {
            self.give_back_all(&seats);
            return Err(seats.iter().flatten().count() as u32);
        }
        Ok(seats.into_iter().flatten().collect())
    }

    /// Balances cells over nodes and NUMA domains. Faster ranks get more subtasks if ranks have several; otherwise
    /// ranks swap placements.
    fn by_cost(&mut self, subtasks: &[Need], mut seats: Vec<Placement>) -> Vec<Placement> {
        if !self.is_by_cost {
            return seats;
        }
        let cores: BTreeSet<_> =
            seats.iter().flat_map(|seat| seat.cores.iter().map(|core| (seat.part, core))).collect();
        if cores.len() < seats.iter().map(|seat| seat.cores.len()).sum() {
            // Ranks share cores, whose loads were already evened out during placement.
            return seats;
        }
        let speed = |seat: &Placement| self.parts[&seat.part].speed_permille(seat.part);
        // Measured speeds differ a little all the time.
        let speeds: Vec<u32> = seats
            .iter()
            .map(|seat| (speed(seat).saturating_add(SPEED_STEP / 2) / SPEED_STEP).max(1))
            .collect();
        if self.subtasks() > seats.len() && speeds.iter().any(|speed| *speed != speeds[0]) {
            let lists = by_speed(subtasks, &speeds);
            let needs = needs_of(&lists, subtasks);
            let fits = |(new, old): (&Need, &Need)| new.cores == old.cores && new.mem_bytes <= old.mem_bytes;
            if needs.iter().zip(&self.needs).all(fits) {
                (self.lists, self.needs) = (lists, needs);
            }
        }
        let ranks = (0..seats.len()).collect();
        let node = |seat: &Placement| (seat.part, seat.cores.len() as u64 * u64::from(speed(seat)));
        let mut strengths: BTreeMap<u32, u64> = BTreeMap::new();
        seats.iter().map(node).for_each(|(part, strength)| *strengths.entry(part).or_default() += strength);
        for ranks in arrange(&self.needs, &mut seats, ranks, |seat| (seat.part, strengths[&seat.part])) {
            arrange(&self.needs, &mut seats, ranks, |seat| self.parts[&seat.part].numa_of(seat));
        }
        seats
    }

    pub(super) fn give_back_all(&mut self, seats: &[Option<Placement>]) {
        for (rank, seat) in (0..).map(Rank).zip(seats) {
            if let Some((seat, part)) =
                seat.as_ref().and_then(|seat| Some((seat, self.parts.get_mut(&seat.part)?)))
            {
                part.give_back(rank, seat);
            }
        }
    }
}

/// Places unplaced ranks in a node share, as far as its capacity allows.
fn fill(part: &mut Seats, work: Work<'_>, seats: &mut [Option<Placement>]) {
    let mut ready = part.ready();
    let class = |rank: &SubtaskId| part.class(*rank, work.needs[rank.index()]);
    let classes: Vec<u32> = work.order.iter().map(class).collect();
    for ((place, class), rank) in (0..).zip(&classes).zip(work.order) {
        if seats[rank.index()].is_none() {
            ready.insert(place, *class);
        }
    }
    while let Some(seat) = part.try_seat(&ready, work) {
        ready.remove(seat.place, classes[seat.place as usize]);
        seats[seat.subtask.index()] = Some(seat.placement);
    }
}

fn give_back(part: &mut Seats, seats: &[Option<Placement>]) {
    for (rank, seat) in (0..).map(Rank).zip(seats) {
        seat.iter().for_each(|seat| part.give_back(rank, seat));
    }
}
