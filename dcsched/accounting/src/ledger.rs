//! Adds up the usage of jobs from the journal's records. The ledger does no I/O, and a replay ends in the same state
//! wherever the journal was cut. See the table in docs/design/accounting.md.

use crate::note::{Clock, Note, Used};
use dc_model::cluster::books::{Entry, NOT_ENDED};
use dc_model::cluster::{ClusterRecord, corrected};
use dc_model::codec::Absent;
use dc_model::stored::Stored;
use dc_model::{GiveUp, Rank, Record, SubtaskId, Tick, exit, layouts};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// An attempt that was launched and has not ended.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Running {
    pub since: Tick,
    /// The attempt was launched right after another subtask of its rank: in an MPI job they are one process.
    pub shares_rank: bool,
    pub used: Option<Used>,
}

/// Usage accumulated by a job that has started.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
struct Tab {
    started_ms: u64,
    /// `elapsed_us` and `held_us` are counted up to here; 0 while the job waits.
    counted: Tick,
    elapsed_us: u64,
    held_cores: u64,
    held_us: u64,
    /// Core time of the job's ended steps.
    steps_ms: u64,
    cores_max: u64,
    restarts: u64,
    used: Used,
    nodes: BTreeSet<u32>,
    running: BTreeMap<SubtaskId, Running>,
    /// Tasks of an array that were stopped while they ran, and have an entry for that.
    stopped: BTreeSet<SubtaskId>,
}

impl Tab {
    /// Returns `elapsed_us` and `held_us` as of `now`.
    fn at(&self, now: Tick) -> (u64, u64) {
        let us = if self.counted == 0 { 0 } else { now.saturating_sub(self.counted) / 1000 };
        (self.elapsed_us.saturating_add(us), self.held_us.saturating_add(us.saturating_mul(self.held_cores)))
    }

    /// Returns whether the attempt was running.
    fn end_attempt(&mut self, subtask: SubtaskId, is_done: bool, restarts: bool) -> bool {
        let Some(running) = self.running.remove(&subtask) else { return false };
        let used = running.used.unwrap_or_default();
        self.used.add(if is_done { Used { lost_us: 0, ..used } } else { Used { cells: 0, ..used } });
        self.restarts = self.restarts.saturating_add(restarts.into());
        true
    }
}

#[derive(Default, Debug)]
pub struct Ledger {
    clock: Clock,
    /// Submission times of the jobs that have not ended.
    submitted_ms: BTreeMap<u64, u64>,
    tabs: BTreeMap<u64, Tab>,
    /// Entries of ended jobs that may be missing from the database, oldest first.
    closed: VecDeque<Arc<Entry>>,
    // These two fields live only until the next decision, so snapshots omit them.
    closing: Vec<Entry>,
    launched: Option<(u64, Rank)>,
}

impl Ledger {
    pub fn on_note(&mut self, note: Note) {
        match note {
            Note::Clock(clock) => self.clock = clock,
            Note::Used { job, subtask, used } => {
                self.tabs.entry(job).or_default().running.entry(subtask).or_default().used = Some(used);
            }
            Note::Holds { job, cores } => {
                let tab = self.count(job);
                tab.held_cores = u64::from(cores);
                tab.cores_max = tab.cores_max.max(tab.held_cores);
            }
            Note::Closing(entries) => self.closing = entries,
            Note::Cancelled { subtask, entry } => {
                if let Some(tab) = self.tabs.get_mut(&entry.id) {
                    tab.used.add(Used {
                        cpu_us: entry.cpu_ms.saturating_mul(1000),
                        peak_bytes: entry.peak_bytes,
                        ..Used::default()
                    });
                    tab.stopped.insert(subtask);
                }
                self.closed.push_back(entry.into());
            }
            Note::Booked { count } => drop(self.closed.drain(..self.closed.len().min(count as usize))),
        }
    }

