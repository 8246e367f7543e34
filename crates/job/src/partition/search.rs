//! Searches for cuts by recursive bisection with backtracking, under a limit on a part's cost. A binary search lowers
//! the limit from the result of plain bisection towards the mean. Every try has a step limit.

use super::region::{DomainRegion, DomainSums};

/// Maximum aspect ratios of a block, tried in order. The next is tried if the previous finds no split within
/// [`GOOD_BALANCE_PERMILLE`]; the last accepts whatever coasts and odd grids force. 3 costs the ocean masks no balance,
/// and keeps a block's perimeter within 1.16 times a square's.
const ASPECT_RATIO_LIMITS: [u32; 3] = [3, 6, u32::MAX];

/// If the costliest block of a split is within this many thousandths of the mean, no looser aspect ratio is tried.
const GOOD_BALANCE_PERMILLE: u64 = 1020;

/// How many cuts one try of the search for a split may examine, plus [`CUT_STEPS_PER_PART`] per part.
const CUT_STEPS_PER_TRY: u64 = 8_000;
/// Further cuts that a try of the search may examine for each part. Without backtracking, a split takes one step per
/// part.
const CUT_STEPS_PER_PART: u64 = 2;
/// The search for a split starts no further try after examining this many cuts in total.
const CUT_STEPS_TOTAL_MAX: u64 = 50_000;

/// The state of a search for cuts in one domain.
#[derive(Debug)]
pub(super) struct CutSearch<'a> {
    sums: &'a DomainSums<'a>,
    /// The highest allowed cost of a part.
    cost_limit: u64,
    /// The highest allowed aspect ratio of a part.
    aspect_limit: u32,
    /// Cuts that this try may still examine.
    steps_left: u64,
    leaves: Vec<DomainRegion>,
}

/// Splits the whole domain into at least 1 part, at most `parts` and no more than there are effective cells.
/// Each region returned is shrunk.
pub(super) fn split(sums: &DomainSums<'_>, parts: u32) -> Vec<DomainRegion> {
    let whole = sums.whole_region();
    let parts = parts.min(u32::try_from(whole.effective_cells).unwrap_or(u32::MAX)).max(1);
    let mean = whole.cost.div_ceil(u64::from(parts));
    let good = mean.saturating_mul(GOOD_BALANCE_PERMILLE) / 1000;
    let steps = CUT_STEPS_PER_TRY + CUT_STEPS_PER_PART * u64::from(parts);
    let mut search = CutSearch { sums, cost_limit: 0, aspect_limit: 0, steps_left: 0, leaves: Vec::new() };
    let (mut best, mut max_cost, mut used) = (vec![whole], u64::MAX, 0);
    for aspect in ASPECT_RATIO_LIMITS {
        search.aspect_limit = aspect;
        // No limit below the mean is possible; `max_cost` has been achieved.
        let mut below = mean - 1;
        while max_cost > below + 1 && (used < CUT_STEPS_TOTAL_MAX || max_cost == u64::MAX) {
            search.cost_limit = if max_cost == u64::MAX { u64::MAX } else { below + (max_cost - below) / 2 };
            // The last aspect ratio must yield a result, so its steps are unlimited.
            search.steps_left = if aspect == u32::MAX && max_cost == u64::MAX { u64::MAX } else { steps };
            let before = search.steps_left;
            search.leaves.clear();
            let found = search.try_split_region(whole, parts);
            used = used.saturating_add(before - search.steps_left);
            if found {
                max_cost = search.leaves.iter().map(|leaf| leaf.cost).max().unwrap_or(whole.cost);
                std::mem::swap(&mut best, &mut search.leaves);
            } else if search.cost_limit == u64::MAX {
                break;
            } else {
                below = search.cost_limit;
            }
        }
        if max_cost <= good {
            break;
        }
    }
    best
}

impl CutSearch<'_> {
    /// Splits a region into parts within the limits and appends them to `leaves`; on failure `leaves` is unchanged.
    /// `parts` is at most the region's effective cells. Recursion depth is logarithmic in the cost: a side gets more
    /// than two thirds of it only through one line of cells, which the next cuts isolate.
    fn try_split_region(&mut self, region: DomainRegion, parts: u32) -> bool {
        let region = self.sums.shrink_to_fit(region);
        if parts <= 1 {
            let fits = region.cost <= self.cost_limit && region.is_within_aspect(self.aspect_limit);
            if fits {
                self.leaves.push(region);
            }
            return fits;
        }
        let mark = self.leaves.len();
        for axis in region.cut_axes(self.aspect_limit) {
            for share in low_side_part_counts(parts) {
                for at in self.sums.cut_positions(region, axis, share, parts).into_iter().flatten() {
                    if self.steps_left == 0 {
                        return false;
                    }
                    self.steps_left -= 1;
                    let cut = self.sums.cut_region(region, parts, axis, at);
                    let fits = cut.is_within_cost_limit(self.cost_limit)
                        && self.try_split_region(cut.low, cut.low_parts)
                        && self.try_split_region(cut.high, cut.high_parts);
                    if fits {
                        return true;
                    }
                    self.leaves.truncate(mark);
                }
            }
        }
        false
    }
}

/// Candidate part counts for the low side: half first, then one more or less if the sides stay similar in size. Uneven
/// counts let more cuts fit well.
fn low_side_part_counts(parts: u32) -> impl Iterator<Item = u32> {
    let (down, up) = (parts / 2, parts.div_ceil(2));
    let also_up = (up > down).then_some(up);
    let uneven = if parts >= 6 { [Some(down - 1), Some(up + 1)] } else { [None, None] };
    [Some(down), also_up].into_iter().chain(uneven).flatten()
}
