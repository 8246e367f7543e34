//! Parses amounts of memory: Slurm's numbers with K, M, G or T, or megabytes without a unit.

/// Why a text is not a valid amount of memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MemorySizeError {
    #[error("wanted a whole number of megabytes, or one with K, M, G or T")]
    Syntax,
    /// More bytes than a u64 holds.
    #[error("the amount of memory is too large")]
    Overflow,
}

/// Parses an amount of memory into bytes: `4G`, `512M`, `512` (megabytes, as in Slurm). A unit may be followed by `B`
/// or `iB`; all are powers of 1024.
pub fn parse(text: &str) -> Result<u64, MemorySizeError> {
    parse_with_default_unit(text, 20)
}

/// Parses a number of bytes: like [`parse`], except that a number without a unit means bytes.
pub fn parse_bytes(text: &str) -> Result<u64, MemorySizeError> {
    parse_with_default_unit(text, 0)
}

fn parse_with_default_unit(text: &str, shift_without_unit: u32) -> Result<u64, MemorySizeError> {
    let digits = text.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = text.split_at(digits);
    let shift = match unit.to_ascii_lowercase().as_str() {
        "" => shift_without_unit,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        _ => return Err(MemorySizeError::Syntax),
    };
    if number.is_empty() {
        return Err(MemorySizeError::Syntax);
    }
    let number: u64 = number.parse().map_err(|_| MemorySizeError::Overflow)?;
    number.checked_mul(1 << shift).ok_or(MemorySizeError::Overflow)
}

/// Formats an amount so that people and [`parse`] can read it: in the largest unit in which it is a whole
/// number, or else in megabytes, rounded up.
#[must_use]
pub fn format_size(bytes: u64) -> String {
    let whole = [(40, "T"), (30, "G"), (20, "M"), (10, "K")];
    match whole.into_iter().find(|(shift, _)| bytes > 0 && bytes.is_multiple_of(1 << shift)) {
        Some((shift, unit)) => format!("{}{unit}", bytes >> shift),
        None => format!("{}M", bytes.div_ceil(1 << 20)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_bytes_defaults_to_bytes() {
        assert_eq!(["0", "512", "64M"].map(parse_bytes), [Ok(0), Ok(512), Ok(64 << 20)]);
        assert_eq!(parse_bytes("-1"), Err(MemorySizeError::Syntax));
    }

    #[test]
    fn slurm_size_units_are_parsed() {
        for (text, bytes) in [
            ("0", 0),
            ("512", 512 << 20),
            ("1K", 1 << 10),
            ("2m", 2 << 20),
            ("4G", 4 << 30),
            ("1TiB", 1 << 40),
        ] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
        for bad in ["", "G", "-1", "1.5G", "1P", "4 G", "1GG", "+1"] {
            assert_eq!(parse(bad), Err(MemorySizeError::Syntax), "{bad}");
        }
        for bad in ["99999999999999999999", "18446744073709551615", "16777216T"] {
            assert_eq!(parse(bad), Err(MemorySizeError::Overflow), "{bad}");
        }
    }

    #[test]
    fn formatted_sizes_parse_back() {
        for (bytes, text) in [(0, "0M"), (1, "1M"), (1 << 30, "1G"), (3 << 20, "3M"), (1025 << 10, "1025K")] {
            assert_eq!(format_size(bytes), text);
            assert!(parse(text).unwrap() >= bytes);
        }
    }
}
