//! Parses tables with a header: dc's columns in any order, and parameters. Accepts the variants that spreadsheets, numpy, R
//! and pandas write: with titles above the header, an index column, and empty columns and rows.

use super::decimals::DecimalMarkTracker;
use super::header::{HEADER_SEARCH_ROWS, find_header, has_number};
use super::rows::{Row, RowReader, begins_with_colour};
use super::table::{ListRow, SubtaskListBuilder};
use super::{ListLineError, SubtaskList, SubtaskListError, SubtaskListOptions, escape_for_message};
use dc_model::syntax::escape::escape_formula;

/// Removes the apostrophe that a merge has put before a value, for a spreadsheet's sake.
fn unescape_formula(cell: &[u8]) -> &[u8] {
    cell.strip_prefix(b"'").filter(|value| *escape_formula(value) == *cell).unwrap_or(cell)
}

pub(super) fn parse_table(
    text: &[u8],
    separator: u8,
    options: &SubtaskListOptions,
) -> Result<SubtaskList, SubtaskListError> {
    let at = |line: u64| move |problem| SubtaskListError::InvalidLine { line, problem };
    let mut rows = RowReader::new(text, separator);
    let mut top = Vec::new();
    let mut uncommented = 0;
    while uncommented < HEADER_SEARCH_ROWS
        && let Some(row) = rows.next().transpose()?
    {
        uncommented += usize::from(row.comment.is_none());
        top.push(row);
    }
    let header = find_header(&top, options)?;
    let below = &top[header.index + 1..];
    let mut names = header.names;
    while names.last().is_some_and(|name| name.trim_ascii().is_empty()) {
        names.pop();
    }
    let first = below.iter().find(|row| row.comment.is_none());
    let has_row_names =
        first.is_some_and(|row| row.width() == names.len() + 1 && is_row_name(row, separator));
    if has_row_names {
        names.insert(0, b"");
    }
    let mut table = SubtaskListBuilder::new(options);
    table.set_header(&names).map_err(at(top[header.index].line))?;
    let mut decimals = DecimalMarkTracker::default();
    // Among numbers, #100000 is a row that is commented out.
    let begins_with_numbers = below.iter().any(|row| row.comment.is_none() && has_number(&row.texts()[..1]));
    let mut commented_rows = 0;
    let is_merged = names.last().is_some_and(|name| name.starts_with(b"status"));
    for row in below.iter().cloned().map(Ok).chain(rows) {
        let row = row?;
        let mut values = row.texts();
        if let Some(comment) = row.comment {
            let is_remark = comment.starts_with(b" ") || row.width() == 1 && !row.fits(names.len());
            if !is_remark {
                let value = escape_for_message(&[b"#", values[0]].concat());
                return Err(at(row.line)(ListLineError::RowOrComment { value }));
            }
            commented_rows += usize::from(row.fits(names.len()));
            continue;
        }
        if begins_with_numbers && !row.fields[0].is_quoted && begins_with_colour(values[0]) {
            return Err(at(row.line)(ListLineError::RowOrComment { value: escape_for_message(values[0]) }));
        }
        if !row.fits(names.len()) {
            let found = if values.len() < names.len() { values.len() } else { row.width() };
            return Err(at(row.line)(ListLineError::FieldCount { found, expected: names.len() }));
        }
        values.truncate(names.len());
        if is_merged {
            values.iter_mut().for_each(|value| *value = unescape_formula(value));
        }
        // Spreadsheets separate fields by semicolons if their numbers have decimal commas.
        let mut with_points = Vec::new();
        if separator == b';' {
            with_points.extend(values.iter().map(|value| decimals.normalize_decimal_mark(row.line, value)));
            values = with_points.iter().map(|value| &value[..]).collect();
        }
        table.add_row(row.line, ListRow { values: &values, args: None }).map_err(at(row.line))?;
    }
    decimals.check_ambiguous_numbers()?;
    let mut list = table.finish()?;
    if commented_rows > 0 {
        list.notes.push(format!("rows that are commented out: {commented_rows}"));
    }
    Ok(list)
}

/// Whether the first row begins with an index as R writes it, which has no name in the header. Between commas, a plain
/// number may as well be the start of one with a decimal comma.
fn is_row_name(first: &Row<'_>, separator: u8) -> bool {
    let field = &first.fields[0];
    field.is_quoted || separator != b',' && field.text == b"1"
}

/// Detects the field separator: the one in Excel's `sep=` line, or else the most frequent one outside quotes in the
/// first line that has any.
pub(super) fn detect_separator(text: &[u8], options: &SubtaskListOptions) -> u8 {
    let lines = text.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    for line in
        lines.filter(|line| !line.starts_with(b"#") || begins_with_colour(line)).take(HEADER_SEARCH_ROWS)
    {
        if let Some([separator]) = line.strip_prefix(b"sep=") {
            return *separator;
        }
        if options.names_column(line) {
            // The table has one column.
            break;
        }
        let plain: Vec<u8> = line.split(|byte| *byte == b'"').step_by(2).flatten().copied().collect();
        let count = |separator: u8| plain.iter().filter(|byte| **byte == separator).count();
        let most = b"\t;,".iter().copied().max_by_key(|separator| count(*separator));
        if let Some(separator) = most.filter(|separator| count(*separator) > 0) {
            return separator;
        }
    }
    b','
}

#[cfg(test)]
#[path = "tables_tests.rs"]
mod tests;
