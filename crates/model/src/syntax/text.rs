//! Turns the bytes of a user's file into text, for every reader.

use std::borrow::Cow;

/// The content of a text file. Its lines end in a line feed, perhaps after a carriage return.
#[derive(Debug)]
pub struct FileText<'a> {
    text: Cow<'a, str>,
    is_malformed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line} is not UTF-8: save the file as UTF-8, or convert it by iconv")]
pub struct EncodingError {
    line: usize,
}

impl<'a> FileText<'a> {
    /// Decodes UTF-8, or UTF-16 after its byte order mark.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Self {
        let (mut text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
        // Carriage returns are line ends only if there are no line feeds; otherwise they may be part of a table's field.
        if !text.contains('\n') && text.contains('\r') {
            text = text.replace('\r', "\n").into();
        }
        Self { text, is_malformed }
    }

    /// The text, for a reader that passes words on to a program.
    ///
    /// # Errors
    /// When a character could not be decoded.
    pub fn exact(self) -> Result<Cow<'a, str>, EncodingError> {
        if !self.is_malformed {
            return Ok(self.text);
        }
        let intact = self.text.lines().take_while(|line| !line.contains(char::REPLACEMENT_CHARACTER));
        Err(EncodingError { line: intact.count() + 1 })
    }

    /// The text, for a format whose words are ASCII, so that only a comment can lose a character.
    #[must_use]
    pub fn lossy(self) -> Cow<'a, str> {
        self.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marked_encodings_and_line_ends_give_the_same_text() {
        let text = "name,cells\nKüste,5\n";
        let marked = format!("\u{feff}{text}");
        for saved in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            text.replace('\n', "\r").into_bytes(),
        ] {
            assert_eq!(FileText::decode(&saved).exact().unwrap(), text, "{saved:?}");
        }
        assert_eq!(FileText::decode(b"a\r\nb\rc\n").lossy(), "a\r\nb\rc\n");
    }

    #[test]
    fn another_code_page_is_not_guessed() {
        assert_eq!(FileText::decode(b"name\nK\xfcste\n").exact(), Err(EncodingError { line: 2 }));
    }
}
