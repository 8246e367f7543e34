//! Collects a file's values cell by cell, in any order, and builds the domain from them.

use super::bits::BitMask;
use super::levels::LevelCounter;
use super::selection::CellCondition;
use super::weights::{WeightGrid, try_zeroed_vec};
use super::{CellInterpretation, Domain, DomainError, WEIGHT_MAX};

/// One cell's value as read from a file.
#[derive(Clone, Copy, Debug)]
pub(super) enum CellValue {
    Integer(i128),
    Float(f64),
    /// Declared as missing by the file, such as land in ocean data.
    Missing,
}

#[derive(Debug)]
pub(super) enum CellCollector {
    /// Values other than 0 are effective.
    Mask(BitMask),
    /// Numbers that are interpreted as a mask.
    Field(FieldMaskCollector),
    /// Cells that meet a condition are effective.
    Conditional(BitMask, CellCondition),
    Weights(WeightCollector),
    /// Each cell is given once for each level.
    Levels(LevelCounter),
}

/// Collects the cells' weights from the values of a file.
#[derive(Debug)]
pub(super) struct WeightCollector {
    weights: WeightGrid,
    /// Cells that fail this condition get the weight 0.
    condition: Option<CellCondition>,
    allows_fractions: bool,
    /// All values as floats; filled once a value cannot be used as a weight without scaling.
    fractional_values: Vec<f32>,
}

impl WeightCollector {
    fn put(&mut self, at: usize, value: CellValue) -> Result<bool, DomainError> {
        let number = value.as_f64();
        if self.condition.is_some_and(|condition| value.is_missing() || !condition.matches(number)) {
            return Ok(true);
        }
        // Heights below sea level that meet a condition count as depths.
        let (value, number) = match value {
            CellValue::Integer(it) if self.condition.is_some() => {
                (CellValue::Integer(it.abs()), number.abs())
            }
            CellValue::Float(it) if self.condition.is_some() => (CellValue::Float(it.abs()), number.abs()),
            _ => (value, number),
        };
        let is_amount = matches!(value, CellValue::Float(_)) && number > 0.0 && number <= f32::MAX.into();
        match value.weight() {
            Some(0) => return Ok(true),
            Some(weight) if self.fractional_values.is_empty() => {
                return self.weights.try_set(at, weight).map(|()| true);
            }
            None if !(is_amount && self.allows_fractions) => return Ok(false),
            _ => {}
        }
        if self.fractional_values.is_empty() {
            self.fractional_values = try_zeroed_vec(self.weights.len() as u64)?;
            (0..)
                .zip(&mut self.fractional_values)
                .for_each(|(at, amount)| *amount = self.weights.get(at) as f32);
        }
        if let Some(amount) = self.fractional_values.get_mut(at) {
            *amount = (number as f32).max(f32::MIN_POSITIVE);
        }
        Ok(true)
    }
}

impl CellCollector {
    /// Creates a collector for cell weights that the user has requested explicitly; fractional values are scaled.
    pub(super) fn weights(nx: u32, ny: u32, condition: Option<CellCondition>) -> Result<Self, DomainError> {
        let weights = WeightGrid::zeroed(nx, ny)?;
        Ok(Self::Weights(WeightCollector {
            weights,
            condition,
            allows_fractions: true,
            fractional_values: Vec::new(),
        }))
    }

    pub(super) fn whole_weights(nx: u32, ny: u32) -> Result<Self, DomainError> {
        let weights = WeightGrid::zeroed(nx, ny)?;
        Ok(Self::Weights(WeightCollector {
            weights,
            condition: None,
            allows_fractions: false,
            fractional_values: Vec::new(),
        }))
    }

    /// A collector for a field in a format that declares missing values.
    pub(super) fn for_field(
        nx: u32,
        ny: u32,
        meaning: CellInterpretation,
        condition: Option<CellCondition>,
    ) -> Result<Self, DomainError> {
        Ok(match (meaning, condition) {
            (CellInterpretation::Weights, condition) => Self::weights(nx, ny, condition)?,
            (_, Some(condition)) => Self::Conditional(BitMask::new(nx, ny)?, condition),
            (meaning, None) => {
                Self::Field(FieldMaskCollector::new(nx, ny, meaning == CellInterpretation::Auto)?)
            }
        })
    }

    /// Stores the value of a cell in a grid of `nx` columns.
    pub(super) fn put(&mut self, nx: u32, x: u32, y: u32, value: CellValue) -> Result<(), DomainError> {
        match self {
            Self::Mask(bits) => {
                if value.as_f64() != 0.0 {
                    bits.set(x, y);
                }
            }
            Self::Field(field) => field.put(x, y, value),
            Self::Conditional(bits, condition) => {
                if !value.is_missing() && condition.matches(value.as_f64()) {
                    bits.set(x, y);
                }
            }
            Self::Weights(costs) => {
                if !costs.put(y as usize * nx as usize + x as usize, value)? {
                    return Err(DomainError::InvalidWeight {
                        x,
                        y,
                        found: value.to_string(),
                        remedy: value.invalid_weight_advice(),
                    });
                }
            }
            Self::Levels(levels) => levels.put(y as usize * nx as usize + x as usize, value)?,
        }
        Ok(())
    }

