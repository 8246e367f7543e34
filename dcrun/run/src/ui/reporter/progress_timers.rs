//! Timers for the progress display and for `progress` events.

use crate::console::ProgressDisplay;

const NS_PER_MS: u64 = 1_000_000;
const NS_PER_S: u64 = 1000 * NS_PER_MS;

/// A periodic timer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct PeriodicTimer {
    due_ns: u64,
    period_ns: u64,
    /// Whether the period grows with the time that has passed.
    grows: bool,
}

/// The longest period to which the timer for progress lines grows.
const PERIOD_NS_MAX: u64 = 3600 * NS_PER_S;

impl PeriodicTimer {
    /// Whether the timer is due; if so, sets the next time.
    fn take_tick(&mut self, now_ns: u64) -> bool {
        let is_due = now_ns >= self.due_ns;
        if is_due {
            let grown_ns = if self.grows { (now_ns / 4).min(PERIOD_NS_MAX) } else { 0 };
            self.due_ns = now_ns + self.period_ns.max(grown_ns);
        }
        is_due
    }
}

/// Which progress outputs are due.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ProgressDue {
    /// The progress bar or a progress line is due.
    pub display: bool,
    pub event: bool,
}

/// The timers for the progress display and for `progress` JSON events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ProgressTimers {
    display: Option<PeriodicTimer>,
    event: Option<PeriodicTimer>,
}

impl ProgressTimers {
    /// Creates the timers. The first tick is delayed, so short runs show no progress.
    #[must_use]
    pub(crate) fn new(style: ProgressDisplay, has_events: bool) -> Self {
        let display = match style {
            ProgressDisplay::None => None,
            ProgressDisplay::Bar => {
                Some(PeriodicTimer { due_ns: 400 * NS_PER_MS, period_ns: 200 * NS_PER_MS, grows: false })
            }
            ProgressDisplay::Lines => {
                Some(PeriodicTimer { due_ns: 10 * NS_PER_S, period_ns: 30 * NS_PER_S, grows: true })
            }
        };
        let event = if has_events {
            Some(PeriodicTimer { due_ns: NS_PER_S, period_ns: 5 * NS_PER_S, grows: false })
        } else {
            None
        };
        Self { display, event }
    }

    /// The earlier deadline of the two timers.
    #[must_use]
    pub(crate) fn due_ns(&self) -> Option<u64> {
        [self.display, self.event].into_iter().flatten().map(|beat| beat.due_ns).min()
    }

    /// Stops both timers.
    pub(crate) fn stop(&mut self) {
        (self.display, self.event) = (None, None);
    }

    pub(crate) fn take_due(&mut self, now_ns: u64) -> ProgressDue {
        let take =
            |beat: &mut Option<PeriodicTimer>| beat.as_mut().is_some_and(|beat| beat.take_tick(now_ns));
        ProgressDue { display: take(&mut self.display), event: take(&mut self.event) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_line_after_10_s_then_every_30_s() {
        let mut pulse = ProgressTimers::new(ProgressDisplay::Lines, false);
        assert_eq!(pulse.due_ns(), Some(10 * NS_PER_S));
        assert!(!pulse.take_due(9 * NS_PER_S).display);
        assert!(pulse.take_due(10 * NS_PER_S).display);
        assert!(!pulse.take_due(39 * NS_PER_S).display);
        assert!(pulse.take_due(41 * NS_PER_S).display);
        assert_eq!(pulse.due_ns(), Some(71 * NS_PER_S));
    }

    #[test]
    fn progress_line_interval_grows() {
        let lines_in = |hours: u64| {
            let mut pulse = ProgressTimers::new(ProgressDisplay::Lines, false);
            let dues = std::iter::from_fn(|| {
                let due_ns = pulse.due_ns()?;
                pulse.take_due(due_ns).display.then_some(due_ns)
            });
            dues.take_while(|due_ns| *due_ns < hours * 3600 * NS_PER_S).count()
        };
        assert_eq!((lines_in(1), lines_in(8), lines_in(24)), (19, 30, 46));
    }

    #[test]
    fn quiet_run_has_no_timer() {
        assert_eq!(ProgressTimers::new(ProgressDisplay::None, false).due_ns(), None);
        let mut pulse = ProgressTimers::new(ProgressDisplay::None, true);
        assert_eq!(pulse.take_due(NS_PER_S), ProgressDue { display: false, event: true });
    }
}
