//! Jobs that save, stop and continue elsewhere or later: off drained nodes, and at the end of a gap in the schedule.
//! They are stopped as preemption's victims are. docs/design/preemption-states.md has the tables.

pub(super) mod ahead;
pub(super) mod drain;
pub(super) mod gaps;
pub(super) mod history;
pub(super) mod saving;

use crate::cluster::Jobs;
use crate::cluster::Queues;
use crate::cluster::Tables;
use crate::cluster::moves::drain::MovingDrains;
use crate::cluster::preemption::claims::PreemptionVictim;
use crate::cluster::{ClusterAction, JobId, Target};
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, MoveCause, MoveNote};
use history::MoveHistory;

impl MovingDrains {
    pub(crate) fn recover_moves(&mut self, tables: &Tables) {
        for &node in tables.durable.nodes.keys() {
            if tables.nodes().are_jobs_leaving(node) {
                self.add(node);
            }
        }
    }

    /// Whether a job may have been asked to save for a move.
    pub(crate) fn may_be_moving(&self, tables: &Tables, id: JobId) -> bool {
        !self.is_empty() || *tables.jobs().move_history(id) != MoveHistory::NONE
    }

    /// Whether a victim that has been asked to save is still to be stopped.
    pub(crate) fn confirm_move(
        &mut self,
        tables: &Tables,
        key: Target,
        victim: &PreemptionVictim,
        cause: MoveCause,
    ) -> bool {
        match cause {
            MoveCause::Drain => self.confirm_move_off_node(tables, key, victim),
            MoveCause::GapEnd => tables.jobs().continues_after_gap(key.job),
        }
    }

    /// Describes a job's past and coming moves, in several lines.
    pub(crate) fn explain_moves(&self, tables: &Tables, id: JobId) -> String {
        let history = tables.jobs().move_history(id);
        let past = match history.count {
            0 => None,
            1 => Some("it has moved once".to_owned()),
            count => Some(format!("it has moved {count} times")),
        };
        let ahead = history.ahead.filter(|_| tables.queues().is_ahead_of_queue(id));
        let ahead = ahead.map(|_| "it is ahead of the queue: it has left a drained node".to_owned());
        let lines = self
            .drain_outcome_lines(tables, id)
            .into_iter()
            .chain(gaps::gap_text(tables, id))
            .chain(past)
            .chain(ahead);
        lines.map(|line| line + "\n").collect()
    }
}

impl<'a> Jobs<'a> {
    fn move_history(self, id: JobId) -> &'a MoveHistory {
        self.durable.jobs.get(&id).map_or(&MoveHistory::NONE, |entry| &entry.incidents().moves)
    }
}

impl Queues<'_> {
    /// The cores that count against a job's limits.
    fn counted_cores(self, id: JobId) -> u64 {
        self.tables.queue_index.jobs.get(&id).map_or(0, |member| member.load.cores)
    }
}

pub(crate) fn recover_moved_jobs(tables: &mut Tables) {
    for (id, entry) in tables.durable.jobs.iter().filter(|(_, entry)| entry.end.is_none()) {
        tables.jobs.moved.index(*id, &entry.incidents().moves);
    }
}

fn record_move_note(tables: &mut Tables, job: JobId, note: MoveNote, out: &mut Vec<ClusterAction>) {
    tables.commit_record(ClusterRecord::MoveNoted { job, note }, out);
    tables.jobs.moved.index(job, &tables.durable.jobs[&job].incidents().moves);
}

pub(crate) fn record_move(
    tables: &mut Tables,
    now: Tick,
    Target { job: id, subtask }: Target,
    cause: MoveCause,
    out: &mut Vec<ClusterAction>,
) {
    let cores = tables.queues().counted_cores(id);
    record_move_note(tables, id, MoveNote::Stopped { subtask, cause, at: now, cores }, out);
}
