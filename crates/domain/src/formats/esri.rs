//! ESRI ASCII grids: a header of names and numbers, in any order and case, then the values of the cells row by
//! row. Read as a stream.

use crate::cells::{CellCollector, CellValue};
use crate::{CellCondition, CellInterpretation, Domain, DomainError, GeoReference, check_grid_sides};

/// Maximum length of a token; numbers are shorter.
const TOKEN_BYTES_MAX: usize = 64;
/// The value that marks a missing cell if the header names none.
const DEFAULT_NODATA: f64 = -9999.0;
const HEADER_KEYS: [&str; 10] = [
    "ncols",
    "nrows",
    "xllcorner",
    "yllcorner",
    "xllcenter",
    "yllcenter",
    "cellsize",
    "dx",
    "dy",
    "nodata_value",
];

/// Whether a text begins like an ESRI ASCII grid.
pub(crate) fn is_format_of(begin: &[u8]) -> bool {
    let word = begin.trim_ascii_start().split(u8::is_ascii_whitespace).next().unwrap_or_default();
    HEADER_KEYS.iter().any(|key| key.as_bytes().eq_ignore_ascii_case(word))
}

impl GeoReference {
    /// Reads the georeference of an ESRI ASCII grid of `ny` rows from the start of its text; `None` for other files.
    #[must_use]
    pub fn from_esri_header(begin: &str, ny: u32) -> Option<Self> {
        if !is_format_of(begin.as_bytes()) {
            return None;
        }
        let text = begin.to_ascii_lowercase();
        let words: Vec<&str> = text.split_ascii_whitespace().take(2 * HEADER_KEYS.len()).collect();
        let (pairs, _) = words.as_chunks::<2>();
        let number = |key: &str| pairs.iter().find(|pair| pair[0] == key)?[1].parse::<f64>().ok();
        let (dx, dy) = (number("dx").or(number("cellsize"))?, number("dy").or(number("cellsize"))?);
        let west = number("xllcenter").or(number("xllcorner").map(|x| x + dx / 2.0))?;
        let south = number("yllcenter").or(number("yllcorner").map(|y| y + dy / 2.0))?;
        let north = south + f64::from(ny.saturating_sub(1)) * dy;
        Some(Self::from_centres([west, north], [dx, -dy]))
    }
}

/// Streaming decoder for an ESRI ASCII grid.
#[derive(Debug)]
pub(crate) struct EsriDecoder {
    meaning: CellInterpretation,
    condition: Option<CellCondition>,
    len_bytes: u64,
    /// Position of the next byte.
    offset: u64,
    /// The current token, which may continue in the next chunk, and its position.
    word: Vec<u8>,
    word_offset: u64,
    /// The header key whose value comes next.
    key: Option<&'static str>,
    columns: Option<u64>,
    rows: Option<u64>,
    nodata: f64,
    grid: Option<EsriGridState>,
}

#[derive(Debug)]
struct EsriGridState {
    nx: u32,
    ny: u32,
    cells: CellCollector,
    /// Bytes from the first value on.
    bytes: u64,
    /// The cell of the next value; after the last, y is ny.
    x: u32,
    y: u32,
}

