//! Counts finished work, and combines it with the ranks' reports into the job's progress.

use crate::console::progress::JobProgress;
use crate::ui::show::state::RunningRankRow;
use dc_client::replica::{JobReplica, PlacedAttempt};
use dc_job::job::{DurableJobState, JobSpec, SubtaskPhase};
use dc_model::job::JobRecord;
use dc_model::{Record, SubtaskId};
use std::collections::HashMap;

/// The most subtasks for which the remaining time is predicted subtask by subtask.
const PREDICTED_SUBTASKS_MAX: usize = 200_000;

#[derive(Clone, Debug, Default)]
pub(crate) struct ProgressCounters {
    /// Subtasks done, including those without cells.
    pub done: u64,
    /// Subtasks that failed permanently in this run.
    pub failed: u64,
    /// Number of restarted attempts.
    pub restarts: u64,
    /// The subtask that this run has done first.
    pub first_done: Option<SubtaskId>,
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
    /// With a dynamic split: the value of `cells_done` before each success of this run, and the time of that success.
    successes: Vec<(u64, u64)>,
}

impl ProgressCounters {
    /// Initializes the counters from the job's current state.
    #[must_use]
    pub(crate) fn new(spec: &JobSpec, durable: &DurableJobState, slots: u32) -> Self {
        let needs = &spec.needs;
        let is_done =
            |phase| matches!(phase, SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed);
        // An MPI job that lacks a result computes all of them again.
        let repeats = spec.is_gang() && !durable.subtasks.iter().all(|entry| is_done(entry.phase));
        let entries = || durable.subtasks.iter().zip(needs);
        let done = || entries().filter(|(entry, need)| is_done(entry.phase) && (!repeats || need.cells == 0));
        let cells_done = done().map(|(_, need)| need.cells).sum();
        Self {
            done: done().count() as u64,
            cells_done,
            cells_before: cells_done,
            cells_total: needs.iter().map(|need| need.cells).sum(),
            total: needs.len() as u64,
            one_each: needs.len() == spec.options.ranks as usize
                && !spec.options.is_dynamic()
                && (spec.is_gang() || needs.iter().any(|need| need.cells > 1)),
            slots,
            ..Self::default()
        }
    }

    /// Recounts after the job's state was replaced.
    pub(crate) fn recount(&mut self, spec: &JobSpec, durable: &DurableJobState) {
        *self = Self::new(spec, durable, self.slots);
    }

    pub(crate) fn on_started(&mut self, subtask: SubtaskId, now_ns: u64) {
        self.started_ns.insert(subtask, now_ns);
    }

    #[must_use]
    pub(crate) fn started_ns(&self, subtask: SubtaskId) -> Option<u64> {
        self.started_ns.get(&subtask).copied()
    }

    pub(crate) fn on_record(&mut self, record: &Record, spec: &JobSpec, now_ns: u64) {
        match record {
            Record::Done { subtask, .. } => {
                self.started_ns.remove(subtask);
                self.done += 1;
                if spec.options.is_dynamic() {
                    self.successes.push((self.cells_done, now_ns));
                }
                self.first_done.get_or_insert(*subtask);
                if let Some(need) = spec.needs.get(subtask.index()) {
                    self.cells_done += need.cells;
                }
            }
            Record::AttemptFailed { subtask, retry, .. } => {
                self.started_ns.remove(subtask);
                self.failed += u64::from(!retry);
                self.restarts += u64::from(*retry);
            }
            Record::GivenUp { subtask, .. } => {
                self.started_ns.remove(subtask);
            }
            Record::Split(split) => {
                self.total += 1;
                self.done += u64::from(split.keeps_nothing());
            }
            Record::ResultLost { subtask, .. } => {
                self.successes.clear();
                self.done = self.done.saturating_sub(1);
                if let Some(need) = spec.needs.get(subtask.index()) {
                    self.cells_done = self.cells_done.saturating_sub(need.cells);
                }
            }
            _ => {}
        }
    }

