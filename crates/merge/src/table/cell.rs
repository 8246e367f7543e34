//! The cells of a table: the text of a result, the columns that it names, and the quoting of CSV.

use crate::{Layout, MergeError, MergePart, value};
use dc_model::job::TABLE_RESULT_BYTES_MAX;
use dc_model::syntax::escape::escape_formula;
use dc_spool::result::ResultReader;
use std::collections::HashSet;
use std::io::Read;

/// The name of the table column for results that name no columns.
pub(super) const DEFAULT_COLUMN_NAME: &[u8] = b"result";

/// Reads and verifies a result as text: opaque bytes are text without the blanks around it, typed values are
/// numbers with a blank between.
pub(crate) fn read_result_as_text(part: &MergePart, reader: &ResultReader) -> Result<Vec<u8>, MergeError> {
    let (head, bytes) = (reader.format(), reader.meta().len);
    if bytes > TABLE_RESULT_BYTES_MAX as u64 {
        return Err(MergeError::LongText { subtask: part.label(), bytes, max: TABLE_RESULT_BYTES_MAX });
    }
    let mut payload = Vec::with_capacity(bytes as usize);
    reader.payload().read_to_end(&mut payload).map_err(|error| part.read_error(error))?;
    if head.layout != Layout::Bytes {
        let values =
            payload.chunks_exact(head.dtype.bytes()).map(|bytes| value::format_value(head.dtype, bytes));
        return Ok(values.collect::<Vec<_>>().join(" ").into_bytes());
    }
    if payload.contains(&0) {
        return Err(MergeError::NoText { subtask: part.label() });
    }
    Ok(payload.trim_ascii().to_vec())
}

/// The columns that a result fills, with their values: one for each line if all lines are `name=value` with distinct
/// names; otherwise one column with the whole text. An empty result fills none.
pub(super) fn result_fields(text: &[u8]) -> Vec<(&[u8], &[u8])> {
    let mut names = HashSet::new();
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).filter(|line| !line.is_empty());
    let named = lines.map(|line| split_name_and_value(line).filter(|(name, _)| names.insert(*name)));
    let named = named.collect::<Option<Vec<_>>>();
    named.unwrap_or_else(|| vec![(DEFAULT_COLUMN_NAME, text)])
}

/// Splits `name=value`. A name has letters, digits and `_.-`, and begins with a letter or `_`.
fn split_name_and_value(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let (name, value) = line.split_at_checked(line.iter().position(|byte| *byte == b'=')?)?;
    let name = name.trim_ascii();
    let letter = |byte: &u8| byte.is_ascii_alphabetic() || *byte == b'_' || !byte.is_ascii();
    let is_name = name.first().is_some_and(letter)
        && name.iter().all(|byte| letter(byte) || byte.is_ascii_digit() || b".-".contains(byte));
    is_name.then(|| (name, value.get(1..).unwrap_or_default().trim_ascii()))
}

/// Appends a row, with CSV's quotes where a cell needs them, and without formulas.
pub(super) fn append_csv_row<'a>(out: &mut Vec<u8>, separator: u8, cells: impl Iterator<Item = &'a [u8]>) {
    for (at, cell) in cells.enumerate() {
        let cell = &*escape_formula(cell);
        if at > 0 {
            out.push(separator);
        }
        // Many readers take a line that begins with # for a comment, and remove the blanks around a field.
        let is_comment = at == 0 && cell.starts_with(b"#");
        if is_comment
            || cell.trim_ascii() != cell
            || cell.iter().any(|byte| *byte == separator || b"\"\r\n".contains(byte))
        {
            out.push(b'"');
            for byte in cell {
                out.extend(std::iter::repeat_n(*byte, if *byte == b'"' { 2 } else { 1 }));
            }
            out.push(b'"');
        } else {
            out.extend_from_slice(cell);
        }
    }
    out.push(b'\n');
}
