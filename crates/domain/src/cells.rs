//! Collects a file's values cell by cell, in any order, and builds the domain from them.

use super::bits::Bits;
use super::levels::Levels;
use super::selection::Condition;
use super::weights::{Weights, zeros};
use super::{Domain, DomainError, Meaning, WEIGHT_MAX};

/// Numbers of at least this magnitude count as missing: files use fill values such as 1e20 and 9.97e36.
const FILL_MIN: f64 = 1e15;

/// One cell's value as read from a file.
#[derive(Clone, Copy, Debug)]
pub(super) enum Value {
    Integer(i128),
    Float(f64),
    /// Declared as missing by the file, such as land in ocean data.
    Missing,
}

#[derive(Debug)]
pub(super) enum Cells {
    /// Values other than 0 are effective.
    Mask(Bits),
    /// Numbers that are interpreted as a mask.
    Field(Field),
    /// Cells that meet a condition are effective.
    Chosen(Bits, Condition),
    Weights(Costs),
    /// Each cell is given once for each level.
    Levels(Levels),
}

/// Collects the cells' weights from the values of a file.
#[derive(Debug)]
pub(super) struct Costs {
    weights: Weights,
    /// Cells that fail this condition get the weight 0.
    condition: Option<Condition>,
    takes_fractions: bool,
    /// All values as floats; filled once a value cannot be used as a weight without scaling.
    amounts: Vec<f32>,
}

impl Costs {
    fn put(&mut self, at: usize, value: Value) -> Result<bool, DomainError> {
        let number = value.number();
        if self.condition.is_some_and(|condition| value.is_missing() || !condition.holds(number)) {
            return Ok(true);
        }
        let is_amount = matches!(value, Value::Float(_)) && !value.is_missing() && number > 0.0;
        match value.weight() {
            Some(0) => return Ok(true),
            Some(weight) if self.amounts.is_empty() => {
                return self.weights.try_set(at, weight).map(|()| true);
            }
            None if !(is_amount && self.takes_fractions) => return Ok(false),
            _ => {}
        }
        if self.amounts.is_empty() {
            self.amounts = zeros(self.weights.len() as u64)?;
            (0..).zip(&mut self.amounts).for_each(|(at, amount)| *amount = self.weights.get(at) as f32);
        }
        if let Some(amount) = self.amounts.get_mut(at) {
            *amount = (number as f32).max(f32::MIN_POSITIVE);
        }
        Ok(true)
    }
}

impl Cells {
    /// A collector for explicitly requested weights; fractions are scaled.
    pub(super) fn weights(nx: u32, ny: u32, condition: Option<Condition>) -> Result<Self, DomainError> {
        let weights = Weights::of_grid(nx, ny)?;
        Ok(Self::Weights(Costs { weights, condition, takes_fractions: true, amounts: Vec::new() }))
    }

    pub(super) fn whole_weights(nx: u32, ny: u32) -> Result<Self, DomainError> {
        let weights = Weights::of_grid(nx, ny)?;
        Ok(Self::Weights(Costs { weights, condition: None, takes_fractions: false, amounts: Vec::new() }))
    }

    /// A collector for a field in a format that declares missing values.
    pub(super) fn of_field(
        nx: u32,
        ny: u32,
        meaning: Meaning,
        condition: Option<Condition>,
    ) -> Result<Self, DomainError> {
        Ok(match (meaning, condition) {
            (Meaning::Weights, condition) => Self::weights(nx, ny, condition)?,
            (_, Some(condition)) => Self::Chosen(Bits::new(nx, ny)?, condition),
            (meaning, None) => Self::Field(Field::new(nx, ny, meaning == Meaning::AsFound)?),
        })
    }

