//! What the values of a NetCDF variable mean by the CF conventions: which are missing, and how packed ones are
//! scaled.

use super::cells::CellValue;
use crate::netcdf::{NetCdfAttribute, NetCdfType, NetCdfVariable};
use crate::{CellCondition, DomainSelection};
use dc_model::syntax::escape::escaped;

const PACKING_ATTRIBUTES: [&str; 2] = ["scale_factor", "add_offset"];

#[derive(Debug)]
pub(super) struct CfConventions {
    /// The variable's type, or the unsigned one that it stands for.
    kind: NetCdfType,
    /// Stored values that mean a missing one, sorted.
    missing: Vec<f64>,
    /// The smallest and the largest valid stored value.
    valid_range: (f64, f64),
    scale: f64,
    offset: f64,
    /// Whether unpacked values have 32 bits, as numpy computes them.
    is_single_precision: bool,
}

impl CfConventions {
    pub(super) fn from_variable(variable: &NetCdfVariable) -> Self {
        // For formats without unsigned types.
        let is_unsigned = variable.attribute("_Unsigned").and_then(NetCdfAttribute::text);
        let is_unsigned = is_unsigned.is_some_and(|text| text.eq_ignore_ascii_case("true"));
        let kind = if is_unsigned { variable.kind.unsigned() } else { variable.kind };
        let numbers = |name: &str| match variable.attribute(name) {
            Some(attribute) if attribute.kind != NetCdfType::Char => {
                let of = if attribute.kind == variable.kind { kind } else { attribute.kind };
                attribute
                    .bytes
                    .chunks_exact(of.bytes().into())
                    .map(|value| round_to_stored_type(kind, of.decode_number(value)))
                    .collect()
            }
            _ => Vec::new(),
        };
        // Limits apply to stored values. netCDF4-python and GDAL ignore those that no stored value can be.
        let limits =
            |name: &str| Some(numbers(name)).filter(|all| all.iter().all(|n| can_represent(kind, *n)));
        let first = |name: &str| limits(name)?.first().copied();
        let fill = numbers("_FillValue");
        let mut missing: Vec<f64> = if fill.is_empty() {
            kind.default_fill_value().map(|fill| fill as f64).into_iter().collect()
        } else {
            fill
        };
        missing.extend(numbers("missing_value"));
        missing.sort_unstable_by(f64::total_cmp);
        missing.dedup();
        let range = limits("valid_range").filter(|range| range.len() == 2).unwrap_or_default();
        let low = range.first().copied().or_else(|| first("valid_min"));
        let high = range.get(1).copied().or_else(|| first("valid_max"));
        let packing = || PACKING_ATTRIBUTES.iter().filter_map(|name| variable.attribute(name));
        let is_narrow = kind == NetCdfType::Float || kind.bytes() < 4 && packing().next().is_some();
        Self {
            is_single_precision: is_narrow && packing().all(|attribute| attribute.kind == NetCdfType::Float),
            kind,
            missing,
            valid_range: (low.unwrap_or(f64::NEG_INFINITY), high.unwrap_or(f64::INFINITY)),
            scale: packing_parameter(variable, "scale_factor").unwrap_or(1.0),
            offset: packing_parameter(variable, "add_offset").unwrap_or(0.0),
        }
    }

    /// The selection's condition, with its limit as precise as the values.
    pub(super) fn condition(&self, selection: &DomainSelection) -> Option<CellCondition> {
        let condition = selection.condition?;
        Some(if self.is_single_precision() { condition.in_single_precision() } else { condition })
    }

    /// Whether values have 32 bits.
    fn is_single_precision(&self) -> bool {
        self.is_single_precision || self.kind == NetCdfType::Float && self.scale == 1.0 && self.offset == 0.0
    }

    /// Decodes one value from its bytes.
    pub(super) fn decode_value(&self, bytes: &[u8]) -> CellValue {
        let stored = self.kind.decode_number(bytes);
        let (low, high) = self.valid_range;
        let is_missing = match self.missing[..] {
            [] => false,
            [only] => stored == only,
            // Adding 0 turns -0 into 0.
            _ => self.missing.binary_search_by(|value| value.total_cmp(&(stored + 0.0))).is_ok(),
        };
        if stored.is_nan() || is_missing || stored < low || stored > high {
            return CellValue::Missing;
        }
        if self.is_single_precision {
            return CellValue::from_field_number(
                (stored as f32 * self.scale as f32 + self.offset as f32).into(),
            );
        }
        CellValue::from_field_number(stored * self.scale + self.offset)
    }
}

/// Returns a warning if a packed NetCDF variable's valid range seems to be given in unpacked values, because readers do
/// not interpret it that way.
#[must_use]
pub fn packed_limits_warning(variable: &NetCdfVariable) -> Option<String> {
    let is_float = |kind| matches!(kind, NetCdfType::Float | NetCdfType::Double);
    let is_packed =
        !is_float(variable.kind) && PACKING_ATTRIBUTES.iter().any(|name| variable.attribute(name).is_some());
    let limits = ["valid_range", "valid_min", "valid_max"].into_iter();
    let limit =
        limits.filter_map(|name| variable.attribute(name)).find(|it| is_packed && is_float(it.kind))?;
    let what = match CfConventions::from_variable(variable).valid_range == (f64::NEG_INFINITY, f64::INFINITY)
    {
        true => "is ignored",
        false => "is compared with the packed values",
    };
    Some(format!(
        "{} of the packed variable {} has floats, and {what}, as by netCDF4-python; check the number of effective cells",
        limit.name,
        escaped(&variable.name)
    ))
}

/// Whether a NetCDF variable of type `kind` can store `number`.
fn can_represent(kind: NetCdfType, number: f64) -> bool {
    let count = 2f64.powi(8 * i32::from(kind.bytes()));
    let least = if kind.unsigned() == kind { 0.0 } else { -count / 2.0 };
    matches!(kind, NetCdfType::Float | NetCdfType::Double)
        || number.fract() == 0.0 && (least..least + count).contains(&number)
}

fn packing_parameter(variable: &NetCdfVariable, name: &str) -> Option<f64> {
    let attribute = variable.attribute(name).filter(|attribute| attribute.kind != NetCdfType::Char)?;
    let first = attribute.bytes.get(..attribute.kind.bytes().into())?;
    Some(attribute.kind.decode_number(first))
}

/// Rounds a number as a variable of this type stores it: a 64-bit fill value may belong to 32-bit values.
fn round_to_stored_type(kind: NetCdfType, number: f64) -> f64 {
    0.0 + if kind == NetCdfType::Float { f64::from(number as f32) } else { number }
}
