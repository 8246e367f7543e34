//! Chooses the blocks of the next run. Blocks that were measured are preferred, and then blocks near those: the
//! field's errors count only where a cell changes its block.

use super::weighted;
use crate::cost::makespan;
use crate::partition::{Piece, Splitter};
use dc_model::cost::Measurements;
use dc_model::{Block, Domain};
use std::cmp::Reverse;

/// What a split must keep to, besides its number of blocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shape {
    /// Blocks that run at a time.
    pub slots: u32,
    /// The most cells of a rectangle.
    pub area_max: Option<u64>,
}

/// The last run's blocks are kept unless others are predicted to be faster by this, in thousandths.
const SAME_PERMILLE: u128 = 1010;
/// The same for the blocks of equal cells.
const KEPT_PERMILLE: u128 = 1030;
/// Moved blocks are taken unless a new split is predicted to be faster by this.
const MOVED_PERMILLE: u128 = 1050;
/// Blocks that are worse than this would have to move too far, and lose their shape.
const NEAR_PERMILLE: u128 = 1600;

/// As many blocks as `plain` has, of equal predicted time, in the order of their cuts. `None` if `plain` is as good.
#[must_use]
pub fn cut(known: &Measurements, domain: &Domain, plain: &[Block], shape: Shape) -> Option<Vec<Block>> {
    let weighted = weighted(domain, Some(known.field.as_ref()?))?;
    let splitter = Splitter::new(&weighted);
    let of = |pieces: Vec<Piece>| pieces.iter().map(|piece| piece.block).collect::<Vec<_>>();
    let time = |blocks: &[Block]| {
        let mut costs: Vec<u64> = blocks.iter().map(|block| weighted.cost_in(*block)).collect();
        costs.sort_unstable_by_key(|cost| Reverse(*cost));
        makespan(costs, shape.slots)
    };
    let fresh = of(splitter.split_bounded(plain.len() as u32, shape.area_max).ok()?);
    let best = time(&fresh);
    let is_within = |blocks: &[Block], permille: u128| {
        let fits = blocks.iter().all(|block| shape.area_max.is_none_or(|most| block.area() <= most));
        fits && blocks.len() == plain.len() && time(blocks) * 1000 <= best * permille
    };
    if is_within(plain, KEPT_PERMILLE) {
        return None;
    }
    let mut last: Vec<_> =
        known.runs.last()?.iter().flat_map(|timing| timing.blocks.iter().copied()).collect();
    let covered = last.iter().map(|block| domain.effective_in(*block)).sum::<u64>();
    // Blocks that have an order of cuts do not overlap.
    let is_split = covered == domain.effective() && crate::partition::nest(&mut last);
    if !is_split || !is_within(&last, NEAR_PERMILLE) {
        return Some(fresh);
    }
    let moved = splitter.adjust(&last).map(of).filter(|moved| is_within(moved, MOVED_PERMILLE));
    let next = moved.unwrap_or(fresh);
    Some(if time(&last) * 1000 <= time(&next) * SAME_PERMILLE { last } else { next })
}
