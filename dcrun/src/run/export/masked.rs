//! MOM's mask table: the tiles of a layout that no rank computes.

use super::layout::{Sea, sizes};
use super::{Export, ExportError};
use crate::run::request::{Split, Work};
use std::io::Write;

/// Number of masked tiles, layout, then column and row of each, counted from 1: columns and rows as in the domain's
/// file. MOM skips comments from the third line on.
pub fn write(export: &Export<'_>, out: &mut impl Write) -> Result<(), ExportError> {
    let domain = export.domain.filter(|domain| domain.order().is_none()).ok_or(ExportError::NoDomain)?;
    let sea = Sea::of(domain)?;
    let Work::Domain { split, .. } = &export.job.work else { return Err(ExportError::NoDomain) };
    let (layout, ranks) = match *split {
        Split::Tiles { width, height } => {
            let nx = parts("columns", domain.nx(), width)?;
            let ny = parts("rows", domain.ny(), height)?;
            let layout = sea.layout(nx, ny, u32::MAX).ok_or(ExportError::NoLayout { ranks: nx * ny })?;
            let ranks = export.job.ranks.unwrap_or(layout.least());
            (layout, ranks)
        }
        Split::Default => {
            let ranks = export.record.options.ranks;
            (sea.best(ranks)?, ranks)
        }
        Split::Auto | Split::Blocks(_) => return Err(ExportError::Blocks),
    };
    let (nx, ny, least, most) = (layout.nx, layout.ny, layout.least(), layout.most());
    if !(least..=most).contains(&ranks) {
        return Err(ExportError::Ranks { nx, ny, least, most, ranks });
    }
    let masked = most - ranks;
    write!(out, "{masked}\n{nx},{ny}\n{}", export.comment())?;
    for (i, j) in layout.dry.iter().take(masked as usize) {
        writeln!(out, "{},{}", i + 1, j + 1)?;
    }
    Ok(())
}

/// Returns the number of tiles of `asked` cells along an axis, or an error if MOM would cut other sizes.
fn parts(axis: &'static str, cells: u32, asked: u32) -> Result<u32, ExportError> {
    let parts = cells.div_ceil(asked);
    let sizes = sizes(cells, parts);
    let (smallest, largest) = (sizes.iter().copied().min(), sizes.iter().copied().max());
    if (smallest, largest) == (Some(asked.min(cells)), Some(asked.min(cells))) {
        return Ok(parts);
    }
    let (smallest, largest) = (smallest.unwrap_or(0), largest.unwrap_or(0));
    Err(ExportError::Uneven { axis, cells, parts, smallest, largest, asked })
}
