//! Reads a state directory: the newest valid snapshot, and every acknowledged record after it, or an error.
//! Only the tail behind the last acknowledged record, which a crash may have torn, is ever left out.
//!
//! How a torn tail is told from damage: each record says how much of its segment was durable when it was
//! written. An invalid record is damage if a valid record behind it, a later segment or the snapshot proves
//! that it had been durable. Otherwise it was part of the last write, which was never acknowledged, and whose
//! blocks may have reached the disk in any order. Nothing is changed on disk.

use crate::segment::{PAYLOAD_BYTES_MAX, SEGMENT_BYTES_MAX, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::snapshot::{self, LoadedSnapshot, SnapshotReadError};
use crate::{ClusterUuid, StoreError, layout};
use dc_spool::header::HeaderError;
use dc_spool::journal::SegmentEnd;
use dc_spool::journal::frame::{self, SegmentFrameParams};
use dc_sys::files::{FileError, FileErrorCause, OpenDir, ReadOnlyFile};
use nix::errno::Errno;
use std::fmt;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreTail {
    Clean,
    /// The journal ends with bytes that were never acknowledged. They are ignored.
    Torn {
        segment: u32,
        /// Offset of the first such byte in the segment.
        at: u64,
        /// Number of such bytes, up to the last that is not zero.
        bytes: u64,
    },
}

impl fmt::Display for StoreTail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Clean => f.write_str("the journal is whole"),
            Self::Torn { segment, at, bytes } => write!(
                f,
                "{}: the last {bytes} bytes, from byte {at} on, are an unfinished write of which nothing was \
                 acknowledged; they are left out",
                layout::segment_name(*segment)
            ),
        }
    }
}

/// A record of the journal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct JournalRecordRef<'a> {
    pub seq: u64,
    /// The epoch in which the record was written.
    pub epoch: u32,
    pub kind: u16,
    pub payload: &'a [u8],
}

/// A journal segment in memory, as far as its records could be read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LoadedSegment {
    pub header: SegmentHeader,
    pub shared: SegmentFrameParams,
    pub bytes: Vec<u8>,
    /// Valid bytes; 0 if not even the segment's header was acknowledged.
    pub valid_bytes: u64,
    pub record_offsets: Vec<usize>,
}

/// The records after the snapshot, in order; they were all checked when the directory was opened.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RecoveredRecords {
    pub(crate) segments: Vec<LoadedSegment>,
    pub(crate) after_seq: u64,
}

impl RecoveredRecords {
    pub fn iter(&self) -> impl Iterator<Item = JournalRecordRef<'_>> {
        let all = self.segments.iter().flat_map(|segment| {
            segment.record_offsets.iter().filter_map(|at| {
                let bytes = segment.bytes.get(*at..)?;
                let frame = frame::parse_with_payload_limit(segment.shared, PAYLOAD_BYTES_MAX, bytes)?;
                let epoch = segment.header.epoch;
                Some(JournalRecordRef {
                    seq: frame.seq,
                    epoch,
                    kind: frame.type_number,
                    payload: frame.payload,
                })
            })
        });
        all.filter(|record| record.seq > self.after_seq)
    }
}

/// The readable contents of a state directory, up to the first error.
#[derive(Debug)]
pub(crate) struct StateDirScan {
    /// Newer snapshots that are damaged, and why.
    pub damaged_snapshots: Vec<(u32, SnapshotReadError)>,
    pub snapshot: Option<LoadedSnapshot>,
    /// The numbers of all snapshot and segment files, ascending.
    pub snapshots: Vec<u32>,
    pub segments: Vec<u32>,
    /// The segments from the snapshot on.
    pub records: RecoveredRecords,
    /// Damage in records that the snapshot covers, so that nothing is lost.
    pub harmless_damage: Option<StoreError>,
    pub tail: StoreTail,
    /// Where the journal ends, for the next segment's header.
    pub journal_end: SegmentEnd,
    /// The newest epoch that may have been used.
    pub epoch: u32,
    /// Why the rest was not read.
    pub error: Option<StoreError>,
}

impl StateDirScan {
    /// The number of the newest segment; 0 without any.
    pub fn last_segment(&self) -> u32 {
        self.segments.last().copied().unwrap_or(0)
    }
}

