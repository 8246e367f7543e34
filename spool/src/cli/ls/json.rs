//! The listing as JSON, one object a line: the job, the journal's segments, and the subtasks that started or have
//! files.

use super::super::CliError;
use super::super::inventory::SubtaskFiles;
use super::super::states::{JobDisplayState, JournalSummary, SubtaskDisplayState};
use super::{SpoolListing, state_word};
use dc_model::job::JobRecord;
use dc_model::{Attempt, SubtaskId};
use dc_spool::layout;
use serde_json::{Map, Value, json};
use std::io::{self, Write};

pub(super) fn print(listing: &SpoolListing, out: &mut dyn Write) -> Result<(), CliError> {
    let job = listing.job()?;
    writeln!(out, "{}", job_json(listing, job.as_ref()))?;
    for segment in &listing.journal.segments {
        let line = json!({
            "v": 1, "event": "segment", "epoch": segment.epoch, "file": layout::journal(segment.epoch),
            "bytes": segment.file_bytes, "valid_bytes": segment.valid_bytes, "records": segment.records,
        });
        writeln!(out, "{line}")?;
    }
    print_subtasks(listing, job.as_ref(), out)?;
    Ok(())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn job_json(listing: &SpoolListing, job: Option<&(&JobRecord, JournalSummary)>) -> Value {
    let Some((record, states)) = job else {
        return json!({ "v": 1, "event": "by-hand", "uuid": listing.spool.uuid.to_string() });
    };
    let counts: Map<_, _> = SubtaskDisplayState::ALL
        .map(|state| (state.name().to_owned(), json!(states.count(state))))
        .into_iter()
        .collect();
    let status = match states.job {
        JobDisplayState::Ended(status) => Some(status),
        _ => None,
    };
    json!({
        "v": 1,
        "event": "job",
        "uuid": record.uuid.to_string(),
        "number": record.uuid.short_id(),
        "name": record.name,
        "kernel": record.kernel.path.display().to_string(),
        "argv": record.argv.iter().map(|arg| text(arg)).collect::<Vec<_>>(),
        "cwd": record.cwd.display().to_string(),
        "ranks": record.options.ranks,
        "subtasks": record.subtasks.len(),
        "states": counts,
        "state": state_word(states, listing.is_locked),
        "status": status,
        "epochs": listing.journal.replay.epoch,
        "records": listing.journal.replay.records.len(),
        "whole": listing.journal.error.is_none(),
    })
}

fn print_subtasks(
    listing: &SpoolListing,
    job: Option<&(&JobRecord, JournalSummary)>,
    out: &mut dyn Write,
) -> io::Result<()> {
    let files = &listing.inventory.subtasks;
    let nothing = SubtaskFiles::default();
    let mut known = 0;
    if let Some((record, states)) = job {
        known = record.subtasks.len();
        for ((id, state), subtask) in (0..).map(SubtaskId).zip(&states.subtasks).zip(record.subtasks.iter()) {
            let subtask_files = files.get(&id);
            if state.attempt.0 == 0 && subtask_files.is_none() {
                continue;
            }
            let mut line = subtask_files_json(
                id,
                subtask_files.unwrap_or(&nothing),
                state.done.map(|(attempt, _)| attempt),
            );
            line["name"] = json!(subtask.name);
            line["state"] = json!(state.state.name());
            line["attempt"] = json!(state.attempt.0);
            line["failures"] = json!(state.failures);
            line["from"] = json!(state.from.map(|at| json!({ "attempt": at.attempt.0, "step": at.step })));
            writeln!(out, "{line}")?;
        }
    }
    for (id, subtask_files) in files.range(SubtaskId(known)..) {
        writeln!(out, "{}", subtask_files_json(*id, subtask_files, None))?;
    }
    Ok(())
}

fn subtask_files_json(id: SubtaskId, subtask_files: &SubtaskFiles, done: Option<Attempt>) -> Value {
    let checkpoints: Vec<_> = subtask_files
        .checkpoints
        .iter()
        .map(|(at, bytes)| json!({ "attempt": at.attempt.0, "step": at.step, "bytes": bytes }))
        .collect();
    let results: Vec<_> = subtask_files
        .results
        .iter()
        .map(|(of, bytes)| json!({ "attempt": of.0, "bytes": bytes, "committed": Some(*of) == done }))
        .collect();
    json!({ "v": 1, "event": "subtask", "id": id.0, "checkpoints": checkpoints, "results": results })
}
