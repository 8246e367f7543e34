//! Balances a gang's cells over nodes or NUMA domains. Ranks are placed in rank order, then ranks of unequal cost are
//! swapped.

use crate::core_pool::RankPlacement;
use crate::job::SubtaskNeed;
use std::collections::{BTreeMap, BTreeSet};

/// How many of the least loaded nodes or NUMA domains are tried for swapping a rank with the most loaded one.
const SWAP_CANDIDATE_GROUPS_MAX: usize = 8;
/// The most swaps of ranks when a gang's load is balanced once.
const RANK_SWAPS_MAX: usize = 4096;
/// Loads of nodes or NUMA domains that differ by less than one part in this many are not balanced.
const IMBALANCE_DIVISOR: u128 = 50;

/// The ranks on one node or NUMA domain.
#[derive(Clone, PartialEq, Eq, Debug)]
struct RankLoadGroup {
    ranks: Vec<usize>,
    /// The group's cores times their speed; at least 1.
    capacity: u128,
}

impl RankLoadGroup {
    fn cells(&self, needs: &[SubtaskNeed]) -> u128 {
        self.ranks.iter().map(|rank| u128::from(needs[*rank].cells)).sum()
    }

    fn load(&self, needs: &[SubtaskNeed]) -> u128 {
        (self.cells(needs) << 32) / self.capacity
    }
}

/// Balances the load of nodes or NUMA domains by swapping placements among those of `ranks` that need the same cores
/// and memory. `home` returns the id and capacity of a placement's node or NUMA domain, which the ranks in `fixed` keep.
/// Returns the ranks of each node or domain.
pub(crate) fn balance_placements(
    needs: &[SubtaskNeed],
    placements: &mut [RankPlacement],
    ranks: Vec<usize>,
    fixed: &BTreeSet<usize>,
    home: impl Fn(&RankPlacement) -> (u32, u64),
) -> Vec<Vec<usize>> {
    let movable: Vec<usize> = ranks.iter().copied().filter(|rank| !fixed.contains(rank)).collect();
    assign_cores_in_rank_order(needs, placements, &movable);
    let mut homes: BTreeMap<(u32, u64), Vec<usize>> = BTreeMap::new();
    ranks.into_iter().for_each(|rank| homes.entry(home(&placements[rank])).or_default().push(rank));
    let share =
        |((_, capacity), ranks): ((u32, u64), _)| RankLoadGroup { ranks, capacity: capacity.max(1).into() };
    let mut shares: Vec<RankLoadGroup> = homes.into_iter().map(share).collect();
    balance_by_swaps(needs, &mut shares, fixed, |one, other| placements.swap(one, other));
    shares
        .into_iter()
        .map(|share| share.ranks)
        .inspect(|ranks| assign_cores_in_rank_order(needs, placements, ranks))
        .collect()
}

/// Reorders the placements of equally sized ranks so that lower ranks get the lower cores.
fn assign_cores_in_rank_order(needs: &[SubtaskNeed], placements: &mut [RankPlacement], ranks: &[usize]) {
    let size = |rank: &usize| (needs[*rank].cores, needs[*rank].mem_bytes);
    let mut sorted: Vec<_> = ranks.iter().map(|rank| (size(rank), placements[*rank].clone())).collect();
    sorted.sort_by_key(|(size, placement)| (*size, placement.node_share, placement.cores.first().copied()));
    let mut ranks = ranks.to_vec();
    ranks.sort_unstable_by_key(|rank| (size(rank), *rank));
    ranks.into_iter().zip(sorted).for_each(|(rank, (_, placement))| placements[rank] = placement);
}

