//! Moves packed cells from the blocks of one split to those of another, through MPI.

use super::Blocks;
use super::blocks::PlacedBlock;
use super::cells::{Span, packed_count, shared_cells};
use super::mpi::{Direction, KernelMpi};
use dc_model::SubtaskId;
use std::collections::BTreeMap;

/// The packed values of one level in each of this rank's blocks, by their subtasks.
pub type PackedLevel = BTreeMap<SubtaskId, Vec<u8>>;

struct Route {
    source: PlacedBlock,
    target: PlacedBlock,
    spans: Vec<Span>,
}

pub struct Redistribution {
    mpi: KernelMpi,
    /// The routes from or to this rank, in an order that all ranks share.
    routes: Vec<Route>,
    /// This rank's targets, and their numbers of cells.
    targets: Vec<(SubtaskId, usize)>,
}

impl Redistribution {
    pub fn new(blocks: &Blocks, sources: &[PlacedBlock], targets: &[PlacedBlock]) -> Self {
        let mpi = *blocks.mpi();
        let own_targets = Vec::from_iter(targets.iter().copied().filter(|target| target.rank == mpi.rank()));
        let mut routes = Vec::new();
        for &source in sources {
            for &target in if source.rank == mpi.rank() { targets } else { &own_targets } {
                let spans = shared_cells(blocks.domain(), source.block, target.block);
                if !spans.is_empty() {
                    routes.push(Route { source, target, spans });
                }
            }
        }
        let sizes =
            own_targets.iter().map(|target| (target.subtask, packed_count(blocks.domain(), target.block)));
        Self { mpi, routes, targets: sizes.collect() }
    }

    pub fn apply(&self, cell_bytes: usize, sources: &PackedLevel) -> PackedLevel {
        let rank = self.mpi.rank();
        let mut buffers = Vec::new();
        for route in &self.routes {
            let mut buffer = Vec::new();
            for span in &route.spans {
                match sources.get(&route.source.subtask) {
                    Some(packed) => buffer.extend_from_slice(&packed[span.source_bytes(cell_bytes)]),
                    None => buffer.resize(buffer.len() + span.cells * cell_bytes, 0),
                }
            }
            buffers.push(buffer);
        }
        let remote =
            self.routes.iter().zip(&mut buffers).filter(|(route, _)| route.source.rank != route.target.rank);
        self.mpi.transfer(remote.map(|(route, buffer)| match route.source.rank == rank {
            true => (Direction::Send, route.target.rank, buffer),
            false => (Direction::Receive, route.source.rank, buffer),
        }));
        let mut targets = PackedLevel::new();
        targets.extend(self.targets.iter().map(|(subtask, cells)| (*subtask, vec![0; cells * cell_bytes])));
        for (route, buffer) in self.routes.iter().zip(buffers) {
            let Some(packed) = targets.get_mut(&route.target.subtask) else { continue };
            let mut rest = &buffer[..];
            for span in &route.spans {
                let (values, later) = rest.split_at(span.cells * cell_bytes);
                packed[span.target_bytes(cell_bytes)].copy_from_slice(values);
                rest = later;
            }
        }
        targets
    }
}
