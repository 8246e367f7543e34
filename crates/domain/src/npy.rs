//! The header of numpy's `.npy` files: magic bytes, version, length, and a dictionary in Python's syntax.
//! Used for domains and for merged grids.

use thiserror::Error;

pub const NPY_MAGIC: &[u8; 6] = b"\x93NUMPY";
/// Maximum number of axes of an array.
pub const DIMENSIONS_MAX: usize = 32;
/// The number of bytes that [`prefix_bytes`] needs.
pub const MAGIC_AND_VERSION_BYTES: usize = 8;
/// The maximum length of the dictionary in an `.npy` header, in bytes. Arrays of plain numbers need some eighty.
const DICTIONARY_BYTES_MAX: u32 = 64 << 10;

/// Why an `.npy` header is invalid, or not that of an array of plain numbers.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum NpyHeaderError {
    #[error("is not an .npy file: its magic bytes are missing")]
    BadMagic,
    #[error("is of .npy version {0}.{1}; 1.0, 2.0 and 3.0 are read")]
    UnsupportedVersion(u8, u8),
    /// The header is longer than arrays of plain numbers need.
    #[error("has a header of {0} bytes, which is too long")]
    TooLong(u32),
    #[error("has a malformed header: {0}")]
    Malformed(&'static str),
    /// Values that are not plain numbers.
    #[error("holds values of type '{}', which are no plain numbers", .0.escape_default())]
    UnsupportedType(String),
    /// A number of cells that overflows.
    #[error("has a shape that is too large")]
    ShapeTooLarge,
}

/// The class of number that an `.npy` array holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NpyNumberKind {
    /// True or false, a byte.
    Bool,
    Unsigned,
    /// Signed, two's complement.
    Signed,
    /// IEEE 754.
    Float,
}

/// The type of a value, such as `<f8`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NpyDtype {
    pub kind: NpyNumberKind,
    /// Size of one value: 1, 2, 4 or 8 bytes.
    pub bytes: u8,
    pub big_endian: bool,
}

impl NpyDtype {
    /// Parses numpy's type string; `None` for text, complex numbers, times, and floats of 2 or 16 bytes.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let mut letters = text.chars();
        let (order, kind) = (letters.next()?, letters.next()?);
        let (kind, sizes): (NpyNumberKind, &[u8]) = match kind {
            'b' => (NpyNumberKind::Bool, &[1]),
            'u' => (NpyNumberKind::Unsigned, &[1, 2, 4, 8]),
            'i' => (NpyNumberKind::Signed, &[1, 2, 4, 8]),
            'f' => (NpyNumberKind::Float, &[4, 8]),
            _ => return None,
        };
        let bytes = sizes.iter().copied().find(|n| letters.as_str() == n.to_string())?;
        // Byte order is meaningless for single bytes, so it is ignored.
        let big_endian = match order {
            '>' => bytes > 1,
            '<' => false,
            '|' if bytes == 1 => false,
            _ => return None,
        };
        Some(Self { kind, bytes, big_endian })
    }
}

/// The description of an array in an `.npy` header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NpyHeader {
    /// The type as written in the header.
    pub descr_text: String,
    /// Whether the first axis varies fastest.
    pub fortran_order: bool,
    pub shape: Vec<u64>,
}

/// The number of bytes before the dictionary of an `.npy` header, given the file's first bytes.
pub fn prefix_bytes(first: &[u8; MAGIC_AND_VERSION_BYTES]) -> Result<usize, NpyHeaderError> {
    let [magic @ .., major, minor] = first;
    if magic != NPY_MAGIC {
        return Err(NpyHeaderError::BadMagic);
    }
    match (major, minor) {
        (1, 0) => Ok(MAGIC_AND_VERSION_BYTES + 2),
        (2 | 3, 0) => Ok(MAGIC_AND_VERSION_BYTES + 4),
        _ => Err(NpyHeaderError::UnsupportedVersion(*major, *minor)),
    }
}

/// Reads the length of an `.npy` header's dictionary from the bytes before it.
pub fn dictionary_bytes(prefix: &[u8]) -> Result<usize, NpyHeaderError> {
    let length = prefix.get(MAGIC_AND_VERSION_BYTES..).unwrap_or_default();
    let length = length.iter().rev().fold(0u32, |all, byte| all << 8 | u32::from(*byte));
    if length > DICTIONARY_BYTES_MAX {
        return Err(NpyHeaderError::TooLong(length));
    }
    Ok(length as usize)
}

impl NpyHeader {
    /// The header at the start of a file, if these bytes hold all of it.
    #[must_use]
    pub fn from_file_start(bytes: &[u8]) -> Option<Self> {
        let (prefix, rest) = bytes.split_at_checked(prefix_bytes(bytes.first_chunk()?).ok()?)?;
        Self::parse(rest.get(..dictionary_bytes(prefix).ok()?)?).ok()
    }

    pub fn parse(dictionary: &[u8]) -> Result<Self, NpyHeaderError> {
        NpyDictParser { rest: dictionary }.parse_header()
    }
}

/// Parses the Python dictionary in an `.npy` header.
struct NpyDictParser<'a> {
    rest: &'a [u8],
}