    pub(super) fn finish(self, nx: u32, ny: u32) -> Result<Domain, DomainError> {
        match self {
            Self::Mask(bits) | Self::Conditional(bits, _) => Domain::from_bit_mask(nx, ny, bits),
            Self::Field(field) => field.into_domain(nx, ny),
            Self::Weights(WeightCollector { mut weights, fractional_values, .. }) => {
                weights.try_set_scaled(&fractional_values)?;
                Domain::from_weight_grid(nx, ny, weights)
            }
            Self::Levels(levels) => Domain::from_weight_grid(nx, ny, levels.finish()),
        }
    }
}

/// Derives a mask from numbers, some of which may be missing, as for land in ocean data: then cells with a number are
/// effective. If none is missing, or all are 0 or 1, non-zero cells are effective.
#[derive(Debug)]
pub(super) struct FieldMaskCollector {
    present: BitMask,
    /// Cells with a number that is not 0.
    not_zero: BitMask,
    has_missing: bool,
    has_non_binary: bool,
    has_positive: bool,
    has_negative: bool,
    /// Whether values of both signs, with none missing, are an error: with heights and depths it is unclear which cells
    /// are computed.
    needs_condition: bool,
}

impl FieldMaskCollector {
    pub(super) fn new(nx: u32, ny: u32, needs_condition: bool) -> Result<Self, DomainError> {
        let (present, not_zero) = (BitMask::new(nx, ny)?, BitMask::new(nx, ny)?);
        Ok(Self {
            present,
            not_zero,
            has_missing: false,
            has_non_binary: false,
            has_positive: false,
            has_negative: false,
            needs_condition,
        })
    }

    fn put(&mut self, x: u32, y: u32, value: CellValue) {
        if value.is_missing() {
            self.has_missing = true;
            return;
        }
        let value = value.as_f64();
        self.present.set(x, y);
        if value != 0.0 {
            self.not_zero.set(x, y);
        }
        self.has_non_binary |= value != 0.0 && value != 1.0;
        self.has_positive |= value > 0.0;
        self.has_negative |= value < 0.0;
    }

    fn into_domain(self, nx: u32, ny: u32) -> Result<Domain, DomainError> {
        if self.has_missing && self.has_non_binary {
            return Domain::from_bit_mask(nx, ny, self.present);
        }
        if self.needs_condition && self.has_positive && self.has_negative {
            return Err(DomainError::MixedSigns);
        }
        let mut domain = Domain::from_bit_mask(nx, ny, self.not_zero)?;
        let has_zeros = domain.effective_cells() < domain.full_block().area();
        domain.has_ineffective_zeros = self.needs_condition && self.has_non_binary && has_zeros;
        Ok(domain)
    }
}

impl CellValue {
    /// Converts a number from a format that declares missing values; NaN becomes `Missing`.
    pub(super) fn from_field_number(number: f64) -> Self {
        let value = Self::Float(number);
        if value.is_missing() { Self::Missing } else { value }
    }

    pub(super) fn as_f64(self) -> f64 {
        match self {
            Self::Integer(n) => n as f64,
            Self::Float(v) => v,
            Self::Missing => f64::NAN,
        }
    }

    pub(super) fn is_missing(self) -> bool {
        match self {
            Self::Integer(_) => false,
            Self::Float(v) => v.is_nan(),
            Self::Missing => true,
        }
    }

    /// The value as a weight; a float must be a whole number.
    fn weight(self) -> Option<u32> {
        match self {
            Self::Integer(n) => u32::try_from(n).ok(),
            Self::Float(v) => {
                let whole = (0.0..=f64::from(WEIGHT_MAX)).contains(&v) && v.fract() == 0.0;
                whole.then_some(v as u32)
            }
            Self::Missing => Some(0),
        }
    }

    fn invalid_weight_advice(self) -> &'static str {
        match self {
            Self::Float(_) if self.is_missing() => {
                ": mask:FILE takes all cells that have a number, and leaves those without out"
            }
            Self::Float(v) if v > 0.0 && v <= f32::MAX.into() => {
                ": weights:FILE scales them, and a condition makes a mask, as in 'FILE:>0'"
            }
            Self::Float(_) => ": make a mask by a condition, as in 'FILE:>0'",
            Self::Integer(_) | Self::Missing => "",
        }
    }
}

impl std::fmt::Display for CellValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Integer(n) => n.fmt(f),
            Self::Float(v) => v.fmt(f),
            Self::Missing => f.write_str("missing"),
        }
    }
}
