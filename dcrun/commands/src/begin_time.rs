//! Parses `--begin`, a job's earliest start time, in sbatch's formats and the user's time zone.

use dc_model::cluster::Waits;
use dc_model::syntax::timespec;
use jiff::civil::{DateTime, Time};
use jiff::{SignedDuration, Timestamp, ToSpan, Zoned};

/// Parses a `--begin` value into nanoseconds since 1970.
pub(crate) fn parse_begin_time(given: &str, now: &Zoned) -> Result<u64, String> {
    let form = || {
        format!(
            "--begin {}: wanted now+2h, 16:00, or 2026-12-24T20:00 (also with seconds)",
            given.escape_debug()
        )
    };
    let at = parse_zoned_begin_time(given, now).ok_or_else(form)?;
    u64::try_from(at.timestamp().as_nanosecond())
        .map(|ns| ns.min(Waits::RELATIVE_BEGIN_FLAG - 1))
        .map_err(|_| form())
}

/// Converts a begin time given as `now+…` into a delay, since this host's clock may be wrong. Other begin times are
/// returned unchanged.
pub(crate) fn relative_begin_to_delay(given: &str, at_ns: u64) -> u64 {
    if given.starts_with("now") { at_ns.saturating_sub(now_ns()) | Waits::RELATIVE_BEGIN_FLAG } else { at_ns }
}

fn now_ns() -> u64 {
    u64::try_from(Timestamp::now().as_nanosecond()).unwrap_or(0)
}

fn parse_zoned_begin_time(given: &str, now: &Zoned) -> Option<Zoned> {
    if let Some(rest) = given.strip_prefix("now") {
        return match rest.strip_prefix('+') {
            Some(span) => now.checked_add(SignedDuration::from_secs(parse_duration_seconds(span)?)).ok(),
            None if rest.is_empty() => Some(now.clone()),
            None => None,
        };
    }
    let zone = now.time_zone().clone();
    let clock = match given {
        "midnight" | "tomorrow" => Some(Time::midnight()),
        "noon" => Time::new(12, 0, 0, 0).ok(),
        _ => given.parse().ok().filter(|_| given.contains(':') && !given.contains(['-', 'T'])),
    };
    if let Some(clock) = clock {
        let today = now.date().to_datetime(clock).to_zoned(zone.clone()).ok()?;
        // As with at(1), a time of day that has passed means tomorrow.
        return if today >= *now {
            Some(today)
        } else {
            now.date().checked_add(1.day()).ok()?.to_datetime(clock).to_zoned(zone).ok()
        };
    }
    if let Ok(with_offset) = given.parse::<Timestamp>() {
        return Some(with_offset.to_zoned(zone));
    }
    let date: DateTime = given.parse().ok()?;
    date.to_zoned(zone).ok()
}

/// Parses a duration into seconds: a plain number, or a number with one of sbatch's or dc's units.
pub(super) fn parse_duration_seconds(span: &str) -> Option<i64> {
    let digits = span.bytes().take_while(u8::is_ascii_digit).count();
    let (number, unit) = span.split_at(digits);
    let number: i64 = number.parse().ok()?;
    let unit_s = match unit.strip_suffix('s').filter(|unit| unit.len() > 1).unwrap_or(unit) {
        "" | "second" => 1,
        "minute" => 60,
        "hour" => 3600,
        "day" => 86_400,
        "week" => 604_800,
        _ => {
            let time = timespec::parse(span).ok()??;
            return i64::try_from(time.ms / 1000).ok();
        }
    };
    number.checked_mul(unit_s)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn begin_times_parse_in_local_time_zone() {
        let now: Zoned = "2026-10-24T15:30:00[Europe/Berlin]".parse().unwrap();
        let read = |given: &str| {
            let ns = parse_begin_time(given, &now)?;
            let at = jiff::Timestamp::from_nanosecond(i128::from(ns)).unwrap();
            Ok::<_, String>(at.to_zoned(now.time_zone().clone()).strftime("%F %T").to_string())
        };
        for (given, wanted) in [
            ("now", "2026-10-24 15:30:00"),
            ("now+60", "2026-10-24 15:31:00"),
            ("now+1hour", "2026-10-24 16:30:00"),
            ("now+2days", "2026-10-26 14:30:00"),
            ("now+90m", "2026-10-24 17:00:00"),
            ("16:00", "2026-10-24 16:00:00"),
            ("08:15:30", "2026-10-25 08:15:30"),
            ("midnight", "2026-10-25 00:00:00"),
            ("noon", "2026-10-25 12:00:00"),
            ("2026-12-24T20:00", "2026-12-24 20:00:00"),
            ("2026-12-24T20:00-05:00", "2026-12-25 02:00:00"),
            ("2026-12-24", "2026-12-24 00:00:00"),
        ] {
            assert_eq!(read(given).as_deref(), Ok(wanted), "{given}");
        }
        for bad in
            ["", "now+", "now-1hour", "nowhere", "25:00", "soon", "now+1parsec", "2026-13-01", "-5", "12"]
        {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
