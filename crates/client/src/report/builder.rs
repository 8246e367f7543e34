//! Builds a job's report, record by record.

use super::progress::{JobRunProgress, RunEndTracker};
use super::slowest::{AttemptLocation, FinishedSubtaskTimes, find_slowest_subtask};
use super::{JobRunReport, RequestResizeSummary};
use dc_job::job::{DurableJobState, SubtaskPhase};
use dc_model::job::{BlockSplit, JobRecord, JobSubtasks};
use dc_model::{Rank, Record, SubtaskId};
use std::collections::BTreeMap;

/// The run times and state of one subtask, accumulated from the job's journal records.
#[derive(Clone, Copy, Debug, Default)]
struct SubtaskTally {
    /// How long all the subtask's attempts ran, in ns.
    total_ns: u64,
    /// How much of the earlier attempts' time their checkpoints have kept, in ns.
    kept_ns: u64,
    /// How long the newest measured attempt ran, in ns.
    ran_ns: u64,
    /// The part of `ran_ns` that is saved in a checkpoint.
    checkpointed_ns: u64,
    /// The part of `ran_ns` outside MPI; 0 if that was not measured.
    worked_ns: u64,
    /// Where the newest attempt runs or ran.
    place: AttemptLocation,
    rank: u32,
    node: u32,
    is_running: bool,
    is_measured: bool,
    /// Whether the attempt resumed from a checkpoint.
    is_resumed: bool,
    is_done: bool,
}

/// The run time of a subtask, without what failures have wasted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SubtaskTiming {
    pub subtask: SubtaskId,
    pub rank: Rank,
    /// The node's number; 0 on one machine.
    pub node: u32,
    pub place: AttemptLocation,
    /// The run time. In an MPI job, the subtask's share of its rank's time outside MPI.
    pub ns: u64,
}

/// Accumulates a job's records into the figures of its report.
#[derive(Clone, Debug)]
pub struct JobReportBuilder {
    /// Cells and cores, by subtask.
    needs: Vec<(u64, u32)>,
    /// Each subtask's time from earlier runs, which replaces its cells as its cost. Empty if there are none.
    expected_ns: Vec<u64>,
    tallies: Vec<SubtaskTally>,
    /// Whether this is an MPI job. Its ranks wait for each other, so their run times do not show their work.
    is_gang: bool,
    /// Whether the blocks differ in size on purpose, so that balance is that of the ranks.
    is_dynamic: bool,
    has_mpi_time: bool,
    host: String,
    cores: u32,
    usable: u32,
    runs: u64,
    /// Whether the last epoch has so far been given no cores and launched nothing.
    is_epoch_unused: bool,
    predicted_ns: Option<u64>,
    /// The wall time of the earlier runs.
    wall_before_ns: u64,
    /// The wall time of this run so far.
    wall_ns: u64,
    /// The core time that was available in the earlier runs.
    capacity_before_ns: u128,
    core_ns: u64,
    lost_ns: u64,
    restarts: u64,
    attempts_lost: u64,
    unmeasured: u64,
    rebalances: u64,
    /// Whether the running attempts are being stopped for a new division.
    is_rebalancing: bool,
    /// The run time of the attempts whose time outside MPI is known, and that time.
    ran_and_worked_ns: (u128, u128),
    end_tracker: RunEndTracker,
    pub resized: RequestResizeSummary,
    failures: std::collections::BTreeMap<SubtaskId, dc_model::Outcome>,
}

impl JobReportBuilder {
    /// Creates the builder for a job that has not started.
    #[must_use]
    pub fn for_job(record: &JobRecord) -> Self {
        let expected_ns = record.options.expected_ns.clone();
        Self {
            is_gang: record.options.mpi.is_some(),
            is_dynamic: record.options.is_dynamic(),
            has_mpi_time: record.options.node.mpi_time,
            expected_ns,
            ..Self::new(&record.subtasks)
        }
    }

