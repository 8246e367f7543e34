//! Plain lists: lines `name cells [cores] [args…]`.
//!
//! Fields are separated by spaces or tabs. Blank lines are ignored, and so is everything from a `#` at the
//! start of a field. Text between double or single quotes is taken literally, including spaces and `#`; there
//! are no escapes and no variables. The third field is the number of cores if it consists of unquoted digits:
//! an argument like that must be quoted, or follow the cores.

use super::commands::looks_like_commands;
use super::table::{SubtaskListBuilder, parse_name};
use super::{
    ListLineError, SubtaskList, SubtaskListError, SubtaskListOptions, escape_for_message, is_valid_name,
};
use dc_model::Subtask;

pub(super) fn parse_plain(
    text: &[u8],
    options: &SubtaskListOptions,
) -> Result<SubtaskList, SubtaskListError> {
    let mut table = SubtaskListBuilder::new(options);
    table.parse_command();
    let allow_empty_fields = has_empty_tab_fields(text);
    let mut is_first = true;
    for (line, text_of_line) in (1..).zip(text.split(|byte| *byte == b'\n')) {
        let row = text_of_line.strip_suffix(b"\r").unwrap_or(text_of_line);
        let at = |problem| match looks_like_commands(text) {
            true => SubtaskListError::LooksLikeCommands { line, problem },
            false => SubtaskListError::InvalidLine { line, problem },
        };
        if row.iter().all(|byte| is_blank(*byte)) || row.trim_ascii_start().starts_with(b"#") {
            continue;
        }
        if std::mem::take(&mut is_first) && is_plain_header(&words(row)) {
            continue;
        }
        if let Some(mut subtask) = parse_subtask_line(row, options, allow_empty_fields).map_err(at)? {
            let command = table.command_words(&[]);
            if !command.is_empty() {
                subtask.args = command.iter().map(Vec::as_slice).chain(subtask.args.iter()).collect();
            }
            table.push(line, subtask).map_err(at)?;
        }
    }
    table.finish()
}

/// Whether these words name the fields of a plain list, in their order.
pub(super) fn is_plain_header(words: &[&[u8]]) -> bool {
    let header = words.join(&b' ').to_ascii_lowercase();
    let Some(rest) = header.strip_prefix(b"name cells") else { return false };
    matches!(rest.strip_prefix(b" cores").unwrap_or(rest), b"" | b" args" | b" arguments")
}

/// The words of a line, whatever quotes it has.
pub(super) fn words(line: &[u8]) -> Vec<&[u8]> {
    line.split(|byte| is_blank(*byte)).filter(|word| !word.is_empty()).collect()
}

/// Whether columns are separated by single tabs, so that two tabs enclose an empty field: all lines have the
/// same number of tabs, and a column is empty in some but not all lines.
fn has_empty_tab_fields(text: &[u8]) -> bool {
    if !text.windows(2).any(|pair| pair == b"\t\t") {
        return false;
    }
    let lines = text.split(|byte| *byte == b'\n').map(|line| line.strip_suffix(b"\r").unwrap_or(line));
    let mut rows = lines.filter(|line| !line.trim_ascii().is_empty() && !line.starts_with(b"#"));
    let shape =
        |line: &[u8]| -> Vec<bool> { line.split(|byte| *byte == b'\t').map(<[u8]>::is_empty).collect() };
    let Some(first) = rows.next().map(shape) else { return false };
    let mut differs = false;
    let all_alike = rows.map(shape).all(|shape| {
        differs |= shape != first;
        shape.len() == first.len()
    });
    all_alike && differs
}

/// Parses the subtask on a line, if there is one. With `allow_empty_fields`, two tabs enclose an empty field.
fn parse_subtask_line(
    text: &[u8],
    options: &SubtaskListOptions,
    allow_empty_fields: bool,
) -> Result<Option<Subtask>, ListLineError> {
    if let Some(at) = text.iter().position(|byte| *byte == 0) {
        return Err(ListLineError::NulByte { column: at + 1 });
    }
    let is_empty = |column: usize| {
        allow_empty_fields && text.split(|byte| *byte == b'\t').nth(column).is_some_and(<[u8]>::is_empty)
    };
    let mut fields = FieldTokenizer::new(text);
    let Some(name) = fields.try_next()? else { return Ok(None) };
    let is_quoted = matches!(name.raw.first(), Some(b'"' | b'\''));
    // Letters of other alphabets need no quotes.
    let ascii: Vec<u8> = name.raw.iter().map(|byte| if byte.is_ascii() { *byte } else { b'_' }).collect();
    if !is_quoted && !is_valid_name(&ascii) {
        return Err(ListLineError::InvalidName { name: escape_for_message(name.raw) });
    }
    let name = parse_name(&name.value)?;
    let Some(cells) = fields.try_next()?.filter(|_| !is_empty(1)) else {
        return Err(ListLineError::NoCells { name });
    };
    let mut subtask = Subtask::unnamed(parse_cells(&name, &cells)?, options.default_cores.max(1));
    let mut args = Vec::new();
    if let Some(third) = fields.try_next()? {
        match is_number(third.raw) && !is_empty(2) {
            true => subtask.cores = parse_cores(&name, &third)?,
            false => args.push(third.value),
        }
    }
    while let Some(arg) = fields.try_next()? {
        args.push(arg.value);
    }
    subtask.args = args.into_iter().collect();
    subtask.name = Some(name.into());
    Ok(Some(subtask))
}

