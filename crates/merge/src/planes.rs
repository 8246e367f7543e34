//! Encodes each value of a cell for its own plane of a file, big-endian, as NetCDF and TIFF have them.

use crate::content::ResultContent;
use crate::reorder::PlaneStack;
use crate::{Dtype, value};

#[derive(Default)]
pub(crate) struct PlaneEncoder {
    stacks: Vec<PlaneStack>,
    /// For each plane, its stack's index and its type in the file.
    planes: Vec<(usize, Dtype)>,
    /// How many results are equal to the fill value.
    fill_count: u64,
}

impl PlaneEncoder {
    pub(crate) fn add(&mut self, stack: PlaneStack, stored_type: Dtype) {
        self.planes.extend(std::iter::repeat_n((self.stacks.len(), stored_type), stack.planes));
        self.stacks.push(stack);
    }

    pub(crate) fn stacks(&self) -> &[PlaneStack] {
        &self.stacks
    }

    pub(crate) fn fill_note(&self) -> Option<String> {
        let count = self.fill_count;
        (count > 0).then(|| {
            format!("{count} of its values equal the fill value, and read as missing; --fill sets another")
        })
    }

    /// Appends the values of whole cells to `encoded`, in the same order.
    pub(crate) fn encode(&mut self, content: &ResultContent, cells: &[u8], encoded: &mut Vec<u8>) {
        let sources: Vec<_> = content.value_offsets().collect();
        for cell in cells.chunks_exact(content.description.cell_bytes() as usize) {
            for (&(stack, stored_type), &(at, variable)) in self.planes.iter().zip(&sources) {
                let fill = &self.stacks[stack].fill;
                let value = &cell[at..at + variable.value_bytes()];
                if variable.text_bytes.is_some() {
                    encoded.extend(value.iter().chain(&fill[value.len()..]));
                    continue;
                }
                let real = value::to_f64(variable.dtype, value);
                if real.is_nan() || variable.missing.as_deref() == Some(value) {
                    encoded.extend_from_slice(fill);
                    continue;
                }
                if stored_type == variable.dtype {
                    encoded.extend(value.iter().rev());
                } else {
                    stored_type.netcdf_type().encode_number(real, encoded);
                }
                self.fill_count += u64::from(encoded.ends_with(fill));
            }
        }
    }
}
