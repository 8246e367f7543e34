//! The checksum by which a resumed job notices that a block of its domain has changed.

use super::Domain;
use dc_model::GridBlock;
use xxhash_rust::xxh3::Xxh3;

/// XXH3-64 of the places and weights of a block's effective cells, as docs/formats/spool-format.md defines it.
#[must_use]
pub fn block_hash(domain: &Domain, block: GridBlock) -> u64 {
    let mut hasher = Xxh3::new();
    let mut add = |number: u32| hasher.update(&number.to_le_bytes());
    for y in block.y0..block.y1 {
        for run in domain.effective_runs_in_row(y, block.x0..block.x1) {
            [y, run.start, run.end].into_iter().for_each(&mut add);
            if !domain.is_mask() {
                run.for_each(|x| add(domain.weight(x, y)));
            }
        }
    }
    hasher.digest()
}

/// XXH3-64 of a grid's size and the places of its effective cells, whatever their weights.
#[must_use]
pub fn effective_cells_hash(domain: &Domain) -> u64 {
    let mut hasher = Xxh3::new();
    let mut add = |number: u32| hasher.update(&number.to_le_bytes());
    [domain.nx(), domain.ny()].into_iter().for_each(&mut add);
    for y in 0..domain.ny() {
        domain
            .effective_runs_in_row(y, 0..domain.nx())
            .flat_map(|run| [y, run.start, run.end])
            .for_each(&mut add);
    }
    hasher.digest()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocks_hash_covers_its_own_weights() {
        let domain = Domain::from_weights(4, 1, vec![0, 7, 8, 9]).unwrap();
        let stored = [0u32, 1, 3, 7, 8].map(u32::to_le_bytes).concat();
        assert_eq!(
            block_hash(&domain, GridBlock { x0: 0, y0: 0, x1: 3, y1: 1 }),
            xxhash_rust::xxh3::xxh3_64(&stored)
        );
    }
}
