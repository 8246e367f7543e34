//! Decides when a checkpoint is due: after a fixed interval, or rarely enough that checkpoints cost about 5 % of the
//! run time or stay within a budget.

use std::time::Duration;

/// Without a fixed interval: the shortest time between two checkpoints.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Without a fixed interval: the time between checkpoints is at least this many times the last checkpoint's duration.
const COST_FACTOR: u32 = 20;

/// The fraction of the budget to plan with: the next checkpoint may take longer than the last.
const BUDGET_PLANNED: f64 = 0.75;

/// The longest interval that a budget causes, which limits the work lost in a failure.
const BUDGET_INTERVAL_MAX: Duration = Duration::from_secs(600);

/// Decides when a checkpoint is due, from durations alone; it has no clock.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Pace {
    fixed: Option<Duration>,
    /// When the last checkpoint ended, since the program's start.
    last: Duration,
    cost: Duration,
    /// Total time spent in checkpoints, and the percentage of the run time that it may reach.
    spent: Duration,
    budget: Option<f64>,
}

impl Pace {
    /// `fixed` is the user's interval; without one, `budget` applies.
    #[must_use]
    pub fn new(fixed: Option<Duration>, budget: Option<f64>) -> Self {
        let [last, cost, spent] = [Duration::ZERO; 3];
        Self { fixed, last, cost, spent, budget }
    }

    /// Whether a checkpoint is due at `now`.
    #[must_use]
    pub fn due(&self, now: Duration) -> bool {
        let since = now.saturating_sub(self.last);
        match self.fixed {
            Some(interval) => since >= interval,
            None => {
                since >= INTERVAL_MIN.max(self.cost.saturating_mul(COST_FACTOR))
                    && (since >= BUDGET_INTERVAL_MAX || self.affords_another(now))
            }
        }
    }

    fn affords_another(&self, now: Duration) -> bool {
        let percent = 100.0 * (self.spent + self.cost).div_duration_f64(now);
        self.budget.is_none_or(|budget| percent <= budget * BUDGET_PLANNED)
    }

    /// Records a checkpoint write from `started` to `now`, even a failed one: on a full disk the next step need not
    /// retry. `continues`: the write belongs to the previous checkpoint, so their durations add up.
    pub fn tried(&mut self, began: Duration, now: Duration, continues: bool) {
        let before = if continues { self.cost } else { Duration::ZERO };
        self.cost = before + now.saturating_sub(began);
        self.spent += now.saturating_sub(began);
        self.last = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_twentieth_of_the_time() {
        let mut pace = Pace::new(None, None);
        assert!(!pace.due(ms(999)));
        assert!(pace.due(ms(1000)));
        pace.tried(ms(1000), ms(1010), false);
        assert!(!pace.due(ms(2009)) && pace.due(ms(2010)), "a second at least");
        pace.tried(ms(2010), ms(2510), false);
        assert!(!pace.due(ms(12_509)) && pace.due(ms(12_510)), "20 times half a second");
        pace.tried(ms(2510), ms(2610), true);
        assert!(!pace.due(ms(14_609)) && pace.due(ms(14_610)), "both together");
    }

    #[test]
    fn a_budget_counts_all_checkpoints_and_the_next() {
        let mut pace = Pace::new(None, Some(1.0));
        assert!(!pace.due(ms(999)) && pace.due(ms(1000)));
        pace.tried(ms(1000), ms(1030), false);
        assert!(!pace.due(ms(7990)) && pace.due(ms(8010)));
        pace.tried(ms(8010), ms(8040), false);
        assert!(!pace.due(ms(11_990)) && pace.due(ms(12_010)));
        pace.tried(ms(20_000), ms(30_000), false);
        assert!(!pace.due(ms(629_999)) && pace.due(ms(630_000)), "ten minutes at most");
    }

    #[test]
    fn a_fixed_interval_is_obeyed() {
        let mut pace = Pace::new(Some(ms(50)), Some(1.0));
        assert!(!pace.due(ms(49)) && pace.due(ms(50)));
        pace.tried(ms(50), ms(5050), false);
        assert!(!pace.due(ms(5099)) && pace.due(ms(5100)));
        assert!(Pace::new(Some(ms(0)), None).due(ms(7)), "0: each time it is asked");
    }
}
