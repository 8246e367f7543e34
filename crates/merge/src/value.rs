//! Conversions of single values in a dtype: NumPy's type string, the nearest f64, and exact integer encoding.

use crate::Dtype;

/// NumPy's type string, such as `<f8`; a type of one byte has no byte order.
pub(crate) fn numpy_type_string(dtype: Dtype) -> String {
    format!("{}{dtype}", if dtype.bytes() == 1 { '|' } else { '<' })
}

/// The dtype of a NumPy type string; `None` for types that results never have (big-endian, complex, text …).
pub(crate) fn parse_numpy_type_string(text: &str) -> Option<Dtype> {
    Dtype::ALL.into_iter().find(|dtype| numpy_type_string(*dtype) == text)
}

/// The f64 nearest to a value; `bytes` is the encoded value, and missing bytes count as 0.
#[must_use]
pub fn to_f64(dtype: Dtype, bytes: &[u8]) -> f64 {
    let bits = u64::from_le_bytes(pad_to_eight_bytes(bytes));
    match dtype {
        Dtype::U1 | Dtype::U2 | Dtype::U4 | Dtype::U8 => bits as f64,
        Dtype::I1 => f64::from(bits as u8 as i8),
        Dtype::I2 => f64::from(bits as u16 as i16),
        Dtype::I4 => f64::from(bits as u32 as i32),
        Dtype::I8 => bits as i64 as f64,
        Dtype::F4 => f64::from(f32::from_bits(bits as u32)),
        Dtype::F8 => f64::from_bits(bits),
    }
}

/// Formats a value as text that parses back to the same value.
pub(crate) fn format_value(dtype: Dtype, bytes: &[u8]) -> String {
    let bits = u64::from_le_bytes(pad_to_eight_bytes(bytes));
    match dtype {
        Dtype::U8 => bits.to_string(),
        Dtype::I8 => (bits as i64).to_string(),
        // An f32 printed as f64 would have more digits than it needs.
        Dtype::F4 => format!("{:?}", f32::from_bits(bits as u32)),
        Dtype::F8 => format!("{:?}", f64::from_bits(bits)),
        _ => to_f64(dtype, bytes).to_string(),
    }
}

/// The bytes of one encoded value, padded with zeros to eight.
pub(crate) type PaddedValue = [u8; 8];

/// Encodes an integer as a value of `dtype`; `None` if that type cannot hold it exactly.
#[must_use]
pub(crate) fn encode_exact(dtype: Dtype, number: i128) -> Option<PaddedValue> {
    // Two's complement: the low bytes are the value's encoding in every width that holds it.
    let low = (number as u64).to_le_bytes();
    let bits = dtype.bytes() * 8;
    match dtype {
        Dtype::F4 => {
            let near = number as f32;
            (near.is_finite() && near as i128 == number).then(|| pad_to_eight_bytes(&near.to_le_bytes()))
        }
        Dtype::F8 => {
            let near = number as f64;
            (near as i128 == number).then(|| near.to_le_bytes())
        }
        Dtype::U1 | Dtype::U2 | Dtype::U4 | Dtype::U8 => {
            (0..1 << bits).contains(&number).then(|| pad_to_eight_bytes(&low[..dtype.bytes()]))
        }
        Dtype::I1 | Dtype::I2 | Dtype::I4 | Dtype::I8 => {
            let half = 1i128 << (bits - 1);
            (-half..half).contains(&number).then(|| pad_to_eight_bytes(&low[..dtype.bytes()]))
        }
    }
}

pub(crate) fn pad_to_eight_bytes(bytes: &[u8]) -> PaddedValue {
    let mut all = [0; 8];
    for (to, from) in all.iter_mut().zip(bytes) {
        *to = *from;
    }
    all
}

/// Whether the dtype can represent every integer from 0 to `last`.
pub(crate) fn can_represent_all_up_to(dtype: Dtype, last: i128) -> bool {
    let gapless_max = match dtype {
        Dtype::F4 => 1 << 24,
        Dtype::F8 => 1 << 53,
        _ => i128::MAX,
    };
    last <= gapless_max && encode_exact(dtype, last).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numpy_type_strings_round_trip() {
        assert_eq!(numpy_type_string(Dtype::U1), "|u1");
        assert_eq!(numpy_type_string(Dtype::F8), "<f8");
        for dtype in Dtype::ALL {
            assert_eq!(parse_numpy_type_string(&numpy_type_string(dtype)), Some(dtype));
        }
        for other in [">f8", "f8", "<c16", "|b1", "<u1", "=f8", ""] {
            assert_eq!(parse_numpy_type_string(other), None, "{other}");
        }
    }

    #[test]
    fn exact_integer_range_of_each_dtype() {
        assert!(can_represent_all_up_to(Dtype::U1, 255) && !can_represent_all_up_to(Dtype::U1, 256));
        assert!(can_represent_all_up_to(Dtype::F4, 1 << 24) && !can_represent_all_up_to(Dtype::F4, 1 << 25));
        assert!(can_represent_all_up_to(Dtype::F8, 1 << 53) && !can_represent_all_up_to(Dtype::F8, 1 << 60));
    }

    #[test]
    fn integers_fit_exactly_or_not_at_all() {
        for dtype in Dtype::ALL {
            for number in [0, 1, 127, -1, -128, 255, 256, 65_537, 1 << 24, (1 << 24) + 1, (1 << 53) + 1] {
                if let Some(bytes) = encode_exact(dtype, number) {
                    assert!(bytes[dtype.bytes()..].iter().all(|b| *b == 0));
                    assert_eq!(to_f64(dtype, &bytes), number as f64, "{number} as {dtype}");
                }
            }
        }
        assert_eq!(encode_exact(Dtype::U1, 256), None);
        assert_eq!(encode_exact(Dtype::U1, -1), None);
        assert_eq!(encode_exact(Dtype::I1, -128), Some([0x80, 0, 0, 0, 0, 0, 0, 0]));
        assert_eq!(encode_exact(Dtype::F4, 1 << 24), Some(pad_to_eight_bytes(&16_777_216f32.to_le_bytes())));
        assert_eq!(encode_exact(Dtype::F4, (1 << 24) + 1), None);
        assert_eq!(encode_exact(Dtype::F8, (1 << 53) + 1), None);
        assert_eq!(encode_exact(Dtype::I8, i128::from(i64::MAX)), Some(i64::MAX.to_le_bytes()));
        assert_eq!(encode_exact(Dtype::I8, i128::from(i64::MAX) + 1), None);
    }
}
