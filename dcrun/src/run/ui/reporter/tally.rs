//! Counts finished work, and combines it with the ranks' reports into the job's progress.

use crate::run::ui::show::progress::Progress;
use crate::run::ui::show::state::Row;
use dc_client::replica::{Lane, Replica};
use dc_model::job::JobRecord;
use dc_model::{Record, SubtaskId};
use dcsched_core::job::{Durable, JobSpec, Phase};
use std::collections::HashMap;

/// Above this number of subtasks, their predicted times are not added up one by one.
const PREDICTED_MAX: usize = 200_000;

#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// Subtasks done, including those without cells.
    pub done: u64,
    /// Subtasks that failed permanently in this run.
    pub failed: u64,
    /// Number of restarted attempts.
    pub restarts: u64,
    /// Cells of the subtasks done.
    cells_done: u64,
    /// Cells that were done before this run.
    cells_before: u64,
    cells_total: u64,
    total: u64,
    one_each: bool,
    /// Subtasks that can run at once.
    slots: u32,
    /// The start time of each running attempt.
    started_ns: HashMap<SubtaskId, u64>,
}

impl Tally {
    /// Initializes the counters from the job's current state.
    #[must_use]
    pub fn new(spec: &JobSpec, durable: &Durable, slots: u32) -> Self {
        let needs = &spec.needs;
        let is_done = |phase| matches!(phase, Phase::Computed | Phase::Merging | Phase::Completed);
        // An MPI job that lacks a result computes all of them again.
        let repeats = spec.is_gang() && !durable.entries.iter().all(|entry| is_done(entry.phase));
        let entries = || durable.entries.iter().zip(needs);
        let done = || entries().filter(|(entry, need)| is_done(entry.phase) && (!repeats || need.cells == 0));
        let cells_done = done().map(|(_, need)| need.cells).sum();
        Self {
            done: done().count() as u64,
            cells_done,
            cells_before: cells_done,
            cells_total: needs.iter().map(|need| need.cells).sum(),
            total: needs.len() as u64,
            one_each: needs.len() == spec.options.ranks as usize,
            slots,
            ..Self::default()
        }
    }

    /// Recounts after the job's state was replaced.
    pub fn restart(&mut self, spec: &JobSpec, durable: &Durable) {
        *self = Self::new(spec, durable, self.slots);
    }

    pub fn on_started(&mut self, subtask: SubtaskId, now_ns: u64) {
        self.started_ns.insert(subtask, now_ns);
    }

    #[must_use]
    pub fn started_ns(&self, subtask: SubtaskId) -> Option<u64> {
        self.started_ns.get(&subtask).copied()
    }

    pub fn on_record(&mut self, record: &Record, spec: &JobSpec) {
        match record {
            Record::Done { subtask, .. } => {
                self.started_ns.remove(subtask);
                self.done += 1;
                self.cells_done += spec.needs.get(subtask.index()).map_or(0, |need| need.cells);
            }
            Record::AttemptFailed { subtask, retry, .. } => {
                self.started_ns.remove(subtask);
                self.failed += u64::from(!retry);
                self.restarts += u64::from(*retry);
            }
            Record::GivenUp { subtask, .. } => {
                self.started_ns.remove(subtask);
            }
            Record::ResultLost { subtask, .. } => {
                self.done = self.done.saturating_sub(1);
                let cells = spec.needs.get(subtask.index()).map_or(0, |need| need.cells);
                self.cells_done = self.cells_done.saturating_sub(cells);
            }
            _ => {}
        }
    }

    /// Computes the job's current progress.
    #[must_use]
    pub fn progress(&self, job: &Replica, now_ns: u64) -> Progress {
        let running = job.all_running();
        let mut reached: HashMap<SubtaskId, u64> = HashMap::with_capacity(running.len());
        for running in &running {
            reached.insert(running.subtask, cells_of(job, running).unwrap_or(0));
        }
        let cells_done = self.cells_done + reached.values().sum::<u64>();
        Progress {
            one_each: self.one_each,
            counts_items: false,
            done: self.done,
            total: self.total,
            running: running.len() as u64,
            failed: self.failed,
            cells_done,
            cells_total: self.cells_total,
            left_ns: self.left_ns(job, &reached, cells_done, now_ns),
            limit_ns: None,
            restarts: self.restarts,
            elapsed_ns: now_ns,
        }
    }

