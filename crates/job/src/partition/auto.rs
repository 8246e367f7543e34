//! Chooses the number of blocks so that all slots finish at about the same time.

use super::{DomainBlock, DomainSplitter};
use crate::cost::makespan;
use std::cmp::Reverse;

/// A makespan is good if it is at most this many thousandths of the ideal, total cost / slots.
pub const GOOD_MAKESPAN_PERMILLE: u32 = 1020;

/// Blocks per slot to try, in this order. Whole rounds only: a count just above a multiple of the slots leaves most of
/// them idle for a round. At most 17 splits are tried.
const BLOCKS_PER_SLOT_CANDIDATES: [u32; 17] = [1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 16, 20, 24, 32, 40, 48, 64];

/// A number of blocks and its predicted makespan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BlockCountChoice {
    /// The number of blocks produced; less than requested if there are too few effective cells.
    pub block_count: u32,
    /// Predicted longest-first makespan. The unit is one slot's time for a cell of cost 1.
    pub makespan: u64,
    /// Subtasks at a time; at least 1.
    pub slots: u32,
    /// The sum of all costs.
    pub cells_total: u64,
}

impl BlockCountChoice {
    /// Whether the predicted makespan is at most 1.02 times the ideal, total cost / slots.
    #[must_use]
    pub fn is_good(&self) -> bool {
        u128::from(self.makespan) * u128::from(self.slots) * 1000
            <= u128::from(self.cells_total) * u128::from(GOOD_MAKESPAN_PERMILLE)
    }
}

impl DomainSplitter<'_> {
    /// Predicts the makespan of `parts` blocks on `slots` slots (0 counts as 1).
    #[must_use]
    pub fn predict_makespan(&self, parts: u32, slots: u32) -> BlockCountChoice {
        self.makespan_of(&self.split(parts), slots)
    }

    /// Predicts the makespan of a split that is at hand.
    #[must_use]
    pub fn makespan_of(&self, pieces: &[DomainBlock], slots: u32) -> BlockCountChoice {
        let mut costs: Vec<u64> = pieces.iter().map(|piece| piece.cells).collect();
        costs.sort_unstable_by_key(|cost| Reverse(*cost));
        // No makespan is longer than the sum, which fits.
        let makespan = u64::try_from(makespan(costs, slots)).unwrap_or(u64::MAX);
        BlockCountChoice {
            block_count: pieces.len() as u32,
            makespan,
            slots: slots.max(1),
            cells_total: self.domain.cost(),
        }
    }

    /// Returns the smallest multiple of `slots` blocks with a good predicted makespan or, if none is good, the one with
    /// the shortest.
    ///
    /// The search is bounded: 1 to 8 rounds, then wider apart up to 64, and no further than effective cells go.
    #[must_use]
    pub fn choose_block_count(&self, slots: u32) -> BlockCountChoice {
        let slots = slots.max(1);
        let mut best = self.predict_makespan(slots, slots);
        for rounds in BLOCKS_PER_SLOT_CANDIDATES.into_iter().skip(1) {
            let all_single = u64::from(best.block_count) >= self.domain.effective_cells();
            let Some(parts) = slots.checked_mul(rounds).filter(|_| !best.is_good() && !all_single) else {
                break;
            };
            let choice = self.predict_makespan(parts, slots);
            let last = choice.block_count < parts;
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
    pub fn better_block_count(&self, given: &BlockCountChoice) -> Option<BlockCountChoice> {
        if given.is_good() {
            return None;
        }
        Some(self.choose_block_count(given.slots)).filter(|choice| choice.makespan < given.makespan)
    }
}
