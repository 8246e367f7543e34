//! Splits a domain into rectangles of equal cost.
//!
//! Uses weighted recursive bisection. Each region is shrunk to the bounding box of its effective cells, then cut in
//! two: across its longer side, or its shorter one if that balances better. Regions without effective cells are
//! dropped. The cuts are searched together under a limit on the costliest block, which is lowered in bounded steps
//! (`search.rs`). Costs are integers, so that every machine cuts alike.

mod adjust;
mod auto;
mod bounded;
mod index;
mod numbers;
mod region;
mod rest;
mod search;
mod tiles;

#[cfg(test)]
#[path = "partition_tests.rs"]
mod tests;

pub use adjust::nest;
pub use auto::{Choice, GOOD_PER_MILLE};
pub use bounded::TooFewParts;
use dc_domain::Domain;
use dc_model::Block;
use region::Sums;
pub use rest::cover_rest;
pub use tiles::{tiles, tiles_total};

/// A block of the domain that becomes one subtask.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Piece {
    /// The bounding box of the block's effective cells.
    pub block: Block,
    /// The block's cost: the sum of its cells' weights. In a mask, the number of effective cells.
    pub cells: u64,
    /// The number of effective cells, which is also the number of entries in the block's result.
    pub effective: u64,
}

/// Splits a domain into `parts` blocks (0 counts as 1), or fewer if there are fewer effective cells.
///
/// Every effective cell is in exactly one block, and every block has one. Blocks do not overlap. They are sorted by
/// (y0, x0), and a block's index is its subtask's id. The result is deterministic.
#[must_use]
pub fn split(domain: &Domain, parts: u32) -> Vec<Piece> {
    Splitter::new(domain).split(parts)
}

/// The number of blocks for `slots` subtasks at a time; see [`DomainSplitter::choose_block_count`].
#[must_use]
pub fn choose_parts(domain: &Domain, slots: u32) -> Choice {
    Splitter::new(domain).choose_parts(slots)
}

/// A domain with precomputed sums, for splitting it several times.
#[derive(Debug)]
pub struct Splitter<'a> {
    domain: &'a Domain,
    sums: Sums<'a>,
}

impl<'a> Splitter<'a> {
    /// Computes the domain's prefix sums, in about a nanosecond per cell. They take 1 byte per cell up to 16 million
    /// cells and 0.05 above; with weights, 2 bytes and 0.55. They take twice that if the total exceeds 32 bits.
    #[must_use]
    pub fn new(domain: &'a Domain) -> Self {
        Self { domain, sums: Sums::new(domain) }
    }

    #[must_use]
    pub fn split(&self, parts: u32) -> Vec<Piece> {
        let mut pieces = self.split_nested(parts);
        pieces.sort_unstable_by_key(|piece| (piece.block.y0, piece.block.x0));
        pieces
    }

    /// Splits the domain and returns the blocks in the order of the cuts, so that consecutive blocks form compact
    /// regions.
    #[must_use]
    pub fn split_nested(&self, parts: u32) -> Vec<Piece> {
        search::split(&self.sums, parts).into_iter().map(piece).collect()
    }

    /// As [`Self::split_nested`], with no rectangle of more than `area_max` cells.
    ///
    /// # Errors
    /// If the area limit requires more than `parts` blocks.
    pub fn split_bounded(&self, parts: u32, area_max: Option<u64>) -> Result<Vec<Piece>, TooFewParts> {
        let Some(area_max) = area_max else { return Ok(self.split_nested(parts)) };
        Ok(bounded::split(&self.sums, parts, area_max)?.into_iter().map(piece).collect())
    }

    /// Rebalances another split of this grid by moving its cuts. Returns the blocks in the order of the cuts, or `None`
    /// if the cuts cannot be moved.
    #[must_use]
    pub fn adjust(&self, blocks: &[Block]) -> Option<Vec<Piece>> {
        Some(adjust::adjust(&self.sums, blocks)?.into_iter().map(piece).collect())
    }
}

fn piece(region: region::Region) -> Piece {
    Piece { block: region.block, cells: region.cost, effective: region.count }
}
