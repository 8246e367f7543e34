//! Timers for the progress display and for `progress` events.

use crate::run::ui::console::Style;

const MS: u64 = 1_000_000;
const S: u64 = 1000 * MS;

/// A periodic timer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Beat {
    due_ns: u64,
    period_ns: u64,
    /// Whether the period grows with the time that has passed.
    grows: bool,
}

/// Upper limit of a growing period.
const PERIOD_NS_MAX: u64 = 3600 * S;

impl Beat {
    /// Whether the timer is due; if so, sets the next time.
    fn take(&mut self, now_ns: u64) -> bool {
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
pub struct Due {
    /// The progress bar or a progress line is due.
    pub display: bool,
    pub event: bool,
}

/// The timers of the display and of the events.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pulse {
    display: Option<Beat>,
    event: Option<Beat>,
}

impl Pulse {
    /// Creates the timers. The first tick is delayed, so short runs show no progress.
    #[must_use]
    pub fn new(style: Style, has_events: bool) -> Self {
        let display = match style {
            Style::None => None,
            Style::Bar => Some(Beat { due_ns: 400 * MS, period_ns: 200 * MS, grows: false }),
            Style::Lines => Some(Beat { due_ns: 10 * S, period_ns: 30 * S, grows: true }),
        };
        Self { display, event: has_events.then_some(Beat { due_ns: S, period_ns: 5 * S, grows: false }) }
    }

    /// The earlier deadline of the two timers.
    #[must_use]
    pub fn due_ns(&self) -> Option<u64> {
        [self.display, self.event].into_iter().flatten().map(|beat| beat.due_ns).min()
    }

    /// Stops both timers.
    pub fn stop(&mut self) {
        (self.display, self.event) = (None, None);
    }

    pub fn take(&mut self, now_ns: u64) -> Due {
        let take = |beat: &mut Option<Beat>| beat.as_mut().is_some_and(|beat| beat.take(now_ns));
        Due { display: take(&mut self.display), event: take(&mut self.event) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_after_ten_seconds_then_every_thirty() {
        let mut pulse = Pulse::new(Style::Lines, false);
        assert_eq!(pulse.due_ns(), Some(10 * S));
        assert!(!pulse.take(9 * S).display);
        assert!(pulse.take(10 * S).display);
        assert!(!pulse.take(39 * S).display);
        assert!(pulse.take(41 * S).display);
        assert_eq!(pulse.due_ns(), Some(71 * S));
    }

    #[test]
    fn lines_come_more_and_more_seldom() {
        let lines_in = |hours: u64| {
            let mut pulse = Pulse::new(Style::Lines, false);
            let dues = std::iter::from_fn(|| {
                let due_ns = pulse.due_ns()?;
                pulse.take(due_ns).display.then_some(due_ns)
            });
            dues.take_while(|due_ns| *due_ns < hours * 3600 * S).count()
        };
        assert_eq!((lines_in(1), lines_in(8), lines_in(24)), (19, 30, 46));
    }

    #[test]
    fn nothing_wakes_a_quiet_run() {
        assert_eq!(Pulse::new(Style::None, false).due_ns(), None);
        let mut pulse = Pulse::new(Style::None, true);
        assert_eq!(pulse.take(S), Due { display: false, event: true });
    }
}
