//! Grants for `--split dynamic`. A block is cut and granted when a core is free or soon will be, so that it is sized by the
//! newest times. An overdue block that has written nothing is stopped, and its cells are granted anew.

use crate::dynamic_split::BlockCutter;
use crate::job::event::JobAction;
use crate::job::{DurableJobState, Job, JobPhase, JobSpec, SubtaskPhase};
use dc_model::job::{BlockSplit, JobOptions, StdinOption};
use dc_model::wire::KILL_IF_NOTHING_WRITTEN;
use dc_model::{Attempt, GiveUp, Record, RestartCause, SubtaskId, Tick};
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
    if !is_dynamic {
        return None;
    }
    let cells = Arc::clone(&spec.options.region_cells);
    let mut cutter = BlockCutter::new(Arc::clone(grids), cells, &durable.splits, is_unstarted);
    if may_stop_blocks(&spec.options) && durable.subtasks.iter().any(|it| it.result.is_some()) {
        cutter.allow_stops();
    }
    Some(Box::new(cutter))
}

/// Whether a job's options let its overdue blocks be stopped: a block that was killed would run again, and its cells
/// need nothing that belongs to its subtask. The kernel must also have handed a result to dc.
fn may_stop_blocks(options: &JobOptions) -> bool {
    let failure = &options.failure;
    !options.region_cells.is_empty()
        && failure.restarts > 0
        && failure.restart_on.contains(RestartCause::Signal)
        && !failure.has_restart_files
        && !matches!(options.streams.stdin, StdinOption::Own(_))
}

/// When the job needs [`crate::job::JobEvent::Deadline`], on its own clock.
#[must_use]
pub fn next_block_check(job: &Job) -> Option<Tick> {
    let cutter = job.cutter.as_ref()?;
    let is_launching = job.durable.phase == JobPhase::Running && !job.is_paused && !job.rules.is_held;
    // Near the end of its run a job saves its blocks, and starts few new ones.
    if !is_launching || job.live.horizon_ns.is_some() {
        return None;
    }
    cutter.next_check()
}

pub(crate) fn stop_overdue_blocks(job: &mut Job, out: &mut Vec<JobAction>) {
    if !matches!(next_block_check(job), Some(due) if due <= job.now) {
        return;
    }
    let Some(cutter) = &mut job.cutter else { return };
    let has_other_work = !job.live.has_no_waiting_subtasks() || !job.live.unreported.is_empty();
    for subtask in cutter.overdue_blocks(job.now, has_other_work) {
        let Some(running) = job.live.running(subtask) else { continue };
        let node_share = running.placement.node_share;
        out.push(JobAction::Stop {
            subtask,
            attempt: running.attempt,
            node_share,
            signal: KILL_IF_NOTHING_WRITTEN,
        });
    }
}

/// Lets the cutter watch an attempt that runs on its node.
pub(crate) fn watch_block(job: &mut Job, subtask: SubtaskId, attempt: Attempt) {
    if let Some(cutter) = &mut job.cutter
        && matches!(job.live.placed_attempt(subtask), Some(running) if running.attempt == attempt)
    {
        cutter.on_started(job.now, subtask);
    }
}

/// Tells the cutter of the end of an attempt.
pub(crate) fn on_record(job: &mut Job, record: &Record) {
    let Some(cutter) = &mut job.cutter else { return };
    match *record {
        Record::AttemptFailed { subtask, .. } | Record::GivenUp { subtask, .. } => cutter.forget(subtask),
        Record::Done { result: Some(_), .. } if may_stop_blocks(&job.spec.options) => cutter.allow_stops(),
        _ => {}
    }
}

/// Gives the cells of a stopped attempt to a new subtask if it was overdue, and returns whether it was.
pub(crate) fn try_hand_on_block(
    job: &mut Job,
    subtask: SubtaskId,
    attempt: Attempt,
    out: &mut Vec<JobAction>,
) -> bool {
    if job.is_cancelled(subtask) {
        return false;
    }
    let Some(cutter) = &mut job.cutter else { return false };
    let Some(split) = cutter.on_stopped(subtask) else { return false };
    job.live.on_ended(subtask);
    job.commit_record(Record::GivenUp { subtask, attempt, why: GiveUp::Stopped }, out);
    commit_split(job, split, out);
    true
}

fn commit_split(job: &mut Job, split: BlockSplit, out: &mut Vec<JobAction>) {
    job.commit_record(Record::Split(Box::new(split)), out);
    Arc::make_mut(&mut job.spec).apply_block_splits(&[split]);
    if !split.keeps_nothing() {
        job.unfinished_count += 1;
    }
    job.live.add_last_subtask(&job.spec);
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
            commit_split(self, split, out);
        }
        Some(next.subtask)
    }

    /// Lets the cutter time a block that is computed. With `stays` its process asks for another.
    pub(crate) fn on_block_computed(&mut self, subtask: SubtaskId, stays: bool) {
        self.cutter.iter_mut().for_each(|cutter| cutter.on_computed(self.now, subtask, stays));
    }
}
