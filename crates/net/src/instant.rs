//! Calendar times as the files contain them: UTC, RFC 3339, whole seconds. Only the expiry of keys and
//! tokens, which must last over years and restarts, uses the calendar; timeouts never do.

use jiff::SignedDuration;
use jiff::civil::DateTime;
use std::fmt;

/// The Unix epoch as a civil time. Not a jiff timestamp, because those end a day before the year 9999 does.
const UNIX_EPOCH_CIVIL: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
/// The end of the year 9999, the last with four digits.
const END_OF_YEAR_9999_S: u64 = 253_402_300_799;

/// Seconds since 1970-01-01T00:00:00Z, leap seconds not counted.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct UnixSeconds(pub u64);

impl UnixSeconds {
    /// The current time of the system's clock.
    #[must_use]
    pub fn now() -> Self {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        Self(since.map_or(0, |since| since.as_secs()))
    }

    /// Adds seconds; limited to the end of the year 9999.
    #[must_use]
    pub fn plus_seconds(self, seconds: u64) -> Self {
        Self(self.0.saturating_add(seconds).min(END_OF_YEAR_9999_S))
    }

    /// Parses a time of exactly the form `2027-01-31T12:00:00Z`; the date must exist and not be before 1970.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let time: DateTime = text.strip_suffix('Z')?.parse().ok()?;
        let at = Self(time.duration_since(UNIX_EPOCH_CIVIL).as_secs().try_into().ok()?);
        (at.to_string() == text).then_some(at)
    }
}

impl fmt::Display for UnixSeconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}Z",
            UNIX_EPOCH_CIVIL.saturating_add(SignedDuration::from_secs(self.0.min(END_OF_YEAR_9999_S) as i64))
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip_and_invalid_dates_are_rejected() {
        let known = [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (1_709_251_199, "2024-02-29T23:59:59Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
            (END_OF_YEAR_9999_S, "9999-12-31T23:59:59Z"),
        ];
        for (seconds, text) in known {
            assert_eq!(UnixSeconds(seconds).to_string(), text);
            assert_eq!(UnixSeconds::parse(text), Some(UnixSeconds(seconds)));
        }
        for day in 0..60_000 {
            let at = UnixSeconds(day * 86_400 + 3_661);
            assert_eq!(UnixSeconds::parse(&at.to_string()), Some(at));
        }
        for bad in [
            "2023-02-29T00:00:00Z",
            "2023-00-01T00:00:00Z",
            "2023-13-01T00:00:00Z",
            "2023-01-00T00:00:00Z",
            "2023-01-01T24:00:00Z",
            "2023-01-01T00:00:60Z",
            "1969-12-31T23:59:59Z",
            "2023-01-01T00:00:00z",
            "2023-01-01 00:00:00Z",
            "+023-01-01T00:00:00Z",
            "2023-01-01",
            "",
        ] {
            assert_eq!(UnixSeconds::parse(bad), None, "{bad}");
        }
        assert_eq!(UnixSeconds(u64::MAX).plus_seconds(1).to_string(), "9999-12-31T23:59:59Z");
    }
}
