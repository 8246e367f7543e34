//! Displays paths and other untrusted text safely: on one line, without control characters or characters that
//! change the writing direction.

use std::ffi::OsStr;
use std::fmt::{self, Write as _};
use std::os::unix::ffi::OsStrExt;

/// Untrusted text that is escaped when displayed; see [`escaped`].
#[derive(Clone, Copy, Debug)]
pub struct Shown<'a>(&'a [u8]);

/// Displays a path, a name or an argument, and escapes everything that is not plainly readable.
#[must_use]
pub fn shown<T: AsRef<OsStr> + ?Sized>(text: &T) -> Shown<'_> {
    Shown(text.as_ref().as_bytes())
}

/// Whether `c` is a formatting character that reorders or hides text.
fn misleads(c: char) -> bool {
    matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{61c}')
}

/// Escapes control and misleading characters but not backslashes, for untrusted text that may be escaped already.
#[must_use]
pub fn plain(text: &str) -> String {
    text.split('\\').map(|part| shown(part).to_string()).collect::<Vec<_>>().join("\\")
}

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for chunk in self.0.utf8_chunks() {
            for c in chunk.valid().chars() {
                match c {
                    '\\' => f.write_str("\\\\")?,
                    c if c.is_control() || misleads(c) => write!(f, "{}", c.escape_default())?,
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
    fn nothing_that_moves_a_terminal_gets_through() {
        let name = OsStr::from_bytes(b"a b\n\x1b[31m\xff\\\xc2\x9b\xe2\x80\xae-\xc3\xa9");
        assert_eq!(shown(name).to_string(), "a b\\n\\u{1b}[31m\\xff\\\\\\u{9b}\\u{202e}-é");
    }

    #[test]
    fn what_is_escaped_already_stays_as_it_is() {
        assert_eq!(plain("a\\u{1b} b\n'c'"), "a\\u{1b} b\\n'c'");
    }
}
