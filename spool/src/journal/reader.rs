//! Reads a journal: every acknowledged record in order, or an error. Only the tail after the last acknowledged record,
//! which a crash may have torn, is ever left out.
//!
//! A torn tail differs from damage as follows. Each record stores how much of its segment was durable when it was
//! written. A bad record is damage if any good record after it shows that it had been durable. Otherwise it belongs to
//! the last batch, which was never acknowledged and whose blocks may have reached the disk in any order.

use super::frame::{self, PAYLOAD_BYTES_MAX, Shared};
use super::segment::{self, Before, SEGMENT_BYTES_MAX, SEGMENT_HEADER_BYTES};
use super::{JournalError, codec};
use crate::header::HeaderError;
use crate::layout;
use dc_model::{JobUuid, Record};
use dc_sys::files::{Dir, FileError};
use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Tail {
    Clean,
    /// The journal ends in bytes that were never acknowledged; they are ignored.
    Torn {
        segment: u32,
        /// The byte offset at which the torn tail starts.
        at: u64,
        /// The length of the torn tail, up to its last nonzero byte.
        bytes: u64,
    },
}

impl fmt::Display for Tail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Clean => f.write_str("the journal is whole"),
            Self::Torn { segment, at, bytes } => write!(
                f,
                "{}: the last {bytes} bytes, from byte {at} on, are an unfinished write of which nothing was \
                 acknowledged; they are left out",
                layout::journal(*segment)
            ),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Replay {
    /// Every record with its number, in order.
    pub records: Vec<(u64, Record)>,
    /// The newest epoch with a segment, even an empty one; 0 without any. The next run's is one higher.
    pub epoch: u32,
    pub tail: Tail,
    /// Where the journal ends, for the next segment's header.
    pub before: Before,
}

/// Sizes of a segment, as far as it was read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentFound {
    pub epoch: u32,
    pub file_bytes: u64,
    /// The length of the valid part; 0 if not even the header was acknowledged.
    pub valid_bytes: u64,
    /// Number of valid records in the segment.
    pub records: usize,
}

/// The readable part of a journal, up to the first error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Found {
    pub replay: Replay,
    /// The segments that were read.
    pub segments: Vec<SegmentFound>,
    /// Why reading stopped early, if it did.
    pub error: Option<JournalError>,
}

/// Reads the journal of `job` in its directory.
///
/// # Errors
/// When an acknowledged record is damaged or missing, a segment belongs to another job or is of a newer version, or a
/// file cannot be read.
pub fn read_all(dir: &Dir, job: JobUuid) -> Result<Replay, JournalError> {
    let found = read_found(dir, job);
    found.error.map_or(Ok(found.replay), Err)
}

/// Like [`read_all`], but also returns the records before the first error.
#[must_use]
pub fn read_found(dir: &Dir, job: JobUuid) -> Found {
    let replay = Replay { records: Vec::new(), epoch: 0, tail: Tail::Clean, before: Before::default() };
    let mut reader = JournalReader { dir, job, replay, segments: Vec::new() };
    let error = reader.read().err();
    Found { replay: reader.replay, segments: reader.segments, error }
}

struct JournalReader<'a> {
    dir: &'a Dir,
    job: JobUuid,
    replay: Replay,
    segments: Vec<SegmentFound>,
}

/// Where a segment must end, according to a later segment's header.
#[derive(Clone, Copy)]
struct End {
    seq: u64,
    crc: u32,
    /// The segment's length, known only from the directly following segment.
    bytes: Option<u64>,
}

