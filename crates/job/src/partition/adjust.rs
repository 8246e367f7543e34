//! Moves the cuts of an earlier split to where they balance another cost. Each block keeps most of its cells, so
//! the time that was measured for it still says much about it.

use super::region::{CutAxis, DomainRegion, DomainSums};
use dc_model::GridBlock;

/// The bisection tree of a split.
enum CutTree {
    Leaf,
    Cut { axis: CutAxis, low: Box<CutTree>, high: Box<CutTree>, low_parts: u32, parts: u32 },
}

/// The deepest bisection tree that is reconstructed. No bisection produces a deeper one.
const CUT_TREE_DEPTH_MAX: u32 = 64;

/// Moves the cuts between the blocks of an earlier split so that they balance the cost in `sums`. Returns the blocks in
/// the order of the cuts; `None` if they come from no bisection, or a side has too few cells.
pub(super) fn move_cuts(sums: &DomainSums<'_>, blocks: &[GridBlock]) -> Option<Vec<DomainRegion>> {
    let tree = build_cut_tree(&mut blocks.to_vec(), CUT_TREE_DEPTH_MAX)?;
    best_split(sums, sums.whole_region(), &tree).map(|(_, leaves)| leaves)
}

/// Sorts blocks into the order of their cuts; returns whether they come from a bisection.
pub fn sort_by_cut_order(blocks: &mut [GridBlock]) -> bool {
    build_cut_tree(blocks, CUT_TREE_DEPTH_MAX).is_some()
}

/// Reconstructs the bisection tree, taking at each level the most even cut that passes between the blocks.
fn build_cut_tree(blocks: &mut [GridBlock], depth: u32) -> Option<CutTree> {
    let parts = blocks.len();
    if parts == 1 {
        return Some(CutTree::Leaf);
    }
    let mut found = Vec::new();
    for axis in [CutAxis::X, CutAxis::Y] {
        blocks.sort_unstable_by_key(|block| axis.extent(*block));
        let mut reach = 0;
        for (at, block) in blocks.iter().enumerate() {
            let (from, to) = axis.extent(*block);
            if at > 0 && from >= reach {
                found.push((parts.abs_diff(2 * at), axis, at));
            }
            reach = reach.max(to);
        }
    }
    let (_, axis, at) = found.into_iter().min_by_key(|(uneven, ..)| *uneven)?;
    blocks.sort_unstable_by_key(|block| axis.extent(*block));
    let (low, high) = blocks.split_at_mut(at);
    let depth = depth.checked_sub(1)?;
    let (low, high) = (Box::new(build_cut_tree(low, depth)?), Box::new(build_cut_tree(high, depth)?));
    Some(CutTree::Cut { axis, low, high, low_parts: at as u32, parts: parts as u32 })
}

/// When cuts are moved, regions of up to this many blocks try both positions around each cut. The work grows with the
/// square of this number.
const SEARCHED_PARTS_MAX: u32 = 64;

/// Returns the cost of the costliest block, and the blocks, of the best split of a region along `tree`.
fn best_split(
    sums: &DomainSums<'_>,
    region: DomainRegion,
    tree: &CutTree,
) -> Option<(u64, Vec<DomainRegion>)> {
    let region = sums.shrink_to_fit(region);
    let CutTree::Cut { axis, low, high, low_parts, parts } = tree else {
        return Some((region.cost, vec![region]));
    };
    let positions = sums.cut_positions(region, *axis, *low_parts, *parts).into_iter().flatten();
    let tried = positions.take(if *parts <= SEARCHED_PARTS_MAX { 2 } else { 1 }).filter_map(|at| {
        let (low_region, high_region) = sums.split_at(region, *axis, at);
        let ((low_most, mut leaves), (high_most, rest)) =
            (best_split(sums, low_region, low)?, best_split(sums, high_region, high)?);
        leaves.extend(rest);
        Some((low_most.max(high_most), leaves))
    });
    tried.min_by_key(|(max_cost, _)| *max_cost)
}
