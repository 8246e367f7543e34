//! Quotes words for a shell: for commands that are printed to be pasted.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::os::unix::ffi::OsStrExt;

/// Quotes a text as one word of a command line; unquoted if a shell takes it as it is. Control characters and
/// bytes that are not plain text are escaped as in `$'…'`.
#[must_use]
pub fn quoted<T: AsRef<OsStr> + ?Sized>(text: &T) -> String {
    let bytes = text.as_ref().as_bytes();
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-+=./:,@%".contains(byte);
    let shown = super::escape::escaped(text).to_string();
    if !bytes.is_empty() && bytes.iter().all(is_plain) {
        return shown;
    }
    // Escaping changed nothing but backslashes, so the text can be quoted as it is.
    let plain = shown.replace("\\\\", "\\");
    if plain.as_bytes() == bytes {
        return format!("'{}'", plain.replace('\'', r"'\''"));
    }
    let mut word = "$'".to_owned();
    for byte in bytes {
        // Writing into a string cannot fail.
        let _ = match byte {
            b'\'' | b'\\' => write!(word, "\\{}", char::from(*byte)),
            b' '..=b'~' => write!(word, "{}", char::from(*byte)),
            _ => write!(word, "\\{byte:03o}"),
        };
    }
    word + "'"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_words_round_trip_through_bash() {
        let odd = OsStr::from_bytes(b"a\nb\x1b[2J\xff 'x' \\n");
        for text in [
            "/a/b-1.x",
            "",
            "My Runs (2026)/job",
            "it's",
            "$(id);`id`",
            "a\\b",
            "\u{e9}t\u{e9}",
            "~",
            "a\\\\b",
        ]
        .map(OsStr::new)
        .into_iter()
        .chain([odd])
        {
            let word = quoted(text);
            assert!(!word.contains(char::is_control), "{word:?}");
            let script = format!("printf %s {word}");
            let read = std::process::Command::new("bash").args(["-c", &script]).output().unwrap();
            assert_eq!(read.stdout, text.as_bytes(), "{word}");
        }
        assert_eq!(quoted("/a/b-1.x"), "/a/b-1.x");
        assert_eq!(quoted("a b"), "'a b'");
    }
}