pub(crate) fn scan_state_dir(dir: &OpenDir, cluster: ClusterUuid) -> StateDirScan {
    let found = StateDirScan {
        damaged_snapshots: Vec::new(),
        snapshot: None,
        snapshots: Vec::new(),
        segments: Vec::new(),
        records: RecoveredRecords::default(),
        harmless_damage: None,
        tail: StoreTail::Clean,
        journal_end: SegmentEnd::default(),
        epoch: 0,
        error: None,
    };
    let mut reader = StateDirReader { dir, cluster, is_snapshot_matched: false, found };
    reader.found.error = reader.scan_state_dir().err();
    reader.found
}

/// Scans a directory without its lock, and again if a running scheduler has shortened or removed a file meanwhile.
pub(crate) fn scan_unlocked_state_dir(dir: &OpenDir, cluster: ClusterUuid) -> StateDirScan {
    let found = scan_state_dir(dir, cluster);
    match &found.error {
        Some(StoreError::File(error))
            if error.reason == FileErrorCause::Truncated || error.is_not_found() =>
        {
            scan_state_dir(dir, cluster)
        }
        _ => found,
    }
}

/// Lists the numbers of the snapshots and of the segments, ascending.
pub(crate) fn list_file_numbers(dir: &OpenDir) -> Result<(Vec<u32>, Vec<u32>), FileError> {
    let entries = dir.list()?;
    let numbers = |parse: fn(&std::ffi::OsStr) -> Option<u32>| {
        let mut numbers: Vec<_> = entries.iter().filter_map(|entry| parse(&entry.name)).collect();
        numbers.sort_unstable();
        numbers
    };
    Ok((numbers(layout::parse_snapshot_number), numbers(layout::parse_segment_number)))
}

/// Reads a journal segment's header. A header of another cluster or a newer dc is the outer error; any other invalid
/// header is the inner one, since it may never have been acknowledged.
pub(crate) fn read_segment_header(
    dir: &OpenDir,
    cluster: ClusterUuid,
    number: u32,
) -> Result<Result<SegmentHeader, HeaderError>, StoreError> {
    let name = layout::segment_name(number);
    let path = dir.path_of(&name);
    let start = dir.open_file(&name)?.read_prefix(SEGMENT_HEADER_BYTES as u64)?;
    match SegmentHeader::decode(cluster, number, &start) {
        Err(error @ (HeaderError::Newer { .. } | HeaderError::Foreign { .. } | HeaderError::Misplaced)) => {
            Err(StoreError::from_header_error(path, error))
        }
        other => Ok(other),
    }
}

struct StateDirReader<'a> {
    dir: &'a OpenDir,
    cluster: ClusterUuid,
    /// Whether the snapshot's record was found in the journal.
    is_snapshot_matched: bool,
    found: StateDirScan,
}

/// Where a journal segment must end, according to the header of a later segment.
#[derive(Clone, Copy)]
struct ExpectedSegmentEnd {
    seq: u64,
    crc: u32,
    /// The segment's length, if the directly following segment names it.
    bytes: Option<u64>,
}

