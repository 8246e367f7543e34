//! Splits the text of a table into rows and fields, and keeps what CSV readers forget: lines, quotes and comments.

use super::{ListLineError, SubtaskListError};
use csv_core::ReadFieldResult;

const FIELD_CHUNK_BYTES: usize = 256;

#[derive(Clone, Debug)]
pub(super) struct Field {
    /// The value, without its quotes and the blanks outside them.
    pub text: Vec<u8>,
    pub is_quoted: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Row<'a> {
    pub line: u64,
    pub fields: Vec<Field>,
    /// If the line begins with `#`, the text after it, from which the fields are.
    pub comment: Option<&'a [u8]>,
}

impl Row<'_> {
    pub fn texts(&self) -> Vec<&[u8]> {
        self.fields.iter().map(|field| &field.text[..]).collect()
    }

    pub fn filled_columns(&self) -> Vec<usize> {
        (0..self.fields.len()).filter(|column| !self.fields[*column].text.is_empty()).collect()
    }

    /// The number of fields up to the last that is filled.
    pub fn width(&self) -> usize {
        self.fields.iter().rposition(|field| !field.text.is_empty()).map_or(0, |last| last + 1)
    }

    /// Whether a header of so many columns fits this row.
    pub fn fits(&self, columns: usize) -> bool {
        (self.width()..=self.fields.len()).contains(&columns)
    }

    /// Spreadsheets add empty rows. A lone `""` is how pandas writes an empty value in a table of one column.
    fn is_blank(&self) -> bool {
        self.width() == 0 && !matches!(self.fields[..], [Field { is_quoted: true, .. }])
    }
}

/// Whether a text begins with a colour such as #ff0000, which is a value and no comment.
pub(super) fn begins_with_colour(text: &[u8]) -> bool {
    let digits = text.strip_prefix(b"#").unwrap_or_default();
    let digits = digits.split(|byte| byte.is_ascii_whitespace() || b",;".contains(byte)).next();
    digits.is_some_and(|digits| matches!(digits.len(), 6 | 8) && digits.iter().all(u8::is_ascii_hexdigit))
}

/// Yields the rows that are not blank.
pub(super) struct RowReader<'a> {
    rest: &'a [u8],
    line: u64,
    parser: csv_core::Reader,
}

impl<'a> RowReader<'a> {
    pub fn new(text: &'a [u8], separator: u8) -> Self {
        Self { rest: text, line: 1, parser: csv_core::ReaderBuilder::new().delimiter(separator).build() }
    }

    /// Reads the fields at the start of `text`, and moves it to their end. Returns `None` if a quote is not closed.
    fn read_fields(&mut self, text: &mut &[u8]) -> Option<Vec<Field>> {
        self.parser.reset();
        let mut fields = Vec::new();
        let mut chunk = [0; FIELD_CHUNK_BYTES];
        loop {
            *text = without_leading_spaces(text);
            let start = *text;
            let mut field = Field { text: Vec::new(), is_quoted: start.starts_with(b"\"") };
            let (is_last, terminator_bytes) = loop {
                let (result, read, written) = self.parser.read_field(text, &mut chunk);
                field.text.extend(&chunk[..written]);
                *text = &text[read..];
                match result {
                    ReadFieldResult::InputEmpty | ReadFieldResult::OutputFull => {}
                    ReadFieldResult::Field { record_end } => break (record_end, read.min(1)),
                    ReadFieldResult::End => break (true, 0),
                }
            };
            let written = &start[..start.len() - text.len() - terminator_bytes];
            if field.is_quoted {
                let quotes = written.iter().filter(|byte| **byte == b'"').count();
                if terminator_bytes == 0 && quotes % 2 == 1 {
                    return None;
                }
                let blanks_after = written.len() - written.trim_ascii_end().len();
                field.text.truncate(field.text.len().saturating_sub(blanks_after));
            } else {
                field.text = field.text.trim_ascii().to_vec();
            }
            fields.push(field);
            if is_last {
                return Some(fields);
            }
        }
    }

    fn read_row(&mut self) -> Result<Row<'a>, SubtaskListError> {
        let start = without_leading_spaces(self.rest);
        let first_line = start.split_inclusive(|byte| *byte == b'\n').next().unwrap_or_default();
        let mut row = Row { line: self.line, fields: Vec::new(), comment: None };
        let mut rest = &start[first_line.len()..];
        if first_line.starts_with(b"#") && !begins_with_colour(first_line) {
            let mut comment = first_line[1..].trim_ascii_end();
            row.comment = Some(comment);
            row.fields = self.read_fields(&mut comment).unwrap_or_default();
        } else if !first_line.trim_ascii().is_empty() {
            let unclosed =
                SubtaskListError::InvalidLine { line: row.line, problem: ListLineError::UnclosedField };
            rest = start;
            row.fields = self.read_fields(&mut rest).ok_or(unclosed)?;
        }
        let passed = &start[..start.len() - rest.len()];
        self.line += passed.iter().filter(|byte| **byte == b'\n').count() as u64;
        self.rest = rest;
        Ok(row)
    }
}

impl<'a> Iterator for RowReader<'a> {
    type Item = Result<Row<'a>, SubtaskListError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.rest.is_empty() {
            match self.read_row() {
                Ok(row) if row.is_blank() => {}
                row => return Some(row),
            }
        }
        None
    }
}

fn without_leading_spaces(text: &[u8]) -> &[u8] {
    &text[text.iter().take_while(|byte| **byte == b' ').count()..]
}
