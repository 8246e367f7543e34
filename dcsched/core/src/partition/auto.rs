//! Chooses the number of blocks so that all slots finish at about the same time.

use super::Splitter;
use crate::cost::makespan;
use std::cmp::Reverse;

/// A makespan is good if it is at most this many thousandths of the ideal, total cost / slots.
pub const GOOD_PER_MILLE: u32 = 1020;

/// Blocks per slot to try, in this order. Whole rounds only: a count just above a multiple of the slots leaves most of
/// them idle for a round. At most 17 splits are tried.
const ROUNDS: [u32; 17] = [1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 16, 20, 24, 32, 40, 48, 64];

/// A number of blocks and its predicted makespan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Choice {
    /// The number of blocks produced; less than requested if there are too few effective cells.
    pub parts: u32,
    /// Predicted longest-first makespan. The unit is one slot's time for a cell of cost 1.
    pub makespan: u64,
    /// Subtasks at a time; at least 1.
    pub slots: u32,
    /// The sum of all costs.
    pub cells_total: u64,
}

impl Choice {
    /// Whether the makespan is at most 1.02 of sum / slots.
    #[must_use]
    pub fn is_good(&self) -> bool {
        u128::from(self.makespan) * u128::from(self.slots) * 1000
            <= u128::from(self.cells_total) * u128::from(GOOD_PER_MILLE)
    }
}

impl Splitter<'_> {
    /// Predicts the makespan of `parts` blocks on `slots` slots (0 counts as 1).
    #[must_use]
    pub fn predict(&self, parts: u32, slots: u32) -> Choice {
        let pieces = self.split(parts);
        let mut costs: Vec<u64> = pieces.iter().map(|piece| piece.cells).collect();
        costs.sort_unstable_by_key(|cost| Reverse(*cost));
        // No makespan is longer than the sum, which fits.
        let makespan = u64::try_from(makespan(costs, slots)).unwrap_or(u64::MAX);
        Choice { parts: pieces.len() as u32, makespan, slots: slots.max(1), cells_total: self.domain.cost() }
    }

    /// Returns the smallest multiple of `slots` blocks with a good predicted makespan or, if none is good, the one with
    /// the shortest.
    ///
    /// The search is bounded: 1 to 8 rounds, then wider apart up to 64, and no further than effective cells go.
    #[must_use]
    pub fn choose_parts(&self, slots: u32) -> Choice {
        let slots = slots.max(1);
        let mut best = self.predict(slots, slots);
        for rounds in ROUNDS.into_iter().skip(1) {
            let all_single = u64::from(best.parts) >= self.domain.effective();
            let Some(parts) = slots.checked_mul(rounds).filter(|_| !best.is_good() && !all_single) else {
                break;
            };
            let choice = self.predict(parts, slots);
            let last = choice.parts < parts;
            if choice.makespan < best.makespan {
                best = choice;
            }
            if last {
                break;
            }
        }
        best
    }

    /// Returns a better number of blocks, if `given` is not good and one exists.
    #[must_use]
    pub fn better_parts(&self, given: &Choice) -> Option<Choice> {
        if given.is_good() {
            return None;
        }
        Some(self.choose_parts(given.slots)).filter(|choice| choice.makespan < given.makespan)
    }
}
