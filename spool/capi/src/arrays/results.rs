//! Turns snapshots and final arrays into the results of the job's subtasks, which `--merge grid` puts together.

use super::cells::packed_count;
use super::header::ArrayShape;
use super::named::split_names;
use super::redistribute::{PackedLevel, Redistribution};
use super::snapshots::Snapshots;
use super::{ArrayError, Blocks, NamedArrays};
use dc_spool::kernel::{Kernel, KernelError};
use dc_spool::result::ResultDescription;
use serde_json::{Value, json};

/// A result is put together in parts of about this size, however many snapshots there are.
const PART_BYTES: usize = 32 << 20;
/// So many cells of a part stay in the cache while all their levels are copied.
const CELLS_PER_PASS: usize = 64;

#[derive(Default)]
struct Description {
    axes: Vec<Value>,
    variables: Vec<Value>,
}

impl Description {
    /// Returns the name of the axis. Arrays of other lengths get the length after the name.
    fn axis(&mut self, stem: &str, length: usize) -> String {
        let is_taken = self.axes.iter().any(|axis| axis["name"] == stem && axis["length"] != length);
        let name = if is_taken { format!("{stem}{length}") } else { stem.to_owned() };
        if self.axes.iter().all(|axis| axis["name"] != name) {
            self.axes.push(json!({ "name": name, "length": length }));
        }
        name
    }

    fn add(&mut self, shape: &ArrayShape, mut axes: Vec<String>) {
        for (stem, length) in [("level", shape.levels), ("component", shape.values_per_cell)] {
            if length > 1 {
                axes.push(self.axis(stem, length));
            }
        }
        let mut name = shape.name.clone();
        while self.variables.iter().any(|variable| variable["name"] == name) {
            name += "_last";
        }
        self.variables.push(json!({ "name": name, "type": shape.dtype, "axes": axes }));
    }

    fn encode(snapshots: Option<&Snapshots>, last: &[ArrayShape]) -> Vec<u8> {
        let mut all = Self::default();
        if let Some(snapshots) = snapshots {
            let steps = Vec::from_iter(snapshots.steps());
            let attributes = json!({ "long_name": "step", "axis": "T" });
            all.axes.push(
                json!({ "name": "time", "length": steps.len(), "values": steps, "attributes": attributes }),
            );
            snapshots.arrays().iter().for_each(|shape| all.add(shape, vec!["time".to_owned()]));
        }
        last.iter().for_each(|shape| all.add(shape, Vec::new()));
        ResultDescription::encode(
            &json!({ "layout": "effective", "axes": all.axes, "variables": all.variables }),
        )
    }
}

/// Puts the values that each of so many cells has in these levels side by side.
fn interleave(levels: &[&[u8]], cells: usize, record_bytes: usize) -> Vec<u8> {
    let mut records = vec![0; cells * record_bytes];
    for (pass, records) in records.chunks_mut(CELLS_PER_PASS * record_bytes).enumerate() {
        let mut offset = 0;
        for level in levels {
            let cell_bytes = level.len() / cells;
            let values = level[pass * CELLS_PER_PASS * cell_bytes..].chunks_exact(cell_bytes);
            for (record, value) in records.chunks_exact_mut(record_bytes).zip(values) {
                record[offset..offset + cell_bytes].copy_from_slice(value);
            }
            offset += cell_bytes;
        }
    }
    records
}

pub fn write_results(
    kernel: &mut Kernel,
    blocks: &Blocks,
    arrays: &NamedArrays,
    names: &str,
    snapshots: Option<&Snapshots>,
) -> Result<(), ArrayError> {
    let last = arrays.select(split_names(names))?;
    last.check_same_in_all_ranks(blocks.mpi())?;
    let snapshots = snapshots.filter(|snapshots| !snapshots.arrays().is_empty());
    if snapshots.is_none() && last.shapes.is_empty() {
        return Ok(());
    }
    let description = Description::encode(snapshots, &last.shapes);
    let described = ResultDescription::read(&description[..]).map_err(KernelError::Description)?;
    let record_bytes = described.ok_or(KernelError::NoType)?.cell_bytes() as usize;

    let redistribution = Redistribution::new(blocks, blocks.computed(), blocks.of_subtasks());
    let mut last_levels = Vec::new();
    for level in &last.levels {
        let own =
            blocks.own().iter().enumerate().map(|(block, own)| (own.subtask, arrays.pack(block, *level)));
        last_levels
            .push((level.cell_bytes, redistribution.apply(level.cell_bytes, &PackedLevel::from_iter(own))));
    }

    let cells_per_part = PART_BYTES.div_ceil(record_bytes);
    for own in blocks.of_subtasks().iter().filter(|placed| placed.rank == blocks.mpi().rank()) {
        let mut result = kernel.described_result_of(own.subtask)?;
        result.append(&description)?;
        let count = packed_count(blocks.domain(), own.block);
        for first in (0..count).step_by(cells_per_part) {
            let cells = first..count.min(first + cells_per_part);
            let in_time = match snapshots {
                Some(snapshots) => snapshots.read(blocks.domain(), own.block, &cells)?,
                None => Vec::new(),
            };
            let mut levels = Vec::from_iter(in_time.iter().map(Vec::as_slice));
            for (cell_bytes, packed) in &last_levels {
                levels.push(&packed[&own.subtask][cells.start * cell_bytes..cells.end * cell_bytes]);
            }
            result.append(&interleave(&levels, cells.len(), record_bytes))?;
        }
        result.finish()?;
    }
    Ok(())
}
