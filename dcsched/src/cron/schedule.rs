//! The times of a crontab line. croner reads and searches the fields, jiff knows the time zone.

use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule, Seconds, Year};
use dc_cli::zone::{local_zone, zone_from_text};
use dc_model::syntax::timespec;
use jiff::Timestamp;
use jiff::tz::TimeZone;

const SCHEDULE_BYTES_MAX: usize = 500;

pub enum CronSchedule {
    Fields(Box<Cron>, TimeZone),
    /// Runs at every multiple of this many seconds since 1970.
    Every(u64),
}

impl CronSchedule {
    /// Parses a schedule. An empty `zone` means this host's time zone. Errors are one line.
    pub fn parse(text: &str, zone: &str) -> Result<Self, String> {
        if text.len() > SCHEDULE_BYTES_MAX || !text.is_ascii() {
            return Err(format!("a schedule has at most {SCHEDULE_BYTES_MAX} characters, all ASCII"));
        }
        let found = if zone.is_empty() { Ok(local_zone()) } else { zone_from_text(zone) };
        let zone = found.map_err(|_| {
            format!("the scheduler knows no time zone {zone}: set CRON_TZ to a name such as Europe/Berlin")
        })?;
        if let Some(time) = text.strip_prefix("@every ") {
            let ms = timespec::parse(time)
                .ok()
                .flatten()
                .map(|time| time.ms)
                .filter(|ms| *ms > 0 && ms % 1000 == 0);
            return ms
                .map(|ms| Self::Every(ms / 1000))
                .ok_or(format!("{text}: wanted whole seconds, such as 30s or 90m"));
        }
        let parser = CronParser::builder().seconds(Seconds::Disallowed).year(Year::Disallowed);
        match parser.fixed_time_rule(FixedTimeRule::NoWildcard).build().parse(text) {
            Ok(cron) => Ok(Self::Fields(Box::new(cron), zone)),
            Err(error) => Err(format!(
                "{} is not a schedule (minute hour day month weekday): {error}",
                to_display_form(text)
            )),
        }
    }

    /// Fails if no date matches this cron schedule. The croner crate searches up to its last supported year, so the
    /// search starts one cycle of the calendar before that.
    pub fn check_has_runs(&self) -> Result<(), String> {
        const YEAR_S: u64 = 31_556_952;
        self.next_run_after((croner::YEAR_UPPER_LIMIT - 1970 - 40) as u64 * YEAR_S).map(drop)
    }

    /// Whether the schedule has fixed minutes and hours rather than wildcards.
    pub fn is_fixed_time(&self) -> bool {
        matches!(self, Self::Fields(cron, _) if cron.determine_job_type() == croner::JobType::FixedTime)
    }

    /// Returns the first run after `after_s`. Both are in seconds since 1970.
    pub fn next_run_after(&self, after_s: u64) -> Result<u64, String> {
        let next = || match self {
            Self::Every(s) => (after_s - after_s % s).checked_add(*s),
            Self::Fields(cron, zone) => {
                let after =
                    Timestamp::from_second(after_s.try_into().ok()?).ok()?.to_zoned_datetime(zone.clone());
                let run = cron.find_next_occurrence(&after, false).ok()?;
                run.timestamp().as_second().try_into().ok()
            }
        };
        next().ok_or_else(|| "no date matches its schedule".to_owned())
    }
}

/// Splits the weekday field off a cron schedule if one of the two day fields is a step such as `*/2` and the other is
/// not `*`. In that case cronie requires both fields to match, while croner accepts either.
fn split_weekday_if_day_step(text: &str) -> Option<(String, &str)> {
    let fields: Vec<_> = text.split_whitespace().collect();
    let [minute, hour, day, month, weekday] = fields[..] else { return None };
    let weekday = weekday.strip_prefix('+').unwrap_or(weekday);
    let days = [day, weekday];
    let has_step = days.iter().any(|field| field.starts_with('*')) && !days.contains(&"*");
    if has_step { Some(([minute, hour, day, month].join(" "), weekday)) } else { None }
}

/// Converts a new cron schedule to the form in which it is stored: where cronie requires both day fields to match,
/// croner's `+` is added to say so. Schedules that were stored without it keep their meaning.
pub fn to_stored_form(text: &str) -> String {
    match split_weekday_if_day_step(text) {
        Some((front, weekday)) => format!("{front} +{weekday}"),
        None => text.to_owned(),
    }
}

/// Removes the `+` that [`to_stored_form`] adds.
pub fn to_display_form(text: &str) -> String {
    match split_weekday_if_day_step(text) {
        Some((front, weekday)) => format!("{front} {weekday}"),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The next three runs in Berlin.
    fn runs(text: &str, after: &str) -> String {
        let schedule = CronSchedule::parse(text, "Europe/Berlin").unwrap();
        schedule.check_has_runs().unwrap();
        let mut at = after.parse::<Timestamp>().unwrap().as_second() as u64;
        let runs = [(); 3].map(|()| {
            at = schedule.next_run_after(at).unwrap();
            let time = Timestamp::from_second(at as i64).unwrap().in_tz("Europe/Berlin").unwrap();
            time.strftime("%d %H:%M %Z").to_string()
        });
        runs.join(", ")
    }

    #[test]
    fn summer_time_neither_drops_nor_doubles_a_daily_run() {
        for (text, after, wanted) in [
            ("30 2 * * *", "2026-03-28T00:00Z", "28 02:30 CET, 29 03:00 CEST, 30 02:30 CEST"),
            ("30 2 * * *", "2026-10-24T00:00Z", "24 02:30 CEST, 25 02:30 CEST, 26 02:30 CET"),
            ("30 2,14 * * *", "2026-10-25T01:10Z", "25 14:30 CET, 26 02:30 CET, 26 14:30 CET"),
            ("30 * * * *", "2026-03-29T00:00Z", "29 01:30 CET, 29 03:30 CEST, 29 04:30 CEST"),
            ("30 * * * *", "2026-10-25T00:00Z", "25 02:30 CEST, 25 02:30 CET, 25 03:30 CET"),
            ("0 6 13 * sun", "2026-01-05T00:00Z", "11 06:00 CET, 13 06:00 CET, 18 06:00 CET"),
            ("05 08 * * 7", "2026-01-05T00:00Z", "11 08:05 CET, 18 08:05 CET, 25 08:05 CET"),
            ("0 0 L * *", "2026-01-05T00:00Z", "31 00:00 CET, 28 00:00 CET, 31 00:00 CEST"),
            ("@daily", "2026-01-05T00:00Z", "06 00:00 CET, 07 00:00 CET, 08 00:00 CET"),
            ("@every 90m", "2026-01-05T00:10Z", "05 02:30 CET, 05 04:00 CET, 05 05:30 CET"),
        ] {
            assert_eq!(runs(text, after), wanted, "{text}");
        }
    }

    #[test]
    fn schedule_without_runs_is_rejected() {
        for text in [
            "",
            "61 * * * *",
            "*/0 * * * *",
            "0 0 30 2 *",
            "@reboot",
            "@every 0",
            "@every x",
            "\u{e9} * * * *",
        ] {
            assert!(CronSchedule::parse(text, "UTC").and_then(|it| it.check_has_runs()).is_err(), "{text}");
        }
        assert!(CronSchedule::parse("@daily", "Mars/Olympus").is_err());
    }
}
