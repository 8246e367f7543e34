//! Adds up the usage of jobs from the journal's records. The ledger does no I/O, and a replay ends in the same state
//! wherever the journal was cut. See the table in docs/design/accounting.md.

use crate::billing::JobBill;
use crate::cancelled_tasks::CancelledTasks;
use crate::record::{AccountingRecord, ResourcesUsed, TickAndUnixTime};
use crate::reruns::Reruns;
use dc_model::cluster::control::{ControlRecord, TaskChange};
use dc_model::cluster::query::accounting::{AccountingEntry, NOT_ENDED_MS};
use dc_model::cluster::{BilledResources, ClusterRecord, Hold, correct_for_axis_gap};
use dc_model::codec::NotEncoded;
use dc_model::stored::StoredFormat;
use dc_model::{GiveUp, JobId, NodeId, Outcome, Rank, Record, SubtaskId, Tick, exit, layouts};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// The start time and usage of an attempt that was launched and has not ended.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct RunningAttemptUsage {
    pub since: Tick,
    /// The attempt was launched right after another subtask of its rank: in an MPI job they are one process.
    pub shares_rank: bool,
    pub used: Option<ResourcesUsed>,
}

/// Usage accumulated by a job that has started.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct JobUsageCounters {
    started_ms: u64,
    /// The tick up to which `elapsed_us` and `held_us` have been counted; 0 while the job waits.
    counted_until: Tick,
    elapsed_us: u64,
    held_cores: u64,
    held_us: u64,
    /// Core time of the job's ended steps.
    steps_ms: u64,
    cores_max: u64,
    restarts: u64,
    used: ResourcesUsed,
    nodes: BTreeSet<NodeId>,
    running: BTreeMap<SubtaskId, RunningAttemptUsage>,
    /// Array tasks that were cancelled while they ran, and already have an accounting entry that says so.
    stopped_tasks: BTreeSet<SubtaskId>,
}

impl JobUsageCounters {
    /// Returns `elapsed_us` and `held_us` as of `now`.
    fn elapsed_and_held_us_at(&self, now: Tick) -> (u64, u64) {
        let us = if self.counted_until == 0 { 0 } else { now.saturating_sub(self.counted_until) / 1000 };
        (self.elapsed_us.saturating_add(us), self.held_us.saturating_add(us.saturating_mul(self.held_cores)))
    }

    /// Adds the usage of an ended attempt to the job's counters. Returns whether the attempt was running.
    fn end_attempt(&mut self, subtask: SubtaskId, is_done: bool, restarts: bool) -> bool {
        let Some(running) = self.running.remove(&subtask) else { return false };
        let used = running.used.unwrap_or_default();
        self.used.add(if is_done {
            ResourcesUsed { lost_us: 0, ..used }
        } else {
            ResourcesUsed { cells: 0, ..used }
        });
        self.restarts = self.restarts.saturating_add(restarts.into());
        true
    }
}

#[derive(Default, Debug)]
pub struct UsageLedger {
    clock: TickAndUnixTime,
    /// Submission times of the jobs that have not ended.
    submitted_ms: BTreeMap<JobId, u64>,
    counters_by_job: BTreeMap<JobId, JobUsageCounters>,
    /// Entries of ended jobs that may be missing from the database, oldest first.
    unwritten_entries: VecDeque<Arc<AccountingEntry>>,
    /// A job without a bill is charged its core time. Snapshots store these apart from the other fields.
    pub bills: BTreeMap<JobId, JobBill>,
    /// When jobs were last released, or had a dependency met, before their start. Snapshots store these apart too.
    pub released_ms: BTreeMap<JobId, u64>,
    /// Snapshots store these apart too.
    pub reruns: Reruns,
    /// Snapshots store these apart too.
    pub cancelled_tasks: CancelledTasks,
    // These two fields live only until the next decision, so snapshots omit them.
    final_entries: Vec<AccountingEntry>,
    last_launch: Option<(JobId, Rank)>,
}

