//! Grants for `--split dynamic`. A block is cut and granted when a core is free or soon will be, so that it is sized by the
//! newest times.

use crate::dynamic_split::BlockCutter;
use crate::job::event::JobAction;
use crate::job::{DurableJobState, Job, JobSpec, SubtaskPhase};
use dc_model::{Attempt, Record, SubtaskId};
use std::sync::Arc;

/// The cutter of a job in this state; `None` if its blocks are fixed.
pub(crate) fn block_cutter(spec: &JobSpec, durable: &DurableJobState) -> Option<Box<BlockCutter>> {
    let is_unstarted = |id: SubtaskId| {
        durable
            .subtasks
            .get(id.index())
            .is_some_and(|it| it.phase == SubtaskPhase::Waiting && it.attempt == Attempt(0))
    };
    let grids = &spec.options.tile_grids;
    let is_dynamic =
        spec.options.is_dynamic() && !spec.is_gang() && grids.len() == durable.first_subtask_count();
    is_dynamic.then(|| Box::new(BlockCutter::new(Arc::clone(grids), &durable.splits, is_unstarted)))
}

impl Job {
    pub(crate) fn grant_dynamic_blocks(&mut self, out: &mut Vec<JobAction>) {
        let free = self.live.free_slot_count(&self.spec, self.max_need.cores);
        let ahead = self.cutter.as_ref().map_or(0, |cutter| cutter.blocks_ahead());
        while self.live.queue().granted_count() < free + ahead {
            let Some(subtask) = self.next_retry().or_else(|| self.cut_next_block(free, out)) else { return };
            self.grant_subtask(subtask, out);
        }
    }

    /// A queued subtask that has had an attempt. It keeps its block, which its checkpoints belong to.
    fn next_retry(&mut self) -> Option<SubtaskId> {
        let (cutter, queue) = (self.cutter.as_ref()?, self.live.queue());
        let has_retries = queue.waiting_count() > cutter.waiting_count();
        has_retries.then(|| queue.waiting().find(|subtask| !cutter.is_waiting(*subtask)))?
    }

    fn cut_next_block(&mut self, free: usize, out: &mut Vec<JobAction>) -> Option<SubtaskId> {
        let slots = free + self.live.running_count() - self.live.waiting_workers.len();
        let next = self.cutter.as_mut()?.next_block(self.now, slots as u32)?;
        for split in next.splits {
            self.commit_record(Record::Split(Box::new(split)), out);
            Arc::make_mut(&mut self.spec).apply_block_splits(&[split]);
            self.unfinished_count += 1;
            self.live.add_last_subtask(&self.spec);
        }
        Some(next.subtask)
    }

    /// Lets the cutter time a block that is computed. With `stays` its process asks for another.
    pub(crate) fn on_block_computed(&mut self, subtask: SubtaskId, stays: bool) {
        self.cutter.iter_mut().for_each(|cutter| cutter.on_computed(self.now, subtask, stays));
    }
}
