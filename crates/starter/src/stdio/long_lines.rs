//! Keeps the pieces of lines that are too long for one frame until their end has come, so that each is written whole.
//! They wait in a temporary file: a rank that had to wait for another's line could block that rank for ever.

use super::label::{LineOwner, line_owner};
use dc_model::wire::{LINE_BYTES_MAX, OutputFrame};
use std::collections::BTreeMap;
use std::io::{self, Read, Seek, SeekFrom, Write};
use tempfile::SpooledTempFile;

/// How much of the temporary file stays in memory.
const MEMORY_BYTES_MAX: usize = 1 << 20;

/// The place of a piece in the temporary file, which is divided into slots of [`LINE_BYTES_MAX`] bytes.
#[derive(Clone, Copy, Debug)]
struct StoredPiece {
    offset: u64,
    len: usize,
}

#[derive(Debug)]
struct UnfinishedLine {
    /// An empty frame of the line's stream.
    frame: OutputFrame,
    pieces: Vec<StoredPiece>,
}

#[derive(Debug)]
pub struct LongLines {
    file: SpooledTempFile,
    file_bytes: u64,
    free_offsets: Vec<u64>,
    lines: BTreeMap<LineOwner, UnfinishedLine>,
}

impl Default for LongLines {
    fn default() -> Self {
        Self {
            file: SpooledTempFile::new(MEMORY_BYTES_MAX),
            file_bytes: 0,
            free_offsets: Vec::new(),
            lines: BTreeMap::new(),
        }
    }
}

fn storage_error(error: &io::Error) -> io::Error {
    let directory = std::env::temp_dir();
    let directory = dc_sys::files::escaped(&directory);
    io::Error::other(format!("a long line does not fit into {directory}: {error}; -u passes it on in pieces"))
}

impl LongLines {
    /// Keeps a piece whose line goes on. Returns false for any other, which is for [`Self::complete`].
    ///
    /// # Errors
    /// The temporary file cannot be written.
    pub fn keep_if_unfinished(&mut self, piece: &OutputFrame) -> io::Result<bool> {
        if piece.is_last || matches!(piece.bytes.last(), Some(b'\n' | b'\r')) {
            return Ok(false);
        }
        for bytes in piece.bytes.chunks(LINE_BYTES_MAX) {
            let stored = self.store(bytes).map_err(|error| storage_error(&error))?;
            let line = self.lines.entry(line_owner(piece)).or_insert_with(|| UnfinishedLine {
                frame: OutputFrame { bytes: Vec::new(), ..*piece },
                pieces: Vec::new(),
            });
            line.pieces.push(stored);
        }
        Ok(true)
    }

    fn store(&mut self, bytes: &[u8]) -> io::Result<StoredPiece> {
        let offset = self.free_offsets.pop().unwrap_or(self.file_bytes);
        self.file_bytes = self.file_bytes.max(offset + LINE_BYTES_MAX as u64);
        self.file.seek(SeekFrom::Start(offset))?;
        self.file.write_all(bytes)?;
        Ok(StoredPiece { offset, len: bytes.len() })
    }

    /// Writes what was kept of a line, and then the piece that ends it.
    ///
    /// # Errors
    /// Those of `write`, and of reading the temporary file.
    pub fn complete(
        &mut self,
        piece: &OutputFrame,
        mut write: impl FnMut(&OutputFrame) -> io::Result<()>,
    ) -> io::Result<()> {
        if let Some(UnfinishedLine { mut frame, pieces }) = self.lines.remove(&line_owner(piece)) {
            for StoredPiece { offset, len } in pieces {
                frame.bytes.resize(len, 0);
                self.file.seek(SeekFrom::Start(offset))?;
                self.file.read_exact(&mut frame.bytes)?;
                self.free_offsets.push(offset);
                write(&frame)?;
            }
        }
        write(piece)
    }

    /// A last frame for each stream that has broken off within a line.
    #[must_use]
    pub fn missing_ends(&self) -> Vec<OutputFrame> {
        self.lines.values().map(|line| OutputFrame { is_last: true, ..line.frame.clone() }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_model::{Attempt, Rank, SubtaskId};

    #[test]
    fn overlapping_lines_come_out_whole_and_reuse_the_file() {
        let mut lines = LongLines::default();
        let mut out = Vec::new();
        let mut push = |rank: u8, bytes: Vec<u8>| {
            let piece = OutputFrame {
                subtask: SubtaskId(rank.into()),
                attempt: Attempt(1),
                rank: Rank(rank.into()),
                is_stderr: false,
                is_last: false,
                bytes,
            };
            let write = |piece: &OutputFrame| out.write_all(&piece.bytes);
            if !lines.keep_if_unfinished(&piece).unwrap() {
                lines.complete(&piece, write).unwrap();
            }
        };
        push(b'a', vec![b'a'; LINE_BYTES_MAX]);
        let mut expected = Vec::new();
        for [ending, beginning] in [*b"ab", *b"ba"].repeat(20) {
            push(beginning, vec![beginning; LINE_BYTES_MAX]);
            push(ending, vec![ending, b'\n']);
            expected.extend(vec![ending; LINE_BYTES_MAX + 1]);
            expected.push(b'\n');
        }
        assert!(out == expected);
        assert_eq!((lines.file_bytes, lines.missing_ends().len()), (2 * LINE_BYTES_MAX as u64, 1));
    }
}
