//! Finds the pairs of blocks that touch.

use dc_model::{GridBlock, SubtaskId};
use std::collections::BTreeMap;

/// The pairs of subtasks that are expected to cost alike: those whose blocks share a side, and consecutive ones without
/// such a neighbour.
#[must_use]
pub fn find_neighbours(blocks: &[Option<GridBlock>]) -> Vec<(SubtaskId, SubtaskId)> {
    let mut pairs = Vec::new();
    let placed = || (0..).map(SubtaskId).zip(blocks).filter_map(|(id, block)| Some((id, (*block)?)));
    let transposed = |it: GridBlock| GridBlock { x0: it.y0, y0: it.x0, x1: it.y1, y1: it.x1 };
    for turn in [|it| it, transposed] {
        // Blocks that begin in one column do not overlap, so their ends are in order too.
        let by_start: BTreeMap<(u32, u32), (u32, SubtaskId)> =
            placed().map(|(id, it)| (id, turn(it))).map(|(id, it)| ((it.x0, it.y1), (it.y0, id))).collect();
        for (id, block) in placed().map(|(id, it)| (id, turn(it))) {
            let beside = by_start.range((block.x1, block.y0.saturating_add(1))..=(block.x1, u32::MAX));
            pairs
                .extend(beside.take_while(|(_, (y0, _))| *y0 < block.y1).map(|(_, (_, other))| (id, *other)));
        }
    }
    let mut is_alone = vec![true; blocks.len()];
    pairs.iter().flat_map(|(a, b)| [a, b]).for_each(|id| is_alone[id.index()] = false);
    let consecutive = (1..blocks.len()).filter(|at| is_alone[at - 1] || is_alone[*at]);
    pairs.extend(consecutive.map(|at| (SubtaskId(at as u32 - 1), SubtaskId(at as u32))));
    pairs
}