impl StateDirReader<'_> {
    fn scan_state_dir(&mut self) -> Result<(), StoreError> {
        (self.found.snapshots, self.found.segments) = list_file_numbers(self.dir)?;
        let at_seq = self.choose_snapshot()?;
        let headers =
            self.found.segments.iter().map(|number| read_segment_header(self.dir, self.cluster, *number));
        let headers = headers.collect::<Result<Vec<_>, _>>()?;
        let starts = |header: &Result<SegmentHeader, HeaderError>| {
            header.as_ref().is_ok_and(|header| header.before.seq <= at_seq)
        };
        let base = headers.iter().rposition(starts);
        if let Some(Ok(header)) = base.and_then(|base| headers.get(base)) {
            self.found.journal_end = header.before;
        } else if at_seq > 0 || self.found.segments.first().is_some_and(|first| *first != 1) {
            let missing = self.found.segments.first().map_or(1, |first| first.saturating_sub(1).max(1));
            return Err(StoreError::Missing { path: self.dir.path_of(layout::segment_name(missing)) });
        }
        let base = base.unwrap_or(0);
        let needed: Vec<u32> = self.found.segments.get(base..).unwrap_or_default().to_vec();
        for (expected, there) in (needed.first().copied().unwrap_or(1)..).zip(&needed) {
            if expected != *there {
                return Err(StoreError::Missing { path: self.dir.path_of(layout::segment_name(expected)) });
            }
        }
        self.match_snapshot_record(at_seq)?;
        for (nth, number) in needed.iter().copied().enumerate() {
            let later = headers.get(base + nth + 1..).unwrap_or_default();
            let end = later.iter().enumerate().find_map(|(far, header)| {
                let before = header.as_ref().ok()?.before;
                Some(ExpectedSegmentEnd {
                    seq: before.seq,
                    crc: before.crc,
                    bytes: (far == 0).then_some(before.bytes),
                })
            });
            let header = headers.get(base + nth).copied().unwrap_or(Err(HeaderError::Short));
            self.read_segment(number, nth == 0, header, end)?;
        }
        if self.found.journal_end.seq < at_seq {
            let number = self.found.last_segment().max(1);
            return Err(self.corruption_error(
                number,
                self.found.journal_end.bytes,
                "a snapshot shows that committed records are missing",
            ));
        }
        Ok(())
    }

    /// Loads the newest valid snapshot, and returns the number of the last record that it covers.
    fn choose_snapshot(&mut self) -> Result<u64, StoreError> {
        for number in self.found.snapshots.clone().into_iter().rev() {
            match snapshot::read(self.dir, self.cluster, number) {
                Ok(snapshot) => {
                    let seq = snapshot.position.seq;
                    self.found.epoch = snapshot.position.epoch;
                    self.found.records.after_seq = seq;
                    self.found.snapshot = Some(snapshot);
                    return Ok(seq);
                }
                // Not damage: the file needs another program or another user.
                Err(SnapshotReadError::Header(
                    error
                    @ (HeaderError::Newer { .. } | HeaderError::Foreign { .. } | HeaderError::Misplaced),
                )) => {
                    return Err(StoreError::from_header_error(
                        self.dir.path_of(layout::snapshot_name(number)),
                        error,
                    ));
                }
                Err(SnapshotReadError::File(error)) if error.errno() != Some(Errno::EIO) => {
                    return Err(error.into());
                }
                Err(why) => self.found.damaged_snapshots.push((number, why)),
            }
        }
        let why = self.found.damaged_snapshots.first().map_or_else(
            || "there is none".to_owned(),
            |(number, why)| format!("{}: {why}", layout::snapshot_name(*number)),
        );
        Err(StoreError::NoSnapshot { dir: self.dir.path().to_owned(), why })
    }

    /// Checks that the snapshot belongs to this journal by comparing the CRC of the last record it covers, once reading
    /// has reached that record.
    fn match_snapshot_record(&mut self, at_seq: u64) -> Result<(), StoreError> {
        let position = self.found.snapshot.as_ref().map(|snapshot| snapshot.position);
        if let Some(position) = position.filter(|_| self.found.journal_end.seq == at_seq) {
            if position.crc != self.found.journal_end.crc {
                let path = self.dir.path_of(layout::snapshot_name(position.number));
                let why = "it does not belong to this journal: the record it stands for is another one";
                return Err(StoreError::Corrupt { path, at: 0, why });
            }
            self.is_snapshot_matched = true;
        }
        Ok(())
    }

    fn read_segment(
        &mut self,
        number: u32,
        first: bool,
        header: Result<SegmentHeader, HeaderError>,
        end: Option<ExpectedSegmentEnd>,
    ) -> Result<(), StoreError> {
        let before = self.found.journal_end;
        match header {
            Ok(header) if !first && header.before != before => Err(self.corruption_error(
                number.saturating_sub(1),
                before.bytes,
                "the next segment says that it ended elsewhere",
            )),
            Ok(header) if header.epoch < self.found.epoch && !first => {
                Err(self.corruption_error(number, 0, "its epoch is below that of the segment before"))
            }
            Ok(header) => {
                self.found.epoch = self.found.epoch.max(header.epoch);
                self.read_segment_body(header, end)
            }
            Err(error) => self.read_headerless_segment(number, error, end),
        }
    }

    /// Reads a journal segment without a valid header. It is accepted if nothing in it was ever acknowledged.
    fn read_headerless_segment(
        &mut self,
        number: u32,
        error: HeaderError,
        end: Option<ExpectedSegmentEnd>,
    ) -> Result<(), StoreError> {
        let (before, epoch) = (self.found.journal_end, self.found.epoch);
        let damaged = StoreError::from_header_error(self.dir.path_of(layout::segment_name(number)), error);
        let bytes = self.dir.read(layout::segment_name(number), SEGMENT_BYTES_MAX)?;
        // The segment's epoch is the previous one's or the next; the rest of its header is known.
        let could_be = [epoch, epoch.saturating_add(1)].map(|epoch| SegmentHeader { number, epoch, before });
        if let Some(end) = end {
            let nothing_in_it = end.seq == before.seq && end.crc == before.crc && end.bytes.unwrap_or(0) == 0;
            if !nothing_in_it {
                return Err(damaged);
            }
        } else if frame::written_bytes(&bytes) > 0 {
            if could_be
                .iter()
                .any(|header| is_proven_durable(header.frame_params(self.cluster), &bytes, 0, before.seq))
            {
                return Err(damaged);
            }
            self.found.tail = torn_tail(number, &bytes, 0);
        }
        let [header, next] = could_be;
        self.found.journal_end.bytes = 0;
        // A later segment says which epoch was used: a standby continues the leader's.
        if end.is_none() {
            self.found.epoch = next.epoch;
        }
        let shared = header.frame_params(self.cluster);
        self.found.records.segments.push(LoadedSegment {
            header,
            shared,
            bytes,
            valid_bytes: 0,
            record_offsets: Vec::new(),
        });
        Ok(())
    }

    fn read_segment_body(
        &mut self,
        header: SegmentHeader,
        end: Option<ExpectedSegmentEnd>,
    ) -> Result<(), StoreError> {
        let bytes = self.dir.read(layout::segment_name(header.number), SEGMENT_BYTES_MAX)?;
        let shared = header.frame_params(self.cluster);
        let mut loaded = LoadedSegment { header, shared, bytes, valid_bytes: 0, record_offsets: Vec::new() };
        self.found.journal_end.bytes = SEGMENT_HEADER_BYTES as u64;
        let mut result = self.read_frames(&mut loaded, end);
        if let Some(error) = result.as_ref().err().cloned()
            && self.skip_damage_before_snapshot(&mut loaded)
        {
            self.found.harmless_damage = Some(error);
            result = self.read_frames(&mut loaded, end);
        }
        loaded.valid_bytes = self.found.journal_end.bytes;
        self.found.records.segments.push(loaded);
        result
    }

    /// Reads records from the current position to the end of the valid part.
    fn read_frames(
        &mut self,
        loaded: &mut LoadedSegment,
        end: Option<ExpectedSegmentEnd>,
    ) -> Result<(), StoreError> {
        let (number, shared) = (loaded.header.number, loaded.shared);
        loop {
            let SegmentEnd { bytes: at, seq, crc } = self.found.journal_end;
            let corrupt = |why| Err(self.corruption_error(number, at, why));
            if let Some(end) = end.filter(|end| end.seq == seq) {
                let same = end.crc == crc && end.bytes.is_none_or(|bytes| bytes == at);
                return if same { Ok(()) } else { corrupt("a later segment says that it ended elsewhere") };
            }
            let place = at as usize;
            let rest = loaded.bytes.get(place..).unwrap_or_default();
            match frame::parse_with_payload_limit(shared, PAYLOAD_BYTES_MAX, rest) {
                Some(frame) if frame.seq == seq + 1 && frame.crc_before == crc => {
                    loaded.record_offsets.push(place);
                    self.found.journal_end =
                        SegmentEnd { bytes: at + frame.len_bytes as u64, seq: frame.seq, crc: frame.crc };
                    self.match_snapshot_record(self.found.records.after_seq)?;
                }
                Some(_) => return corrupt("a record there is out of sequence"),
                None if end.is_some() => return corrupt("a record that was acknowledged is corrupt"),
                None if frame::written_bytes(rest) == 0 => return Ok(()),
                None if is_proven_durable(shared, &loaded.bytes, place, seq) => {
                    return corrupt("a record there is corrupt, and later ones show that it was committed");
                }
                None => {
                    self.found.tail = torn_tail(number, &loaded.bytes, place);
                    return Ok(());
                }
            }
        }
    }

    /// Skips damage in a journal segment if the last record that the snapshot covers lies behind it, since earlier
    /// records are not needed. Returns whether it did.
    fn skip_damage_before_snapshot(&mut self, loaded: &mut LoadedSegment) -> bool {
        let Some(position) =
            self.found.snapshot.as_ref().map(|s| s.position).filter(|_| !self.is_snapshot_matched)
        else {
            return false;
        };
        let at = self.found.journal_end.bytes as usize;
        let mut behind = frame::scan_frames_after(
            loaded.shared,
            PAYLOAD_BYTES_MAX,
            &loaded.bytes,
            at,
            position.seq.saturating_sub(1),
        );
        let Some((place, frame)) = behind.find(|(_, f)| f.seq == position.seq && f.crc == position.crc)
        else {
            return false;
        };
        self.found.journal_end =
            SegmentEnd { bytes: (place + frame.len_bytes) as u64, seq: frame.seq, crc: frame.crc };
        loaded.record_offsets.push(place);
        self.is_snapshot_matched = true;
        true
    }

    fn corruption_error(&self, number: u32, at: u64, why: &'static str) -> StoreError {
        StoreError::Corrupt { path: self.dir.path_of(layout::segment_name(number)), at, why }
    }
}

