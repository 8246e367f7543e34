//! Formats `dcrun --list`: a user's jobs on this machine, as a table or as JSON events.

use crate::events;
use crate::events::JsonEvent;
use crate::history::LoggedJob;
use dc_cli::columns::TableColumn;
use dc_cli::table::render_table;
use dc_cli::times::{ListingTime, format_rfc3339};
use dc_client::report::JobRunProgress;
use dc_model::syntax::shell::quoted;

/// The name of a job's state.
fn state_name(past: &LoggedJob) -> &'static str {
    match past.progress {
        Some(progress) => progress.state.word(),
        None => "unknown",
    }
}

/// Returns a job's subtask counts, if they are known. Those of a cluster job are logged only at its end.
fn known_subtask_counts(past: &LoggedJob) -> Option<JobRunProgress> {
    past.progress.filter(|_| past.id.is_none() || past.ended_unix_s.is_some())
}

fn done_column(past: &LoggedJob) -> String {
    known_subtask_counts(past)
        .map(|progress| format!("{}/{}", progress.done, progress.total))
        .unwrap_or_default()
}

fn files_column(past: &LoggedJob) -> String {
    match past.id {
        Some(id) => format!("job {id}"),
        None if past.has_files => quoted(&past.spool),
        None => String::new(),
    }
}

/// A table row: a job, and when its last run started.
type JobListRow<'a> = (&'a LoggedJob, String);

#[must_use]
pub(crate) fn job_list_table(jobs: &[LoggedJob], now: &ListingTime) -> String {
    let columns: [TableColumn<JobListRow<'_>>; 6] = [
        TableColumn::left_aligned("state", |row| state_name(row.0).to_owned()),
        TableColumn::numeric("done", |row| done_column(row.0)),
        TableColumn::left_aligned("began", |row| row.1.clone()),
        TableColumn::left_aligned("directory", |row| quoted(&row.0.cwd)),
        TableColumn::left_aligned("files", |row| files_column(row.0)),
        TableColumn::left_aligned("command", |row| row.0.command.clone()),
    ];
    let rows: Vec<JobListRow<'_>> =
        jobs.iter().map(|past| (past, now.format_clock_at(past.started_unix_s))).collect();
    render_table(&columns.iter().collect::<Vec<_>>(), &rows, true, &["done", "files", "directory"])
}

#[must_use]
pub(crate) fn job_list_events(jobs: &[LoggedJob]) -> Vec<u8> {
    let line = |past: &LoggedJob| {
        let spool = if past.has_files { Some(past.spool.to_string_lossy()) } else { None };
        let to_ms = |unix_s: i64| unix_s.max(0).cast_unsigned().saturating_mul(1000);
        let started_ms = to_ms(past.started_unix_s);
        let ended_ms = past.ended_unix_s.map(to_ms);
        let event = JsonEvent::Past {
            uuid: &past.uuid,
            state: state_name(past),
            done: known_subtask_counts(past).map(|progress| progress.done),
            subtasks_total: known_subtask_counts(past).map(|progress| progress.total),
            began_unix_s: past.started_unix_s,
            ended_unix_s: past.ended_unix_s,
            started: format_rfc3339(Some(started_ms)),
            started_ms,
            ended: format_rfc3339(ended_ms),
            ended_ms,
            directory: &past.cwd.to_string_lossy(),
            spool: spool.as_deref(),
            command: &past.command,
            id: past.id,
        };
        events::encode_json_line(&event, None)
    };
    jobs.iter().flat_map(line).collect()
}
