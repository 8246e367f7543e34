//! Requeueing single subtasks, the tasks of an array: an attempt is stopped, or has ended, and its subtask waits again.

use crate::job::event::JobAction;
use crate::job::handlers::SIGTERM;
use crate::job::runtime::live::JobRuntime;
use crate::job::{Job, JobPhase};
use dc_model::{Attempt, Record, SubtaskId};
use std::collections::BTreeSet;

/// Lets subtasks that have ended wait again. Their job may have ended too.
pub(crate) fn requeue_ended(job: &mut Job, subtasks: &[SubtaskId], out: &mut Vec<JobAction>) {
    let has_ended = matches!(job.durable.phase, JobPhase::Ended(_));
    for &subtask in subtasks {
        job.commit_record(Record::Requeued { subtask }, out);
        job.cancelled.remove(&subtask);
        job.held.on_requeued(subtask);
        if !has_ended {
            job.live.enqueue(&job.spec, subtask);
        }
    }
    if has_ended {
        // The first record has cancelled the other subtasks that were queued.
        job.live = JobRuntime::new(&job.spec, &job.durable);
        job.recount_subtasks();
    }
    out.push(JobAction::Sync);
}

impl Job {
    pub(crate) fn on_requeue(&mut self, subtasks: &[SubtaskId], out: &mut Vec<JobAction>) {
        for subtask in subtasks.iter().copied() {
            if let Some(running) = self.live.running(subtask).filter(|_| self.can_requeue(subtask)) {
                let (attempt, node_share) = (running.attempt, running.placement.node_share);
                self.requeued.insert(subtask, attempt);
                out.push(JobAction::Stop { subtask, attempt, node_share, signal: SIGTERM });
            } else if let Some(entry) = self.durable.subtasks.get(subtask.index())
                && self.is_unreported(subtask, entry.attempt)
            {
                // An attempt from before a restart is stopped when its node reports it.
                self.requeued.insert(subtask, entry.attempt);
            }
        }
    }

    /// Keeps a subtask off a node. Returns all nodes that it has declined.
    pub fn decline_node(&mut self, subtask: SubtaskId, node: u32) -> BTreeSet<u32> {
        self.live.declines.add(subtask, node);
        self.live.declines.of(subtask).clone()
    }

    pub fn has_use_for_node(&self, node: u32) -> bool {
        self.live.has_use_for_node(node)
    }

    /// Whether a subtask runs, or may run on a node that has not reported since the scheduler's restart.
    pub fn can_requeue(&self, subtask: SubtaskId) -> bool {
        let may_run = self.live.running(subtask).is_some() || self.live.unreported.node(subtask).is_some();
        may_run
            && !self.is_cancelled(subtask)
            && self.durable.phase == JobPhase::Running
            && self.gang.is_none()
    }

    /// Whether a user has asked for this attempt to be stopped and run again.
    pub fn is_requeued(&self, subtask: SubtaskId, attempt: Attempt) -> bool {
        self.is_paused || self.requeued.get(&subtask) == Some(&attempt)
    }
}
