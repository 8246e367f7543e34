//! The CPUs, tasks, memory and GPUs in a job's row: what the job holds or has held, and else what it asks for.

use super::job::SlurmJobRow;
use super::state::PENDING;
use super::values;
use dc_model::cluster::query::accounting::AccountingEntry;
use dc_model::cluster::query::detail::{JobDetail, ResourceTotals};
use dc_model::cluster::{MemoryRequest, ShapeRequest};
use dc_model::node::gres::{GPU_KIND, split_gres_name};

/// What a job asks for, if it has so many nodes and cores.
fn requested_totals(job: &JobDetail, nodes: u32, cores: u32) -> ResourceTotals {
    let mut totals = match &job.resource_request.shape {
        Some(shape) => shape.totals_on(nodes, cores),
        None => {
            let per_node = job.resources.iter();
            let gres = per_node.map(|(name, count)| (name.to_owned(), count.saturating_mul(nodes)));
            ResourceTotals { cpus: cores, gres: gres.collect(), ..ResourceTotals::default() }
        }
    };
    if totals.mem_bytes == 0 {
        totals.mem_bytes = job.resource_request.scheduling.mem_bytes.saturating_mul(nodes.into());
    }
    totals
}

/// What an ended job or task has held; `None` if it never started. The request supplies what accounting lacks.
pub(super) fn booked_totals(job: &JobDetail, entry: &AccountingEntry) -> Option<ResourceTotals> {
    if entry.started_ms == 0 || entry.cores == 0 {
        return None;
    }
    let mut totals = requested_totals(job, entry.nodes.max(1) as u32, entry.cpu_count() as u32);
    totals.billing = Some(entry.peak_billing_milli() / 1000);
    if entry.mem_bytes > 0 {
        totals.mem_bytes = entry.mem_bytes;
    }
    set_booked_gpus(&mut totals.gres, entry.gpus);
    Some(totals)
}

/// Replaces the requested GPUs by the booked number, if that differs. Nodes may have unequal numbers of GPUs, and whole
/// nodes have more than were asked for. Accounting does not keep their types.
pub(super) fn set_booked_gpus(devices: &mut Vec<(String, u32)>, booked: u64) {
    let is_gpu = |name: &str| split_gres_name(name).0 == GPU_KIND;
    let gpus = devices.iter().filter(|(name, _)| is_gpu(name));
    let requested: u64 = gpus.map(|(_, count)| u64::from(*count)).sum();
    if booked > 0 && booked != requested {
        devices.retain(|(name, _)| !is_gpu(name));
        devices.push((GPU_KIND.to_owned(), booked as u32));
    }
}

impl SlurmJobRow {
    pub(crate) fn shape(&self) -> Option<&ShapeRequest> {
        self.detail.resource_request.shape.as_deref()
    }

    pub(crate) fn nearness(&self) -> dc_model::cluster::NearnessRequest {
        self.detail.resource_request.nearness
    }

    pub(crate) fn format_switch_wait(&self) -> String {
        dc_model::format::format_padded_clock(u64::from(self.nearness().switch_wait_s.unwrap_or(0)) * 1000)
    }

    pub(crate) fn totals(&self) -> ResourceTotals {
        match &self.run.held {
            Some(held) => held.clone(),
            None => requested_totals(&self.detail, self.node_count(), self.run.cores),
        }
    }

    /// The number of nodes as scontrol shows it: a range while the job waits for one.
    pub(crate) fn format_node_range(&self) -> String {
        match self.shape() {
            Some(shape) if self.state == PENDING && shape.nodes_max > shape.nodes_min => {
                format!("{}-{}", shape.nodes_min.max(1), shape.nodes_max)
            }
            _ => self.node_count().to_string(),
        }
    }

    pub(crate) fn cpus_per_node_min(&self) -> u32 {
        let Some(shape) = self.shape() else { return self.totals().cpus.div_ceil(self.node_count()) };
        shape.cpus_per_task.max(1).saturating_mul(shape.tasks_per_node.max(1)).max(shape.cpus_per_node_min)
    }

    /// The job's number of tasks, and the CPUs per task.
    pub(crate) fn task_counts(&self) -> Option<(u32, u32)> {
        if let Some(shape) = self.shape() {
            return Some((self.totals().tasks, shape.cpus_per_task.max(1)));
        }
        let (tasks, cores) = self.detail.files.as_ref()?.tasks?;
        let default_tasks = if self.detail.runs_script() { self.node_count() } else { self.detail.ranks };
        Some((if tasks == 0 { default_tasks } else { tasks }, cores.max(1)))
    }

    /// The key under which scontrol shows the requested memory, and its bytes.
    pub(crate) fn memory_request(&self) -> (&'static str, u64) {
        // A running task keeps its memory when its array's request changes.
        if let Some(held) = &self.run.held
            && let Some(shape) = self.shape()
            && self.detail.is_array
            && held.mem_bytes > 0
        {
            let node_count = self.node_count();
            let is_as_requested = match shape.memory {
                MemoryRequest::PerNode(bytes) => bytes.saturating_mul(node_count.into()) == held.mem_bytes,
                MemoryRequest::PerCpu(bytes) => {
                    let task_cpus = held.tasks.saturating_mul(shape.cpus_per_task.max(1));
                    let counts = [held.cpus, self.run.cores, task_cpus];
                    counts.into_iter().any(|cpus| bytes.saturating_mul(cpus.into()) == held.mem_bytes)
                }
                _ => true,
            };
            if !is_as_requested {
                return ("MinMemoryNode", held.mem_bytes / u64::from(node_count));
            }
        }
        match self.shape().map(|shape| shape.memory) {
            Some(MemoryRequest::PerCpu(bytes)) => ("MinMemoryCPU", bytes),
            Some(MemoryRequest::All) => ("MinMemoryNode", 0),
            // The default may have changed since the submission, or be that of another of the job's queues.
            Some(MemoryRequest::Default) => {
                ("MinMemoryNode", self.totals().mem_bytes / u64::from(self.node_count()))
            }
            _ => ("MinMemoryNode", self.detail.resource_request.scheduling.mem_bytes),
        }
    }

    pub(crate) fn memory_field(&self) -> (&'static str, String) {
        let (key, bytes) = self.memory_request();
        (key, values::format_size(bytes, 'M', self.unit))
    }

    pub(crate) fn format_tres(&self) -> String {
        let ResourceTotals { cpus, mem_bytes, gres, billing, .. } = self.totals();
        values::format_tres(
            cpus.into(),
            mem_bytes,
            self.node_count().into(),
            billing.unwrap_or(self.run.cores.into()),
            self.unit,
        ) + &values::format_device_tres(gres.iter().map(|(name, count)| (&**name, *count)))
    }
}
