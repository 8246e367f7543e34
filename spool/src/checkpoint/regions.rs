//! The region table at the start of a checkpoint's payload: which memory regions follow, in which order.

use crate::header::HeaderError;
use dc_model::codec::{ByteReader, ByteWriter, DecodeError};

/// The size of one entry of the region table: id u32, zero u32, length u64.
pub(super) const REGION_ENTRY_BYTES: usize = 16;

/// The maximum number of regions in one checkpoint.
pub const REGIONS_MAX: u32 = 1 << 20;

/// A region of the kernel's memory to be written to a checkpoint.
#[derive(Clone, Copy, Debug)]
pub struct Region<'a> {
    /// The region's id, chosen by the kernel.
    pub id: u32,
    pub data: &'a [u8],
}

/// A region of the kernel's memory to be filled from a checkpoint.
#[derive(Debug)]
pub struct RegionMut<'a> {
    /// The region's id, chosen by the kernel.
    pub id: u32,
    /// The destination; its length must equal the length that was written.
    pub data: &'a mut [u8],
}

/// An entry of a checkpoint's region table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegionTableEntry {
    /// The region's id, chosen by the kernel.
    pub id: u32,
    pub bytes: u64,
}

/// Encodes the header fields specific to checkpoints: the number of regions, and padding.
pub(super) fn encode_region_count(count: u32) -> Vec<u8> {
    let mut w = ByteWriter::new();
    w.u32(count);
    w.u32(0);
    w.bytes
}

pub(super) fn decode_region_count(more: &[u8]) -> Result<u32, HeaderError> {
    let read = || {
        let r = &mut ByteReader::new(more);
        let count = r.u32()?;
        let zero = r.u32()?;
        r.expect_end()?;
        if zero != 0 || count > REGIONS_MAX {
            return Err(DecodeError::Invalid("number of regions"));
        }
        Ok(count)
    };
    read().map_err(HeaderError::Content)
}

pub(super) fn encode_region_table(entries: &[RegionTableEntry]) -> Vec<u8> {
    let mut w = ByteWriter { bytes: Vec::with_capacity(entries.len() * REGION_ENTRY_BYTES) };
    for entry in entries {
        w.u32(entry.id);
        w.u32(0);
        w.u64(entry.bytes);
    }
    w.bytes
}

/// Decodes a checkpoint's region table; the regions' lengths must add up to exactly `data_bytes`.
pub(super) fn decode_region_table(
    bytes: &[u8],
    data_bytes: u64,
) -> Result<Vec<RegionTableEntry>, HeaderError> {
    let read = || {
        let r = &mut ByteReader::new(bytes);
        let mut entries = Vec::with_capacity(bytes.len() / REGION_ENTRY_BYTES);
        let mut sum = 0u64;
        while !r.rest().is_empty() {
            let (id, zero, bytes) = (r.u32()?, r.u32()?, r.u64()?);
            sum = sum.checked_add(bytes).ok_or(DecodeError::Invalid("length of a region"))?;
            if zero != 0 {
                return Err(DecodeError::Invalid("table of regions"));
            }
            entries.push(RegionTableEntry { id, bytes });
        }
        if sum != data_bytes || find_duplicate_id(entries.iter().map(|entry| entry.id)).is_some() {
            return Err(DecodeError::Invalid("table of regions"));
        }
        Ok(entries)
    };
    read().map_err(HeaderError::Content)
}

/// Returns an id that occurs twice, if any.
pub(super) fn find_duplicate_id(ids: impl Iterator<Item = u32>) -> Option<u32> {
    let mut ids: Vec<u32> = ids.collect();
    ids.sort_unstable();
    ids.windows(2).find(|pair| pair[0] == pair[1]).map(|pair| pair[0])
}
