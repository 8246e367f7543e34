//! Divides the subtasks of a gang among its ranks. Subtasks with near numbers are taken to be neighbours.

use crate::job::spec::SubtaskNeed;
use dc_model::SubtaskId;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Ranks get consecutive subtasks if the run then takes at most this many thousandths of the time that bin packing
/// would give.
const KEEP_NEIGHBOURS_PERMILLE: u128 = 1020;

type SubtasksByRank = Vec<Vec<SubtaskId>>;

/// Assigns subtasks to equally fast ranks. With as many ranks as subtasks, rank i computes subtask i. Subtasks without
/// cells are assigned to no rank.
#[must_use]
pub fn assign_to_ranks(needs: &[SubtaskNeed], ranks: u32) -> SubtasksByRank {
    assign_by_speed(needs, &vec![1; ranks as usize], false)
}

/// Assigns subtasks to ranks of these speeds. Each list is ascending. Rank 0's list starts with the first subtask,
/// which has the standard input.
/// With `keeps_neighbours` a rank's subtasks are consecutive, even if bin packing would balance better.
pub(crate) fn assign_by_speed(
    needs: &[SubtaskNeed],
    speeds: &[u32],
    keeps_neighbours: bool,
) -> SubtasksByRank {
    let all = (0..).map(SubtaskId).zip(needs).filter(|(_, need)| need.cells > 0);
    let live: Vec<(SubtaskId, u128)> = all.map(|(id, need)| (id, need.cells.into())).collect();
    if live.len() <= speeds.len() || speeds.is_empty() {
        return (0..speeds.len()).map(|rank| live.get(rank).map(|one| one.0).into_iter().collect()).collect();
    }
    let longest = |lists: &SubtasksByRank| {
        let ranks = needs_per_rank(lists, needs).into_iter().zip(speeds);
        ranks.map(|(need, speed)| relative_time(need.cells.into(), *speed)).max().unwrap_or(0)
    };
    let runs = assign_consecutive(&live, speeds);
    if keeps_neighbours {
        return runs;
    }
    let is_better =
        |packed: &SubtasksByRank| longest(packed) * KEEP_NEIGHBOURS_PERMILLE < longest(&runs) * 1000;
    assign_longest_first(live, speeds).filter(is_better).unwrap_or(runs)
}

fn relative_time(cells: u128, speed: u32) -> u128 {
    (cells << 20) / u128::from(speed.max(1))
}

/// Assigns consecutive subtasks to each rank: at least one, and up to its share of the remaining cells.
fn assign_consecutive(mut rest: &[(SubtaskId, u128)], speeds: &[u32]) -> SubtasksByRank {
    let mut cells: u128 = rest.iter().map(|(_, cells)| cells).sum();
    let mut total_speed: u128 = speeds.iter().map(|speed| u128::from(*speed)).sum();
    let mut lists = Vec::with_capacity(speeds.len());
    for (later, speed) in (0..speeds.len()).rev().zip(speeds) {
        let share = cells * u128::from(*speed) / total_speed.max(1);
        let (mut count, mut taken) = (1, rest[0].1);
        while count + later < rest.len() && 2 * taken + rest[count].1 <= 2 * share {
            taken += rest[count].1;
            count += 1;
        }
        lists.push(rest[..count].iter().map(|(id, _)| *id).collect());
        (rest, cells, total_speed) = (&rest[count..], cells - taken, total_speed - u128::from(*speed));
    }
    lists
}

/// Assigns the longest subtasks first, each to the rank that would finish it soonest. Returns `None` if that leaves a
/// rank without work.
fn assign_longest_first(mut live: Vec<(SubtaskId, u128)>, speeds: &[u32]) -> Option<SubtasksByRank> {
    let first = live.first()?.0;
    // Cells and number of each rank, by speed.
    let mut loads: BTreeMap<u32, BTreeSet<(u128, usize)>> = BTreeMap::new();
    for (rank, speed) in speeds.iter().enumerate() {
        loads.entry(*speed).or_default().insert((0, rank));
    }
    live.sort_unstable_by_key(|(id, cells)| (Reverse(*cells), *id));
    let mut lists = vec![Vec::new(); speeds.len()];
    for (id, cells) in live {
        let allowed = loads.iter_mut().filter(|(speed, _)| id != first || **speed == speeds[0]);
        let (_, ranks) = allowed.min_by_key(|(speed, ranks)| {
            ranks.first().map(|(load, _)| relative_time(load + cells, **speed))
        })?;
        let (load, rank) = ranks.pop_first()?;
        ranks.insert((load + cells, rank));
        lists[rank].push(id);
    }
    lists.iter_mut().for_each(|list| list.sort_unstable());
    let with_first = lists.iter().position(|list| list.first() == Some(&first))?;
    lists.swap(0, with_first);
    lists.iter().all(|list| !list.is_empty()).then_some(lists)
}

/// The combined need of each rank's subtasks.
pub(crate) fn needs_per_rank(lists: &[Vec<SubtaskId>], subtasks: &[SubtaskNeed]) -> Vec<SubtaskNeed> {
    let of_rank = |list: &Vec<SubtaskId>| {
        list.iter().map(|id| subtasks[id.index()]).fold(
            SubtaskNeed { cells: 0, cores: 1, mem_bytes: 0 },
            |sum, need| SubtaskNeed {
                cells: sum.cells.saturating_add(need.cells),
                cores: sum.cores.max(need.cores),
                mem_bytes: sum.mem_bytes.saturating_add(need.mem_bytes),
            },
        )
    };
    lists.iter().map(of_rank).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn divided(cells: &[u64], speeds: &[u32]) -> Vec<Vec<u32>> {
        let needs: Vec<_> =
            cells.iter().map(|cells| SubtaskNeed { cells: *cells, cores: 1, mem_bytes: 0 }).collect();
        assign_by_speed(&needs, speeds, false)
            .iter()
            .map(|list| list.iter().map(|id| id.0).collect())
            .collect()
    }

    #[test]
    fn neighbours_stay_together_unless_packing_is_faster() {
        assert_eq!(divided(&[100, 101, 99, 100], &[1, 1]), [[0, 1], [2, 3]]);
        assert_eq!(divided(&[1, 2, 8, 9], &[1, 1]), [[0, 3], [1, 2]]);
        assert_eq!(divided(&[5; 6], &[500, 1000]), [vec![0, 1], vec![2, 3, 4, 5]]);
    }

    proptest! {
        #[test]
        fn each_subtask_has_one_rank_and_each_rank_has_work(
            cells in prop::collection::vec(1u64..1000, 5..30),
            speeds in prop::collection::vec(1u32..6, 1..6),
        ) {
            let lists = divided(&cells, &speeds);
            prop_assert!(lists.len() == speeds.len() && lists.iter().all(|list| !list.is_empty()));
            prop_assert_eq!(lists[0][0], 0);
            let mut all = lists.concat();
            all.sort_unstable();
            prop_assert_eq!(all, (0..cells.len() as u32).collect::<Vec<_>>());
        }
    }
}
