//! The encoding of a cost file, as `docs/formats/cost-format.md` describes it.

use super::{CostEntry, CostKey, KernelCost};
use dc_model::codec::{ByteFormat, ByteLayout, ByteReader, ByteWriter, DecodeError};
use dc_model::job::ContentHash;
use dc_model::{CostSums, layout, layouts};

/// The maximum number of entries in a cost file.
pub const ENTRIES_MAX: usize = 64;

/// The maximum size of a cost file, for writing and for reading.
pub const COST_BYTES_MAX: u64 = (HEADER_BYTES + ENTRIES_MAX * ENTRY_BYTES + 4) as u64;

/// The format version of cost files that is written, and the newest that is read.
pub(super) const COST_FILE_VERSION: u16 = 1;

pub(super) const COST_FILE_MAGIC: [u8; 8] = *b"\x89dcCST\x1a\n";
pub(super) const HEADER_BYTES: usize = 32;
pub(super) const ENTRY_BYTES: usize = 104;

/// Why a cost or times file cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CostDecodeError {
    /// A newer dc wrote the file, in this format version.
    Newer(u16),
    /// The file is no cost file, belongs to another kernel, or is truncated or changed.
    Damaged,
}

impl From<DecodeError> for CostDecodeError {
    fn from(_: DecodeError) -> Self {
        Self::Damaged
    }
}

struct CostFile;

impl ByteFormat for CostFile {}

layouts! { CostFile;
    struct CostEntry { key, last_s, sums }
    struct CostKey { node, arguments }
    struct CostSums { weight, shift: PaddedU32, x, y, xx, xy }
}

/// A `u32` padded with four zero bytes.
struct PaddedU32;
layout!(PaddedU32: u32, 8,
    |number, w| w.u64((*number).into()), |r| r.u64()?.try_into().map_err(|_| DecodeError::Invalid("padding")));

#[must_use]
pub fn encode(cost: &KernelCost) -> Vec<u8> {
    let mut w = ByteWriter { bytes: Vec::with_capacity(HEADER_BYTES + cost.entries.len() * ENTRY_BYTES + 4) };
    w.raw(&COST_FILE_MAGIC);
    w.u16(COST_FILE_VERSION);
    w.u16(0);
    w.u32(cost.entries.len().min(ENTRIES_MAX) as u32);
    w.raw(&cost.kernel.0.to_be_bytes());
    cost.entries.iter().take(ENTRIES_MAX).for_each(|entry| CostFile::put(entry, &mut w));
    w.u32(crc32c::crc32c(&w.bytes));
    w.bytes
}

/// Decodes a complete cost file, and checks that it belongs to `kernel`.
pub fn decode(kernel: ContentHash, bytes: &[u8]) -> Result<KernelCost, CostDecodeError> {
    let r = &mut ByteReader::new(bytes);
    if r.array::<8>()? != COST_FILE_MAGIC {
        return Err(CostDecodeError::Damaged);
    }
    let version = r.u16()?;
    if version > COST_FILE_VERSION {
        // Before the CRC: a newer dc may check its files in another way.
        return Err(CostDecodeError::Newer(version));
    }
    let (content, crc) = bytes.split_last_chunk::<4>().ok_or(CostDecodeError::Damaged)?;
    if version == 0 || crc32c::crc32c(content).to_le_bytes() != *crc {
        return Err(CostDecodeError::Damaged);
    }
    let (zero, count) = (r.u16()?, r.u32()? as usize);
    let found = ContentHash(u128::from_be_bytes(r.array()?));
    if zero != 0 || count > ENTRIES_MAX || found != kernel || r.rest().len() != count * ENTRY_BYTES + 4 {
        return Err(CostDecodeError::Damaged);
    }
    let mut cost = KernelCost::new(kernel);
    for _ in 0..count {
        let entry: CostEntry = CostFile::get(r)?;
        if !entry.sums.is_plausible() || cost.entries.last().is_some_and(|last| last.key >= entry.key) {
            return Err(CostDecodeError::Damaged);
        }
        cost.entries.push(entry);
    }
    Ok(cost)
}
