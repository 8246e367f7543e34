//! Finds the subtask that took longest, and whether it or its core was slow. Its time is compared with the other
//! subtasks' time per cell, and with the times of other subtasks on the same core.

use dc_job::cost::CostModel;
use dc_model::SubtaskId;

/// The ratio of actual to expected time, in per mille, from which a subtask counts as slow.
const SLOW_RATIO_PER_MILLE: u64 = 1250;
/// How many other subtasks must have ended before a subtask's run time can be predicted from theirs.
const COMPARISON_SUBTASKS_MIN: u64 = 3;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AttemptLocation {
    /// The first of the CPUs that the attempt was bound to.
    Cpu {
        /// The node's number in the cluster; 0 for a job on one machine.
        node: u32,
        cpu: u32,
    },
    /// The attempt's rank, if it was not bound to CPUs.
    Rank(u32),
}

impl Default for AttemptLocation {
    fn default() -> Self {
        Self::Rank(0)
    }
}

/// The cost and run time of a finished subtask.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FinishedSubtaskTimes {
    pub subtask: SubtaskId,
    pub cells: u64,
    /// The run time of the attempt that completed the subtask, in ns.
    pub ran_ns: u64,
    pub place: AttemptLocation,
    /// Whether that attempt computed the whole subtask, without resuming from a checkpoint.
    pub is_whole: bool,
}

/// Why the slowest subtask took as long as it did.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlownessCause {
    /// The subtask is just large: it took less than 1.25 times the time expected from the other subtasks.
    Cells,
    /// The core was slow: other subtasks on it were slow by at least half as much.
    Core,
    /// The subtask itself was slow: others on its core were not.
    Subtask,
    /// The subtask was slow, and no other subtask ran on its core.
    Alone,
    /// Too few other subtasks have ended, or the subtask resumed from a checkpoint.
    Unknown,
}

impl SlownessCause {
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Cells => "cells",
            Self::Core => "core",
            Self::Subtask => "subtask",
            Self::Alone => "alone",
            Self::Unknown => "unknown",
        }
    }
}

/// The subtask that took longest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SlowestSubtask {
    pub subtask: SubtaskId,
    /// How long the subtask ran, in ns.
    pub ran_ns: u64,
    /// Run time expected from the other subtasks' time per cell, in ns.
    pub expected_ns: Option<u64>,
    pub place: AttemptLocation,
    /// The ratio of actual to expected time of the other subtasks on the same core, in per mille.
    pub core_per_mille: Option<u64>,
    pub cause: SlownessCause,
}

/// Finds the longest subtask, or the first among equals. Subtasks that did not resume from a checkpoint are preferred.
#[must_use]
pub fn find_slowest_subtask(all: &[FinishedSubtaskTimes]) -> Option<SlowestSubtask> {
    let key = |one: &&FinishedSubtaskTimes| (one.is_whole, one.ran_ns, std::cmp::Reverse(one.subtask));
    let one = *all.iter().max_by_key(key)?;
    let others = || all.iter().filter(|other| other.is_whole && other.subtask != one.subtask);
    let mut model = CostModel::default();
    others().for_each(|other| model.observe(other.cells, other.ran_ns));
    let is_predictable = one.is_whole && model.observations() >= COMPARISON_SUBTASKS_MIN;
    let expected_ns = model.predict_ns(one.cells).filter(|ns| is_predictable && *ns > 0);
    let on_its_core = others().filter(|other| other.place == one.place);
    let (ran, expected) = on_its_core.fold((0u128, 0u128), |(ran, expected), other| {
        let expected_ns = model.predict_ns(other.cells).unwrap_or(0);
        (ran + u128::from(other.ran_ns), expected + u128::from(expected_ns))
    });
    let core_per_mille = per_mille(ran, expected).filter(|_| is_predictable);
    let cause = match expected_ns.and_then(|ns| per_mille(one.ran_ns.into(), ns.into())) {
        None => SlownessCause::Unknown,
        Some(own) if own < SLOW_RATIO_PER_MILLE => SlownessCause::Cells,
        Some(own) => match core_per_mille {
            None => SlownessCause::Alone,
            // The core's other subtasks were at least half as slow as this one.
            Some(core) if core.saturating_sub(1000).saturating_mul(2) >= own - 1000 => SlownessCause::Core,
            Some(_) => SlownessCause::Subtask,
        },
    };
    Some(SlowestSubtask {
        subtask: one.subtask,
        ran_ns: one.ran_ns,
        expected_ns,
        place: one.place,
        core_per_mille,
        cause,
    })
}

fn per_mille(part: u128, whole: u128) -> Option<u64> {
    let ratio = part.saturating_mul(1000).checked_div(whole)?;
    Some(u64::try_from(ratio).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns 20 subtasks of 1000 to 20,000 cells on 4 CPUs, at 10 ns per cell.
    fn uniform_subtasks() -> Vec<FinishedSubtaskTimes> {
        let one = |id: u32| FinishedSubtaskTimes {
            subtask: SubtaskId(id),
            cells: u64::from(id + 1) * 1000,
            ran_ns: u64::from(id + 1) * 10_000,
            place: AttemptLocation::Cpu { node: 0, cpu: id % 4 },
            is_whole: true,
        };
        (0..20).map(one).collect()
    }

    #[test]
    fn slowest_subtask_is_explained_by_its_cells() {
        let slowest = find_slowest_subtask(&uniform_subtasks()).unwrap();
        assert_eq!((slowest.subtask, slowest.cause), (SubtaskId(19), SlownessCause::Cells));
        assert!(slowest.expected_ns.unwrap().abs_diff(200_000) < 300);
        assert!(slowest.core_per_mille.unwrap().abs_diff(1000) < 5);
    }

    #[test]
    fn slow_subtask_is_blamed_on_itself() {
        let mut all = uniform_subtasks();
        all[5].ran_ns = 500_000;
        let slowest = find_slowest_subtask(&all).unwrap();
        assert_eq!((slowest.subtask, slowest.cause), (SubtaskId(5), SlownessCause::Subtask));
    }

    #[test]
    fn slow_core_is_detected() {
        let mut all = uniform_subtasks();
        all.iter_mut()
            .filter(|one| one.place == AttemptLocation::Cpu { node: 0, cpu: 3 })
            .for_each(|one| one.ran_ns *= 3);
        let found = find_slowest_subtask(&all).unwrap();
        assert_eq!((found.subtask, found.cause), (SubtaskId(19), SlownessCause::Core));
        assert!(found.core_per_mille.unwrap() > 1500, "{found:?}");
    }

    #[test]
    fn slowness_cause_is_not_guessed_without_data() {
        assert_eq!(find_slowest_subtask(&[]), None);
        let two = &uniform_subtasks()[..2];
        assert_eq!(find_slowest_subtask(two).unwrap().cause, SlownessCause::Unknown);
        let mut all = uniform_subtasks();
        all[7] = FinishedSubtaskTimes {
            ran_ns: 900_000,
            place: AttemptLocation::Cpu { node: 0, cpu: 9 },
            ..all[7]
        };
        assert_eq!(find_slowest_subtask(&all).unwrap().cause, SlownessCause::Alone);
        all[7].is_whole = false;
        assert_eq!(
            find_slowest_subtask(&all).unwrap().subtask,
            SubtaskId(19),
            "part of a subtask's time is no subtask's"
        );
        let extreme = FinishedSubtaskTimes { ran_ns: u64::MAX, cells: u64::MAX, ..all[3] };
        assert!(find_slowest_subtask(&[extreme; 5]).is_some());
    }
}
