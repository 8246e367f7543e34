//! dcqueue's list of subtasks.

use super::super::{
    CliError, CommandPrinter, EXIT_PARTIAL_FAILURE, filter, format_state_summary, to_json_line, watch,
};
use super::DcqueueCli;
use super::jobs::DcqueueJobFilter;
use crate::list::ColumnPresets;
use crate::states::StateNames;
use dc_cli::columns::TableColumn;
use dc_cli::table;
use dc_cli::times::{ListingTime, format_optional_clock, format_rfc3339};
use dc_client::{ClusterError, SubtaskState};
use dc_model::cluster::SubtaskRow;
use dc_model::cluster::client::JobRef;
use dc_model::job::Array;
use dcrun_run::naming::{JobPlace, NamedJob, Purpose};
use serde::Serialize;

pub(super) struct DcqueueSubtaskRow {
    job: String,
    row: SubtaskRow,
    now: ListingTime,
}

pub(super) const SUBTASK_COLUMNS: &[TableColumn<DcqueueSubtaskRow>] = &[
    TableColumn::numeric("job", |l| l.job.clone()),
    TableColumn::numeric("subtask", |l| l.row.subtask.0.to_string()),
    TableColumn::left_aligned("state", |l| l.row.state.clone()),
    TableColumn::numeric("cells", |l| l.row.cells.to_string()),
    TableColumn::numeric("done", |l| l.row.cells_done.to_string()),
    TableColumn::numeric("attempt", |l| {
        if l.row.attempt.0 == 0 { String::new() } else { l.row.attempt.0.to_string() }
    }),
    TableColumn::numeric("rank", |l| l.row.rank.map(|rank| rank.0.to_string()).unwrap_or_default()),
    TableColumn::left_aligned("node", |l| l.row.node.clone()),
    TableColumn::left_aligned("started", |l| l.now.format_clock_ago(l.row.ran_ms)),
    TableColumn::left_aligned("end", |l| l.now.format_clock_ahead(l.row.left_ms)),
    TableColumn::numeric("time", |l| format_optional_clock(l.row.ran_ms)),
    TableColumn::numeric("left", |l| format_optional_clock(l.row.left_ms)),
];
const DEFAULT_COLUMNS: &str = "job,subtask,state,cells,done,attempt,rank,node,started,end";
const PRESETS: ColumnPresets = ColumnPresets {
    piped: DEFAULT_COLUMNS,
    long: "job,subtask,state,cells,done,attempt,rank,node,started,time,left,end",
    terminal: DEFAULT_COLUMNS,
    optional: &["started", "end", "attempt", "cells", "done", "rank"],
};

#[derive(Serialize)]
struct DcqueueSubtasksJson<'a> {
    v: u32,
    subtasks: Vec<DcqueueSubtaskJson<'a>>,
}

#[derive(Serialize)]
struct DcqueueSubtaskJson<'a> {
    job: &'a str,
    subtask: u32,
    state: &'a str,
    cells: u64,
    cells_done: u64,
    attempt: u32,
    rank: Option<u32>,
    node: &'a str,
    ran_ms: Option<u64>,
    left_ms: Option<u64>,
    started: Option<String>,
    predicted_end: Option<String>,
    started_ms: Option<u64>,
    predicted_end_ms: Option<u64>,
}

impl<'a> DcqueueSubtaskJson<'a> {
    fn from_row(line: &'a DcqueueSubtaskRow) -> Self {
        let row = &line.row;
        let (started_ms, predicted_end_ms) =
            (line.now.unix_ms_ago(row.ran_ms), line.now.unix_ms_ahead(row.left_ms));
        Self {
            job: &line.job,
            subtask: row.subtask.0,
            state: &row.state,
            cells: row.cells,
            cells_done: row.cells_done,
            attempt: row.attempt.0,
            rank: row.rank.map(|rank| rank.0),
            node: &row.node,
            ran_ms: row.ran_ms,
            left_ms: row.left_ms,
            started: format_rfc3339(started_ms),
            predicted_end: format_rfc3339(predicted_end_ms),
            started_ms,
            predicted_end_ms,
        }
    }
}

/// The one job whose subtasks are listed.
struct ListedJob {
    label: String,
    job: JobRef,
    tasks: Option<Array>,
}

