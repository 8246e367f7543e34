//! Parses `--begin`, a job's earliest start time, in sbatch's formats and the user's time zone.

use dc_model::cluster::Waits;
use dc_model::syntax::timespec;
use jiff::civil::{DateTime, Time};
use jiff::{SignedDuration, Timestamp, ZonedDateTime};

/// Parses a `--begin` value into nanoseconds since 1970.
pub(crate) fn parse_begin_time(given: &str, now: &ZonedDateTime) -> Result<u64, String> {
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
    if given.to_ascii_lowercase().starts_with("now") {
        at_ns.saturating_sub(now_ns()) | Waits::RELATIVE_BEGIN_FLAG
    } else {
        at_ns
    }
}

fn now_ns() -> u64 {
    u64::try_from(Timestamp::now().as_nanosecond()).unwrap_or(0)
}

fn parse_zoned_begin_time(given: &str, now: &ZonedDateTime) -> Option<ZonedDateTime> {
    let lowercase = given.to_ascii_lowercase();
    if let Some(rest) = lowercase.replace(' ', "").strip_prefix("now") {
        let seconds = match rest.split_at_checked(1) {
            Some(("+", span)) => parse_duration_seconds(span)?,
            Some(("-", span)) => -parse_duration_seconds(span)?,
            _ if rest.is_empty() => 0,
            _ => return None,
        };
        return now.checked_add(SignedDuration::from_secs(seconds)).ok();
    }
    let zone = now.time_zone().clone();
    if let Some(seconds) = lowercase.strip_prefix("uts") {
        return Some(Timestamp::from_second(seconds.parse().ok()?).ok()?.to_zoned_datetime(zone));
    }
    let today = now.date();
    let tomorrow = today.tomorrow().ok()?;
    for (word, date) in [("today", today), ("tomorrow", tomorrow)] {
        let Some(rest) = lowercase.strip_prefix(word).or(lowercase.strip_suffix(word)) else { continue };
        let clock = match rest.trim_matches([' ', '-']) {
            "" => Time::midnight(),
            clock => parse_time_of_day(clock).or_else(|| parse_time_of_day(clock.strip_prefix('t')?))?,
        };
        return date.to_datetime(clock).to_zoned_datetime(zone).ok();
    }
    if let Some(clock) = parse_time_of_day(&lowercase) {
        let at = today.to_datetime(clock).to_zoned_datetime(zone.clone()).ok()?;
        // As with at(1), a time of day that has passed means tomorrow.
        return if at >= *now { Some(at) } else { tomorrow.to_datetime(clock).to_zoned_datetime(zone).ok() };
    }
    if let Ok(with_offset) = given.parse::<Timestamp>() {
        return Some(with_offset.to_zoned_datetime(zone));
    }
    if let Ok(date) = given.parse::<DateTime>() {
        return date.to_zoned_datetime(zone).ok();
    }
    // A date without a year that has passed means next year.
    let mut date: DateTime = slurm_date_as_iso(given, now.year()).parse().ok()?;
    if date < now.datetime() {
        date = slurm_date_as_iso(given, now.year() + 1).parse().ok()?;
    }
    date.to_zoned_datetime(zone).ok()
}

/// Parses `HH:MM[:SS]`, with or without `am` or `pm`, and the names that Slurm has for some hours.
fn parse_time_of_day(lowercase: &str) -> Option<Time> {
    let named_hours = [("midnight", 0), ("elevenses", 11), ("noon", 12), ("fika", 15), ("teatime", 16)];
    if let Some((_, hour)) = named_hours.into_iter().find(|(name, _)| *name == lowercase) {
        return Time::new(hour, 0, 0, 0).ok();
    }
    let (digits, added_hours) = match (lowercase.strip_suffix("am"), lowercase.strip_suffix("pm")) {
        (Some(digits), _) => (digits.trim_end(), Some(0)),
        (_, Some(digits)) => (digits.trim_end(), Some(12)),
        _ => (lowercase, None),
    };
    if digits.contains(['-', 't']) {
        return None;
    }
    let (hour, rest) = digits.split_once(':')?;
    let clock: Time = format!("{hour:0>2}:{rest}").parse().ok()?;
    match added_hours {
        None => Some(clock),
        Some(_) if clock.hour() > 12 => None,
        Some(added_hours) => clock.with().hour(clock.hour() % 12 + added_hours).build().ok(),
    }
}

/// Rewrites Slurm's `MMDD[YY]`, `MM/DD[/YY]`, `MM.DD[.YY]` and `DATE-HH:MM` as `YYYY-MM-DDTHH:MM`. The result is not
/// checked.
#[must_use]
pub fn slurm_date_as_iso(given: &str, default_year: i16) -> String {
    let (day, clock) = match given.rsplit_once('-') {
        Some((day, clock)) if clock.contains(':') && !clock.contains('T') => (day, clock),
        _ => (given, "00:00"),
    };
    let digits = day.replace(['/', '.'], "");
    let is_number = digits.bytes().all(|byte| byte.is_ascii_digit());
    match digits.len() {
        4 if is_number => format!("{default_year}-{}-{}T{clock}", &digits[..2], &digits[2..]),
        6 if is_number => format!("20{}-{}-{}T{clock}", &digits[4..], &digits[..2], &digits[2..4]),
        _ => format!("{day}T{clock}"),
    }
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
        let now: ZonedDateTime = "2026-10-24T15:30:00[Europe/Berlin]".parse().unwrap();
        let read = |given: &str| {
            let ns = parse_begin_time(given, &now)?;
            let at = jiff::Timestamp::from_nanosecond(i128::from(ns)).unwrap();
            Ok::<_, String>(at.to_zoned_datetime(now.time_zone().clone()).strftime("%F %T").to_string())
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
            ("today", "2026-10-24 00:00:00"),
            ("tomorrow", "2026-10-25 00:00:00"),
            ("tomorrowT10:00", "2026-10-25 10:00:00"),
            ("tomorrow 18:00", "2026-10-25 18:00:00"),
            ("noon tomorrow", "2026-10-25 12:00:00"),
            ("NOW+1 HOUR", "2026-10-24 16:30:00"),
            ("now-60", "2026-10-24 15:29:00"),
            ("uts1800000000", "2027-01-15 09:00:00"),
            ("teatime", "2026-10-24 16:00:00"),
            ("fika", "2026-10-25 15:00:00"),
            ("4:30PM", "2026-10-24 16:30:00"),
            ("12:30 am", "2026-10-25 00:30:00"),
            ("02/03/27", "2027-02-03 00:00:00"),
            ("020327", "2027-02-03 00:00:00"),
            ("02.03", "2027-02-03 00:00:00"),
            ("12/03-10:00", "2026-12-03 10:00:00"),
        ] {
            assert_eq!(read(given).as_deref(), Ok(wanted), "{given}");
        }
        for bad in [
            "",
            "now+",
            "now-",
            "nowhere",
            "25:00",
            "soon",
            "now+1parsec",
            "2026-13-01",
            "-5",
            "12",
            "todays",
            "13:00pm",
            "1345",
        ] {
            assert!(read(bad).is_err(), "{bad}");
        }
    }
}
