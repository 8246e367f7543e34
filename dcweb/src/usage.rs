//! What jobs have requested, and what jobs and nodes use, as the REST interface gives it.

use dc_client::local_usage::LocalJobUsage;
use dc_client::report::{JobEfficiency, MemoryScope};
use dc_model::cluster::query::accounting::AccountingEntry;
use dc_model::cluster::query::detail::JobDetail;
use dc_model::cluster::query::history::JobHistory;
use dc_model::node::gres::GPU_KIND;
use dc_model::usage::{CurrentUsage, Usage, UsageSeries, UsageTotals};
use serde::Serialize;
use utoipa::ToSchema;

/// What a job holds or has held; while it waits, the least that it starts with. 0 is nothing, or unknown.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Requested {
    pub cores: u64,
    nodes: u64,
    gpus: u64,
    memory_bytes: u64,
    memory_per: MemoryUnit,
}

/// What requested memory is for: `node` limits `peak_bytes`, the others limit `rank_peak_bytes`.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum MemoryUnit {
    Node,
    Task,
    Rank,
}

impl Requested {
    /// The request of a job that has not ended.
    pub fn from_detail(detail: &JobDetail) -> Self {
        let request = &detail.resource_request;
        let (running, waiting): (Vec<_>, Vec<_>) = detail.runs.iter().partition(|run| !run.nodes.is_empty());
        let runs = if running.is_empty() { waiting } else { running };
        let names: std::collections::HashSet<_> = runs.iter().flat_map(|run| &run.nodes).collect();
        let nodes = (names.len() as u64).max(request.node_request().nodes_min.into());
        let held = || runs.iter().filter_map(|run| run.held.as_ref());
        let gpus_held = held()
            .flat_map(|it| &it.gres)
            .filter(|(kind, _)| kind == GPU_KIND)
            .map(|(_, count)| u64::from(*count));
        let (memory_per, holders) = match request.own_allocation {
            _ if detail.is_array => (MemoryUnit::Task, 1),
            Some(_) => (MemoryUnit::Node, nodes.max(1)),
            None => (MemoryUnit::Rank, detail.ranks.into()),
        };
        let held_bytes = match held().next().zip(runs.first()) {
            Some((totals, run)) if request.shape.is_some() => {
                Some(totals.mem_bytes / run.nodes.len().max(1) as u64)
            }
            _ => None,
        };
        Self {
            cores: runs.iter().map(|run| u64::from(run.cores)).sum(),
            nodes,
            gpus: gpus_held
                .sum::<u64>()
                .max(u64::from(detail.resources.get(GPU_KIND).unwrap_or(0)) * holders),
            memory_bytes: held_bytes.unwrap_or(request.scheduling.mem_bytes),
            memory_per,
        }
    }

    pub fn from_local(usage: &LocalJobUsage) -> Self {
        let (memory_bytes, memory_per) = (usage.efficiency.requested_bytes, MemoryUnit::Rank);
        Self { cores: usage.cores, nodes: 1, gpus: usage.gpus, memory_bytes, memory_per }
    }

    pub fn from_history(history: &JobHistory) -> Self {
        let (entry, efficiency) = (&history.entry, JobEfficiency::from_history(history));
        let memory_per = match efficiency.memory_scope {
            MemoryScope::Node if entry.tasks.is_empty() && entry.subtasks > 1 => MemoryUnit::Task,
            MemoryScope::Node => MemoryUnit::Node,
            MemoryScope::Rank => MemoryUnit::Rank,
        };
        Self {
            cores: entry.cores,
            nodes: entry.nodes,
            gpus: entry.gpus,
            memory_bytes: efficiency.requested_bytes,
            memory_per,
        }
    }
}

/// With that of its steps or tasks.
#[derive(Clone, Debug, Serialize, ToSchema)]
#[schema(as = Measurements)]
pub struct Used {
    /// Busy cores: lately while it runs, and the mean once it has ended.
    pub cores: f64,
    cpu_ms: u64,
    /// What it holds on all nodes; 0 once it has ended.
    memory_bytes: u64,
    /// The most on one node, and in one rank or task.
    peak_bytes: u64,
    rank_peak_bytes: u64,
    read_bytes: u64,
    written_bytes: u64,
    /// Busy GPUs, like `cores`; null if none were measured.
    gpus: Option<f64>,
    gpu_peak_bytes: u64,
}

