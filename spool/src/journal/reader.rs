//! Reads a journal: every acknowledged record in order, or an error. Only the tail after the last acknowledged record,
//! which a crash may have torn, is ever left out.
//!
//! A torn tail differs from damage as follows. Each record stores how much of its segment was durable when it was
//! written. A bad record is damage if any good record after it shows that it had been durable. Otherwise it belongs to
//! the last batch, which was never acknowledged and whose blocks may have reached the disk in any order.

use super::frame::{self, PAYLOAD_BYTES_MAX, SegmentFrameParams};
use super::segment::{self, SEGMENT_BYTES_MAX, SEGMENT_HEADER_BYTES, SegmentEnd};
use super::{JournalError, codec};
use crate::header::HeaderError;
use crate::layout;
use dc_model::{JobUuid, Record};
use dc_sys::files::{FileError, OpenDir};
use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JournalTail {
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

impl fmt::Display for JournalTail {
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
pub struct JobJournalReplay {
    /// Every record of the journal with its sequence number, in order.
    pub records: Vec<(u64, Record)>,
    /// The newest epoch that has a journal segment, even an empty one; 0 if there is none. The next run's epoch is one
    /// higher.
    pub epoch: u32,
    pub tail: JournalTail,
    /// Where the journal ends, for the next segment's header.
    pub end: SegmentEnd,
}

/// The sizes and record count of one journal segment, as far as it was read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JournalSegmentSummary {
    pub epoch: u32,
    pub file_bytes: u64,
    /// The length of the segment's valid part; 0 if not even its header was acknowledged.
    pub valid_bytes: u64,
    /// Number of valid records in the segment.
    pub records: usize,
}

/// The readable part of a journal, up to the first error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct JournalScan {
    pub replay: JobJournalReplay,
    /// The segments that were read.
    pub segments: Vec<JournalSegmentSummary>,
    /// Why reading stopped early, if it did.
    pub error: Option<JournalError>,
}

/// Reads the journal of `job` in its directory.
///
/// # Errors
/// When an acknowledged record is damaged or missing, a segment belongs to another job or is of a newer version, or a
/// file cannot be read.
pub fn read_whole_journal(dir: &OpenDir, job: JobUuid) -> Result<JobJournalReplay, JournalError> {
    let found = read_until_error(dir, job);
    found.error.map_or(Ok(found.replay), Err)
}

/// Like [`read_all`], but also returns the records before the first error.
#[must_use]
pub fn read_until_error(dir: &OpenDir, job: JobUuid) -> JournalScan {
    let replay = JobJournalReplay {
        records: Vec::new(),
        epoch: 0,
        tail: JournalTail::Clean,
        end: SegmentEnd::default(),
    };
    let mut reader = JournalReader { dir, job, replay, segments: Vec::new() };
    let error = reader.read().err();
    JournalScan { replay: reader.replay, segments: reader.segments, error }
}

struct JournalReader<'a> {
    dir: &'a OpenDir,
    job: JobUuid,
    replay: JobJournalReplay,
    segments: Vec<JournalSegmentSummary>,
}

/// Where a segment must end, according to a later segment's header.
#[derive(Clone, Copy)]
struct ExpectedJobSegmentEnd {
    seq: u64,
    crc: u32,
    /// The segment's length, known only from the directly following segment.
    bytes: Option<u64>,
}

