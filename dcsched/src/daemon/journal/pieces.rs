//! Splits a payload that is too long for one journal record into pieces, and joins them again. The pieces count only
//! once the last is written (docs/formats/journal-format.md).

use super::records::SUBMITTED_KIND;
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};
use dcsched_store::PAYLOAD_BYTES_MAX;
use std::borrow::Cow;

/// Journal record type of each piece but the last.
pub const PIECE_RECORD_TYPE: u16 = 17;
pub const LAST_SUBMISSION_PIECE_RECORD_TYPE: u16 = 18;
/// Journal record type of the last piece of any other record. The joined pieces begin with that record's type.
pub const LAST_TYPED_PIECE_RECORD_TYPE: u16 = 110;

/// How many bytes go into one piece, so that the piece and its number fit into a journal record.
const PIECE_BYTES: usize = PAYLOAD_BYTES_MAX - 4;

/// Returns the journal records for a type and a payload, in the order in which they must be written.
#[must_use]
pub fn split(kind: u16, mut payload: Vec<u8>) -> Vec<(u16, Vec<u8>)> {
    if payload.len() <= PAYLOAD_BYTES_MAX {
        return vec![(kind, payload)];
    }
    let mut last_kind = LAST_SUBMISSION_PIECE_RECORD_TYPE;
    if kind != SUBMITTED_KIND {
        last_kind = LAST_TYPED_PIECE_RECORD_TYPE;
        payload.splice(..0, kind.to_le_bytes());
    }
    let count = payload.len().div_ceil(PIECE_BYTES);
    let mut records = Vec::with_capacity(count);
    for (number, piece) in payload.chunks(PIECE_BYTES).enumerate() {
        let mut writer = ByteWriter { bytes: Vec::with_capacity(piece.len() + 4) };
        writer.u32(number as u32);
        writer.raw(piece);
        let piece_kind = if number + 1 == count { last_kind } else { PIECE_RECORD_TYPE };
        records.push((piece_kind, writer.bytes));
    }
    records
}

/// The name of a piece in `dcsched dump`, or `None` if the type is not that of a piece.
#[must_use]
pub fn piece_name(kind: u16) -> Option<&'static str> {
    match kind {
        PIECE_RECORD_TYPE => Some("submitted-piece"),
        LAST_SUBMISSION_PIECE_RECORD_TYPE => Some("submitted-last-piece"),
        LAST_TYPED_PIECE_RECORD_TYPE => Some("last-piece"),
        _ => None,
    }
}

/// A record as it was before `split`.
#[derive(PartialEq, Eq, Debug)]
pub struct WholeRecord<'a> {
    pub kind: u16,
    pub payload: Cow<'a, [u8]>,
}

/// Joins the pieces of long records. Pieces without a last one are from a run that was killed, and were never
/// acknowledged.
#[derive(Default, Debug)]
pub struct PieceAssembler {
    bytes: Vec<u8>,
    count: u32,
}

impl PieceAssembler {
    /// Consumes the next journal record, and returns the record that it completes.
    ///
    /// # Errors
    /// Fails on a piece that is cut short or out of order.
    pub fn push<'a>(&mut self, kind: u16, payload: &'a [u8]) -> Result<Option<WholeRecord<'a>>, DecodeError> {
        if piece_name(kind).is_none() {
            *self = Self::default();
            return Ok(Some(WholeRecord { kind, payload: Cow::Borrowed(payload) }));
        }
        let mut reader = ByteReader::new(payload);
        let number = reader.u32()?;
        if number == 0 {
            *self = Self::default();
        }
        if number != self.count {
            return Err(DecodeError::Invalid("piece of a long record"));
        }
        self.bytes.extend_from_slice(reader.rest());
        self.count += 1;
        if kind == PIECE_RECORD_TYPE {
            return Ok(None);
        }
        let mut bytes = std::mem::take(self).bytes;
        let mut whole_kind = SUBMITTED_KIND;
        if kind == LAST_TYPED_PIECE_RECORD_TYPE {
            whole_kind = ByteReader::new(&bytes).u16()?;
            bytes.drain(..size_of::<u16>());
        }
        Ok(Some(WholeRecord { kind: whole_kind, payload: Cow::Owned(bytes) }))
    }

    #[must_use]
    pub fn has_partial_record(&self) -> bool {
        self.count > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dcsched_store::EPOCH_RECORD_TYPE;

    const CLOSING_KIND: u16 = 59;

    fn payload_of(length: usize) -> Vec<u8> {
        let mut payload = b"a period of 23 bytes...".repeat(length / 23 + 1);
        payload.truncate(length);
        payload
    }

    fn join<'a>(assembler: &mut PieceAssembler, pieces: &'a [(u16, Vec<u8>)]) -> Vec<WholeRecord<'a>> {
        let mut records = Vec::new();
        for (kind, payload) in pieces {
            records.extend(assembler.push(*kind, payload).unwrap());
        }
        records
    }

    #[test]
    fn records_of_any_type_and_length_are_split_and_joined() {
        let lengths = [0, PAYLOAD_BYTES_MAX, PAYLOAD_BYTES_MAX + 1, 2 * PIECE_BYTES - 2, 2 * PIECE_BYTES - 1];
        for kind in [SUBMITTED_KIND, CLOSING_KIND] {
            for length in lengths {
                let payload = payload_of(length);
                let pieces = split(kind, payload.clone());
                assert!(pieces.iter().all(|(_, piece)| piece.len() <= PAYLOAD_BYTES_MAX));
                let mut assembler = PieceAssembler::default();
                let records = join(&mut assembler, &pieces);
                assert!(records == [WholeRecord { kind, payload: payload.into() }], "{kind}: {length} bytes");
                assert!(!assembler.has_partial_record());
            }
        }
    }

    #[test]
    fn pieces_have_the_documented_types_and_bytes() {
        let submission = split(SUBMITTED_KIND, payload_of(2 * PAYLOAD_BYTES_MAX));
        let kinds: Vec<u16> = submission.iter().map(|(kind, _)| *kind).collect();
        assert_eq!(kinds, [17, 17, 18]);
        assert!(submission[0].1.starts_with(b"\0\0\0\0a period"));
        let closing = split(CLOSING_KIND, payload_of(PAYLOAD_BYTES_MAX + 1));
        assert_eq!((closing[0].0, closing[1].0), (17, 110));
        assert!(closing[0].1.starts_with(b"\0\0\0\0\x3b\0a period"));
        assert!(closing[1].1.starts_with(b"\x01\0\0\0"));
    }

    #[test]
    fn the_pieces_of_a_killed_writer_are_dropped() {
        let pieces = split(CLOSING_KIND, payload_of(2 * PAYLOAD_BYTES_MAX));
        let mut assembler = PieceAssembler::default();
        assert!(join(&mut assembler, &pieces[..1]).is_empty());
        assert!(assembler.has_partial_record());
        assert!(assembler.push(EPOCH_RECORD_TYPE, &[]).unwrap().is_some());
        assert!(assembler.push(pieces[1].0, &pieces[1].1).is_err(), "a piece without those before it");
        assert_eq!(join(&mut assembler, &pieces).len(), 1);
        assert!(assembler.push(LAST_TYPED_PIECE_RECORD_TYPE, &[0; 5]).is_err(), "half a type");
    }
}
