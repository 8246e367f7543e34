//! What the values of a NetCDF variable mean by the CF conventions: which are missing, and how packed ones are
//! scaled.

use super::cells::CellValue;
use crate::netcdf::{NetCdfAttribute, NetCdfHeader, NetCdfType, NetCdfVariable};
use crate::variable::find_variable;
use crate::{ArrayDataset, CellCondition, DomainError, DomainSelection};
use dc_model::syntax::escape::escaped;

const PACKING_ATTRIBUTES: [&str; 2] = ["scale_factor", "add_offset"];

#[derive(Debug)]
pub(super) struct CfConventions {
    /// The variable's type, or the unsigned one that it stands for.
    kind: NetCdfType,
    /// Stored values that mean a missing one, sorted.
    missing: Vec<f64>,
    /// The value of cells that NetCDF has never written, in a variable without a `_FillValue`.
    default_fill: Option<f64>,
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
        let mut missing = numbers("_FillValue");
        let default_fill = kind.default_fill_value().filter(|_| missing.is_empty()).map(|fill| fill as f64);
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
            default_fill,
            valid_range: (low.unwrap_or(f64::NEG_INFINITY), high.unwrap_or(f64::INFINITY)),
            scale: packing_parameter(variable, "scale_factor").unwrap_or(1.0),
            offset: packing_parameter(variable, "add_offset").unwrap_or(0.0),
        }
    }

    /// Leaves out NetCDF's default fill value if the values come from another format.
    pub(super) fn restrict_to_format_of(&mut self, data: &dyn ArrayDataset) {
        self.default_fill.take_if(|_| !data.has_default_fill_values());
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
        if stored.is_nan() || is_missing || Some(stored) == self.default_fill || stored < low || stored > high
        {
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

/// Refuses a packed variable whose valid range seems to be given in unpacked values, because it would be compared with the
/// packed ones.
///
/// # Errors
/// When the range has floats that the packed type can hold.
pub fn check_packed_limits(header: &NetCdfHeader, selection: &DomainSelection) -> Result<(), DomainError> {
    let Ok(variable) = find_variable(header, selection.variable.as_deref()) else { return Ok(()) };
    let is_float = |kind| matches!(kind, NetCdfType::Float | NetCdfType::Double);
    let is_packed =
        !is_float(variable.kind) && PACKING_ATTRIBUTES.iter().any(|name| variable.attribute(name).is_some());
    let mut limits =
        ["valid_range", "valid_min", "valid_max"].into_iter().filter_map(|name| variable.attribute(name));
    let is_limited = CfConventions::from_variable(variable).valid_range != (f64::NEG_INFINITY, f64::INFINITY);
    match limits.find(|limit| is_float(limit.kind)) {
        Some(limit) if is_packed && is_limited => Err(DomainError::PackedLimits {
            limit: limit.name.clone(),
            variable: escaped(&variable.name).to_string(),
        }),
        _ => Ok(()),
    }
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
