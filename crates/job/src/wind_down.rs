//! Decides how a run uses the time just before its limit, when a later run will resume the job. The rules are in
//! docs/design/job-states.md. All times are in ns.

use dc_model::{Rank, Tick};
use std::collections::BTreeMap;

/// Observed progress and checkpoints of the attempt on one rank.
#[derive(Clone, Copy, Default, Debug)]
struct WindDownRankState {
    started_at: Tick,
    /// Predicted end of the attempt.
    predicted_end: Option<Tick>,
    /// Time and cells done at the first progress report. The attempt may have resumed from a checkpoint.
    first_report: Option<(Tick, u64)>,
    checkpoints: u32,
    /// When the latest checkpoint was seen.
    last_checkpoint_at: Tick,
    /// A checkpoint was requested and has not arrived.
    is_checkpoint_pending: bool,
}

impl WindDownRankState {
    /// The mean time from one checkpoint to the next.
    fn checkpoint_interval(&self) -> Option<u64> {
        self.last_checkpoint_at.saturating_sub(self.started_at).checked_div(u64::from(self.checkpoints))
    }

    /// Whether the attempt can neither finish nor write another checkpoint before the deadline.
    fn has_no_useful_work_left(&self, deadline: Tick) -> bool {
        self.checkpoint_interval().is_some_and(|checkpoint_interval| {
            self.last_checkpoint_at.saturating_add(checkpoint_interval) > deadline
        }) && self.predicted_end.is_none_or(|ends| ends > deadline)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WindDownAdvice {
    Continue,
    /// Start no subtask that takes longer than this many ns.
    Horizon(u64),
    /// Stop: all further work would be lost.
    Stop,
    /// Request a checkpoint of all ranks, then stop.
    SaveAndStop,
}

#[derive(Clone, Default, Debug)]
pub struct WindDownPlanner {
    ranks: BTreeMap<Rank, WindDownRankState>,
    /// The most recently observed checkpoint interval of any rank.
    checkpoint_interval: Option<u64>,
}

impl WindDownPlanner {
    pub fn on_launched(&mut self, now: Tick, rank: Rank, predicted: Option<u64>) {
        let predicted_end = predicted.map(|ns| now.saturating_add(ns));
        self.ranks.insert(
            rank,
            WindDownRankState { started_at: now, predicted_end, ..WindDownRankState::default() },
        );
    }

    pub fn on_ended(&mut self, rank: Rank) {
        self.ranks.remove(&rank);
    }

    /// Records a rank's progress report: how many checkpoints its attempt has written, and that `done` of its `cells`
    /// are computed.
    pub fn on_progress_report(&mut self, now: Tick, rank: Rank, checkpoints: u32, (done, cells): (u64, u64)) {
        let Some(progress) = self.ranks.get_mut(&rank) else { return };
        if checkpoints > progress.checkpoints {
            (progress.checkpoints, progress.last_checkpoint_at, progress.is_checkpoint_pending) =
                (checkpoints, now, false);
            self.checkpoint_interval = progress.checkpoint_interval();
        }
        if done == 0 {
            return;
        }
        let (since, before) = *progress.first_report.get_or_insert((now, done));
        let left = u128::from(cells.saturating_sub(done)) * u128::from(now.saturating_sub(since));
        if let Some(left) = left.checked_div(u128::from(done.saturating_sub(before))) {
            progress.predicted_end = Some(now.saturating_add(u64::try_from(left).unwrap_or(u64::MAX)));
        }
    }

    /// Records that all ranks were asked for a checkpoint. Only ranks that have reported before are expected to write
    /// one.
    pub fn on_checkpoint_requested(&mut self) {
        self.ranks.values_mut().for_each(|progress| {
            progress.is_checkpoint_pending = progress.checkpoints > 0 || progress.first_report.is_some()
        });
    }

    /// Whether all expected checkpoints have arrived.
    #[must_use]
    pub fn has_all_checkpoints(&self) -> bool {
        self.ranks.values().all(|progress| !progress.is_checkpoint_pending)
    }

    /// Decides whether a run near its time limit should continue, start only short subtasks, or stop. Ranks may compute
    /// until `deadline`.
    #[must_use]
    pub fn advise_before_deadline(&self, now: Tick, deadline: Tick) -> WindDownAdvice {
        let left = deadline.saturating_sub(now);
        if !self.ranks.is_empty()
            && self.ranks.values().all(|progress| progress.has_no_useful_work_left(deadline))
        {
            WindDownAdvice::Stop
        } else if left == 0 {
            WindDownAdvice::SaveAndStop
        } else if self.checkpoint_interval.is_none_or(|checkpoint_interval| checkpoint_interval > left) {
            WindDownAdvice::Horizon(left)
        } else {
            WindDownAdvice::Continue
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Rank = Rank(0);
    const B: Rank = Rank(1);

    fn two_ranks() -> WindDownPlanner {
        let mut planner = WindDownPlanner::default();
        [A, B].into_iter().for_each(|rank| planner.on_launched(0, rank, None));
        planner
    }

    #[test]
    fn run_stops_after_last_checkpoint_before_deadline() {
        let mut planner = two_ranks();
        let reports = [(30, A, 1), (32, B, 1), (60, A, 2), (64, B, 2), (90, A, 3), (96, B, 3)];
        let stops = reports.into_iter().find(|(now, rank, count)| {
            planner.on_progress_report(*now, *rank, *count, (0, 1));
            planner.advise_before_deadline(*now, 115) == WindDownAdvice::Stop
        });
        assert_eq!(stops, Some((96, B, 3)));
    }

    #[test]
    fn rank_that_finishes_in_time_keeps_running() {
        let mut planner = WindDownPlanner::default();
        planner.on_launched(0, A, Some(1000));
        planner.on_progress_report(40, A, 1, (940, 1000));
        planner.on_progress_report(80, A, 2, (980, 1000));
        assert_eq!(
            [100, 99].map(|deadline| planner.advise_before_deadline(80, deadline)),
            [WindDownAdvice::Horizon(20), WindDownAdvice::Stop]
        );
    }

    #[test]
    fn subtasks_start_while_they_can_still_checkpoint() {
        let mut planner = two_ranks();
        assert_eq!(planner.advise_before_deadline(10, 100), WindDownAdvice::Horizon(90));
        planner.on_progress_report(20, A, 1, (0, 1));
        let advice = [80, 81, 100].map(|now| planner.advise_before_deadline(now, 100));
        assert_eq!(
            advice,
            [WindDownAdvice::Continue, WindDownAdvice::Horizon(19), WindDownAdvice::SaveAndStop]
        );
    }

    #[test]
    fn checkpoint_is_not_awaited_from_silent_rank() {
        let mut planner = two_ranks();
        planner.on_progress_report(5, A, 0, (1, 9));
        planner.on_checkpoint_requested();
        assert!(!planner.has_all_checkpoints());
        planner.on_progress_report(6, A, 1, (2, 9));
        assert!(planner.has_all_checkpoints());
    }
}