impl UsageLedger {
    pub fn on_accounting_record(&mut self, note: AccountingRecord) {
        match note {
            AccountingRecord::Clock(clock) => self.clock = clock,
            AccountingRecord::Used { job, subtask, used } => {
                self.counters_by_job.entry(job).or_default().running.entry(subtask).or_default().used =
                    Some(used);
            }
            AccountingRecord::Holds { job, cores } => {
                let counters = self.advance_counters(job);
                counters.held_cores = u64::from(cores);
                counters.cores_max = counters.cores_max.max(counters.held_cores);
                if cores > 0 {
                    self.reruns.on_job_began(job, self.clock.unix_ms);
                }
            }
            AccountingRecord::Billed { job, resources } => {
                let core_ms = self.accounting_entry(job, JobId::NONE, self.clock.tick).core_ms;
                self.bills.entry(job).or_insert(JobBill::new(core_ms, resources)).change(core_ms, resources);
            }
            AccountingRecord::Closing(entries) => self.final_entries = entries,
            AccountingRecord::Interim(entry) => self.unwritten_entries.push_back(entry.into()),
            AccountingRecord::TaskBegan { job, subtask } => {
                if let Some(counters) = self.counters_by_job.get_mut(&job)
                    && let Some(running) = counters.running.get_mut(&subtask)
                {
                    running.since = self.clock.tick;
                }
            }
            AccountingRecord::Cancelled { subtask, entry } => {
                if let Some(counters) = self.counters_by_job.get_mut(&JobId(entry.id)) {
                    counters.used.add(ResourcesUsed {
                        cpu_us: entry.cpu_ms.saturating_mul(1000),
                        peak_bytes: entry.peak_bytes,
                        ..ResourcesUsed::default()
                    });
                    counters.stopped_tasks.insert(subtask);
                }
                self.unwritten_entries.push_back(entry.into());
            }
            AccountingRecord::Booked { count } => {
                drop(self.unwritten_entries.drain(..self.unwritten_entries.len().min(count as usize)))
            }
        }
    }

    pub fn on_decision(&mut self, decision: &ClusterRecord) {
        match decision {
            ClusterRecord::Submitted { job, .. } => drop(self.submitted_ms.insert(*job, self.clock.unix_ms)),
            ClusterRecord::JobBegan { job, .. } => {
                self.advance_counters(*job);
                self.reruns.on_job_began(*job, self.clock.unix_ms);
            }
            ClusterRecord::WaitOver { job, .. } => self.on_released(*job),
            ClusterRecord::Changed { job, change } if change.held == Some(Hold::No) => self.on_released(*job),
            ClusterRecord::AllocationHolds { allocation, node, .. }
                if self.submitted_ms.contains_key(allocation) =>
            {
                self.counters_by_job.entry(*allocation).or_default().nodes.insert(*node);
                self.reruns.on_node_used(*allocation, *node);
            }
            ClusterRecord::TaskHolds { job, holdings, .. } if self.submitted_ms.contains_key(job) => {
                self.counters_by_job.entry(*job).or_default().nodes.extend(holdings.iter().map(|it| it.node));
            }
            ClusterRecord::Paused { job, until, ns } => {
                let Some(counters) =
                    self.counters_by_job.get_mut(job).filter(|counters| counters.counted_until > 0)
                else {
                    return;
                };
                let ((elapsed_us, held_us), us) = (counters.elapsed_and_held_us_at(*until), ns / 1000);
                counters.elapsed_us = elapsed_us.saturating_sub(us);
                counters.held_us = held_us.saturating_sub(us.saturating_mul(counters.held_cores));
                counters.counted_until = counters.counted_until.max(*until);
                for running in counters.running.values_mut().filter(|running| running.since < *until) {
                    running.since = running.since.saturating_add(*ns).min(*until);
                }
            }
            ClusterRecord::NodeDown { job, ns, nodes, subtasks, cores } => {
                if self.counters_by_job.get(job).is_none_or(|counters| counters.counted_until == 0) {
                    return;
                }
                let counters = self.advance_counters(*job);
                let down_us = match u64::from(*cores) {
                    0 => (ns / 1000).saturating_mul(counters.held_cores) / u64::from(*nodes).max(1),
                    cores => (ns / 1000).saturating_mul(cores),
                };
                counters.held_us = counters.held_us.saturating_sub(down_us);
                for subtask in subtasks {
                    counters.running.entry(*subtask).and_modify(|it| it.since = it.since.saturating_add(*ns));
                }
            }
            ClusterRecord::AxisGap { until, error_ns: Some(error_ns), .. } => {
                self.correct_clock_error(*until, *error_ns)
            }
            ClusterRecord::Requeued { job } => {
                let counters = self.advance_counters(*job);
                (counters.counted_until, counters.held_cores) = (0, 0);
                counters.restarts = counters.restarts.saturating_add(1);
                if let Ok([run, total]) = <[_; 2]>::try_from(std::mem::take(&mut self.final_entries))
                    && run.id == job.0
                    && run.is_interrupted_run()
                {
                    self.unwritten_entries.push_back(Arc::new(run));
                    self.reruns.on_job_requeued(total);
                    if let Some(bill) = self.bills.get_mut(job) {
                        bill.peak = BilledResources::default();
                    }
                }
            }
            ClusterRecord::Control {
                record: ControlRecord::TasksChanged { job, subtasks, change: TaskChange::Continued { ns } },
            } => {
                let Some(counters) = self.counters_by_job.get_mut(job) else { return };
                for subtask in subtasks {
                    counters
                        .running
                        .entry(*subtask)
                        .and_modify(|running| running.since = running.since.saturating_add(*ns));
                }
            }
            ClusterRecord::Job { job, record } => self.on_job_record(*job, record),
            _ => {}
        }
    }

