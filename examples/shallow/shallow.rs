//! Shallow water on the sea of the Earth: an example of an MPI kernel in Rust, with rsmpi. It does what `shallow.c` does:
//!
//!     dcrun -n 4 --domain MASK --merge grid:h.npy ./shallow [steady] [HOURS]

mod halo;
mod scheme;

use dc_spool::checkpoint::{Region, RegionMut};
use dc_spool::kernel::Kernel;
use dc_spool::result::{Dtype, Layout};
use halo::Halo;
use mpi::collective::SystemOperation;
use mpi::topology::SimpleCommunicator;
use mpi::traits::*;
use scheme::{Block, Grid};
use std::error::Error;

fn main() {
    let universe = mpi::initialize().expect("MPI is initialized once");
    let world = universe.world();
    if let Err(error) = run(&world) {
        eprintln!("shallow: {error}");
        world.abort(1);
    }
}

fn run(world: &SimpleCommunicator) -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let steady = arguments.first().is_some_and(|word| word == "steady");
    let hours = match &arguments[usize::from(steady)..] {
        [] => 24.0,
        [hours] => hours.parse().ok().filter(|hours| *hours > 0.0 && *hours < 1e6).unwrap_or(f64::NAN),
        _ => f64::NAN,
    };
    if hours.is_nan() {
        return Err("usage: shallow [steady] [HOURS]".into());
    }

    let mut dc = Kernel::from_env()?;
    let (nx, ny) = dc.grid()?.ok_or("there is no domain: use dcrun --domain MASK")?;
    let grid = Grid::new(nx, ny);
    let steps = (hours * 3600.0 / grid.longest_step()).ceil() as u64;
    let seconds = hours * 3600.0 / steps as f64;

    // Each subtask of this rank is a block, with a checkpoint and a result of its own.
    let count = dc.subtasks()?;
    let mut blocks = Vec::new();
    for i in 0..count {
        dc.select(i)?;
        blocks.push(block(&mut dc, &grid)?);
    }
    let mut halo = Halo::find(world, &grid, &blocks);
    halo.exchange(&mut blocks);
    let mut step = 0;
    for (i, block) in (0..count).zip(&mut blocks) {
        block.sea = block.state[..block.width * block.height].iter().map(|sea| *sea > 0.0).collect();
        block.start_from(steady, &grid);
        dc.select(i)?;
        let mut saved = bytes(&block.state);
        if let Some(at) = dc.restore(&mut [RegionMut { id: 1, data: &mut saved }])? {
            step = at;
            let (values, _) = saved.as_chunks();
            block.state = values.iter().copied().map(f64::from_ne_bytes).collect();
        }
    }

    while step < steps {
        blocks.iter_mut().for_each(|block| block.start.clone_from(&block.state));
        for part in [1.0 / 3.0, 1.0 / 2.0, 1.0] {
            halo.exchange(&mut blocks);
            blocks.iter_mut().for_each(|block| block.advance(&grid, part * seconds));
        }
        step += 1;

        // All ranks save the same step, as a restart needs it, at the pace of the one that writes longest.
        let mut is_due = false;
        world.all_reduce_into(&dc.checkpoint_due(), &mut is_due, SystemOperation::logical_and());
        for (i, block) in (0..count).zip(&blocks) {
            dc.select(i)?;
            if is_due && let Err(error) = dc.checkpoint(step, &[Region { id: 1, data: &bytes(&block.state) }])
            {
                eprintln!("shallow: no checkpoint at step {step}: {error}");
            }
            let cells = dc.cells()?.unwrap_or(0);
            dc.progress(cells * step / steps);
        }
    }

    for (i, block) in (0..count).zip(&blocks) {
        dc.select(i)?;
        let rows = (1..block.height - 1).map(|row| row * block.width + 1..(row + 1) * block.width - 1);
        let depth: Vec<u8> = rows.flat_map(|row| bytes(&block.state[row])).collect();
        dc.result(Dtype::F8, Layout::Block, 1, &depth)?;
    }
    Ok(())
}

/// The selected subtask's block. The state is the mask for now, so that the first exchange brings the neighbours'.
fn block(dc: &mut Kernel, grid: &Grid) -> Result<Block, Box<dyn Error>> {
    let own = dc.block_of_domain()?.ok_or("there is no domain: use dcrun --domain MASK")?;
    let mut block = Block::new([own.x0, own.y0, own.x1, own.y1].map(|corner| corner as i32));
    let mut mask = vec![0; own.area() as usize];
    dc.mask(&mut mask)?;
    for (row, cells) in mask.chunks_exact(block.width - 2).enumerate() {
        let first = (row + 1) * block.width + 1;
        if grid.is_between_walls(own.y0 as usize + row) {
            block.state[first..].iter_mut().zip(cells).for_each(|(sea, cell)| *sea = f64::from(*cell));
        }
    }
    Ok(block)
}

fn bytes(values: &[f64]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_ne_bytes()).collect()
}
