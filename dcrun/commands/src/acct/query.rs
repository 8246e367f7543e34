//! Turns dcacct's options into a query.

use super::DcacctCli;
use super::selection::AcctJobSelection;
use crate::states::StateNames;
use crate::{CliError, begin_time, filter};
use dc_model::cluster::query::accounting::{AccountingQuery, NOT_ENDED_MS};
use dc_sys::files::escaped;
use jiff::civil::{DateTime, Time};
use jiff::{SignedDuration, Timestamp, ZonedDateTime};

pub(crate) fn build_accounting_query(
    cli: &DcacctCli,
    named: &AcctJobSelection,
    now: &ZonedDateTime,
) -> Result<AccountingQuery, CliError> {
    if named.has_tasks() && !cli.by.is_empty() {
        return Err(CliError::message("--by sums whole jobs: name the array without tasks"));
    }
    let is_list = cli.jobs.is_none() && cli.by.is_empty();
    let users =
        filter::parse_users(cli.user.as_deref(), cli.me || is_list && cli.user.is_none() && !cli.allusers)?;
    let ms = |option: &str, given: &str| {
        let wanted = "wanted 2026-03-01, 2026-03-01T08:00, 2026-03, 08:00, yesterday or now-7days";
        let at = parse_query_time(given, now)
            .ok_or_else(|| CliError::message(format!("{option} {}: {wanted}", escaped(given))))?;
        Ok::<u64, CliError>(at.as_millisecond().try_into().unwrap_or(0))
    };
    let from_ms = match &cli.starttime {
        Some(given) => ms("-S", given)?,
        None if is_list && cli.endtime.is_none() => ms("-S", "today")?,
        None => 0,
    };
    let until_ms = match &cli.endtime {
        Some(given) => ms("-E", given)?,
        None => NOT_ENDED_MS,
    };
    if until_ms <= from_ms {
        return Err(CliError::message("-E must be later than -S; a date alone is the start of that day"));
    }
    Ok(AccountingQuery {
        ids: named.job_ids(),
        positions: named.task_positions(),
        uids: users.into_iter().flatten().map(u64::from).collect(),
        names: cli.name.clone(),
        accounts: cli.accounts.clone(),
        queues: cli.queue.clone(),
        states: StateNames::of_jobs().parse(cli.state.as_deref().unwrap_or_default())?.into_iter().collect(),
        without_steps: cli.allocations,
        start_key: [from_ms, 0, 0],
        until_ms,
        group_by: cli.by.clone(),
        numbers: Vec::new(),
        by_run: cli.runs,
    })
}

pub fn parse_query_time(given: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    if let Some(span) = given.strip_prefix("now-") {
        return now
            .timestamp()
            .checked_sub(SignedDuration::from_secs(begin_time::parse_duration_seconds(span)?))
            .ok();
    }
    if let Some(span) = given.strip_prefix("now+") {
        let seconds = begin_time::parse_duration_seconds(span)?;
        return now.timestamp().checked_add(SignedDuration::from_secs(seconds)).ok();
    }
    if let Ok(with_offset) = given.parse() {
        return Some(with_offset);
    }
    let civil: DateTime = match given {
        "now" => return Some(now.timestamp()),
        "today" | "midnight" => now.date().into(),
        "yesterday" => now.date().yesterday().ok()?.into(),
        _ if given.contains('-') => given.parse().or_else(|_| format!("{given}-01").parse()).ok()?,
        _ if given.contains(':') => now.date().to_datetime(given.parse::<Time>().ok()?),
        _ => return None,
    };
    now.time_zone().to_timestamp(civil).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_times_parse_in_local_time_zone() {
        let now = "2026-10-24T15:30:00[Europe/Berlin]".parse().unwrap();
        for (given, wanted) in [
            ("today", "2026-10-23T22:00Z"),
            ("yesterday", "2026-10-22T22:00Z"),
            ("now-2days", "2026-10-22T13:30Z"),
            ("now+1hours", "2026-10-24T14:30Z"),
            ("08:00", "2026-10-24T06:00Z"),
            ("2026-03", "2026-02-28T23:00Z"),
            ("2026-03-05 08:00", "2026-03-05T07:00Z"),
            ("2026-03-05T08:00-05:00", "2026-03-05T13:00Z"),
        ] {
            assert_eq!(parse_query_time(given, &now), Some(wanted.parse().unwrap()), "{given}");
        }
        for bad in ["", "0301", "01/02/26", "2026-13", "now-", "now-99999999999999weeks"] {
            assert_eq!(parse_query_time(bad, &now), None, "{bad}");
        }
    }
}