    fn on_released(&mut self, job: JobId) {
        let has_started = self.counters_by_job.get(&job).is_some_and(|counters| counters.started_ms > 0);
        if self.submitted_ms.contains_key(&job) && !has_started {
            self.released_ms.insert(job, self.clock.unix_ms);
        }
    }

    /// Corrects a clock error at a gap in the time axis: shifts the ticks before the gap and the dates after it.
    fn correct_clock_error(&mut self, until: Tick, error_ns: i64) {
        let TickAndUnixTime { tick, unix_ms } = self.clock;
        if tick >= until {
            let first_ms = unix_ms.saturating_sub((tick - until).div_ceil(1_000_000) + 1);
            let started = self.counters_by_job.values_mut().map(|counters| &mut counters.started_ms);
            let dates = self
                .submitted_ms
                .values_mut()
                .chain(self.released_ms.values_mut())
                .chain(started)
                .chain([&mut self.clock.unix_ms]);
            dates
                .filter(|ms| **ms >= first_ms)
                .for_each(|ms| *ms = ms.saturating_add_signed(-(error_ns / 1_000_000)));
        } else {
            self.clock.tick = tick.saturating_add_signed(error_ns);
        }
        for counters in self.counters_by_job.values_mut() {
            counters.counted_until = correct_for_axis_gap(counters.counted_until, until, error_ns);
            counters
                .running
                .values_mut()
                .for_each(|it| it.since = correct_for_axis_gap(it.since, until, error_ns));
        }
    }

