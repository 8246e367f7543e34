//! The netpbm formats: PBM (P1 plain, P4 raw) and PGM (P2 plain, P5 raw, with one or two bytes for each
//! value). A comment runs from `#` to the end of its line, anywhere before a raw raster and anywhere in a
//! plain file, and counts as white space. A file has one image.

use super::unsupported::unsupported_format_error;
use crate::bits::BitMask;
use crate::cells::{CellCollector, CellValue};
use crate::{CellCondition, CellInterpretation, Domain, DomainError, check_grid_sides};

/// Rejects files that do not start with a PBM or PGM magic number.
pub(crate) fn check_magic(begin: &[u8]) -> Result<(), DomainError> {
    match begin {
        [] => Err(DomainError::EmptyFile),
        [b'P', b'1' | b'2' | b'4' | b'5', ..] => Ok(()),
        [b'P', number @ (b'3' | b'6' | b'7'), ..] => Err(DomainError::OtherNetpbm {
            number: char::from(*number),
            what: if *number == b'7' { "a PAM image" } else { "a colour image" },
            tool: if *number == b'7' { "pamtopnm" } else { "ppmtopgm" },
        }),
        _ => Err(unsupported_format_error(begin)),
    }
}

/// Reads a domain from a whole PBM or PGM file. A raw mask is used in place, without copying.
pub(crate) fn read_netpbm(
    bytes: Vec<u8>,
    meaning: CellInterpretation,
    condition: Option<CellCondition>,
) -> Result<Domain, DomainError> {
    check_magic(&bytes)?;
    let domain = match &bytes[..] {
        [_, b'1', ..] => read_plain_pbm(&bytes),
        [_, b'2', ..] => read_plain_pgm(&bytes),
        [_, b'4', ..] => read_raw_pbm(bytes),
        _ => read_raw_pgm(&bytes),
    }?;
    if meaning == CellInterpretation::Weights && domain.is_mask() {
        return Err(DomainError::NoWeights);
    }
    let (nx, ny) = (domain.nx(), domain.ny());
    match (meaning, condition) {
        (CellInterpretation::Weights, Some(condition)) => {
            let mut cells = CellCollector::weights(nx, ny, Some(condition))?;
            for (x, y) in (0..ny).flat_map(|y| (0..nx).map(move |x| (x, y))) {
                cells.put(nx, x, y, CellValue::Integer(domain.weight(x, y).into()))?;
            }
            cells.finish(nx, ny)
        }
        (_, Some(condition)) => {
            Domain::from_mask(nx, ny, |x, y| condition.matches(domain.weight(x, y).into()))
        }
        (CellInterpretation::Mask, None) if !domain.is_mask() => {
            Domain::from_mask(nx, ny, |x, y| domain.is_effective(x, y))
        }
        _ => Ok(domain),
    }
}

fn read_plain_pbm(bytes: &[u8]) -> Result<Domain, DomainError> {
    let mut text = NetpbmScanner::after_magic(bytes)?;
    let (nx, ny) = text.read_sides()?;
    let raster = NetpbmRaster { nx, ny, bytes: text.remaining_bytes() };
    // If the file is too short for the grid, allocate nothing and only count the cells for the message.
    let rows = if raster.bytes < raster.cells() { 0 } else { ny };
    let mut bits = BitMask::new(nx, rows)?;
    // Digits need not be separated.
    for y in 0..ny {
        for x in 0..nx {
            match text.skip_space() {
                Some(b'0') => {}
                Some(b'1') => bits.set(x, y),
                Some(found) => return Err(raster.value_error("0 or 1", text.at, found, x, y)),
                None => return Err(raster.too_few_values_error(x, y)),
            }
            text.at += 1;
        }
    }
    raster.check_end(&mut text)?;
    Domain::from_bit_mask(nx, ny, bits)
}

