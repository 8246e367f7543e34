//! Parses CSV lists with a header: dc's columns in any order, and parameters. Accepts the variants that
//! spreadsheets, R and pandas write: separated by commas, semicolons or tabs, with titles above the header,
//! an index column, and empty columns and rows.

use super::decimals::DecimalMarkTracker;
use super::table::{ListRow, SubtaskListBuilder, builtin_column};
use super::{ListLineError, SubtaskList, SubtaskListError, SubtaskListOptions};
use csv::ByteRecord;
use std::borrow::Cow;

/// How many rows at the top of a CSV file are searched for the header.
const HEADER_SEARCH_ROWS: usize = 10;

const ROW_NAMES_NOTE: &str = "the rows have one field more than the header, so the first is skipped as an index; name all columns to use it";

pub(super) fn parse_csv(text: &[u8], options: &SubtaskListOptions) -> Result<SubtaskList, SubtaskListError> {
    let text = &uncomment_header(text)[..];
    let at = |line: u64| move |problem| SubtaskListError::InvalidLine { line, problem };
    let separator = detect_delimiter(text);
    if let Some(line) = find_unclosed_quote(text, separator) {
        return Err(at(line)(ListLineError::UnclosedField));
    }
    let mut reader = csv::ReaderBuilder::new();
    let reader = reader.has_headers(false).flexible(true).comment(Some(b'#')).delimiter(separator);
    let mut lines = CsvLineTracker { bytes: text, offset: 0, line: 1 };
    // Reading from memory cannot fail, and `flexible` accepts rows of any length, so no row is lost here.
    let records = reader.from_reader(text).into_byte_records().filter_map(Result::ok);
    let mut rows = records.map(|row| (lines.line_of_row(&row), row)).filter(|(_, row)| !is_blank_row(row));
    let mut above: Vec<(u64, ByteRecord)> = rows.by_ref().take(HEADER_SEARCH_ROWS).collect();
    let begin = find_header_row(&above);
    let mut below = above.split_off(begin.min(above.len())).into_iter();
    let (line, header) = below.next().ok_or(SubtaskListError::Empty)?;
    let mut names: Vec<&[u8]> = header.iter().collect();
    while names.last().is_some_and(|name| name.trim_ascii().is_empty()) {
        names.pop();
    }
    // R writes a column of row names without a name in the header.
    let mut below = below.chain(rows).peekable();
    let has_row_names =
        below.peek().is_some_and(|(_, row)| row.len() == header.len() + 1 && !is_last_field_blank(row));
    if has_row_names {
        names.insert(0, b"");
    }
    let mut table = SubtaskListBuilder::new(options);
    table.set_header(&names).map_err(at(line))?;
    // Spreadsheets separate fields by semicolons if their numbers have decimal commas.
    let has_commas = separator == b';';
    let mut decimals = DecimalMarkTracker::default();
    for (line, row) in below {
        let fields: Vec<_> = row
            .iter()
            .map(|field| if has_commas { decimals.normalize_decimal_mark(line, field) } else { field.into() })
            .collect();
        let mut values: Vec<&[u8]> = fields.iter().map(|field| &field[..]).collect();
        while values.len() > names.len() && values.last().is_some_and(|value| value.trim_ascii().is_empty()) {
            values.pop();
        }
        if values.len() != names.len() {
            return Err(at(line)(ListLineError::FieldCount { found: values.len(), expected: names.len() }));
        }
        table.add_row(line, ListRow { values: &values, args: None }).map_err(at(line))?;
    }
    let note = decimals.check_ambiguous_numbers()?;
    let mut list = table.finish()?;
    list.notes.extend(note);
    if has_row_names {
        list.notes.push(ROW_NAMES_NOTE.to_owned());
    }
    let commented_rows = count_commented_rows(text, line, separator);
    if commented_rows > 0 {
        list.notes.push(format!(
            "rows that are left out because they begin with #: {commented_rows}; quote a value that begins so"
        ));
    }
    Ok(list)
}

fn is_blank_row(row: &ByteRecord) -> bool {
    row.iter().all(|field| field.trim_ascii().is_empty())
}

fn is_last_field_blank(row: &ByteRecord) -> bool {
    row.iter().next_back().is_none_or(|field| field.trim_ascii().is_empty())
}

/// The index of the header among the first rows: the first row that names one of dc's columns; else the first
/// with two names, or with an index and one name; else the first.
fn find_header_row(rows: &[(u64, ByteRecord)]) -> usize {
    let has_known = |(_, row): &(u64, ByteRecord)| row.iter().any(|field| builtin_column(field).is_some());
    let has_two =
        |(_, row): &(u64, ByteRecord)| row.iter().filter(|field| !field.trim_ascii().is_empty()).count() > 1;
    if let Some(index) = rows.iter().position(has_known) {
        return index;
    }
    let Some(index) = rows.iter().position(has_two) else { return 0 };
    match index.checked_sub(1) {
        Some(above) if is_header_of_indexed_column(&rows[above].1, &rows[index].1) => above,
        _ => index,
    }
}

