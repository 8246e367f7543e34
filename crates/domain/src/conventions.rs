//! What the values of a NetCDF variable mean by the CF conventions: which are missing, and how packed ones are
//! scaled.

use super::cells::Value;
use crate::netcdf::{Attribute, Type, Variable};
use dc_model::shown::shown;

const PACKING: [&str; 2] = ["scale_factor", "add_offset"];

#[derive(Debug)]
pub(super) struct Conventions {
    /// The variable's type, or the unsigned one that it stands for.
    kind: Type,
    /// Stored values that mean a missing one, sorted.
    missing: Vec<f64>,
    /// The smallest and the largest valid stored value.
    valid: (f64, f64),
    scale: f64,
    offset: f64,
    /// Whether unpacked values have 32 bits, as numpy computes them.
    is_single: bool,
}

impl Conventions {
    pub(super) fn of(variable: &Variable) -> Self {
        // For formats without unsigned types.
        let is_unsigned = variable.attribute("_Unsigned").and_then(Attribute::text);
        let is_unsigned = is_unsigned.is_some_and(|text| text.eq_ignore_ascii_case("true"));
        let kind = if is_unsigned { variable.kind.unsigned() } else { variable.kind };
        let numbers = |name: &str| match variable.attribute(name) {
            Some(attribute) if attribute.kind != Type::Char => {
                let of = if attribute.kind == variable.kind { kind } else { attribute.kind };
                attribute
                    .bytes
                    .chunks_exact(of.bytes().into())
                    .map(|value| as_stored(kind, of.number(value)))
                    .collect()
            }
            _ => Vec::new(),
        };
        // Limits apply to stored values. netCDF4-python and GDAL ignore those that no stored value can be.
        let limits = |name: &str| Some(numbers(name)).filter(|all| all.iter().all(|n| holds(kind, *n)));
        let first = |name: &str| limits(name)?.first().copied();
        let fill = numbers("_FillValue");
        let mut missing: Vec<f64> = if fill.is_empty() {
            kind.default_fill().map(|fill| fill as f64).into_iter().collect()
        } else {
            fill
        };
        missing.extend(numbers("missing_value"));
        missing.sort_unstable_by(f64::total_cmp);
        missing.dedup();
        let range = limits("valid_range").filter(|range| range.len() == 2).unwrap_or_default();
        let low = range.first().copied().or_else(|| first("valid_min"));
        let high = range.get(1).copied().or_else(|| first("valid_max"));
        let packing = || PACKING.iter().filter_map(|name| variable.attribute(name));
        let is_narrow = kind == Type::Float || kind.bytes() < 4 && packing().next().is_some();
        Self {
            is_single: is_narrow && packing().all(|attribute| attribute.kind == Type::Float),
            kind,
            missing,
            valid: (low.unwrap_or(f64::NEG_INFINITY), high.unwrap_or(f64::INFINITY)),
            scale: unpacking(variable, "scale_factor").unwrap_or(1.0),
            offset: unpacking(variable, "add_offset").unwrap_or(0.0),
        }
    }

    /// Whether values have 32 bits.
    pub(super) fn is_single(&self) -> bool {
        self.is_single || self.kind == Type::Float && self.scale == 1.0 && self.offset == 0.0
    }

    /// Decodes one value from its bytes.
    pub(super) fn value(&self, bytes: &[u8]) -> Value {
        let stored = self.kind.number(bytes);
        let (low, high) = self.valid;
        let is_missing = match self.missing[..] {
            [] => false,
            [only] => stored == only,
            // Adding 0 turns -0 into 0.
            _ => self.missing.binary_search_by(|value| value.total_cmp(&(stored + 0.0))).is_ok(),
        };
        if stored.is_nan() || is_missing || stored < low || stored > high {
            return Value::Missing;
        }
        if self.is_single {
            return Value::of_field((stored as f32 * self.scale as f32 + self.offset as f32).into());
        }
        Value::of_field(stored * self.scale + self.offset)
    }
}

/// Returns a warning if a packed variable's valid range looks like unpacked values, which readers do not treat it as.
#[must_use]
pub fn doubt(variable: &Variable) -> Option<String> {
    let is_float = |kind| matches!(kind, Type::Float | Type::Double);
    let is_packed = !is_float(variable.kind) && PACKING.iter().any(|name| variable.attribute(name).is_some());
    let limits = ["valid_range", "valid_min", "valid_max"].into_iter();
    let limit =
        limits.filter_map(|name| variable.attribute(name)).find(|it| is_packed && is_float(it.kind))?;
    let what = match Conventions::of(variable).valid == (f64::NEG_INFINITY, f64::INFINITY) {
        true => "is ignored",
        false => "is compared with the packed values",
    };
    Some(format!(
        "{} of the packed variable {} has floats, and {what}, as by netCDF4-python; check the number of effective cells",
        limit.name,
        shown(&variable.name)
    ))
}

/// Whether a variable of this type can store the number.
fn holds(kind: Type, number: f64) -> bool {
    let count = 2f64.powi(8 * i32::from(kind.bytes()));
    let least = if kind.unsigned() == kind { 0.0 } else { -count / 2.0 };
    matches!(kind, Type::Float | Type::Double)
        || number.fract() == 0.0 && (least..least + count).contains(&number)
}

fn unpacking(variable: &Variable, name: &str) -> Option<f64> {
    let attribute = variable.attribute(name).filter(|attribute| attribute.kind != Type::Char)?;
    let first = attribute.bytes.get(..attribute.kind.bytes().into())?;
    Some(attribute.kind.number(first))
}

/// Rounds a number as a variable of this type stores it: a 64-bit fill value may belong to 32-bit values.
fn as_stored(kind: Type, number: f64) -> f64 {
    0.0 + if kind == Type::Float { f64::from(number as f32) } else { number }
}
