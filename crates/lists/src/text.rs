//! Normalises text files: UTF-16 from Windows, byte order marks, and the line ends of old Macs.

use std::borrow::Cow;

/// Normalises a text file: converts UTF-16 to UTF-8, drops a byte order mark, and makes lines end in a line feed,
/// perhaps after a carriage return. Text in an older code page stays in it.
#[must_use]
pub fn normalize_text(bytes: &[u8]) -> Cow<'_, [u8]> {
    let text = match bytes {
        [0xef, 0xbb, 0xbf, text @ ..] => Cow::Borrowed(text),
        [0xff, 0xfe, text @ ..] => Cow::Owned(from_utf16(text, u16::from_le_bytes)),
        [0xfe, 0xff, text @ ..] => Cow::Owned(from_utf16(text, u16::from_be_bytes)),
        // Without a byte order mark: every second byte of ASCII text is zero.
        [first, 0, _, 0, ..] if *first != 0 => Cow::Owned(from_utf16(bytes, u16::from_le_bytes)),
        [0, first, 0, ..] if *first != 0 => Cow::Owned(from_utf16(bytes, u16::from_be_bytes)),
        _ => Cow::Borrowed(bytes),
    };
    // Carriage returns are line ends only if there are no line feeds; otherwise they may be part of a table's
    // field.
    let has_cr_line_ends = text.contains(&b'\r') && !text.contains(&b'\n');
    if !has_cr_line_ends {
        return text;
    }
    text.iter().map(|byte| if *byte == b'\r' { b'\n' } else { *byte }).collect::<Vec<_>>().into()
}

fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Vec<u8> {
    let (pairs, _) = bytes.as_chunks();
    let units = pairs.iter().copied().map(unit);
    let text: String = char::decode_utf16(units).map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)).collect();
    text.into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_and_line_ends_are_normalized() {
        let text = "name,cells\nKüste,5\n";
        let le: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let be: Vec<u8> = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for saved in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe", &le[..]].concat(),
            [b"\xfe\xff", &be[..]].concat(),
            le,
            be,
            text.replace('\n', "\r").into_bytes(),
        ] {
            assert_eq!(normalize_text(&saved), text.as_bytes(), "{saved:?}");
        }
        assert_eq!(&normalize_text(b"a\r\nb\rc\n")[..], b"a\r\nb\rc\n");
        assert_eq!(&normalize_text(b"\xff\xfea")[..], b"");
    }
}