/// Whether a row is the header that pandas and R write for an index and a single column.
fn is_header_of_indexed_column(row: &ByteRecord, next: &ByteRecord) -> bool {
    filled_columns(row) == [1] && filled_columns(next) == [0, 1]
}

fn filled_columns(row: &ByteRecord) -> Vec<usize> {
    (0..row.len()).filter(|column| !row[*column].trim_ascii().is_empty()).collect()
}

/// How many lines below the header look like rows, and are comments.
fn count_commented_rows(text: &[u8], header_line: u64, separator: u8) -> usize {
    let lines = text.split(|byte| *byte == b'\n').skip(header_line as usize);
    lines.filter(|line| line.starts_with(b"#") && line.contains(&separator)).count()
}

/// Removes the leading `#` if the first line is a header written as a comment.
fn uncomment_header(text: &[u8]) -> Cow<'_, [u8]> {
    let begin = text.iter().position(|byte| !byte.is_ascii_whitespace()).unwrap_or(0);
    let first = text.get(begin..).unwrap_or_default().split(|byte| *byte == b'\n').next().unwrap_or_default();
    let columns = first.strip_prefix(b"#").unwrap_or_default().split(|byte| b",;\t".contains(byte));
    if columns.filter(|column| builtin_column(column).is_some()).count() < 2 {
        return Cow::Borrowed(text);
    }
    let mut text = text.to_vec();
    text.iter_mut().skip(begin).take(1).for_each(|byte| *byte = b' ');
    Cow::Owned(text)
}

/// Detects the field separator: the one in Excel's `sep=` line, or else the most frequent one outside quotes in the
/// first line that has any.
fn detect_delimiter(text: &[u8]) -> u8 {
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii_end);
    for line in lines.filter(|line| !line.starts_with(b"#")).take(HEADER_SEARCH_ROWS) {
        if let Some([delimiter]) = line.strip_prefix(b"sep=") {
            return *delimiter;
        }
        let plain: Vec<u8> = line.split(|byte| *byte == b'"').step_by(2).flatten().copied().collect();
        let count = |delimiter: u8| plain.iter().filter(|byte| **byte == delimiter).count();
        let most = b"\t;,".iter().copied().max_by_key(|delimiter| count(*delimiter));
        if let Some(delimiter) = most.filter(|delimiter| count(*delimiter) > 0) {
            return delimiter;
        }
    }
    b','
}

/// Tracks the line numbers of rows: the CSV reader reports a row's position before the empty lines and
/// comments that precede it.
struct CsvLineTracker<'a> {
    bytes: &'a [u8],
    offset: usize,
    line: u64,
}

impl CsvLineTracker<'_> {
    /// Returns the number of the line on which `row` starts.
    fn line_of_row(&mut self, row: &csv::ByteRecord) -> u64 {
        let begin =
            row.position().and_then(|place| usize::try_from(place.byte()).ok()).unwrap_or(self.offset);
        let passed = self.bytes.get(self.offset..begin).unwrap_or_default();
        self.line += passed.iter().filter(|byte| **byte == b'\n').count() as u64;
        self.offset = begin.max(self.offset);
        while let Some(length) = self.bytes.get(self.offset..).and_then(skippable_line_len) {
            self.offset += length;
            self.line += 1;
        }
        self.line
    }
}

/// The length of the text's first line, if that is complete, and either empty or a comment.
fn skippable_line_len(text: &[u8]) -> Option<usize> {
    let length = text.iter().position(|byte| *byte == b'\n')? + 1;
    let line = text.get(..length)?;
    (line.starts_with(b"#") || line.iter().all(|byte| matches!(byte, b'\r' | b'\n'))).then_some(length)
}

/// Returns the line on which an unclosed quoted field starts. Without this check the field would swallow the rest of
/// the file.
fn find_unclosed_quote(bytes: &[u8], delimiter: u8) -> Option<u64> {
    enum CsvScanState {
        LineStart,
        FieldStart,
        Unquoted,
        Quoted,
        AfterQuote,
        Comment,
    }
    let (mut at, mut line, mut quote_line) = (CsvScanState::LineStart, 1, 1);
    for byte in bytes {
        at = match (at, byte) {
            (CsvScanState::Quoted, b'"') => CsvScanState::AfterQuote,
            (CsvScanState::Quoted, _) => CsvScanState::Quoted,
            // A doubled quote stands for one quote, and the field continues.
            (CsvScanState::AfterQuote, b'"') => CsvScanState::Quoted,
            (CsvScanState::LineStart | CsvScanState::FieldStart, b'"') => {
                quote_line = line;
                CsvScanState::Quoted
            }
            (CsvScanState::LineStart, b'#') => CsvScanState::Comment,
            (_, b'\n') => CsvScanState::LineStart,
            (CsvScanState::Comment, _) => CsvScanState::Comment,
            (_, byte) if *byte == delimiter => CsvScanState::FieldStart,
            _ => CsvScanState::Unquoted,
        };
        line += u64::from(*byte == b'\n');
    }
    matches!(at, CsvScanState::Quoted).then_some(quote_line)
}

#[cfg(test)]
#[path = "tables_tests.rs"]
mod tests;
