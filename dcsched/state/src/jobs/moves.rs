//! The durable facts about a job's moves, and how each record changes them.

use super::entry::JobEntry;
use super::request::time_limit_ns;
use crate::tables::Tables;
use dc_model::cluster::{Change, MoveCause, MoveNote, Target};
use dc_model::stored::StoredFormat;
use dc_model::{JobId, layouts};
use std::collections::BTreeSet;

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct MoveHistory {
    /// Stops of the job or of its subtasks.
    pub count: u64,
    pub ahead: Option<AheadOfQueue>,
    /// The gap that this run has. Its length is in the job's request, as the time limit.
    pub gap: Option<TakenGap>,
    pub can_save: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AheadOfQueue {
    /// The cores that the job had before single subtasks moved; `None` if it moves as a whole.
    pub cores: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TakenGap {
    /// The time limit of the job's next run; `None` if it has none.
    pub next_limit_ns: Option<u64>,
}

layouts! { StoredFormat;
    struct MoveHistory { count, ahead, gap, can_save }
    struct AheadOfQueue { cores }
    struct TakenGap { next_limit_ns }
}

/// Indexes the jobs whose [`MoveHistory`] needs attention.
#[derive(Default, Debug)]
pub struct MovedJobs {
    ahead: BTreeSet<JobId>,
    in_gaps: BTreeSet<JobId>,
}

impl MovedJobs {
    #[inline]
    pub fn ahead(&self) -> &BTreeSet<JobId> {
        &self.ahead
    }

    #[inline]
    pub fn in_gaps(&self) -> &BTreeSet<JobId> {
        &self.in_gaps
    }

    #[inline]
    pub fn mark_arrived(&mut self, id: JobId) {
        self.ahead.remove(&id);
    }

    #[inline]
    pub fn mark_gap_left(&mut self, id: JobId) {
        self.in_gaps.remove(&id);
    }

    pub fn index(&mut self, id: JobId, history: &MoveHistory) {
        if history.ahead.is_some() {
            self.ahead.insert(id);
        }
        if history.gap.is_some() {
            self.in_gaps.insert(id);
        }
    }
}

impl MoveHistory {
    pub const NONE: Self = Self { count: 0, ahead: None, gap: None, can_save: false };
}

impl TakenGap {
    pub fn change_at_end(self) -> Change {
        Change { time_limit_ns: Some(self.next_limit_ns.unwrap_or(0)), ..Change::default() }
    }
}

impl JobEntry {
    /// Returns the change of the job's time limit that follows from the note.
    pub fn apply_move_note(&mut self, note: MoveNote) -> Option<Change> {
        let limit_ns = time_limit_ns(&self.resource_request);
        let started_at = self.started_at;
        let history = &mut self.incidents.get_or_insert_default().moves;
        match note {
            MoveNote::GapTaken { length_ns } => {
                history.gap.get_or_insert(TakenGap { next_limit_ns: limit_ns });
                return Some(Change { time_limit_ns: Some(length_ns), ..Change::default() });
            }
            MoveNote::CanSave => history.can_save = true,
            MoveNote::Stopped { cause: MoveCause::GapEnd, at, .. } => {
                history.count += 1;
                let ran_ns = at.saturating_sub(started_at.unwrap_or(at)).min(limit_ns.unwrap_or(0));
                if let Some(TakenGap { next_limit_ns: Some(ns) }) = &mut history.gap {
                    *ns = ns.saturating_sub(ran_ns).max(1);
                }
            }
            MoveNote::Stopped { cause: MoveCause::Drain, subtask, at, cores } => {
                history.count += 1;
                if subtask.is_some() {
                    let before = history.ahead.and_then(|ahead| ahead.cores).unwrap_or(0);
                    history.ahead = Some(AheadOfQueue { cores: Some(before.max(cores)) });
                    self.restart_time_limit(at);
                } else {
                    history.ahead = Some(AheadOfQueue { cores: None });
                }
            }
            MoveNote::Arrived => history.ahead = None,
        }
        None
    }

    /// Ends the gap that the job runs in, if any. Returns the change that gives the job its own time limit back.
    pub fn leave_gap(&mut self) -> Option<Change> {
        self.incidents.as_mut()?.moves.gap.take().map(TakenGap::change_at_end)
    }
}

impl Tables {
    /// Whether a job or task runs in a gap, and is requeued at its end instead of reaching its time limit.
    #[must_use]
    pub fn continues_after_gap(&self, key: Target) -> bool {
        self.saves_in_gap(key) == Some(true) && !self.is_rerun_forbidden(key.job)
    }

    /// Whether a job or task has shown that it saves; `None` unless it runs in a gap.
    pub fn saves_in_gap(&self, Target { job: id, subtask }: Target) -> Option<bool> {
        if let Some(subtask) = subtask
            && let Some(run) = self.durable.tasks.run(id, subtask)
        {
            return run.gap.map(|_| run.can_save);
        }
        let history = self.move_history(id);
        history.gap.map(|_| history.can_save)
    }

    pub fn move_history(&self, id: JobId) -> &MoveHistory {
        match self.jobs.get(id) {
            Some(entry) => &entry.incidents().moves,
            None => &MoveHistory::NONE,
        }
    }
}