    fn new(subtasks: &JobSubtasks) -> Self {
        let needs: Vec<_> = subtasks.iter().map(|subtask| (subtask.cells, subtask.cores.max(1))).collect();
        Self {
            tallies: vec![SubtaskTally::default(); needs.len()],
            needs,
            expected_ns: Vec::new(),
            is_gang: false,
            is_dynamic: false,
            has_mpi_time: false,
            host: String::new(),
            cores: 0,
            usable: 0,
            runs: 0,
            is_epoch_unused: false,
            predicted_ns: None,
            wall_before_ns: 0,
            wall_ns: 0,
            capacity_before_ns: 0,
            core_ns: 0,
            lost_ns: 0,
            restarts: 0,
            attempts_lost: 0,
            unmeasured: 0,
            rebalances: 0,
            is_rebalancing: false,
            ran_and_worked_ns: (0, 0),
            end_tracker: RunEndTracker::default(),
            resized: RequestResizeSummary::default(),
            failures: Default::default(),
        }
    }

    /// Sets the finished subtasks and the job's outcome from a state snapshot, when the records that led to it are not
    /// available.
    pub fn restore_snapshot(&mut self, state: &DurableJobState) {
        state.splits_missing_from(self.needs.len()).iter().for_each(|split| self.on_split(split));
        for (tally, entry) in self.tallies.iter_mut().zip(&state.subtasks) {
            tally.is_done = matches!(
                entry.phase,
                SubtaskPhase::Computed | SubtaskPhase::Merging | SubtaskPhase::Completed
            );
        }
        self.end_tracker.restore_snapshot(state);
    }

    fn on_split(&mut self, split: &BlockSplit) {
        let Some(need) = self.needs.get_mut(split.subtask.index()) else { return };
        need.0 = split.kept.cells;
        let cores = need.1;
        self.needs.push((split.rest.cells, cores));
        self.tallies.push(SubtaskTally::default());
    }

    /// Adds earlier runs of the job, whose records are not available, to the count of runs.
    pub fn add_runs(&mut self, runs: u64) {
        self.runs += runs;
    }

    /// The number of the next run, counted from 1.
    #[must_use]
    pub fn next_run(&self) -> u64 {
        self.runs + u64::from(!self.is_epoch_unused)
    }

    /// Adds a record. A record about a subtask that the job does not have is ignored.
    pub fn on_record(&mut self, record: &Record) {
        self.end_tracker.on_record(record);
        self.resized.on_record(record);
        if let Record::AttemptFailed { subtask, outcome, retry: false, .. } = *record {
            self.failures.insert(subtask, outcome);
        }
        self.is_epoch_unused &=
            !matches!(record, Record::Node { .. } | Record::Launched { .. } | Record::Ended { .. });
        match record {
            Record::Epoch { .. } => {
                self.failures.clear();
                self.capacity_before_ns += self.capacity_ns();
                self.wall_before_ns = self.wall_before_ns.saturating_add(std::mem::take(&mut self.wall_ns));
                // A hand-over to a scheduler starts an epoch too, but is not a separate run.
                self.runs += u64::from(!std::mem::replace(&mut self.is_epoch_unused, true));
            }
            Record::Node { host, cores, usable, predicted_ns } => {
                // A restarted scheduler reports only the cores that the job still has.
                if self.wall_ns == 0 || *usable >= self.usable {
                    self.host.clone_from(host);
                    self.cores = *cores;
                    self.usable = *usable;
                }
                if self.runs <= 1 {
                    self.predicted_ns = *predicted_ns;
                }
            }
            Record::Launched { subtask, rank, cpus, node, .. } => {
                self.is_rebalancing = false;
                let place = match cpus.iter().next() {
                    Some(cpu) => AttemptLocation::Cpu { node: *node, cpu },
                    None => AttemptLocation::Rank(rank.0),
                };
                self.update_subtask(*subtask, |tally| {
                    *tally = SubtaskTally {
                        total_ns: tally.total_ns,
                        kept_ns: tally.kept_ns.saturating_add(tally.checkpointed_ns),
                        place,
                        rank: rank.0,
                        node: *node,
                        is_running: true,
                        ..SubtaskTally::default()
                    };
                });
            }
            Record::Started { subtask, from, .. } => {
                self.update_subtask(*subtask, |tally| tally.is_resumed = from.is_some());
            }
            Record::Measured { subtask, ended_ns, ran_ns, kept_ns: checkpointed_ns, worked_ns, .. } => {
                self.wall_ns = self.wall_ns.max(*ended_ns);
                if *worked_ns > 0 {
                    self.ran_and_worked_ns.0 += u128::from(*ran_ns);
                    self.ran_and_worked_ns.1 += u128::from(*worked_ns);
                }
                self.core_ns = self.core_ns.saturating_add(self.core_ns_of(*subtask, *ran_ns));
                self.update_subtask(*subtask, |tally| {
                    (tally.ran_ns, tally.checkpointed_ns, tally.is_measured) =
                        (*ran_ns, *checkpointed_ns, true);
                    tally.worked_ns = *worked_ns;
                    tally.total_ns = tally.total_ns.saturating_add(*ran_ns);
                });
            }
            Record::Done { subtask, .. } => self.update_subtask(*subtask, |tally| {
                (tally.is_done, tally.is_running) = (true, false);
            }),
            Record::AttemptFailed { subtask, retry, .. } => {
                self.restarts += u64::from(*retry);
                self.record_lost_attempt(*subtask);
            }
            Record::Rebalanced(_) => (self.rebalances, self.is_rebalancing) = (self.rebalances + 1, true),
            Record::Split(split) => self.on_split(split),
            Record::GivenUp { subtask, .. } => self.record_lost_attempt(*subtask),
            Record::ResultLost { subtask, .. } => {
                // The attempt that made the result counts as lost.
                self.update_subtask(*subtask, |tally| (tally.is_done, tally.is_running) = (false, true));
                self.record_lost_attempt(*subtask);
            }
            _ => {}
        }
    }

