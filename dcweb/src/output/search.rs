//! Finds the lines of an output file that have a text, in any case and whatever their colours.

use crate::error::Result;
use serde::Serialize;
use std::time::{Duration, Instant};
use utoipa::ToSchema;

/// A longer line is searched in parts of this size.
const PIECE_BYTES: u64 = 1 << 20;
const MATCHES_MAX: usize = 200;
const SEARCH_TIME_MAX: Duration = Duration::from_secs(3);
/// How many characters of a line are given before the match, and in all.
const CHARS_BEFORE: usize = 100;
const CHARS_MAX: usize = 400;

#[derive(Default, Serialize, ToSchema)]
pub struct OutputMatches {
    matches: Vec<OutputMatch>,
    /// The lines that were searched.
    lines: u64,
    /// The offset at which to search on; null at the file's end.
    next: Option<u64>,
}

#[derive(Serialize, ToSchema)]
struct OutputMatch {
    /// The line at which the search began is 1.
    line: u64,
    /// The line's first byte.
    offset: u64,
    /// The line around the match, without colours. Of a progress line, its last state that matches.
    text: String,
}

/// Removes the control sequences that set colours and move the cursor.
fn without_sequences(line: &str) -> String {
    let mut parts = line.split("\x1b[");
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        if let Some((_, text)) = part.split_once(|c| matches!(c, '@'..='~')) {
            plain.push_str(text);
        }
    }
    plain
}

fn matching_text(line: &[u8], wanted: &str) -> Option<String> {
    let line = without_sequences(&String::from_utf8_lossy(line));
    line.trim_end_matches('\n').rsplit('\r').find_map(|state| {
        let lower = state.to_lowercase();
        let before = lower[..lower.find(wanted)?].chars().count();
        Some(state.chars().skip(before.saturating_sub(CHARS_BEFORE)).take(CHARS_MAX).collect())
    })
}

/// Searches from `offset` on, until the file ends or the answer is long or late. `read` takes an offset and a limit.
pub fn search(
    read: impl Fn(u64, u64) -> Result<Vec<u8>>,
    text: &str,
    mut offset: u64,
) -> Result<OutputMatches> {
    let wanted = text.to_lowercase();
    let started_at = Instant::now();
    let mut found = OutputMatches::default();
    loop {
        let piece = read(offset, PIECE_BYTES)?;
        let is_last = (piece.len() as u64) < PIECE_BYTES;
        let whole_lines = match piece.iter().rposition(|byte| *byte == b'\n') {
            Some(last_newline) if !is_last => &piece[..=last_newline],
            _ => &piece[..],
        };
        for line in whole_lines.split_inclusive(|byte| *byte == b'\n') {
            if found.matches.len() == MATCHES_MAX {
                return Ok(OutputMatches { next: Some(offset), ..found });
            }
            found.matches.extend(matching_text(line, &wanted).map(|text| OutputMatch {
                line: found.lines + 1,
                offset,
                text,
            }));
            found.lines += u64::from(line.ends_with(b"\n"));
            offset += line.len() as u64;
        }
        if is_last {
            return Ok(OutputMatches { next: None, ..found });
        }
        if started_at.elapsed() > SEARCH_TIME_MAX {
            return Ok(OutputMatches { next: Some(offset), ..found });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search_in(file: &str, text: &str, offset: u64) -> OutputMatches {
        let read = |offset, limit| Ok(file.bytes().skip(offset as usize).take(limit as usize).collect());
        search(read, text, offset).unwrap()
    }

    #[test]
    fn colours_case_and_earlier_states_of_a_line_do_not_matter() {
        let found =
            search_in("a\n\x1b[31mERROR\x1b[0m: x\n\rerror: 1\rerror: 2\rdone\nÄ error: end", "Error: ", 0);
        let lines: Vec<_> = found.matches.iter().map(|it| (it.line, it.offset, it.text.as_str())).collect();
        assert_eq!(lines, [(2, 2, "ERROR: x"), (3, 20, "error: 2"), (4, 44, "Ä error: end")]);
    }

    #[test]
    fn a_search_goes_on_across_pieces_and_answers() {
        let file = "x".repeat(PIECE_BYTES as usize - 3) + "\n" + &"needle\n".repeat(MATCHES_MAX + 1);
        let first = search_in(&file, "needle", 0);
        assert_eq!((first.matches.len(), first.matches[0].line), (MATCHES_MAX, 2));
        let second = search_in(&file, "needle", first.next.unwrap());
        assert_eq!((second.matches.len(), second.next), (1, None));
    }
}
