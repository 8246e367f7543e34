//! Samples the usage of running attempts (docs/design/usage.md). A script or array task is sampled by itself; the
//! ranks of any other job are sampled together.

use crate::attempt::processes::ProcessFinder;
use crate::control::socket::ControlSocket;
use crate::helper_events::{HelperEvent, HelperMailbox};
use crate::job::StarterJob;
use crate::sample::{AttemptProcesses, SampleRequest, SampleResult, SharedPageEstimate, take_sample};
use crate::table::{AttemptEntry, AttemptKey, AttemptTable};
use dc_host::devices::usage::GpuMeter;
use dc_host::process::activity::ProcessActivity;
use dc_host::process::usage::ProcessTreeUsage;
use dc_model::node::gres::GPU_KIND;
use dc_model::usage::{CurrentUsage, Usage, UsageSample, UsageTotals};
use dc_model::wire::{FromStarter, StarterHost};
use nix::time::{ClockId, clock_gettime};
use std::collections::{BTreeMap, HashMap};
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

/// Intervals between samples are this times a power of two.
const INTERVAL_MIN: Duration = Duration::from_millis(250);
/// Once a job is old enough, its interval is within these bounds, by the cost of a sample.
const STEADY_INTERVALS: [Duration; 2] = [Duration::from_secs(8), Duration::from_secs(32)];
/// Within those bounds, samples take at most one part in this many of each core of the job.
const CORE_TIME_PER_SAMPLE_TIME: u32 = 50_000;
/// Whatever the bounds, they take at most one part in this many of one core.
const INTERVAL_PER_SAMPLE_TIME_MIN: u32 = 400;

/// The time until the next sample: short for a young job, whose peak would be missed otherwise.
fn sample_interval(age: Duration, cost: Duration, cores: u32) -> Duration {
    let [shortest, longest] = STEADY_INTERVALS;
    let steady = (cost.saturating_mul(CORE_TIME_PER_SAMPLE_TIME) / cores.max(1)).clamp(shortest, longest);
    let wanted = (age / 3).min(steady).max(cost.saturating_mul(INTERVAL_PER_SAMPLE_TIME_MIN));
    INTERVAL_MIN
        * (wanted.as_millis().div_ceil(INTERVAL_MIN.as_millis()).min(1 << 12) as u32).next_power_of_two()
}

/// The first multiple of `interval` on the host's clock that is at least half of it away. So all starters of a node
/// sample together: they disturb ranks once, and the memory of a script and its steps can be added.
fn next_sample_time(now: Instant, interval: Duration) -> Instant {
    let clock = clock_gettime(ClockId::CLOCK_MONOTONIC).map(Duration::from).unwrap_or_default();
    let earliest_ms = (clock + interval / 2).as_millis();
    now + Duration::from_millis(earliest_ms.next_multiple_of(interval.as_millis()) as u64)
        .saturating_sub(clock)
}

/// Attempts that are sampled together.
#[derive(Debug)]
struct SampledGroup {
    started_at: Instant,
    sampled_at: Instant,
    /// `None` while a sample is taken, or nothing runs.
    due: Option<Instant>,
    is_sampling: bool,
    /// The totals and the current usage of the last sample.
    totals: UsageTotals,
    current: CurrentUsage,
    /// The sum of what the reports of ended attempts have stated.
    ended: UsageTotals,
    shared_pages: SharedPageEstimate,
}

#[derive(Default, Debug)]
pub struct UsageSampler {
    /// By the attempt of a script or task; `None` stands for all ranks of another job.
    groups: HashMap<Option<AttemptKey>, SampledGroup>,
    /// No group is due before this.
    next_due: Option<Instant>,
    thread: Option<Sender<SampleRequest>>,
}

impl UsageSampler {
    pub(crate) fn on_attempt_started(&mut self, script: Option<AttemptKey>) {
        if let Some(group) = self.groups.get(&script)
            && (group.due.is_some() || group.is_sampling)
        {
            return;
        }
        let now = Instant::now();
        let group = self.groups.entry(script).or_insert_with(|| SampledGroup {
            started_at: now,
            sampled_at: now,
            due: None,
            is_sampling: false,
            totals: UsageTotals::default(),
            current: CurrentUsage::default(),
            ended: UsageTotals::default(),
            shared_pages: SharedPageEstimate::default(),
        });
        group.started_at = now;
        group.sampled_at = now;
        self.schedule(script, next_sample_time(now, INTERVAL_MIN));
    }

