//! Blocks for effective cells that an edit of the domain has added outside of all existing blocks.

use super::DomainBlock;
use dc_domain::Domain;
use dc_model::GridBlock;

/// Covers the effective cells outside `taken` with new blocks that overlap nothing. Each costs at most `cost_max`, or
/// is a single cell. The blocks are sorted row by row from the top.
#[must_use]
pub fn cover_remaining_cells(domain: &Domain, taken: &[GridBlock], cost_max: u64) -> Vec<DomainBlock> {
    let mut pieces = Vec::new();
    let mut open = vec![(domain.full_block(), taken.to_vec())];
    while let Some((area, taken)) = open.pop() {
        if let Some(middle) = taken.get(taken.len() / 2) {
            let rows = GridBlock { y0: middle.y0, y1: middle.y1, ..area };
            let around = [
                GridBlock { y1: middle.y0, ..area },
                GridBlock { y0: middle.y1, ..area },
                GridBlock { x1: middle.x0, ..rows },
                GridBlock { x0: middle.x1, ..rows },
            ];
            open.extend(
                around.map(|part| (part, taken.iter().filter_map(|it| intersection(*it, part)).collect())),
            );
        } else if let Some(block) = bounding_box(domain, area) {
            let cells = domain.cost_in(block);
            if cells <= cost_max || block.area() == 1 {
                pieces.push(DomainBlock { block, cells, effective_cells: domain.effective_cells_in(block) });
            } else {
                open.extend(halve_block(block).map(|half| (half, Vec::new())));
            }
        }
    }
    pieces.sort_unstable_by_key(|piece| (piece.block.y0, piece.block.x0));
    pieces
}

fn intersection(a: GridBlock, b: GridBlock) -> Option<GridBlock> {
    let both = GridBlock { x0: a.x0.max(b.x0), y0: a.y0.max(b.y0), x1: a.x1.min(b.x1), y1: a.y1.min(b.y1) };
    (both.x0 < both.x1 && both.y0 < both.y1).then_some(both)
}

/// The smallest rectangle around the effective cells of an area.
fn bounding_box(domain: &Domain, area: GridBlock) -> Option<GridBlock> {
    let area = intersection(area, domain.full_block())?;
    let runs = |y| {
        domain.effective_runs_in_row(y, area.x0..area.x1).map(move |xs| GridBlock {
            x0: xs.start,
            y0: y,
            x1: xs.end,
            y1: y + 1,
        })
    };
    (area.y0..area.y1).flat_map(runs).reduce(|a, b| GridBlock {
        x0: a.x0.min(b.x0),
        y0: a.y0,
        x1: a.x1.max(b.x1),
        y1: b.y1,
    })
}

fn halve_block(block: GridBlock) -> [GridBlock; 2] {
    let (x, y) = (block.x0 + block.width() / 2, block.y0 + block.height() / 2);
    if block.width() > block.height() {
        [GridBlock { x1: x, ..block }, GridBlock { x0: x, ..block }]
    } else {
        [GridBlock { y1: y, ..block }, GridBlock { y0: y, ..block }]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn added_cells_are_covered_without_overlap() {
        let mut added = 0;
        for seed in 1..60 {
            let old = Domain::from_mask(23, 17, |x, y| (x / 3 * seed + y / 2 * 5) % 7 < 2).unwrap();
            let new = Domain::from_mask(23, 17, |x, y| (x * 3 + y * seed) % 5 < 4).unwrap();
            let mut blocks: Vec<_> = crate::partition::split(&old, seed).iter().map(|it| it.block).collect();
            assert_eq!(cover_remaining_cells(&old, &blocks, 9), []);
            let rest = cover_remaining_cells(&new, &blocks, 9);
            assert!(rest.iter().all(|piece| (1..=9).contains(&piece.cells)), "{rest:?}");
            added += rest.len();
            blocks.extend(rest.iter().map(|piece| piece.block));
            for (at, block) in blocks.iter().enumerate() {
                assert!(
                    blocks[..at].iter().all(|other| intersection(*block, *other).is_none()),
                    "seed {seed}"
                );
            }
            assert_eq!(
                blocks.iter().map(|block| new.cost_in(*block)).sum::<u64>(),
                new.cost(),
                "seed {seed}"
            );
        }
        assert!(added > 100, "{added}");
    }
}
