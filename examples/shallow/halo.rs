//! The exchange of halos between blocks of any size and place: each pair whose rectangles touch has a link.

use crate::scheme::{Block, FIELDS, Grid};
use mpi::datatype::PartitionMut;
use mpi::topology::SimpleCommunicator;
use mpi::traits::*;

/// Cells of a block that are sent, or received, in each exchange.
struct Link {
    block: usize,
    rank: i32,
    /// The cells' indices in the block's state.
    places: Vec<usize>,
    values: Vec<f64>,
}

pub struct Halo<'a> {
    world: &'a SimpleCommunicator,
    sends: Vec<Link>,
    receives: Vec<Link>,
}

/// The cells of `from`, moved eastward by `shift` columns, that are in the halo of `to`.
fn overlap(to: [i32; 4], from: [i32; 4], shift: i32) -> Option<[i32; 4]> {
    let low = [(to[0] - 1).max(from[0] + shift), (to[1] - 1).max(from[1])];
    let high = [(to[2] + 1).min(from[2] + shift), (to[3] + 1).min(from[3])];
    (low[0] < high[0] && low[1] < high[1]).then_some([low[0], low[1], high[0], high[1]])
}

fn link(blocks: &[Block], block: usize, rank: i32, [x0, y0, x1, y1]: [i32; 4]) -> Link {
    let of = &blocks[block];
    let place = |field: usize, x: i32, y: i32| {
        (field * of.height + (y - of.corners[1] + 1) as usize) * of.width + (x - of.corners[0] + 1) as usize
    };
    let rows = (0..FIELDS).flat_map(|field| (y0..y1).map(move |y| (field, y)));
    let places: Vec<usize> = rows.flat_map(|(field, y)| (x0..x1).map(move |x| place(field, x, y))).collect();
    Link { block, rank, values: vec![0.0; places.len()], places }
}

impl<'a> Halo<'a> {
    /// Finds all neighbours. To be called by all ranks. Blocks may have any size and place, as long as none overlap.
    pub fn find(world: &'a SimpleCommunicator, grid: &Grid, blocks: &[Block]) -> Self {
        // Every rank learns the corners of all blocks, in the order of the ranks.
        let mine: Vec<i32> = blocks.iter().flat_map(|block| block.corners).collect();
        let mut lengths = vec![0; world.size() as usize];
        world.all_gather_into(&(mine.len() as i32), &mut lengths[..]);
        let places: Vec<i32> = (0..lengths.len()).map(|rank| lengths[..rank].iter().sum()).collect();
        let mut all = vec![0; lengths.iter().sum::<i32>() as usize];
        world.all_gather_varcount_into(
            &mine[..],
            &mut PartitionMut::new(&mut all[..], &lengths[..], &places[..]),
        );
        let owners = (0..).zip(&lengths).flat_map(|(rank, length)| (0..length / 4).map(move |_| rank));
        let (corners, _) = all.as_chunks();
        let all: Vec<([i32; 4], i32)> = corners.iter().copied().zip(owners).collect();

        // All ranks go through the pairs in the same order, so that messages between two ranks need no tags. The grid is a
        // ring: its first column is a neighbour of its last.
        let (own, nx) = (world.rank(), grid.nx as i32);
        let first = places[own as usize] as usize / 4;
        let (mut sends, mut receives) = (Vec::new(), Vec::new());
        for (to, (to_corners, to_rank)) in all.iter().enumerate() {
            for (from, (from_corners, from_rank)) in all.iter().enumerate() {
                for shift in [-nx, 0, nx].into_iter().filter(|shift| to != from || *shift != 0) {
                    let Some(cells) = overlap(*to_corners, *from_corners, shift) else { continue };
                    if *to_rank == own {
                        receives.push(link(blocks, to - first, *from_rank, cells));
                    }
                    if *from_rank == own {
                        let [x0, y0, x1, y1] = cells;
                        sends.push(link(blocks, from - first, *to_rank, [x0 - shift, y0, x1 - shift, y1]));
                    }
                }
            }
        }
        Self { world, sends, receives }
    }

    /// Fills the halos of all blocks' state. Halo cells that are in no block stay as they are.
    pub fn exchange(&mut self, blocks: &mut [Block]) {
        for link in &mut self.sends {
            let state = &blocks[link.block].state;
            link.values.iter_mut().zip(&link.places).for_each(|(value, place)| *value = state[*place]);
        }
        let count = self.sends.len() + self.receives.len();
        mpi::request::multiple_scope(count, |scope, requests| {
            for link in &mut self.receives {
                let process = self.world.process_at_rank(link.rank);
                requests.add(process.immediate_receive_into(scope, &mut link.values[..]));
            }
            for link in &self.sends {
                let process = self.world.process_at_rank(link.rank);
                requests.add(process.immediate_send(scope, &link.values[..]));
            }
            requests.wait_all(&mut Vec::with_capacity(count));
        });
        for link in &self.receives {
            let state = &mut blocks[link.block].state;
            link.values.iter().zip(&link.places).for_each(|(value, place)| state[*place] = *value);
        }
    }
}
