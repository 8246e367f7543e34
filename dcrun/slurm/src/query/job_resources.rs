//! The CPUs, tasks, memory and GPUs in a job's row: what a running job holds, and else what the job asks for.

use super::job::SlurmJobRow;
use super::values;
use dc_model::cluster::query::detail::ResourceTotals;
use dc_model::cluster::{MemoryRequest, ShapeRequest};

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
        if let Some(held) = &self.run.held {
            return held.clone();
        }
        let nodes = self.node_count();
        let mut totals = match self.shape() {
            Some(shape) => shape.totals_on(nodes, self.run.cores),
            None => {
                let per_node = self.detail.resources.iter();
                let gres = per_node.map(|(name, count)| (name.to_owned(), count.saturating_mul(nodes)));
                ResourceTotals { cpus: self.run.cores, gres: gres.collect(), ..ResourceTotals::default() }
            }
        };
        if totals.mem_bytes == 0 {
            totals.mem_bytes = self.detail.resource_request.scheduling.mem_bytes.saturating_mul(nodes.into());
        }
        totals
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
            // The queue's default may have changed between submission and start.
            Some(MemoryRequest::Default) if self.node_count() == 1 => {
                ("MinMemoryNode", self.totals().mem_bytes)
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
