//! Tells the format of a list from its name and its first lines.

use super::header::{evidence_of_header, has_number};
use super::plain::{is_plain_header, parse_integral_float, words};
use super::rows::begins_with_colour;
use super::table::parse_args;
use super::{ListLineError, SubtaskListError, SubtaskListOptions};

/// The file format of a subtask list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SubtaskListFormat {
    /// Lines of a name, a cost and arguments.
    Plain,
    /// A table with commas, semicolons or tabs between its columns.
    Csv,
    /// A table with spaces between its columns.
    Spaced,
    JsonLines,
}

/// A line of the file, with its number.
struct Line<'a> {
    number: u64,
    text: &'a [u8],
}

impl SubtaskListFormat {
    /// # Errors
    /// When the text is as likely a table as a plain list.
    pub(super) fn detect(
        extension: Option<&str>,
        text: &[u8],
        options: &SubtaskListOptions,
    ) -> Result<Self, SubtaskListError> {
        let extension = extension.unwrap_or_default().to_ascii_lowercase();
        let is_csv = matches!(extension.as_str(), "csv" | "tsv");
        // In a plain list no name begins with a bracket or contains a comma.
        let has_bracket = matches!(text.trim_ascii_start().first(), Some(b'{' | b'['));
        if matches!(extension.as_str(), "json" | "jsonl" | "ndjson") || has_bracket && !is_csv {
            return Ok(Self::JsonLines);
        }
        let is_comment = |line: &Line<'_>| line.text.starts_with(b"#") && !begins_with_colour(line.text);
        let lines = || {
            let all = (1..).zip(text.split(|byte| *byte == b'\n'));
            all.map(|(number, text)| Line { number, text: text.trim_ascii() })
                .filter(|line| !line.text.is_empty())
        };
        let comments: Vec<Line<'_>> = lines().take_while(is_comment).collect();
        let mut rows = lines().filter(|line| !is_comment(line)).map(|line| line.text);
        let Some(first) = rows.next() else { return Ok(if is_csv { Self::Csv } else { Self::Plain }) };
        let first_values = values(first);
        let second_values = values(rows.next().unwrap_or_default());
        let fields: Vec<&[u8]> = first_values.iter().map(Vec::as_slice).collect();
        let second: Vec<&[u8]> = second_values.iter().map(Vec::as_slice).collect();
        let names_one = |names: &[&[u8]]| names.iter().any(|name| options.names_column(name));
        let has_named_comment = comments.iter().any(|comment| names_one(&words(&comment.text[1..])));
        let has_separator = |text: &[u8]| text.iter().any(|byte| b",;\t".contains(byte));

        if is_csv {
            let are_numbers = |row: &[&[u8]]| row.iter().all(|field| has_number(&[field]));
            let has_words =
                names_one(&fields) || are_numbers(&fields) || are_numbers(&second) && second.len() > 1;
            let fits_comment = comments.iter().any(|comment| words(&comment.text[1..]).len() == fields.len());
            let is_spaced = fields.len() > 1
                && !has_separator(first)
                && !second.iter().any(|field| has_separator(field))
                && !options.names_column(first)
                && (has_words || has_named_comment && fits_comment);
            return Ok(if is_spaced { Self::Spaced } else { Self::Csv });
        }
        let separated: Vec<_> = first.split(|byte| b",;\t".contains(byte)).map(<[u8]>::trim_ascii).collect();
        let has_tabs = first.contains(&b'\t');
        let table = if has_tabs || fields.len() == 1 { Self::Csv } else { Self::Spaced };
        if has_separator(words(first)[0]) {
            return Ok(Self::Csv);
        }
        if is_plain_header(&fields) && !has_tabs && !names_one(&fields) {
            return Ok(Self::Plain);
        }
        let has_cost = fields.get(1).is_some_and(|field| is_whole_number(field));
        if !has_cost && evidence_of_header(&separated, options) > 0 {
            return Ok(Self::Csv);
        }
        let are_names = fields.iter().all(|field| is_column_name(field));
        // R writes no name for its index.
        let has_index = second.len() == fields.len() + 1 && second[0] == b"1";
        let has_values_below = has_number(&second) && (second.len() == fields.len() || has_index);
        let is_named = names_one(&fields) && !has_number(&fields) || evidence_of_header(&fields, options) > 1;
        if is_named || are_names && (has_tabs || has_values_below) {
            return Ok(table);
        }
        for comment in &comments {
            let names: Vec<_> = comment.text[1..]
                .split(|byte| b" \t,".contains(byte))
                .filter(|name| !name.is_empty())
                .collect();
            if names_one(&names) && (has_tabs || names.len() == fields.len()) {
                return Ok(table);
            }
            let has_cells = names.get(1).is_some_and(|name| name.eq_ignore_ascii_case(b"cells"));
            if names.len() != fields.len() || has_cells || !names.iter().all(|name| is_column_name(name)) {
                continue;
            }
            let begins_with_number = has_number(&fields[..1]);
            if !has_cost && (has_number(&fields) || has_tabs)
                || begins_with_number && !is_whole_number(fields[0])
            {
                return Ok(table);
            }
            // As a plain list, such a file would lose a parameter, or the rows in which it is 0.
            let mut rows = lines().filter(|line| !is_comment(line));
            if begins_with_number || rows.any(|row| words(row.text).get(1) == Some(&&b"0"[..])) {
                let problem = ListLineError::TableOrPlainList;
                return Err(SubtaskListError::InvalidLine { line: comment.number, problem });
            }
        }
        Ok(Self::Plain)
    }
}

/// The words of a line without their quotes, if these are in pairs.
fn values(line: &[u8]) -> Vec<Vec<u8>> {
    parse_args("", line).unwrap_or_else(|_| words(line).into_iter().map(<[u8]>::to_vec).collect())
}

fn is_whole_number(field: &[u8]) -> bool {
    field.iter().all(u8::is_ascii_digit) || parse_integral_float(field).is_some()
}

/// Whether a word may name a column. Paths and options are the words of a command.
fn is_column_name(word: &[u8]) -> bool {
    word.first()
        .is_some_and(|first| first.is_ascii_alphabetic() || !first.is_ascii() || b"_([".contains(first))
}
