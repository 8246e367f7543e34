//! Watches the running blocks of a dynamic split, and says which of them are worth stopping.
//!
//! A stop loses the block's work. So a block is stopped either early, while that loss is a small part of the run, or
//! once the cores that wait for it have lost more.

use dc_model::{SubtaskId, Tick};
use std::collections::BTreeMap;

/// No block is stopped before it has run this long, in ns. A busy machine delays any process by less.
const AGE_NS_MIN: f64 = 0.4e9;
/// While other blocks wait, a block may take this multiple of its expected time, and this share of the run.
const BUSY_LATENESS: f64 = 2.5;
const BUSY_RUN_SHARE: f64 = 0.02;
/// That share doubles each time that stops have lost this part of the run's core time.
const LOSS_SHARE_PER_DOUBLING: f64 = 0.05;
/// A block may also take this multiple of the longest block that cannot be cut, because it may hold such cells too.
const INDIVISIBLE_FACTOR: f64 = 2.0;
/// A block that will end within this share of the time that is left runs on.
const SOON_SHARE: f64 = 0.8;
/// Beside idle cores a block may take this multiple of its expected time, and keep them idle for this multiple of its age.
const IDLE_LATENESS: f64 = 1.5;
const IDLE_PER_AGE: f64 = 0.5;
/// The time between two checks: a share of the run, and at least so many ns.
const CHECK_RUN_SHARE: f64 = 0.002;
const CHECK_NS_MIN: f64 = 0.1e9;

#[derive(Clone, Copy, Debug)]
struct WatchedBlock {
    /// The values of the watch's two clocks at the block's start.
    started_ns: f64,
    idle_before_ns: f64,
    /// The most parts that the block can be cut into.
    parts_max: u64,
}

/// What a check has to know of the whole run.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunOutlook {
    pub slots: usize,
    pub has_waiting_blocks: bool,
    /// The estimated time of the run; `None` while too few blocks have given a time.
    pub run_ns: Option<f64>,
    pub left_ns: f64,
    pub process_start_ns: f64,
}

#[derive(Clone, Default, Debug)]
pub(super) struct OverdueWatch {
    running: BTreeMap<SubtaskId, WatchedBlock>,
    /// The blocks that were told to stop, each with its age then.
    stopping: BTreeMap<SubtaskId, f64>,
    checked_at: Tick,
    interval_ns: f64,
    /// The time up to the last check, without the time for which the job was suspended.
    watched_ns: f64,
    /// The time that cores have been idle, divided among the blocks that ran then.
    idle_ns: f64,
    lost_ns: f64,
    indivisible_ns_max: f64,
}

impl OverdueWatch {
    /// A check that comes far too late shows that the job has stood still.
    fn clock_ns(&self, now: Tick) -> f64 {
        let passed_ns = now.saturating_sub(self.checked_at) as f64;
        self.watched_ns + passed_ns.min(2.0 * self.interval_ns.max(CHECK_NS_MIN))
    }

    pub fn on_started(&mut self, now: Tick, subtask: SubtaskId, parts_max: u64) {
        let block = WatchedBlock { started_ns: self.clock_ns(now), idle_before_ns: self.idle_ns, parts_max };
        self.running.insert(subtask, block);
    }

    pub fn on_ended(&mut self, subtask: SubtaskId) {
        self.running.remove(&subtask);
    }

    /// The age at which a block was told to stop, if it was. The watch forgets it.
    pub fn take_stopped(&mut self, subtask: SubtaskId) -> Option<f64> {
        self.stopping.remove(&subtask)
    }

    pub fn next_check(&self) -> Option<Tick> {
        if self.running.is_empty() {
            return None;
        }
        Some(self.checked_at.saturating_add(self.interval_ns as u64))
    }

    /// Returns the blocks to stop.
    pub fn check(
        &mut self,
        now: Tick,
        outlook: RunOutlook,
        expected_ns: impl Fn(SubtaskId) -> f64,
    ) -> Vec<SubtaskId> {
        let clock_ns = self.clock_ns(now);
        let has_idle_cores = !outlook.has_waiting_blocks && self.running.len() < outlook.slots;
        if has_idle_cores {
            let idle_per_block = outlook.slots as f64 / self.running.len().max(1) as f64 - 1.0;
            self.idle_ns += (clock_ns - self.watched_ns) * idle_per_block;
        }
        self.watched_ns = clock_ns;
        self.checked_at = now;
        self.interval_ns = (CHECK_RUN_SHARE * clock_ns).max(CHECK_NS_MIN);

        let patience_ns = self.patience_ns(outlook);
        let mut overdue = Vec::new();
        for (subtask, block) in &self.running {
            let age_ns = clock_ns - block.started_ns;
            if block.parts_max == 1 {
                self.indivisible_ns_max = self.indivisible_ns_max.max(age_ns);
                continue;
            }
            let lateness = if has_idle_cores && self.idle_ns - block.idle_before_ns > IDLE_PER_AGE * age_ns {
                IDLE_LATENESS
            } else if age_ns > patience_ns && !self.may_end_soon(block, age_ns, outlook) {
                BUSY_LATENESS
            } else {
                continue;
            };
            if age_ns > AGE_NS_MIN.max(lateness * (expected_ns(*subtask) + outlook.process_start_ns)) {
                overdue.push(*subtask);
                self.stopping.insert(*subtask, age_ns);
                self.lost_ns += age_ns + outlook.process_start_ns;
            }
        }
        self.running.retain(|subtask, _| !self.stopping.contains_key(subtask));
        overdue
    }

    /// Whether a block would end soon enough even if all of its cells were like the dearest so far.
    fn may_end_soon(&self, block: &WatchedBlock, age_ns: f64, outlook: RunOutlook) -> bool {
        let worst_ns = block.parts_max as f64 * self.indivisible_ns_max;
        age_ns < worst_ns && worst_ns - age_ns < SOON_SHARE * outlook.left_ns
    }

    /// How long any block may run while no core waits for it.
    fn patience_ns(&self, outlook: RunOutlook) -> f64 {
        let Some(run_ns) = outlook.run_ns else { return f64::INFINITY };
        let doublings = self.lost_ns / (LOSS_SHARE_PER_DOUBLING * run_ns * outlook.slots as f64);
        (BUSY_RUN_SHARE * run_ns * doublings.exp2()).max(INDIVISIBLE_FACTOR * self.indivisible_ns_max)
    }
}