    /// Stores the value of a cell in a grid of `nx` columns.
    pub(super) fn put(&mut self, nx: u32, x: u32, y: u32, value: Value) -> Result<(), DomainError> {
        match self {
            Self::Mask(bits) => {
                if value.number() != 0.0 {
                    bits.set(x, y);
                }
            }
            Self::Field(field) => field.put(x, y, value),
            Self::Chosen(bits, condition) => {
                if !value.is_missing() && condition.holds(value.number()) {
                    bits.set(x, y);
                }
            }
            Self::Weights(costs) => {
                if !costs.put(y as usize * nx as usize + x as usize, value)? {
                    return Err(DomainError::Weight {
                        x,
                        y,
                        found: value.to_string(),
                        remedy: value.remedy(),
                    });
                }
            }
            Self::Levels(levels) => levels.put(y as usize * nx as usize + x as usize, value)?,
        }
        Ok(())
    }

    pub(super) fn finish(self, nx: u32, ny: u32) -> Result<Domain, DomainError> {
        match self {
            Self::Mask(bits) | Self::Chosen(bits, _) => Domain::of_bits(nx, ny, bits),
            Self::Field(field) => Domain::of_bits(nx, ny, field.effective()?),
            Self::Weights(Costs { mut weights, amounts, .. }) => {
                weights.try_scale(&amounts)?;
                Domain::of_weights(nx, ny, weights)
            }
            Self::Levels(levels) => Domain::of_weights(nx, ny, levels.finish()),
        }
    }
}

/// Derives a mask from numbers, some of which may be missing, as for land in ocean data: then cells with a number are
/// effective. If none is missing, or all are 0 or 1, non-zero cells are effective.
#[derive(Debug)]
pub(super) struct Field {
    numbers: Bits,
    /// Cells with a number that is not 0.
    not_zero: Bits,
    has_gaps: bool,
    has_others: bool,
    has_positive: bool,
    has_negative: bool,
    /// Whether values of both signs, with none missing, are an error: with heights and depths it is unclear which cells
    /// are computed.
    needs_condition: bool,
}

impl Field {
    pub(super) fn new(nx: u32, ny: u32, needs_condition: bool) -> Result<Self, DomainError> {
        let (numbers, not_zero) = (Bits::new(nx, ny)?, Bits::new(nx, ny)?);
        Ok(Self {
            numbers,
            not_zero,
            has_gaps: false,
            has_others: false,
            has_positive: false,
            has_negative: false,
            needs_condition,
        })
    }

    fn put(&mut self, x: u32, y: u32, value: Value) {
        if value.is_missing() {
            self.has_gaps = true;
            return;
        }
        let value = value.number();
        self.numbers.set(x, y);
        if value != 0.0 {
            self.not_zero.set(x, y);
        }
        self.has_others |= value != 0.0 && value != 1.0;
        self.has_positive |= value > 0.0;
        self.has_negative |= value < 0.0;
    }

    fn effective(self) -> Result<Bits, DomainError> {
        if self.has_gaps && self.has_others {
            return Ok(self.numbers);
        }
        if self.needs_condition && self.has_positive && self.has_negative {
            return Err(DomainError::Signs);
        }
        Ok(self.not_zero)
    }
}

impl Value {
    /// Converts a number from a format that declares missing values; NaN and fill values become `Missing`.
    pub(super) fn of_field(number: f64) -> Self {
        let value = Self::Float(number);
        if value.is_missing() { Self::Missing } else { value }
    }

    pub(super) fn number(self) -> f64 {
        match self {
            Self::Integer(n) => n as f64,
            Self::Float(v) => v,
            Self::Missing => f64::NAN,
        }
    }

    pub(super) fn is_missing(self) -> bool {
        match self {
            Self::Integer(_) => false,
            Self::Float(v) => v.is_nan() || v.abs() >= FILL_MIN,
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

    fn remedy(self) -> &'static str {
        match self {
            Self::Float(_) if self.is_missing() => {
                ": mask:FILE takes all cells that have a number, and leaves those without out"
            }
            Self::Float(v) if v > 0.0 => {
                ": weights:FILE scales them, and a condition makes a mask, as in 'FILE:>0'"
            }
            Self::Float(_) => ": make a mask by a condition, as in 'FILE:>0'",
            Self::Integer(_) | Self::Missing => "",
        }
    }
}

impl std::fmt::Display for Value {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Integer(n) => n.fmt(f),
            Self::Float(v) => v.fmt(f),
            Self::Missing => f.write_str("missing"),
        }
    }
}
