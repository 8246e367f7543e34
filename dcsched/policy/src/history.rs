//! The durable inputs of priorities: usage of each user in each account, and the last run times of each kernel.

use dc_job::cost::mul_div;
use dc_model::cluster::{AccountUsage, BudgetPeriod, BudgetUsage};
use dc_model::stored::StoredFormat;
use dc_model::{layout, layouts};
use std::collections::BTreeMap;

/// The most kernels whose run times are remembered; the least recently timed one is dropped first.
const TIMED_KERNELS_MAX: usize = 100_000;

/// One measured run of a kernel: its cells per core, and their run time in ns.
type KernelTiming = (u64, u64);

/// The total usage of each account and user when a period of budgets began.
#[derive(Clone, Debug)]
pub struct UsageAtPeriodStart {
    pub first_day: u32,
    pub totals: BTreeMap<(String, u32), BudgetUsage>,
}

layouts! { StoredFormat; struct UsageAtPeriodStart { first_day, totals } }

#[derive(Clone, Default, Debug)]
pub struct UsageHistory {
    /// Usage by account and user.
    pub consumed: BTreeMap<(String, u32), AccountUsage>,
    /// GPU-milliseconds by account and user, where not zero. Stored at the end of a snapshot.
    pub gpu_ms: BTreeMap<(String, u32), u64>,
    /// Stored at the end of a snapshot.
    pub periods: BTreeMap<BudgetPeriod, UsageAtPeriodStart>,
    /// For each kernel, its key in `by_age` and its last two runs.
    runs: BTreeMap<u64, (u64, [KernelTiming; 2])>,
    by_age: BTreeMap<u64, u64>,
}

impl UsageHistory {
    pub fn begin_period(&mut self, period: BudgetPeriod, first_day: u32) {
        let totals = self.consumed.iter().map(|(key, usage)| {
            let gpu_ms = self.gpu_ms.get(key).copied().unwrap_or(0);
            (key.clone(), BudgetUsage { charge_ms: usage.total_ms, gpu_ms })
        });
        self.periods.insert(period, UsageAtPeriodStart { first_day, totals: totals.collect() });
    }

    pub fn record_timing(&mut self, kernel: u64, run: KernelTiming) {
        let age = self.by_age.last_key_value().map_or(0, |(age, _)| age + 1);
        let old = self.runs.get(&kernel).copied();
        if let Some((age, _)) = old {
            self.by_age.remove(&age);
        }
        self.runs.insert(kernel, (age, [old.map_or(run, |(_, runs)| runs[1]), run]));
        self.by_age.insert(age, kernel);
        if self.runs.len() > TIMED_KERNELS_MAX
            && let Some((_, oldest)) = self.by_age.pop_first()
        {
            self.runs.remove(&oldest);
        }
    }

    /// Predicts a kernel's time in ns for this many cells per core, at the mean rate of its last two runs.
    pub fn predict_ns(&self, kernel: u64, cells: u64) -> Option<u64> {
        let [a, b] = self.runs.get(&kernel)?.1.map(|(of, ns)| mul_div(ns, cells, of));
        Some(a.midpoint(b))
    }

    pub fn projection(&self) -> String {
        let runs: Vec<_> = self.by_age.values().map(|kernel| (kernel, self.runs[kernel].1)).collect();
        let gpus = if self.gpu_ms.is_empty() { String::new() } else { format!("gpus {:?}\n", self.gpu_ms) };
        let periods: String = self.periods.iter().map(|it| format!("period {it:?}\n")).collect();
        format!("consumed {:?}\n{gpus}{periods}runs {runs:?}\n", self.consumed)
    }
}

// Kernels are stored oldest first, each with its two runs.
layout!(StoredFormat: UsageHistory, 8,
|history, w| {
    StoredFormat::put(&history.consumed, w);
    w.u32(history.runs.len() as u32);
    for kernel in history.by_age.values() {
        let [a, b] = history.runs[kernel].1;
        StoredFormat::put(&(*kernel, a, b), w);
    }
},
|r| {
    let mut history = UsageHistory { consumed: StoredFormat::get(r)?, ..UsageHistory::default() };
    for _ in 0..r.count(40)? {
        let (kernel, a, b) = StoredFormat::get(r)?;
        history.record_timing(kernel, a);
        history.record_timing(kernel, b);
    }
    Ok(history)
});
