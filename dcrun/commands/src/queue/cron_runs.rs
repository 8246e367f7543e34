//! dcqueue's list of the next runs of recurring jobs.

use super::DcqueueCli;
use crate::list::ColumnPresets;
use crate::{CliError, CommandPrinter, filter, to_json_line, watch};
use dc_cli::columns::{TableColumn, select_columns};
use dc_cli::table;
use dc_cli::times::ListingTime;
use dc_client::SchedulerConnection;
use dc_model::cluster::cron::NextCronRun;
use jiff::Timestamp;
use serde_json::json;

/// The maximum number of upcoming runs of recurring jobs that dcqueue shows below its job list.
const FOOTER_RUNS_MAX: u32 = 5;

pub(super) const NEXT_RUN_COLUMNS: &[TableColumn<NextCronRun>] = &[
    TableColumn::left_aligned("next", |it| {
        next_run_time(it)
            .map(|at| ListingTime::now_local().format_clock_at(at.as_second()))
            .unwrap_or_default()
    }),
    TableColumn::left_aligned("name", |it| it.name.clone()),
    TableColumn::left_aligned("user", owner_name),
    TableColumn::left_aligned("schedule", |it| it.schedule.clone()),
    TableColumn::left_aligned("zone", |it| it.zone.clone()),
    TableColumn::numeric("line", |it| it.line.to_string()),
    TableColumn::numeric("last", |it| last_job_id(it).map(|job| job.to_string()).unwrap_or_default()),
    TableColumn::left_aligned("note", |it| it.note.clone()),
];
const DEFAULT_COLUMNS: &str = "next,name,user,schedule,zone,line,last,note";
const PRESETS: ColumnPresets = ColumnPresets {
    piped: DEFAULT_COLUMNS,
    long: DEFAULT_COLUMNS,
    terminal: DEFAULT_COLUMNS,
    optional: &["note", "last", "zone", "line"],
};

fn next_run_time(run: &NextCronRun) -> Option<Timestamp> {
    Timestamp::from_second(run.next_s as i64).ok().filter(|_| run.next_s > 0)
}

fn last_job_id(run: &NextCronRun) -> Option<u64> {
    Some(run.last_job).filter(|job| *job > 0)
}

fn owner_name(run: &NextCronRun) -> String {
    filter::user_name(run.uid as u32)
}

fn fetch_next_runs(
    cli: &DcqueueCli,
    connection: &mut SchedulerConnection,
    count_max: u32,
) -> Result<Vec<NextCronRun>, CliError> {
    let uids = filter::parse_users(cli.user.as_deref(), cli.me)?.into_iter().flatten().collect();
    Ok(connection.next_cron_runs(uids, count_max)?)
}

/// Formats the next runs of recurring jobs as a footer for dcqueue's job list. Empty if that list is filtered by job,
/// name or state, or has custom columns.
pub(super) fn next_runs_footer(
    cli: &DcqueueCli,
    connection: &mut SchedulerConnection,
) -> Result<String, CliError> {
    let is_narrowed =
        [&cli.jobs, &cli.name, &cli.states, &cli.list.form.output].iter().any(|it| it.is_some());
    if is_narrowed || !cli.labels.is_empty() {
        return Ok(String::new());
    }
    let runs = fetch_next_runs(cli, connection, FOOTER_RUNS_MAX)?;
    let table = table::render_table(
        &select_columns(NEXT_RUN_COLUMNS, DEFAULT_COLUMNS)?,
        &runs,
        true,
        PRESETS.optional,
    );
    Ok(if runs.is_empty() {
        String::new()
    } else {
        format!("\nRecurring (dcqueue --cron lists all):\n{table}")
    })
}

pub(super) fn run(cli: &DcqueueCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let layout = cli.list.layout(NEXT_RUN_COLUMNS, &PRESETS)?;
    watch::show(&cli.list, printer, |_| {
        let mut connection = cli.sched.connect()?;
        let mut runs = fetch_next_runs(cli, &mut connection, u32::MAX)?;
        runs.retain(|run| cli.name.as_ref().is_none_or(|given| filter::is_name_listed(given, &run.name)));
        if !cli.list.form.json {
            return Ok((layout.render(&runs)?, 0));
        }
        let object = |it: &NextCronRun| {
            json!({
                "next": next_run_time(it).map(|at| at.to_string()), "name": it.name, "user": owner_name(it), "uid": it.uid,
                "schedule": it.schedule, "zone": it.zone, "line": it.line, "last": last_job_id(it), "note": it.note,
                "next_ms": next_run_time(it).map(Timestamp::as_millisecond),
            })
        };
        Ok((to_json_line(&json!({"v": 1, "runs": runs.iter().map(object).collect::<Vec<_>>()}))?, 0))
    })
}
