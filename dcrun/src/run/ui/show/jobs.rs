//! Formats `dcrun --list`: a user's jobs on this machine, as a table or as JSON events.

use crate::run::history::Past;
use crate::run::ui::events;
use crate::run::ui::events::Event;
use dc_cli::columns::Column;
use dc_cli::table::draw;
use dc_cli::times::Now;
use dc_client::report::Standing;
use dc_model::shell::quoted;

/// The name of a job's state.
fn state(past: &Past) -> &'static str {
    past.standing.map_or("unknown", |standing| standing.state.word())
}

/// The progress of a cluster's job is logged at its end only.
fn counts(past: &Past) -> Option<Standing> {
    past.standing.filter(|_| past.id.is_none() || past.ended_unix_s.is_some())
}

fn done(past: &Past) -> String {
    counts(past).map(|standing| format!("{}/{}", standing.done, standing.total)).unwrap_or_default()
}

fn files(past: &Past) -> String {
    match past.id {
        Some(id) => format!("job {id}"),
        None if past.has_files => quoted(&past.spool),
        None => String::new(),
    }
}

/// A table row: a job, and when its last run started.
type Row<'a> = (&'a Past, String);

#[must_use]
pub fn table(jobs: &[Past], now: &Now) -> String {
    let columns: [Column<Row<'_>>; 6] = [
        Column::word("state", |row| state(row.0).to_owned()),
        Column::number("done", |row| done(row.0)),
        Column::word("began", |row| row.1.clone()),
        Column::word("directory", |row| quoted(&row.0.cwd)),
        Column::word("files", |row| files(row.0)),
        Column::word("command", |row| row.0.command.clone()),
    ];
    let rows: Vec<Row<'_>> = jobs.iter().map(|past| (past, now.clock_at(past.began_unix_s))).collect();
    draw(&columns.iter().collect::<Vec<_>>(), &rows, true)
}

#[must_use]
pub fn events(jobs: &[Past]) -> Vec<u8> {
    let line = |past: &Past| {
        let spool = past.has_files.then(|| past.spool.to_string_lossy());
        let event = Event::Past {
            uuid: &past.uuid,
            state: state(past),
            done: counts(past).map(|standing| standing.done),
            subtasks_total: counts(past).map(|standing| standing.total),
            began_unix_s: past.began_unix_s,
            ended_unix_s: past.ended_unix_s,
            directory: &past.cwd.to_string_lossy(),
            spool: spool.as_deref(),
            command: &past.command,
            id: past.id,
        };
        events::line(&event, None)
    };
    jobs.iter().flat_map(line).collect()
}
