//! Combines the measurements of one attempt: samples of its processes, and what Linux reports of each that is reaped.

use dc_host::process::syscalls::{WaitTarget, child_usage, reap};
use dc_host::process::usage::{cgroup_cache_bytes, cgroup_high_water_bytes, reap_and_count_io};
use dc_model::usage::UsageTotals;
use dc_model::wire::AttemptUsage;
use nix::sys::resource::{UsageWho, getrusage};
use nix::unistd::Pid;
use std::path::Path;

/// A rank that ends sooner is not measured beyond its rusage, which would slow a flood of them.
const MEASURED_RUN_NS_MIN: u64 = 20_000_000;

#[derive(Clone, Copy, Default, Debug)]
pub struct AttemptMeter {
    /// The highest values of all samples.
    sampled: UsageTotals,
    /// The usage of the starter's reaped children of this attempt, without the main process's CPU time.
    reaped: UsageTotals,
    /// What a persistent worker has used for earlier subtasks.
    before: UsageTotals,
    /// A process's rusage starts with the peak of the starter, so only a higher one says anything.
    inherited_peak_bytes: u64,
    /// The high-water mark of the control group at the first sample. Earlier attempts may have set it.
    first_high_water_bytes: Option<u64>,
    is_script: bool,
}

impl AttemptMeter {
    pub fn mark_as_script(&mut self) {
        self.is_script = true;
    }

    /// Whether an attempt with this run time gets all its figures.
    #[must_use]
    pub fn is_detailed(&self, ran_ns: u64) -> bool {
        self.is_script || ran_ns >= MEASURED_RUN_NS_MIN || self.sampled != self.before
    }

    pub fn is_script(&self) -> bool {
        self.is_script
    }

    pub fn on_measured(&mut self, totals: UsageTotals) {
        self.sampled = self.sampled.max(totals);
    }

    pub fn watch_cgroup(&mut self, memory_stat: &Path) {
        self.first_high_water_bytes =
            self.first_high_water_bytes.or_else(|| cgroup_high_water_bytes(memory_stat));
    }

    /// Adds a peak that lay between two samples. The group's high-water mark includes its file cache, so all that the
    /// attempt may have brought into the cache is taken off.
    pub fn add_cgroup_peak(&mut self, memory_stat: &Path) {
        let has_risen = |first| cgroup_high_water_bytes(memory_stat).filter(|bytes| *bytes > first);
        let Some(high_water_bytes) = self.first_high_water_bytes.and_then(has_risen) else { return };
        let Some(cache_bytes) = cgroup_cache_bytes(memory_stat) else { return };
        let UsageTotals { read_bytes, written_bytes, .. } = self.reaped.max(self.sampled);
        let bytes =
            high_water_bytes.saturating_sub(cache_bytes.max(read_bytes.saturating_add(written_bytes)));
        self.on_measured(UsageTotals { rank_peak_bytes: bytes, ..UsageTotals::default() });
    }

    pub fn add(&mut self, totals: UsageTotals) {
        self.reaped = self.reaped.plus(totals);
    }

    #[must_use]
    pub fn reaped(&self) -> UsageTotals {
        self.reaped
    }

    pub fn reap_main_process(&mut self, pid: Pid, ran_ns: u64, has_succeeded: bool) {
        if self.sampled.rank_peak_bytes > 0 {
            self.inherited_peak_bytes = match getrusage(UsageWho::RUSAGE_SELF) {
                Ok(usage) => usage.max_rss().unsigned_abs() << 10,
                Err(_) => 0,
            };
        }
        // Whether a failed attempt is restarted depends on its writes.
        if self.is_detailed(ran_ns) || !has_succeeded {
            self.add(reap_and_count_io(pid));
        } else {
            let _ = reap(WaitTarget::Pid(pid));
        }
    }

    /// Reaps an orphan or an MPI-spawned process, and returns its usage for [`Self::add`].
    #[must_use]
    pub fn reap_other_process(pid: Pid) -> UsageTotals {
        let AttemptUsage { cpu_us, peak_bytes, .. } = child_usage(pid);
        UsageTotals { cpu_us, rank_peak_bytes: peak_bytes, ..reap_and_count_io(pid) }
    }

    /// The meter of the next subtask of a persistent worker, whose process has used `cpu_us` so far.
    #[must_use]
    pub fn for_next_subtask(&self, cpu_us: u64) -> Self {
        let UsageTotals { cpu_us, read_bytes, written_bytes, .. } =
            self.process_totals(AttemptUsage { cpu_us, ..AttemptUsage::default() });
        let before = UsageTotals { cpu_us, read_bytes, written_bytes, ..UsageTotals::default() };
        Self { sampled: before, before, first_high_water_bytes: None, ..*self }
    }

    fn process_totals(&self, main: AttemptUsage) -> UsageTotals {
        let main =
            UsageTotals { cpu_us: main.cpu_us, rank_peak_bytes: main.peak_bytes, ..UsageTotals::default() };
        let mut reaped = main.plus(self.reaped);
        if reaped.rank_peak_bytes <= self.inherited_peak_bytes {
            reaped.rank_peak_bytes = 0;
        }
        reaped.max(self.sampled)
    }

    /// The attempt's usage. `main` is the rusage of its main process, once that has ended.
    #[must_use]
    pub fn totals(&self, main: AttemptUsage) -> UsageTotals {
        let totals = self.process_totals(main).since(self.before);
        UsageTotals { peak_bytes: totals.peak_bytes.max(totals.rank_peak_bytes), ..totals }
    }
}
