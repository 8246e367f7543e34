//! Displays paths and other untrusted text safely: on one line, without control characters or characters that
//! change the writing direction.

use std::borrow::Cow;
use std::ffi::OsStr;
use std::fmt::{self, Write as _};
use std::os::unix::ffi::OsStrExt;

/// Untrusted text that is escaped when displayed; see [`escaped`].
#[derive(Clone, Copy, Debug)]
pub struct EscapedText<'a>(&'a [u8]);

/// Displays a path, a name or an argument, and escapes everything that is not plainly readable.
#[must_use]
pub fn escaped<T: AsRef<OsStr> + ?Sized>(text: &T) -> EscapedText<'_> {
    EscapedText(text.as_ref().as_bytes())
}

/// Escapes a cell of CSV: text that a spreadsheet would run as a formula gets a leading apostrophe, and numbers stay.
#[must_use]
pub fn escape_formula(cell: &[u8]) -> Cow<'_, [u8]> {
    // Fortran writes exponents with a D, and many languages have a decimal comma.
    let is_number = |word: &str| {
        word.trim_end_matches('%').replace(['d', 'D'], "e").replace(',', ".").parse::<f64>().is_ok()
    };
    // A spreadsheet adds up numbers that have only signs between them.
    let are_numbers = || {
        let words = std::str::from_utf8(cell).unwrap_or("=").split_ascii_whitespace();
        words.clone().all(is_number) && !words.skip(1).any(|word| word.starts_with(['+', '-']))
    };
    // A spreadsheet may remove the blanks before a formula.
    match cell.trim_ascii_start().first() {
        Some(b'=' | b'+' | b'-' | b'@') if !are_numbers() => [b"'", cell].concat().into(),
        _ => cell.into(),
    }
}

/// Whether `c` is a formatting character that reorders or hides text.
fn is_misleading_char(c: char) -> bool {
    matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{61c}')
}

/// Escapes control and misleading characters but not backslashes, for untrusted text that may be escaped already.
#[must_use]
pub fn escape_controls(text: &str) -> String {
    text.split('\\').map(|part| escaped(part).to_string()).collect::<Vec<_>>().join("\\")
}

impl fmt::Display for EscapedText<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.0.utf8_chunks() {
            for c in chunk.valid().chars() {
                match c {
                    '\\' => f.write_str("\\\\")?,
                    c if c.is_control() || is_misleading_char(c) => write!(f, "{}", c.escape_default())?,
                    c => f.write_char(c)?,
                }
            }
            for byte in chunk.invalid() {
                write!(f, "\\x{byte:02x}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_control_characters_are_escaped() {
        let name = OsStr::from_bytes(b"a b\n\x1b[31m\xff\\\xc2\x9b\xe2\x80\xae-\xc3\xa9");
        assert_eq!(escaped(name).to_string(), "a b\\n\\u{1b}[31m\\xff\\\\\\u{9b}\\u{202e}-é");
    }

    #[test]
    fn existing_escapes_are_preserved() {
        assert_eq!(escape_controls("a\\u{1b} b\n'c'"), "a\\u{1b} b\\n'c'");
    }
}
