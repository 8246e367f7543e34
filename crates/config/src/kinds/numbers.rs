//! Value kinds for durations, sizes, counts and factors.

use super::{Kind, not, other_type, text, written};
use dc_model::size;
use std::path::Path;
use toml::de::DeValue;

/// A duration: a whole number with `ms`, `s`, `m`, `h` or `d`. The value is in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Time {
    pub min_ms: u64,
    pub max_ms: u64,
}

const UNITS_MS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)];

fn time_text(ms: u64) -> String {
    let unit = UNITS_MS.iter().find(|(_, unit)| ms > 0 && ms.is_multiple_of(*unit));
    unit.map_or_else(|| "0s".to_owned(), |(name, unit)| format!("{}{name}", ms / unit))
}

impl Kind for Time {
    type Value = u64;

    fn says(&self) -> String {
        format!("a time from \"{}\" to \"{}\"", time_text(self.min_ms), time_text(self.max_ms))
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<u64, String> {
        let found = text(self, value)?;
        let digits = found.bytes().take_while(u8::is_ascii_digit).count();
        let (number, unit) = found.split_at(digits);
        let unit = UNITS_MS.iter().find(|(name, _)| *name == unit);
        let number: Option<u64> = number.parse().ok();
        let ms = number.zip(unit).and_then(|(number, (_, unit))| number.checked_mul(*unit));
        ms.filter(|ms| (self.min_ms..=self.max_ms).contains(ms)).ok_or_else(|| not(self, found))
    }

    fn show(&self, ms: &u64) -> String {
        written(&time_text(*ms))
    }

    fn unit(&self) -> &'static str {
        "s"
    }
}

/// An amount in bytes, as parsed by `dc_model::size`.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub min_bytes: u64,
    pub max_bytes: u64,
}

impl Kind for Size {
    type Value = u64;

    fn says(&self) -> String {
        format!("an amount from \"{}\" to \"{}\"", size::shown(self.min_bytes), size::shown(self.max_bytes))
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<u64, String> {
        let found = text(self, value)?;
        let bytes = size::parse(found).ok();
        bytes
            .filter(|bytes| (self.min_bytes..=self.max_bytes).contains(bytes))
            .ok_or_else(|| not(self, found))
    }

    fn show(&self, bytes: &u64) -> String {
        written(&size::shown(*bytes))
    }

    fn unit(&self) -> &'static str {
        "M"
    }
}

/// All of a resource, or an amount in bytes.
#[derive(Clone, Copy, Debug)]
pub struct AllOrSize(
    /// The bounds of an amount.
    pub Size,
);

impl Kind for AllOrSize {
    type Value = Option<u64>;

    fn says(&self) -> String {
        format!("\"all\" or {}", self.0.says())
    }

    fn read(&self, value: &DeValue<'_>, base: &Path) -> Result<Option<u64>, String> {
        match text(self, value)? {
            "all" => Ok(None),
            found => self.0.read(value, base).map(Some).map_err(|_| not(self, found)),
        }
    }

    fn show(&self, bytes: &Option<u64>) -> String {
        bytes.map_or_else(|| written("all"), |bytes| self.0.show(&bytes))
    }

    fn unit(&self) -> &'static str {
        self.0.unit()
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Count {
    pub min: u64,
    pub max: u64,
}

impl Kind for Count {
    type Value = u64;

    fn says(&self) -> String {
        format!("a whole number from {} to {}", self.min, self.max)
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<u64, String> {
        let DeValue::Integer(number) = value else { return Err(other_type(self, value)) };
        let read = u64::from_str_radix(number.as_str(), number.radix()).ok();
        read.filter(|read| (self.min..=self.max).contains(read)).ok_or_else(|| not(self, &number.to_string()))
    }

    fn show(&self, value: &u64) -> String {
        value.to_string()
    }
}

/// A speed factor in thousandths, from 0.001 to 1000; 0 means that it is measured.
#[derive(Clone, Copy, Debug)]
pub struct Factor;

impl Kind for Factor {
    type Value = u32;

    fn says(&self) -> String {
        "\"auto\" or a number from 0.001 to 1000".to_owned()
    }

    fn read(&self, value: &DeValue<'_>, _: &Path) -> Result<u32, String> {
        let found = match value {
            DeValue::String(word) if word == "auto" => return Ok(0),
            DeValue::String(word) => return Err(not(self, word)),
            DeValue::Integer(number) => number.to_string(),
            DeValue::Float(number) => number.as_str().to_owned(),
            value => return Err(other_type(self, value)),
        };
        let permille = found.parse::<f64>().ok().map(|factor| (factor * 1000.0).round());
        let permille = permille.filter(|permille| (1.0..=1_000_000.0).contains(permille));
        permille.map(|permille| permille as u32).ok_or_else(|| not(self, &found))
    }

    fn show(&self, permille: &u32) -> String {
        match permille {
            0 => written("auto"),
            permille => {
                let digits = format!("{}.{:03}", permille / 1000, permille % 1000);
                digits.trim_end_matches('0').trim_end_matches('.').to_owned()
            }
        }
    }
}
