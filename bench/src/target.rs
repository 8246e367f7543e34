//! A figure's target, and whether this run met it. A miss is no error: machines and their load differ.

use serde_json::{Value, json};

/// Whether the limit is an upper or a lower one.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TargetBound {
    AtLeast,
    AtMost,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub struct BenchTarget {
    pub what: &'static str,
    pub bound: TargetBound,
    pub limit: f64,
}

impl BenchTarget {
    pub const fn at_least(what: &'static str, limit: f64) -> Self {
        Self { what, bound: TargetBound::AtLeast, limit }
    }

    pub const fn at_most(what: &'static str, limit: f64) -> Self {
        Self { what, bound: TargetBound::AtMost, limit }
    }

    /// Whether a value meets the target. A value that could not be measured (NaN) does not.
    pub fn is_met(&self, value: f64) -> bool {
        match self.bound {
            TargetBound::AtLeast => value >= self.limit,
            TargetBound::AtMost => value <= self.limit,
        }
    }

    /// Prints a value beside the target, with this many decimal places, and returns it for the JSON object.
    pub fn check_and_print(&self, value: f64, digits: usize) -> Value {
        let (words, key) = match self.bound {
            TargetBound::AtLeast => ("at least", "at_least"),
            TargetBound::AtMost => ("at most", "at_most"),
        };
        let met = self.is_met(value);
        let verdict = if met { "met" } else { "NOT MET in this run" };
        println!("  {}: {value:.digits$}, {words} {}: {verdict}", self.what, self.limit);
        json!({ "what": self.what, "seen": value, key: self.limit, "met": met })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn target_is_met_at_its_limit_but_not_by_nan() {
        let (least, most) = (BenchTarget::at_least("a", 0.8), BenchTarget::at_most("b", 0.8));
        assert!(least.is_met(0.8) && least.is_met(0.9) && !least.is_met(0.79));
        assert!(most.is_met(0.8) && most.is_met(0.7) && !most.is_met(0.81));
        assert!(!least.is_met(f64::NAN) && !most.is_met(f64::NAN));
        assert_eq!(
            most.check_and_print(1.0, 1),
            json!({ "what": "b", "seen": 1.0, "at_most": 0.8, "met": false })
        );
    }
}
