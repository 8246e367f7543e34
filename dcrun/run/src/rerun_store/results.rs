//! The results of a sweep across its reruns: those that a merge takes from earlier jobs, and those that it saves.

use super::room;
use dc_job::job::{DurableSubtaskState, SubtaskPhase};
use dc_merge::{MergePart, TableMergeInput};
use dc_model::SubtaskId;
use dc_model::job::JobRecord;
use dc_spool::result::{ResultStore, Row, RowFile, RowFileError, RowFileWriter, RowState};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// A job with more results than this does not copy them into the user's state directory unasked.
const SAVED_BYTES_MAX: u64 = 256 << 20;
/// What the user can do if a file of rows is unusable.
pub(crate) const ROWS_REMEDY: &str = "dcrun --rerun with --all needs no earlier results";

#[derive(Debug)]
pub(crate) struct SweepResults {
    rows_file: PathBuf,
    /// The subtasks without cells, if some of them are kept rows.
    left_out: Vec<MergePart>,
    /// The subtasks that this job has done. Of a job that merges, only those with a result count.
    done: Vec<MergePart>,
}

impl SweepResults {
    /// Returns `None` if the job's rows are not saved.
    pub(crate) fn of_job(record: &JobRecord, states: &[DurableSubtaskState]) -> Option<Self> {
        if record.options.rows_file.is_empty() {
            return None;
        }
        let rows_file = OsStr::from_bytes(&record.options.rows_file).into();
        let mut results = Self { rows_file, left_out: Vec::new(), done: Vec::new() };
        for (id, (subtask, state)) in (0..).map(SubtaskId).zip(record.subtasks.iter().zip(states)) {
            if subtask.cells == 0 {
                if record.options.has_kept_rows {
                    results.left_out.push(MergePart::new(id, subtask, None));
                }
            } else if is_done(state) && record.options.merges.is_empty() {
                results.done.push(MergePart::new(id, subtask, None));
            } else if let Some(meta) = state.result.as_deref().filter(|_| is_done(state)) {
                results.done.push(MergePart::new(id, subtask, Some((state.attempt, *meta))));
            }
        }
        Some(results)
    }

    pub(crate) fn done(&self) -> &[MergePart] {
        &self.done
    }

    /// Copies the results of the kept rows among the job's own, and adds them to the input of its merge.
    pub(crate) fn restore_kept(
        &self,
        results: &ResultStore,
        parts: &mut Vec<MergePart>,
        mut table: Option<&mut TableMergeInput>,
    ) -> Result<(), RowFileError> {
        if self.left_out.is_empty() {
            return Ok(());
        }
        let file = RowFile::open(&self.rows_file)?;
        for stored in file.rows().iter().filter(|stored| stored.row.state != RowState::ToRun) {
            let subtask = SubtaskId(stored.row.number);
            let found = self.left_out.binary_search_by_key(&subtask, |part| part.subtask);
            let position = found.map_err(|_| RowFileError::Damaged(self.rows_file.clone()))?;
            let committed = file.restore(stored, results, subtask)?;
            parts.push(MergePart { committed, ..self.left_out[position].clone() });
            if let Some(row) = table.as_mut().and_then(|table| table.rows.get_mut(subtask.index())) {
                row.part.committed = committed;
                row.failed = None;
                row.is_outdated = stored.row.state == RowState::Outdated;
            }
        }
        parts.sort_by_key(|part| part.subtask);
        Ok(())
    }

    /// Saves the rows that are done. A row whose result is missing or damaged is left to the rerun.
    pub(crate) fn save(&self, results: Option<&ResultStore>) -> Result<(), RowFileError> {
        let mut writer = RowFileWriter::create(&self.rows_file.with_extension("done"))?;
        for part in &self.done {
            let row = done_row(part.subtask.0);
            let Some(((attempt, meta), results)) = part.committed.zip(results) else {
                writer.push(row)?;
                continue;
            };
            if let Ok(reader) = results.open_verified(part.subtask, attempt)
                && reader.meta() == meta
            {
                writer.push_result(row, &reader)?;
            }
        }
        writer.commit(results.is_some())
    }

    /// Saves the rows of a job that ends. Returns a note for the user if they are not saved.
    pub(crate) fn save_at_end(&self, results: Option<&ResultStore>, has_succeeded: bool) -> Option<String> {
        // An operator who attaches must leave no file in the owner's directory.
        let own_uid = nix::unistd::geteuid().as_raw();
        if std::os::unix::fs::MetadataExt::uid(&self.rows_file.metadata().ok()?) != own_uid {
            return None;
        }
        let bytes: u64 = self.done.iter().filter_map(|part| part.committed).map(|(_, meta)| meta.len).sum();
        let why = if bytes > SAVED_BYTES_MAX {
            Some(format!("they exceed {} MiB; --keep keeps them", SAVED_BYTES_MAX >> 20))
        } else if has_succeeded || room::has_room_for_failure(&self.rows_file, bytes, room::STORE_BYTES_MAX) {
            self.save(results).err().map(|error| error.to_string())
        } else {
            Some(format!("those of failed sweeps would exceed {} GiB", room::STORE_BYTES_MAX >> 30))
        };
        if has_succeeded {
            room::on_succeeded(&self.rows_file, room::STORE_BYTES_MAX);
        }
        Some(format!("the results are not saved for --rerun: {}", why?))
    }

    /// Removes what [`Self::restore_kept`] has copied into a job's directory that stays.
    pub(crate) fn remove_restored(&self, results: &ResultStore) {
        for part in &self.left_out {
            // A copy that stays only takes room.
            let _ = results.remove_restored(part.subtask);
        }
    }
}

/// Removes the saved rows of a job whose resume computes some of them again.
pub(crate) fn forget_done_rows(record: &JobRecord) {
    if !record.options.rows_file.is_empty() {
        let _ = std::fs::remove_file(
            Path::new(OsStr::from_bytes(&record.options.rows_file)).with_extension("done"),
        );
    }
}

pub(crate) fn is_done(state: &DurableSubtaskState) -> bool {
    matches!(state.phase, SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed)
}

pub(crate) fn done_row(number: u32) -> Row {
    Row { key: number.into(), number, state: RowState::Done }
}

/// Writes a file of rows that have no results.
pub(crate) fn write_rows(path: &Path, rows: impl IntoIterator<Item = Row>) -> Result<(), RowFileError> {
    let mut writer = RowFileWriter::create(path)?;
    for row in rows {
        writer.push(row)?;
    }
    writer.commit(false)
}
