//! Little-endian encoding with bounds checks, for files and for the pipes between the starter's own processes. Allocations are limited by the size of the
//! input, not by lengths it claims. [`layouts!`](crate::layouts) describes a type's bytes once, for both directions.

mod layout;
mod macros;
pub mod segmented_buffer;
mod values;

pub use layout::*;
use thiserror::Error;

/// Why bytes cannot be decoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Error)]
pub enum DecodeError {
    /// The input ends before the value does.
    #[error("ends too early")]
    Truncated,
    /// Bytes are left after the last value.
    #[error("has bytes after its end")]
    TrailingBytes,
    /// An unknown tag or enum value.
    #[error("has an unknown {0}")]
    Unknown(&'static str),
    /// A value is outside what is allowed.
    #[error("has an invalid {0}")]
    Invalid(&'static str),
}

/// Encodes little-endian values into a growing buffer.
#[derive(Default, Debug)]
pub struct ByteWriter {
    /// The bytes written so far.
    pub bytes: Vec<u8>,
}

impl ByteWriter {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }
    #[inline]
    pub fn u8(&mut self, v: u8) {
        self.bytes.push(v);
    }
    #[inline]
    /// Writes seven bits per byte, lowest first, with the top bit set if more follow.
    pub fn varint(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.u8(number as u8 | 0x80);
            number >>= 7;
        }
        self.u8(number as u8);
    }

    pub fn u16(&mut self, v: u16) {
        self.bytes.extend_from_slice(&v.to_le_bytes());
    }
    #[inline]
    pub fn u32(&mut self, v: u32) {
        self.bytes.extend_from_slice(&v.to_le_bytes());
    }
    #[inline]
    pub fn i32(&mut self, v: i32) {
        self.bytes.extend_from_slice(&v.to_le_bytes());
    }
    #[inline]
    pub fn u64(&mut self, v: u64) {
        self.bytes.extend_from_slice(&v.to_le_bytes());
    }
    /// Writes a `u32` length followed by the bytes.
    ///
    /// # Panics
    /// If the field exceeds 4 GiB, which no caller writes.
    #[inline]
    pub fn bytes(&mut self, v: &[u8]) {
        assert!(v.len() <= u32::MAX as usize, "a field below 4 GiB");
        self.u32(v.len() as u32);
        self.bytes.extend_from_slice(v);
    }
    /// Writes a `u32` length followed by the bytes that `write` appends, like [`ByteWriter::bytes`].
    pub fn length_prefixed(&mut self, write: impl FnOnce(&mut Self)) {
        let at = self.bytes.len();
        self.u32(0);
        write(self);
        let len = self.bytes.len() - at - 4;
        assert!(len <= u32::MAX as usize, "a field below 4 GiB");
        if let Some(place) = self.bytes.get_mut(at..at + 4) {
            place.copy_from_slice(&(len as u32).to_le_bytes());
        }
    }
    /// Appends bytes without a length.
    #[inline]
    pub fn raw(&mut self, v: &[u8]) {
        self.bytes.extend_from_slice(v);
    }
}

/// Decodes little-endian values from the front of a slice.
#[derive(Clone, Copy, Debug)]
pub struct ByteReader<'a> {
    rest: &'a [u8],
}

impl<'a> ByteReader<'a> {
    /// Reads a field that a later version has appended, if any bytes are left.
    pub fn read_if_remaining<T>(
        &mut self,
        get: impl FnOnce(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<T>, DecodeError> {
        if self.rest().is_empty() { Ok(None) } else { get(self).map(Some) }
    }

    /// Reads from the start of `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    #[must_use]
    #[inline]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Reads the next `n` bytes.
    #[inline]
    pub fn raw(&mut self, n: usize) -> Result<&'a [u8], DecodeError> {
        let (head, rest) = self.rest.split_at_checked(n).ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Ok(head)
    }

    /// Reads the next `N` bytes.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        self.raw(N)?.try_into().map_err(|_| DecodeError::Truncated)
    }

    #[inline]
    pub fn u8(&mut self) -> Result<u8, DecodeError> {
        Ok(self.array::<1>()?[0])
    }

    #[inline]
    pub fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.u8()?;
            let bits = u64::from(byte & 0x7f);
            if bits.leading_zeros() < shift {
                break;
            }
            number |= bits << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(DecodeError::Invalid("number"))
    }

    pub fn u16(&mut self) -> Result<u16, DecodeError> {
        self.array().map(u16::from_le_bytes)
    }

    #[inline]
    pub fn u32(&mut self) -> Result<u32, DecodeError> {
        self.array().map(u32::from_le_bytes)
    }

    #[inline]
    pub fn i32(&mut self) -> Result<i32, DecodeError> {
        self.array().map(i32::from_le_bytes)
    }

    #[inline]
    pub fn u64(&mut self) -> Result<u64, DecodeError> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a byte that must be 0 or 1.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] at the end of the input, [`DecodeError::Invalid`] for any other byte.
    #[inline]
    pub fn bool(&mut self) -> Result<bool, DecodeError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(DecodeError::Invalid("flag")),
        }
    }

    /// Reads a `u32` length followed by that many bytes.
    ///
    /// # Errors
    /// [`DecodeError::Truncated`] if the input is shorter than the length.
    #[inline]
    pub fn bytes(&mut self) -> Result<&'a [u8], DecodeError> {
        let len = self.u32()?;
        self.raw(len as usize)
    }

    /// Reads a `u32` item count, and checks that the remaining input has at least `item_bytes` for each item.
    #[inline]
    pub fn count(&mut self, item_bytes: usize) -> Result<usize, DecodeError> {
        let count = self.u32()? as usize;
        if count.checked_mul(item_bytes.max(1)).is_none_or(|need| need > self.rest.len()) {
            return Err(DecodeError::Truncated);
        }
        Ok(count)
    }

    /// Checks that all input was consumed.
    #[inline]
    pub fn expect_end(&self) -> Result<(), DecodeError> {
        if self.rest.is_empty() { Ok(()) } else { Err(DecodeError::TrailingBytes) }
    }
}
