//! The blocks of all ranks: those of the job's subtasks, and those on which the ranks compute.

use super::borders::{self, Timing};
use super::cells::{ArrayLayout, mesh_cells};
use super::{ArrayError, KernelMpi};
use dc_domain::{Domain, HaloSpec, PeriodicAxes};
use dc_model::{GridBlock, SubtaskId};
use dc_spool::kernel::{Kernel, KernelError, RankSubtask};
use dc_sys::hash::hash64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PlacedBlock {
    pub rank: usize,
    /// The subtask whose files hold the block's cells.
    pub subtask: SubtaskId,
    pub block: GridBlock,
}

/// Tells every rank the blocks that any of them lists, in the order of their subtasks.
fn share(mpi: &KernelMpi, own: &[PlacedBlock]) -> Vec<PlacedBlock> {
    let mut bytes = Vec::new();
    for PlacedBlock { rank, subtask, block } in own {
        for number in [*rank as u32, subtask.0, block.x0, block.y0, block.x1, block.y1] {
            bytes.extend(number.to_le_bytes());
        }
    }
    let mut all = Vec::new();
    for entry in mpi.concatenate(&bytes).as_chunks::<4>().0.as_chunks::<6>().0 {
        let [rank, subtask, x0, y0, x1, y1] = entry.map(u32::from_le_bytes);
        all.push(PlacedBlock {
            rank: rank as usize,
            subtask: SubtaskId(subtask),
            block: GridBlock { x0, y0, x1, y1 },
        });
    }
    all.sort_by_key(|placed| placed.subtask);
    all
}

pub struct Blocks {
    mpi: KernelMpi,
    domain: Domain,
    halo: HaloSpec,
    own_subtasks: Vec<RankSubtask>,
    of_subtasks: Vec<PlacedBlock>,
    computed: Vec<PlacedBlock>,
    own: Vec<PlacedBlock>,
}

impl Blocks {
    /// Lets the ranks compute on the blocks of their subtasks.
    pub fn of_job(kernel: &mut Kernel, mpi: KernelMpi, halo: HaloSpec) -> Result<Self, ArrayError> {
        let domain = kernel.domain()?.0.clone();
        mpi.check_same(halo.to_string().as_bytes(), "the halo")?;
        if domain.mesh_order().is_some()
            && (domain.mesh_halo_rings() != halo.width || halo.periodic != PeriodicAxes::default())
        {
            return Err(ArrayError::MeshHalo(halo.width));
        }
        if matches!(kernel.env().halo, Some(of_job) if of_job != halo) {
            return Err(ArrayError::OtherHalo);
        }
        let own_subtasks = kernel.rank_subtasks()?;
        let mut own = Vec::new();
        for listed in &own_subtasks {
            let block = listed.block.ok_or(KernelError::NoDomain)?;
            own.push(PlacedBlock { rank: mpi.rank(), subtask: listed.subtask, block });
        }
        let own_cells = own.iter().map(|placed| domain.effective_cells_in(placed.block)).sum();
        if mpi.gather_numbers(own_cells).iter().sum::<u64>() != domain.effective_cells() {
            return Err(ArrayError::NotWholeDomain);
        }
        let of_subtasks = share(&mpi, &own);
        Ok(Self { mpi, domain, halo, own_subtasks, computed: of_subtasks.clone(), of_subtasks, own })
    }

    /// Splits the domain anew, unless each rank has one subtask and no times were measured.
    pub fn give_each_rank_one(&mut self, timings: &[Timing]) {
        if self.of_subtasks.len() == self.mpi.size() && timings.is_empty() {
            return;
        }
        let first_subtasks = self.mpi.gather_numbers(self.own[0].subtask.0.into());
        let mut placed = Vec::new();
        if self.is_leader() {
            for (rank, block) in
                borders::split(&self.domain, self.mpi.size(), timings).into_iter().enumerate()
            {
                placed.push(PlacedBlock { rank, subtask: SubtaskId(first_subtasks[rank] as u32), block });
            }
        }
        self.computed = share(&self.mpi, &placed);
        self.own = self.computed.iter().copied().filter(|placed| placed.rank == self.mpi.rank()).collect();
    }

    pub fn mpi(&self) -> &KernelMpi {
        &self.mpi
    }

    pub fn domain(&self) -> &Domain {
        &self.domain
    }

    pub fn layout(&self) -> ArrayLayout<'_> {
        ArrayLayout { domain: &self.domain, halo: self.halo }
    }

    /// Whether this rank has the first subtask, whose checkpoint describes those of all.
    pub fn is_leader(&self) -> bool {
        self.of_subtasks[0].rank == self.mpi.rank()
    }

    pub fn own_subtasks(&self) -> &[RankSubtask] {
        &self.own_subtasks
    }

    pub fn of_subtasks(&self) -> &[PlacedBlock] {
        &self.of_subtasks
    }

    pub fn computed(&self) -> &[PlacedBlock] {
        &self.computed
    }

    /// The blocks on which this rank computes.
    pub fn own(&self) -> &[PlacedBlock] {
        &self.own
    }

    /// The index among this rank's blocks of the one that a subtask stores.
    pub fn own_index(&self, subtask: SubtaskId) -> Option<usize> {
        self.own.iter().position(|placed| placed.subtask == subtask)
    }

    /// Identifies the effective cells, whatever their weights and the partition of a mesh.
    pub fn cells_hash(&self) -> u64 {
        let domain = &self.domain;
        let mut bytes = [domain.nx(), domain.ny()].map(u32::to_le_bytes).concat();
        if self.layout().is_mesh() {
            let mut numbers = mesh_cells(domain, domain.full_block());
            numbers.sort_unstable();
            bytes.extend(numbers.into_iter().flat_map(u32::to_le_bytes));
            return hash64(&bytes);
        }
        for y in 0..domain.ny() {
            for word in 0..domain.nx().div_ceil(64) {
                bytes.extend(domain.row_mask_word(y, word).to_le_bytes());
            }
        }
        hash64(&bytes)
    }
}