impl EsriDecoder {
    pub(crate) fn new(meaning: CellInterpretation, condition: Option<CellCondition>, len_bytes: u64) -> Self {
        Self {
            meaning,
            condition,
            len_bytes,
            offset: 0,
            word: Vec::new(),
            word_offset: 0,
            key: None,
            columns: None,
            rows: None,
            nodata: DEFAULT_NODATA,
            grid: None,
        }
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<(), DomainError> {
        for byte in bytes {
            let at = self.offset;
            self.offset += 1;
            if byte.is_ascii_whitespace() {
                if !self.word.is_empty() {
                    self.word()?;
                }
                continue;
            }
            match self.word.len() {
                0 => self.word_offset = at,
                TOKEN_BYTES_MAX => return Err(self.invalid_token("number")),
                _ => {}
            }
            self.word.push(*byte);
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Result<Domain, DomainError> {
        if !self.word.is_empty() {
            self.word()?;
        }
        if self.grid.is_none() {
            self.word_offset = self.offset;
            self.start_grid()?;
        }
        let Some(EsriGridState { nx, ny, cells, bytes, x, y }) = self.grid else {
            return Err(DomainError::HeaderTruncated { what: "values" });
        };
        if y < ny {
            let found = u64::from(y) * u64::from(nx) + u64::from(x);
            return Err(DomainError::TooFewValues {
                nx,
                ny,
                expected: u64::from(nx) * u64::from(ny),
                found,
                bytes,
            });
        }
        cells.finish(nx, ny)
    }

    /// Processes the token that has just ended.
    fn word(&mut self) -> Result<(), DomainError> {
        if self.grid.is_none() {
            if let Some(key) = self.key.take() {
                self.set_header_value(key)?;
                self.word.clear();
                return Ok(());
            }
            self.key = HEADER_KEYS.into_iter().find(|key| key.as_bytes().eq_ignore_ascii_case(&self.word));
            if self.key.is_some() {
                self.word.clear();
                return Ok(());
            }
            let value = self.parse_token()?;
            self.start_grid()?;
            self.put(value)?;
        } else {
            let value = self.parse_token()?;
            self.put(value)?;
        }
        self.word.clear();
        Ok(())
    }

    fn set_header_value(&mut self, key: &'static str) -> Result<(), DomainError> {
        let number = self.parse_token()?;
        let side = || {
            let text = std::str::from_utf8(&self.word).unwrap_or_default();
            text.parse().map_err(|_| self.invalid_token("whole number"))
        };
        match key {
            "ncols" => self.columns = Some(side()?),
            "nrows" => self.rows = Some(side()?),
            "nodata_value" => self.nodata = number,
            _ => {}
        }
        Ok(())
    }

    /// Starts reading cell values. If the file is too short for its grid, nothing is allocated and the values are only
    /// counted for the error message.
    fn start_grid(&mut self) -> Result<(), DomainError> {
        let columns = self.columns.ok_or(DomainError::HeaderTruncated { what: "ncols" })?;
        let rows = self.rows.ok_or(DomainError::HeaderTruncated { what: "nrows" })?;
        check_grid_sides(columns, rows)?;
        // `check_grid_sides` guarantees that both fit.
        let (nx, ny) = (columns as u32, rows as u32);
        let bytes = self.len_bytes.saturating_sub(self.word_offset);
        // Each value takes at least two bytes, except the last.
        let has_room = bytes / 2 + 1 >= columns * rows;
        let rows = if has_room { ny } else { 0 };
        let cells = CellCollector::for_field(nx, rows, self.meaning, self.condition)?;
        self.grid = Some(EsriGridState { nx, ny, cells, bytes, x: 0, y: 0 });
        Ok(())
    }

    fn put(&mut self, value: f64) -> Result<(), DomainError> {
        let begin = self.word_offset;
        let Some(EsriGridState { nx, ny, cells, x, y, .. }) = &mut self.grid else { return Ok(()) };
        if y == ny {
            return Err(DomainError::TrailingBytes {
                nx: *nx,
                ny: *ny,
                extra: self.len_bytes.saturating_sub(begin),
            });
        }
        // GDAL holds a grid with fractions in 32 bits, and writes header and cells with different numbers of digits.
        let is_rounded = value.fract() != 0.0 || self.nodata.fract() != 0.0;
        let is_nodata = value == self.nodata || is_rounded && value as f32 == self.nodata as f32;
        let value = if is_nodata { CellValue::Missing } else { CellValue::from_field_number(value) };
        cells.put(*nx, *x, *y, value)?;
        (*x, *y) = if *x + 1 == *nx { (0, *y + 1) } else { (*x + 1, *y) };
        Ok(())
    }

    fn parse_token(&self) -> Result<f64, DomainError> {
        let text = std::str::from_utf8(&self.word).ok();
        text.and_then(|text| text.parse().ok()).ok_or_else(|| self.invalid_token("number"))
    }

    fn invalid_token(&self, what: &'static str) -> DomainError {
        let what = match self.word.contains(&b',') {
            true => "number; numbers are written with a point, as 0.5",
            false => what,
        };
        DomainError::InvalidToken { at: self.word_offset, word: self.word.escape_ascii().to_string(), what }
    }
}

#[cfg(test)]
#[path = "esri_tests.rs"]
mod tests;
