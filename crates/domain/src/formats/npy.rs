//! Domains in numpy's `.npy` files: an array of rows and columns, in C or Fortran order, of either byte
//! order. Truth values are a mask, whole numbers weights. Read as a stream, so that a mask needs memory only
//! for its bits.

use crate::bits::BitMask;
use crate::cells::{CellCollector, CellValue, FieldMaskCollector};
use crate::npy::{
    MAGIC_AND_VERSION_BYTES, NpyDtype, NpyHeader, NpyHeaderError, NpyNumberKind, dictionary_bytes,
    prefix_bytes,
};
use crate::selection::CellCondition;
use crate::{CellInterpretation, Domain, DomainError, check_grid_sides};

/// Streaming decoder for an `.npy` file.
#[derive(Debug)]
pub(crate) struct NpyDecoder {
    meaning: CellInterpretation,
    condition: Option<CellCondition>,
    len_bytes: u64,
    /// The part of the header received so far.
    head: Vec<u8>,
    grid: Option<NpyGridReader>,
}

impl NpyDecoder {
    pub(crate) fn new(meaning: CellInterpretation, condition: Option<CellCondition>, len_bytes: u64) -> Self {
        Self { meaning, condition, len_bytes, head: Vec::new(), grid: None }
    }

    pub(crate) fn push(&mut self, mut bytes: &[u8]) -> Result<(), DomainError> {
        while self.grid.is_none() {
            let wanted = self.header_bytes()?;
            let missing = wanted.saturating_sub(self.head.len());
            if missing == 0 {
                self.grid = Some(self.start_grid()?);
                break;
            }
            let (now, later) = bytes.split_at_checked(missing).unwrap_or((bytes, &[]));
            self.head.extend_from_slice(now);
            bytes = later;
            if now.is_empty() {
                return Ok(());
            }
        }
        match &mut self.grid {
            Some(grid) => grid.push(bytes),
            None => Ok(()),
        }
    }

    pub(crate) fn finish(self) -> Result<Domain, DomainError> {
        match self.grid {
            Some(grid) => grid.finish(),
            None => Err(DomainError::HeaderTruncated { what: "array" }),
        }
    }

    /// Length of the header, as far as it can be determined from the bytes received.
    fn header_bytes(&self) -> Result<usize, NpyHeaderError> {
        let Some(first) = self.head.first_chunk::<MAGIC_AND_VERSION_BYTES>() else {
            return Ok(MAGIC_AND_VERSION_BYTES);
        };
        let prefix = prefix_bytes(first)?;
        match self.head.get(..prefix) {
            Some(all) => Ok(prefix + dictionary_bytes(all)?),
            None => Ok(prefix),
        }
    }

    /// Parses the complete `.npy` header, and creates the reader for the values. Nothing is allocated if the file is
    /// shorter than the header requires.
    fn start_grid(&self) -> Result<NpyGridReader, DomainError> {
        let prefix = self.head.first_chunk::<MAGIC_AND_VERSION_BYTES>().map_or(Ok(0), prefix_bytes)?;
        let NpyHeader { descr_text, fortran_order, shape } =
            NpyHeader::parse(self.head.get(prefix..).unwrap_or_default())?;
        let descr = NpyDtype::parse(&descr_text).ok_or(NpyHeaderError::UnsupportedType(descr_text))?;
        let sides = if let [cells] = shape[..] { vec![1, cells] } else { grid_sides(&shape) };
        let [rows, columns] = sides[..] else {
            return Err(DomainError::NotTwoDimensional { axes: shape.len() });
        };
        check_grid_sides(columns, rows)?;
        // `check_grid_sides` guarantees that both fit.
        let (nx, ny) = (columns as u32, rows as u32);
        let cells = u64::from(nx) * u64::from(ny);
        let expected = cells.checked_mul(u64::from(descr.bytes)).ok_or(NpyHeaderError::ShapeTooLarge)?;
        let found = self.len_bytes.saturating_sub(self.head.len() as u64);
        if found < expected {
            return Err(DomainError::Truncated { nx, ny, expected, found });
        }
        if found > expected {
            return Err(DomainError::TrailingBytes { nx, ny, extra: found - expected });
        }
        if self.meaning == CellInterpretation::Weights && descr.kind == NpyNumberKind::Bool {
            return Err(DomainError::NoWeights);
        }
        let is_single = descr.kind == NpyNumberKind::Float && descr.bytes == 4;
        let condition = self.condition.map(|c| if is_single { c.in_single_precision() } else { c });
        let cells = match (self.meaning, condition) {
            (CellInterpretation::Weights, condition) => CellCollector::weights(nx, ny, condition)?,
            (_, Some(condition)) => CellCollector::Conditional(BitMask::new(nx, ny)?, condition),
            (CellInterpretation::Auto, None) if descr.kind != NpyNumberKind::Bool => {
                CellCollector::whole_weights(nx, ny)?
            }
            (_, None) if descr.kind == NpyNumberKind::Float => {
                CellCollector::Field(FieldMaskCollector::new(nx, ny, false)?)
            }
            (_, None) => CellCollector::Mask(BitMask::new(nx, ny)?),
        };
        Ok(NpyGridReader { nx, ny, descr, fortran_order, cells, x: 0, y: 0, partial_value: Vec::new() })
    }
}

