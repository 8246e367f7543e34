//! Compares what a job has used with what it asked for, and says what to ask for next time.

use dc_model::JobEndState;
use dc_model::cluster::MemoryRequest;
use dc_model::cluster::query::history::JobHistory;
use dc_model::format::{
    count_with_noun, format_file_size, format_memory, format_padded_clock, format_precise_duration, percent,
};
use dc_model::syntax::size::format_size;
use dc_model::usage::UsageTotals;
use serde::{Deserialize, Serialize};

/// The advised memory is the peak and this many percent.
const MEMORY_MARGIN_PERCENT: u64 = 25;
const ADVISED_BYTES_MIN: u64 = 64 << 20;
/// Without a request, memory is advised only for a peak above this.
const UNREQUESTED_BYTES_MIN: u64 = 1 << 30;
const ADVISED_MINUTES_MIN: u64 = 5;
/// A shorter job says little about the load of its cores and GPUs.
const LOAD_MS_MIN: u64 = 2000;
/// Less I/O than this is not mentioned.
const SHOWN_IO_BYTES_MIN: u64 = 1 << 20;

/// What an amount of requested memory is for.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemoryScope {
    #[default]
    Rank,
    Node,
}

/// A job's usage beside its request. A request of 0 was not made, or is not known.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct JobEfficiency {
    pub cpu_ms: u64,
    /// The time for which cores were held, summed over them.
    pub core_ms: u64,
    /// The cores of a script, or of each rank of another job.
    pub requested_cores: u64,
    /// The most memory on one node, and that of the largest rank.
    pub peak_bytes: u64,
    pub rank_peak_bytes: u64,
    pub requested_bytes: u64,
    pub memory_scope: MemoryScope,
    pub read_bytes: u64,
    pub written_bytes: u64,
    /// The time for which GPUs were held and computed, summed over them.
    pub gpu_ms: u64,
    pub gpu_busy_ms: u64,
    /// 0 also if the GPUs could not be measured.
    pub gpu_peak_bytes: u64,
    pub elapsed_ms: u64,
    pub limit_ms: u64,
    /// Whether the job was resumed, and the figures lack some of its earlier runs.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_earlier_runs: bool,
    /// The option that requested memory for each CPU or GPU, and its amount.
    #[serde(skip)]
    memory_per_unit: Option<(&'static str, u64)>,
    /// A script needs a core on each of its nodes.
    #[serde(skip)]
    cores_min: u64,
    /// The tasks of a script, and the CPUs of each.
    #[serde(skip)]
    tasks: u64,
    #[serde(skip)]
    cpus_per_task: u64,
}

/// A percentage of something that was held or requested, which may not be known.
fn format_share(used: u64, whole: u64) -> String {
    match percent(used, whole) {
        Some(percent) => format!("{percent} %"),
        None => "an unknown share".to_owned(),
    }
}

/// Rounds up to two digits in MiB or GiB.
fn round_memory(bytes: u64) -> u64 {
    let unit = if bytes > 4 << 30 { 1 << 30 } else { 1 << 20 };
    let count = bytes.div_ceil(unit).max(1);
    count.next_multiple_of(10u64.pow(count.ilog10().saturating_sub(1))).saturating_mul(unit)
}

impl JobEfficiency {
    /// The figures of a job that has used `totals`. Its request is left to the caller.
    #[must_use]
    pub fn from_totals(totals: UsageTotals) -> Self {
        let UsageTotals { peak_bytes, rank_peak_bytes, read_bytes, written_bytes, gpu_peak_bytes, .. } =
            totals;
        let (cpu_ms, gpu_busy_ms) = (totals.cpu_us / 1000, totals.gpu_us / 1000);
        Self {
            cpu_ms,
            gpu_busy_ms,
            peak_bytes,
            rank_peak_bytes,
            read_bytes,
            written_bytes,
            gpu_peak_bytes,
            ..Self::default()
        }
    }