    fn schedule(&mut self, script: Option<AttemptKey>, due: Instant) {
        self.groups.entry(script).and_modify(|group| group.due = Some(due));
        self.next_due = Some(self.next_due.unwrap_or(due).min(due));
    }

    /// Adds to an ended attempt's meter what only its group knows: the node's peak, and the GPUs' usage.
    pub(crate) fn on_attempt_ended(&mut self, script: Option<AttemptKey>, entry: &mut AttemptEntry) {
        let Some(group) = self.groups.get_mut(&script) else { return };
        let UsageTotals { peak_bytes, gpu_peak_bytes, gpu_us, .. } = group.totals.since(group.ended);
        entry.meter.add(UsageTotals { peak_bytes, gpu_peak_bytes, gpu_us, ..UsageTotals::default() });
        group.ended = group.ended.plus(entry.usage_totals());
        if script.is_some() {
            self.groups.remove(&script);
        }
    }

    /// Covers the time since the last sample of a job's ranks, once all have ended.
    pub(crate) fn final_sample(&mut self) -> Option<UsageSample> {
        let group =
            self.groups.get_mut(&None).filter(|group| group.current.mem_bytes > 0 && !group.is_sampling)?;
        let interval = Some(group.sampled_at.elapsed()).filter(|elapsed| *elapsed >= INTERVAL_MIN)?;
        let totals = group.totals.max(group.ended);
        let interval_ms = interval.as_millis() as u64;
        let CurrentUsage { mem_bytes, gpu_bytes, .. } = std::mem::take(&mut group.current);
        let rates = CurrentUsage::from_growth(totals.since(group.totals), interval_ms);
        group.totals = totals;
        group.sampled_at += interval;
        let usage = Usage { totals, current: CurrentUsage { mem_bytes, gpu_bytes, ..rates } };
        Some(UsageSample { script: None, interval_ms, usage })
    }

    #[must_use]
    pub(crate) fn time_until_due(&self, now: Instant) -> Option<Duration> {
        self.next_due.map(|due| due.saturating_duration_since(now))
    }

    fn take_due_groups(&mut self, now: Instant) -> Vec<Option<AttemptKey>> {
        if !matches!(self.next_due, Some(due) if due <= now) {
            return Vec::new();
        }
        let due = self
            .groups
            .iter_mut()
            .filter_map(|(script, group)| group.due.take_if(|due| *due <= now).map(|_| *script));
        let due = due.collect();
        self.next_due = self.groups.values().filter_map(|group| group.due).min();
        due
    }

    /// Has a sample taken of each group whose time has come.
    pub(crate) fn request_due_samples(
        &mut self,
        now: Instant,
        finder: &mut ProcessFinder<'_>,
        job: &StarterJob,
        table: &AttemptTable,
    ) {
        for script in self.take_due_groups(now) {
            let mut entries = Vec::new();
            let mut attempts = Vec::new();
            for (key, entry) in running_members(table, script) {
                let roots = finder.processes(table, key);
                let reaped = entry.reaped_usage(&roots);
                attempts.push(AttemptProcesses { key, roots, reaped, memory_stat: entry.memory_stat_file() });
                entries.push(entry);
            }
            let request = SampleRequest {
                script,
                attempts,
                gpus: gpus_of(entries.iter().copied(), &job.hello.host),
                are_gpus_amd: job.hello.host.are_gpus_amd,
                cores: entries.iter().map(|entry| entry.launch.cores).sum(),
                shared_pages: SharedPageEstimate::default(),
            };
            self.request_sample(request, &job.helper_events);
        }
    }

    /// If no thread can be started, the attempts' ends are all that is measured.
    fn request_sample(&mut self, mut request: SampleRequest, events: &HelperMailbox) {
        if self.thread.is_none() {
            let (send, requests) = channel();
            let events = events.clone();
            let thread = std::thread::Builder::new().name("sampler".to_owned()).spawn(move || {
                let gpus = GpuMeter::default();
                for request in requests {
                    events.push(HelperEvent::Sampled(take_sample(request, &gpus)));
                }
            });
            self.thread = if thread.is_ok() { Some(send) } else { None };
        }
        let Some(group) = self.groups.get_mut(&request.script) else { return };
        request.shared_pages = group.shared_pages;
        group.is_sampling = match self.thread.as_ref() {
            Some(thread) => thread.send(request).is_ok(),
            None => false,
        };
    }

