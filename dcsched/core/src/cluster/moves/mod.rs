//! Jobs that save, stop and continue elsewhere or later: off drained nodes, and at the end of a gap in the schedule.
//! They are stopped as preemption's victims are. docs/design/preemption-states.md has the tables.

pub(super) mod ahead;
pub(super) mod drain;
pub(super) mod gaps;
pub(super) mod history;
pub(super) mod saving;

use crate::cluster::preemption::claims::{PreemptionVictim, VictimKey};
use crate::cluster::{Cluster, ClusterAction, JobId};
use dc_model::Tick;
use dc_model::cluster::{ClusterRecord, MoveCause, MoveNote};
use history::MoveHistory;
use std::collections::BTreeSet;

/// What is not journalled about moves. The sets of jobs are indexes into their [`MoveHistory`].
#[derive(Default, Debug)]
pub(crate) struct MoveState {
    drains: drain::MovingDrains,
    jobs_ahead: BTreeSet<JobId>,
    jobs_in_gaps: BTreeSet<JobId>,
}

impl MoveState {
    /// Whether news of a checkpoint could start a move.
    pub fn awaits_checkpoints(&self) -> bool {
        !self.drains.is_empty()
    }

    fn index(&mut self, id: JobId, history: &MoveHistory) {
        self.jobs_ahead.extend(history.ahead.map(|_| id));
        self.jobs_in_gaps.extend(history.gap.map(|_| id));
    }
}

impl Cluster {
    pub(crate) fn recover_moves(&mut self) {
        for (id, entry) in self.durable.jobs.iter().filter(|(_, entry)| entry.end.is_none()) {
            self.moves.index(*id, &entry.incidents().moves);
        }
        let ordered: Vec<_> =
            self.durable.nodes.keys().copied().filter(|node| self.are_jobs_leaving(*node)).collect();
        ordered.into_iter().for_each(|node| self.moves.drains.add(node));
    }

    fn move_history(&self, id: JobId) -> &MoveHistory {
        self.durable.jobs.get(&id).map_or(&MoveHistory::NONE, |entry| &entry.incidents().moves)
    }

    fn record_move_note(&mut self, job: JobId, note: MoveNote, out: &mut Vec<ClusterAction>) {
        self.commit_record(ClusterRecord::MoveNoted { job, note }, out);
        self.moves.index(job, &self.durable.jobs[&job].incidents().moves);
    }

    /// Whether a job may have been asked to save for a move.
    pub(crate) fn may_be_moving(&self, id: JobId) -> bool {
        !self.moves.drains.is_empty() || *self.move_history(id) != MoveHistory::NONE
    }

    /// Asks the work that is due to move for a checkpoint.
    pub(crate) fn start_due_moves(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        self.move_jobs_at_gap_ends(now, out);
        self.move_jobs_off_drained_nodes(now, out);
    }

    /// Whether a victim that has been asked to save is still to be stopped.
    pub(crate) fn confirm_move(
        &mut self,
        key: VictimKey,
        victim: &PreemptionVictim,
        cause: MoveCause,
    ) -> bool {
        match cause {
            MoveCause::Drain => self.confirm_move_off_node(key, victim),
            MoveCause::GapEnd => self.continues_after_gap(key.0),
        }
    }

    pub(crate) fn record_move(
        &mut self,
        now: Tick,
        (id, subtask): VictimKey,
        cause: MoveCause,
        out: &mut Vec<ClusterAction>,
    ) {
        let cores = self.counted_cores(id);
        self.record_move_note(id, MoveNote::Stopped { subtask, cause, at: now, cores }, out);
    }

    /// The cores that count against a job's limits.
    fn counted_cores(&self, id: JobId) -> u64 {
        self.queue_index.jobs.get(&id).map_or(0, |member| member.load.cores)
    }

    /// Describes a job's past and coming moves, in several lines.
    pub(crate) fn explain_moves(&self, id: JobId) -> String {
        let history = self.move_history(id);
        let past = match history.count {
            0 => None,
            1 => Some("it has moved once".to_owned()),
            count => Some(format!("it has moved {count} times")),
        };
        let ahead = history.ahead.filter(|_| self.is_ahead_of_queue(id));
        let ahead = ahead.map(|_| "it is ahead of the queue: it has left a drained node".to_owned());
        let lines =
            self.drain_outcome_lines(id).into_iter().chain(self.gap_text(id)).chain(past).chain(ahead);
        lines.map(|line| line + "\n").collect()
    }
}