fn parse_cells(name: &str, field: &PlainListField<'_>) -> Result<u64, ListLineError> {
    let (name, column, cells) = (name.to_owned(), field.column, escape_for_message(field.raw));
    let negative = field.raw.strip_prefix(b"-").is_some_and(is_number);
    match (is_number(field.raw), parse_digits(field.raw)) {
        (true, Some(cells)) => Ok(cells),
        (true, None) => Err(ListLineError::CellsOverflow { name, column, cells }),
        (false, _) if negative => Err(ListLineError::CellsNegative { name, column, cells }),
        (false, _) => {
            parse_integral_float(field.raw).ok_or(ListLineError::CellsNotInteger { name, column, cells })
        }
    }
}

fn parse_cores(name: &str, field: &PlainListField<'_>) -> Result<u32, ListLineError> {
    let (name, column) = (name.to_owned(), field.column);
    match parse_digits(field.raw).map(u32::try_from) {
        Some(Ok(0)) => Err(ListLineError::NoCores { name, column }),
        Some(Ok(cores)) => Ok(cores),
        _ => Err(ListLineError::CoresOverflow { name, column, cores: escape_for_message(field.raw) }),
    }
}

/// Parses an integer written as a float: 40310.0 or 4.031e+04. Rejects 40.000, where the point may separate thousands.
pub(super) fn parse_integral_float(text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?;
    let is_grouped = text.strip_suffix(".000").is_some_and(|high| high.len() <= 3 && !high.starts_with('0'));
    let value: f64 = text.parse().ok().filter(|_| text.contains('.') || text.contains(['e', 'E']))?;
    ((0.0..9e15).contains(&value) && value.fract() == 0.0 && !is_grouped).then_some(value as u64)
}

pub(super) fn is_number(text: &[u8]) -> bool {
    !text.is_empty() && text.iter().all(u8::is_ascii_digit)
}

/// Parses digits; `None` if the number is too large.
pub(super) fn parse_digits(digits: &[u8]) -> Option<u64> {
    let digit =
        |value: u64, digit: &u8| value.checked_mul(10)?.checked_add(u64::from(digit.wrapping_sub(b'0')));
    digits.iter().try_fold(0, digit)
}

pub(super) struct PlainListField<'a> {
    /// The field as written, including quotes.
    pub raw: &'a [u8],
    pub value: Vec<u8>,
    /// 1-based byte position in the line.
    column: usize,
}

pub(super) struct FieldTokenizer<'a> {
    text: &'a [u8],
    offset: usize,
    /// Whether a `#` starts a comment.
    allows_comments: bool,
}

pub(super) fn is_blank(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t')
}

impl<'a> FieldTokenizer<'a> {
    /// Tokenizes a line of a list, up to a comment.
    pub fn new(text: &'a [u8]) -> Self {
        Self { text, offset: 0, allows_comments: true }
    }

    /// Tokenizes an `args` field, in which `#` has no special meaning.
    pub fn for_args(text: &'a [u8]) -> Self {
        Self { text, offset: 0, allows_comments: false }
    }

    fn peek(&self) -> Option<u8> {
        self.text.get(self.offset).copied()
    }

    /// Returns the next field; `None` at the end of the line or at a comment.
    pub fn try_next(&mut self) -> Result<Option<PlainListField<'a>>, ListLineError> {
        while self.peek().is_some_and(is_blank) {
            self.offset += 1;
        }
        let start = self.offset;
        if self.peek().is_none_or(|byte| self.allows_comments && byte == b'#') {
            return Ok(None);
        }
        let mut value = Vec::new();
        while let Some(byte) = self.peek().filter(|byte| !is_blank(*byte)) {
            self.offset += 1;
            if !matches!(byte, b'"' | b'\'') {
                value.push(byte);
                continue;
            }
            let quoted = self.text.get(self.offset..).unwrap_or_default();
            let Some(length) = quoted.iter().position(|end| *end == byte) else {
                return Err(ListLineError::UnclosedQuote { column: self.offset });
            };
            value.extend(quoted.iter().take(length));
            self.offset += length + 1;
        }
        let raw = self.text.get(start..self.offset).unwrap_or_default();
        Ok(Some(PlainListField { raw, value, column: start + 1 }))
    }
}