/// Whether a later valid record proves that the bytes at `at` had been durable.
fn is_proven_durable(shared: SegmentFrameParams, file: &[u8], at: usize, seq: u64) -> bool {
    frame::scan_frames_after(shared, PAYLOAD_BYTES_MAX, file, at, seq)
        .any(|(_, frame)| frame.durable_bytes > at as u64)
}

fn torn_tail(segment: u32, file: &[u8], at: usize) -> StoreTail {
    let end = frame::written_bytes(file).max(at);
    StoreTail::Torn { segment, at: at as u64, bytes: end.saturating_sub(at) as u64 }
}

/// Returns the CRC of the durable record `seq`, or 0 if `seq` is 0.
pub(crate) fn record_crc(dir: &OpenDir, cluster: ClusterUuid, seq: u64) -> Result<u32, StoreError> {
    let (_, segments) = list_file_numbers(dir)?;
    for number in segments.iter().rev() {
        let Ok(header) = read_segment_header(dir, cluster, *number)? else { continue };
        if header.before.seq == seq {
            return Ok(header.before.crc);
        }
        if header.before.seq > seq {
            continue;
        }
        return record_crc_in_segment(
            &dir.open_file(layout::segment_name(*number))?,
            header.frame_params(cluster),
            seq,
        );
    }
    Err(StoreError::Missing {
        path: dir.path_of(layout::segment_name(segments.first().copied().unwrap_or(1))),
    })
}