    /// Updates the attempts' meters, and returns the sample for the scheduler.
    pub(crate) fn on_sampled(
        &mut self,
        result: SampleResult,
        table: &mut AttemptTable,
    ) -> Option<UsageSample> {
        let SampleResult { script, attempts, current, shared_pages, cost } = result;
        let group = self.groups.get_mut(&script)?;
        let now = Instant::now();
        for (key, totals) in attempts {
            let Some(entry) = table.get_mut(key) else { continue };
            entry.meter.on_measured(totals);
            entry.memory_stat_file().iter().for_each(|file| entry.meter.watch_cgroup(file));
        }
        let interval_ms = now.saturating_duration_since(group.sampled_at).as_millis() as u64;
        let members = || running_members(table, script).map(|(_, entry)| entry);
        let counters = members().map(AttemptEntry::usage_totals).fold(group.ended, UsageTotals::plus);
        let totals = group.totals.max(UsageTotals {
            gpu_us: group.totals.gpu_us + current.gpus_milli * interval_ms,
            peak_bytes: current.mem_bytes,
            gpu_peak_bytes: current.gpu_bytes,
            ..counters
        });
        let rates = CurrentUsage::from_growth(totals.since(group.totals), interval_ms);
        let current = CurrentUsage { mem_bytes: current.mem_bytes, gpu_bytes: current.gpu_bytes, ..rates };
        group.totals = totals;
        group.sampled_at = now;
        group.shared_pages = shared_pages;
        group.is_sampling = false;
        group.current = current;
        let cores = members().map(|entry| entry.launch.cores).sum();
        // After the last attempt, one more sample reports that nothing runs.
        if members().next().is_some() || current != CurrentUsage::default() {
            let interval = sample_interval(now.saturating_duration_since(group.started_at), cost, cores);
            self.schedule(script, next_sample_time(now, interval));
        }
        let script =
            script.and_then(|key| table.get(key)).map(|entry| (entry.launch.subtask, entry.launch.attempt));
        Some(UsageSample { script, interval_ms, usage: Usage { totals, current } })
    }
}

fn running_members(
    table: &AttemptTable,
    script: Option<AttemptKey>,
) -> impl Iterator<Item = (AttemptKey, &AttemptEntry)> {
    let keys = match script {
        Some(key) => vec![key],
        None => table.keys(),
    };
    keys.into_iter()
        .filter_map(|key| Some((key, table.get(key)?)))
        .filter(|(_, entry)| entry.is_start_reported)
}

/// The GPUs of these attempts, each with whether they have only shards of it.
fn gpus_of<'a>(
    entries: impl Iterator<Item = &'a AttemptEntry>,
    host: &StarterHost,
) -> Vec<(dc_model::wire::HostGpu, bool)> {
    let devices = entries.flat_map(|entry| &entry.launch.resources.devices);
    let shared: BTreeMap<u32, bool> =
        devices.filter_map(|device| Some((device.gpu_index()?, device.kind != GPU_KIND))).collect();
    shared
        .into_iter()
        .filter_map(|(index, shared)| Some((host.gpus.get(index as usize)?.clone(), shared)))
        .collect()
}

/// Sends a sample to dcd. It is dropped while dcd does not read, so that none pile up.
pub(crate) fn report_sample(sample: UsageSample, job: &StarterJob, control: &mut ControlSocket) {
    if job.hello.host.reports_usage && !control.is_backed_up() {
        control.send(&FromStarter::Usage(sample));
    }
}

/// Records the usage of an attempt whose processes are about to be signalled. A shell that dies does not wait for its
/// children, and killed leftovers may be reaped after the attempt's end.
pub(crate) fn measure_before_signal(
    finder: &mut ProcessFinder<'_>,
    table: &mut AttemptTable,
    key: AttemptKey,
) {
    let roots = finder.processes(table, key);
    let usage = ProcessActivity::measure(&roots).usage();
    let io = ProcessTreeUsage::measure(&roots).totals;
    if let Some(entry) = table.get_mut(key) {
        let totals = UsageTotals { cpu_us: usage.cpu_us, rank_peak_bytes: usage.peak_bytes, ..io };
        entry.meter.on_measured(totals.plus(entry.reaped_usage(&roots)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_grows_with_age_and_cost() {
        let interval_ms = |age_s, cost_us, cores| {
            sample_interval(Duration::from_secs(age_s), Duration::from_micros(cost_us), cores).as_millis()
        };
        assert_eq!(
            [0, 1, 3, 10, 60, 9999].map(|age| interval_ms(age, 100, 1)),
            [250, 500, 1000, 4000, 8000, 8000]
        );
        assert_eq!([300, 5000, 1_000_000].map(|cost| interval_ms(9999, cost, 1)), [16_000, 32_000, 512_000]);
        assert_eq!(interval_ms(9999, 5000, 64), 8000);
    }
}
