//! Adds up the samples from nodes: for each job, array task, step and node (docs/design/usage.md). Only the leader has
//! this state. What must outlast it goes into [`JobHistories`].

use crate::history::{JobHistories, with_array, with_tasks};
use crate::record::HistoryRecord;
use dc_model::{Attempt, JobId, NodeId};

use dc_model::cluster::RunId;
use dc_model::usage::{CurrentUsage, Usage, UsageSample, UsageSeries, UsageTotals};
use std::collections::{BTreeMap, BTreeSet};

/// A running job's series is journalled when its length has doubled, within these bounds; or after
/// [`SAVED_INTERVALS`] of its intervals if that is later.
const SAVE_INTERVALS_MS: [u64; 2] = [10_000, 60_000];
const SAVED_INTERVALS: u64 = 4;
/// How far back a later sample may change a series, unless sampling is unusually expensive.
const SAMPLE_REACH_MS: u64 = 48_000;
/// Samples of one node that are this close count as simultaneous.
const SIMULTANEOUS_MS: u64 = 1000;
const NODE_STEP_MS_MAX: u64 = 64_000;

/// A job or task whose usage is measured, and the script or task that it is a step of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MeasuredJob {
    pub of: RunId,
    pub parent: Option<RunId>,
}

impl MeasuredJob {
    /// Everything whose usage includes this job's.
    fn with_ancestors(self) -> impl Iterator<Item = RunId> {
        with_array(self.of).chain(self.parent.into_iter().flat_map(with_array))
    }

    fn source_on(self, node: NodeId) -> SourceKey {
        SourceKey { outer: self.parent.unwrap_or(self.of), node, step: self.parent.map(|_| self.of.job) }
    }
}

/// Sorts a script next to its steps on the same node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct SourceKey {
    outer: RunId,
    node: NodeId,
    step: Option<JobId>,
}

/// The latest sample of a job on one node.
#[derive(Clone, Copy, Default, Debug)]
struct SampleSource {
    /// The starter and attempt whose counters these are.
    origin: (u64, Option<Attempt>),
    usage: Usage,
    sampled_ms: u64,
}

impl SampleSource {
    fn is_running(&self) -> bool {
        self.usage.current != CurrentUsage::default()
    }
}

#[derive(Default, Debug)]
struct LiveUsage {
    parent: Option<RunId>,
    /// The sum of all samples of its own processes.
    own: Usage,
    /// With its steps.
    current: CurrentUsage,
    running_steps: BTreeSet<JobId>,
    nodes: BTreeSet<NodeId>,
    saved_ms: u64,
}

#[derive(Default, Debug)]
pub struct UsageMonitor {
    sources: BTreeMap<SourceKey, SampleSource>,
    jobs: BTreeMap<RunId, LiveUsage>,
    nodes: BTreeMap<NodeId, (CurrentUsage, UsageSeries)>,
}

impl UsageMonitor {
    /// Returns the records that save the series which are due.
    pub fn on_sample(
        &mut self,
        histories: &mut JobHistories,
        job: MeasuredJob,
        (node, starter): (NodeId, u64),
        sample: UsageSample,
        now_ms: u64,
    ) -> Vec<HistoryRecord> {
        let (key, origin) = (job.source_on(node), (starter, sample.script.map(|(_, attempt)| attempt)));
        let UsageSample { usage, interval_ms, .. } = sample;
        let old =
            self.sources.insert(key, SampleSource { origin, usage, sampled_ms: now_ms }).unwrap_or_default();
        let growth =
            usage.totals.since(if old.origin == origin { old.usage.totals } else { UsageTotals::default() });
        for of in job.with_ancestors() {
            let live =
                self.jobs.entry(of).or_insert_with(|| LiveUsage { saved_ms: now_ms, ..LiveUsage::default() });
            if of.job != job.of.job {
                live.running_steps.insert(job.of.job);
                continue;
            }
            live.own.totals = live.own.totals.plus(growth);
            live.parent = job.parent;
            live.nodes.insert(node);
        }
        self.replace_current(job, node, old.usage.current, usage.current);
        record_peaks(histories, with_array(job.of), node, usage.totals);
        let peak_bytes = self.memory_on_node(key, now_ms.saturating_sub(interval_ms.max(SIMULTANEOUS_MS)));
        record_peaks(
            histories,
            with_array(key.outer),
            node,
            UsageTotals { peak_bytes, ..UsageTotals::default() },
        );

        let from_ms = now_ms.saturating_sub(interval_ms);
        let with_memory_of = |sum: CurrentUsage| CurrentUsage {
            mem_bytes: sum.mem_bytes,
            gpu_bytes: sum.gpu_bytes,
            ..usage.current
        };
        let (sum, series) = self.nodes.entry(node).or_default();
        series.add_in_window(from_ms, now_ms, with_memory_of(*sum), NODE_STEP_MS_MAX);
        let add_to_series = |of| {
            let (live, recorded) = (self.jobs.get_mut(&of)?, histories.usage.entry(of).or_default());
            recorded.series.add(from_ms, now_ms, with_memory_of(live.current));
            let start_ms = recorded.series.points().next().map_or(now_ms, |(start_ms, _)| start_ms);
            let [shortest_ms, longest_ms] = SAVE_INTERVALS_MS;
            let pause_ms = live.saved_ms.saturating_sub(start_ms).clamp(shortest_ms, longest_ms);
            let pause_ms = pause_ms.max(SAVED_INTERVALS.saturating_mul(recorded.series.step_ms()));
            (now_ms.abs_diff(live.saved_ms) >= pause_ms).then(|| {
                let saved_ms = std::mem::replace(&mut live.saved_ms, now_ms);
                let series_tail = recorded.series.tail(saved_ms.saturating_sub(SAMPLE_REACH_MS));
                HistoryRecord::UsageSaved {
                    of,
                    own: recorded.own,
                    peak_node: recorded.peak_node,
                    series_tail,
                }
            })
        };
        job.with_ancestors().filter_map(add_to_series).collect()
    }