    #[must_use]
    pub fn from_history(history: &JobHistory) -> Self {
        let JobHistory { entry, request, .. } = history;
        let shape = request.as_ref().and_then(|it| it.shape.as_deref());
        let is_script = entry.kernel == "(script)";
        let is_whole_array = is_script && entry.tasks.is_empty() && entry.subtasks > 1;
        let requested_bytes = match shape.map(|it| it.memory) {
            Some(MemoryRequest::PerNode(bytes)) if is_whole_array => bytes,
            _ if is_whole_array || !is_script => entry.asked_bytes,
            _ if entry.batch_bytes > 0 && entry.nodes <= 1 => entry.batch_bytes,
            // Without a request, `mem_bytes` is the share that goes with the cores, and no limit.
            Some(MemoryRequest::Default) if entry.batch_bytes == 0 => 0,
            None if entry.batch_bytes == 0 => entry.asked_bytes,
            _ => entry.mem_bytes / entry.nodes.max(1),
        };
        Self {
            core_ms: entry.core_ms,
            requested_cores: if is_script && !is_whole_array { entry.cores } else { 0 },
            cores_min: if is_script { entry.nodes } else { 1 },
            tasks: shape
                .map_or(0, |shape| u64::from(shape.tasks).max(u64::from(shape.tasks_per_node) * entry.nodes)),
            cpus_per_task: shape.map_or(0, |shape| shape.cpus_per_task.into()),
            requested_bytes,
            memory_scope: if is_script { MemoryScope::Node } else { MemoryScope::Rank },
            gpu_ms: entry.gpu_ms,
            lacks_earlier_runs: matches!(request, Some(request) if !request.resume_state.is_empty()),
            elapsed_ms: entry.elapsed_ms,
            limit_ms: if is_whole_array { 0 } else { entry.limit_ms },
            memory_per_unit: shape
                .filter(|it| !matches!(it.memory, MemoryRequest::PerNode(_)))
                .and_then(|it| Some((it.memory.option(), it.memory.bytes()?))),
            ..Self::from_totals(history.usage.totals)
        }
    }

    /// Adds the runs from which this one was resumed. A time limit is that of one run, and so no longer compares.
    pub fn add_earlier_runs(&mut self, earlier: &Self) {
        self.cpu_ms = self.cpu_ms.saturating_add(earlier.cpu_ms);
        self.core_ms = self.core_ms.saturating_add(earlier.core_ms);
        self.read_bytes = self.read_bytes.saturating_add(earlier.read_bytes);
        self.written_bytes = self.written_bytes.saturating_add(earlier.written_bytes);
        self.gpu_ms = self.gpu_ms.saturating_add(earlier.gpu_ms);
        self.gpu_busy_ms = self.gpu_busy_ms.saturating_add(earlier.gpu_busy_ms);
        self.elapsed_ms = self.elapsed_ms.saturating_add(earlier.elapsed_ms);
        self.peak_bytes = self.peak_bytes.max(earlier.peak_bytes);
        self.rank_peak_bytes = self.rank_peak_bytes.max(earlier.rank_peak_bytes);
        self.gpu_peak_bytes = self.gpu_peak_bytes.max(earlier.gpu_peak_bytes);
        self.requested_cores = self.requested_cores.max(earlier.requested_cores);
        self.requested_bytes = self.requested_bytes.max(earlier.requested_bytes);
        self.limit_ms = 0;
        self.lacks_earlier_runs = earlier.lacks_earlier_runs;
    }

    /// The peak that the requested memory must cover.
    #[must_use]
    pub fn compared_peak_bytes(&self) -> u64 {
        if self.memory_scope == MemoryScope::Node { self.peak_bytes } else { self.rank_peak_bytes }
    }

    /// Describes the usage beside the request, one resource a line. Empty if nothing was measured.
    #[must_use]
    pub fn usage_lines(&self) -> Vec<String> {
        if self.peak_bytes == 0 {
            return Vec::new();
        }
        let duration = |ms: u64| format_precise_duration(ms.saturating_mul(1_000_000));
        let cores = match self.requested_cores {
            cores @ 1.. if self.memory_scope == MemoryScope::Node => count_with_noun(cores, "core", "cores"),
            _ => "its cores".to_owned(),
        };
        let mut lines = vec![format!(
            "CPU: {}, {} of {cores}",
            duration(self.cpu_ms),
            format_share(self.cpu_ms, self.core_ms)
        )];
        let mut memory = format!("memory: {} on a node", format_memory(self.peak_bytes));
        if self.memory_scope == MemoryScope::Rank {
            memory += &format!(", {} in a subtask", format_memory(self.rank_peak_bytes));
        }
        if self.requested_bytes > 0 {
            let share = format_share(self.compared_peak_bytes(), self.requested_bytes);
            memory += &format!(", {share} of {}", format_memory(self.requested_bytes));
        }
        lines.push(memory);
        if self.gpu_peak_bytes > 0 {
            let share = format_share(self.gpu_busy_ms, self.gpu_ms);
            let memory = format_memory(self.gpu_peak_bytes);
            lines.push(format!("GPUs: busy {share} of the time, {memory} of their memory on a node"));
        }
        if self.read_bytes.max(self.written_bytes) >= SHOWN_IO_BYTES_MIN {
            let [read, written] = [self.read_bytes, self.written_bytes].map(format_file_size);
            lines.push(format!("I/O: {read} read, {written} written"));
        }
        if self.limit_ms > 0 {
            let share = format_share(self.elapsed_ms, self.limit_ms);
            let limit = format_padded_clock(self.limit_ms);
            lines.push(format!("time: {}, {share} of {limit}", format_padded_clock(self.elapsed_ms)));
        }
        if self.lacks_earlier_runs {
            lines.push("the usage of earlier runs is unknown".to_owned());
        }
        lines
    }

