//! Merges results into a table: a row for each subtask, with its parameters, its result and its status.

pub(crate) mod cell;

use crate::{MergeError, MergePart, ResultStreamError};
use cell::{DEFAULT_COLUMN_NAME, append_csv_row, read_result_as_text, result_fields};
use dc_model::SubtaskArgs;
use dc_spool::result::ResultStore;
use dc_sys::files::AtomicFile;
use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::io::Write;
use std::path::Path;

/// The maximum number of table columns that the results may name; even an empty cell takes a byte in every row.
const RESULT_COLUMNS_MAX: usize = 1000;
/// The table's rows are buffered, and written in chunks of at least this length.
const WRITE_CHUNK_BYTES: usize = 256 << 10;

/// The input of a table merge: the names of the parameter columns, and a row for each subtask.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TableMergeInput {
    /// Names of the columns before the results.
    pub columns: Vec<Vec<u8>>,
    pub rows: Vec<SubtaskTableRow>,
}

/// A subtask's row in a merged table: its result, its parameters, and why it failed, if it did.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SubtaskTableRow {
    pub part: MergePart,
    /// A value for each of [`TableMergeInput::columns`].
    pub values: SubtaskArgs,
    /// Why there is no result; `None` for a completed subtask.
    pub failed: Option<Cow<'static, str>>,
    /// Whether the result is kept from a run before the program changed.
    pub is_outdated: bool,
}

/// Merges the results into a table in the file `target`, with `separator` between cells. With `is_whole` a completed
/// subtask without a result is an error; otherwise its row says so.
///
/// # Errors
/// When a result is missing, not what was committed, or no text, or writing fails; the target is then unchanged.
pub fn table(
    target: &Path,
    sheet: &TableMergeInput,
    separator: u8,
    is_whole: bool,
    results: &ResultStore,
) -> Result<(), MergeError> {
    write_table_into(
        AtomicFile::for_target(target)?,
        &ResultTableWriter { sheet, separator, is_whole, results },
    )
}

/// Like [`table`], but writes to a stream, after every result is verified.
pub fn stream_table(
    out: &mut dyn Write,
    sheet: &TableMergeInput,
    separator: u8,
    is_whole: bool,
    results: &ResultStore,
) -> Result<(), ResultStreamError> {
    let table = ResultTableWriter { sheet, separator, is_whole, results };
    table.write(&table.collect_columns()?, |rows| out.write_all(rows).map_err(ResultStreamError::Output))
}

fn write_table_into(mut file: AtomicFile, table: &ResultTableWriter<'_>) -> Result<(), MergeError> {
    table.write(&table.collect_columns()?, |rows| Ok::<_, MergeError>(file.append(rows)?))?;
    Ok(file.commit_target()?)
}

struct ResultTableWriter<'a> {
    sheet: &'a TableMergeInput,
    separator: u8,
    is_whole: bool,
    results: &'a ResultStore,
}

/// The columns that results fill, in the order of their first appearance.
#[derive(Default)]
struct ResultColumns {
    names: Vec<Vec<u8>>,
    index_by_name: HashMap<Vec<u8>, usize>,
}

impl ResultTableWriter<'_> {
    /// Reads and verifies every result, and collects the columns that they name.
    fn collect_columns(&self) -> Result<ResultColumns, MergeError> {
        let mut columns = ResultColumns::default();
        let mut has_results = false;
        for row in &self.sheet.rows {
            if row.values.iter().count() != self.sheet.columns.len() {
                return Err(MergeError::NoParameters { subtask: row.part.label() });
            }
            let Some(text) = self.result_text(row)? else { continue };
            has_results = true;
            for (name, _) in result_fields(&text) {
                if columns.index_by_name.contains_key(name) {
                    continue;
                }
                if columns.names.len() == RESULT_COLUMNS_MAX {
                    return Err(MergeError::Columns { subtask: row.part.label(), max: RESULT_COLUMNS_MAX });
                }
                columns.index_by_name.insert(name.to_vec(), columns.names.len());
                columns.names.push(name.to_vec());
            }
        }
        if has_results && columns.names.is_empty() {
            columns.names.push(DEFAULT_COLUMN_NAME.to_vec());
        }
        Ok(columns)
    }

    /// Reads the result of a row's subtask as text; `None` if it has no result and need not have one.
    fn result_text(&self, row: &SubtaskTableRow) -> Result<Option<Vec<u8>>, MergeError> {
        if row.failed.is_some() || (row.part.committed.is_none() && !self.is_whole) {
            return Ok(None);
        }
        read_result_as_text(&row.part, &row.part.open_result(self.results)?).map(Some)
    }

    /// Writes the header and all rows.
    fn write<E: From<MergeError>>(
        &self,
        columns: &ResultColumns,
        mut take: impl FnMut(&[u8]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut piece = Vec::with_capacity(WRITE_CHUNK_BYTES);
        let names = self.sheet.columns.iter().chain(&columns.names).map(Vec::as_slice);
        let names = make_column_names_unique(names.chain([&b"status"[..]]));
        append_csv_row(&mut piece, self.separator, names.iter().map(Vec::as_slice));
        for row in &self.sheet.rows {
            let text = self.result_text(row)?;
            let mut cells = vec![&b""[..]; columns.names.len()];
            for (name, value) in text.iter().flat_map(|text| result_fields(text)) {
                // All names are known: a result that has changed since is rejected when it is opened.
                if let Some(cell) = columns.index_by_name.get(name).and_then(|at| cells.get_mut(*at)) {
                    *cell = value;
                }
            }
            let status = match (&row.failed, &text) {
                (Some(why), _) => why,
                (None, None) => "no result",
                (None, Some(_)) if row.is_outdated => "done by an earlier program",
                (None, Some(_)) => "done",
            };
            append_csv_row(
                &mut piece,
                self.separator,
                row.values.iter().chain(cells).chain([status.as_bytes()]),
            );
            if piece.len() >= WRITE_CHUNK_BYTES {
                take(&piece)?;
                piece.clear();
            }
        }
        take(&piece)
    }
}

/// Makes column names unique: a name that is already taken gets a number, from `_2` on.
fn make_column_names_unique<'a>(names: impl Iterator<Item = &'a [u8]>) -> Vec<Vec<u8>> {
    let mut taken = HashSet::new();
    let mut all = Vec::new();
    for name in names {
        let mut free = name.to_vec();
        let mut number = 2;
        while !taken.insert(free.clone()) {
            free = [name, format!("_{number}").as_bytes()].concat();
            number += 1;
        }
        all.push(free);
    }
    all
}

#[cfg(test)]
#[path = "table_tests.rs"]
mod tests;
