//! Decides how a run uses the time just before its limit, when a later run will resume the job. The rules are in
//! docs/design/job-states.md. All times are in ns.

use dc_model::{Rank, Tick};
use std::collections::BTreeMap;

/// Observed progress and checkpoints of the attempt on one rank.
#[derive(Clone, Copy, Default, Debug)]
struct Lane {
    began: Tick,
    /// Predicted end of the attempt.
    ends: Option<Tick>,
    /// Time and cells done at the first progress report. The attempt may have resumed from a checkpoint.
    first_report: Option<(Tick, u64)>,
    checkpoints: u32,
    /// When the latest checkpoint was seen.
    saved: Tick,
    /// A checkpoint was requested and has not arrived.
    owes: bool,
}

impl Lane {
    /// The mean time from one checkpoint to the next.
    fn interval(&self) -> Option<u64> {
        self.saved.saturating_sub(self.began).checked_div(u64::from(self.checkpoints))
    }

    /// Whether the attempt can neither finish nor write another checkpoint before the deadline.
    fn is_spent(&self, deadline: Tick) -> bool {
        self.interval().is_some_and(|interval| self.saved.saturating_add(interval) > deadline)
            && self.ends.is_none_or(|ends| ends > deadline)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Advice {
    GoOn,
    /// Start no subtask that takes longer than this.
    Horizon(u64),
    /// Stop: all further work would be lost.
    Stop,
    /// Request a checkpoint of all ranks, then stop.
    SaveAndStop,
}

#[derive(Clone, Default, Debug)]
pub struct Closing {
    lanes: BTreeMap<Rank, Lane>,
    /// The most recently observed checkpoint interval of any rank.
    interval: Option<u64>,
}

impl Closing {
    pub fn on_launched(&mut self, now: Tick, rank: Rank, predicted: Option<u64>) {
        let ends = predicted.map(|ns| now.saturating_add(ns));
        self.lanes.insert(rank, Lane { began: now, ends, ..Lane::default() });
    }

    pub fn on_ended(&mut self, rank: Rank) {
        self.lanes.remove(&rank);
    }

    /// Records a rank's report: its attempt's checkpoint count, and that `done` of its `cells` are done.
    pub fn on_report(&mut self, now: Tick, rank: Rank, checkpoints: u32, (done, cells): (u64, u64)) {
        let Some(lane) = self.lanes.get_mut(&rank) else { return };
        if checkpoints > lane.checkpoints {
            (lane.checkpoints, lane.saved, lane.owes) = (checkpoints, now, false);
            self.interval = lane.interval();
        }
        if done == 0 {
            return;
        }
        let (since, before) = *lane.first_report.get_or_insert((now, done));
        let left = u128::from(cells.saturating_sub(done)) * u128::from(now.saturating_sub(since));
        if let Some(left) = left.checked_div(u128::from(done.saturating_sub(before))) {
            lane.ends = Some(now.saturating_add(u64::try_from(left).unwrap_or(u64::MAX)));
        }
    }

    /// Records that all ranks were asked for a checkpoint. Only ranks that have reported before are expected to write
    /// one.
    pub fn on_requested(&mut self) {
        self.lanes
            .values_mut()
            .for_each(|lane| lane.owes = lane.checkpoints > 0 || lane.first_report.is_some());
    }

    /// Whether all expected checkpoints have arrived.
    #[must_use]
    pub fn has_saved(&self) -> bool {
        self.lanes.values().all(|lane| !lane.owes)
    }

    /// Returns what to do now, given that ranks may compute until `deadline`.
    #[must_use]
    pub fn advise(&self, now: Tick, deadline: Tick) -> Advice {
        let left = deadline.saturating_sub(now);
        if !self.lanes.is_empty() && self.lanes.values().all(|lane| lane.is_spent(deadline)) {
            Advice::Stop
        } else if left == 0 {
            Advice::SaveAndStop
        } else if self.interval.is_none_or(|interval| interval > left) {
            Advice::Horizon(left)
        } else {
            Advice::GoOn
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Rank = Rank(0);
    const B: Rank = Rank(1);

    fn two_ranks() -> Closing {
        let mut closing = Closing::default();
        [A, B].into_iter().for_each(|rank| closing.on_launched(0, rank, None));
        closing
    }

    #[test]
    fn a_run_stops_after_the_last_checkpoint_that_fits() {
        let mut closing = two_ranks();
        let reports = [(30, A, 1), (32, B, 1), (60, A, 2), (64, B, 2), (90, A, 3), (96, B, 3)];
        let stops = reports.into_iter().find(|(now, rank, count)| {
            closing.on_report(*now, *rank, *count, (0, 1));
            closing.advise(*now, 115) == Advice::Stop
        });
        assert_eq!(stops, Some((96, B, 3)));
    }

    #[test]
    fn a_rank_that_will_end_in_time_goes_on() {
        let mut closing = Closing::default();
        closing.on_launched(0, A, Some(1000));
        closing.on_report(40, A, 1, (940, 1000));
        closing.on_report(80, A, 2, (980, 1000));
        assert_eq!(
            [100, 99].map(|deadline| closing.advise(80, deadline)),
            [Advice::Horizon(20), Advice::Stop]
        );
    }

    #[test]
    fn subtasks_start_as_long_as_they_can_save() {
        let mut closing = two_ranks();
        assert_eq!(closing.advise(10, 100), Advice::Horizon(90));
        closing.on_report(20, A, 1, (0, 1));
        let advice = [80, 81, 100].map(|now| closing.advise(now, 100));
        assert_eq!(advice, [Advice::GoOn, Advice::Horizon(19), Advice::SaveAndStop]);
    }

    #[test]
    fn a_silent_rank_is_not_waited_for() {
        let mut closing = two_ranks();
        closing.on_report(5, A, 0, (1, 9));
        closing.on_requested();
        assert!(!closing.has_saved());
        closing.on_report(6, A, 1, (2, 9));
        assert!(closing.has_saved());
    }
}