    pub fn on_decision(&mut self, decision: &ClusterRecord) {
        match decision {
            ClusterRecord::Submitted { job, .. } => drop(self.submitted_ms.insert(*job, self.clock.unix_ms)),
            ClusterRecord::JobBegan { job, .. } => drop(self.count(*job)),
            ClusterRecord::AllocationHolds { allocation, node, .. }
                if self.submitted_ms.contains_key(allocation) =>
            {
                self.tabs.entry(*allocation).or_default().nodes.insert(*node);
            }
            ClusterRecord::Paused { job, until, ns } => {
                let Some(tab) = self.tabs.get_mut(job).filter(|tab| tab.counted > 0) else { return };
                let ((elapsed_us, held_us), us) = (tab.at(*until), ns / 1000);
                tab.elapsed_us = elapsed_us.saturating_sub(us);
                tab.held_us = held_us.saturating_sub(us.saturating_mul(tab.held_cores));
                tab.counted = tab.counted.max(*until);
                for running in tab.running.values_mut().filter(|running| running.since < *until) {
                    running.since = running.since.saturating_add(*ns).min(*until);
                }
            }
            ClusterRecord::NodeDown { job, ns, nodes, subtasks } => {
                if self.tabs.get(job).is_none_or(|tab| tab.counted == 0) {
                    return;
                }
                let tab = self.count(*job);
                let down_us = (ns / 1000).saturating_mul(tab.held_cores) / u64::from(*nodes).max(1);
                tab.held_us = tab.held_us.saturating_sub(down_us);
                for subtask in subtasks {
                    tab.running.entry(*subtask).and_modify(|it| it.since = it.since.saturating_add(*ns));
                }
            }
            ClusterRecord::AxisGap { until, error_ns: Some(error_ns), .. } => self.correct(*until, *error_ns),
            ClusterRecord::Requeued { job } => {
                let tab = self.count(*job);
                (tab.counted, tab.held_cores) = (0, 0);
                tab.restarts = tab.restarts.saturating_add(1);
            }
            ClusterRecord::Job { job, record } => self.on_record(*job, record),
            _ => {}
        }
    }

    /// Corrects a clock error at a gap in the time axis: shifts the ticks before the gap and the dates after it.
    fn correct(&mut self, until: Tick, error_ns: i64) {
        let Clock { tick, unix_ms } = self.clock;
        if tick >= until {
            let first_ms = unix_ms.saturating_sub((tick - until).div_ceil(1_000_000) + 1);
            let started = self.tabs.values_mut().map(|tab| &mut tab.started_ms);
            let dates = self.submitted_ms.values_mut().chain(started).chain([&mut self.clock.unix_ms]);
            dates
                .filter(|ms| **ms >= first_ms)
                .for_each(|ms| *ms = ms.saturating_add_signed(-(error_ns / 1_000_000)));
        } else {
            self.clock.tick = tick.saturating_add_signed(error_ns);
        }
        for tab in self.tabs.values_mut() {
            tab.counted = corrected(tab.counted, until, error_ns);
            tab.running.values_mut().for_each(|it| it.since = corrected(it.since, until, error_ns));
        }
    }

    fn on_record(&mut self, job: u64, record: &Record) {
        let (launched, mut closing) = (self.launched.take(), std::mem::take(&mut self.closing));
        closing.retain(|entry| entry.id == job);
        let (subtask, is_done, restarts) = match *record {
            Record::Node { cores, .. } => {
                let tab = self.tabs.entry(job).or_default();
                tab.cores_max = tab.cores_max.max(u64::from(cores));
                return;
            }
            Record::Launched { subtask, rank, node, .. } => {
                self.launched = Some((job, rank));
                let running =
                    Running { since: self.clock.tick, shares_rank: launched == self.launched, used: None };
                let tab = self.tabs.entry(job).or_default();
                tab.nodes.extend(Some(node).filter(|node| *node != 0));
                tab.running.entry(subtask).or_insert(running);
                return;
            }
            Record::Ended { .. } => return self.close(job, closing),
            Record::Done { subtask, .. } => (subtask, true, false),
            Record::AttemptFailed { subtask, retry, .. } => (subtask, false, retry),
            Record::GivenUp { subtask, why, .. } => {
                (subtask, false, !matches!(why, GiveUp::Stopped | GiveUp::Gang))
            }
            _ => return,
        };
        if let Some(tab) = self.tabs.get_mut(&job)
            && tab.end_attempt(subtask, is_done, restarts)
            && let Some(task) = closing.pop().filter(|entry| entry.position > 0)
        {
            tab.stopped.extend((task.status == u64::from(exit::CANCELLED)).then_some(subtask));
            self.closed.push_back(Arc::new(task));
        }
    }