    /// Computes the job's current progress.
    #[must_use]
    pub(crate) fn progress(&self, job: &JobReplica, now_ns: u64) -> JobProgress {
        let running = job.all_running_attempts();
        let mut reached: HashMap<SubtaskId, u64> = HashMap::with_capacity(running.len());
        for running in &running {
            reached.insert(running.subtask, reported_cells(job, running).unwrap_or(0));
        }
        if job.spec().options.rebalances() {
            // A rank shows one of its subtasks at a time, and all advance together.
            let cells_of = |subtask: &SubtaskId| job.spec().needs[subtask.index()].cells as f64;
            let part =
                reached.iter().map(|(subtask, cells)| *cells as f64 / cells_of(subtask)).fold(0.0, f64::max);
            reached.iter_mut().for_each(|(subtask, cells)| *cells = (part * cells_of(subtask)) as u64);
        }
        let cells_done = self.cells_done + reached.values().sum::<u64>();
        let predicted_ns = self.predict_time_left_ns(job, &reached, cells_done, now_ns);
        let left_ns = predicted_ns.max(self.time_of_as_many_cells_ns(now_ns));
        JobProgress {
            is_measured_in_time: job.spec().options.is_dynamic() && self.has_done_more_than_is_left(),
            has_one_subtask_per_rank: self.one_each,
            counts_items: false,
            done: self.done,
            total: self.total,
            running: running.len() as u64,
            failed: self.failed,
            cells_done,
            cells_total: self.cells_total,
            left_ns,
            limit_ns: None,
            restarts: self.restarts,
            elapsed_ns: now_ns,
        }
    }

    pub(crate) fn has_seen_all_work(&self) -> bool {
        self.cells_before == 0 && self.done == self.total
    }

    fn has_done_more_than_is_left(&self) -> bool {
        self.cells_done.saturating_sub(self.cells_before) > self.cells_total.saturating_sub(self.cells_done)
    }

    /// How long the run has taken for its latest cells, as many as are left. The last cells of a dynamic split may be
    /// far dearer than the mean.
    fn time_of_as_many_cells_ns(&self, now_ns: u64) -> Option<u64> {
        let cells_left = self.cells_total.saturating_sub(self.cells_done);
        let cells_then = self.cells_done.checked_sub(cells_left).filter(|_| cells_left > 0)?;
        let earlier = self.successes.partition_point(|(cells, _)| *cells <= cells_then);
        let (_, then_ns) = self.successes[..earlier].last()?;
        Some(now_ns.saturating_sub(*then_ns))
    }

    /// Predicts the remaining time from the kernel's learned cost, or else from the speed so far.
    fn predict_time_left_ns(
        &self,
        job: &JobReplica,
        reached: &HashMap<SubtaskId, u64>,
        cells_done: u64,
        now_ns: u64,
    ) -> Option<u64> {
        let entries = job.durable().subtasks.iter();
        if entries.len() <= PREDICTED_SUBTASKS_MAX {
            let is_left = |phase| {
                matches!(phase, SubtaskPhase::Waiting | SubtaskPhase::Granted | SubtaskPhase::Computing)
            };
            let left = entries.zip(&job.spec().needs).enumerate().filter(|(_, (e, _))| is_left(e.phase));
            let remaining = left.map(|(id, (_, need))| {
                let subtask = SubtaskId(id as u32);
                let cells = need.cells / u64::from(need.cores.max(1));
                match (reached.get(&subtask).copied().unwrap_or(0), self.started_ns(subtask)) {
                    // A rank that reports no progress is assumed to be on schedule.
                    (0, Some(started_ns)) => {
                        let expected_ns = job.cost().predict_end_ns([cells], 1).unwrap_or(0);
                        estimate_cells_left(cells, expected_ns, now_ns.saturating_sub(started_ns))
                    }
                    (reached, _) => need.cells.saturating_sub(reached) / u64::from(need.cores.max(1)),
                }
            });
            if let Some(left_ns) = job.cost().predict_end_ns(remaining, self.slots) {
                return Some(left_ns.saturating_add(self.overrun_of_waiting_ns(job, reached, now_ns)));
            }
        }
        let here = cells_done.saturating_sub(self.cells_before);
        let left = u128::from(self.cells_total.saturating_sub(cells_done)) * u128::from(now_ns);
        let left_ns = left.checked_div(u128::from(here))?;
        Some(u64::try_from(left_ns).unwrap_or(u64::MAX))
    }