fn read_plain_pgm(bytes: &[u8]) -> Result<Domain, DomainError> {
    let mut text = NetpbmScanner::after_magic(bytes)?;
    let (nx, ny) = text.read_sides()?;
    let maxval = text.read_maxval()?;
    let raster = NetpbmRaster { nx, ny, bytes: text.remaining_bytes() };
    // Each value takes at least two bytes, except the last.
    let values = raster.cells().min(raster.bytes / 2 + 1);
    let mut weights = Vec::with_capacity(usize::try_from(values).unwrap_or_default());
    for y in 0..ny {
        for x in 0..nx {
            let found = text.skip_space();
            let value = match text.number() {
                ScannedNumber::Value(value) => value,
                ScannedNumber::Overflow => u64::MAX,
                ScannedNumber::None => {
                    return Err(match found {
                        Some(found) => raster.value_error("number", text.at, found, x, y),
                        None => raster.too_few_values_error(x, y),
                    });
                }
            };
            weights.push(checked_weight(value, maxval, x, y)?);
        }
    }
    raster.check_end(&mut text)?;
    Domain::from_weights(nx, ny, weights)
}

fn read_raw_pbm(mut bytes: Vec<u8>) -> Result<Domain, DomainError> {
    let mut text = NetpbmScanner::after_magic(&bytes)?;
    let (nx, ny) = text.read_sides()?;
    text.consume_header_end()?;
    let raster = NetpbmRaster { nx, ny, bytes: text.remaining_bytes() };
    raster.raw_bytes(&text, BitMask::stride(nx) as u64)?;
    let at = text.at;
    bytes.drain(..at);
    Domain::from_bit_mask(nx, ny, BitMask::from_packed_rows(nx, bytes))
}

fn read_raw_pgm(bytes: &[u8]) -> Result<Domain, DomainError> {
    let mut text = NetpbmScanner::after_magic(bytes)?;
    let (nx, ny) = text.read_sides()?;
    let maxval = text.read_maxval()?;
    text.consume_header_end()?;
    let raster = NetpbmRaster { nx, ny, bytes: text.remaining_bytes() };
    let value_bytes = if maxval < 256 { 1 } else { 2 };
    let data = raster.raw_bytes(&text, u64::from(nx) * value_bytes)?;
    let weights: Vec<u16> = if value_bytes == 1 {
        data.iter().map(|v| u16::from(*v)).collect()
    } else {
        data.as_chunks::<2>().0.iter().map(|v| u16::from_be_bytes(*v)).collect()
    };
    if let Some(at) = weights.iter().position(|v| *v > maxval) {
        let (x, y) = (at as u64 % u64::from(nx), at as u64 / u64::from(nx));
        return Err(DomainError::AboveMaxval { x, y, value: weights[at].into(), maxval });
    }
    Domain::from_weights(nx, ny, weights)
}

fn checked_weight(value: u64, maxval: u16, x: u32, y: u32) -> Result<u16, DomainError> {
    let above = DomainError::AboveMaxval { x: x.into(), y: y.into(), value, maxval };
    u16::try_from(value).ok().filter(|v| *v <= maxval).ok_or(above)
}

/// The raster's dimensions from the header, and the number of bytes after it.
struct NetpbmRaster {
    nx: u32,
    ny: u32,
    bytes: u64,
}

impl NetpbmRaster {
    fn cells(&self) -> u64 {
        u64::from(self.nx) * u64::from(self.ny)
    }

    /// The raw raster with `row_bytes` in each row, which must end at the end of the file.
    fn raw_bytes<'a>(&self, text: &NetpbmScanner<'a>, row_bytes: u64) -> Result<&'a [u8], DomainError> {
        let (nx, ny, found) = (self.nx, self.ny, self.bytes);
        // Sides are below 2^31 and a value has at most two bytes.
        let expected = row_bytes * u64::from(ny);
        if found < expected {
            return Err(DomainError::Truncated { nx, ny, expected, found });
        }
        if found > expected {
            return Err(DomainError::TrailingBytes { nx, ny, extra: found - expected });
        }
        Ok(text.bytes.get(text.at..).unwrap_or_default())
    }

    fn check_end(&self, text: &mut NetpbmScanner<'_>) -> Result<(), DomainError> {
        match text.skip_space() {
            None => Ok(()),
            Some(_) => {
                Err(DomainError::TrailingBytes { nx: self.nx, ny: self.ny, extra: text.remaining_bytes() })
            }
        }
    }

    fn too_few_values_error(&self, x: u32, y: u32) -> DomainError {
        DomainError::TooFewValues {
            nx: self.nx,
            ny: self.ny,
            expected: self.cells(),
            found: u64::from(y) * u64::from(self.nx) + u64::from(x),
            bytes: self.bytes,
        }
    }

    fn value_error(&self, what: &'static str, at: usize, found: u8, x: u32, y: u32) -> DomainError {
        DomainError::InvalidRasterByte { what, at, found, x: x.into(), y: y.into() }
    }
}