    /// The memory of a script and its steps on one node. Older samples are left out, since a script often frees its
    /// memory before a step takes it.
    fn memory_on_node(&self, key: SourceKey, since_ms: u64) -> u64 {
        let sources =
            self.sources.range(SourceKey { step: None, ..key }..=SourceKey { step: Some(JobId::MAX), ..key });
        let fresh = sources.filter(|(_, source)| source.sampled_ms >= since_ms);
        fresh.fold(0, |sum: u64, (_, source)| sum.saturating_add(source.usage.current.mem_bytes))
    }

    fn replace_current(&mut self, job: MeasuredJob, node: NodeId, old: CurrentUsage, new: CurrentUsage) {
        let replace = |sum: &mut CurrentUsage| *sum = sum.minus(old).plus(new);
        replace(&mut self.nodes.entry(node).or_default().0);
        for of in job.with_ancestors() {
            let Some(live) = self.jobs.get_mut(&of) else { continue };
            replace(&mut live.current);
            if of.job == job.of.job {
                replace(&mut live.own.current);
            }
        }
    }

    /// Adds the exact figures of an attempt that has ended.
    pub fn on_attempt_ended(
        &mut self,
        histories: &mut JobHistories,
        of: RunId,
        node: NodeId,
        totals: UsageTotals,
    ) {
        record_peaks(histories, with_array(of), node, totals);
        for of in with_array(of) {
            let recorded = histories.usage.entry(of).or_default();
            recorded.own = recorded.own.plus(totals);
        }
    }

    /// Extends the series of a script or task to the end of its run, with the exact figures of that run.
    pub fn on_script_ended(
        &mut self,
        histories: &mut JobHistories,
        job: MeasuredJob,
        node: NodeId,
        totals: UsageTotals,
        now_ms: u64,
    ) {
        let Some(last) = self.sources.get(&job.source_on(node)).copied().filter(SampleSource::is_running)
        else {
            return;
        };
        let (totals, interval_ms) = (totals.max(last.usage.totals), now_ms.saturating_sub(last.sampled_ms));
        let CurrentUsage { mem_bytes, gpu_bytes, .. } = last.usage.current;
        let rates = CurrentUsage::from_growth(totals.since(last.usage.totals), interval_ms);
        let usage = Usage { totals, current: CurrentUsage { mem_bytes, gpu_bytes, ..rates } };
        let script = last.origin.1.map(|attempt| (dc_model::SubtaskId(0), attempt));
        self.on_sample(
            histories,
            job,
            (node, last.origin.0),
            UsageSample { script, interval_ms, usage },
            now_ms,
        );
        self.on_processes_gone(job, node);
    }

    /// The job runs nothing on this node any more, or the node is lost.
    pub fn on_processes_gone(&mut self, job: MeasuredJob, node: NodeId) {
        if let Some(source) = self.sources.get_mut(&job.source_on(node)) {
            let old = std::mem::take(&mut source.usage.current);
            self.replace_current(job, node, old, CurrentUsage::default());
        }
    }

