//! The journal: the decisions of a job, one record each, in one segment per epoch. A record counts once
//! [`JournalWriter::sync`] has returned; [`read_all`] then returns it byte for byte, or an error.

mod codec;
mod error;
pub mod frame;
mod reader;
mod segment;
mod tailer;
mod writer;

use dc_model::Record;
use dc_model::codec::{ByteWriter, DecodeError};
pub use error::JournalError;
pub use frame::{FRAME_HEADER_BYTES, PAYLOAD_BYTES_MAX};
pub use reader::{
    JobJournalReplay, JournalScan, JournalSegmentSummary, JournalTail, read_until_error, read_whole_journal,
};
pub use segment::{SEGMENT_BYTES_MAX, SEGMENT_HEADER_BYTES, SegmentEnd};
pub use tailer::JournalTailer;
pub use writer::{FIRST_ALLOCATION_BYTES, JournalWriter, RESERVE_BYTES};

/// Encodes a record as its journal type number and payload, for storing it elsewhere.
#[must_use]
pub fn to_payload(record: &Record) -> (u16, Vec<u8>) {
    let mut bytes = ByteWriter::new();
    codec::encode(record, &mut bytes);
    (codec::type_number(record), bytes.bytes)
}

/// Decodes a record from its type number and payload.
pub fn from_payload(number: u16, payload: &[u8]) -> Result<Record, DecodeError> {
    codec::decode(number, payload)
}

#[cfg(test)]
mod damage_tests;
#[cfg(test)]
mod format_doc_tests;
#[cfg(any(test, feature = "fakes"))]
pub mod samples;