    /// Predicts the remaining time from the kernel's learned cost, or else from the speed so far.
    fn left_ns(
        &self,
        job: &Replica,
        reached: &HashMap<SubtaskId, u64>,
        cells_done: u64,
        now_ns: u64,
    ) -> Option<u64> {
        let entries = job.durable().entries.iter();
        if entries.len() <= PREDICTED_MAX {
            let is_left = |phase| matches!(phase, Phase::Waiting | Phase::Granted | Phase::Computing);
            let left = entries.zip(&job.spec().needs).enumerate().filter(|(_, (e, _))| is_left(e.phase));
            let remaining = left.map(|(id, (_, need))| {
                let subtask = SubtaskId(id as u32);
                let cells = need.cells / u64::from(need.cores.max(1));
                match (reached.get(&subtask).copied().unwrap_or(0), self.started_ns(subtask)) {
                    // A rank that reports no progress is assumed to be on schedule.
                    (0, Some(started_ns)) => {
                        let expected_ns = job.cost().predict_end_ns([cells], 1).unwrap_or(0);
                        still_cells(cells, expected_ns, now_ns.saturating_sub(started_ns))
                    }
                    (reached, _) => need.cells.saturating_sub(reached) / u64::from(need.cores.max(1)),
                }
            });
            if let Some(left_ns) = job.cost().predict_end_ns(remaining, self.slots) {
                return Some(left_ns);
            }
        }
        let here = cells_done.saturating_sub(self.cells_before);
        let left = u128::from(self.cells_total.saturating_sub(cells_done)) * u128::from(now_ns);
        (here > 0).then(|| u64::try_from(left / u128::from(here)).unwrap_or(u64::MAX))
    }

    #[must_use]
    pub fn rows(&self, job: &Replica, record: &JobRecord, now_ns: u64) -> Vec<Row> {
        let row = |running: Lane| Row {
            rank: running.rank,
            subtask: running.subtask,
            name: name_of(record, running.subtask),
            attempt: running.attempt,
            cells_done: cells_of(job, &running),
            cells: job.spec().needs.get(running.subtask.index()).map_or(0, |need| need.cells),
            ran_ns: now_ns.saturating_sub(self.started_ns.get(&running.subtask).copied().unwrap_or(now_ns)),
        };
        job.all_running().into_iter().map(row).collect()
    }
}

/// Cells left of `cells` that should take `expected_ns`, after `ran_ns`. A late attempt is assumed to need
/// another tenth of its time so far.
fn still_cells(cells: u64, expected_ns: u64, ran_ns: u64) -> u64 {
    let left_ns = expected_ns.saturating_sub(ran_ns).max(ran_ns / 10);
    let left = u128::from(cells) * u128::from(left_ns) / u128::from(expected_ns.max(1));
    u64::try_from(left).unwrap_or(u64::MAX)
}

/// Cells that a running attempt reports as done, capped at its subtask's cells.
fn cells_of(job: &Replica, running: &Lane) -> Option<u64> {
    let cells = job.spec().needs.get(running.subtask.index())?.cells;
    job.cells_reported(running).map(|said| said.min(cells))
}

/// A subtask's name, where the user gave it one.
#[must_use]
pub fn name_of(record: &JobRecord, subtask: SubtaskId) -> Option<String> {
    record.subtasks.get(subtask)?.name.as_deref().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::still_cells;

    #[test]
    fn a_rank_that_tells_nothing_gets_on_with_the_time() {
        let left = |ran_s| still_cells(1000, 100, ran_s);
        assert_eq!([0, 25, 80, 100, 200].map(left), [1000, 750, 200, 100, 200]);
        assert_eq!(still_cells(1000, 0, 5), 0, "nothing is known of it");
    }
}
