//! Exports a plan as a METIS partition file (`.part.N`): the rank of each vertex, one per line. A vertex is an
//! effective cell of the domain (row by row from the first, as in the domain's file), a cell of a mesh, or a subtask of
//! a list.

use super::{PlanExport, PlanExportError};
use crate::prepare::work::mesh::block_of_each_cell;
use dc_domain::Domain;
use dc_model::{GridBlock, SubtaskId};
use std::io::Write;

pub(crate) fn write_partition(export: &PlanExport<'_>, out: &mut impl Write) -> Result<(), PlanExportError> {
    let ranks = match export.domain {
        Some(domain) if domain.mesh_order().is_some() => mesh_ranks(export, "metis")?,
        Some(domain) => {
            return subtask_ranks(export, "metis").and_then(|_| write_cell_ranks(export, domain, out));
        }
        None => subtask_ranks(export, "metis")?,
    };
    Ok(ranks.iter().try_for_each(|rank| writeln!(out, "{rank}"))?)
}

/// The rank of each subtask, if each has a rank and each rank a subtask.
fn subtask_ranks(export: &PlanExport<'_>, format: &'static str) -> Result<Vec<u32>, PlanExportError> {
    let assignments = &export.plan.assignments;
    if let Some(id) = assignments.iter().position(Option::is_none).map(|at| SubtaskId(at as u32)) {
        let name = match export.record.subtasks.get(id) {
            Some(subtask) => subtask.display_name(id),
            None => id.to_string(),
        };
        return Err(PlanExportError::NoRank { name });
    }
    let ranks = export.record.options.ranks;
    let mut is_used = vec![false; ranks as usize];
    assignments.iter().flatten().for_each(|(rank, _)| is_used[*rank as usize] = true);
    match is_used.iter().position(|used| !used) {
        Some(rank) => Err(PlanExportError::IdleRank { format, rank: rank as u32, ranks }),
        None => Ok(assignments.iter().flatten().map(|(rank, _)| *rank).collect()),
    }
}

/// The rank of each cell of a mesh, effective or not.
pub(super) fn mesh_ranks(export: &PlanExport<'_>, format: &'static str) -> Result<Vec<u32>, PlanExportError> {
    let no_mesh =
        || PlanExportError::Refused { format, why: "the domain must be the model's mesh".to_owned() };
    let blocks =
        block_of_each_cell(export.record, export.domain.and_then(Domain::mesh_order).ok_or_else(no_mesh)?);
    // A rank for each part: the file is for another machine, whatever cores this one has.
    if export.record.options.ranks == export.record.subtasks.len() {
        return Ok(blocks);
    }
    let ranks = subtask_ranks(export, format)?;
    Ok(blocks.iter().map(|block| ranks[*block as usize]).collect())
}

fn write_cell_ranks(
    export: &PlanExport<'_>,
    domain: &Domain,
    out: &mut impl Write,
) -> Result<(), PlanExportError> {
    let subtasks = export
        .record
        .subtasks
        .iter()
        .zip(&export.plan.assignments)
        .take(export.record.first_program_subtask_count());
    let mut blocks: Vec<(GridBlock, String)> = subtasks
        .filter_map(|(subtask, slot)| Some((subtask.block?, format!("{}\n", slot.as_ref()?.0))))
        .collect();
    // Sort so that the next block to start is last.
    blocks.sort_unstable_by_key(|(block, _)| std::cmp::Reverse(block.y0));
    let mut open: Vec<(GridBlock, String)> = Vec::new();
    for y in 0..domain.ny() {
        open.retain(|(block, _)| block.y1 > y);
        while let Some(next) = blocks.pop_if(|(block, _)| block.y0 <= y) {
            let at = open.partition_point(|(block, _)| block.x0 < next.0.x0);
            open.insert(at, next);
        }
        for (block, line) in &open {
            for run in domain.effective_runs_in_row(y, block.x0..block.x1) {
                for _ in run {
                    out.write_all(line.as_bytes())?;
                }
            }
        }
    }
    Ok(())
}