/// Lowers the highest load by swaps of two ranks, as long as one helps.
fn balance_by_swaps(
    needs: &[SubtaskNeed],
    shares: &mut [RankLoadGroup],
    fixed: &BTreeSet<usize>,
    mut on_swap: impl FnMut(usize, usize),
) {
    let mut loads: BTreeSet<(u128, usize)> = shares.iter().map(|share| share.load(needs)).zip(0..).collect();
    for _ in 0..RANK_SWAPS_MAX {
        let Some((high, most)) = loads.pop_last() else { return };
        let mut partners = loads
            .iter()
            .take(SWAP_CANDIDATE_GROUPS_MAX)
            .filter(|(low, _)| high - low > high / IMBALANCE_DIVISOR);
        let swap = partners.find_map(|(low, least)| {
            let (from, to) = (&shares[most], &shares[*least]);
            let excess = from
                .cells(needs)
                .saturating_mul(to.capacity)
                .saturating_sub(to.cells(needs).saturating_mul(from.capacity));
            // `wanted` cells would make both loads equal if moved. `limit` cells would raise the lower load to the old
            // higher one.
            let (wanted, limit) = (excess / (from.capacity + to.capacity), excess.div_ceil(from.capacity));
            Some((*low, *least, best_swap_pair(needs, &from.ranks, &to.ranks, fixed, wanted, limit)?))
        });
        let Some((low, least, (one, other))) = swap else { return };
        let (costly, cheap) = (shares[most].ranks[one], shares[least].ranks[other]);
        (shares[most].ranks[one], shares[least].ranks[other]) = (cheap, costly);
        on_swap(costly, cheap);
        loads.remove(&(low, least));
        loads.extend([most, least].map(|at| (shares[at].load(needs), at)));
    }
}

/// Chooses a costly and a cheap rank to swap: the two whose difference in cells is nearest to `wanted` and below
/// `limit`. Returns their positions. Ranks of nearly equal cost stay with their neighbours.
fn best_swap_pair(
    needs: &[SubtaskNeed],
    costly: &[usize],
    cheap: &[usize],
    fixed: &BTreeSet<usize>,
    wanted: u128,
    limit: u128,
) -> Option<(usize, usize)> {
    let size = |rank: usize| (needs[rank].cores, needs[rank].mem_bytes);
    let mut by_size: Vec<_> = cheap
        .iter()
        .enumerate()
        .filter(|(_, rank)| !fixed.contains(rank))
        .map(|(at, rank)| (size(*rank), u128::from(needs[*rank].cells), at))
        .collect();
    by_size.sort_unstable();
    let mut best: Option<(u128, usize, usize)> = None;
    for (at, rank) in costly.iter().enumerate().filter(|(_, rank)| !fixed.contains(rank)) {
        let (size, cells) = (size(*rank), u128::from(needs[*rank].cells));
        let after =
            by_size.partition_point(|other| (other.0, other.1) < (size, cells.saturating_sub(wanted)));
        for (other_size, other_cells, other) in
            &by_size[after.saturating_sub(1)..by_size.len().min(after + 1)]
        {
            let moved = cells.saturating_sub(*other_cells);
            let off = moved.abs_diff(wanted);
            if *other_size == size
                && moved > cells / IMBALANCE_DIVISOR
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

    fn needs(cells: &[u64]) -> Vec<SubtaskNeed> {
        cells.iter().map(|cells| SubtaskNeed { cells: *cells, cores: 1, mem_bytes: 0 }).collect()
    }

    fn balanced(cells: &[u64], speeds: &[u32]) -> Vec<Vec<usize>> {
        let each = cells.len() / speeds.len();
        let share = |(node, speed): (usize, &u32)| RankLoadGroup {
            ranks: (node * each..(node + 1) * each).collect(),
            capacity: u128::from(*speed),
        };
        let mut shares: Vec<_> = speeds.iter().enumerate().map(share).collect();
        balance_by_swaps(&needs(cells), &mut shares, &BTreeSet::new(), |_, _| {});
        shares.into_iter().map(|share| share.ranks).collect()
    }

    #[test]
    fn balancing_moves_only_costly_ranks() {
        assert_eq!(balanced(&[9, 9, 1, 1], &[1000, 1000]), [[2, 1], [0, 3]]);
        assert_eq!(balanced(&[5, 5, 5, 5], &[1000, 1000]), [[0, 1], [2, 3]]);
        assert_eq!(balanced(&[6, 6, 3, 3], &[500, 1000]), [[2, 3], [0, 1]], "the slower node has less");
    }

    proptest! {
        #[test]
        fn balancing_keeps_all_ranks_and_never_raises_peak_load(cells in prop::collection::vec(1u64..1000, 12)) {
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
