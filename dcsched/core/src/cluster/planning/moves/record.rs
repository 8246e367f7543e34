//! Journals the moves of jobs, and their arrival.
//! A job that has left a drained node has a turn ahead of the queue, until it has its cores again.

use super::drain::{MovingDrains, are_jobs_leaving};
use super::gaps;
use crate::cluster::planning::preemption::claims::{PreemptionVictim, Victims};
use crate::cluster::planning::priority::multifactor::{counted_cores, is_ahead_of_queue};
use dc_model::cluster::{ClusterRecord, MoveCause, MoveNote, Target};
use dc_model::{JobId, Tick};
use dcsched_state::{ClusterAction, MoveHistory, Tables};

impl MovingDrains {
    pub(crate) fn recover_moves(&mut self, tables: &Tables) {
        for &node in tables.durable.nodes.keys() {
            if are_jobs_leaving(tables, node) {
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
        if history.ahead.is_some() && is_ahead_of_queue(tables, id) {
            lines.push("it is ahead of the queue: it has left a drained node".to_owned());
        }
        lines.into_iter().map(|line| line + "\n").collect()
    }
}

pub(crate) fn recover_moved_jobs(tables: &mut Tables) {
    for id in Vec::from_iter(tables.jobs.ids()) {
        if tables.jobs[id].end.is_none() {
            tables.jobs.index_moves(id);
        }
    }
}

pub(crate) fn record_move_note(
    tables: &mut Tables,
    job: JobId,
    note: MoveNote,
    out: &mut Vec<ClusterAction>,
) {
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
    let cores = counted_cores(tables, id);
    record_move_note(tables, id, MoveNote::Stopped { subtask, cause, at: now, cores }, out);
}

/// Ends the precedence of the jobs that have stopped and wait no more. The queue index must be up to date.
pub(crate) fn record_arrivals(tables: &mut Tables, victims: &Victims, out: &mut Vec<ClusterAction>) {
    for id in tables.jobs.moved().ahead().clone() {
        let is_on_its_way = is_ahead_of_queue(tables, id)
            || tables.is_being_requeued(id)
            || tables.jobs.is_unreconciled(id)
            || victims.range(Target::all_of(id)).next().is_some();
        if !is_on_its_way {
            if tables.jobs.contains(id) {
                record_move_note(tables, id, MoveNote::Arrived, out);
            }
            tables.jobs.mark_arrived(id);
        }
    }
}
