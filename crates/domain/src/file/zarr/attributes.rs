//! Gives NetCDF's types to the attributes of a Zarr store, which are JSON.

use crate::netcdf::{NetCdfAttribute, NetCdfType};
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Map, Value};

/// The attributes that have the type of their variable.
const TYPED_NAMES: [&str; 5] = ["_FillValue", "missing_value", "valid_min", "valid_max", "valid_range"];

/// Converts the texts, numbers and lists of numbers. `own_kind` is the type of their variable.
pub(super) fn convert(attributes: &Map<String, Value>, own_kind: NetCdfType) -> Vec<NetCdfAttribute> {
    attributes.iter().filter_map(|(name, value)| convert_one(name, value, own_kind)).collect()
}

fn convert_one(name: &str, value: &Value, own_kind: NetCdfType) -> Option<NetCdfAttribute> {
    let is_typed = TYPED_NAMES.contains(&name);
    let values = match value {
        Value::String(text) if !is_typed => return Some(NetCdfAttribute::from_text(name, text)),
        Value::Array(values) => values,
        _ => std::slice::from_ref(value),
    };
    let preferred = match is_typed {
        true => own_kind,
        false if values.iter().all(Value::is_i64) => NetCdfType::Int,
        false => NetCdfType::Double,
    };
    [preferred, NetCdfType::Double].into_iter().find_map(|kind| {
        let encoded: Vec<_> = values.iter().map(|value| encode_number(value, kind)).collect::<Option<_>>()?;
        Some(NetCdfAttribute { name: name.to_owned(), kind, bytes: encoded.concat() })
    })
}

/// The big-endian bytes of a number; `None` if it is none, or if a type of integers cannot hold it.
pub(super) fn encode_number(value: &Value, kind: NetCdfType) -> Option<Vec<u8>> {
    // A double would round these.
    match (kind, value.as_i64(), value.as_u64()) {
        (NetCdfType::Int64, Some(whole), _) => return Some(whole.to_be_bytes().to_vec()),
        (NetCdfType::UInt64, _, Some(whole)) => return Some(whole.to_be_bytes().to_vec()),
        _ => {}
    }
    let number = match value {
        Value::Bool(flag) => f64::from(*flag),
        Value::String(text) => match text.parse() {
            Ok(number) => number,
            // This is how xarray writes the `_FillValue` of floats in format 3.
            Err(_) => f64::from_le_bytes(BASE64_STANDARD.decode(text).ok()?.try_into().ok()?),
        },
        _ => value.as_f64()?,
    };
    let mut bytes = Vec::new();
    kind.encode_number(number, &mut bytes);
    let is_float = matches!(kind, NetCdfType::Float | NetCdfType::Double);
    if is_float || kind.decode_number(&bytes) == number { Some(bytes) } else { None }
}
