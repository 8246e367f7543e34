//! The cost of a column of cells as the number of its effective levels, by the rules of a mask.

use super::cells::Value;
use super::weights::Weights;
use super::{Condition, DomainError};

#[derive(Debug)]
pub(super) struct Levels {
    condition: Option<Condition>,
    /// Levels with a value; with a condition, those that meet it.
    numbers: Weights,
    not_zero: Weights,
    has_gaps: bool,
    has_others: bool,
}

impl Levels {
    pub(super) fn new(nx: u32, ny: u32, condition: Option<Condition>) -> Result<Self, DomainError> {
        let numbers = Weights::of_grid(nx, ny)?;
        let not_zero = Weights::of_grid(nx, if condition.is_some() { 0 } else { ny })?;
        Ok(Self { condition, numbers, not_zero, has_gaps: false, has_others: false })
    }

    /// Counts one level of the column at index `at`.
    pub(super) fn put(&mut self, at: usize, value: Value) -> Result<(), DomainError> {
        let number = value.number();
        if value.is_missing() {
            self.has_gaps = true;
            return Ok(());
        }
        self.has_others |= number != 0.0 && number != 1.0;
        match self.condition {
            Some(condition) if !condition.holds(number) => return Ok(()),
            None if number != 0.0 => self.not_zero.try_count(at)?,
            _ => {}
        }
        self.numbers.try_count(at)
    }

    pub(super) fn finish(self) -> Weights {
        if self.condition.is_some() || self.has_gaps && self.has_others {
            self.numbers
        } else {
            self.not_zero
        }
    }
}
