//! The local time zone. The C library accepts more forms of `TZ` than jiff, which would take them for UTC.

use jiff::fmt::temporal::DateTimePrinter;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use std::env;

/// The days on which the C library changes to summer time and back, if `TZ` names a summer time but no days.
const DEFAULT_SUMMER_RULE: &str = "M3.2.0,M11.1.0";

/// Returns the time zone that `TZ` or the system names. An unknown zone has no name, and the times of UTC.
#[must_use]
pub fn local_zone() -> TimeZone {
    match TimeZone::try_system() {
        Ok(zone) => zone,
        Err(_) => parse_other_form(&env::var("TZ").unwrap_or_default()).unwrap_or(TimeZone::unknown()),
    }
}

/// Returns the current time in the local time zone.
#[must_use]
pub fn local_now() -> ZonedDateTime {
    Timestamp::now().to_zoned_datetime(local_zone())
}

/// Returns the name or the POSIX rule by which another host can find a zone. A zone from a file may have neither.
#[must_use]
pub fn zone_to_text(zone: &TimeZone) -> Option<String> {
    if zone.is_unknown() {
        return None;
    }
    DateTimePrinter::new().time_zone_to_string(zone).ok()
}

/// Finds the zone with this name or POSIX rule.
///
/// # Errors
/// The text is neither a rule nor the name of a zone that this host knows.
pub fn zone_from_text(text: &str) -> Result<TimeZone, jiff::Error> {
    TimeZone::get(text).or_else(|_| TimeZone::posix(text)).or_else(|_| parse_other_form(text))
}

/// Parses a zone such as `posix/Europe/Berlin` or `CET-1CEST`. The leap seconds of a zone in `right/` are left out.
fn parse_other_form(text: &str) -> Result<TimeZone, jiff::Error> {
    let text = text.strip_prefix(':').unwrap_or(text);
    match text.split_once('/') {
        Some(("posix" | "right", name)) => TimeZone::get(name),
        _ => TimeZone::posix(&format!("{text},{DEFAULT_SUMMER_RULE}")),
    }
}
