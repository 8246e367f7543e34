//! Weights, row-major: 2 bytes for each cell, or 4 if any weight needs that.

use super::DomainError;
use std::ops::Range;

/// The largest weight of a cell.
pub const WEIGHT_MAX: u32 = u32::MAX;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum WeightGrid {
    Narrow(Vec<u16>),
    Wide(Vec<u32>),
}

/// The weights of one row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RowWeights<'a> {
    /// No weight of the whole field is above 65535.
    Narrow(&'a [u16]),
    Wide(&'a [u32]),
}

impl WeightGrid {
    /// Creates a grid in which all weights are 0; an error when there is not enough memory.
    pub(super) fn zeroed(nx: u32, ny: u32) -> Result<Self, DomainError> {
        Ok(Self::Narrow(try_zeroed_vec(u64::from(nx) * u64::from(ny))?))
    }

    pub(super) fn get(&self, at: usize) -> u32 {
        self.slice(0..self.len()).get(at)
    }

    /// Adds 1 to a weight.
    pub(super) fn try_increment(&mut self, at: usize) -> Result<(), DomainError> {
        self.try_set(at, self.get(at).saturating_add(1))
    }

    /// Replaces the weights by non-negative `amounts`, scaled by a power of ten and rounded: the largest has at least
    /// four digits, and no positive amount becomes 0.
    pub(super) fn try_set_scaled(&mut self, amounts: &[f32]) -> Result<(), DomainError> {
        let most = f64::from(amounts.iter().copied().fold(0.0, f32::max));
        let mut scale = 1.0;
        while most > 0.0 && most * scale < 999.5 {
            scale *= 10.0;
        }
        while most * scale > f64::from(WEIGHT_MAX) {
            scale /= 10.0;
        }
        for (at, amount) in amounts.iter().enumerate().filter(|(_, amount)| **amount > 0.0) {
            self.try_set(at, ((f64::from(*amount) * scale).round() as u32).max(1))?;
        }
        Ok(())
    }

    /// Sets a weight; widens all of them if it does not fit.
    pub(super) fn try_set(&mut self, at: usize, weight: u32) -> Result<(), DomainError> {
        if let (Self::Narrow(all), Err(_)) = (&*self, u16::try_from(weight)) {
            let mut wide: Vec<u32> = Vec::new();
            let bytes = all.len() as u64 * 4;
            wide.try_reserve_exact(all.len()).map_err(|_| DomainError::OutOfMemory { bytes })?;
            wide.extend(all.iter().map(|w| u32::from(*w)));
            *self = Self::Wide(wide);
        }
        match self {
            Self::Narrow(all) => all.get_mut(at).into_iter().for_each(|cell| *cell = weight as u16),
            Self::Wide(all) => all.get_mut(at).into_iter().for_each(|cell| *cell = weight),
        }
        Ok(())
    }

    pub(super) fn len(&self) -> usize {
        match self {
            Self::Narrow(all) => all.len(),
            Self::Wide(all) => all.len(),
        }
    }

    /// The weights in `range`; empty if the range is out of bounds.
    pub(super) fn slice(&self, range: Range<usize>) -> RowWeights<'_> {
        match self {
            Self::Narrow(all) => RowWeights::Narrow(all.get(range).unwrap_or_default()),
            Self::Wide(all) => RowWeights::Wide(all.get(range).unwrap_or_default()),
        }
    }

    /// The number of weights above 0, and the sum of all.
    pub(super) fn totals(&self) -> Result<(u64, u64), DomainError> {
        let all = self.slice(0..self.len());
        let cost = match all {
            // Cannot overflow: that would take 2^48 weights.
            RowWeights::Narrow(all) => Some(all.iter().map(|w| u64::from(*w)).sum()),
            RowWeights::Wide(all) => all.iter().try_fold(0u64, |sum, w| sum.checked_add(u64::from(*w))),
        };
        Ok((all.count_nonzero(), cost.ok_or(DomainError::CostOverflow)?))
    }
}

/// Allocates `count` zeros; an error when there is not enough memory.
pub(super) fn try_zeroed_vec<T: Default + Clone>(count: u64) -> Result<Vec<T>, DomainError> {
    let none = DomainError::OutOfMemory { bytes: count.saturating_mul(size_of::<T>() as u64) };
    let count = usize::try_from(count).unwrap_or(usize::MAX);
    let mut all = Vec::new();
    all.try_reserve_exact(count).map_err(|_| none)?;
    all.resize(count, T::default());
    Ok(all)
}

impl RowWeights<'_> {
    /// A weight; 0 if out of bounds.
    pub(super) fn get(&self, at: usize) -> u32 {
        match self {
            Self::Narrow(all) => all.get(at).copied().map_or(0, u32::from),
            Self::Wide(all) => all.get(at).copied().unwrap_or(0),
        }
    }

    /// The number of weights above 0.
    pub(super) fn count_nonzero(&self) -> u64 {
        match self {
            Self::Narrow(all) => all.iter().map(|w| u64::from(*w != 0)).sum(),
            Self::Wide(all) => all.iter().map(|w| u64::from(*w != 0)).sum(),
        }
    }

    /// The position of the first weight that is (or is not) above 0.
    pub(super) fn position(&self, effective: bool) -> Option<usize> {
        match self {
            Self::Narrow(all) => all.iter().position(|w| (*w != 0) == effective),
            Self::Wide(all) => all.iter().position(|w| (*w != 0) == effective),
        }
    }

    /// The sum of the weights in `columns`.
    #[must_use]
    pub fn sum(&self, columns: Range<usize>) -> u64 {
        match self {
            Self::Narrow(all) => all.get(columns).unwrap_or_default().iter().map(|w| u64::from(*w)).sum(),
            Self::Wide(all) => all.get(columns).unwrap_or_default().iter().map(|w| u64::from(*w)).sum(),
        }
    }

    /// Adds each weight to the sum of its column.
    pub fn add_to_column_sums(&self, columns: &mut [u64]) {
        match self {
            Self::Narrow(all) => {
                columns.iter_mut().zip(*all).for_each(|(column, w)| *column += u64::from(*w));
            }
            Self::Wide(all) => columns.iter_mut().zip(*all).for_each(|(column, w)| *column += u64::from(*w)),
        }
    }
}