impl JournalReader<'_> {
    fn read(&mut self) -> Result<(), JournalError> {
        let epochs = list_epochs(self.dir)?;
        let Some(last) = epochs.last().copied() else { return Ok(()) };
        for (segment, there) in (1..).zip(&epochs) {
            if segment != *there {
                return Err(JournalError::Missing { segment });
            }
        }
        let headers = epochs.iter().map(|epoch| self.read_header(*epoch)).collect::<Result<Vec<_>, _>>()?;
        for (index, epoch) in epochs.iter().copied().enumerate() {
            let later = headers.get(index + 1..).unwrap_or_default();
            let end = later.iter().enumerate().find_map(|(nth, header)| {
                header.ok().map(|h| ExpectedJobSegmentEnd {
                    seq: h.seq,
                    crc: h.crc,
                    bytes: (nth == 0).then_some(h.bytes),
                })
            });
            let header = headers.get(index).copied().unwrap_or(Err(HeaderError::Short));
            self.read_segment(epoch, header, end)?;
            self.replay.epoch = epoch;
        }
        debug_assert_eq!(self.replay.epoch, last);
        Ok(())
    }

    /// Reads a segment's header, and returns where it says the previous segment ends. A header of another job or of a
    /// newer dc is an error at once; any other invalid header is returned as the inner error, because it may never have
    /// been acknowledged.
    fn read_header(&self, epoch: u32) -> Result<Result<SegmentEnd, HeaderError>, JournalError> {
        let file = self.dir.open_file(layout::journal(epoch))?;
        let start = file.read_prefix(SEGMENT_HEADER_BYTES as u64)?;
        match segment::decode(self.job, epoch, &start) {
            Err(
                error @ (HeaderError::Newer { .. } | HeaderError::Foreign { .. } | HeaderError::Misplaced),
            ) => Err(JournalError::Header { segment: epoch, error }),
            other => Ok(other),
        }
    }

    fn read_segment(
        &mut self,
        epoch: u32,
        header: Result<SegmentEnd, HeaderError>,
        end: Option<ExpectedJobSegmentEnd>,
    ) -> Result<(), JournalError> {
        let before = self.replay.end;
        match header {
            Ok(stated_end) if stated_end != before => Err(JournalError::Corrupt {
                segment: epoch.saturating_sub(1).max(1),
                at: before.bytes,
                why: "the next segment says that it ended elsewhere",
            }),
            Ok(_) => self.read_records(epoch, end),
            Err(error) => self.read_headerless_segment(epoch, error, end),
        }
    }

    /// Handles a segment without a valid header, which is fine if it was never acknowledged.
    fn read_headerless_segment(
        &mut self,
        epoch: u32,
        error: HeaderError,
        end: Option<ExpectedJobSegmentEnd>,
    ) -> Result<(), JournalError> {
        let before = self.replay.end;
        let damaged = JournalError::Header { segment: epoch, error };
        let file = self.dir.read(layout::journal(epoch), SEGMENT_BYTES_MAX)?;
        if let Some(end) = end {
            let nothing_in_it = end.seq == before.seq && end.crc == before.crc && end.bytes.unwrap_or(0) == 0;
            if !nothing_in_it {
                return Err(damaged);
            }
        } else if frame::written_bytes(&file) > 0 {
            let seed = segment::crc_seed(&segment::encode(self.job, epoch, before));
            let frame_params = SegmentFrameParams { seed, epoch };
            if is_acknowledged_by_later_record(frame_params, &file, 0, before.seq) {
                return Err(damaged);
            }
            self.replay.tail = torn_tail(epoch, &file, 0);
        }
        self.replay.end.bytes = 0;
        self.segments.push(JournalSegmentSummary {
            epoch,
            file_bytes: file.len() as u64,
            valid_bytes: 0,
            records: 0,
        });
        Ok(())
    }

    fn read_records(&mut self, epoch: u32, end: Option<ExpectedJobSegmentEnd>) -> Result<(), JournalError> {
        let file = self.dir.read(layout::journal(epoch), SEGMENT_BYTES_MAX)?;
        let header = file.get(..SEGMENT_HEADER_BYTES).unwrap_or_default();
        let frame_params = SegmentFrameParams { seed: segment::crc_seed(header), epoch };
        let SegmentEnd { mut seq, mut crc, .. } = self.replay.end;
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
            match frame::parse(frame_params, rest) {
                Some(frame) if frame.seq == seq + 1 && frame.crc_before == crc => {
                    let Ok(record) = codec::decode(frame.type_number, frame.payload) else {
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
                None if is_acknowledged_by_later_record(frame_params, &file, at, seq) => {
                    break Err(corrupt(
                        at,
                        "a record there is corrupt, and later ones show that it was committed",
                    ));
                }
                None => {
                    self.replay.tail = torn_tail(epoch, &file, at);
                    break Ok(());
                }
            }
        };
        self.replay.end = SegmentEnd { bytes: at as u64, seq, crc };
        self.segments.push(JournalSegmentSummary {
            epoch,
            file_bytes: file.len() as u64,
            valid_bytes: at as u64,
            records: self.replay.records.len() - first,
        });
        result
    }
}

/// Whether a valid record after offset `at` shows that the bytes at `at` had been durable, so that they are damaged and
/// not just torn.
fn is_acknowledged_by_later_record(
    frame_params: SegmentFrameParams,
    file: &[u8],
    at: usize,
    seq: u64,
) -> bool {
    frame::scan_frames_after(frame_params, PAYLOAD_BYTES_MAX, file, at, seq)
        .any(|(_, frame)| frame.durable_bytes > at as u64)
}

fn torn_tail(segment: u32, file: &[u8], at: usize) -> JournalTail {
    let end = frame::written_bytes(file).max(at);
    JournalTail::Torn { segment, at: at as u64, bytes: end.saturating_sub(at) as u64 }
}

/// The epochs that have a segment, in ascending order.
fn list_epochs(dir: &OpenDir) -> Result<Vec<u32>, FileError> {
    let mut epochs: Vec<_> =
        dir.list()?.iter().filter_map(|entry| layout::parse_journal_file_name(&entry.name)).collect();
    epochs.sort_unstable();
    Ok(epochs)
}

#[cfg(test)]
#[path = "reader_tests.rs"]
mod tests;
