//! Chooses the blocks of the next run. Blocks that were measured are preferred, and then blocks near those: the
//! field's errors count only where a cell changes its block.

use super::{node_slowdowns, weighted_domain};
use crate::cost::makespan;
use crate::partition::{DomainBlock, DomainSplitter, sort_by_cut_order};
use dc_domain::Domain;
use dc_model::GridBlock;
use dc_model::cost::{KernelMeasurements, RankTiming};
use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// Constraints on how a domain is split into blocks, besides their number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SplitConstraints {
    /// The number of blocks that run at a time.
    pub slots: u32,
    /// The largest area of a block, in cells.
    pub area_max: Option<u64>,
}

/// The last run's blocks are kept unless their predicted time exceeds that of the best new split by this ratio, in
/// thousandths.
const KEEP_LAST_SPLIT_PERMILLE: u128 = 1010;
/// The equal-cell split is kept unless another is predicted to be faster by this ratio, in thousandths.
const KEEP_PLAIN_SPLIT_PERMILLE: u128 = 1030;
/// The last split with moved cuts is used unless a new split is predicted to be faster by this ratio, in thousandths.
const KEEP_ADJUSTED_SPLIT_PERMILLE: u128 = 1050;
/// The last run's split is not adjusted if it is slower than a new one by more than this ratio, in thousandths: its
/// cuts would move too far and distort the blocks.
const ADJUSTABLE_SPLIT_PERMILLE: u128 = 2200;
/// An earlier split comes back if it beats equal cells by this ratio, and no new split beats it so, in thousandths.
const RETURNING_SPLIT_PERMILLE: u128 = 1150;

/// Splits the domain by the cost field into blocks of equal predicted time, as many as the equal-cell split `plain`
/// has, in the order of their cuts. Returns `None` if `plain` is as good, or the field has failed.
#[must_use]
pub fn split_by_cost_field(
    measurements: &KernelMeasurements,
    domain: &Domain,
    plain: &[GridBlock],
    constraints: SplitConstraints,
) -> Option<Vec<GridBlock>> {
    let field = measurements.cost_field.as_ref().filter(|_| !measurements.has_failed_prediction)?;
    let weighted = weighted_domain(domain, Some(field))?;
    let time = |blocks: &[GridBlock]| {
        let mut costs: Vec<u64> = blocks.iter().map(|block| weighted.cost_in(*block)).collect();
        costs.sort_unstable_by_key(|cost| Reverse(*cost));
        makespan(costs, constraints.slots)
    };
    let ideal = u128::from(weighted.cost()) / (constraints.slots as usize).min(plain.len()).max(1) as u128;
    let plain_time = time(plain);
    if plain_time * 1000 <= ideal * KEEP_PLAIN_SPLIT_PERMILLE {
        return None;
    }
    let splitter = DomainSplitter::new(&weighted);
    let of = |pieces: Vec<DomainBlock>| pieces.iter().map(|piece| piece.block).collect::<Vec<_>>();
    // Lazy, because the search takes much longer than everything else here.
    let fresh =
        LazyCell::new(|| splitter.split_with_max_area(plain.len() as u32, constraints.area_max).ok().map(of));
    let is_within = |blocks: &[GridBlock], permille: u128| {
        let fits = blocks.iter().all(|block| constraints.area_max.is_none_or(|most| block.area() <= most));
        let own = time(blocks) * 1000;
        let is_fast =
            || own <= ideal * permille || fresh.as_ref().is_none_or(|it| own <= time(it) * permille);
        fits && blocks.len() == plain.len() && is_fast()
    };
    let split_of = |run: &Vec<RankTiming>| measured_split(run, domain, plain.len());
    let last = measurements.runs.last().and_then(split_of);
    // After a run with equal cells, blocks that were seen to be good come back unchanged, so that their time is known.
    if matches!(&last, Some(last) if BTreeSet::from_iter(last) == BTreeSet::from_iter(plain))
        && let Some(seen) = measurements.runs.iter().filter_map(split_of).min_by_key(|blocks| time(blocks))
        && plain_time * 1000 > time(&seen) * RETURNING_SPLIT_PERMILLE
        && is_within(&seen, RETURNING_SPLIT_PERMILLE)
        && node_slowdowns(measurements, domain).is_empty()
    {
        return Some(seen);
    }
    let last = last.filter(|last| is_within(last, ADJUSTABLE_SPLIT_PERMILLE));
    let moved = last.as_ref().and_then(|last| splitter.move_cuts(last)).map(of);
    let next =
        moved.filter(|moved| is_within(moved, KEEP_ADJUSTED_SPLIT_PERMILLE)).or_else(|| (*fresh).clone())?;
    let best = time(&next);
    let next = last.filter(|last| time(last) * 1000 <= best * KEEP_LAST_SPLIT_PERMILLE).unwrap_or(next);
    let plain_time = plain_time_beside_slow_node(measurements, (domain, &weighted), plain)
        .filter(|_| plain.len() <= constraints.slots as usize)
        .unwrap_or(plain_time);
    (plain_time * 1000 > best * KEEP_PLAIN_SPLIT_PERMILLE).then_some(next)
}

/// The cost that the slowest node finishes in the time of `plain`, if a run shows which of its blocks that node gets.
/// With luck those are cheap, while of equal blocks it gets its full share.
fn plain_time_beside_slow_node(
    measurements: &KernelMeasurements,
    (domain, weighted): (&Domain, &Domain),
    plain: &[GridBlock],
) -> Option<u128> {
    let slowdowns = node_slowdowns(measurements, domain);
    let slowest = slowdowns.values().copied().reduce(f64::max)?.max(1.0);
    let plain: BTreeSet<&GridBlock> = plain.iter().collect();
    let is_plain =
        |run: &&Vec<RankTiming>| run.iter().flat_map(|it| &it.blocks).collect::<BTreeSet<_>>() == plain;
    let time = |timing: &RankTiming| {
        let cost: u64 = timing.blocks.iter().map(|block| weighted.cost_in(*block)).sum();
        (cost as f64 * slowdowns.get(&timing.key).unwrap_or(&1.0) / slowest) as u128
    };
    measurements.runs.iter().rfind(is_plain)?.iter().map(time).max()
}

/// The blocks of a run in the order of their cuts, if it has `count` blocks and a time for every cell.
fn measured_split(run: &[RankTiming], domain: &Domain, count: usize) -> Option<Vec<GridBlock>> {
    let mut blocks: Vec<_> = run.iter().flat_map(|timing| timing.blocks.iter().copied()).collect();
    let covered = blocks.iter().map(|block| domain.effective_cells_in(*block)).sum::<u64>();
    // Blocks that have an order of cuts do not overlap.
    let is_split =
        blocks.len() == count && covered == domain.effective_cells() && sort_by_cut_order(&mut blocks);
    if is_split { Some(blocks) } else { None }
}