enum ScannedNumber {
    None,
    Value(u64),
    Overflow,
}

/// A cursor over the text of a netpbm file.
struct NetpbmScanner<'a> {
    bytes: &'a [u8],
    at: usize,
}

/// White space as in C's isspace, as the formats define it.
fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t' | b'\n' | 0x0b | 0x0c | b'\r')
}

impl<'a> NetpbmScanner<'a> {
    fn after_magic(bytes: &'a [u8]) -> Result<Self, DomainError> {
        let scanner = Self { bytes, at: 2 };
        match scanner.peek() {
            Some(byte) if is_space(byte) || byte == b'#' => Ok(scanner),
            None => Err(DomainError::HeaderTruncated { what: "width" }),
            Some(_) => Err(DomainError::UnknownFormat { begin: bytes.iter().take(4).copied().collect() }),
        }
    }

    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    fn remaining_bytes(&self) -> u64 {
        self.bytes.len().saturating_sub(self.at) as u64
    }

    /// Skips white space and comments, and returns the next byte without consuming it.
    fn skip_space(&mut self) -> Option<u8> {
        loop {
            match self.peek()? {
                b'#' => self.skip_comment(),
                byte if is_space(byte) => self.at += 1,
                byte => return Some(byte),
            }
        }
    }

    /// Skips to the end of the line, without the line feed.
    fn skip_comment(&mut self) {
        while self.peek().is_some_and(|byte| !matches!(byte, b'\n' | b'\r')) {
            self.at += 1;
        }
    }

    fn number(&mut self) -> ScannedNumber {
        let (mut value, mut digits) = (Some(0u64), false);
        while let Some(digit) = self.peek().filter(u8::is_ascii_digit) {
            value = value.and_then(|v| v.checked_mul(10)?.checked_add(u64::from(digit - b'0')));
            digits = true;
            self.at += 1;
        }
        match (digits, value) {
            (false, _) => ScannedNumber::None,
            (true, Some(value)) => ScannedNumber::Value(value),
            (true, None) => ScannedNumber::Overflow,
        }
    }

    fn read_header_number(&mut self, what: &'static str) -> Result<u64, DomainError> {
        let Some(found) = self.skip_space() else { return Err(DomainError::HeaderTruncated { what }) };
        match self.number() {
            ScannedNumber::Value(value) => Ok(value),
            ScannedNumber::Overflow => Err(DomainError::HeaderOverflow { what }),
            ScannedNumber::None => Err(DomainError::HeaderNumber { what, at: self.at, found }),
        }
    }

    fn read_sides(&mut self) -> Result<(u32, u32), DomainError> {
        let nx = self.read_header_number("width")?;
        let ny = self.read_header_number("height")?;
        check_grid_sides(nx, ny)?;
        // `check_grid_sides` guarantees that both fit.
        Ok((nx as u32, ny as u32))
    }

    fn read_maxval(&mut self) -> Result<u16, DomainError> {
        let maxval = self.read_header_number("maxval")?;
        u16::try_from(maxval).ok().filter(|v| *v > 0).ok_or(DomainError::InvalidMaxval { maxval })
    }

    /// Consumes the single white space before a raw raster. It may be the end of a comment right after the
    /// last number.
    fn consume_header_end(&mut self) -> Result<(), DomainError> {
        if self.peek() == Some(b'#') {
            self.skip_comment();
        }
        match self.peek() {
            Some(byte) if is_space(byte) => {
                self.at += 1;
                Ok(())
            }
            Some(found) => Err(DomainError::HeaderEnd { at: self.at, found }),
            None => Err(DomainError::HeaderTruncated { what: "raster" }),
        }
    }
}
