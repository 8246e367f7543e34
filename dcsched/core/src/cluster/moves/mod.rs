//! Jobs that save, stop and continue elsewhere or later: off drained nodes, and at the end of a gap in the schedule.
//! They are stopped as preemption's victims are. docs/design/preemption-states.md has the tables.

pub(super) mod ahead;
pub(super) mod drain;
pub(super) mod gaps;
pub(super) mod history;
pub(super) mod saving;

use crate::cluster::moves::drain::MovingDrains;
use crate::cluster::preemption::claims::PreemptionVictim;
use crate::cluster::{ClusterAction, JobId, Tables, Target};
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, MoveCause, MoveNote};
use history::MoveHistory;

impl MovingDrains {
    pub(crate) fn recover_moves(&mut self, tables: &Tables) {
        for &node in tables.durable.nodes.keys() {
            if tables.are_jobs_leaving(node) {
                self.add(node);
            }
        }
    }

    /// Whether a job may have been asked to save for a move.
    pub(crate) fn may_be_moving(&self, tables: &Tables, id: JobId) -> bool {
        !self.is_empty() || *tables.move_history(id) != MoveHistory::NONE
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
            MoveCause::GapEnd => tables.continues_after_gap(key),
        }
    }

    /// Describes a job's past and coming moves, in several lines.
    pub(crate) fn explain_moves(&self, tables: &Tables, id: JobId) -> String {
        let history = tables.move_history(id);
        let mut lines = self.drain_outcome_lines(tables, id);
        lines.extend(gaps::gap_text(tables, id));
        match history.count {
            0 => {}
            1 => lines.push("it has moved once".to_owned()),
            count => lines.push(format!("it has moved {count} times")),
        }
        if history.ahead.is_some() && tables.is_ahead_of_queue(id) {
            lines.push("it is ahead of the queue: it has left a drained node".to_owned());
        }
        lines.into_iter().map(|line| line + "\n").collect()
    }
}

impl Tables {
    fn move_history(&self, id: JobId) -> &MoveHistory {
        match self.jobs.get(id) {
            Some(entry) => &entry.incidents().moves,
            None => &MoveHistory::NONE,
        }
    }

    /// The cores that count against a job's limits.
    fn counted_cores(&self, id: JobId) -> u64 {
        self.queue_index.held_load(id).amounts.cores
    }
}

pub(crate) fn recover_moved_jobs(tables: &mut Tables) {
    for id in Vec::from_iter(tables.jobs.ids()) {
        if tables.jobs[id].end.is_none() {
            tables.jobs.index_moves(id);
        }
    }
}

fn record_move_note(tables: &mut Tables, job: JobId, note: MoveNote, out: &mut Vec<ClusterAction>) {
    tables.commit_record(ClusterRecord::MoveNoted { job, note }, out);
    tables.jobs.index_moves(job);
}

pub(crate) fn record_move(
    tables: &mut Tables,
    now: Tick,
    Target { job: id, subtask }: Target,
    cause: MoveCause,
    out: &mut Vec<ClusterAction>,
) {
    let cores = tables.counted_cores(id);
    record_move_note(tables, id, MoveNote::Stopped { subtask, cause, at: now, cores }, out);
}
