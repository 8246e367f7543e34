//! The two ends of a transfer: a node's results as one byte stream, and their copies at the root. In the stream each
//! result is a header followed by its payload, so that a round holds many small results or a piece of a large one.

use dc_model::{Attempt, JobUuid, ResultMeta, SubtaskId};
use dc_spool::result::{Dtype, Layout, ResultReader, ResultStore, ResultWriter};
use dc_sys::files::OpenDir;
use std::error::Error;
use std::path::Path;

/// The header of a result in the stream: type u8, layout u8, whether the node has the result u8, 0, values per cell
/// u32.
const HEAD_BYTES: usize = 8;

/// A result as recorded in the job's journal.
#[derive(Clone, Copy)]
pub struct Wanted {
    pub subtask: SubtaskId,
    pub attempt: Attempt,
    pub meta: ResultMeta,
}

impl Wanted {
    pub fn stream_bytes(&self) -> u64 {
        HEAD_BYTES as u64 + self.meta.len
    }
}

pub fn open(directory: &Path, job: JobUuid) -> Option<ResultStore> {
    ResultStore::open(&OpenDir::open(directory).ok()?, job).ok()
}

/// A position in the byte stream of a list of results.
struct Cursor<'a> {
    left: &'a [Wanted],
    /// The offset within the first remaining result.
    at: u64,
}

/// Bytes of one result, from this offset on.
enum Piece {
    Head(usize),
    Payload(u64),
}

impl Cursor<'_> {
    /// Advances by at most `most` bytes of a header or a payload. Returns their result, position and count, and whether
    /// they end the result.
    fn next(&mut self, most: usize) -> (Wanted, Piece, usize, bool) {
        let one = self.left[0];
        let (piece, end) = match self.at.checked_sub(HEAD_BYTES as u64) {
            None => (Piece::Head(self.at as usize), HEAD_BYTES as u64),
            Some(at) => (Piece::Payload(at), one.stream_bytes()),
        };
        let len = (end - self.at).min(most as u64);
        self.at += len;
        let is_last = self.at == one.stream_bytes();
        if is_last {
            (self.left, self.at) = (&self.left[1..], 0);
        }
        (one, piece, len as usize, is_last)
    }
}

/// Reads the result stream of this node. An unreadable result keeps its place in the stream, and the root rejects it.
pub struct Source<'a> {
    results: Option<ResultStore>,
    cursor: Cursor<'a>,
    reader: Option<ResultReader>,
}

impl<'a> Source<'a> {
    pub fn new(results: Option<ResultStore>, share: &'a [Wanted]) -> Self {
        Self { results, cursor: Cursor { left: share, at: 0 }, reader: None }
    }

    pub fn fill(&mut self, mut buffer: &mut [u8]) {
        while !buffer.is_empty() {
            let (one, piece, len, _) = self.cursor.next(buffer.len());
            let out;
            (out, buffer) = buffer.split_at_mut(len);
            match piece {
                Piece::Head(at) => {
                    if at == 0 {
                        let reader =
                            self.results.as_ref().and_then(|it| it.reader(one.subtask, one.attempt).ok());
                        self.reader = reader.filter(|reader| reader.meta() == one.meta);
                    }
                    out.copy_from_slice(&self.head()[at..][..len]);
                }
                Piece::Payload(at) => {
                    if self.reader.as_ref().is_none_or(|reader| reader.read_at(at, out).is_err()) {
                        out.fill(0);
                    }
                }
            }
        }
    }

    fn head(&self) -> [u8; HEAD_BYTES] {
        let Some(head) = self.reader.as_ref().map(ResultReader::format) else { return [0; HEAD_BYTES] };
        let [a, b, c, d] = head.values_per_cell.to_le_bytes();
        [head.dtype as u8, head.layout as u8, 1, 0, a, b, c, d]
    }
}

/// Writes the stream of one node into the root's directory. A copy gets its name when it is complete and has the
/// journal's checksum.
pub struct Copies<'a> {
    results: &'a ResultStore,
    cursor: Cursor<'a>,
    head: [u8; HEAD_BYTES],
    /// `None` for the rest of a result that has failed.
    writer: Option<ResultWriter>,
}

impl<'a> Copies<'a> {
    pub fn new(results: &'a ResultStore, share: &'a [Wanted]) -> Self {
        Self { results, cursor: Cursor { left: share, at: 0 }, head: [0; HEAD_BYTES], writer: None }
    }

    /// Consumes the next bytes of the stream; calls `failed` for each result that is skipped.
    pub fn take(&mut self, mut bytes: &[u8], mut failed: impl FnMut(SubtaskId, &dyn Error)) {
        while !bytes.is_empty() {
            let (one, piece, len, is_last) = self.cursor.next(bytes.len());
            let taken;
            (taken, bytes) = bytes.split_at(len);
            if let Err(why) = self.write(one, piece, taken, is_last) {
                self.writer = None;
                failed(one.subtask, &*why);
            }
        }
    }

    fn write(
        &mut self,
        one: Wanted,
        piece: Piece,
        bytes: &[u8],
        is_last: bool,
    ) -> Result<(), Box<dyn Error>> {
        match (piece, &mut self.writer) {
            (Piece::Head(at), _) => {
                self.head[at..][..bytes.len()].copy_from_slice(bytes);
                if at + bytes.len() == HEAD_BYTES {
                    self.writer = Some(self.begin(one)?);
                }
            }
            (Piece::Payload(_), Some(writer)) => writer.append(bytes)?,
            (Piece::Payload(_), None) => {}
        }
        if let Some(writer) = self.writer.take_if(|_| is_last) {
            if writer.meta() != one.meta {
                return Err("it has arrived with a wrong checksum".into());
            }
            writer.finish_unsynced()?;
        }
        Ok(())
    }

    fn begin(&self, one: Wanted) -> Result<ResultWriter, Box<dyn Error>> {
        let [dtype, layout, 1, _, values @ ..] = self.head else {
            return Err("its node cannot read it as it was committed".into());
        };
        let kind = Dtype::from_number(dtype).zip(Layout::from_number(layout));
        let (dtype, layout) = kind.ok_or("its type is not known")?;
        Ok(self.results.writer(one.subtask, one.attempt, dtype, layout, u32::from_le_bytes(values))?)
    }
}
