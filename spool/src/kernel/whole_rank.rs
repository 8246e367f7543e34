//! Calls about all subtasks of a rank, for a kernel with named arrays. They leave the selected subtask as it is.

use super::{Kernel, KernelEnv, KernelError, RankSubtask};
use crate::result::{Dtype, Layout, ResultWriter};
use dc_model::{GridBlock, JobUuid, KernelStep, SubtaskId};
use std::io::Read;

impl Kernel {
    #[must_use]
    pub fn env(&self) -> &KernelEnv {
        &self.env
    }

    /// The uuid in this kernel's files, also without dcrun.
    pub fn job_uuid(&mut self) -> Result<JobUuid, KernelError> {
        Ok(self.store()?.checkpoints.job())
    }

    pub fn rank_subtasks(&mut self) -> Result<Vec<RankSubtask>, KernelError> {
        if self.subtask_list.is_none() {
            self.select(0)?;
        }
        if let Some(list) = &self.subtask_list {
            return Ok(list.subtasks.clone());
        }
        let restart_from = match self.env.job {
            Some(_) => self.env.restart_from.clone(),
            None => self.restart_point()?.map(|checkpoint| checkpoint.path().to_owned()),
        };
        let cells = self.cells()?.unwrap_or(0);
        let block = self.block_of_domain()?;
        Ok(vec![RankSubtask { subtask: self.env.subtask, cells, block, restart_from, cells_done: 0 }])
    }

    /// Makes the calls about the block and its cells answer for this one.
    pub fn replace_block(&mut self, block: GridBlock, cost: u64) {
        self.env.block = Some(block);
        self.env.cells = Some(cost);
    }

    /// Reports that a subtask has done so many of its steps. The rank has one slot, so its subtasks take turns.
    pub fn report_steps(&self, subtasks: &[RankSubtask], done: u64, total: u64) {
        let (Some(slot), Some(attempt)) = (&self.slot, self.env.attempt) else { return };
        let Some(shown) =
            subtasks.get(dc_sys::hash::hash64(&done.to_le_bytes()) as usize % subtasks.len().max(1))
        else {
            return;
        };
        let cells = u128::from(shown.cells) * u128::from(done.min(total)) / u128::from(total.max(1));
        slot.report_cells_for(shown.subtask, attempt, cells as u64);
    }

    /// The rank's time outside MPI so far; 0 if that is not measured.
    #[must_use]
    pub fn worked_ns(&self) -> u64 {
        self.slot.as_ref().and_then(crate::progress::ProgressSlot::worked_ns).unwrap_or(0)
    }

    pub fn checkpoint_stream_of(
        &mut self,
        subtask: SubtaskId,
        step: KernelStep,
        input: &mut dyn Read,
    ) -> Result<u64, KernelError> {
        self.write_timed_checkpoint(step, |store, _, at| {
            store.checkpoints.write_stream(subtask, at, super::STREAM_REGION_ID, input, "memory")
        })
    }

    /// Begins a result whose bytes start with their description.
    pub fn described_result_of(&mut self, subtask: SubtaskId) -> Result<ResultWriter, KernelError> {
        let store = self.store()?;
        Ok(store.results.writer(subtask, store.attempt, Dtype::U1, Layout::Bytes, 1)?)
    }
}