    /// Returns the job's state and progress. The caller must say whether the job runs: the records do not show that.
    #[must_use]
    pub fn progress(&self, is_running: bool) -> JobRunProgress {
        self.end_tracker.progress(is_running, self.done_count(), self.needs.len() as u64)
    }

    /// Counts the subtasks that are done or have no cells.
    fn done_count(&self) -> u64 {
        self.needs.iter().zip(&self.tallies).filter(|(need, tally)| need.0 == 0 || tally.is_done).count()
            as u64
    }

    /// Whether the job's attempts have ended without recorded run times, because an old version of dc ran it.
    #[must_use]
    pub fn is_from_unmeasured_run(&self) -> bool {
        let is_any = self.attempts_lost > 0 || self.tallies.iter().any(|tally| tally.is_done);
        is_any && !self.is_measured()
    }

    /// Whether the records began in the middle of a run, as after `--attach`.
    fn has_missed_start(&self) -> bool {
        self.usable == 0
    }

    /// Whether the job's records include run times. An epoch that records them starts with a `Node` record.
    fn is_measured(&self) -> bool {
        self.usable > 0 || self.tallies.iter().any(|tally| tally.is_measured)
    }

    /// Returns the report, or `None` before the first attempt has ended.
    #[must_use]
    pub fn report(&self) -> Option<JobRunReport> {
        let is_any = self.tallies.iter().any(|tally| tally.is_measured) || self.attempts_lost > 0;
        if !is_any || !self.is_measured() {
            return None;
        }
        let wall_ns = self.wall_before_ns.saturating_add(self.wall_ns);
        let capacity_ns = self.capacity_before_ns + self.capacity_ns();
        let cells = self.needs.iter().map(|(cells, _)| *cells).filter(|cells| *cells > 0);
        let done = || self.tallies.iter().filter(|tally| tally.is_done && tally.is_measured);
        let (balance_time, worked) = match (self.is_gang, self.is_work_known()) {
            (false, _) if self.is_dynamic => (Some(max_over_mean(self.rank_busy_ns())), 1.0),
            (false, _) => (Some(max_over_mean(done().map(|tally| tally.total_ns))), 1.0),
            (true, false) => (None, 1.0),
            (true, true) => {
                let (ran_ns, worked_ns) = self.ran_and_worked_ns;
                (Some(max_over_mean(self.rank_busy_ns())), worked_ns as f64 / ran_ns as f64)
            }
        };
        let imbalance_ns = match self.wall_and_busiest_ns() {
            Some((_, busiest_ns)) => busiest_ns.saturating_sub(self.mean_work_ns()),
            None => 0,
        };
        Some(JobRunReport {
            progress: self.progress(false),
            runs: self.runs,
            host: self.host.clone(),
            subtasks_total: self.needs.len() as u32,
            done: self.done_count(),
            restarts: self.restarts,
            attempts_lost: self.attempts_lost,
            unmeasured: self.unmeasured,
            wall_ns,
            predicted_ns: self.predicted_ns,
            balance: if self.is_dynamic { max_over_mean(self.rank_cells()) } else { max_over_mean(cells) },
            balance_time: balance_time.filter(|_| !self.has_missed_start()),
            cores: self.cores,
            usable: self.usable,
            efficiency: if capacity_ns == 0 {
                0.0
            } else {
                worked * self.core_ns as f64 / capacity_ns as f64
            },
            core_ns: self.core_ns,
            lost_ns: self.lost_ns,
            rebalances: self.rebalances,
            has_mpi_time: self.has_mpi_time,
            imbalance_ns,
            resized: self.resized,
            failures: self.failures.clone(),
            slowest: find_slowest_subtask(&self.finished_subtask_times())
                .filter(|_| !self.is_dynamic && self.rebalances == 0),
        })
    }

