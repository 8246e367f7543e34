//! The dates and durations of sacct, in seconds.

use dc_model::syntax::timespec::TimeLimit;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;

/// The years 2000 to 2100, in Unix time.
const PLAUSIBLE_DATES: std::ops::Range<i64> = 946_684_800..4_102_444_800;
/// Ten years.
const DURATION_MAX_S: u64 = 315_360_000;

/// Parses a date into Unix time; `None` for sacct's words for no date. Of a local time that occurs twice, the first
/// occurrence from `not_before` on is meant.
pub fn parse_date(text: &str, zone: &TimeZone, not_before: u64) -> Result<Option<u64>, &'static str> {
    const WANTED: &str = "wanted a time such as 2026-03-01T14:30:00: unset SLURM_TIME_FORMAT";
    if ["", "Unknown", "None", "N/A", "0"].contains(&text) {
        return Ok(None);
    }
    let local = || {
        let both = zone.to_ambiguous_timestamp(text.parse::<DateTime>().ok()?);
        let earlier = both.earlier().ok()?.as_second();
        Some(if earlier >= not_before as i64 { earlier } else { both.later().ok()?.as_second() })
    };
    let has_offset = text.len() > 19;
    let exact = || text.parse::<Timestamp>().ok().filter(|_| has_offset).map(Timestamp::as_second);
    let seconds = text.parse().ok().or_else(exact).or_else(local).ok_or(WANTED)?;
    if PLAUSIBLE_DATES.contains(&seconds) { Ok(Some(seconds as u64)) } else { Err(WANTED) }
}

/// Parses `[DAYS-][HH:]MM:SS`, or a count of `unit_s`; `None` for sacct's words for no limit or no value.
pub fn parse_duration(text: &str, unit_s: u64) -> Result<Option<u64>, &'static str> {
    const WANTED: &str = "wanted a time such as 1-02:30:00";
    if ["", "UNLIMITED", "INFINITE", "Partition_Limit", "INVALID"]
        .iter()
        .any(|it| it.eq_ignore_ascii_case(text))
    {
        return Ok(None);
    }
    let seconds = match text.parse::<u64>() {
        Ok(count) => count.saturating_mul(unit_s),
        Err(_) if !text.contains(':') => return Err(WANTED),
        Err(_) => text.parse::<TimeLimit>().map_err(|_| WANTED)?.duration().unwrap_or_default().as_secs(),
    };
    Ok(Some(seconds.min(DURATION_MAX_S)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_hour_follows_the_time_before_it() {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let read = |text, not_before| parse_date(text, &zone, not_before).unwrap().unwrap();
        let submitted = read("2026-10-25T02:50:00", 0);
        assert_eq!(read("2026-10-25T02:55:00", submitted) - submitted, 300);
        assert_eq!(read("2026-10-25 02:10:00", submitted) - submitted, 1200);
        assert_eq!([read("2026-10-25T00:50:00Z", 0), read(&submitted.to_string(), 0)], [submitted; 2]);
    }
}
