//! Moves the cuts of an earlier split to where they balance another cost. Each block keeps most of its cells, so
//! the time that was measured for it still says much about it.

use super::region::{Axis, Region, Sums};
use dc_model::Block;

/// The bisection tree of a split.
enum Tree {
    Leaf,
    Cut { axis: Axis, low: Box<Tree>, high: Box<Tree>, low_parts: u32, parts: u32 },
}

/// No bisection produces a deeper tree than this.
const DEPTH_MAX: u32 = 64;

/// The moved blocks in the order of the cuts; `None` if the blocks come from no bisection, or a side has too few cells.
pub(super) fn adjust(sums: &Sums<'_>, blocks: &[Block]) -> Option<Vec<Region>> {
    let tree = tree(&mut blocks.to_vec(), DEPTH_MAX)?;
    best(sums, sums.whole(), &tree).map(|(_, leaves)| leaves)
}

/// Sorts blocks into the order of their cuts; returns whether they come from a bisection.
pub fn nest(blocks: &mut [Block]) -> bool {
    tree(blocks, DEPTH_MAX).is_some()
}

/// Reconstructs the bisection tree, taking at each level the most even cut that passes between the blocks.
fn tree(blocks: &mut [Block], depth: u32) -> Option<Tree> {
    let parts = blocks.len();
    if parts == 1 {
        return Some(Tree::Leaf);
    }
    let mut found = Vec::new();
    for axis in [Axis::X, Axis::Y] {
        blocks.sort_unstable_by_key(|block| axis.ends(*block));
        let mut reach = 0;
        for (at, block) in blocks.iter().enumerate() {
            let (from, to) = axis.ends(*block);
            if at > 0 && from >= reach {
                found.push((parts.abs_diff(2 * at), axis, at));
            }
            reach = reach.max(to);
        }
    }
    let (_, axis, at) = found.into_iter().min_by_key(|(uneven, ..)| *uneven)?;
    blocks.sort_unstable_by_key(|block| axis.ends(*block));
    let (low, high) = blocks.split_at_mut(at);
    let depth = depth.checked_sub(1)?;
    let (low, high) = (Box::new(tree(low, depth)?), Box::new(tree(high, depth)?));
    Some(Tree::Cut { axis, low, high, low_parts: at as u32, parts: parts as u32 })
}

/// Regions of up to this many blocks try both positions around each cut; the work grows with its square.
const SEARCHED_PARTS_MAX: u32 = 64;

/// Returns the cost of the costliest block, and the blocks, of the best split of a region along `tree`.
fn best(sums: &Sums<'_>, region: Region, tree: &Tree) -> Option<(u64, Vec<Region>)> {
    let region = sums.shrunk(region);
    let Tree::Cut { axis, low, high, low_parts, parts } = tree else {
        return Some((region.cost, vec![region]));
    };
    let positions = sums.positions(region, *axis, *low_parts, *parts).into_iter().flatten();
    let tried = positions.take(if *parts <= SEARCHED_PARTS_MAX { 2 } else { 1 }).filter_map(|at| {
        let (low_region, high_region) = sums.sides(region, *axis, at);
        let ((low_most, mut leaves), (high_most, rest)) =
            (best(sums, low_region, low)?, best(sums, high_region, high)?);
        leaves.extend(rest);
        Some((low_most.max(high_most), leaves))
    });
    tried.min_by_key(|(most, _)| *most)
}
