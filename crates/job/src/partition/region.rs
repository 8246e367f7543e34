//! A part of the domain that is still to be split, and the ways to cut it in two.

use super::sum_table::{SummedAreaTable, SummedQuantity};
use dc_domain::Domain;
use dc_model::GridBlock;

/// The coordinate that a cut divides.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CutAxis {
    /// Columns to the left and to the right.
    X,
    Y,
}

impl CutAxis {
    /// The block's start and end along this axis.
    pub(super) fn extent(self, block: GridBlock) -> (u32, u32) {
        match self {
            Self::X => (block.x0, block.x1),
            Self::Y => (block.y0, block.y1),
        }
    }
}

/// A rectangle of the domain that contains effective cells, with its cost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct DomainRegion {
    pub(super) block: GridBlock,
    /// The sum of the region's weights.
    pub(super) cost: u64,
    pub(super) effective_cells: u64,
}

impl DomainRegion {
    /// The lengths of the region's longer and shorter side.
    fn side_lengths(&self) -> (u32, u32) {
        let (width, height) = (self.block.width(), self.block.height());
        (width.max(height), width.min(height))
    }

    /// Whether the region's aspect ratio is at most `aspect`.
    pub(super) fn is_within_aspect(&self, aspect: u32) -> bool {
        let (longer, shorter) = self.side_lengths();
        u64::from(longer) <= u64::from(aspect) * u64::from(shorter)
    }

    /// The axes along which a region, shrunk to its effective cells, may be cut: the longer one, and the shorter one if
    /// the halves stay within the aspect ratio `aspect`.
    pub(super) fn cut_axes(&self, aspect: u32) -> impl Iterator<Item = CutAxis> + use<> {
        let (longer, shorter) = self.side_lengths();
        let (long, short) = if self.block.width() >= self.block.height() {
            (CutAxis::X, CutAxis::Y)
        } else {
            (CutAxis::Y, CutAxis::X)
        };
        let halves = shorter > 1 && u64::from(longer) * 2 <= u64::from(aspect) * u64::from(shorter);
        [(longer > 1).then_some(long), halves.then_some(short)].into_iter().flatten()
    }
}

/// A region cut in two, and how many parts each side is to become.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct RegionCut {
    pub(super) low: DomainRegion,
    pub(super) low_parts: u32,
    pub(super) high: DomainRegion,
    pub(super) high_parts: u32,
}

impl RegionCut {
    /// The higher cost per part of the two sides, as a fraction.
    fn max_cost_per_part(&self) -> (u64, u32) {
        let (low, high) = ((self.low.cost, self.low_parts), (self.high.cost, self.high_parts));
        if is_fraction_less(low, high) { high } else { low }
    }

    /// Whether both sides have a mean cost per part of at most `limit`.
    pub(super) fn is_within_cost_limit(&self, limit: u64) -> bool {
        let (cost, parts) = self.max_cost_per_part();
        u128::from(cost) <= u128::from(parts) * u128::from(limit)
    }
}

/// Whether one fraction is less than another.
fn is_fraction_less(a: (u64, u32), b: (u64, u32)) -> bool {
    u128::from(a.0) * u128::from(b.1) < u128::from(b.0) * u128::from(a.1)
}

/// Rectangle sums of a domain's cost and, unless it is a mask, of its effective cells.
#[derive(Debug)]
pub(super) struct DomainSums<'a> {
    cost: SummedAreaTable<'a>,
    count: Option<SummedAreaTable<'a>>,
    whole: GridBlock,
}

impl<'a> DomainSums<'a> {
    pub(super) fn new(domain: &'a Domain) -> Self {
        Self {
            cost: SummedAreaTable::new(domain, SummedQuantity::Cost),
            count: (!domain.is_mask()).then(|| SummedAreaTable::new(domain, SummedQuantity::Count)),
            whole: domain.full_block(),
        }
    }

    pub(super) fn whole_region(&self) -> DomainRegion {
        self.region(self.whole)
    }

    fn region(&self, block: GridBlock) -> DomainRegion {
        let cost = self.cost.sum(block);
        DomainRegion {
            block,
            cost,
            effective_cells: self.count.as_ref().map_or(cost, |count| count.sum(block)),
        }
    }

