//! The named arrays of an MPI kernel: halos, checkpoints by cell, snapshots and results. dcarrays(3) is the manual, and
//! docs/design/arrays.md has the design.
//!
//! The job's subtasks own the files of checkpoints and results. The blocks on which the ranks compute may be others.

mod blocks;
mod borders;
mod cells;
mod error;
mod exchange;
mod ffi;
mod header;
mod mpi;
mod named;
mod redistribute;
mod restore;
mod results;
mod sections;
mod snapshots;
mod state;

use crate::error::CApiError;
use blocks::Blocks;
use dc_domain::HaloSpec;
use dc_spool::kernel::Kernel;
use error::ArrayError;
use exchange::HaloExchanges;
use mpi::KernelMpi;
use named::NamedArrays;
use restore::SavedState;
use state::DeclaredState;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether `dc_start` has given this rank one block in place of its subtasks.
static HAS_OWN_BLOCK: AtomicBool = AtomicBool::new(false);

/// Whether the kernel knows a block. `dc_start` must not replace it then.
static IS_BLOCK_KNOWN: AtomicBool = AtomicBool::new(false);

pub fn on_block_asked() {
    IS_BLOCK_KNOWN.store(true, Ordering::Relaxed);
}

pub fn has_own_block() -> bool {
    HAS_OWN_BLOCK.load(Ordering::Relaxed)
}

/// Refuses a call about a subtask's own files where the rank's block may be another than the subtask's.
pub fn check_has_subtasks() -> Result<(), CApiError> {
    if has_own_block() {
        return Err(CApiError::invalid(
            "dc_start may give this rank another block: use dc_state, dc_step and dc_finish, or DC_SEVERAL_BLOCKS",
        ));
    }
    Ok(())
}

/// All that this rank knows from `dc_start` on.
struct Model {
    blocks: Blocks,
    arrays: NamedArrays,
    exchanges: HaloExchanges,
    /// The checkpoint or earlier run that `dc_state` will read.
    saved: Option<SavedState>,
    state: Option<DeclaredState>,
    /// Whether the job's `--start-from` or `--save-state` waits for a call.
    is_chain_open: bool,
}

impl Model {
    fn start(
        kernel: &mut Kernel,
        mpi: KernelMpi,
        halo: HaloSpec,
        keeps_subtasks: bool,
    ) -> Result<Self, ArrayError> {
        let mut blocks = Blocks::of_job(kernel, mpi, halo)?;
        let saved = SavedState::find(kernel, &blocks)?;
        if !keeps_subtasks {
            if IS_BLOCK_KNOWN.load(Ordering::Relaxed) {
                return Err(ArrayError::Argument(
                    "it may give the rank another block, so call it before dc_block and dc_mask",
                ));
            }
            let tiles = blocks.of_subtasks().len();
            if kernel.env().has_tiles && (tiles != blocks.mpi().size() || kernel.env().rebalances) {
                return Err(ArrayError::OtherBlocksThanTiles(tiles));
            }
            blocks.give_each_rank_one(saved.as_ref().map(SavedState::timings).unwrap_or_default());
            let block = blocks.own()[0].block;
            kernel.replace_block(block, blocks.domain().cost_in(block));
            HAS_OWN_BLOCK.store(true, Ordering::Relaxed);
        }
        let exchanges = HaloExchanges::new(&blocks);
        Ok(Self {
            arrays: NamedArrays::new(&blocks),
            exchanges,
            blocks,
            saved,
            state: None,
            is_chain_open: kernel.env().is_in_chain(),
        })
    }

    /// Returns the step of the state that was restored, or 0.
    fn declare_state(&mut self, kernel: &mut Kernel, names: &str) -> Result<u64, ArrayError> {
        if self.state.is_some() {
            return Err(ArrayError::CalledTwice);
        }
        let mut state = DeclaredState::new(kernel, &self.blocks, &self.arrays, names)?;
        let mut step = 0;
        if let Some(saved) = self.saved.take() {
            step = state.restore(saved, &self.blocks, &mut self.arrays)?;
        }

        self.exchanges.begin(&state.array_names(), &mut self.arrays)?;
        self.exchanges.end(&mut self.arrays);
        self.state = Some(state);
        self.is_chain_open = kernel.env().save_state.is_some();
        Ok(step)
    }

    fn finish(&mut self, kernel: &mut Kernel, names: &str) -> Result<(), ArrayError> {
        if self.state.is_none() && kernel.env().is_in_chain() {
            return Err(ArrayError::NoState);
        }
        self.exchanges.check_same_in_all_ranks()?;
        let mut snapshots = None;
        if let Some(state) = &mut self.state {
            snapshots = Some(state.finish(kernel, &self.blocks, &self.arrays)?);
        }
        self.is_chain_open = false;
        results::write_results(kernel, &self.blocks, &self.arrays, names, snapshots)
    }
}
