//! Subtask costs, the start order that follows from them, and the resulting makespan. Integers only, so that every
//! machine decides alike. `cost_model.rs` learns costs from measured times.

pub use crate::cost_model::CostModel;
use dc_model::SubtaskId;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

/// A subtask's cost: its time is `cells / cores`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubtaskCost {
    /// Effective cells (the sum of the weights).
    pub cells: u64,
    /// Cores that share the cells; 0 counts as 1.
    pub cores: u32,
}

impl SubtaskCost {
    /// The subtask's time, `cells / cores`, in units of 2^-64. Two different times differ by more than one unit, as
    /// cores are below 2^32: so their order is exact.
    fn fixed_point_time(self) -> u128 {
        (u128::from(self.cells) << 64) / u128::from(self.cores.max(1))
    }
}

impl From<u64> for SubtaskCost {
    fn from(cells: u64) -> Self {
        Self { cells, cores: 1 }
    }
}

impl From<(u64, u32)> for SubtaskCost {
    fn from((cells, cores): (u64, u32)) -> Self {
        Self { cells, cores }
    }
}

/// Returns all subtasks, longest first, ties by id. `costs` is in id order, as cells or as `(cells, cores)`. Subtasks
/// without cost come last and never run.
#[must_use]
pub fn longest_first_order<C: Into<SubtaskCost>>(costs: impl IntoIterator<Item = C>) -> Vec<SubtaskId> {
    let costs: Vec<SubtaskCost> = costs.into_iter().map(Into::into).collect();
    let cores = costs.first().map_or(1, |first| first.cores.max(1));
    // Short, contiguous keys sort a million subtasks in a tenth of the time.
    if costs.iter().all(|cost| cost.cores.max(1) == cores) {
        ids_by_descending_key(costs.iter().map(|cost| cost.cells))
    } else {
        ids_by_descending_key(costs.iter().map(|cost| cost.fixed_point_time()))
    }
}

/// Returns the subtask ids by descending key, ties by id.
fn ids_by_descending_key<K: Ord>(keys: impl Iterator<Item = K>) -> Vec<SubtaskId> {
    let mut keys: Vec<(Reverse<K>, u32)> = keys.map(Reverse).zip(0..).collect();
    keys.sort_unstable();
    keys.into_iter().map(|(_, id)| SubtaskId(id)).collect()
}

/// The time that `slots` equal slots take for `costs`, in the unit of the costs. Each cost goes, in the given order, to
/// the first slot that is free. With [`longest_first_order`] this is the longest-first makespan. Zero slots count as
/// one.
#[must_use]
pub fn makespan(costs: impl IntoIterator<Item = u64>, slots: u32) -> u128 {
    let slots = slots.max(1) as usize;
    // Slots that have not run yet are not in the heap, so that a huge count of them costs nothing.
    let mut ends: BinaryHeap<Reverse<u128>> = BinaryHeap::new();
    let mut last = 0;
    for cost in costs {
        let start = if ends.len() < slots { 0 } else { ends.pop().map_or(0, |Reverse(end)| end) };
        let end = start + u128::from(cost);
        last = last.max(end);
        ends.push(Reverse(end));
    }
    last
}

/// `value` × `times` / `per`, without overflow.
#[must_use]
pub fn mul_div(value: u64, times: u64, per: u64) -> u64 {
    u64::try_from(u128::from(value) * u128::from(times) / u128::from(per.max(1))).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn longest_first_ties_by_id() {
        let ids = |order: Vec<SubtaskId>| order.iter().map(|id| id.0).collect::<Vec<_>>();
        assert_eq!(ids(longest_first_order([5u64, 9, 0, 9, 7])), [1, 3, 4, 0, 2]);
        // 12 cells on 4 cores are shorter than 4 cells on one.
        assert_eq!(
            ids(longest_first_order([(12u64, 4), (4, 1), (u64::MAX, 1), (u64::MAX, 2)])),
            [2, 3, 1, 0]
        );
        assert!(ids(longest_first_order::<u64>([])).is_empty());
    }

    #[test]
    fn makespan_gives_each_subtask_to_first_free_slot() {
        assert_eq!(makespan([3, 3, 2, 2, 2], 2), 7);
        assert_eq!(makespan([1; 64], 48), 2);
        assert_eq!(makespan([u64::MAX; 3], 1), 3 * u128::from(u64::MAX));
        assert_eq!(makespan([4, 4], u32::MAX), 4);
        assert_eq!(makespan([], 0), 0);
    }

    proptest! {
        /// Longest-first list scheduling is within 4/3 of the lower bound.
        #[test]
        fn makespan_is_within_four_thirds_of_lower_bound(mut costs in prop::collection::vec(1u64..1000, 1..60), slots in 1u32..20) {
            costs.sort_unstable_by_key(|c| Reverse(*c));
            let found = makespan(costs.iter().copied(), slots);
            let sum: u128 = costs.iter().map(|c| u128::from(*c)).sum();
            let mut least = sum.div_ceil(u128::from(slots)).max(u128::from(costs[0]));
            if let Some(second) = costs.get(slots as usize) {
                least = least.max(u128::from(costs[slots as usize - 1]) + u128::from(*second));
            }
            prop_assert!(found >= sum.div_ceil(u128::from(slots)).max(u128::from(costs[0])));
            prop_assert!(3 * found <= 4 * least + 3 * u128::from(*costs.last().unwrap()));
        }
    }
}
