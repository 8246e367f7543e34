//! Assigns node-local rank numbers: each rank gets the lowest free number, until all its attempts have ended.

use dc_model::Rank;
use std::collections::{BTreeSet, HashMap};

/// The node-local rank numbers in use.
#[derive(Default, Debug)]
pub struct LocalRankAllocator {
    /// Each rank's local number and its count of live attempts; one attempt may wait for another.
    by_rank: HashMap<Rank, (u32, u32)>,
    /// How many ranks share each local number: a successor with another rank inherits its predecessor's.
    share_counts: HashMap<u32, u32>,
    free: BTreeSet<u32>,
    next: u32,
}

impl LocalRankAllocator {
    /// Registers a new attempt of `rank`, and returns its local number. `ahead` is the predecessor's local number.
    pub fn acquire(&mut self, rank: Rank, ahead: Option<u32>) -> u32 {
        if let Some((number, attempts)) = self.by_rank.get_mut(&rank) {
            *attempts += 1;
            return *number;
        }
        let number = ahead.or_else(|| self.free.pop_first()).unwrap_or_else(|| {
            self.next += 1;
            self.next - 1
        });
        self.by_rank.insert(rank, (number, 1));
        *self.share_counts.entry(number).or_default() += 1;
        number
    }

    pub fn release(&mut self, rank: Rank) {
        let Some((number, attempts)) = self.by_rank.get_mut(&rank) else { return };
        *attempts -= 1;
        if *attempts == 0 {
            let sharers = self.share_counts.entry(*number).or_insert(1);
            *sharers -= 1;
            if *sharers == 0 {
                self.free.insert(*number);
            }
            self.by_rank.remove(&rank);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_rank_is_stable_and_lowest_free_is_reused() {
        let mut local_ranks = LocalRankAllocator::default();
        assert_eq!([7, 3, 9].map(|rank| local_ranks.acquire(Rank(rank), None)), [0, 1, 2]);
        // A second attempt that waits for another of the same rank.
        assert_eq!(local_ranks.acquire(Rank(3), None), 1);
        local_ranks.release(Rank(3));
        local_ranks.release(Rank(7));
        assert_eq!([5, 3, 8].map(|rank| local_ranks.acquire(Rank(rank), None)), [0, 1, 3]);
        [3, 3, 9, 9].into_iter().for_each(|rank| local_ranks.release(Rank(rank)));
        assert_eq!([1, 2].map(|rank| local_ranks.acquire(Rank(rank), None)), [1, 2]);
        // A successor with another rank keeps its predecessor's number in use.
        assert_eq!(local_ranks.acquire(Rank(20), Some(1)), 1);
        local_ranks.release(Rank(1));
        assert_eq!(local_ranks.acquire(Rank(21), None), 4);
    }
}
