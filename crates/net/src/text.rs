//! Text files that people may edit: words separated by blanks, `#` comments, errors with line and column.

use dc_sys::files::escaped;
use std::path::PathBuf;
use thiserror::Error;

/// A malformed line in the peers file or the tokens file, with its position.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{}:{line}:{column}: {what}", escaped(.path))]
pub struct TextParseError {
    pub path: PathBuf,
    /// Line number, from 1.
    pub line: usize,
    /// Column in bytes, from 1.
    pub column: usize,
    pub what: String,
}

/// A word of a line, and its column.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ParsedWord<'a> {
    pub(crate) text: &'a str,
    pub(crate) column: usize,
}

/// A parse error within a line: the column, and what is wrong there. The caller adds file and line.
pub(crate) type ColumnError = (usize, String);

/// Splits a line into its words; a comment line has none.
pub(crate) fn split_words(line: &str) -> Vec<ParsedWord<'_>> {
    if line.trim_start_matches(' ').starts_with('#') {
        return Vec::new();
    }
    let mut out = Vec::new();
    let mut at = 0;
    for piece in line.split(' ') {
        if !piece.is_empty() {
            out.push(ParsedWord { text: piece, column: at + 1 });
        }
        at += piece.len() + 1;
    }
    out
}

/// Quotes a word in an error message: escaped, and cut if it is long.
pub(crate) fn quoted(text: &str) -> String {
    let cut: String = text.chars().take(80).collect();
    let more = if cut.len() < text.len() { "…" } else { "" };
    format!("`{}{more}`", escaped(&cut))
}

/// Calls `each` for each line that has words, with its number; checks that the file is valid text and its
/// last line ends.
pub(crate) fn for_each_line(
    path: &std::path::Path,
    bytes: &[u8],
    mut each: impl FnMut(usize, &[ParsedWord<'_>]) -> Result<(), ColumnError>,
) -> Result<(), TextParseError> {
    let wrong = |line, (column, what)| TextParseError { path: path.to_owned(), line, column, what };
    let mut lines = bytes.split(|b| *b == b'\n');
    let mut number = 0;
    while let Some(line) = lines.next() {
        number += 1;
        let text = std::str::from_utf8(line)
            .map_err(|error| wrong(number, (error.valid_up_to() + 1, "this is not UTF-8 text".to_owned())))?;
        if let Some(at) = text.find(|c: char| c.is_control()) {
            let what = "a control character (a tab or the end of a DOS line, perhaps): use blanks and plain line ends";
            return Err(wrong(number, (at + 1, what.to_owned())));
        }
        each(number, &split_words(text)).map_err(|what| wrong(number, what))?;
        if lines.clone().next().is_none() && !line.is_empty() {
            let what = "the last line has no newline: the file may be truncated";
            return Err(wrong(number, (line.len() + 1, what.to_owned())));
        }
    }
    Ok(())
}

/// Parses the optional `key=value` words at the end of a line: each of `keys` at most once, and in that order.
pub(crate) fn parse_options<'a, const N: usize>(
    words: &[ParsedWord<'a>],
    keys: [&str; N],
) -> Result<[Option<ParsedWord<'a>>; N], ColumnError> {
    let mut out = [None; N];
    let mut next = 0;
    for word in words {
        let known = word.text.split_once('=').and_then(|(key, value)| {
            let i = keys.iter().position(|known| *known == key)?;
            Some((i, ParsedWord { text: value, column: word.column + key.len() + 1 }))
        });
        let Some((i, value)) = known else {
            return Err((
                word.column,
                format!("{} is not known here: {}", quoted(word.text), keys.join("=…, ") + "=…"),
            ));
        };
        if i < next {
            return Err((word.column, format!("`{}=` appears twice or out of order", keys[i])));
        }
        next = i + 1;
        out[i] = Some(value);
    }
    Ok(out)
}
