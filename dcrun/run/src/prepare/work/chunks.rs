//! Fits blocks to the chunks in which a domain's file is stored. A kernel that reads a block's data has to read and
//! decompress every chunk that the block touches.

use dc_domain::Domain;
use dc_domain::file::DomainFile;
use dc_job::partition::{DomainBlock, DomainSplitter, split_into_tiles};
use dc_model::GridBlock;

/// With fewer chunks for each rank, blocks of whole chunks could not be balanced.
const CHUNKS_PER_RANK_MIN: usize = 16;
/// A split is reported if it reads a grid of at least so many cells so many times.
const REPORTED_CELLS_MIN: u64 = 1 << 16;
const REPORTED_READS_MIN: u64 = 4;
/// Into how many parts a dynamic split is assumed to cut each side of a first block.
const DYNAMIC_PARTS_PER_SIDE: u32 = 5;

/// The columns and rows of the file's chunks, if blocks for so many ranks can consist of whole ones.
pub(crate) fn followed_chunk(found: &DomainFile, ranks: u32) -> Option<(u32, u32)> {
    let has_enough = |(width, height): &(u32, u32)| {
        split_into_tiles(&found.domain, *width, *height).len() >= CHUNKS_PER_RANK_MIN * ranks as usize
    };
    found.chunk.filter(has_enough)
}

/// Splits a domain into blocks of whole chunks.
pub(crate) fn split_along_chunks(
    domain: &Domain,
    (width, height): (u32, u32),
    parts: u32,
) -> Option<Vec<DomainBlock>> {
    let (columns, rows) = (domain.nx().div_ceil(width), domain.ny().div_ceil(height));
    let chunks = split_into_tiles(domain, width, height);
    let unit = chunks.iter().map(|it| it.cells).max()?.div_ceil(u16::MAX.into());
    let mut weights = vec![0; columns as usize * rows as usize];
    for DomainBlock { block, cells, .. } in chunks {
        let at = (block.y0 / height) as usize * columns as usize + (block.x0 / width) as usize;
        weights[at] = cells.div_ceil(unit) as u16;
    }
    let in_cells = |piece: DomainBlock| {
        let GridBlock { x0, y0, x1, y1 } = piece.block;
        let (x1, y1) =
            (x1.saturating_mul(width).min(domain.nx()), y1.saturating_mul(height).min(domain.ny()));
        let block = GridBlock { x0: x0 * width, y0: y0 * height, x1, y1 };
        DomainBlock { block, cells: domain.cost_in(block), effective_cells: domain.effective_cells_in(block) }
    };
    let coarse = Domain::from_weights(columns, rows, weights).ok()?;
    Some(DomainSplitter::new(&coarse).split(parts).into_iter().map(in_cells).collect())
}

/// A note for the user if these blocks, which `is_dynamic` cuts further, touch the file's chunks many times over.
pub(crate) fn repeated_reads_note(
    found: &DomainFile,
    blocks: &[DomainBlock],
    is_dynamic: bool,
) -> Option<String> {
    let (width, height) = found.chunk.filter(|_| found.domain.full_block().area() >= REPORTED_CELLS_MIN)?;
    let touched = |from: u32, to: u32, step: u32| {
        let cuts = if is_dynamic { DYNAMIC_PARTS_PER_SIDE.min(to - from) - 1 } else { 0 };
        u64::from(to.div_ceil(step) - from / step + if step > 1 { cuts } else { 0 })
    };
    let reads = |DomainBlock { block, .. }: &DomainBlock| {
        touched(block.x0, block.x1, width) * touched(block.y0, block.y1, height)
    };
    let chunks = u64::from(found.domain.nx().div_ceil(width)) * u64::from(found.domain.ny().div_ceil(height));
    let times = blocks.iter().map(reads).sum::<u64>() / chunks;
    if times < REPORTED_READS_MIN {
        return None;
    }
    Some(format!(
        "its chunks have {width} × {height} cells, so a kernel that reads its blocks' data reads the file about \
         {times} times; store it in smaller chunks"
    ))
}
