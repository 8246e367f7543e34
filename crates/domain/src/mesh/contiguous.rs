//! Makes each part of a mesh one connected piece.

use super::MeshGraph;
use std::collections::BTreeMap;

impl MeshGraph {
    /// The pieces of adjacent cells that have the same key, each beginning with its first cell.
    fn pieces(&self, key: impl Fn(u32) -> u32) -> Vec<Vec<u32>> {
        let (mut is_taken, mut pieces) = (vec![false; self.weights.len()], Vec::new());
        for first in 0..self.weights.len() as u32 {
            if std::mem::replace(&mut is_taken[first as usize], true) {
                continue;
            }
            let (mut piece, mut next) = (vec![first], 0);
            while let Some(&cell) = piece.get(next) {
                let alike = self.neighbours_of(cell).iter().filter(|other| key(**other) == key(first));
                piece.extend(alike.filter(|other| !std::mem::replace(&mut is_taken[**other as usize], true)));
                next += 1;
            }
            pieces.push(piece);
        }
        pieces
    }

    /// The mesh with an edge from each of its separate regions, such as lakes, to the next. METIS makes contiguous
    /// parts only of a connected mesh. `None` if it is connected.
    #[must_use]
    pub fn with_regions_joined(&self) -> Option<Self> {
        let regions = Some(self.pieces(|_| 0)).filter(|all| all.len() > 1)?;
        let bridges = regions.windows(2).map(|two| (two[0][two[0].len() - 1], two[1][0]));
        let pairs = self.edges().map(|(one, other, _)| (one, other)).chain(bridges).collect();
        let joined = Self::from_edge_pairs(self.weights.len() as u32, pairs).ok()?;
        Some(Self { weights: self.weights.clone(), ..joined })
    }

    /// Gives the stray pieces of parts to their neighbours, until each part is one piece in each region of the mesh.
    pub fn join_stray_pieces(&self, part_of: &mut [u32]) {
        let mut region_of = vec![0; part_of.len()];
        for (region, cells) in self.pieces(|_| 0).iter().enumerate() {
            cells.iter().for_each(|cell| region_of[*cell as usize] = region);
        }
        let weight =
            |piece: &Vec<u32>| piece.iter().map(|cell| u64::from(self.weights[*cell as usize])).sum::<u64>();
        let mut pieces = self.pieces(|cell| part_of[cell as usize]);
        pieces.sort_by_cached_key(|piece| std::cmp::Reverse(weight(piece)));
        let (mut loads, mut is_settled) = (BTreeMap::new(), vec![false; part_of.len()]);
        let mut main_pieces = std::collections::BTreeSet::new();
        pieces.retain(|piece| {
            let (part, region) = (part_of[piece[0] as usize], region_of[piece[0] as usize]);
            let is_main = main_pieces.insert((part, region));
            piece.iter().for_each(|cell| is_settled[*cell as usize] = is_main);
            *loads.entry(part).or_insert(0) += if is_main { weight(piece) } else { 0 };
            !is_main
        });
        // Each region has a main piece, so every round settles a stray one.
        while !pieces.is_empty() {
            pieces.retain(|piece| {
                let around = piece.iter().flat_map(|cell| self.neighbours_of(*cell));
                let parts =
                    around.filter(|cell| is_settled[**cell as usize]).map(|cell| part_of[*cell as usize]);
                let Some(part) = parts.min_by_key(|part| loads[part]) else { return true };
                piece
                    .iter()
                    .for_each(|cell| (part_of[*cell as usize], is_settled[*cell as usize]) = (part, true));
                *loads.entry(part).or_insert(0) += weight(piece);
                false
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn each_part_is_one_piece_in_each_region(
            pairs in prop::collection::vec((0..30u32, 0..30u32), 0..45),
            mut part_of in prop::collection::vec(0..4u32, 30),
        ) {
            let (mesh, before) = (MeshGraph::from_edge_pairs(30, pairs).unwrap(), part_of.clone());
            mesh.join_stray_pieces(&mut part_of);
            let parts_in = |cells: &Vec<u32>, of: &[u32]| {
                cells.iter().map(|cell| of[*cell as usize]).collect::<std::collections::BTreeSet<_>>().len()
            };
            let expected: usize = mesh.pieces(|_| 0).iter().map(|region| parts_in(region, &before)).sum();
            prop_assert_eq!(mesh.pieces(|cell| part_of[cell as usize]).len(), expected);
            prop_assert_eq!(mesh.with_regions_joined().unwrap_or(mesh).pieces(|_| 0).len(), 1);
        }
    }
}
