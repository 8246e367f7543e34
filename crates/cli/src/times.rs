//! Formats times and sizes for listings. Dates are local in tables. JSON has each twice: `NAME` in RFC 3339, and
//! `NAME_ms` in ms since 1970.

use jiff::{SignedDuration, Timestamp, tz::TimeZone};

/// The time at which the scheduler was queried, and the local time zone.
#[derive(Clone, Debug)]
pub struct ListingTime {
    at: Timestamp,
    zone: TimeZone,
}

impl ListingTime {
    /// Returns the current time in the local time zone.
    #[must_use]
    pub fn now_local() -> Self {
        Self { at: Timestamp::now(), zone: crate::zone::local_zone() }
    }

    fn offset_by_ms(&self, ms: i64) -> Option<Timestamp> {
        let shifted = self.at.checked_add(SignedDuration::from_millis(ms)).ok()?;
        // Milliseconds would be more precise than the data.
        Timestamp::from_second(shifted.as_second()).ok()
    }

    /// The time `ms` ago.
    fn time_ago(&self, ms: Option<u64>) -> Option<Timestamp> {
        ms.and_then(|ms| self.offset_by_ms(i64::try_from(ms).ok()?.checked_neg()?))
    }

    fn time_ahead(&self, ms: Option<u64>) -> Option<Timestamp> {
        ms.and_then(|ms| self.offset_by_ms(i64::try_from(ms).ok()?))
    }

    /// Formats the clock time `ms` ago, without the date if it is today.
    #[must_use]
    pub fn format_clock_ago(&self, ms: Option<u64>) -> String {
        self.format_clock(self.time_ago(ms))
    }

    /// Formats the clock time `ms` from now.
    #[must_use]
    pub fn format_clock_ahead(&self, ms: Option<u64>) -> String {
        self.format_clock(self.time_ahead(ms))
    }

    /// The date `ms` ago, in ms since 1970.
    #[must_use]
    pub fn unix_ms_ago(&self, ms: Option<u64>) -> Option<u64> {
        self.time_ago(ms)?.as_millisecond().try_into().ok()
    }

    /// The date `ms` from now, in ms since 1970.
    #[must_use]
    pub fn unix_ms_ahead(&self, ms: Option<u64>) -> Option<u64> {
        self.time_ahead(ms)?.as_millisecond().try_into().ok()
    }

    fn format_clock(&self, at: Option<Timestamp>) -> String {
        let Some(at) = at else { return String::new() };
        let (at, now) =
            (at.to_zoned_datetime(self.zone.clone()), self.at.to_zoned_datetime(self.zone.clone()));
        let format = if at.date() == now.date() { "%H:%M:%S" } else { "%Y-%m-%dT%H:%M" };
        at.strftime(format).to_string()
    }

    /// Formats a Unix time as a clock time, without the date if it is today.
    #[must_use]
    pub fn format_clock_at(&self, unix_s: i64) -> String {
        self.format_clock(Timestamp::from_second(unix_s).ok())
    }

    #[must_use]
    pub fn format_date_time(&self) -> String {
        self.at.to_zoned_datetime(self.zone.clone()).strftime("%Y-%m-%d %H:%M:%S").to_string()
    }
}

/// Formats a date in ms since 1970 as RFC 3339, in UTC and whole seconds.
#[must_use]
pub fn format_rfc3339(unix_ms: Option<u64>) -> Option<String> {
    Some(Timestamp::from_second(i64::try_from(unix_ms? / 1000).ok()?).ok()?.to_string())
}

/// Formats a duration as squeue does; empty if there is none.
pub fn format_optional_clock(ms: Option<u64>) -> String {
    ms.map(dc_model::format::format_clock).unwrap_or_default()
}

/// Converts hundredths or thousandths to a decimal number.
pub fn fixed_point_to_f64(value: u32, denominator: u32) -> f64 {
    f64::from(value) / f64::from(denominator)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::format::format_short_memory;

    #[test]
    fn clock_times_are_local_and_dated_unless_today() {
        let zone = TimeZone::posix("CET-1").unwrap();
        let now = ListingTime { at: "2026-03-01T22:59:00.5Z".parse().unwrap(), zone };
        assert_eq!(now.format_clock_ahead(Some(0)), "23:59:00");
        assert_eq!(now.format_clock_ago(Some(3_600_000)), "22:59:00");
        assert_eq!(now.format_clock_ahead(Some(60_000)), "2026-03-02T00:00");
        assert_eq!(now.format_clock_ahead(None), "");
        assert_eq!(format_rfc3339(now.unix_ms_ahead(Some(1500))).unwrap(), "2026-03-01T22:59:02Z");
        assert_eq!(now.format_clock_ahead(Some(u64::MAX)), "", "the end of all days");
    }

    #[test]
    fn durations_and_memory_sizes_are_formatted() {
        let formatted = |s: u64| format_optional_clock(Some(s * 1000));
        assert_eq!(
            (formatted(5), formatted(61), formatted(3600)),
            ("0:05".into(), "1:01".into(), "1:00:00".into())
        );
        assert_eq!((formatted(90_061), format_optional_clock(None)), ("1-01:01:01".into(), String::new()));
        assert_eq!(
            (format_short_memory(0), format_short_memory(1 << 30), format_short_memory(1023 << 30)),
            ("0.0K".into(), "1.0G".into(), "1.0T".into())
        );
    }
}
