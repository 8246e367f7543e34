//! Takes one sample of a group of attempts. This runs in a thread of its own, since /proc and GPU drivers may block.

use crate::table::AttemptKey;
use dc_host::devices::usage::GpuMeter;
use dc_host::process::usage::{ProcessTreeUsage, cgroup_memory_bytes, resident_and_proportional_bytes};
use dc_model::usage::{CurrentUsage, UsageTotals};
use dc_model::wire::HostGpu;
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Shared pages are not looked for while all processes but the largest hold less than this.
const NEGLIGIBLE_BYTES: u64 = 4 << 20;
/// Shared pages are counted again after this many times the CPU time that it took.
const RECOUNT_INTERVAL_PER_CPU_TIME: u32 = 50_000;
const RECOUNT_INTERVAL_MAX_PER_CPU_TIME: u32 = 1000;

#[derive(Debug)]
pub struct AttemptProcesses {
    pub key: AttemptKey,
    /// The starter's children that belong to the attempt.
    pub roots: Vec<Pid>,
    /// The usage of such children that were reaped before `roots` was listed.
    pub reaped: UsageTotals,
    /// The `memory.stat` of the attempt's control group.
    pub memory_stat: Option<PathBuf>,
}

#[derive(Debug)]
pub struct SampleRequest {
    pub script: Option<AttemptKey>,
    pub attempts: Vec<AttemptProcesses>,
    /// Each GPU, and whether other jobs share it.
    pub gpus: Vec<(HostGpu, bool)>,
    pub are_gpus_amd: bool,
    pub cores: u32,
    pub shared_pages: SharedPageEstimate,
}

#[derive(Debug)]
pub struct SampleResult {
    pub script: Option<AttemptKey>,
    pub attempts: Vec<(AttemptKey, UsageTotals)>,
    /// Memory, and the GPUs' load and memory.
    pub current: CurrentUsage,
    pub shared_pages: SharedPageEstimate,
    /// The CPU time that the sample took, without that of counting shared pages.
    pub cost: Duration,
}

/// How much of a group's resident memory remains if shared pages count once, as after a fork. Counting them is slow,
/// so it is repeated only when the memory has grown by a quarter, or at long intervals.
#[derive(Clone, Copy, Default, Debug)]
pub struct SharedPageEstimate {
    /// Resident and proportional bytes at the last count.
    counted: (u64, u64),
    highest_counted_bytes: u64,
    recount_at: Option<Instant>,
}

fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from).unwrap_or_default()
}

impl SharedPageEstimate {
    fn update(&mut self, pids: &[Pid], resident_bytes: u64, cores: u32) {
        let has_grown = resident_bytes > self.highest_counted_bytes + self.highest_counted_bytes / 4;
        if !has_grown
            && let Some(at) = self.recount_at
            && Instant::now() < at
        {
            return;
        }
        let before = thread_cpu_time();
        let counts = pids.iter().filter_map(|pid| resident_and_proportional_bytes(*pid));
        self.counted = counts.fold((0, 0), |sums, it| (sums.0 + it.0, sums.1 + it.1));
        self.highest_counted_bytes = self.highest_counted_bytes.max(resident_bytes);
        let factor = (RECOUNT_INTERVAL_PER_CPU_TIME / cores.max(1)).max(RECOUNT_INTERVAL_MAX_PER_CPU_TIME);
        self.recount_at = Instant::now().checked_add(thread_cpu_time().saturating_sub(before) * factor);
    }

    fn unshared_bytes(&self, resident_bytes: u64, largest_process_bytes: u64) -> u64 {
        let (resident, proportional) = self.counted;
        let scaled = (u128::from(resident_bytes) * u128::from(proportional)).checked_div(resident.into());
        let bytes = match scaled {
            Some(bytes) => bytes as u64,
            None => resident_bytes,
        };
        bytes.max(largest_process_bytes)
    }
}

pub fn take_sample(request: SampleRequest, gpu_meter: &GpuMeter) -> SampleResult {
    let SampleRequest { script, attempts, gpus, are_gpus_amd, cores, mut shared_pages } = request;
    let before = thread_cpu_time();
    let trees: Vec<_> = attempts
        .iter()
        .map(|it| {
            (ProcessTreeUsage::measure(&it.roots), it.memory_stat.as_deref().and_then(cgroup_memory_bytes))
        })
        .collect();
    let pids: Vec<Pid> = trees.iter().flat_map(|(tree, _)| &tree.pids).copied().collect();
    let of_gpu = |(gpu, is_shared): &(HostGpu, bool)| {
        let own_pids = if *is_shared { Some(&pids[..]) } else { None };
        gpu_meter.measure(gpu, are_gpus_amd, own_pids)
    };
    // A sum without one of the GPUs would show that one as idle.
    let measured: Option<Vec<_>> = gpus.iter().map(of_gpu).collect();
    let of_gpus = measured.into_iter().flatten().fold(CurrentUsage::default(), CurrentUsage::plus);
    let cost = thread_cpu_time().saturating_sub(before);

    let unconfined = || trees.iter().filter(|(_, of_cgroup)| of_cgroup.is_none()).map(|(tree, _)| tree);
    let resident_bytes: u64 = unconfined().map(|tree| tree.resident_bytes).sum();
    let largest_bytes = unconfined().map(|tree| tree.largest_process_bytes).max().unwrap_or(0);
    if resident_bytes - largest_bytes > NEGLIGIBLE_BYTES {
        shared_pages.update(&pids, resident_bytes, cores);
    }
    let confined_bytes: u64 = trees.iter().filter_map(|(_, of_cgroup)| *of_cgroup).sum();
    let mem_bytes = confined_bytes + shared_pages.unshared_bytes(resident_bytes, largest_bytes);
    let totals = attempts.iter().zip(&trees).map(|(attempt, (tree, of_cgroup))| {
        let rank_peak_bytes = of_cgroup
            .unwrap_or_else(|| shared_pages.unshared_bytes(tree.resident_bytes, tree.largest_process_bytes));
        (attempt.key, UsageTotals { rank_peak_bytes, ..tree.totals }.plus(attempt.reaped))
    });
    SampleResult {
        script,
        attempts: totals.collect(),
        current: CurrentUsage { mem_bytes, ..of_gpus },
        shared_pages,
        cost,
    }
}
