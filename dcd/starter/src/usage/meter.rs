//! Combines the measurements of one attempt: samples of its processes, and what Linux reports of each that is reaped.

use dc_host::process::syscalls::{WaitTarget, child_usage, reap};
use dc_host::process::usage::reap_and_count_io;
use dc_model::usage::UsageTotals;
use dc_model::wire::AttemptUsage;
use nix::sys::resource::{UsageWho, getrusage};
use nix::unistd::Pid;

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

    pub fn on_measured(&mut self, totals: UsageTotals) {
        self.sampled = self.sampled.max(totals);
    }

    pub fn add(&mut self, totals: UsageTotals) {
        self.reaped = self.reaped.plus(totals);
    }

    #[must_use]
    pub fn reaped(&self) -> UsageTotals {
        self.reaped
    }

    pub fn reap_main_process(&mut self, pid: Pid, ran_ns: u64) {
        if self.sampled.rank_peak_bytes > 0 {
            self.inherited_peak_bytes =
                getrusage(UsageWho::RUSAGE_SELF).map_or(0, |it| it.max_rss().unsigned_abs() << 10);
        }
        if self.is_detailed(ran_ns) {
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
        Self { sampled: before, before, ..*self }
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
