//! The frame around a journal record: enough to recognise the record at any offset, and to decide whether an earlier
//! one may be missing. The scheduler's journal uses the same frames for its own records.
//!
//! ```text
//!  0  payload length  u32  in bytes
//!  4  type            u16
//!  6  zero            u16
//!  8  seq             u64  +1 with each record of the job
//! 16  epoch           u32
//! 20  durable         u32  length of the segment that was durable when this was written, in units of 8 bytes
//! 24  CRC before      u32  the CRC of the record before, in whatever segment; 0 for the first
//! 28  CRC             u32  CRC-32C over the segment's header, bytes 0 to 28, the payload and its padding
//! 32  payload, then zeros up to a multiple of 8
//! ```

use super::codec;
use dc_model::Record;
use dc_model::codec::{ByteReader, ByteWriter};

/// The length of a journal frame's header, which precedes the record's payload.
pub const FRAME_HEADER_BYTES: usize = 32;

/// The maximum length of a job journal record's payload; the largest set of CPUs fits.
pub const PAYLOAD_BYTES_MAX: usize = 16 << 10;

/// The alignment of frames in a journal segment, in bytes.
pub const FRAME_ALIGN: usize = 8;

/// The parameters that all frames of a segment share.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentFrameParams {
    /// CRC of the segment's header.
    pub seed: u32,
    pub epoch: u32,
}

/// A journal frame with a valid CRC.
#[derive(Clone, Copy, Debug)]
pub struct JournalFrame<'a> {
    pub type_number: u16,
    /// The record's sequence number in the journal.
    pub seq: u64,
    /// How many bytes of the segment were durable when the frame was written.
    pub durable_bytes: u64,
    /// CRC of the previous record.
    pub crc_before: u32,
    pub crc: u32,
    pub payload: &'a [u8],
    /// The length of the whole frame, which is the offset of the next frame from this one.
    pub len_bytes: usize,
}

/// A record's position in the journal.
#[derive(Clone, Copy, Debug)]
pub struct FramePosition {
    pub seq: u64,
    /// How many bytes of the segment are durable; a multiple of [`FRAME_ALIGN`], below 32 GiB.
    pub durable_bytes: u64,
    /// CRC of the previous record; 0 for the first.
    pub crc_before: u32,
}

/// Appends a framed record and returns its CRC.
///
/// # Panics
/// When the payload is longer than a reader accepts: no record about this machine's CPUs can be.
pub(super) fn encode(
    out: &mut Vec<u8>,
    frame_params: SegmentFrameParams,
    seq: u64,
    durable_bytes: u64,
    crc_before: u32,
    record: &Record,
) -> u32 {
    let position = FramePosition { seq, durable_bytes, crc_before };
    append_frame(out, frame_params, position, codec::type_number(record), PAYLOAD_BYTES_MAX, |w| {
        codec::encode(record, w)
    })
}

/// Appends a frame around the payload that `write` produces, and returns its CRC.
pub fn append_frame(
    out: &mut Vec<u8>,
    frame_params: SegmentFrameParams,
    position: FramePosition,
    number: u16,
    payload_bytes_max: usize,
    write: impl FnOnce(&mut ByteWriter),
) -> u32 {
    let start = out.len();
    let mut w = ByteWriter { bytes: std::mem::take(out) };
    w.raw(&[0; FRAME_HEADER_BYTES]);
    write(&mut w);
    let payload_bytes = w.bytes.len() - start - FRAME_HEADER_BYTES;
    assert!(payload_bytes <= payload_bytes_max, "a record of {payload_bytes} bytes");
    // Relative to the frame's start: the buffer need not begin at a multiple of 8 bytes in its segment.
    let padded = start + (w.bytes.len() - start).next_multiple_of(FRAME_ALIGN);
    w.bytes.resize(padded, 0);

    let mut head = [0; FRAME_HEADER_BYTES - 4];
    head[0..4].copy_from_slice(&(payload_bytes as u32).to_le_bytes());
    head[4..6].copy_from_slice(&number.to_le_bytes());
    head[8..16].copy_from_slice(&position.seq.to_le_bytes());
    head[16..20].copy_from_slice(&frame_params.epoch.to_le_bytes());
    head[20..24].copy_from_slice(&((position.durable_bytes / FRAME_ALIGN as u64) as u32).to_le_bytes());
    head[24..28].copy_from_slice(&position.crc_before.to_le_bytes());
    let frame = &mut w.bytes[start..];
    let crc = frame_crc(frame_params.seed, &head, &frame[FRAME_HEADER_BYTES..]);
    frame[..28].copy_from_slice(&head);
    frame[28..32].copy_from_slice(&crc.to_le_bytes());
    *out = w.bytes;
    crc
}

