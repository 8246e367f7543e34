//! How long work takes: at most, and as predicted.

use dc_model::Tick;

/// A job's predicted duration and time limit in ns, where known.
#[derive(Clone, Copy, Default, Debug)]
pub struct DurationEstimate {
    pub predicted_ns: Option<u64>,
    pub limit_ns: Option<u64>,
}

impl DurationEstimate {
    pub fn expected_ns(self) -> Option<u64> {
        shorter(self.predicted_ns, self.limit_ns)
    }

    /// The expected end of work that has yet to start; `Tick::MAX` if unknown.
    pub fn end_if_started_at(self, start: Tick) -> Tick {
        match self.expected_ns() {
            Some(ns) => start.saturating_add(ns),
            None => Tick::MAX,
        }
    }

    pub fn by(self, basis: EndBasis) -> Self {
        match basis {
            EndBasis::Limits => Self { predicted_ns: None, ..self },
            EndBasis::Predictions => self,
        }
    }

    /// The expected end of work that is running; `Tick::MAX` if unknown. Work that has outlasted its
    /// prediction is expected to do so by as much again.
    pub fn expected_end(self, started_at: Tick, now: Tick) -> Tick {
        let extended = |ns: u64| ns.saturating_add(2 * now.saturating_sub(started_at).saturating_sub(ns));
        let length = Self { predicted_ns: self.predicted_ns.map(extended), ..self }.expected_ns();
        match length {
            Some(ns) => started_at.saturating_add(ns).max(now + 1),
            None => Tick::MAX,
        }
    }
}

/// The shorter of two durations, of which either may be unknown.
pub fn shorter(first_ns: Option<u64>, second_ns: Option<u64>) -> Option<u64> {
    match (first_ns, second_ns) {
        (Some(first), Some(second)) => Some(first.min(second)),
        _ => first_ns.or(second_ns),
    }
}

/// What the ends of jobs are taken from.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum EndBasis {
    /// Time limits alone, for decisions and promises.
    #[default]
    Limits,
    /// Predictions within the limits, for advice.
    Predictions,
}
