//! Balances a gang's cells over nodes or NUMA domains. Ranks are placed in rank order, then ranks of unequal cost are
//! swapped.

use super::Need;
use crate::place::Placement;
use std::collections::{BTreeMap, BTreeSet};

/// How many of the least loaded groups are tried for a swap.
const PARTNERS: usize = 8;
/// The most swaps in one decision.
const SWAPS_MAX: usize = 4096;
/// Loads that differ by less than one part in this many are left as they are.
const UNEVEN: u128 = 50;

/// The ranks on one node or NUMA domain.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Share {
    ranks: Vec<usize>,
    /// The group's cores times their speed; at least 1.
    strength: u128,
}

impl Share {
    fn cells(&self, needs: &[Need]) -> u128 {
        self.ranks.iter().map(|rank| u128::from(needs[*rank].cells)).sum()
    }

    fn load(&self, needs: &[Need]) -> u128 {
        (self.cells(needs) << 32) / self.strength
    }
}

/// Swaps placements among those of `ranks` that need the same cores and memory. `home` returns the id and capacity of a
/// placement's node or NUMA domain. Returns the ranks of each node or domain.
pub(super) fn arrange(
    needs: &[Need],
    seats: &mut [Placement],
    ranks: Vec<usize>,
    home: impl Fn(&Placement) -> (u32, u64),
) -> Vec<Vec<usize>> {
    in_order(needs, seats, &ranks);
    let mut homes: BTreeMap<(u32, u64), Vec<usize>> = BTreeMap::new();
    ranks.into_iter().for_each(|rank| homes.entry(home(&seats[rank])).or_default().push(rank));
    let share = |((_, strength), ranks): ((u32, u64), _)| Share { ranks, strength: strength.max(1).into() };
    let mut shares: Vec<Share> = homes.into_iter().map(share).collect();
    balance(needs, &mut shares, |one, other| seats.swap(one, other));
    shares.into_iter().map(|share| share.ranks).inspect(|ranks| in_order(needs, seats, ranks)).collect()
}

/// Lower ranks get the lower cores.
fn in_order(needs: &[Need], seats: &mut [Placement], ranks: &[usize]) {
    let size = |rank: &usize| (needs[*rank].cores, needs[*rank].mem_bytes);
    let mut sorted: Vec<_> = ranks.iter().map(|rank| (size(rank), seats[*rank].clone())).collect();
    sorted.sort_by_key(|(size, seat)| (*size, seat.part, seat.cores.first().copied()));
    let mut ranks = ranks.to_vec();
    ranks.sort_unstable_by_key(|rank| (size(rank), *rank));
    ranks.into_iter().zip(sorted).for_each(|(rank, (_, seat))| seats[rank] = seat);
}

/// Lowers the highest load by swaps of two ranks, as long as one helps.
fn balance(needs: &[Need], shares: &mut [Share], mut on_swap: impl FnMut(usize, usize)) {
    let mut loads: BTreeSet<(u128, usize)> = shares.iter().map(|share| share.load(needs)).zip(0..).collect();
    for _ in 0..SWAPS_MAX {
        let Some((high, most)) = loads.pop_last() else { return };
        let mut partners = loads.iter().take(PARTNERS).filter(|(low, _)| high - low > high / UNEVEN);
        let swap = partners.find_map(|(low, least)| {
            let (from, to) = (&shares[most], &shares[*least]);
            let excess = from
                .cells(needs)
                .saturating_mul(to.strength)
                .saturating_sub(to.cells(needs).saturating_mul(from.strength));
            // `wanted` cells would make both loads equal if moved. `limit` cells would raise the lower load to the old
            // higher one.
            let (wanted, limit) = (excess / (from.strength + to.strength), excess.div_ceil(from.strength));
            Some((*low, *least, pair(needs, &from.ranks, &to.ranks, wanted, limit)?))
        });
        let Some((low, least, (one, other))) = swap else { return };
        let (dear, cheap) = (shares[most].ranks[one], shares[least].ranks[other]);
        (shares[most].ranks[one], shares[least].ranks[other]) = (cheap, dear);
        on_swap(dear, cheap);
        loads.remove(&(low, least));
        loads.extend([most, least].map(|at| (shares[at].load(needs), at)));
    }
}

/// Returns the positions of the two ranks whose difference in cells is nearest to `wanted` and below `limit`. Ranks of
/// nearly equal cost stay with their neighbours.
fn pair(
    needs: &[Need],
    dear: &[usize],
    cheap: &[usize],
    wanted: u128,
    limit: u128,
) -> Option<(usize, usize)> {
    let size = |rank: usize| (needs[rank].cores, needs[rank].mem_bytes);
    let mut by_size: Vec<_> = cheap
        .iter()
        .enumerate()
        .map(|(at, rank)| (size(*rank), u128::from(needs[*rank].cells), at))
        .collect();
    by_size.sort_unstable();
    let mut best: Option<(u128, usize, usize)> = None;
    for (at, rank) in dear.iter().enumerate() {
        let (size, cells) = (size(*rank), u128::from(needs[*rank].cells));
        let after =
            by_size.partition_point(|other| (other.0, other.1) < (size, cells.saturating_sub(wanted)));
        for (other_size, other_cells, other) in
            &by_size[after.saturating_sub(1)..by_size.len().min(after + 1)]
        {
            let moved = cells.saturating_sub(*other_cells);
            let off = moved.abs_diff(wanted);
            if *other_size == size
                && moved > cells / UNEVEN
                && moved < limit
                && best.is_none_or(|best| off < best.0)
            {
                best = Some((off, at, *other));
            }
        }
    }
    best.map(|(_, one, other)| (one, other))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn needs(cells: &[u64]) -> Vec<Need> {
        cells.iter().map(|cells| Need { cells: *cells, cores: 1, mem_bytes: 0 }).collect()
    }

    fn balanced(cells: &[u64], speeds: &[u32]) -> Vec<Vec<usize>> {
        let each = cells.len() / speeds.len();
        let share = |(node, speed): (usize, &u32)| Share {
            ranks: (node * each..(node + 1) * each).collect(),
            strength: u128::from(*speed),
        };
        let mut shares: Vec<_> = speeds.iter().enumerate().map(share).collect();
        balance(&needs(cells), &mut shares, |_, _| {});
        shares.into_iter().map(|share| share.ranks).collect()
    }

    #[test]
    fn only_dear_ranks_move() {
        assert_eq!(balanced(&[9, 9, 1, 1], &[1000, 1000]), [[2, 1], [0, 3]]);
        assert_eq!(balanced(&[5, 5, 5, 5], &[1000, 1000]), [[0, 1], [2, 3]]);
        assert_eq!(balanced(&[6, 6, 3, 3], &[500, 1000]), [[2, 3], [0, 1]], "the slower node has less");
    }

    proptest! {
        #[test]
        fn no_rank_is_lost_and_the_highest_load_never_grows(cells in prop::collection::vec(1u64..1000, 12)) {
            let before = cells.chunks(4).map(|node| node.iter().sum::<u64>()).max();
            let after = balanced(&cells, &[1000; 3]);
            let highest = after.iter().map(|node| node.iter().map(|rank| cells[*rank]).sum::<u64>()).max();
            prop_assert!(highest <= before);
            let mut ranks: Vec<_> = after.concat();
            ranks.sort_unstable();
            prop_assert_eq!(ranks, (0..12).collect::<Vec<_>>());
        }
    }
}