/// Parses the frame at the start of `bytes`; `None` unless its CRC is valid.
pub(super) fn parse(frame_params: SegmentFrameParams, bytes: &[u8]) -> Option<JournalFrame<'_>> {
    parse_with_payload_limit(frame_params, PAYLOAD_BYTES_MAX, bytes)
}

/// Parses the frame at the start of `bytes`; `None` unless its CRC is valid and its payload is at most
/// `payload_bytes_max` long.
#[must_use]
pub fn parse_with_payload_limit(
    frame_params: SegmentFrameParams,
    payload_bytes_max: usize,
    bytes: &[u8],
) -> Option<JournalFrame<'_>> {
    let (head, rest) = bytes.split_at_checked(FRAME_HEADER_BYTES)?;
    let r = &mut ByteReader::new(head);
    let payload_bytes = r.u32().ok()? as usize;
    let (type_number, zero) = (r.u16().ok()?, r.u16().ok()?);
    let seq = r.u64().ok()?;
    let epoch = r.u32().ok()?;
    let durable_bytes = u64::from(r.u32().ok()?) * FRAME_ALIGN as u64;
    let (crc_before, crc) = (r.u32().ok()?, r.u32().ok()?);
    // Cheap checks first: this runs at every eighth byte after a bad record.
    if payload_bytes > payload_bytes_max || zero != 0 || epoch != frame_params.epoch {
        return None;
    }
    let padded = rest.get(..payload_bytes.next_multiple_of(FRAME_ALIGN))?;
    if frame_crc(frame_params.seed, &head[..28], padded) != crc {
        return None;
    }
    let (payload, padding) = padded.split_at_checked(payload_bytes)?;
    if padding.iter().any(|b| *b != 0) {
        return None;
    }
    let len_bytes = FRAME_HEADER_BYTES + padded.len();
    Some(JournalFrame { type_number, seq, durable_bytes, crc_before, crc, payload, len_bytes })
}

/// Scans every aligned offset from `at` on for valid frames with a sequence number above `seq`. If such a frame after a
/// bad record reports more than `at` durable bytes, the bad record had been acknowledged.
pub fn scan_frames_after(
    frame_params: SegmentFrameParams,
    payload_bytes_max: usize,
    segment: &[u8],
    at: usize,
    seq: u64,
) -> impl Iterator<Item = (usize, JournalFrame<'_>)> {
    // Frames lie at multiples of 8 bytes, as the header and every frame have such a length.
    (at..written_bytes(segment)).step_by(FRAME_ALIGN).filter_map(move |position| {
        let frame = parse_with_payload_limit(frame_params, payload_bytes_max, segment.get(position..)?)?;
        (frame.seq > seq).then_some((position, frame))
    })
}

/// Returns the length of a segment's written part, up to its last nonzero byte. Most of a segment is reserved space,
/// which must not be scanned byte by byte at start-up.
#[must_use]
pub fn written_bytes(segment: &[u8]) -> usize {
    const ZEROS: [u8; 4096] = [0; 4096];
    let mut end = segment.len();
    for chunk in segment.rchunks(ZEROS.len()) {
        if ZEROS.get(..chunk.len()) != Some(chunk) {
            let last = chunk.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
            return end - chunk.len() + last;
        }
        end -= chunk.len();
    }
    0
}

fn frame_crc(seed: u32, head: &[u8], padded: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c_append(seed, head), padded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_bytes_ends_at_the_last_nonzero_byte() {
        let mut segment = vec![0; 3 * 4096 + 100];
        assert_eq!(written_bytes(&segment), 0);
        for last in [0, 4095, 4096, 8191 + 100, 3 * 4096 + 99] {
            segment[last] = 1;
            assert_eq!(written_bytes(&segment), last + 1);
        }
        assert_eq!(written_bytes(&[]), 0);
    }
}
