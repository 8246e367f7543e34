//! The value of cells that no result covers: NaN, or what `--fill` says.

use crate::{Dtype, value};
use std::str::FromStr;
use thiserror::Error;

/// Why a fill value cannot be used.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum FillValueError {
    /// The text is no number.
    #[error("the fill value '{}' is not a number", .0.escape_debug())]
    NotANumber(String),
    /// The number does not fit into the results' type.
    #[error("the fill value {text} is not a value of the results' type {dtype}")]
    NotOfType { text: String, dtype: Dtype },
    #[error("the results are of type {0}, which has no NaN for masked cells: give a value with --fill")]
    Needed(Dtype),
}

/// The value for grid cells without a result, as the user gave it with `--fill`. Its type is known only once the
/// results are.
#[derive(Clone, PartialEq, Debug)]
pub struct FillValue {
    text: String,
    number: FillNumber,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum FillNumber {
    Integer(i128),
    Float(f64),
}

impl FromStr for FillValue {
    type Err = FillValueError;

    fn from_str(text: &str) -> Result<Self, FillValueError> {
        let number = match (text.parse::<i128>(), text.parse::<f64>()) {
            (Ok(n), _) => FillNumber::Integer(n),
            (_, Ok(v)) => FillNumber::Float(v),
            _ => return Err(FillValueError::NotANumber(text.to_owned())),
        };
        Ok(Self { text: text.to_owned(), number })
    }
}

impl FillValue {
    /// Encodes the value in a dtype. Floats take the nearest value, integers must match exactly.
    pub fn encode(&self, dtype: Dtype) -> Result<Vec<u8>, FillValueError> {
        let real = match self.number {
            FillNumber::Integer(n) => n as f64,
            FillNumber::Float(v) => v,
        };
        let bytes = match (dtype, self.number) {
            (Dtype::F8, _) => Some(real.to_le_bytes().to_vec()),
            // A finite number that would round to infinity does not fit.
            (Dtype::F4, _) => {
                let single = real as f32;
                (single.is_finite() || !real.is_finite()).then(|| single.to_le_bytes().to_vec())
            }
            (_, FillNumber::Integer(n)) => value::encode_exact(dtype, n).map(|v| v[..dtype.bytes()].to_vec()),
            (_, FillNumber::Float(_)) => None,
        };
        bytes.ok_or_else(|| FillValueError::NotOfType { text: self.text.clone(), dtype })
    }
}

/// Encodes the value for grid cells that no result covers: `fill` if given, otherwise NaN.
///
/// # Errors
/// When the value does not fit, or there is none and the dtype has no NaN.
pub(crate) fn encode_fill_value(fill: Option<&FillValue>, dtype: Dtype) -> Result<Vec<u8>, FillValueError> {
    match (fill, dtype) {
        (Some(fill), _) => fill.encode(dtype),
        (None, Dtype::F4) => Ok(f32::NAN.to_le_bytes().to_vec()),
        (None, Dtype::F8) => Ok(f64::NAN.to_le_bytes().to_vec()),
        (None, _) => Err(FillValueError::Needed(dtype)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes(text: &str, dtype: Dtype) -> Result<Vec<u8>, FillValueError> {
        encode_fill_value(Some(&text.parse()?), dtype)
    }

    #[test]
    fn fill_value_is_encoded_in_result_type() {
        assert_eq!(bytes("-1", Dtype::I2), Ok(vec![0xff, 0xff]));
        assert_eq!(bytes("255", Dtype::U1), Ok(vec![0xff]));
        assert_eq!(bytes("-999", Dtype::F8), Ok((-999f64).to_le_bytes().to_vec()));
        assert_eq!(bytes("1e20", Dtype::F4), Ok(1e20f32.to_le_bytes().to_vec()));
        assert_eq!(bytes("inf", Dtype::F4), Ok(f32::INFINITY.to_le_bytes().to_vec()));
        assert!(f64::from_le_bytes(bytes("nan", Dtype::F8).unwrap().try_into().unwrap()).is_nan());
        assert_eq!(bytes("18446744073709551615", Dtype::U8), Ok(vec![0xff; 8]));
    }

    #[test]
    fn unrepresentable_fill_value_is_rejected() {
        for (text, dtype) in [
            ("256", Dtype::U1),
            ("-1", Dtype::U8),
            ("1.5", Dtype::I4),
            ("nan", Dtype::I4),
            ("1e300", Dtype::F4),
        ] {
            assert_eq!(bytes(text, dtype), Err(FillValueError::NotOfType { text: text.to_owned(), dtype }));
        }
        for text in ["", "x", "1 ", "0x10"] {
            assert_eq!(
                text.parse::<FillValue>(),
                Err(FillValueError::NotANumber(text.to_owned())),
                "{text:?}"
            );
        }
        assert_eq!(encode_fill_value(None, Dtype::U4), Err(FillValueError::Needed(Dtype::U4)));
        let line = FillValueError::NotANumber("\x1b[2J\n".to_owned()).to_string();
        assert!(!line.contains(|c: char| c.is_control()), "{line:?}");
    }

    #[test]
    fn float_fill_defaults_to_nan() {
        assert_eq!(encode_fill_value(None, Dtype::F8), Ok(f64::NAN.to_le_bytes().to_vec()));
        assert_eq!(encode_fill_value(None, Dtype::F4), Ok(f32::NAN.to_le_bytes().to_vec()));
    }
}
