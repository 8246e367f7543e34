//! Bounds the texts that go into replies, records and the log.

const LINE_BYTES_MAX: usize = 1000;

/// Turns untrusted text into one line of bounded length without control characters.
pub fn sanitize_line(text: &str) -> String {
    let mut line = String::new();
    for character in text.chars() {
        let shown = if character.is_control() { ' ' } else { character };
        if line.len() + shown.len_utf8() > LINE_BYTES_MAX {
            break;
        }
        line.push(shown);
    }
    line
}

/// Cuts a text for a listing.
pub fn truncate_text(text: &str) -> String {
    let mut end = text.len().min(LINE_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.get(..end).unwrap_or_default().to_owned()
}
