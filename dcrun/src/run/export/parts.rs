//! METIS's `.part.N`: the rank of each vertex, one a line. A vertex is an effective cell of the domain, row by row from
//! the first as in the domain's file, a cell of a mesh, or a subtask of a list.

use super::{Export, ExportError};
use dc_domain::Domain;
use dc_model::{Block, SubtaskId};
use std::io::Write;

pub fn write(export: &Export<'_>, out: &mut impl Write) -> Result<(), ExportError> {
    let seats = &export.plan.seats;
    let order = export.domain.and_then(Domain::order);
    // A rank for each part: the file is for another machine, whatever cores this one has.
    if let Some(order) = order.filter(|_| export.record.options.ranks == export.record.subtasks.len()) {
        return mesh(export, order, 0.., out);
    }
    if let Some(id) = seats.iter().position(Option::is_none).map(|at| SubtaskId(at as u32)) {
        let name = export.record.subtasks.get(id).map_or_else(|| id.to_string(), |subtask| subtask.shown(id));
        return Err(ExportError::NoRank { name });
    }
    let ranks = export.record.options.ranks;
    let mut is_used = vec![false; ranks as usize];
    seats.iter().flatten().for_each(|(rank, _)| is_used[*rank as usize] = true);
    if let Some(rank) = (0..).zip(&is_used).find_map(|(rank, used)| (!used).then_some(rank)) {
        return Err(ExportError::IdleRank { format: "metis", rank, ranks });
    }
    match (export.domain, order) {
        (_, Some(order)) => mesh(export, order, seats.iter().flatten().map(|(rank, _)| *rank), out),
        (Some(domain), None) => cells(export, domain, out),
        (None, None) => Ok(seats.iter().flatten().try_for_each(|(rank, _)| writeln!(out, "{rank}"))?),
    }
}

/// Writes the rank of each mesh cell. Cells that are not effective get the rank of their block.
fn mesh(
    export: &Export<'_>,
    order: &[u32],
    ranks: impl Iterator<Item = u32>,
    out: &mut impl Write,
) -> Result<(), ExportError> {
    let blocks =
        export.record.subtasks.iter().take(export.record.of_first_program()).filter_map(|it| it.block);
    let begins: Vec<(u32, u32)> = blocks.map(|block| block.x0).zip(ranks).collect();
    let mut rank_of = vec![0; order.len()];
    for (x, cell) in (0..).zip(order) {
        let part = begins.partition_point(|(begin, _)| *begin <= x).saturating_sub(1);
        rank_of[*cell as usize] = begins.get(part).map_or(0, |(_, rank)| *rank);
    }
    Ok(rank_of.iter().try_for_each(|rank| writeln!(out, "{rank}"))?)
}

fn cells(export: &Export<'_>, domain: &Domain, out: &mut impl Write) -> Result<(), ExportError> {
    let subtasks =
        export.record.subtasks.iter().zip(&export.plan.seats).take(export.record.of_first_program());
    let mut blocks: Vec<(Block, String)> = subtasks
        .filter_map(|(subtask, seat)| Some((subtask.block?, format!("{}\n", seat.as_ref()?.0))))
        .collect();
    // Sort so that the next block to start is last.
    blocks.sort_unstable_by_key(|(block, _)| std::cmp::Reverse(block.y0));
    let mut open: Vec<(Block, String)> = Vec::new();
    for y in 0..domain.ny() {
        open.retain(|(block, _)| block.y1 > y);
        while let Some(next) = blocks.pop_if(|(block, _)| block.y0 <= y) {
            let at = open.partition_point(|(block, _)| block.x0 < next.0.x0);
            open.insert(at, next);
        }
        for (block, line) in &open {
            for run in domain.row_runs(y, block.x0..block.x1) {
                for _ in run {
                    out.write_all(line.as_bytes())?;
                }
            }
        }
    }
    Ok(())
}
