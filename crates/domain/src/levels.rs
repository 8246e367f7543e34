//! The cost of a column of cells as the number of its effective levels, by the rules of a mask.

use super::cells::CellValue;
use super::weights::WeightGrid;
use super::{CellCondition, DomainError};

#[derive(Debug)]
pub(super) struct LevelCounter {
    condition: Option<CellCondition>,
    /// For each column of cells, the number of levels that have a value; with a condition, of those that meet it.
    present: WeightGrid,
    not_zero: WeightGrid,
    has_missing: bool,
    has_non_binary: bool,
}

impl LevelCounter {
    pub(super) fn new(nx: u32, ny: u32, condition: Option<CellCondition>) -> Result<Self, DomainError> {
        let present = WeightGrid::zeroed(nx, ny)?;
        let not_zero = WeightGrid::zeroed(nx, if condition.is_some() { 0 } else { ny })?;
        Ok(Self { condition, present, not_zero, has_missing: false, has_non_binary: false })
    }

    /// Counts one level of the column at index `at`.
    pub(super) fn put(&mut self, at: usize, value: CellValue) -> Result<(), DomainError> {
        let number = value.as_f64();
        if value.is_missing() {
            self.has_missing = true;
            return Ok(());
        }
        self.has_non_binary |= number != 0.0 && number != 1.0;
        match self.condition {
            Some(condition) if !condition.matches(number) => return Ok(()),
            None if number != 0.0 => self.not_zero.try_increment(at)?,
            _ => {}
        }
        self.present.try_increment(at)
    }

    /// Like [`LevelCounter::finish`], for measurements: 0 is a value, such as no rain, unless all are 0 or 1.
    pub(super) fn finish_with_zeros(self) -> WeightGrid {
        if self.has_non_binary { self.present } else { self.finish() }
    }

    pub(super) fn finish(self) -> WeightGrid {
        if self.condition.is_some() || self.has_missing && self.has_non_binary {
            self.present
        } else {
            self.not_zero
        }
    }
}
