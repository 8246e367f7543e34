//! Splits a byte stream into whole lines. At most a part of one line is kept back, never more than
//! [`LINE_BYTES_MAX`]; a longer line is split, and `stdio/long_lines.rs` joins it again. A carriage return ends a piece too,
//! so that progress lines are seen.

use dc_model::wire::LINE_BYTES_MAX;

/// Splits a stream into lines, buffering the unterminated rest.
#[derive(Default, Debug)]
pub struct LineSplitter {
    partial: Vec<u8>,
    /// The last whole line ended with CR LF, so a CR at the end of the bytes is probably half of a line's end.
    has_crlf: bool,
}

impl LineSplitter {
    /// Adds bytes, and passes on whole lines, in pieces of at most [`LINE_BYTES_MAX`] bytes that end at a
    /// line's end, unless a single line is longer.
    pub fn push(&mut self, bytes: &[u8], mut piece: impl FnMut(&[u8])) {
        if let Some(newline) = bytes.iter().rposition(|b| *b == b'\n') {
            self.has_crlf = bytes[..newline].last().or(self.partial.last()) == Some(&b'\r');
        }
        let certain = bytes.strip_suffix(b"\r").filter(|_| self.has_crlf).unwrap_or(bytes);
        let Some(end) = certain.iter().rposition(|b| matches!(b, b'\n' | b'\r')) else {
            if self.partial.ends_with(b"\r") && !bytes.is_empty() {
                piece(&self.finish());
            }
            self.partial.extend_from_slice(bytes);
            self.split_partial(&mut piece);
            return;
        };
        let (whole, rest) = bytes.split_at(end + 1);
        if self.partial.is_empty() {
            split_into_chunks(whole, &mut piece);
        } else {
            self.partial.extend_from_slice(whole);
            split_into_chunks(&self.partial, &mut piece);
            self.partial.clear();
        }
        self.partial.extend_from_slice(rest);
        self.split_partial(&mut piece);
    }

    /// The unterminated rest, at the end of the stream.
    pub fn finish(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.partial)
    }

    fn split_partial(&mut self, piece: &mut impl FnMut(&[u8])) {
        // A line of exactly the limit may still get its newline: only what exceeds the limit is split off.
        let mut start = 0;
        while self.partial.len() - start >= LINE_BYTES_MAX {
            piece(&self.partial[start..start + LINE_BYTES_MAX]);
            start += LINE_BYTES_MAX;
        }
        self.partial.drain(..start);
        if self.partial.is_empty() {
            // Most streams keep nothing back: the memory of one long line is released.
            self.partial = Vec::new();
        }
    }
}

/// Splits whole lines into pieces: as many lines as fit, or a part of a longer one.
fn split_into_chunks(mut whole: &[u8], piece: &mut impl FnMut(&[u8])) {
    while !whole.is_empty() {
        let window = &whole[..whole.len().min(LINE_BYTES_MAX)];
        let cut = match window.iter().rposition(|b| *b == b'\n') {
            Some(at) => at + 1,
            None => window.len(),
        };
        let (head, rest) = whole.split_at(cut);
        piece(head);
        whole = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(input: &[u8], chunk: usize) -> (Vec<Vec<u8>>, Vec<u8>) {
        let mut lines = LineSplitter::default();
        let mut out = Vec::new();
        for part in input.chunks(chunk) {
            lines.push(part, |piece| out.push(piece.to_vec()));
        }
        (out, lines.finish())
    }

    #[test]
    fn chunks_end_at_line_boundaries() {
        let input = b"one\ntwo\nthree\n\nfour";
        for chunk in 1..=input.len() {
            let (out, rest) = run(input, chunk);
            assert!(out.iter().all(|piece| piece.ends_with(b"\n")), "chunks of {chunk}");
            assert_eq!(rest, b"four");
            assert_eq!([out.concat(), rest].concat(), input);
        }
        assert_eq!(run(input, 100).0.len(), 1, "lines that came together go together");
    }

    #[test]
    fn progress_lines_are_not_buffered() {
        assert_eq!(run(b"1%\r2%\r3", 3), (vec![b"1%\r".to_vec(), b"2%\r".to_vec()], b"3".to_vec()));
        assert_eq!(
            run(b"a\r\nbc\r\n1%\r2", 3).0,
            [&b"a\r\n"[..], b"bc\r\n", b"1%\r"],
            "CR LF stays together"
        );
    }

    #[test]
    fn long_lines_are_split_and_lose_nothing() {
        for len in [LINE_BYTES_MAX - 1, LINE_BYTES_MAX, LINE_BYTES_MAX + 1, 3 * LINE_BYTES_MAX + 5] {
            let mut input = vec![b'x'; len];
            input.extend_from_slice(b"\nnext\nrest");
            for chunk in [1000, LINE_BYTES_MAX, input.len()] {
                let (out, rest) = run(&input, chunk);
                assert!(out.iter().all(|piece| piece.len() <= LINE_BYTES_MAX));
                assert_eq!(rest, b"rest");
                assert_eq!([out.concat(), rest].concat(), input, "{len} in chunks of {chunk}");
            }
        }
    }
}