/// The numbers of rows and columns in an array's shape. Extra axes of length 1, as for a single time or level, are
/// dropped.
fn grid_sides(shape: &[u64]) -> Vec<u64> {
    let mut over = shape.len().saturating_sub(2);
    let mut is_kept = |length: &&u64| {
        let is_dropped = **length == 1 && over > 0;
        over -= usize::from(is_dropped);
        !is_dropped
    };
    shape.iter().filter(|length| is_kept(length)).copied().collect()
}

/// Reads the values of an `.npy` array as the file's bytes arrive.
#[derive(Debug)]
struct NpyGridReader {
    nx: u32,
    ny: u32,
    descr: NpyDtype,
    fortran_order: bool,
    cells: CellCollector,
    /// Position of the next value; after the last, y is ny, or in Fortran order x is nx.
    x: u32,
    y: u32,
    /// The first bytes of a value that continues in the next chunk.
    partial_value: Vec<u8>,
}

impl NpyGridReader {
    fn push(&mut self, mut bytes: &[u8]) -> Result<(), DomainError> {
        let size = usize::from(self.descr.bytes);
        if !self.partial_value.is_empty() {
            let (now, later) =
                bytes.split_at_checked(size - self.partial_value.len()).unwrap_or((bytes, &[]));
            self.partial_value.extend_from_slice(now);
            bytes = later;
            if self.partial_value.len() < size {
                return Ok(());
            }
            let value = std::mem::take(&mut self.partial_value);
            self.put(&value)?;
        }
        while let (1, false, CellCollector::Mask(_)) = (size, self.fortran_order, &self.cells) {
            let rest = self.put_mask_bytes(bytes);
            let Some((one, rest)) = rest.split_at_checked(1) else { return Ok(()) };
            self.put(one)?;
            bytes = rest;
        }
        let values = bytes.chunks_exact(size);
        self.partial_value.extend_from_slice(values.remainder());
        for value in values {
            self.put(value)?;
        }
        Ok(())
    }

    /// Fast path for masks: packs eight truth values at a time into a byte, within a row. Returns the
    /// remaining bytes.
    fn put_mask_bytes<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let CellCollector::Mask(bits) = &mut self.cells else { return bytes };
        if !self.x.is_multiple_of(8) || self.y >= self.ny {
            return bytes;
        }
        let whole = ((self.nx - self.x) / 8 * 8) as usize;
        let (row, _) = bytes.split_at_checked(whole).unwrap_or((bytes, &[]));
        let (eights, _) = row.as_chunks::<8>();
        for eight in eights {
            let packed = eight.iter().fold(0u8, |all, byte| all << 1 | u8::from(*byte != 0));
            bits.set_eight_cells(self.x, self.y, packed);
            self.x += 8;
        }
        if self.x == self.nx {
            (self.x, self.y) = (0, self.y + 1);
        }
        bytes.get(eights.len() * 8..).unwrap_or_default()
    }

    /// Stores the next value from its bytes.
    fn put(&mut self, bytes: &[u8]) -> Result<(), DomainError> {
        let (x, y) = (self.x, self.y);
        if x >= self.nx || y >= self.ny {
            // The file has grown while it was being read.
            return Err(DomainError::TrailingBytes { nx: self.nx, ny: self.ny, extra: bytes.len() as u64 });
        }
        self.cells.put(self.nx, x, y, decode_value(self.descr, bytes))?;
        if self.fortran_order {
            (self.x, self.y) = if y + 1 == self.ny { (x + 1, 0) } else { (x, y + 1) };
        } else {
            (self.x, self.y) = if x + 1 == self.nx { (0, y + 1) } else { (x + 1, y) };
        }
        Ok(())
    }

    fn finish(self) -> Result<Domain, DomainError> {
        let (nx, ny) = (self.nx, self.ny);
        let done = if self.fortran_order {
            u64::from(self.x) * u64::from(ny) + u64::from(self.y)
        } else {
            u64::from(self.y) * u64::from(nx) + u64::from(self.x)
        };
        let size = u64::from(self.descr.bytes);
        let (expected, found) =
            (u64::from(nx) * u64::from(ny) * size, done * size + self.partial_value.len() as u64);
        if found != expected {
            return Err(DomainError::Truncated { nx, ny, expected, found });
        }
        self.cells.finish(nx, ny)
    }
}

/// Decodes a value, which has the length of its type.
fn decode_value(descr: NpyDtype, bytes: &[u8]) -> CellValue {
    let join = |all: u64, byte: &u8| all << 8 | u64::from(*byte);
    let bits = if descr.big_endian { bytes.iter().fold(0, join) } else { bytes.iter().rev().fold(0, join) };
    let unused = 64 - 8 * u32::from(descr.bytes);
    match (descr.kind, descr.bytes) {
        (NpyNumberKind::Bool | NpyNumberKind::Unsigned, _) => CellValue::Integer(i128::from(bits)),
        (NpyNumberKind::Signed, _) => CellValue::Integer(i128::from((bits << unused) as i64 >> unused)),
        (NpyNumberKind::Float, 4) => CellValue::Float(f64::from(f32::from_bits(bits as u32))),
        (NpyNumberKind::Float, _) => CellValue::Float(f64::from_bits(bits)),
    }
}

#[cfg(test)]
#[path = "npy_tests.rs"]
mod tests;
