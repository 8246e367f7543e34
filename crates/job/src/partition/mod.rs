//! Splits a domain into rectangles of equal cost.
//!
//! Uses weighted recursive bisection. Each region is shrunk to the bounding box of its effective cells, then cut in
//! two: across its longer side, or its shorter one if that balances better. Regions without effective cells are
//! dropped. The cuts are searched together under a limit on the costliest block, which is lowered in bounded steps
//! (`search.rs`). Costs are integers, so that every machine cuts alike.

mod adjust;
mod auto;
mod bounded;
mod compact_sums;
mod region;
mod search;
mod sum_table;
mod tiles;
mod uncovered;

#[cfg(test)]
#[path = "partition_tests.rs"]
mod tests;

pub use adjust::sort_by_cut_order;
pub use auto::{BlockCountChoice, GOOD_MAKESPAN_PERMILLE};
pub use bounded::TooFewBlocks;
use dc_domain::Domain;
use dc_model::GridBlock;
use region::DomainSums;
pub use tiles::{split_into_tiles, tile_count};
pub use uncovered::cover_remaining_cells;

/// A block of the domain that becomes one subtask.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DomainBlock {
    /// The bounding box of the block's effective cells.
    pub block: GridBlock,
    /// The block's cost: the sum of its cells' weights. In a mask, the number of effective cells.
    pub cells: u64,
    /// The number of effective cells, which is also the number of entries in the block's result.
    pub effective_cells: u64,
}

/// Splits a domain into `parts` blocks (0 counts as 1), or fewer if there are fewer effective cells.
///
/// Every effective cell is in exactly one block, and every block has one. Blocks do not overlap. They are sorted by
/// (y0, x0), and a block's index is its subtask's id. The result is deterministic.
#[must_use]
pub fn split(domain: &Domain, parts: u32) -> Vec<DomainBlock> {
    DomainSplitter::new(domain).split(parts)
}

/// Chooses the number of blocks for a domain of which `slots` subtasks run at a time; see
/// [`DomainSplitter::choose_block_count`].
#[must_use]
pub fn choose_block_count(domain: &Domain, slots: u32) -> BlockCountChoice {
    DomainSplitter::new(domain).choose_block_count(slots)
}

/// A domain with precomputed sums, for splitting it several times.
#[derive(Debug)]
pub struct DomainSplitter<'a> {
    domain: &'a Domain,
    sums: DomainSums<'a>,
}

impl<'a> DomainSplitter<'a> {
    /// Computes the domain's prefix sums, in about a nanosecond per cell. They take 1 byte per cell up to 16 million
    /// cells and 0.05 above; with weights, 2 bytes and 0.55. They take twice that if the total exceeds 32 bits.
    #[must_use]
    pub fn new(domain: &'a Domain) -> Self {
        Self { domain, sums: DomainSums::new(domain) }
    }

    #[must_use]
    pub fn split(&self, parts: u32) -> Vec<DomainBlock> {
        let mut pieces = self.split_nested(parts);
        pieces.sort_unstable_by_key(|piece| (piece.block.y0, piece.block.x0));
        pieces
    }

    /// Splits the domain and returns the blocks in the order of the cuts, so that consecutive blocks form compact
    /// regions.
    #[must_use]
    pub fn split_nested(&self, parts: u32) -> Vec<DomainBlock> {
        search::split(&self.sums, parts).into_iter().map(block_from_region).collect()
    }

    /// Splits the domain like [`Self::split_nested`], but with no block of more than `area_max` cells.
    ///
    /// # Errors
    /// If the area limit requires more than `parts` blocks.
    pub fn split_with_max_area(
        &self,
        parts: u32,
        area_max: Option<u64>,
    ) -> Result<Vec<DomainBlock>, TooFewBlocks> {
        let Some(area_max) = area_max else { return Ok(self.split_nested(parts)) };
        Ok(bounded::split_with_area_limit(&self.sums, parts, area_max)?
            .into_iter()
            .map(block_from_region)
            .collect())
    }

    /// Rebalances another split of this grid by moving its cuts. Returns the blocks in the order of the cuts, or `None`
    /// if the cuts cannot be moved.
    #[must_use]
    pub fn move_cuts(&self, blocks: &[GridBlock]) -> Option<Vec<DomainBlock>> {
        Some(adjust::move_cuts(&self.sums, blocks)?.into_iter().map(block_from_region).collect())
    }
}

fn block_from_region(region: region::DomainRegion) -> DomainBlock {
    DomainBlock { block: region.block, cells: region.cost, effective_cells: region.effective_cells }
}
