//! Brings a job's record up to date with the cuts that `--split dynamic` has made.

use crate::HaloSpec;
use dc_model::args::{encode_variable_entry, variable_value};
use dc_model::job::{BlockSplit, CountedBlock, JobRecord};
use dc_model::{GridBlock, Subtask, SubtaskArgs};

/// The environment variables that describe the halo of a block, in a grid of these columns and rows.
#[must_use]
pub fn halo_variables(halo: Option<HaloSpec>, block: GridBlock, (nx, ny): (u32, u32)) -> SubtaskArgs {
    let both = |halo: HaloSpec| {
        [("DC_HALO", halo.to_string()), ("DC_HALO_BLOCK", halo.expand_block(block, nx, ny).to_string())]
    };
    halo.into_iter().flat_map(both).map(|(name, value)| encode_variable_entry(name, &value)).collect()
}

/// Applies cuts to a job's subtasks in memory. A stored record keeps its first blocks, and the journal has the cuts.
pub fn apply_block_splits<'a>(record: &mut JobRecord, splits: impl IntoIterator<Item = &'a BlockSplit>) {
    let sides = record.domain.as_ref().map_or((0, 0), |domain| (domain.nx, domain.ny));
    for split in splits {
        let Some(whole) = record.subtasks.get(split.subtask) else { return };
        let halo = variable_value(&whole.args.to_vec(), "DC_HALO").and_then(HaloSpec::parse);
        let [kept, rest] = [split.kept, split.rest].map(|CountedBlock { block, cells }| Subtask {
            cells,
            block: Some(block),
            args: halo_variables(halo, block, sides),
            ..whole.clone()
        });
        record.subtasks.replace(split.subtask, kept);
        if !record.subtasks.push(1, rest) {
            return;
        }
    }
}
