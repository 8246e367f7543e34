//! Reads an `.npy` grid row by row, so that a file of any size needs only the memory of one row.

use super::{NpyArrayHeader, NpyError, header};
use crate::{Dtype, value};
use dc_domain::npy::NpyHeaderError;
use std::io::{ErrorKind, Read};

/// Reads a two-dimensional `.npy` array row by row.
#[derive(Debug)]
pub struct NpyReader<R> {
    input: R,
    dtype: Dtype,
    nx: usize,
    ny: u64,
    rows_read: u64,
}

impl<R: Read> NpyReader<R> {
    /// Creates a reader by parsing the `.npy` header at the start of `input`, which should be buffered.
    ///
    /// # Errors
    /// When the input is not an `.npy` file of two dimensions that dc reads.
    pub fn try_new(mut input: R) -> Result<Self, NpyError> {
        let NpyArrayHeader { dtype, shape } = header::try_decode(&mut input)?;
        let [ny, nx] = shape[..] else { return Err(NpyError::Dimensions(shape.len())) };
        let nx = usize::try_from(nx).map_err(|_| NpyHeaderError::ShapeTooLarge)?;
        if nx == 0 || ny == 0 {
            return Err(NpyError::Empty);
        }
        Ok(Self { input, dtype, nx, ny, rows_read: 0 })
    }

    #[must_use]
    pub fn dtype(&self) -> Dtype {
        self.dtype
    }

    #[must_use]
    pub fn nx(&self) -> u64 {
        self.nx as u64
    }

    #[must_use]
    pub fn ny(&self) -> u64 {
        self.ny
    }

    /// Reads the next row into `row`; `false` after the last one, if the input ends there too.
    ///
    /// # Errors
    /// When the input ends too early, continues after the last row, or cannot be read.
    pub fn read_row(&mut self, row: &mut Vec<u8>) -> Result<bool, NpyError> {
        row.clear();
        if self.rows_read == self.ny {
            return match read_some(&mut self.input, &mut [0])? {
                0 => Ok(false),
                _ => Err(NpyError::Length("longer")),
            };
        }
        // Through `take`, so that a header with a false shape allocates no more than the file holds.
        let row_bytes = self.nx as u64 * self.dtype.bytes() as u64;
        self.input.by_ref().take(row_bytes).read_to_end(row)?;
        if (row.len() as u64) < row_bytes {
            return Err(NpyError::Length("shorter"));
        }
        self.rows_read += 1;
        Ok(true)
    }

    /// All values as f64, row by row; integers beyond 2^53 are rounded.
    pub fn read_all(mut self) -> Result<Vec<f64>, NpyError> {
        let (mut values, mut row) = (Vec::new(), Vec::new());
        while self.read_row(&mut row)? {
            values.extend(row.chunks_exact(self.dtype.bytes()).map(|v| value::to_f64(self.dtype, v)));
        }
        Ok(values)
    }
}

fn read_some(input: &mut impl Read, bytes: &mut [u8]) -> Result<usize, std::io::Error> {
    loop {
        match input.read(bytes) {
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            other => return other,
        }
    }
}