    /// The first subtasks to finish are the short ones. So the time by which running attempts exceed their prediction,
    /// spread over all that have begun, is expected of each waiting subtask too.
    fn overrun_of_waiting_ns(&self, job: &JobReplica, reached: &HashMap<SubtaskId, u64>, now_ns: u64) -> u64 {
        let mut overrun_ns: u64 = 0;
        for (subtask, started_ns) in &self.started_ns {
            let Some(need) = job.spec().needs.get(subtask.index()) else { continue };
            let expected_ns = job.cost().predict_end_ns([need.cells / u64::from(need.cores.max(1))], 1);
            let late_ns = now_ns.saturating_sub(*started_ns).saturating_sub(expected_ns.unwrap_or(u64::MAX));
            overrun_ns = overrun_ns.saturating_add(late_ns.saturating_mul(2));
        }
        let begun = self.done + self.failed + reached.len() as u64;
        let waiting = self.total.saturating_sub(begun);
        (overrun_ns / begun.max(1)).saturating_mul(waiting) / u64::from(self.slots.max(1))
    }

    #[must_use]
    pub(crate) fn rank_rows(&self, job: &JobReplica, record: &JobRecord, now_ns: u64) -> Vec<RunningRankRow> {
        let row = |running: PlacedAttempt| RunningRankRow {
            rank: running.rank,
            subtask: running.subtask,
            name: record.subtasks.label(running.subtask),
            attempt: running.attempt,
            cells_done: reported_cells(job, &running),
            cells: job.spec().needs.get(running.subtask.index()).map_or(0, |need| need.cells),
            ran_ns: now_ns.saturating_sub(self.started_ns.get(&running.subtask).copied().unwrap_or(now_ns)),
        };
        job.all_running_attempts().into_iter().map(row).collect()
    }
}

/// Estimates how many of an attempt's `cells` are left after `ran_ns`, if all should take `expected_ns`. A late attempt
/// is assumed to need as long again as it is late, and at least a tenth of its time so far.
fn estimate_cells_left(cells: u64, expected_ns: u64, ran_ns: u64) -> u64 {
    let left_ns = expected_ns.abs_diff(ran_ns).max(ran_ns / 10);
    let left = u128::from(cells) * u128::from(left_ns);
    // A subtask of one cell must not count as done while it runs.
    u64::try_from(left.div_ceil(u128::from(expected_ns.max(1)))).unwrap_or(u64::MAX)
}

/// Cells that a running attempt reports as done, capped at its subtask's cells.
fn reported_cells(job: &JobReplica, running: &PlacedAttempt) -> Option<u64> {
    let cells = job.spec().needs.get(running.subtask.index())?.cells;
    job.cells_reported(running).map(|said| said.min(cells))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dear_last_cells_are_expected_to_take_as_long_as_those_before() {
        let counters = ProgressCounters {
            cells_total: 1000,
            cells_done: 996,
            successes: vec![(0, 10), (990, 20), (992, 30), (994, 40)],
            ..ProgressCounters::default()
        };
        assert_eq!(counters.time_of_as_many_cells_ns(50), Some(20));
        assert_eq!(counters.time_of_as_many_cells_ns(500), Some(470));
    }

    #[test]
    fn progress_of_silent_rank_is_estimated_from_time() {
        let left = |ran_s| estimate_cells_left(1000, 100, ran_s);
        assert_eq!([0, 25, 80, 100, 200].map(left), [1000, 750, 200, 100, 1000]);
        assert_eq!([50, 3000].map(|ran_s| estimate_cells_left(1, 100, ran_s)), [1, 29]);
    }
}