pub fn from_thousandths(milli: u64) -> f64 {
    milli as f64 / 1000.0
}

impl Used {
    /// The peak that the requested memory had to cover.
    pub fn compared_peak_bytes(&self, requested: Option<&Requested>) -> u64 {
        let is_per_rank = |it: &Requested| it.memory_bytes > 0 && !matches!(it.memory_per, MemoryUnit::Node);
        if requested.is_some_and(is_per_rank) { self.rank_peak_bytes } else { self.peak_bytes }
    }

    pub fn while_running(Usage { totals, current }: Usage) -> Self {
        Self {
            cores: from_thousandths(current.cores_milli),
            cpu_ms: totals.cpu_us / 1000,
            memory_bytes: current.mem_bytes,
            peak_bytes: totals.peak_bytes,
            rank_peak_bytes: totals.rank_peak_bytes,
            read_bytes: totals.read_bytes,
            written_bytes: totals.written_bytes,
            gpus: if totals.gpu_peak_bytes > 0 { Some(from_thousandths(current.gpus_milli)) } else { None },
            gpu_peak_bytes: totals.gpu_peak_bytes,
        }
    }

    pub fn from_local(LocalJobUsage { efficiency: it, series, .. }: &LocalJobUsage, has_ended: bool) -> Self {
        let totals = UsageTotals {
            cpu_us: it.cpu_ms.saturating_mul(1000),
            read_bytes: it.read_bytes,
            written_bytes: it.written_bytes,
            gpu_us: it.gpu_busy_ms.saturating_mul(1000),
            peak_bytes: it.peak_bytes,
            rank_peak_bytes: it.rank_peak_bytes,
            gpu_peak_bytes: it.gpu_peak_bytes,
        };
        let latest = series.points().last().and_then(|(_, point)| point).filter(|_| !has_ended);
        let current = latest.unwrap_or_else(|| CurrentUsage::from_growth(totals, it.elapsed_ms));
        Self::while_running(Usage { totals, current })
    }

    /// The use of an ended job; `None` if it never ran.
    pub fn from_entry(entry: &AccountingEntry) -> Option<Self> {
        let totals = entry.usage_with_steps();
        if totals.peak_bytes == 0 {
            return None;
        }
        let current = CurrentUsage::from_growth(totals, entry.elapsed_ms);
        Some(Self::while_running(Usage { totals, current }))
    }
}

/// One entry for each interval: its mean rates and its most memory, or null if it has no sample.
#[derive(Serialize, ToSchema)]
pub struct Series {
    step_ms: u64,
    /// The start of the interval.
    unix_ms: Vec<u64>,
    cores: Vec<Option<f64>>,
    memory_bytes: Vec<Option<u64>>,
    read_bytes_per_s: Vec<Option<u64>>,
    written_bytes_per_s: Vec<Option<u64>>,
    gpus: Vec<Option<f64>>,
    gpu_bytes: Vec<Option<u64>>,
}

impl Series {
    pub fn new(series: &UsageSeries) -> Self {
        fn column<T>(series: &UsageSeries, value: fn(CurrentUsage) -> T) -> Vec<Option<T>> {
            series.points().map(|(_, point)| point.map(value)).collect()
        }
        Self {
            step_ms: series.step_ms(),
            unix_ms: series.points().map(|(start_ms, _)| start_ms).collect(),
            cores: column(series, |it| from_thousandths(it.cores_milli)),
            memory_bytes: column(series, |it| it.mem_bytes),
            read_bytes_per_s: column(series, |it| it.read_bytes_per_s),
            written_bytes_per_s: column(series, |it| it.written_bytes_per_s),
            gpus: column(series, |it| from_thousandths(it.gpus_milli)),
            gpu_bytes: column(series, |it| it.gpu_bytes),
        }
    }
}