    fn close(&mut self, job: u64, entries: Vec<Entry>) {
        self.submitted_ms.remove(&job);
        self.tabs.remove(&job);
        for entry in entries {
            if let Some(parent) = self.tabs.get_mut(&entry.parent) {
                parent.steps_ms = parent.steps_ms.saturating_add(entry.charged_ms);
            }
            self.closed.push_back(Arc::new(entry));
        }
    }

    /// Advances a job's time counters to the ledger's clock, and keeps them running from there.
    fn count(&mut self, job: u64) -> &mut Tab {
        let tab = self.tabs.entry(job).or_default();
        (tab.elapsed_us, tab.held_us) = tab.at(self.clock.tick);
        tab.counted = self.clock.tick;
        if tab.started_ms == 0 {
            tab.started_ms = self.clock.unix_ms;
        }
        tab
    }

    /// Returns a job's usage so far. `parent` is the job script if the job is a step, otherwise 0.
    #[must_use]
    pub fn entry(&self, id: u64, parent: u64, now: Tick) -> Entry {
        let unused = Tab::default();
        let tab = self.tabs.get(&id).unwrap_or(&unused);
        let (elapsed_us, held_us) = tab.at(now);
        let core_ms = held_us.max(tab.used.core_us) / 1000;
        // A script that ended before its step was charged for the step's cores.
        let is_paid = parent != 0 && !self.tabs.contains_key(&parent);
        Entry {
            id,
            parent,
            submitted_ms: self.submitted_ms.get(&id).copied().unwrap_or(0),
            started_ms: tab.started_ms,
            ended_ms: NOT_ENDED,
            elapsed_ms: elapsed_us / 1000,
            cores: tab.cores_max,
            nodes: tab.nodes.len() as u64,
            cells: tab.used.cells,
            restarts: tab.restarts,
            cpu_ms: tab.used.cpu_us / 1000,
            peak_bytes: tab.used.peak_bytes,
            core_ms,
            charged_ms: if is_paid { 0 } else { core_ms.saturating_sub(tab.steps_ms) },
            lost_ms: tab.used.lost_us / 1000,
            ..Entry::default()
        }
    }

    #[must_use]
    pub fn clock(&self) -> Clock {
        self.clock
    }

    #[must_use]
    pub fn attempt(&self, job: u64, subtask: SubtaskId) -> Option<Running> {
        self.tabs.get(&job)?.running.get(&subtask).copied()
    }

    /// Whether a task of an array has an entry as cancelled.
    #[must_use]
    pub fn was_stopped(&self, job: u64, subtask: SubtaskId) -> bool {
        self.tabs.get(&job).is_some_and(|tab| tab.stopped.contains(&subtask))
    }

    /// Every node that a job has used.
    pub fn nodes(&self, job: u64) -> impl Iterator<Item = u32> + '_ {
        self.tabs.get(&job).into_iter().flat_map(|tab| &tab.nodes).copied()
    }

    /// Whether the job's time is being counted.
    #[must_use]
    pub fn is_running(&self, job: u64) -> bool {
        self.tabs.get(&job).is_some_and(|tab| tab.counted > 0)
    }

    /// Whether any job's time is being counted.
    #[must_use]
    pub fn has_running(&self) -> bool {
        self.tabs.values().any(|tab| tab.counted > 0)
    }

    /// Jobs that have had cores and have not ended.
    pub fn begun(&self) -> impl Iterator<Item = u64> + '_ {
        self.tabs.keys().copied()
    }

    /// Entries of ended jobs that may be missing from the database, oldest first.
    #[must_use]
    pub fn closed(&self) -> &VecDeque<Arc<Entry>> {
        &self.closed
    }
}

layouts! { Stored;
    struct Ledger { clock, submitted_ms, tabs, closed, closing: Absent, launched: Absent }
    struct Tab {
        started_ms, counted, elapsed_us, held_cores, held_us, steps_ms, cores_max, restarts, used, nodes, stopped,
        running,
    }
    struct Running { since, shares_rank, used }
}

#[cfg(test)]
#[path = "ledger_tests.rs"]
mod tests;