impl NpyDictParser<'_> {
    fn parse_header(mut self) -> Result<NpyHeader, NpyHeaderError> {
        let (mut descr, mut fortran, mut shape) = (None, None, None);
        self.expect(b'{')?;
        while !self.consume(b'}') {
            let key = self.parse_string()?;
            self.expect(b':')?;
            let first = match key.as_str() {
                "descr" => descr.replace(self.parse_descr()?).is_none(),
                "fortran_order" => fortran.replace(self.parse_bool()?).is_none(),
                "shape" => shape.replace(self.parse_shape()?).is_none(),
                _ => return Err(NpyHeaderError::Malformed("an unknown key")),
            };
            if !first {
                return Err(NpyHeaderError::Malformed("a key appears twice"));
            }
            if !self.consume(b',') {
                self.expect(b'}')?;
                break;
            }
        }
        self.skip_whitespace();
        if !self.rest.is_empty() {
            return Err(NpyHeaderError::Malformed("something after the dictionary"));
        }
        let (Some(descr_text), Some(fortran_order), Some(shape)) = (descr, fortran, shape) else {
            return Err(NpyHeaderError::Malformed("a key is missing"));
        };
        Ok(NpyHeader { descr_text, fortran_order, shape })
    }

    fn skip_whitespace(&mut self) {
        self.rest = self.rest.trim_ascii_start();
    }

    fn consume(&mut self, byte: u8) -> bool {
        self.skip_whitespace();
        match self.rest.split_first() {
            Some((first, rest)) if *first == byte => {
                self.rest = rest;
                true
            }
            _ => false,
        }
    }

    fn expect(&mut self, byte: u8) -> Result<(), NpyHeaderError> {
        if self.consume(byte) {
            Ok(())
        } else {
            Err(NpyHeaderError::Malformed("not the dictionary of an array"))
        }
    }

    fn parse_string(&mut self) -> Result<String, NpyHeaderError> {
        self.skip_whitespace();
        let (quote, rest) = match self.rest.split_first() {
            Some((quote @ (b'\'' | b'"'), rest)) => (*quote, rest),
            _ => return Err(NpyHeaderError::Malformed("a string is missing")),
        };
        let mut parts = rest.splitn(2, |b| *b == quote);
        let (text, Some(rest)) = (parts.next().unwrap_or_default(), parts.next()) else {
            return Err(NpyHeaderError::Malformed("a string does not end"));
        };
        self.rest = rest;
        Ok(String::from_utf8_lossy(text).into_owned())
    }

    /// Parses the `descr` value. Structured types, written as lists, are reported as unsupported rather than malformed.
    fn parse_descr(&mut self) -> Result<String, NpyHeaderError> {
        self.skip_whitespace();
        match self.rest.first() {
            Some(b'[' | b'(') => Err(NpyHeaderError::UnsupportedType("a record".to_owned())),
            _ => self.parse_string(),
        }
    }

    fn parse_bool(&mut self) -> Result<bool, NpyHeaderError> {
        self.skip_whitespace();
        for (word, value) in [(&b"False"[..], false), (&b"True"[..], true)] {
            if let Some(rest) = self.rest.strip_prefix(word) {
                self.rest = rest;
                return Ok(value);
            }
        }
        Err(NpyHeaderError::Malformed("fortran_order is neither True nor False"))
    }

    fn parse_shape(&mut self) -> Result<Vec<u64>, NpyHeaderError> {
        self.expect(b'(')?;
        let mut shape = Vec::new();
        while !self.consume(b')') {
            if shape.len() == DIMENSIONS_MAX {
                return Err(NpyHeaderError::ShapeTooLarge);
            }
            shape.push(self.parse_length()?);
            if !self.consume(b',') {
                self.expect(b')')?;
                break;
            }
        }
        Ok(shape)
    }

    fn parse_length(&mut self) -> Result<u64, NpyHeaderError> {
        self.skip_whitespace();
        let digits = self.rest.iter().take_while(|b| b.is_ascii_digit()).count();
        let (number, rest) = self.rest.split_at_checked(digits).unwrap_or_default();
        if number.is_empty() {
            return Err(NpyHeaderError::Malformed("a length is missing in the shape"));
        }
        // Python 2 writes long numbers as 3L.
        self.rest = rest.strip_prefix(b"L").unwrap_or(rest);
        std::str::from_utf8(number).ok().and_then(|s| s.parse().ok()).ok_or(NpyHeaderError::ShapeTooLarge)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_plain_numeric_dtypes_are_parsed() {
        let of = |kind, bytes, big_endian| Some(NpyDtype { kind, bytes, big_endian });
        assert_eq!(NpyDtype::parse("|b1"), of(NpyNumberKind::Bool, 1, false));
        assert_eq!(NpyDtype::parse("<i8"), of(NpyNumberKind::Signed, 8, false));
        assert_eq!(NpyDtype::parse(">u2"), of(NpyNumberKind::Unsigned, 2, true));
        assert_eq!(NpyDtype::parse(">f8"), of(NpyNumberKind::Float, 8, true));
        assert_eq!(NpyDtype::parse(">u1"), of(NpyNumberKind::Unsigned, 1, false));
        for other in ["", "<", "<f", "<f2", "<f16", "|u2", "<c8", "|S3", "<U4", "=i4", "<M8[s]", "<i3", "|b2"]
        {
            assert_eq!(NpyDtype::parse(other), None, "{other}");
        }
    }

    #[test]
    fn header_length_is_read_for_each_version() {
        assert_eq!(prefix_bytes(b"\x93NUMPY\x01\x00"), Ok(10));
        assert_eq!(prefix_bytes(b"\x93NUMPY\x03\x00"), Ok(12));
        assert_eq!(prefix_bytes(b"\x93NUMPY\x04\x00"), Err(NpyHeaderError::UnsupportedVersion(4, 0)));
        assert_eq!(prefix_bytes(b"\x93NUMPX\x01\x00"), Err(NpyHeaderError::BadMagic));
        assert_eq!(dictionary_bytes(b"\x93NUMPY\x01\x00\x76\x01"), Ok(0x176));
        assert_eq!(
            dictionary_bytes(b"\x93NUMPY\x02\x00\x76\x00\x01\x00"),
            Err(NpyHeaderError::TooLong(0x1_0076))
        );
    }
}