    /// What to ask for next time instead, such as `--mem=500M`. A job that has failed for another reason than its
    /// request gets no advice, since it may have used only a part of what it needs. The same holds for a success
    /// whose earlier runs are unknown.
    #[must_use]
    pub fn advice(&self, state: JobEndState) -> Vec<String> {
        match state {
            JobEndState::OutOfMemory => {
                vec![
                    self.memory_option(
                        self.requested_bytes.max(self.compared_peak_bytes()).saturating_mul(2),
                    ),
                ]
            }
            JobEndState::Timeout if self.limit_ms > 0 => vec![time_option(self.limit_ms.saturating_mul(2))],
            JobEndState::Completed if self.peak_bytes > 0 && !self.lacks_earlier_runs => {
                let (cores, gpus) = (self.core_advice(), self.gpu_advice());
                let memory = match self.requested_bytes > 0 && (cores.is_some() || gpus.is_some()) {
                    true => Some(self.memory_advice_for_smaller_job()),
                    false => self.memory_advice(),
                };
                [memory, cores, gpus, self.time_advice()].into_iter().flatten().collect()
            }
            _ => Vec::new(),
        }
    }

    fn memory_option(&self, bytes: u64) -> String {
        let bytes = bytes.max(ADVISED_BYTES_MIN);
        let (option, bytes) = match self.memory_per_unit.filter(|_| self.requested_bytes > 0) {
            Some((option, each)) => {
                (option, (bytes as f64 * each as f64 / self.requested_bytes as f64) as u64)
            }
            None => ("--mem", bytes),
        };
        format!("{option}={}", format_size(round_memory(bytes)))
    }

    fn needed_bytes(&self) -> u64 {
        let peak = self.compared_peak_bytes();
        peak.saturating_add(peak / 100 * MEMORY_MARGIN_PERCENT).max(ADVISED_BYTES_MIN)
    }

    /// Memory that goes with cores or GPUs, also by a queue's default, would shrink with them.
    fn memory_advice_for_smaller_job(&self) -> String {
        let replaced = self.memory_per_unit.map(|(option, _)| format!(" instead of {option}"));
        format!("--mem={}{}", format_size(round_memory(self.needed_bytes())), replaced.unwrap_or_default())
    }

    fn memory_advice(&self) -> Option<String> {
        let peak = self.compared_peak_bytes();
        let needed = self.needed_bytes();
        let is_worth = match self.requested_bytes {
            0 => peak >= UNREQUESTED_BYTES_MIN,
            asked => needed <= asked / 3 * 2 || peak >= asked / 10 * 9,
        };
        if is_worth { Some(self.memory_option(needed)) } else { None }
    }

    fn core_advice(&self) -> Option<String> {
        let busy_cores = self.requested_cores as f64 * self.cpu_ms as f64 / self.core_ms.max(1) as f64;
        let needed = ((busy_cores * 0.95).ceil() as u64).max(self.cores_min).max(1);
        if self.elapsed_ms < LOAD_MS_MIN || needed * 2 > self.requested_cores {
            return None;
        }
        let tasks = self.tasks.max(self.cores_min).max(1);
        if tasks == 1 || self.cpus_per_task > 1 {
            return Some(format!("--cpus-per-task={}", needed.div_ceil(tasks)));
        }
        Some(format!("--ntasks={needed}"))
    }

    fn gpu_advice(&self) -> Option<String> {
        let is_idle = self.gpu_peak_bytes > 0 && self.gpu_busy_ms == 0 && self.elapsed_ms >= LOAD_MS_MIN;
        if is_idle { Some("no GPU (it was idle in every sample)".to_owned()) } else { None }
    }

