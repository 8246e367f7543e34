//! Value kinds for durations, sizes, counts and factors.

use super::{ValueKind, expect_string, invalid_value_error, toml_string, wrong_type_error};
use dc_model::syntax::size;
use std::path::Path;
use toml::de::DeValue;

/// Value kind of dc.toml: a duration, written as a whole number with `ms`, `s`, `m`, `h` or `d`. The value is in
/// milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct DurationKind {
    pub min_ms: u64,
    pub max_ms: u64,
}

const UNITS_MS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

fn format_duration_ms(ms: u64) -> String {
    let unit = UNITS_MS.iter().find(|(_, unit)| ms > 0 && ms.is_multiple_of(*unit));
    unit.map_or_else(|| "0s".to_owned(), |(name, unit)| format!("{}{name}", ms / unit))
}

impl ValueKind for DurationKind {
    type Value = u64;

    fn describe_accepted_values(&self) -> String {
        format!(
            "a time from \"{}\" to \"{}\"",
            format_duration_ms(self.min_ms),
            format_duration_ms(self.max_ms)
        )
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<u64, String> {
        let found = expect_string(self, value)?;
        let digits = found.bytes().take_while(u8::is_ascii_digit).count();
        let (number, unit) = found.split_at(digits);
        let unit = UNITS_MS.iter().find(|(name, _)| *name == unit);
        let number: Option<u64> = number.parse().ok();
        let ms = number.zip(unit).and_then(|(number, (_, unit))| number.checked_mul(*unit));
        ms.filter(|ms| (self.min_ms..=self.max_ms).contains(ms))
            .ok_or_else(|| invalid_value_error(self, found))
    }

    fn format(&self, ms: &u64) -> String {
        toml_string(&format_duration_ms(*ms))
    }

    fn suggested_unit(&self) -> &'static str {
        "s"
    }
}

/// Value kind of dc.toml: a size in bytes, as parsed by `dc_model::size`.
#[derive(Clone, Copy, Debug)]
pub struct ByteSizeKind {
    pub min_bytes: u64,
    pub max_bytes: u64,
}

impl ValueKind for ByteSizeKind {
    type Value = u64;

    fn describe_accepted_values(&self) -> String {
        format!(
            "an amount from \"{}\" to \"{}\"",
            size::format_size(self.min_bytes),
            size::format_size(self.max_bytes)
        )
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<u64, String> {
        let found = expect_string(self, value)?;
        let bytes = size::parse(found).ok();
        bytes
            .filter(|bytes| (self.min_bytes..=self.max_bytes).contains(bytes))
            .ok_or_else(|| invalid_value_error(self, found))
    }

    fn format(&self, bytes: &u64) -> String {
        toml_string(&size::format_size(*bytes))
    }

    fn suggested_unit(&self) -> &'static str {
        "M"
    }
}

/// Value kind of dc.toml: `all`, or a size in bytes.
#[derive(Clone, Copy, Debug)]
pub struct AllOrSizeKind(
    /// The bounds of an amount.
    pub ByteSizeKind,
);

impl ValueKind for AllOrSizeKind {
    type Value = Option<u64>;

    fn describe_accepted_values(&self) -> String {
        format!("\"all\" or {}", self.0.describe_accepted_values())
    }

    fn parse(&self, value: &DeValue<'_>, base: &Path) -> Result<Option<u64>, String> {
        match expect_string(self, value)? {
            "all" => Ok(None),
            found => self.0.parse(value, base).map(Some).map_err(|_| invalid_value_error(self, found)),
        }
    }

    fn format(&self, bytes: &Option<u64>) -> String {
        bytes.map_or_else(|| toml_string("all"), |bytes| self.0.format(&bytes))
    }

    fn suggested_unit(&self) -> &'static str {
        self.0.suggested_unit()
    }
}

#[derive(Clone, Copy, Debug)]
pub struct CountKind {
    pub min: u64,
    pub max: u64,
}

impl ValueKind for CountKind {
    type Value = u64;

    fn describe_accepted_values(&self) -> String {
        format!("a whole number from {} to {}", self.min, self.max)
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<u64, String> {
        let DeValue::Integer(number) = value else { return Err(wrong_type_error(self, value)) };
        let read = u64::from_str_radix(number.as_str(), number.radix()).ok();
        read.filter(|read| (self.min..=self.max).contains(read))
            .ok_or_else(|| invalid_value_error(self, &number.to_string()))
    }

    fn format(&self, value: &u64) -> String {
        value.to_string()
    }
}

/// Value kind of dc.toml: a node's speed factor from 0.001 to 1000, stored in thousandths; 0 (`auto`) means that it is
/// measured.
#[derive(Clone, Copy, Debug)]
pub struct SpeedFactorKind;

impl ValueKind for SpeedFactorKind {
    type Value = u32;

    fn describe_accepted_values(&self) -> String {
        "\"auto\" or a number from 0.001 to 1000".to_owned()
    }

    fn parse(&self, value: &DeValue<'_>, _: &Path) -> Result<u32, String> {
        let found = match value {
            DeValue::String(word) if word == "auto" => return Ok(0),
            DeValue::String(word) => return Err(invalid_value_error(self, word)),
            DeValue::Integer(number) => number.to_string(),
            DeValue::Float(number) => number.as_str().to_owned(),
            value => return Err(wrong_type_error(self, value)),
        };
        let permille = found.parse::<f64>().ok().map(|factor| (factor * 1000.0).round());
        let permille = permille.filter(|permille| (1.0..=1_000_000.0).contains(permille));
        permille.map(|permille| permille as u32).ok_or_else(|| invalid_value_error(self, &found))
    }

    fn format(&self, permille: &u32) -> String {
        match permille {
            0 => toml_string("auto"),
            permille => {
                let digits = format!("{}.{:03}", permille / 1000, permille % 1000);
                digits.trim_end_matches('0').trim_end_matches('.').to_owned()
            }
        }
    }
}
