//! A job that has left a drained node has a turn ahead of the queue, until it has its cores again.

use crate::cluster::preemption::claims::Victims;
use crate::cluster::priority::multifactor::PriorityKey;
use crate::cluster::{ClusterAction, JobId, Tables, Target, moves};
use dc_model::cluster::MoveNote;

impl Tables {
    /// The extra turns of the moved jobs that wait for cores.
    pub(crate) fn turns_ahead_of_queue(&self) -> impl Iterator<Item = PriorityKey> {
        let waiting = self.jobs.moved().ahead().iter().filter(move |id| self.is_ahead_of_queue(**id));
        waiting.filter_map(move |id| Some(self.priority_key(*id)?.ahead_of_queue()))
    }

    pub(super) fn is_ahead_of_queue(&self, id: JobId) -> bool {
        let Some(subqueue) = self.queue_index.subqueue_of(id) else { return false };
        subqueue.pending.contains(&id) && self.cores_due_after_move(id) > 0
    }

    /// The most cores that a job may take ahead of the queue: a job of many subtasks gets back only what it has left.
    pub(crate) fn cores_due_after_move(&self, id: JobId) -> u64 {
        let Some(ahead) = self.move_history(id).ahead else { return 0 };
        let missing = match ahead.cores {
            Some(before) => before.saturating_sub(self.counted_cores(id)),
            None => u64::MAX,
        };
        if missing == 0 {
            return 0;
        }
        missing.max(self.min_cores_to_start(id))
    }
}

/// Ends the precedence of the jobs that have stopped and wait no more. The queue index must be up to date.
pub(crate) fn record_arrivals(tables: &mut Tables, victims: &Victims, out: &mut Vec<ClusterAction>) {
    for id in tables.jobs.moved().ahead().clone() {
        let is_on_its_way = tables.is_ahead_of_queue(id)
            || tables.is_being_requeued(id)
            || tables.jobs.is_unreconciled(id)
            || victims.range(Target::all_of(id)).next().is_some();
        if !is_on_its_way {
            if tables.jobs.contains(id) {
                moves::record_move_note(tables, id, MoveNote::Arrived, out);
            }
            tables.jobs.mark_arrived(id);
        }
    }
}
