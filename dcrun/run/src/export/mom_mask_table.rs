//! MOM's mask table: the tiles of a layout that no rank computes.

use super::mom_layout::{SeaCellTable, tile_sizes};
use super::{PlanExport, PlanExportError};
use crate::request::{DomainSplit, SubtaskSource};
use std::io::Write;

/// Writes the plan as a MOM mask table: the number of masked tiles, the layout, then each masked tile's column and row.
/// Those count from 1, in the order of the domain's file. MOM skips comments from the third line on.
pub(crate) fn write_mask_table(export: &PlanExport<'_>, out: &mut impl Write) -> Result<(), PlanExportError> {
    let domain = export.grid().ok_or(PlanExportError::NoDomain)?;
    let sea = SeaCellTable::from_domain(domain)?;
    let SubtaskSource::Domain { split, .. } = &export.job.work else { return Err(PlanExportError::NoDomain) };
    let (layout, ranks) = match *split {
        DomainSplit::Tiles { width, height } => {
            let nx = tile_count("columns", domain.nx(), width)?;
            let ny = tile_count("rows", domain.ny(), height)?;
            let layout = sea.layout(nx, ny, u32::MAX).ok_or(PlanExportError::NoLayout { ranks: nx * ny })?;
            let ranks = export.job.ranks.unwrap_or(layout.min_ranks());
            (layout, ranks)
        }
        DomainSplit::Default => {
            let ranks = export.record.options.ranks;
            (sea.best_layout(ranks)?, ranks)
        }
        DomainSplit::Auto | DomainSplit::Blocks(_) => return Err(PlanExportError::IrregularBlocks),
    };
    let (nx, ny, least, most) = (layout.nx, layout.ny, layout.min_ranks(), layout.max_ranks());
    if !(least..=most).contains(&ranks) {
        return Err(PlanExportError::RankCountMismatch { nx, ny, least, most, ranks });
    }
    let masked = most - ranks;
    write!(out, "{masked}\n{nx},{ny}\n{}", export.source_comment())?;
    for (i, j) in layout.land_tiles.iter().take(masked as usize) {
        writeln!(out, "{},{}", i + 1, j + 1)?;
    }
    Ok(())
}

/// Returns the number of tiles of `asked` cells along an axis, or an error if MOM would cut other sizes.
fn tile_count(axis: &'static str, cells: u32, asked: u32) -> Result<u32, PlanExportError> {
    let tile_count = cells.div_ceil(asked);
    let sizes = tile_sizes(cells, tile_count);
    let (smallest, largest) = (sizes.iter().copied().min(), sizes.iter().copied().max());
    if (smallest, largest) == (Some(asked.min(cells)), Some(asked.min(cells))) {
        return Ok(tile_count);
    }
    let (smallest, largest) = (smallest.unwrap_or(0), largest.unwrap_or(0));
    Err(PlanExportError::UnevenTiles { axis, cells, parts: tile_count, smallest, largest, asked })
}
