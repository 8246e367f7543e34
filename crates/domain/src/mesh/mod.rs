//! Unstructured meshes: cells with weights, and their neighbours. A job's domain is the partitioned mesh
//! ([`PartitionedMesh`]).

mod coastal_grid;
mod connectivity;
mod contiguous;
mod graph;
mod halo;
mod netcdf_cells;
mod parts;

pub use coastal_grid::{CoastalGrid, NODES_VARIABLE};
pub use connectivity::{MPAS_COORDINATES, MeshConnectivity};
pub use halo::MeshHalo;
pub use netcdf_cells::NetCdfCells;
pub(crate) use parts::MeshParts;
pub use parts::{MeshOrigin, PartitionedMesh};

use super::{Domain, DomainError, GRID_SIDE_MAX};

/// A graph as METIS takes it. Each edge is listed at both its ends. A list of cells has no edges.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MeshGraph {
    /// The cost of each cell; 0 where it is not effective.
    pub weights: Vec<u32>,
    /// Start of each cell's entries in `neighbours`, followed by the end of the last.
    pub neighbour_offsets: Vec<u32>,
    pub neighbours: Vec<u32>,
    /// One weight for each entry of `neighbours`; empty if all are 1.
    pub edge_weights: Vec<u32>,
}

impl MeshGraph {
    /// Builds a mesh of cells of weight 1 from adjacent pairs, which may be in either direction and repeated.
    ///
    /// # Errors
    /// When the mesh is too large.
    pub fn from_edge_pairs(cells: u32, mut pairs: Vec<(u32, u32)>) -> Result<Self, DomainError> {
        pairs.retain(|(one, other)| one != other);
        pairs.extend_from_within(..);
        let half = pairs.len() / 2;
        pairs.iter_mut().take(half).for_each(|pair| *pair = (pair.1, pair.0));
        pairs.sort_unstable();
        pairs.dedup();
        check_mesh_size(pairs.len() as u64)?;
        let neighbour_offsets =
            (0..=cells).map(|cell| pairs.partition_point(|pair| pair.0 < cell) as u32).collect();
        let neighbours = pairs.into_iter().map(|pair| pair.1).collect();
        Ok(Self { weights: vec![1; cells as usize], neighbour_offsets, neighbours, edge_weights: Vec::new() })
    }

    /// Takes the weights from a domain of one row.
    pub(crate) fn set_weights(&mut self, row: &Domain) {
        self.weights = (0..row.nx()).map(|x| row.weight(x, 0)).collect();
    }

    #[must_use]
    pub fn neighbours_of(&self, cell: u32) -> &[u32] {
        let ends = self.neighbour_offsets.get(cell as usize..).and_then(<[u32]>::first_chunk);
        ends.and_then(|[begin, end]| self.neighbours.get(*begin as usize..*end as usize)).unwrap_or_default()
    }

    /// Every edge in both directions: its two cells, and its weight.
    fn edges(&self) -> impl Iterator<Item = (u32, u32, u32)> {
        let of_cell = (0..).zip(self.neighbour_offsets.windows(2));
        of_cell
            .flat_map(|(cell, ends)| (ends[0] as usize..ends[1] as usize).map(move |at| (cell, at)))
            .map(|(cell, at)| (cell, self.neighbours[at], self.edge_weights.get(at).copied().unwrap_or(1)))
    }

    /// The number of edges between cells of different parts.
    #[must_use]
    pub fn edge_cut(&self, part_of: &[u32]) -> u64 {
        let part = |cell: u32| part_of.get(cell as usize);
        self.edges().filter(|(one, other, _)| one < other && part(*one) != part(*other)).count() as u64
    }

    #[must_use]
    pub fn effective_cells(&self) -> u32 {
        self.weights.iter().filter(|weight| **weight > 0).count() as u32
    }
}

fn polygon_sides(corners: &[u32]) -> impl Iterator<Item = (u32, u32)> {
    corners.iter().copied().zip(corners.iter().copied().cycle().skip(1)).filter(|(a, b)| a != b)
}

/// The pairs of polygons that have a side in common.
fn cells_that_share_sides(polygons: &[Vec<u32>]) -> Vec<(u32, u32)> {
    let sides = (0..)
        .zip(polygons)
        .flat_map(|(cell, it)| polygon_sides(it).map(move |(a, b)| (a.min(b), a.max(b), cell)));
    let mut all: Vec<_> = sides.collect();
    all.sort_unstable();
    let shared = all.windows(2).filter(|two| (two[0].0, two[0].1) == (two[1].0, two[1].1));
    shared.map(|two| (two[0].2, two[1].2)).collect()
}

/// Checks that a count of cells or neighbours fits in 31 bits.
fn check_mesh_size(count: u64) -> Result<u32, DomainError> {
    u32::try_from(count).ok().filter(|count| *count <= GRID_SIDE_MAX).ok_or_else(|| {
        DomainError::Mesh(format!("the mesh has more than {GRID_SIDE_MAX} cells or neighbours"))
    })
}