impl JournalReader<'_> {
    fn read(&mut self) -> Result<(), JournalError> {
        let epochs = segments_in(self.dir)?;
        let Some(last) = epochs.last().copied() else { return Ok(()) };
        for (segment, there) in (1..).zip(&epochs) {
            if segment != *there {
                return Err(JournalError::Missing { segment });
            }
        }
        let headers = epochs.iter().map(|epoch| self.header(*epoch)).collect::<Result<Vec<_>, _>>()?;
        for (index, epoch) in epochs.iter().copied().enumerate() {
            let later = headers.get(index + 1..).unwrap_or_default();
            let end = later.iter().enumerate().find_map(|(nth, header)| {
                header.ok().map(|h| End { seq: h.seq, crc: h.crc, bytes: (nth == 0).then_some(h.bytes) })
            });
            let header = headers.get(index).copied().unwrap_or(Err(HeaderError::Short));
            self.segment(epoch, header, end)?;
            self.replay.epoch = epoch;
        }
        debug_assert_eq!(self.replay.epoch, last);
        Ok(())
    }

    /// Reads a segment's header. One of another job or of a newer dc is an error at once; any other invalid
    /// header may be one that was never acknowledged.
    fn header(&self, epoch: u32) -> Result<Result<Before, HeaderError>, JournalError> {
        let file = self.dir.open_file(layout::journal(epoch))?;
        let start = file.read_front(SEGMENT_HEADER_BYTES as u64)?;
        match segment::decode(self.job, epoch, &start) {
            Err(
                error @ (HeaderError::Newer { .. } | HeaderError::Foreign { .. } | HeaderError::Misplaced),
            ) => Err(JournalError::Header { segment: epoch, error }),
            other => Ok(other),
        }
    }

    fn segment(
        &mut self,
        epoch: u32,
        header: Result<Before, HeaderError>,
        end: Option<End>,
    ) -> Result<(), JournalError> {
        let before = self.replay.before;
        match header {
            Ok(says) if says != before => Err(JournalError::Corrupt {
                segment: epoch.saturating_sub(1).max(1),
                at: before.bytes,
                why: "the next segment says that it ended elsewhere",
            }),
            Ok(_) => self.body(epoch, end),
            Err(error) => self.headless(epoch, error, end),
        }
    }

    /// Handles a segment without a valid header, which is fine if it was never acknowledged.
    fn headless(&mut self, epoch: u32, error: HeaderError, end: Option<End>) -> Result<(), JournalError> {
        let before = self.replay.before;
        let damaged = JournalError::Header { segment: epoch, error };
        let file = self.dir.read(layout::journal(epoch), SEGMENT_BYTES_MAX)?;
        if let Some(end) = end {
            let nothing_in_it = end.seq == before.seq && end.crc == before.crc && end.bytes.unwrap_or(0) == 0;
            if !nothing_in_it {
                return Err(damaged);
            }
        } else if frame::written_bytes(&file) > 0 {
            let seed = segment::seed(&segment::encode(self.job, epoch, before));
            let shared = Shared { seed, epoch };
            if acknowledged_behind(shared, &file, 0, before.seq) {
                return Err(damaged);
            }
            self.replay.tail = torn(epoch, &file, 0);
        }
        self.replay.before.bytes = 0;
        self.segments.push(SegmentFound { epoch, file_bytes: file.len() as u64, valid_bytes: 0, records: 0 });
        Ok(())
    }

    fn body(&mut self, epoch: u32, end: Option<End>) -> Result<(), JournalError> {
        let file = self.dir.read(layout::journal(epoch), SEGMENT_BYTES_MAX)?;
        let header = file.get(..SEGMENT_HEADER_BYTES).unwrap_or_default();
        let shared = Shared { seed: segment::seed(header), epoch };
        let Before { mut seq, mut crc, .. } = self.replay.before;
        let first = self.replay.records.len();
        let mut at = SEGMENT_HEADER_BYTES;
        let corrupt = |at: usize, why| JournalError::Corrupt { segment: epoch, at: at as u64, why };
        let result = loop {
            if let Some(end) = end.filter(|end| end.seq == seq) {
                let same = end.crc == crc && end.bytes.is_none_or(|bytes| bytes == at as u64);
                let why = "a later segment says that it ended elsewhere";
                break if same { Ok(()) } else { Err(corrupt(at, why)) };
            }
            let rest = file.get(at..).unwrap_or_default();
            match frame::parse(shared, rest) {
                Some(frame) if frame.seq == seq + 1 && frame.crc_before == crc => {
                    let Ok(record) = codec::decode(frame.number, frame.payload) else {
                        break Err(corrupt(
                            at,
                            "a record there is of an unknown kind, though its checksum is right",
                        ));
                    };
                    self.replay.records.push((frame.seq, record));
                    (seq, crc) = (frame.seq, frame.crc);
                    at += frame.len_bytes;
                }
                Some(_) => break Err(corrupt(at, "a record there is out of sequence")),
                None if end.is_some() => {
                    break Err(corrupt(at, "a record that was acknowledged is corrupt"));
                }
                None if frame::written_bytes(rest) == 0 => break Ok(()),
                None if acknowledged_behind(shared, &file, at, seq) => {
                    break Err(corrupt(
                        at,
                        "a record there is corrupt, and later ones show that it was committed",
                    ));
                }
                None => {
                    self.replay.tail = torn(epoch, &file, at);
                    break Ok(());
                }
            }
        };
        self.replay.before = Before { bytes: at as u64, seq, crc };
        self.segments.push(SegmentFound {
            epoch,
            file_bytes: file.len() as u64,
            valid_bytes: at as u64,
            records: self.replay.records.len() - first,
        });
        result
    }
}

/// Whether a good record after `at` shows that the bytes at `at` had been durable.
fn acknowledged_behind(shared: Shared, file: &[u8], at: usize, seq: u64) -> bool {
    frame::behind(shared, PAYLOAD_BYTES_MAX, file, at, seq).any(|(_, frame)| frame.durable_bytes > at as u64)
}

fn torn(segment: u32, file: &[u8], at: usize) -> Tail {
    let end = frame::written_bytes(file).max(at);
    Tail::Torn { segment, at: at as u64, bytes: end.saturating_sub(at) as u64 }
}

/// The epochs that have a segment, in ascending order.
fn segments_in(dir: &Dir) -> Result<Vec<u32>, FileError> {
    let mut epochs: Vec<_> =
        dir.list()?.iter().filter_map(|entry| layout::parse_journal(&entry.name)).collect();
    epochs.sort_unstable();
    Ok(epochs)
}

#[cfg(test)]
#[path = "reader_tests.rs"]
mod tests;