fn resolve_listed_job(cli: &DcqueueCli, word: &str) -> Result<ListedJob, CliError> {
    let mut resolver = cli.sched.resolver();
    let named = resolver.resolve(word.as_ref(), Purpose::Show)?;
    if let NamedJob::Identified(job) = &named
        && job.uuid.to_string() == word
    {
        return Ok(ListedJob { label: word.to_owned(), job: JobRef::Uuid(job.uuid), tasks: None });
    }
    match resolver.locate(named)? {
        JobPlace::Scheduler(job) => {
            Ok(ListedJob { label: job.id.to_string(), job: JobRef::Id(job.id), tasks: job.tasks })
        }
        JobPlace::OneMachine(job) => Err(job.lacks_scheduler().into()),
    }
}

pub(super) fn list_subtasks(
    cli: &DcqueueCli,
    job: Option<&str>,
    printer: &mut CommandPrinter<'_>,
) -> Result<u8, CliError> {
    let layout = cli.list.layout(SUBTASK_COLUMNS, &PRESETS)?;
    let states = cli.states.as_deref().map(|given| StateNames::of_subtasks().parse(given)).transpose()?;
    let one = job.map(|word| resolve_listed_job(cli, word)).transpose()?;
    let tasks = one.as_ref().and_then(|one| one.tasks.as_ref());
    let job_filter = DcqueueJobFilter::from_cli(cli, None)?;
    watch::show(&cli.list, printer, |printer| {
        let mut connection = cli.sched.connect()?;
        let mut status = 0;
        let jobs: Vec<(String, JobRef)> = match &one {
            Some(one) => vec![(one.label.clone(), one.job)],
            None => {
                let (rows, absent) = job_filter.fetch_jobs(&mut connection)?;
                absent.iter().try_for_each(|id| printer.print_error(&filter::unknown_job_message(*id)))?;
                status = if absent.is_empty() { 0 } else { EXIT_PARTIAL_FAILURE };
                rows.iter().map(|row| (row.id.to_string(), JobRef::Id(row.id))).collect()
            }
        };
        let mut lines = Vec::new();
        for (job, which) in jobs {
            let rows = match connection.list_subtasks(which) {
                // The job never existed, or was forgotten after it was listed.
                Err(ClusterError::Refused { text, .. }) => {
                    printer.print_error(&text)?;
                    status = EXIT_PARTIAL_FAILURE;
                    continue;
                }
                rows => rows?,
            };
            let now = ListingTime::now_local();
            let is_wanted =
                |row: &SubtaskRow| states.as_ref().is_none_or(|states| states.contains(&row.state));
            let is_named =
                |row: &SubtaskRow| tasks.is_none_or(|tasks| tasks.subtask(row.subtask.0).is_some());
            let rows = rows.into_iter().filter(is_wanted).filter(is_named);
            lines.extend(rows.map(|row| DcqueueSubtaskRow { job: job.clone(), row, now: now.clone() }));
        }
        if cli.list.form.json {
            let subtasks = lines.iter().map(DcqueueSubtaskJson::from_row).collect();
            return Ok((to_json_line(&DcqueueSubtasksJson { v: 1, subtasks })?, status));
        }
        let mut text = layout.render(&lines)?;
        if layout.has_summary() {
            let in_state =
                |state| lines.iter().filter(|l| SubtaskState::from_row(&l.row) == Some(state)).count();
            let count = |state: SubtaskState| (in_state(state), state.word());
            text += &table::render_note(&format_state_summary(
                "subtask",
                lines.len(),
                &SubtaskState::ALL.map(count),
            ));
        }
        Ok((text, status))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_cli::columns::select_columns;
    use dc_model::{Attempt, Rank, SubtaskId};

    #[test]
    fn subtask_list_prints_default_columns() {
        let row = SubtaskRow {
            subtask: SubtaskId(4),
            state: "computed".to_owned(),
            cells: 700,
            cells_done: 700,
            attempt: Attempt(2),
            rank: Some(Rank(1)),
            node: "n2".to_owned(),
            ran_ms: None,
            left_ms: None,
        };
        let lines = [DcqueueSubtaskRow { job: "7".to_owned(), row, now: ListingTime::now_local() }];
        let columns = select_columns(SUBTASK_COLUMNS, DEFAULT_COLUMNS).ok().unwrap();
        assert_eq!(
            table::render_table(&columns, &lines, true, &[]),
            "JOB  SUBTASK  STATE     CELLS  DONE  ATTEMPT  RANK  NODE  STARTED  END\n  \
             7        4  computed    700   700        2     1  n2    -        -\n"
        );
        assert!(select_columns(SUBTASK_COLUMNS, PRESETS.long).is_ok());
    }
}
