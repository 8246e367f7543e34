//! Merges pieces of ranks' output, optionally with the rank before each line. Tracks which stream has an
//! unfinished line, so that no other output is appended to it.

use dc_model::wire::OutputFrame;
use dc_model::{Attempt, SubtaskId};

pub(super) type LineOwner = (SubtaskId, Attempt, bool);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum LineCursor {
    /// At the start of a line.
    #[default]
    Start,
    /// In a line that its stream may continue.
    Open(LineOwner),
    /// In a line whose stream has ended.
    Ended,
}

impl LineCursor {
    /// Whether a line is unfinished, so that further text would be appended to it.
    #[must_use]
    pub fn is_open(self) -> bool {
        self != Self::Start
    }

    /// Ends the unfinished line, if there is one.
    pub fn terminate_line(&mut self, out: &mut Vec<u8>) {
        if self.is_open() {
            out.push(b'\n');
            *self = Self::Start;
        }
    }

    /// Appends a piece of a rank's output to `out` unchanged.
    pub fn append_plain(&mut self, out: &mut Vec<u8>, piece: &OutputFrame) {
        if !piece.bytes.is_empty() {
            out.extend_from_slice(&piece.bytes);
            *self = cursor_after(piece);
        }
    }

    /// Appends a piece of a rank's output unchanged, but first ends an unfinished line of another stream.
    pub fn append_separated(&mut self, out: &mut Vec<u8>, piece: &OutputFrame) {
        if !piece.bytes.is_empty() && *self != Self::Open(line_owner(piece)) {
            self.terminate_line(out);
        }
        self.append_plain(out, piece);
    }

    /// Appends a piece of a rank's output with the rank number before each line, right-aligned to `label_width`.
    pub fn append_labelled(&mut self, out: &mut Vec<u8>, piece: &OutputFrame, label_width: usize) {
        if piece.bytes.is_empty() {
            return;
        }
        let mut continues_line = *self == Self::Open(line_owner(piece));
        if !continues_line {
            self.terminate_line(out);
        }
        let label = format!("{:>label_width$}: ", piece.rank.0);
        for line in piece.bytes.split_inclusive(|b| *b == b'\n') {
            if !std::mem::take(&mut continues_line) {
                out.extend_from_slice(label.as_bytes());
            }
            out.extend_from_slice(line);
        }
        *self = cursor_after(piece);
    }
}

pub(super) fn line_owner(piece: &OutputFrame) -> LineOwner {
    (piece.subtask, piece.attempt, piece.is_stderr)
}

fn cursor_after(piece: &OutputFrame) -> LineCursor {
    match (piece.bytes.last(), piece.is_last) {
        (Some(b'\n') | None, _) => LineCursor::Start,
        (_, true) => LineCursor::Ended,
        (_, false) => LineCursor::Open(line_owner(piece)),
    }
}

/// Width of the highest rank's number, in columns.
#[must_use]
pub fn label_width(ranks: u32) -> usize {
    ranks.saturating_sub(1).checked_ilog10().unwrap_or(0) as usize + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::Rank;

    fn piece(rank: u32, bytes: &[u8], is_last: bool) -> OutputFrame {
        let (subtask, attempt) = (SubtaskId(rank), Attempt(1));
        OutputFrame { subtask, attempt, rank: Rank(rank), is_stderr: false, is_last, bytes: bytes.to_vec() }
    }

    fn labelled(pieces: &[OutputFrame], label_width: usize) -> String {
        let (mut cursor, mut out) = (LineCursor::default(), Vec::new());
        pieces.iter().for_each(|piece| cursor.append_labelled(&mut out, piece, label_width));
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn each_line_gets_its_rank() {
        assert_eq!(labelled(&[piece(3, b"a\n\nb\n", true)], 1), "3: a\n3: \n3: b\n");
        assert_eq!(labelled(&[piece(3, b"a\n", true), piece(12, b"b\n", true)], 2), " 3: a\n12: b\n");
    }

    #[test]
    fn unterminated_line_is_closed_only_by_later_output() {
        assert_eq!(labelled(&[piece(0, b"a", true)], 1), "0: a");
        assert_eq!(labelled(&[piece(0, b"a", true), piece(1, b"b", true)], 1), "0: a\n1: b");
        assert_eq!(labelled(&[piece(0, b"a", true), piece(1, b"", true)], 1), "0: a");
        assert_eq!(
            labelled(&[piece(0, b"a", true), piece(0, b"b", true)], 1),
            "0: a\n0: b",
            "another process"
        );
    }

    #[test]
    fn split_line_continues_without_new_label() {
        assert_eq!(labelled(&[piece(0, b"aa", false), piece(0, b"bb\nc\n", true)], 1), "0: aabb\n0: c\n");
        let between = [piece(0, b"aa", false), piece(1, b"x\n", true), piece(0, b"bb\n", true)];
        assert_eq!(labelled(&between, 1), "0: aa\n1: x\n0: bb\n");
    }

    #[test]
    fn without_labels_nothing_is_added() {
        let (mut cursor, mut out) = (LineCursor::default(), Vec::new());
        for piece in [piece(0, b"a", true), piece(1, b"", true), piece(1, b"b\nc", true)] {
            cursor.append_plain(&mut out, &piece);
        }
        assert_eq!(out, b"ab\nc");
        cursor.terminate_line(&mut out);
        cursor.terminate_line(&mut out);
        assert_eq!(out, b"ab\nc\n");
    }

    #[test]
    fn separated_streams_never_share_a_line() {
        let (mut cursor, mut out) = (LineCursor::Ended, Vec::new());
        let pieces =
            [piece(0, b"a", false), piece(0, b"b", false), piece(1, b"", true), piece(1, b"c\n", true)];
        pieces.iter().for_each(|piece| cursor.append_separated(&mut out, piece));
        assert_eq!(out, b"\nab\nc\n");
    }

    #[test]
    fn label_width_fits_highest_rank() {
        assert_eq!([1, 2, 10, 11, 100, 101].map(label_width), [1, 1, 1, 2, 2, 3]);
    }
}