    fn on_job_record(&mut self, job: JobId, record: &Record) {
        let (launched, mut closing) = (self.last_launch.take(), std::mem::take(&mut self.final_entries));
        closing.retain(|entry| entry.id == job.0);
        let (subtask, is_done, restarts) = match *record {
            Record::Node { cores, .. } => {
                let counters = self.counters_by_job.entry(job).or_default();
                counters.cores_max = counters.cores_max.max(u64::from(cores));
                return;
            }
            Record::Launched { subtask, rank, node, .. } => {
                self.last_launch = Some((job, rank));
                let running = RunningAttemptUsage {
                    since: self.clock.tick,
                    shares_rank: launched == self.last_launch,
                    used: None,
                };
                let counters = self.counters_by_job.entry(job).or_default();
                counters.running.entry(subtask).or_insert(running);
                let node = NodeId(node);
                if node != NodeId::NONE {
                    counters.nodes.insert(node);
                    self.reruns.on_node_used(job, node);
                }
                return;
            }
            Record::Ended { .. } => return self.finish_job(job, closing),
            Record::Requeued { subtask } => return self.reopen(job, subtask, closing),
            Record::Done { subtask, .. } => (subtask, true, false),
            Record::AttemptFailed { subtask, outcome: Outcome::CANCELLED, retry: false, .. }
                if self.running_attempt(job, subtask).is_none() =>
            {
                return self.cancelled_tasks.on_task_cancelled(job, subtask, self.clock.unix_ms);
            }
            Record::AttemptFailed { subtask, retry, .. } => (subtask, false, retry),
            Record::GivenUp { subtask, why, .. } => {
                (subtask, false, !matches!(why, GiveUp::Stopped | GiveUp::Gang))
            }
            _ => return,
        };
        if let Some(counters) = self.counters_by_job.get_mut(&job)
            && counters.end_attempt(subtask, is_done, restarts)
            && let Some(task) = closing.pop().filter(|entry| entry.position > 0)
        {
            if task.is_interrupted_run() {
                self.reruns.on_task_requeued(job, subtask, task.ended_ms, false);
            } else {
                counters.stopped_tasks.extend((task.status == u64::from(exit::CANCELLED)).then_some(subtask));
                self.reruns.on_task_ended(job, subtask);
            }
            self.unwritten_entries.push_back(Arc::new(task));
        }
    }

    /// Lets a script or task that has ended wait again. `closing` has its last run, if that had no entry.
    fn reopen(&mut self, job: JobId, subtask: SubtaskId, mut closing: Vec<AccountingEntry>) {
        let mut requeued_ms = self.clock.unix_ms;
        if let Some(run) = closing.pop().filter(AccountingEntry::is_interrupted_run) {
            requeued_ms = run.ended_ms;
            self.unwritten_entries.push_back(Arc::new(run));
        }
        let had_ended = !self.submitted_ms.contains_key(&job);
        self.submitted_ms.entry(job).or_insert(requeued_ms);
        // Queries list the jobs that have counters.
        self.counters_by_job.entry(job).or_default().stopped_tasks.remove(&subtask);
        self.reruns.on_task_requeued(job, subtask, requeued_ms, had_ended);
        self.cancelled_tasks.on_task_requeued(job, subtask);
    }

    fn finish_job(&mut self, job: JobId, entries: Vec<AccountingEntry>) {
        self.submitted_ms.remove(&job);
        self.counters_by_job.remove(&job);
        self.bills.remove(&job);
        self.released_ms.remove(&job);
        self.reruns.on_job_ended(job);
        self.cancelled_tasks.on_job_ended(job);
        for entry in entries {
            if let Some(parent) = self.counters_by_job.get_mut(&JobId(entry.parent)) {
                parent.steps_ms = parent.steps_ms.saturating_add(entry.charged_ms);
            }
            self.unwritten_entries.push_back(Arc::new(entry));
        }
    }

    /// Advances a job's time counters to the ledger's clock, and keeps them running from there.
    fn advance_counters(&mut self, job: JobId) -> &mut JobUsageCounters {
        let counters = self.counters_by_job.entry(job).or_default();
        (counters.elapsed_us, counters.held_us) = counters.elapsed_and_held_us_at(self.clock.tick);
        counters.counted_until = self.clock.tick;
        if counters.started_ms == 0 {
            counters.started_ms = self.clock.unix_ms;
        }
        counters
    }

