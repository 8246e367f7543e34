//! The halo of a part of a mesh: the rings of neighbours around it.

use super::MeshGraph;
use std::collections::BTreeSet;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MeshHalo {
    pub rings: u16,
    pub graph: MeshGraph,
}

impl MeshHalo {
    /// The cells around these: ring by ring, each in rising order.
    pub(crate) fn around(&self, cells: impl Iterator<Item = u32>) -> Vec<u32> {
        let mut ring: BTreeSet<u32> = cells.collect();
        let (mut seen, mut halo) = (ring.clone(), Vec::new());
        for _ in 0..self.rings {
            let neighbours = ring.iter().flat_map(|cell| self.graph.neighbours_of(*cell));
            ring = neighbours.copied().filter(|cell| seen.insert(*cell)).collect();
            halo.extend(&ring);
        }
        halo
    }
}
