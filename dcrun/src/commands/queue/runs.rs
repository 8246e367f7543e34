//! dcqueue's list of the next runs of recurring jobs.

use super::Cli;
use crate::commands::{Failed, Said, document, filter, watch};
use dc_cli::columns::{Column, choose};
use dc_cli::table;
use dc_cli::times::Now;
use dc_client::Connection;
use dc_model::cluster::cron::NextRun;
use jiff::Timestamp;
use serde_json::json;

/// The maximum number of upcoming runs shown below the job list.
const SOONEST: u32 = 5;

const COLUMNS: &[Column<NextRun>] = &[
    Column::word("next", |it| next(it).map(|at| Now::here().clock_at(at.as_second())).unwrap_or_default()),
    Column::word("name", |it| it.name.clone()),
    Column::word("user", user),
    Column::word("schedule", |it| it.schedule.clone()),
    Column::word("zone", |it| it.zone.clone()),
    Column::number("line", |it| it.line.to_string()),
    Column::number("last", |it| last(it).map(|job| job.to_string()).unwrap_or_default()),
    Column::word("note", |it| it.note.clone()),
];
const USUAL: &str = "next,name,user,schedule,zone,line,last,note";

fn next(run: &NextRun) -> Option<Timestamp> {
    Timestamp::from_second(run.next_s as i64).ok().filter(|_| run.next_s > 0)
}

fn last(run: &NextRun) -> Option<u64> {
    Some(run.last_job).filter(|job| *job > 0)
}

fn user(run: &NextRun) -> String {
    filter::user_name(run.uid as u32)
}

fn ask(cli: &Cli, connection: &mut Connection, count_max: u32) -> Result<Vec<NextRun>, Failed> {
    let uids = filter::users(cli.user.as_deref(), cli.me)?.into_iter().flatten().collect();
    Ok(connection.next_runs(uids, count_max)?)
}

/// Formats the next runs as a footer for the job list. Empty unless that list is filtered by user at most.
pub(super) fn footer(cli: &Cli, connection: &mut Connection) -> Result<String, Failed> {
    let is_narrowed = [&cli.jobs, &cli.name, &cli.states, &cli.list.output].iter().any(|it| it.is_some());
    if is_narrowed || connection.check_release().is_err() {
        return Ok(String::new());
    }
    let runs = ask(cli, connection, SOONEST)?;
    let table = table::draw(&choose(COLUMNS, USUAL)?, &runs, true);
    Ok(if runs.is_empty() {
        String::new()
    } else {
        format!("\nRecurring (dcqueue --cron lists all):\n{table}")
    })
}

pub(super) fn run(cli: &Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    let columns = choose(COLUMNS, cli.list.output.as_deref().unwrap_or(USUAL))?;
    watch::show(&cli.list, said, |_| {
        let mut connection = cli.sched.dial()?;
        connection.check_release()?;
        let mut runs = ask(cli, &mut connection, u32::MAX)?;
        runs.retain(|run| cli.name.as_ref().is_none_or(|name| *name == run.name));
        if !cli.list.json {
            return Ok((table::draw(&columns, &runs, !cli.list.noheader), 0));
        }
        let object = |it: &NextRun| {
            json!({
                "next": next(it).map(|at| at.to_string()), "name": it.name, "user": user(it), "uid": it.uid,
                "schedule": it.schedule, "zone": it.zone, "line": it.line, "last": last(it), "note": it.note,
            })
        };
        Ok((document(&json!({"v": 1, "runs": runs.iter().map(object).collect::<Vec<_>>()}))?, 0))
    })
}