    /// Returns a job's usage so far. `parent` is the job script if the job is a step, otherwise 0.
    #[must_use]
    pub fn accounting_entry(&self, id: JobId, parent: JobId, now: Tick) -> AccountingEntry {
        let unused = JobUsageCounters::default();
        let counters = self.counters_by_job.get(&id).unwrap_or(&unused);
        let (elapsed_us, held_us) = counters.elapsed_and_held_us_at(now);
        let core_ms = held_us.max(counters.used.core_us) / 1000;
        // A script that ended before its step was charged for the step's cores.
        let is_charged_to_parent = parent != JobId::NONE && !self.counters_by_job.contains_key(&parent);
        AccountingEntry {
            id: id.0,
            parent: parent.0,
            submitted_ms: self.submitted_ms.get(&id).copied().unwrap_or(0),
            eligible_ms: self.released_ms.get(&id).copied().unwrap_or(0),
            started_ms: counters.started_ms,
            ended_ms: NOT_ENDED_MS,
            elapsed_ms: elapsed_us / 1000,
            cores: counters.cores_max,
            nodes: counters.nodes.len() as u64,
            cells: counters.used.cells,
            restarts: counters.restarts,
            cpu_ms: counters.used.cpu_us / 1000,
            peak_bytes: counters.used.peak_bytes,
            core_ms,
            charged_ms: if is_charged_to_parent { 0 } else { core_ms.saturating_sub(counters.steps_ms) },
            lost_ms: counters.used.lost_us / 1000,
            ..AccountingEntry::default()
        }
    }

    #[must_use]
    pub fn clock(&self) -> TickAndUnixTime {
        self.clock
    }

    #[must_use]
    pub fn running_attempt(&self, job: JobId, subtask: SubtaskId) -> Option<RunningAttemptUsage> {
        self.counters_by_job.get(&job)?.running.get(&subtask).copied()
    }

    /// The subtasks of a job that have a [`Self::running_attempt`].
    #[must_use]
    pub fn running_subtasks(&self, job: JobId) -> Vec<SubtaskId> {
        match self.counters_by_job.get(&job) {
            Some(counters) => counters.running.keys().copied().collect(),
            None => Vec::new(),
        }
    }

    /// Whether an array task already has an accounting entry that marks it as cancelled.
    #[must_use]
    pub fn has_cancelled_task_entry(&self, job: JobId, subtask: SubtaskId) -> bool {
        self.counters_by_job.get(&job).is_some_and(|counters| counters.stopped_tasks.contains(&subtask))
    }

    /// Every node that a job has used.
    pub fn nodes_used_by(&self, job: JobId) -> impl Iterator<Item = NodeId> + '_ {
        self.counters_by_job.get(&job).into_iter().flat_map(|counters| &counters.nodes).copied()
    }

    /// Whether the job's time is being counted.
    #[must_use]
    pub fn is_running(&self, job: JobId) -> bool {
        self.counters_by_job.get(&job).is_some_and(|counters| counters.counted_until > 0)
    }

    /// Whether any job's time is being counted.
    #[must_use]
    pub fn has_running_jobs(&self) -> bool {
        self.counters_by_job.values().any(|counters| counters.counted_until > 0)
    }

    /// Jobs that have had cores and have not ended.
    pub fn started_jobs(&self) -> impl Iterator<Item = JobId> + '_ {
        self.counters_by_job.keys().copied()
    }

    /// Entries of ended jobs that may be missing from the database, oldest first.
    #[must_use]
    pub fn unwritten_entries(&self) -> &VecDeque<Arc<AccountingEntry>> {
        &self.unwritten_entries
    }
}

layouts! { StoredFormat;
    struct UsageLedger { clock, submitted_ms, counters_by_job, unwritten_entries, bills: NotEncoded, released_ms: NotEncoded, reruns: NotEncoded, cancelled_tasks: NotEncoded, final_entries: NotEncoded, last_launch: NotEncoded }
    struct JobUsageCounters {
        started_ms, counted_until, elapsed_us, held_cores, held_us, steps_ms, cores_max, restarts, used, nodes, stopped_tasks,
        running,
    }
    struct RunningAttemptUsage { since, shares_rank, used }
}

#[cfg(test)]
#[path = "ledger_tests.rs"]
mod tests;