    /// Shrinks a region to the bounding box of its effective cells. The region must have some.
    pub(super) fn shrink_to_fit(&self, region: DomainRegion) -> DomainRegion {
        let mut block = region.block;
        let some = |block: GridBlock| self.cost.sum(block) > 0;
        block.x0 +=
            exponential_search_first(block.width(), |n| some(GridBlock { x1: block.x0 + n, ..block })) - 1;
        block.x1 -=
            exponential_search_first(block.width(), |n| some(GridBlock { x0: block.x1 - n, ..block })) - 1;
        block.y0 +=
            exponential_search_first(block.height(), |n| some(GridBlock { y1: block.y0 + n, ..block })) - 1;
        block.y1 -=
            exponential_search_first(block.height(), |n| some(GridBlock { y0: block.y1 - n, ..block })) - 1;
        DomainRegion { block, ..region }
    }

    /// Finds where to cut a region along `axis` so that the low side gets `share` / `of` of its cost. Returns the two
    /// positions around that point, the nearer one first. A position is `None` unless both sides keep cells, which
    /// holds for every cut inside a shrunk region.
    pub(super) fn cut_positions(
        &self,
        region: DomainRegion,
        axis: CutAxis,
        share: u32,
        of: u32,
    ) -> [Option<u32>; 2] {
        let wanted = u128::from(region.cost) * u128::from(share);
        let low =
            |at: u32| u128::from(self.cost.sum(cut_block_at(region.block, axis, at).0)) * u128::from(of);
        let (from, to) = axis.extent(region.block);
        let next = binary_search_first(from, to, |at| low(at) > wanted);
        let within = |at: u32| (at > from && at < to).then_some(at);
        let pair = [within(next - 1), within(next)];
        match pair {
            [Some(below), Some(above)] if low(above) - wanted < wanted - low(below) => {
                [Some(above), Some(below)]
            }
            pair => pair,
        }
    }

    /// Cuts a region at position `at` along `axis`, and returns the low and the high side.
    pub(super) fn split_at(
        &self,
        region: DomainRegion,
        axis: CutAxis,
        at: u32,
    ) -> (DomainRegion, DomainRegion) {
        let (low_block, high_block) = cut_block_at(region.block, axis, at);
        let low = self.region(low_block);
        (
            low,
            DomainRegion {
                block: high_block,
                cost: region.cost - low.cost,
                effective_cells: region.effective_cells - low.effective_cells,
            },
        )
    }

    /// Cuts a region at `at` and divides `parts` between the sides in proportion to cost. Each side gets at least one
    /// part and at most one per effective cell. `parts` must be between 2 and the region's effective cells.
    pub(super) fn cut_region(&self, region: DomainRegion, parts: u32, axis: CutAxis, at: u32) -> RegionCut {
        let (low, high) = self.split_at(region, axis, at);
        let least = u64::from(parts).saturating_sub(high.effective_cells).max(1);
        let most_parts = low.effective_cells.min(u64::from(parts - 1));
        let with = |low_parts: u64| {
            // `most` is below `parts`.
            let low_parts = low_parts.max(least).min(most_parts) as u32;
            RegionCut { low, low_parts, high, high_parts: parts - low_parts }
        };
        // At most `parts`.
        let share = (u128::from(low.cost) * u128::from(parts) / u128::from(region.cost.max(1))) as u64;
        let (down, up) = (with(share), with(share + 1));
        if is_fraction_less(up.max_cost_per_part(), down.max_cost_per_part()) { up } else { down }
    }
}

fn cut_block_at(block: GridBlock, axis: CutAxis, at: u32) -> (GridBlock, GridBlock) {
    match axis {
        CutAxis::X => (GridBlock { x1: at, ..block }, GridBlock { x0: at, ..block }),
        CutAxis::Y => (GridBlock { y1: at, ..block }, GridBlock { y0: at, ..block }),
    }
}

/// Binary search: the first of `from + 1 ..= to` for which the monotonic predicate `holds` is true, or `to` if none.
fn binary_search_first(from: u32, to: u32, holds: impl Fn(u32) -> bool) -> u32 {
    let (mut low, mut high) = (from, to);
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        if holds(middle) {
            high = middle;
        } else {
            low = middle;
        }
    }
    high
}

/// Like [`binary_search_first`] from 0, but faster when the answer is small.
fn exponential_search_first(to: u32, holds: impl Fn(u32) -> bool) -> u32 {
    let (mut low, mut high) = (0, 1);
    while high < to && !holds(high) {
        (low, high) = (high, high.saturating_mul(2));
    }
    binary_search_first(low, high.min(to), holds)
}
