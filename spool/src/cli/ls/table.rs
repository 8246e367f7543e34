//! The listing as a human-readable table.

use super::super::CliError;
use super::super::inventory::SubtaskFiles;
use super::super::states::{JobDisplayState, JournalSummary, SubtaskDisplayState};
use super::{SpoolListing, state_word};
use dc_model::SubtaskId;
use dc_model::format::format_file_size;
use dc_model::job::JobRecord;
use dc_model::syntax::shell::quoted;
use dc_sys::files::escaped;
use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;

pub(super) fn print(listing: &SpoolListing, out: &mut dyn Write) -> Result<(), CliError> {
    let job = listing.job()?;
    match &job {
        Some((record, states)) => print_job_summary(listing, record, states, out)?,
        None => writeln!(out, "by hand     {}", listing.spool.uuid)?,
    }
    let others = listing.inventory.others.len();
    if others > 0 {
        let first = listing.inventory.others.first().map_or("", String::as_str);
        writeln!(out, "besides     {others} other names, such as {}", escaped(first))?;
    }
    let rows = rows(listing, job.as_ref());
    if !rows.is_empty() {
        writeln!(out)?;
        print_columns(&rows, out)?;
    }
    Ok(())
}

fn print_job_summary(
    listing: &SpoolListing,
    record: &JobRecord,
    states: &JournalSummary,
    out: &mut dyn Write,
) -> io::Result<()> {
    writeln!(out, "job         {} {}", escaped(&record.name), record.uuid)?;
    let arguments: Vec<_> =
        record.argv.iter().map(|arg| escaped(OsStr::from_bytes(arg)).to_string()).collect();
    writeln!(out, "kernel      {}", escaped(&record.kernel.path))?;
    writeln!(out, "command     {}", arguments.join(" "))?;
    writeln!(out, "directory   {}", escaped(&record.cwd))?;
    if let Some(domain) = &record.domain {
        writeln!(out, "domain      {} ({} x {})", escaped(&domain.file.path), domain.nx, domain.ny)?;
    }
    let word = state_word(states, listing.is_locked);
    match states.job {
        JobDisplayState::Ended(status) => writeln!(out, "state       {word}, status {status}")?,
        _ if word == "interrupted" => {
            writeln!(
                out,
                "state       interrupted; dcrun --resume {} goes on",
                quoted(listing.spool.dir.path())
            )?;
        }
        _ => writeln!(out, "state       {word}")?,
    }
    let counts: Vec<_> = SubtaskDisplayState::ALL
        .into_iter()
        .filter_map(|state| {
            let count = states.count(state);
            (count > 0).then(|| format!("{count} {}", state.name()))
        })
        .collect();
    writeln!(out, "subtasks    {}: {}", record.subtasks.len(), counts.join(", "))?;
    let replay = &listing.journal.replay;
    let bytes = listing.journal.segments.iter().map(|segment| segment.valid_bytes).sum();
    let (epochs, records) = (replay.epoch, replay.records.len());
    writeln!(out, "journal     {records} records in {epochs} epochs, {}", format_file_size(bytes))?;
    if listing.journal.replay.tail != dc_spool::journal::JournalTail::Clean && !listing.is_locked {
        writeln!(out, "            {}", replay.tail)?;
    }
    Ok(())
}

type SpoolTableRow = [String; 6];

const COLUMN_TITLES: [&str; 6] = ["SUBTASK", "NAME", "STATE", "ATTEMPT", "RESULT", "CHECKPOINTS"];

/// Builds a table row for every subtask that has started or has files.
fn rows(listing: &SpoolListing, job: Option<&(&JobRecord, JournalSummary)>) -> Vec<SpoolTableRow> {
    let files = &listing.inventory.subtasks;
    let nothing = SubtaskFiles::default();
    let Some((record, states)) = job else {
        return files
            .iter()
            .map(|(id, subtask_files)| {
                row(*id, "-", "-", "-".to_owned(), subtask_files, subtask_files.results.last().map(|r| r.0.0))
            })
            .collect();
    };
    let known = states.subtasks.iter().zip(record.subtasks.iter()).enumerate();
    let mut rows: Vec<SpoolTableRow> = known
        .filter_map(|(index, (state, subtask))| {
            let id = SubtaskId(u32::try_from(index).ok()?);
            let subtask_files = files.get(&id);
            let has_started = state.attempt.0 > 0 || subtask_files.is_some();
            let name = escaped(subtask.name.as_deref().unwrap_or("-")).to_string();
            let done = state.done.map(|(attempt, _)| attempt.0);
            let attempt = state.attempt.to_string();
            has_started
                .then(|| row(id, &name, state.state.name(), attempt, subtask_files.unwrap_or(&nothing), done))
        })
        .collect();
    let unknown_subtasks = files.range(SubtaskId(record.subtasks.len())..);
    rows.extend(
        unknown_subtasks
            .map(|(id, subtask_files)| row(*id, "-", "not of this job", "-".to_owned(), subtask_files, None)),
    );
    rows
}

fn row(
    id: SubtaskId,
    name: &str,
    state: &str,
    attempt: String,
    subtask_files: &SubtaskFiles,
    done: Option<u32>,
) -> SpoolTableRow {
    let result = subtask_files.results.iter().find(|(of, _)| Some(of.0) == done);
    let checkpoints: Vec<_> = subtask_files
        .checkpoints
        .iter()
        .rev()
        .map(|(at, len)| format!("{at} ({})", format_file_size(*len)))
        .collect();
    [
        id.to_string(),
        name.to_owned(),
        state.to_owned(),
        attempt,
        result.map_or("-".to_owned(), |(of, len)| format!("attempt {of} ({})", format_file_size(*len))),
        if checkpoints.is_empty() { "-".to_owned() } else { checkpoints.join(", ") },
    ]
}

fn print_columns(rows: &[SpoolTableRow], out: &mut dyn Write) -> io::Result<()> {
    let titles = COLUMN_TITLES.map(str::to_owned);
    let mut widths = [0; 6];
    for row in rows.iter().chain([&titles]) {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    for row in [&titles].into_iter().chain(rows) {
        let [id, name, state, attempt, result, checkpoints] = row;
        let [w_id, w_name, w_state, w_attempt, w_result, _] = widths;
        writeln!(
            out,
            "{id:>w_id$}  {name:w_name$}  {state:w_state$}  {attempt:>w_attempt$}  {result:w_result$}  {checkpoints}"
        )?;
    }
    Ok(())
}
