//! Walks through a result row by row, mapping its values to the grid's cells. A long row, such as a part of a
//! mesh, is read in pieces, of which only one is held in memory.

use crate::{Layout, MergeError, MergePart};
use dc_domain::Domain;
use dc_model::GridBlock;
use dc_spool::result::{ResultDescription, ResultReader};
use std::io::{BufReader, Read};
use std::ops::Range;

const READ_BUFFER_BYTES: usize = 256 << 10;
const ROW_PIECE_BYTES: usize = 1 << 20;

/// A run of adjacent effective cells in a row: their columns, and the range of their values among the row's bytes.
pub(crate) type CellRun = (Range<u32>, Range<usize>);

/// Reads results row by row, with buffers that are reused from part to part.
#[derive(Default)]
pub(crate) struct ResultRowReader {
    read: Vec<u8>,
    runs: Vec<CellRun>,
}

impl ResultRowReader {
    /// Calls `each` with every piece of the block's rows, the runs of its effective cells and the bytes that hold
    /// them. The payload's last bytes are passed on only if its checksum is right.
    pub(crate) fn for_each_row(
        &mut self,
        part: &MergePart,
        (reader, description): (&ResultReader, &ResultDescription),
        domain: &Domain,
        block: GridBlock,
        mut each: impl FnMut(u32, &[CellRun], &[u8]) -> Result<(), MergeError>,
    ) -> Result<(), MergeError> {
        let cell_bytes = description.cell_bytes() as usize;
        let mut payload = BufReader::with_capacity(READ_BUFFER_BYTES, reader.payload());
        self.read.resize(description.len_bytes as usize, 0);
        payload.read_exact(&mut self.read).map_err(|e| part.read_error(e))?;
        let piece_cells = (ROW_PIECE_BYTES / cell_bytes.max(1)).max(1);
        let pieces_of_row = |y| (block.x0..block.x1).step_by(piece_cells).map(move |x0| (y, x0));
        for (y, x0) in (block.y0..block.y1).flat_map(pieces_of_row) {
            let x1 = block.x1.min(x0 + piece_cells as u32);
            self.runs.clear();
            let mut cells = 0;
            for run in domain.effective_runs_in_row(y, x0..x1) {
                let from = match description.layout {
                    Layout::Block => (run.start - x0) as usize,
                    _ => cells,
                };
                cells += run.len();
                self.runs.push((run.clone(), from * cell_bytes..(from + run.len()) * cell_bytes));
            }
            if description.layout == Layout::Block {
                cells = (x1 - x0) as usize;
            }
            self.read.resize(cells * cell_bytes, 0);
            payload.read_exact(&mut self.read).map_err(|e| part.read_error(e))?;
            each(y, &self.runs, &self.read)?;
        }
        Ok(())
    }
}
