//! Adds up the usage that starters report with the ends of a run's attempts.

use dc_client::report::JobEfficiency;
use dc_model::Subtask;
use dc_model::usage::UsageTotals;
use dc_model::wire::AttemptUsage;

#[derive(Default, Debug)]
pub(crate) struct RunUsage {
    totals: UsageTotals,
    core_ns: u64,
    rank_ns: u64,
    /// The largest requests of a subtask.
    cores: u32,
    mem_bytes: u64,
}

impl RunUsage {
    pub(crate) fn on_attempt_ended(&mut self, subtask: &Subtask, ran_ns: u64, usage: AttemptUsage) {
        let AttemptUsage { cpu_us, peak_bytes, measured, .. } = usage;
        // The later subtasks of an MPI rank have no process of their own.
        if peak_bytes == 0 {
            return;
        }
        let of_rusage =
            UsageTotals { cpu_us, peak_bytes, rank_peak_bytes: peak_bytes, ..UsageTotals::default() };
        self.totals = self.totals.plus(measured.max(of_rusage));
        self.core_ns = self.core_ns.saturating_add(ran_ns.saturating_mul(subtask.cores.max(1).into()));
        self.rank_ns = self.rank_ns.saturating_add(ran_ns);
        (self.cores, self.mem_bytes) = (self.cores.max(subtask.cores), self.mem_bytes.max(subtask.mem_bytes));
    }

    #[must_use]
    pub(crate) fn efficiency(&self, gpus_of_rank: u32, elapsed_ms: u64, limit_ms: u64) -> JobEfficiency {
        let mut efficiency = JobEfficiency::from_totals(self.totals);
        (efficiency.core_ms, efficiency.requested_cores) = (self.core_ns / 1_000_000, self.cores.into());
        efficiency.gpu_ms = (self.rank_ns / 1_000_000).saturating_mul(gpus_of_rank.into());
        (efficiency.requested_bytes, efficiency.elapsed_ms, efficiency.limit_ms) =
            (self.mem_bytes, elapsed_ms, limit_ms);
        efficiency
    }
}