    /// The total core time of all ranks, in ns.
    #[must_use]
    pub fn core_ns(&self) -> u64 {
        self.core_ns
    }

    /// Whether the work time of finished subtasks is known. For an MPI job, that needs their measured time outside MPI.
    #[must_use]
    pub fn is_work_known(&self) -> bool {
        let mut done = self.tallies.iter().filter(|tally| tally.is_done && tally.is_measured).peekable();
        !self.is_gang || done.peek().is_some() && done.all(|tally| tally.worked_ns > 0)
    }

    /// Returns the subtask timings that a later run can learn from.
    #[must_use]
    pub fn subtask_timings(&self) -> Vec<SubtaskTiming> {
        // The ranks of a gang resume at the same step, so that their times keep their ratios.
        let sum = |of: fn(&SubtaskTally) -> u64| {
            self.work_times().map(|(_, tally, _)| of(tally) as f64).sum::<f64>()
        };
        let gang_factor =
            1.0 + sum(|it| if it.is_resumed { it.kept_ns } else { 0 }) / sum(|it| it.ran_ns).max(1.0);
        let timing = |(subtask, tally, ns): (SubtaskId, &SubtaskTally, u64)| {
            let ns = match (self.is_gang, tally.is_resumed) {
                (true, _) => (ns as f64 * gang_factor) as u64,
                (false, false) => ns,
                (false, true) => ns.saturating_add(Some(tally.kept_ns).filter(|kept_ns| *kept_ns > 0)?),
            };
            Some(SubtaskTiming { subtask, rank: Rank(tally.rank), node: tally.node, place: tally.place, ns })
        };
        self.work_times().filter_map(timing).collect()
    }

    /// Returns the job's wall time, and the work time of the busiest rank or core. `None` if the job was interrupted or
    /// has lost work.
    #[must_use]
    pub fn wall_and_busiest_ns(&self) -> Option<(u64, u64)> {
        let mut on_cores: BTreeMap<AttemptLocation, u64> = BTreeMap::new();
        for (_, tally, ns) in self.work_times().filter(|_| !self.is_gang) {
            on_cores.entry(tally.place).and_modify(|sum| *sum = sum.saturating_add(ns)).or_insert(ns);
        }
        // Ranks that share a core can add up to more than the job's wall time.
        let alone = on_cores.into_values().filter(|ns| *ns <= self.wall_ns && self.usable <= self.cores);
        let busy_ns = self.rank_busy_ns().chain(alone).chain([self.mean_work_ns()]).max().unwrap_or(0);
        if self.runs > 1 || self.attempts_lost + self.rebalances > 0 || self.has_missed_start() {
            return None;
        }
        Some((self.wall_ns, busy_ns))
    }