    /// Forgets a task that has ended, or a job with all its tasks.
    pub fn on_closed(&mut self, closed: RunId) {
        let keys = if closed.task.is_some() { closed..=closed } else { with_tasks(closed.job) };
        for of in self.jobs.range(keys).map(|(of, _)| *of).rev().collect::<Vec<_>>() {
            let Some(live) = self.jobs.get_mut(&of) else { continue };
            let job = MeasuredJob { of, parent: live.parent };
            for node in std::mem::take(&mut live.nodes) {
                self.on_processes_gone(job, node);
                self.sources.remove(&job.source_on(node));
            }
            self.jobs.remove(&of);
            for parent in job.parent.into_iter().flat_map(with_array) {
                self.jobs.entry(parent).and_modify(|live| _ = live.running_steps.remove(&of.job));
            }
        }
    }

    pub fn on_node_forgotten(&mut self, node: NodeId) {
        self.nodes.remove(&node);
    }

    /// The usage of a running job's or task's own processes; for an array, that of its tasks.
    #[must_use]
    pub fn own_usage(&self, histories: &JobHistories, of: RunId) -> Usage {
        let sampled = self.jobs.get(&of).map(|live| live.own).unwrap_or_default();
        let exact = histories.recorded_usage(of).map(|it| it.own).unwrap_or_default();
        Usage { totals: sampled.totals.max(exact), ..sampled }
    }

    #[must_use]
    pub fn usage_with_steps(&self, histories: &JobHistories, of: RunId) -> Usage {
        let live = self.jobs.get(&of);
        let running = live.into_iter().flat_map(|it| &it.running_steps).map(|id| RunId::of_job(*id));
        let totals = running.chain([of]).map(|it| self.own_usage(histories, it).totals);
        let ended = histories.recorded_usage(of).map(|it| it.ended_steps).unwrap_or_default();
        Usage {
            totals: totals.fold(ended, UsageTotals::plus),
            current: live.map(|it| it.current).unwrap_or_default(),
        }
    }

    /// The series of a running job or task, up to the time for which all its nodes and steps have reported.
    #[must_use]
    pub fn complete_series(&self, histories: &JobHistories, of: RunId) -> UsageSeries {
        let Some(series) = histories.recorded_usage(of).map(|it| &it.series) else {
            return UsageSeries::default();
        };
        let outer = self.jobs.get(&of).and_then(|live| live.parent).unwrap_or(of);
        let (first, last) =
            if outer.task.is_some() { (outer, outer) } else { with_tasks(outer.job).into_inner() };
        let keys = SourceKey { outer: first, node: NodeId::MIN, step: None }..=SourceKey {
            outer: last,
            node: NodeId::MAX,
            step: Some(JobId::MAX),
        };
        let sources = self
            .sources
            .range(keys)
            .filter(|(key, it)| it.is_running() && (outer == of || key.step == Some(of.job)));
        let reported_ms = sources.map(|(_, source)| source.sampled_ms).min().unwrap_or(u64::MAX);
        series.until(
            reported_ms
                .saturating_add(SIMULTANEOUS_MS / 10)
                .max(series.end_ms().saturating_sub(SAMPLE_REACH_MS)),
        )
    }

    /// The jobs and tasks from `first` on that have been sampled, each with the script that it is a step of.
    pub fn sampled_jobs(&self, first: RunId) -> impl Iterator<Item = MeasuredJob> + '_ {
        self.jobs.range(first..).map(|(of, live)| MeasuredJob { of: *of, parent: live.parent })
    }

    /// The usage of a job's own processes on each node where they run.
    pub fn usage_by_node(&self, job: MeasuredJob) -> impl Iterator<Item = (NodeId, Usage)> + '_ {
        let nodes = self.jobs.get(&job.of).into_iter().flat_map(|live| &live.nodes);
        nodes.filter_map(move |node| {
            Some((*node, self.sources.get(&job.source_on(*node)).filter(|it| it.is_running())?.usage))
        })
    }

    #[must_use]
    pub fn node_usage(&self, node: NodeId) -> Option<&(CurrentUsage, UsageSeries)> {
        self.nodes.get(&node)
    }
}

fn record_peaks(
    histories: &mut JobHistories,
    keys: impl Iterator<Item = RunId>,
    node: NodeId,
    totals: UsageTotals,
) {
    let UsageTotals { peak_bytes, rank_peak_bytes, gpu_peak_bytes, .. } = totals;
    for of in keys {
        let recorded = histories.usage.entry(of).or_default();
        if peak_bytes > recorded.own.peak_bytes {
            recorded.peak_node = node;
        }
        recorded.own = recorded.own.max(UsageTotals {
            peak_bytes,
            rank_peak_bytes,
            gpu_peak_bytes,
            ..UsageTotals::default()
        });
    }
}

#[cfg(test)]
#[path = "monitor_tests.rs"]
mod tests;
