//! The header of a segment: its job, its epoch, and where the segment before it ends. Bytes after that end
//! were never acknowledged, and are not read.

use crate::header::{HEADER_BYTES, HeaderError, RecordFileHeader, RecordFileKind};
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::{Attempt, JobUuid, SubtaskId};

/// The length of a journal segment's header.
pub const SEGMENT_HEADER_BYTES: usize = HEADER_BYTES + SEGMENT_END_BYTES;

/// The maximum size of a journal segment, for writing and for reading.
pub const SEGMENT_BYTES_MAX: u64 = 2 << 30;

const SEGMENT_END_BYTES: usize = 24;

/// Where a journal segment ends, as stored in the next segment's header.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SegmentEnd {
    /// The segment's valid length in bytes; 0 if nothing in it is valid, or there is no segment.
    pub bytes: u64,
    /// The sequence number of the last record up to the segment's end; 0 if there is none.
    pub seq: u64,
    /// The CRC of the last record up to the segment's end; 0 if there is none.
    pub crc: u32,
}

/// Encodes the header of this epoch's segment. Every field is known without reading the file, so records can be
/// recognised even if the header is lost.
pub(super) fn encode(job: JobUuid, epoch: u32, before: SegmentEnd) -> Vec<u8> {
    let mut extension = ByteWriter { bytes: Vec::with_capacity(SEGMENT_END_BYTES) };
    extension.u64(before.bytes);
    extension.u64(before.seq);
    extension.u32(before.crc);
    extension.u32(0);
    let header = RecordFileHeader {
        job,
        subtask: SubtaskId(0),
        attempt: Attempt(0),
        step: u64::from(epoch),
        payload_bytes: 0,
        payload_crc: 0,
    };
    header.encode(RecordFileKind::Journal, &extension.bytes)
}

/// The CRC that seeds the CRCs of the segment's records: a record of another segment or job never matches.
pub(super) fn crc_seed(header: &[u8]) -> u32 {
    crc32c::crc32c(header)
}

/// Decodes and checks the header of this job's segment of `epoch`. Returns where the previous segment ends.
pub(super) fn decode(job: JobUuid, epoch: u32, file: &[u8]) -> Result<SegmentEnd, HeaderError> {
    let (header, extension, _) = RecordFileHeader::decode(RecordFileKind::Journal, file)?;
    header.check_job(job)?;
    if header.step != u64::from(epoch) {
        return Err(HeaderError::Misplaced);
    }
    let before = decode_segment_end(extension).map_err(HeaderError::Content)?;
    // The encoding is unique: the rest of the header is zero.
    if file.get(..SEGMENT_HEADER_BYTES) != Some(&encode(job, epoch, before)[..]) {
        return Err(HeaderError::Damaged);
    }
    Ok(before)
}

fn decode_segment_end(extension: &[u8]) -> Result<SegmentEnd, DecodeError> {
    let r = &mut ByteReader::new(extension);
    let before = SegmentEnd { bytes: r.u64()?, seq: r.u64()?, crc: r.u32()? };
    r.u32()?;
    r.expect_end()?;
    Ok(before)
}
