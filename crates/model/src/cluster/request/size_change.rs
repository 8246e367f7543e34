//! A new size of a waiting script, or of the waiting tasks of an array.

use super::shape::{MemoryRequest, RequiredNode, ShapeRequest};
use crate::cluster::ResourceRequest;
use crate::codec::ByteFormat;
use crate::node::gres::GPU_KIND;
use crate::{GresCounts, layouts};
use std::sync::Arc;

/// Unset fields stay as they are.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct SizeChange {
    /// The fewest and the most nodes.
    pub nodes: Option<(u32, u32)>,
    pub tasks: Option<u32>,
    pub tasks_per_node: Option<u32>,
    pub cpus_per_task: Option<u32>,
    /// CPUs in all. They are divided among the tasks, whose number stays if each gets one.
    pub cpus: Option<u32>,
    pub memory: Option<MemoryRequest>,
    /// Counted resources on each node, in place of all that the job asks for.
    pub gres: Option<GresCounts>,
    pub cpus_per_node_min: Option<u32>,
    pub required_nodes: Option<Vec<String>>,
    pub excluded_nodes: Option<Vec<String>>,
    /// Set by the scheduler: the new shape on an idle cluster.
    pub expected: Option<ExpectedShape>,
}

/// The fields of a [`crate::cluster::AllocationRequest`] that follow from a shape.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ExpectedShape {
    pub nodes: u32,
    pub cores: u32,
    pub resources: GresCounts,
}

layouts! { [F: ByteFormat] F;
    struct SizeChange { nodes, tasks, tasks_per_node, cpus_per_task, cpus, memory, gres, cpus_per_node_min, required_nodes, excluded_nodes, expected }
    struct ExpectedShape { nodes, cores, resources }
}

impl ExpectedShape {
    #[must_use]
    pub fn of(request: &ResourceRequest) -> Self {
        let holds = request.own_allocation.as_deref().cloned().unwrap_or_default();
        Self { nodes: request.node_request().nodes_min, cores: holds.cores, resources: holds.resources }
    }
}

impl SizeChange {
    /// Changes a request that has a shape. Each task of an array gets an allocation from then on.
    pub fn apply(&self, request: &mut ResourceRequest) {
        let Some(shape) = request.shape.as_mut().map(Arc::make_mut) else { return };
        self.apply_counts(shape);
        self.apply_gres_and_memory(shape);
        shape.has_task_allocations = request.own_allocation.is_none();
        if let Some(names) = &self.excluded_nodes {
            let holds = request.own_allocation.as_mut().map(Arc::make_mut);
            holds.map_or(&mut request.nodes, |holds| &mut holds.nodes).except.clone_from(names);
        }
        let Some(ExpectedShape { nodes, cores, resources }) = self.expected.clone() else { return };
        match request.own_allocation.as_mut().map(Arc::make_mut) {
            Some(holds) => (holds.nodes.nodes_min, holds.cores, holds.resources) = (nodes, cores, resources),
            None => request.nodes.nodes_min = nodes,
        }
    }

    fn apply_counts(&self, shape: &mut ShapeRequest) {
        if let Some((least, most)) = self.nodes {
            (shape.nodes_min, shape.nodes_max) = (least, most);
            (shape.prefers_most_nodes, shape.spreads_tasks) = (most > least, true);
        }
        if let Some(names) = &self.required_nodes {
            let count = names.len() as u32;
            // The earlier list has set the fewest nodes, unless the job has a range of its own.
            if shape.nodes_max == 0 && shape.nodes_min as usize == shape.required_nodes.len() {
                shape.nodes_min = 1;
            }
            shape.required_nodes =
                names.iter().map(|name| RequiredNode { name: name.clone(), tasks: 0 }).collect();
            shape.nodes_min = shape.nodes_min.max(count);
            shape.nodes_max = if shape.nodes_max == 0 { 0 } else { shape.nodes_max.max(count) };
            shape.spreads_tasks |= count > 0;
        }
        shape.cpus_per_node_min = self.cpus_per_node_min.unwrap_or(shape.cpus_per_node_min);
        shape.tasks_per_node = self.tasks_per_node.unwrap_or(shape.tasks_per_node);
        let (mut tasks, mut cpus_per_task) = (self.tasks, self.cpus_per_task);
        if let Some(cpus) = self.cpus {
            let count = tasks.unwrap_or(shape.task_count_on(shape.nodes_min.max(1))).max(1);
            match (tasks, cpus_per_task) {
                (None, Some(each)) => tasks = Some(cpus.div_ceil(each.max(1))),
                (None, None) if cpus < count => (tasks, cpus_per_task) = (Some(cpus), Some(1)),
                (_, None) => cpus_per_task = Some(cpus.div_ceil(count)),
                (Some(_), Some(_)) => {}
            }
        }
        if let Some(cpus) = cpus_per_task {
            (shape.cpus_per_task, shape.cpus_per_gpu) = (cpus, 0);
        }
        if let Some(tasks) = tasks {
            (shape.tasks, shape.tasks_per_gpu) = (tasks, 0);
            if self.nodes.is_none() {
                shape.nodes_min = shape.nodes_min.min(tasks);
            }
        }
        if shape.tasks > 0 {
            // Each node needs a task.
            shape.tasks = shape.tasks.max(shape.nodes_min);
        }
    }

    fn apply_gres_and_memory(&self, shape: &mut ShapeRequest) {
        if let Some(gres) = &self.gres {
            shape.gres_per_node.clone_from(gres);
            (shape.gres_per_task, shape.gpus, shape.tasks_per_gpu) = (GresCounts::NONE, GresCounts::NONE, 0);
            if gres.get(GPU_KIND).is_none() {
                shape.cpus_per_gpu = 0;
                if let MemoryRequest::PerGpu(bytes) = shape.memory {
                    shape.memory = MemoryRequest::PerNode(bytes);
                }
            }
        }
        shape.memory = self.memory.unwrap_or(shape.memory);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpus_in_all_become_cpus_of_a_task_or_tasks() {
        let change = |nodes, tasks, cpus| SizeChange { nodes, tasks, cpus, ..SizeChange::default() };
        // Nodes, tasks and CPUs of a task, before and after.
        for (before, change, after) in [
            ([1, 0, 8], change(None, None, Some(2)), [1, 0, 2]),
            ([1, 4, 2], change(None, None, Some(4)), [1, 4, 1]),
            ([1, 2, 1], change(None, None, Some(6)), [1, 2, 3]),
            ([1, 4, 2], change(None, None, Some(2)), [1, 2, 1]),
            ([1, 4, 2], change(None, Some(3), Some(12)), [1, 3, 4]),
            ([4, 4, 1], change(None, Some(2), None), [2, 2, 1]),
            ([1, 2, 1], change(Some((3, 3)), None, None), [3, 3, 1]),
        ] {
            let [nodes_min, tasks, cpus_per_task] = before;
            let mut shape = ShapeRequest { nodes_min, tasks, cpus_per_task, ..ShapeRequest::default() };
            change.apply_counts(&mut shape);
            assert_eq!([shape.nodes_min, shape.tasks, shape.cpus_per_task], after, "{before:?} {change:?}");
        }
    }
}
