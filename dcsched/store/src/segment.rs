//! The header of a segment: its cluster, number and epoch, and where the segment before it ends. What lies
//! behind that end was never acknowledged. Records have the frames of `dc_spool::journal::frame`.

use crate::ClusterUuid;
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_spool::header::{HEADER_BYTES, HeaderError, RecordFileHeader, RecordFileKind};
use dc_spool::journal::SegmentEnd;
use dc_spool::journal::frame::SegmentFrameParams;

pub const SEGMENT_HEADER_BYTES: usize = HEADER_BYTES + HEADER_EXTENSION_BYTES;

/// Maximum size of a record's payload.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;

/// Journal record type of the epoch record, which the store itself writes first in each run.
pub const EPOCH_RECORD_TYPE: u16 = 1;

/// The lowest journal record type that the store's user may append; those below are the store's own.
pub const FIRST_CALLER_RECORD_TYPE: u16 = 16;

/// The longest segment that is read.
pub(crate) const SEGMENT_BYTES_MAX: u64 = 2 << 30;

const HEADER_EXTENSION_BYTES: usize = 24;

/// The decoded header of a journal segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHeader {
    /// The segment's number, as in the file name.
    pub number: u32,
    /// The epoch in which the segment was written.
    pub epoch: u32,
    /// Where the previous segment ends. This segment's first record follows that.
    pub before: SegmentEnd,
}

impl SegmentHeader {
    pub(crate) fn encode(&self, cluster: ClusterUuid) -> Vec<u8> {
        let mut more = ByteWriter { bytes: Vec::with_capacity(HEADER_EXTENSION_BYTES) };
        more.u64(self.before.bytes);
        more.u64(self.before.seq);
        more.u32(self.before.crc);
        more.u32(self.epoch);
        let header = RecordFileHeader {
            job: JobUuid(cluster.0),
            subtask: SubtaskId(0),
            attempt: Attempt(0),
            step: u64::from(self.number),
            payload_bytes: 0,
            payload_crc: 0,
        };
        header.encode(RecordFileKind::SchedulerJournal, &more.bytes)
    }

    /// Returns the CRC seed and the epoch that all record frames of this segment share. A record of another segment
    /// never matches them.
    pub(crate) fn frame_params(&self, cluster: ClusterUuid) -> SegmentFrameParams {
        SegmentFrameParams { seed: crc32c::crc32c(&self.encode(cluster)), epoch: self.epoch }
    }

    /// Reads the header of the segment of this number.
    pub(crate) fn decode(cluster: ClusterUuid, number: u32, file: &[u8]) -> Result<Self, HeaderError> {
        let (header, more, _) = RecordFileHeader::decode(RecordFileKind::SchedulerJournal, file)?;
        header.check_job(JobUuid(cluster.0))?;
        if header.step != u64::from(number) {
            return Err(HeaderError::Misplaced);
        }
        let found = decode_header_fields(number, more).map_err(HeaderError::Content)?;
        // The encoding is unique: the rest of the header must be zero.
        if file.get(..SEGMENT_HEADER_BYTES) != Some(&found.encode(cluster)[..]) {
            return Err(HeaderError::Damaged);
        }
        Ok(found)
    }
}

fn decode_header_fields(number: u32, more: &[u8]) -> Result<SegmentHeader, DecodeError> {
    let r = &mut ByteReader::new(more);
    let before = SegmentEnd { bytes: r.u64()?, seq: r.u64()?, crc: r.u32()? };
    let epoch = r.u32()?;
    r.expect_end()?;
    Ok(SegmentHeader { number, epoch, before })
}

/// The payload of the record that opens an epoch.
#[must_use]
pub fn epoch_payload(epoch: u32) -> Vec<u8> {
    let mut w = ByteWriter::new();
    w.u32(epoch);
    w.u32(std::process::id());
    w.bytes
}