    /// The work time of a core, on average.
    fn mean_work_ns(&self) -> u64 {
        let work_ns =
            self.work_times().map(|(subtask, _, ns)| u128::from(self.core_ns_of(subtask, ns))).sum::<u128>();
        u64::try_from(work_ns / u128::from(self.usable.max(1))).unwrap_or(u64::MAX)
    }

    /// Returns the work time of each rank.
    fn rank_busy_ns(&self) -> impl Iterator<Item = u64> {
        sums_by_rank(self.work_times().map(|(_, tally, ns)| (tally.rank, ns)))
    }

    fn rank_cells(&self) -> impl Iterator<Item = u64> {
        sums_by_rank(self.work_times().map(|(subtask, tally, _)| (tally.rank, self.needs[subtask.index()].0)))
    }

    /// Returns the finished subtasks with their work times, if those are known.
    fn work_times(&self) -> impl Iterator<Item = (SubtaskId, &SubtaskTally, u64)> {
        let is_known = self.is_work_known();
        let all = (0..).map(SubtaskId).zip(&self.tallies);
        let done = all.filter(move |(_, tally)| is_known && tally.is_done && tally.is_measured);
        done.map(|(id, tally)| (id, tally, if self.is_gang { tally.worked_ns } else { tally.ran_ns }))
    }

    fn finished_subtask_times(&self) -> Vec<FinishedSubtaskTimes> {
        let times = self.work_times().map(|(subtask, tally, ran_ns)| {
            let (cells, cores) = self.needs[subtask.index()];
            let cells = match self.expected_ns.get(subtask.index()) {
                Some(expected_ns) if self.expected_ns.len() == self.needs.len() => expected_ns / 1000,
                _ => cells / u64::from(cores),
            };
            FinishedSubtaskTimes { subtask, cells, ran_ns, place: tally.place, is_whole: !tally.is_resumed }
        });
        times.collect()
    }

    fn capacity_ns(&self) -> u128 {
        u128::from(self.wall_ns) * u128::from(self.usable)
    }

    fn core_ns_of(&self, subtask: SubtaskId, ns: u64) -> u64 {
        match self.needs.get(subtask.index()) {
            Some((_, cores)) => ns.saturating_mul(u64::from(*cores)),
            None => ns,
        }
    }

    /// Accounts for an attempt that ended without success. One that was granted but never launched has cost nothing.
    fn record_lost_attempt(&mut self, subtask: SubtaskId) {
        let Some(tally) = self.tallies.get(subtask.index()).copied().filter(|tally| tally.is_running) else {
            return;
        };
        self.attempts_lost += u64::from(!self.is_rebalancing);
        self.unmeasured += u64::from(!tally.is_measured);
        let lost_ns = self.core_ns_of(subtask, tally.ran_ns.saturating_sub(tally.checkpointed_ns));
        self.lost_ns = self.lost_ns.saturating_add(lost_ns);
        self.update_subtask(subtask, |tally| tally.is_running = false);
    }

    fn update_subtask(&mut self, subtask: SubtaskId, change: impl FnOnce(&mut SubtaskTally)) {
        if let Some(tally) = self.tallies.get_mut(subtask.index()) {
            change(tally);
        }
    }
}

fn sums_by_rank(values: impl Iterator<Item = (u32, u64)>) -> impl Iterator<Item = u64> {
    let mut ranks: BTreeMap<u32, u64> = BTreeMap::new();
    for (rank, value) in values {
        ranks.entry(rank).and_modify(|sum| *sum = sum.saturating_add(value)).or_insert(value);
    }
    ranks.into_values()
}

/// Returns the largest value divided by the mean, or 1 if there are no values.
fn max_over_mean(values: impl Iterator<Item = u64>) -> f64 {
    let (mut most, mut sum, mut count) = (0, 0u128, 0u32);
    for value in values {
        most = most.max(value);
        sum += u128::from(value);
        count += 1;
    }
    if sum == 0 { 1.0 } else { most as f64 * f64::from(count) / sum as f64 }
}

#[cfg(test)]
#[path = "builder_tests.rs"]
mod tests;
