//! A mask packed as in P4: a row is padded to whole bytes, its first cell in the highest bit of its first
//! byte. So a file of a billion cells is used without conversion, and a domain never needs more memory than
//! its file.

use super::DomainError;
use std::ops::Range;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct BitMask {
    /// Bytes in each row.
    stride: usize,
    /// Rows one after another; padding bits are 0.
    bytes: Vec<u8>,
}

/// Returns a bit mask for `columns` (not empty, within one word) in a word whose highest bit is column `first`.
fn column_bits(first: u64, columns: &Range<u64>) -> u64 {
    let from = columns.start.saturating_sub(first).min(64) as u32;
    let to = columns.end.saturating_sub(first).min(64) as u32;
    let below = |n: u32| if n == 0 { 0 } else { u64::MAX << (64 - n) };
    below(to) & !below(from)
}

impl BitMask {
    /// Bytes that a row of `nx` cells takes.
    pub(super) fn stride(nx: u32) -> usize {
        nx.div_ceil(8) as usize
    }

    /// A mask without effective cells; an error when there is not enough memory.
    pub(super) fn new(nx: u32, ny: u32) -> Result<Self, DomainError> {
        let stride = Self::stride(nx);
        let bytes_all = stride as u64 * u64::from(ny);
        let none = DomainError::OutOfMemory { bytes: bytes_all };
        let len = usize::try_from(bytes_all).map_err(|_| none.clone())?;
        let mut bytes = Vec::new();
        bytes.try_reserve_exact(len).map_err(|_| none)?;
        bytes.resize(len, 0);
        Ok(Self { stride, bytes })
    }

    /// Takes over rows in P4's format; `bytes` has the length [`BitMask::stride`] × rows. Padding bits are cleared.
    pub(super) fn from_packed_rows(nx: u32, mut bytes: Vec<u8>) -> Self {
        let stride = Self::stride(nx);
        let padding = stride as u32 * 8 - nx;
        if padding > 0 {
            for row in bytes.chunks_exact_mut(stride) {
                if let Some(last) = row.last_mut() {
                    *last &= 0xff << padding;
                }
            }
        }
        Self { stride, bytes }
    }

    pub(super) fn set(&mut self, x: u32, y: u32) {
        if let Some(byte) = self.bytes.get_mut(y as usize * self.stride + (x / 8) as usize) {
            *byte |= 0x80 >> (x % 8);
        }
    }

    /// Sets eight cells, starting at a column that is a multiple of 8: the leftmost in the highest bit.
    pub(super) fn set_eight_cells(&mut self, x: u32, y: u32, eight: u8) {
        if let Some(byte) = self.bytes.get_mut(y as usize * self.stride + (x / 8) as usize) {
            *byte = eight;
        }
    }

    pub(super) fn get(&self, x: u32, y: u32) -> bool {
        let byte = self.bytes.get(y as usize * self.stride + (x / 8) as usize);
        byte.is_some_and(|byte| byte & (0x80 >> (x % 8)) != 0)
    }

    pub(super) fn count_all(&self) -> u64 {
        let (words, rest) = self.bytes.as_chunks::<8>();
        let whole: u64 = words.iter().map(|w| u64::from(u64::from_ne_bytes(*w).count_ones())).sum();
        whole + rest.iter().map(|b| u64::from(b.count_ones())).sum::<u64>()
    }

    /// 64 cells from column `64 * word` on, the leftmost in the highest bit; 0 beyond the row.
    #[inline]
    pub(super) fn word(&self, y: u32, word: u32) -> u64 {
        let row = y as usize * self.stride;
        let at = row + word as usize * 8;
        let end = row + self.stride;
        if let Some(Ok(bytes)) = self.bytes.get(at..(at + 8).min(end)).map(<[u8; 8]>::try_from) {
            return u64::from_be_bytes(bytes);
        }
        let tail = self.bytes.get(at..end).unwrap_or_default();
        tail.iter().enumerate().fold(0, |w, (i, b)| w | u64::from(*b) << (56 - 8 * i))
    }

    /// Effective cells of row `y` within `columns`.
    pub(super) fn count(&self, y: u32, columns: Range<u32>) -> u64 {
        self.words(y, columns).map(|(_, bits)| u64::from(bits.count_ones())).sum()
    }

    /// The first of `columns` whose bit is `value`.
    pub(super) fn find_bit(&self, y: u32, columns: Range<u32>, value: bool) -> Option<u32> {
        let wide = u64::from(columns.start)..u64::from(columns.end);
        self.words(y, columns).find_map(|(first, bits)| {
            let hits = if value { bits } else { !bits & column_bits(first, &wide) };
            (hits != 0).then(|| first as u32 + hits.leading_zeros())
        })
    }

    /// Iterates over the 64-bit words of row `y` that contain `columns`, each with its first column, and with the bits
    /// of other columns cleared.
    fn words(&self, y: u32, columns: Range<u32>) -> impl Iterator<Item = (u64, u64)> + '_ {
        let wide = u64::from(columns.start)..u64::from(columns.end);
        let words = if columns.is_empty() { 0..0 } else { columns.start / 64..columns.end.div_ceil(64) };
        words.map(move |w| {
            let first = u64::from(w) * 64;
            (first, self.word(y, w) & column_bits(first, &wide))
        })
    }
}
