//! Splits a domain into blocks of bounded area. Oversized blocks are cut further and the initial split is made coarser,
//! so that the number of blocks stays the same.

use super::region::{CutAxis, DomainRegion, DomainSums};
use super::search;

/// Error: the area limit needs more blocks than were requested.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TooFewBlocks;

pub(super) fn split_with_area_limit(
    sums: &DomainSums<'_>,
    parts: u32,
    area_max: u64,
) -> Result<Vec<DomainRegion>, TooFewBlocks> {
    let parts = parts.min(u32::try_from(sums.whole_region().effective_cells).unwrap_or(u32::MAX)).max(1);
    let within =
        |even: u32| cut_oversized_regions(sums, search::split(sums, even), area_max.max(1), parts as usize);
    if let Some(leaves) = within(parts) {
        return Ok(leaves);
    }
    let (mut low, mut high, mut best) = (1, parts, within(1).ok_or(TooFewBlocks)?);
    while high - low > 1 {
        let middle = low + (high - low) / 2;
        match within(middle) {
            Some(leaves) => (low, best) = (middle, leaves),
            None => high = middle,
        }
    }
    while best.len() < parts as usize {
        let divisible = best.iter().enumerate().filter(|(_, leaf)| leaf.effective_cells > 1);
        let Some((at, &costliest)) = divisible.max_by_key(|(_, leaf)| leaf.cost) else { break };
        let axis = longer_axis(costliest);
        let Some(middle) = sums.cut_positions(costliest, axis, 1, 2).into_iter().flatten().next() else {
            break;
        };
        let (low, high) = sums.split_at(costliest, axis, middle);
        best.splice(at..=at, [sums.shrink_to_fit(low), sums.shrink_to_fit(high)]);
    }
    Ok(best)
}

/// Cuts the regions until none is too large. Returns `None` if that makes more than `parts`.
fn cut_oversized_regions(
    sums: &DomainSums<'_>,
    mut open: Vec<DomainRegion>,
    area_max: u64,
    parts: usize,
) -> Option<Vec<DomainRegion>> {
    let mut leaves = Vec::with_capacity(parts);
    open.reverse();
    while let Some(region) = open.pop().filter(|_| leaves.len() <= parts) {
        let needed = region.block.area().div_ceil(area_max);
        if needed == 1 {
            leaves.push(region);
            continue;
        }
        let axis = longer_axis(region);
        let (from, to) = axis.extent(region.block);
        let length = (u128::from(to - from) * u128::from(needed / 2) / u128::from(needed)) as u32;
        // The region is shrunk, so both sides have effective cells.
        let (low, high) = sums.split_at(region, axis, from + length.max(1));
        open.extend([sums.shrink_to_fit(high), sums.shrink_to_fit(low)]);
    }
    (leaves.len() <= parts).then_some(leaves)
}

fn longer_axis(region: DomainRegion) -> CutAxis {
    if region.block.width() >= region.block.height() { CutAxis::X } else { CutAxis::Y }
}

#[cfg(test)]
mod tests {
    use super::super::{DomainSplitter, sort_by_cut_order};
    use dc_domain::Domain;

    #[test]
    fn area_limit_is_met_with_same_block_count() {
        // A full sea on the left, and sparse lakes on the right.
        let domain = Domain::from_mask(240, 120, |x, y| x < 80 || (x % 4 == 0 && y % 4 == 0)).unwrap();
        let splitter = DomainSplitter::new(&domain);
        assert!(splitter.split(40).iter().any(|piece| piece.block.area() > 2500));
        for area_max in [1000, 1500, 2500] {
            let pieces = splitter.split_with_max_area(40, Some(area_max)).unwrap();
            assert!(pieces.len() == 40 && pieces.iter().all(|piece| piece.block.area() <= area_max));
            assert_eq!(pieces.iter().map(|piece| piece.cells).sum::<u64>(), domain.cost());
            assert!(
                sort_by_cut_order(&mut pieces.iter().map(|piece| piece.block).collect::<Vec<_>>()),
                "they overlap"
            );
        }
        assert!(splitter.split_with_max_area(40, Some(50)).is_err());
        assert!(splitter.split_with_max_area(40, Some(1)).is_err());
    }
}
