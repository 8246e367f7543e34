//! Exports a plan as a METIS partition file (`.part.N`): the rank of each vertex, one per line. A vertex is an
//! effective cell of the domain (row by row from the first, as in the domain's file), a cell of a mesh, or a subtask of
//! a list.

use super::{PlanExport, PlanExportError};
use dc_domain::Domain;
use dc_model::{GridBlock, SubtaskId};
use std::io::Write;

pub fn write_partition(export: &PlanExport<'_>, out: &mut impl Write) -> Result<(), PlanExportError> {
    let assignments = &export.plan.assignments;
    let order = export.domain.and_then(Domain::mesh_order);
    // A rank for each part: the file is for another machine, whatever cores this one has.
    if let Some(order) = order.filter(|_| export.record.options.ranks == export.record.subtasks.len()) {
        return write_mesh_ranks(export, order, 0.., out);
    }
    if let Some(id) = assignments.iter().position(Option::is_none).map(|at| SubtaskId(at as u32)) {
        let name =
            export.record.subtasks.get(id).map_or_else(|| id.to_string(), |subtask| subtask.display_name(id));
        return Err(PlanExportError::NoRank { name });
    }
    let ranks = export.record.options.ranks;
    let mut is_used = vec![false; ranks as usize];
    assignments.iter().flatten().for_each(|(rank, _)| is_used[*rank as usize] = true);
    if let Some(rank) = (0..).zip(&is_used).find_map(|(rank, used)| (!used).then_some(rank)) {
        return Err(PlanExportError::IdleRank { format: "metis", rank, ranks });
    }
    match (export.domain, order) {
        (_, Some(order)) => {
            write_mesh_ranks(export, order, assignments.iter().flatten().map(|(rank, _)| *rank), out)
        }
        (Some(domain), None) => write_cell_ranks(export, domain, out),
        (None, None) => Ok(assignments.iter().flatten().try_for_each(|(rank, _)| writeln!(out, "{rank}"))?),
    }
}

/// Writes the rank of each mesh cell. Cells that are not effective get the rank of their block.
fn write_mesh_ranks(
    export: &PlanExport<'_>,
    order: &[u32],
    ranks: impl Iterator<Item = u32>,
    out: &mut impl Write,
) -> Result<(), PlanExportError> {
    let blocks = export
        .record
        .subtasks
        .iter()
        .take(export.record.first_program_subtask_count())
        .filter_map(|it| it.block);
    let begins: Vec<(u32, u32)> = blocks.map(|block| block.x0).zip(ranks).collect();
    let mut rank_of = vec![0; order.len()];
    for (x, cell) in (0..).zip(order) {
        let part = begins.partition_point(|(begin, _)| *begin <= x).saturating_sub(1);
        rank_of[*cell as usize] = begins.get(part).map_or(0, |(_, rank)| *rank);
    }
    Ok(rank_of.iter().try_for_each(|rank| writeln!(out, "{rank}"))?)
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
