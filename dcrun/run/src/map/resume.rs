//! Checks before a resume that the finished pieces of a map still hold.

use super::store;
use dc_job::job::{DurableJobState, SubtaskPhase};
use dc_model::job::JobRecord;
use dc_sys::files::escaped;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The directory of a store into which the job writes.
pub(crate) fn output_address(record: &JobRecord) -> Option<&str> {
    let value = record
        .subtasks
        .iter()
        .next()?
        .args
        .iter()
        .find_map(|entry| entry.strip_prefix(b"\0DC_MAP_OUTPUT="))?;
    std::str::from_utf8(value).ok()
}

/// The length and version of an input today, if this host can tell.
fn present_identity(path: &Path) -> Option<[String; 2]> {
    if let Some(address) = store::as_address(path) {
        let object = store::describe(address).ok().filter(|object| !object.is_dir)?;
        return Some([object.size.to_string(), object.version()]);
    }
    let file = path.metadata().ok().filter(|_| path.is_absolute())?;
    Some([file.len().to_string(), file.mtime().to_string()])
}

/// Says why a resume would not give the result of a new job: an input has changed, or a part of the output is gone.
pub(crate) fn outdated_work(record: &JobRecord, state: &DurableJobState) -> Option<String> {
    record.options.declining_status?;
    let mut inputs = BTreeSet::new();
    let mut parts = Vec::new();
    let first_writer = record.options.second_stage.unwrap_or(0);
    for (number, (subtask, entry)) in (0..).zip(record.subtasks.iter().zip(&state.subtasks)) {
        if !matches!(entry.phase, SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed) {
            continue;
        }
        let words = Vec::from_iter(subtask.args.iter().filter(|word| !word.starts_with(b"\0")));
        if let [path, _, _, bytes, version, ..] = words[..] {
            inputs.insert((path, [bytes, version]));
        }
        if number >= first_writer {
            parts.push(format!(
                "part-{:07}-of-{:07}",
                number - first_writer,
                record.subtasks.len() - first_writer
            ));
        }
    }
    for (path, identity) in inputs {
        let path = Path::new(OsStr::from_bytes(path));
        if matches!(present_identity(path), Some(today) if today.each_ref().map(String::as_bytes) != identity)
        {
            return Some(format!("{} has changed since it was mapped", escaped(path)));
        }
    }
    let address = output_address(record)?;
    let stored = BTreeSet::from_iter(store::list(address).ok()?.into_iter().map(|object| object.name));
    let missing = parts.into_iter().find(|part| !stored.contains(part))?;
    Some(format!("{} lacks {missing}, which the job has written", escaped(address)))
}