    fn time_advice(&self) -> Option<String> {
        let needed_ms = (self.elapsed_ms + self.elapsed_ms / 2).max(ADVISED_MINUTES_MIN * 60_000);
        let is_close = self.limit_ms > 0 && self.elapsed_ms >= self.limit_ms / 10 * 9;
        let is_far = needed_ms <= self.limit_ms / 2;
        if is_far || is_close { Some(time_option(needed_ms)) } else { None }
    }
}

/// Rounds up to minutes, and above an hour to quarters of one.
fn time_option(ms: u64) -> String {
    let minutes = ms.div_ceil(60_000);
    let minutes = if minutes > 60 { minutes.next_multiple_of(15) } else { minutes };
    format!("--time={}", format_padded_clock(minutes.saturating_mul(60_000)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use JobEndState::{Completed, Failed, OutOfMemory, Timeout};

    /// A script that asked for 8 cores, 16 GiB and 12 hours, and ran for an hour.
    fn script(busy_cores: u64, peak_mib: u64) -> JobEfficiency {
        JobEfficiency {
            cpu_ms: busy_cores * 3_600_000,
            core_ms: 8 * 3_600_000,
            requested_cores: 8,
            peak_bytes: peak_mib << 20,
            requested_bytes: 16 << 30,
            memory_scope: MemoryScope::Node,
            elapsed_ms: 3_600_000,
            limit_ms: 12 * 3_600_000,
            ..JobEfficiency::default()
        }
    }

    #[test]
    fn advice_follows_usage_and_end() {
        let fitting = |job| JobEfficiency { limit_ms: 2 * 3_600_000, ..job };
        let per_cpu = JobEfficiency { memory_per_unit: Some(("--mem-per-cpu", 2 << 30)), ..script(8, 4000) };
        let idle_gpu = JobEfficiency { gpu_peak_bytes: 1, ..script(8, 12_000) };
        for (job, state, expected) in [
            (script(1, 313), Completed, "--mem=400M, --cpus-per-task=1, --time=01:30:00"),
            (fitting(script(7, 12_000)), Completed, ""),
            (fitting(script(8, 16_000)), Completed, "--mem=20G"),
            (
                fitting(JobEfficiency { cpu_ms: 1, cores_min: 2, ..per_cpu }),
                Completed,
                "--mem=5G instead of --mem-per-cpu, --ntasks=2",
            ),
            (fitting(per_cpu), Completed, "--mem-per-cpu=630M"),
            (fitting(idle_gpu), Completed, "--mem=15G, no GPU (it was idle in every sample)"),
            (script(1, 313), Failed, ""),
            (script(1, 313), OutOfMemory, "--mem=32G"),
            (script(1, 313), Timeout, "--time=1-00:00:00"),
        ] {
            assert_eq!(job.advice(state).join(", "), expected);
        }
    }

    #[test]
    fn usage_is_shown_beside_the_request() {
        let lines = JobEfficiency { written_bytes: 3 << 30, ..script(2, 4096) }.usage_lines();
        assert!(lines[0].ends_with("25 % of 8 cores"), "{lines:?}");
        let rest = [
            "memory: 4 GiB on a node, 25 % of 16 GiB",
            "I/O: 0 B read, 3.0 GiB written",
            "time: 01:00:00, 8 % of 12:00:00",
        ];
        assert_eq!(lines[1..], rest);
    }

    #[test]
    fn advice_after_a_resume_counts_all_runs_or_is_withheld() {
        let mut resumed = JobEfficiency { lacks_earlier_runs: true, ..script(7, 313) };
        assert!(resumed.advice(Completed).is_empty());
        resumed.add_earlier_runs(&script(7, 16_000));
        assert_eq!(resumed.advice(Completed), ["--mem=20G"]);
    }

    #[test]
    fn use_beyond_the_request_is_shown() {
        let lines = script(16, 32_768).usage_lines();
        assert!(lines[0].ends_with("200 % of 8 cores") && lines[1].ends_with("200 % of 16 GiB"), "{lines:?}");
    }

    #[test]
    fn a_load_without_core_time_is_unknown() {
        let lines = JobEfficiency { core_ms: 0, ..script(0, 1) }.usage_lines();
        assert!(lines[0].ends_with(", an unknown share of 8 cores"), "{lines:?}");
    }
}