/// Returns the CRC of record `seq` in a journal segment. Reads through a window that grows for long records, because
/// most of the current segment is reserved space. The journal's thread frees that space when it begins the next segment.
pub(crate) fn record_crc_in_segment(
    segment: &ReadOnlyFile,
    shared: SegmentFrameParams,
    seq: u64,
) -> Result<u32, StoreError> {
    let mut window_bytes = PAYLOAD_BYTES_MAX / 16;
    let mut window = Vec::new();
    let mut at = SEGMENT_HEADER_BYTES as u64;
    loop {
        let from = at;
        window.resize(window_bytes, 0);
        let filled = segment.read_up_to_end_at(&mut window, from)?;
        window.truncate(filled);
        while let Some(frame) = window
            .get((at - from) as usize..)
            .and_then(|rest| frame::parse_with_payload_limit(shared, PAYLOAD_BYTES_MAX, rest))
        {
            if frame.seq == seq {
                return Ok(frame.crc);
            }
            at += frame.len_bytes as u64;
        }
        if at == from && window_bytes <= PAYLOAD_BYTES_MAX {
            window_bytes *= 2;
        } else if at == from {
            let why = "a record that is durable cannot be read back";
            return Err(StoreError::Corrupt { path: segment.path().to_owned(), at, why });
        }
    }
}
