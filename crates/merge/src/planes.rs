//! Writes each value of a cell into its own plane of a file, big-endian, as NetCDF and TIFF have them.

use crate::content::ResultContent;
use crate::grid_file::GridFileWriter;
use crate::walk::CellRun;
use crate::{Dtype, MergeError, value};

#[derive(Default)]
pub(crate) struct PlaneWriter {
    planes: Vec<Plane>,
    /// A row of a block, encoded for the file.
    row: Vec<u8>,
    /// How many results are equal to the fill value.
    fill_count: u64,
}

struct Plane {
    offset: u64,
    stored_type: Dtype,
    /// A cell without a value, as the file has it.
    fill: Vec<u8>,
}

impl PlaneWriter {
    /// Adds `count` planes of `cells` cells, one after another from the file offset `begin`.
    pub(crate) fn add(&mut self, begin: u64, (count, cells): (u32, u64), stored_type: Dtype, fill: &[u8]) {
        let plane = |at: u64| Plane {
            offset: begin + at * cells * fill.len() as u64,
            stored_type,
            fill: fill.to_vec(),
        };
        self.planes.extend((0..count.into()).map(plane));
    }

    pub(crate) fn fill_note(&self) -> Option<String> {
        let count = self.fill_count;
        (count > 0).then(|| {
            format!("{count} of its values equal the fill value, and read as missing; --fill sets another")
        })
    }

    /// Writes a row of a block, from its first effective cell to its last.
    pub(crate) fn write_row(
        &mut self,
        out: &mut GridFileWriter<'_>,
        content: &ResultContent,
        (y, runs, bytes): (u32, &[CellRun], &[u8]),
    ) -> Result<(), MergeError> {
        let Some(first) = runs.first().map(|(run, _)| run.start) else { return Ok(()) };
        let (row, cell_bytes) = (&mut self.row, content.description.cell_bytes() as usize);
        for (plane, (at, variable)) in self.planes.iter().zip(content.value_offsets()) {
            let (dtype, size, mut x) = (variable.dtype, variable.value_bytes(), first);
            row.clear();
            for (run, cells) in runs {
                (x..run.start).for_each(|_| row.extend_from_slice(&plane.fill));
                for value in bytes[cells.clone()].chunks_exact(cell_bytes).map(|cell| &cell[at..at + size]) {
                    if variable.text_bytes.is_some() {
                        row.extend(value.iter().chain(&plane.fill[size..]));
                        continue;
                    }
                    let real = value::to_f64(dtype, value);
                    match plane.stored_type {
                        _ if real.is_nan() || variable.missing.as_deref() == Some(value) => {
                            row.extend_from_slice(&plane.fill);
                            continue;
                        }
                        stored_type if stored_type == dtype => row.extend(value.iter().rev()),
                        stored_type => stored_type.netcdf_type().encode_number(real, row),
                    }
                    self.fill_count += u64::from(row.ends_with(&plane.fill));
                }
                x = run.end;
            }
            out.write_cells(plane.offset, (first, y), plane.fill.len(), row)?;
        }
        Ok(())
    }
}
