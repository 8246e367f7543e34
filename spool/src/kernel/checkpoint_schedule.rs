//! Decides when a checkpoint is due: after a fixed interval, or rarely enough that checkpoints cost about 5 % of the
//! run time or stay within a budget.

use std::time::Duration;

/// The shortest time between two checkpoints, unless the user chose a fixed interval.
const CHECKPOINT_INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The minimum time between checkpoints as a multiple of the last checkpoint's duration, unless the user chose a fixed
/// interval.
const INTERVAL_PER_WRITE_TIME: u32 = 20;

/// The fraction of the checkpoint time budget to plan with; below 1 because the next checkpoint may take longer than
/// the last.
const BUDGET_PLANNED_FRACTION: f64 = 0.75;

/// The longest time for which the checkpoint time budget may postpone a checkpoint; it limits the work lost in a
/// failure.
const BUDGET_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// Decides when a checkpoint is due, from durations alone; it has no clock.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct CheckpointSchedule {
    fixed_interval: Option<Duration>,
    /// When the last checkpoint ended, since the program's start.
    last_end: Duration,
    last_duration: Duration,
    /// Total time spent in checkpoints, and the percentage of the run time that it may reach.
    spent: Duration,
    budget: Option<f64>,
}

impl CheckpointSchedule {
    /// Creates a checkpoint schedule with the user's `fixed_interval`. Without one, `budget` applies: the percentage of
    /// the run time that checkpoints may take.
    #[must_use]
    pub fn new(fixed_interval: Option<Duration>, budget: Option<f64>) -> Self {
        let [last_end, last_duration, spent] = [Duration::ZERO; 3];
        Self { fixed_interval, last_end, last_duration, spent, budget }
    }

    /// Whether a checkpoint is due at `now`.
    #[must_use]
    pub fn is_due(&self, now: Duration) -> bool {
        let since = now.saturating_sub(self.last_end);
        match self.fixed_interval {
            Some(interval) => since >= interval,
            None => {
                since
                    >= CHECKPOINT_INTERVAL_MIN.max(self.last_duration.saturating_mul(INTERVAL_PER_WRITE_TIME))
                    && (since >= BUDGET_INTERVAL_MAX || self.budget_allows_another(now))
            }
        }
    }

    fn budget_allows_another(&self, now: Duration) -> bool {
        let percent = 100.0 * (self.spent + self.last_duration).div_duration_f64(now);
        self.budget.is_none_or(|budget| percent <= budget * BUDGET_PLANNED_FRACTION)
    }

    /// Records a checkpoint write from `started` to `now`, even a failed one: on a full disk the next step need not
    /// retry. `continues`: the write belongs to the previous checkpoint, so their durations add up.
    pub fn record_write(&mut self, started: Duration, now: Duration, continues: bool) {
        let before = if continues { self.last_duration } else { Duration::ZERO };
        self.last_duration = before + now.saturating_sub(started);
        self.spent += now.saturating_sub(started);
        self.last_end = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn checkpoints_take_a_twentieth_of_the_time_by_default() {
        let mut pace = CheckpointSchedule::new(None, None);
        assert!(!pace.is_due(ms(999)));
        assert!(pace.is_due(ms(1000)));
        pace.record_write(ms(1000), ms(1010), false);
        assert!(!pace.is_due(ms(2009)) && pace.is_due(ms(2010)), "a second at least");
        pace.record_write(ms(2010), ms(2510), false);
        assert!(!pace.is_due(ms(12_509)) && pace.is_due(ms(12_510)), "20 times half a second");
        pace.record_write(ms(2510), ms(2610), true);
        assert!(!pace.is_due(ms(14_609)) && pace.is_due(ms(14_610)), "both together");
    }

    #[test]
    fn a_budget_counts_all_checkpoints_and_the_next() {
        let mut pace = CheckpointSchedule::new(None, Some(1.0));
        assert!(!pace.is_due(ms(999)) && pace.is_due(ms(1000)));
        pace.record_write(ms(1000), ms(1030), false);
        assert!(!pace.is_due(ms(7990)) && pace.is_due(ms(8010)));
        pace.record_write(ms(8010), ms(8040), false);
        assert!(!pace.is_due(ms(11_990)) && pace.is_due(ms(12_010)));
        pace.record_write(ms(20_000), ms(30_000), false);
        assert!(!pace.is_due(ms(629_999)) && pace.is_due(ms(630_000)), "ten minutes at most");
    }

    #[test]
    fn a_fixed_interval_is_obeyed() {
        let mut pace = CheckpointSchedule::new(Some(ms(50)), Some(1.0));
        assert!(!pace.is_due(ms(49)) && pace.is_due(ms(50)));
        pace.record_write(ms(50), ms(5050), false);
        assert!(!pace.is_due(ms(5099)) && pace.is_due(ms(5100)));
        assert!(CheckpointSchedule::new(Some(ms(0)), None).is_due(ms(7)), "0: each time it is asked");
    }
}
