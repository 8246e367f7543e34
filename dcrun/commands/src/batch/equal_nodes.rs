//! A script's request for a scheduler of protocol version 6 or older, which gives it the same number of cores on all
//! its nodes, and memory only with cores.

use super::array::BatchArray;
use super::shape::{COUNT_MAX, ScriptResources};
use dc_model::cluster::{
    AllocationRequest, MemoryRequest, NodeRequest, NodeRow, ResourceRequest, ShapeRequest,
};
use dc_model::format::count_with_noun;
use dc_model::node::gres::{GPU_KIND, GresCounts};
use dc_model::slurm::{format_per_node_counts, spread_tasks};
use dc_model::syntax::size;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct EqualNodes {
    pub allocation: AllocationRequest,
    tasks: u32,
    cores_per_task: u32,
    /// The memory on each node; 0 means no limit.
    pub mem_bytes: u64,
    /// The number of nodes that are large enough for the script.
    fitting_node_count: u32,
}

/// Returns the number of cores whose proportional share of the node's memory is `mem_bytes`.
fn cores_for_memory(node: &NodeRow, mem_bytes: u64) -> u32 {
    (u128::from(mem_bytes) * u128::from(node.cores)).div_ceil(u128::from(node.memory_bytes.max(1))) as u32
}

/// Formats counted resources as a suffix such as ` and gpu:2`, for a message about a script's request.
fn format_resources_suffix(resources: &GresCounts) -> String {
    if resources.is_empty() { String::new() } else { format!(" and {resources}") }
}

impl EqualNodes {
    /// Whether the job needs an allocation. An array whose tasks each fit on one node needs none: the tasks get their
    /// cores one by one.
    pub(crate) fn needs_allocation(&self, array: Option<&BatchArray>) -> bool {
        array.is_none() || self.allocation.nodes.nodes_min > 1
    }

    /// Returns the maximum number of array tasks that run at a time.
    pub(crate) fn max_concurrent_tasks(&self, array: &BatchArray) -> u32 {
        match self.allocation.nodes.nodes_min {
            1 => array.max_concurrent_tasks(),
            nodes => {
                let most = array.concurrency_limit.unwrap_or(1).min(self.fitting_node_count / nodes);
                most.clamp(1, array.indices.count())
            }
        }
    }

    /// The job's request for nodes and cores.
    pub(crate) fn resource_request(&self, array: Option<&BatchArray>) -> ResourceRequest {
        let mut holds = self.allocation.clone();
        if !self.needs_allocation(array) {
            let exclusive = holds.cores == 0;
            let nodes =
                NodeRequest { nodes_min: 0, exclusive, ranks_per_node: exclusive.into(), ..holds.nodes };
            return ResourceRequest { nodes, ..ResourceRequest::default() };
        }
        if let Some(array) = array {
            holds.nodes.nodes_min *= self.max_concurrent_tasks(array);
            // The time limit applies to each task, not to the allocation.
            holds.time_limit_ns = None;
        }
        // Each task of an array runs on the first of its own nodes.
        let nodes = NodeRequest { ranks_per_node: array.is_some().into(), ..NodeRequest::default() };
        ResourceRequest { own_allocation: Some(holds.into()), nodes, ..ResourceRequest::default() }
    }

    /// Describes the script's tasks, nodes and cores in a sentence for the user.
    pub(crate) fn describe(&self) -> String {
        let count = |count: u32, what: &str| format!("{count} {what}{}", if count == 1 { "" } else { "s" });
        let nodes = count(self.allocation.nodes.nodes_min, "node");
        let cores = match self.allocation.cores {
            0 => "all cores".to_owned(),
            cores => count(cores, "core"),
        };
        let resources = format_resources_suffix(&self.allocation.resources);
        format!("{} would get {nodes} with {cores}{resources} each", count(self.tasks, "task"))
    }

    /// The Slurm variables that a newer scheduler sets by itself.
    pub(crate) fn slurm_variables(&self, shape: &ShapeRequest) -> Vec<(&'static str, String)> {
        let (nodes, is_whole) = (self.allocation.nodes.nodes_min, self.allocation.cores == 0);
        let tasks = || spread_tasks(self.tasks, nodes).into_iter().map(|tasks| tasks.max(1));
        let mut variables =
            Vec::from(["SLURM_JOB_NUM_NODES", "SLURM_NNODES"].map(|it| (it, nodes.to_string())));
        if shape.has_task_count() {
            variables.extend(["SLURM_NTASKS", "SLURM_NPROCS"].map(|it| (it, self.tasks.to_string())));
        }
        if shape.has_task_count() || !is_whole {
            variables.push(("SLURM_TASKS_PER_NODE", format_per_node_counts(tasks())));
        }
        if !is_whole {
            let cpus = || tasks().map(|tasks| tasks.saturating_mul(self.cores_per_task));
            variables.push(("SLURM_CPUS_ON_NODE", format_per_node_counts(cpus().take(1))));
            variables.push(("SLURM_JOB_CPUS_PER_NODE", format_per_node_counts(cpus())));
        }
        variables
    }

    /// What a request needs on each of `count` nodes, whatever their sizes.
    fn on_nodes(asked: &ScriptResources, count: u32) -> Self {
        let shape = &asked.shape;
        let tasks = shape.task_count_on(count);
        let each = tasks.div_ceil(count);
        let resources = (shape.gres_per_task.map_counts(|it| it.saturating_mul(each)))
            .plus(&shape.gpus.map_counts(|it| it.div_ceil(count)))
            .plus(&shape.gres_per_node);
        let gpus = resources.get(GPU_KIND).unwrap_or(0);
        let cores_per_task =
            shape.cpus_per_task.max(gpus.saturating_mul(shape.cpus_per_gpu).div_ceil(each)).max(1);
        let cores = each.saturating_mul(cores_per_task).max(shape.cpus_per_node_min);
        let mem_bytes = match shape.memory {
            MemoryRequest::Default | MemoryRequest::All => 0,
            MemoryRequest::PerNode(bytes) => bytes,
            MemoryRequest::PerCpu(bytes) => bytes.saturating_mul(cores.into()),
            MemoryRequest::PerGpu(bytes) => bytes.saturating_mul(gpus.into()),
        };
        let nodes = NodeRequest { nodes_min: count, ..NodeRequest::default() };
        let allocation = AllocationRequest { nodes, cores, resources, time_limit_ns: asked.time_limit_ns };
        Self { allocation, tasks, cores_per_task, mem_bytes, fitting_node_count: 0 }
    }

    /// Finds the fewest equal nodes among the cluster's `nodes` that meet a request. If there are no nodes, the
    /// scheduler lets the script wait.
    pub(crate) fn new(asked: &ScriptResources, nodes: &[NodeRow]) -> Result<Self, String> {
        let (shape, mut names) = (&asked.shape, asked.nodes.clone());
        let required = shape.required_nodes.len() as u32;
        let unknown = [
            ("--gres-flags=enforce-binding", shape.binds_cores_to_gpus),
            ("--overcommit", shape.overcommits),
            ("-m arbitrary", shape.required_nodes.iter().any(|it| it.tasks > 0)),
            ("-N with more nodes than -w names", (1..shape.nodes_min).contains(&required)),
        ];
        if let Some((option, _)) = unknown.iter().find(|it| it.1) {
            return Err(format!("{option}: the scheduler must be upgraded for it"));
        }
        names.only.extend(shape.required_nodes.iter().map(|it| it.name.clone()));
        let allowed: Vec<&NodeRow> = nodes.iter().filter(|node| names.allows_node(&node.name)).collect();
        let max = match shape.nodes_max {
            0 => (allowed.len() as u32).max(shape.tasks).clamp(shape.nodes_min, COUNT_MAX),
            max => max,
        };
        // A node that has been absent since the scheduler started is listed with 0 cores. If the other nodes are not
        // enough, assume that it is like the largest of them.
        let most = allowed.iter().map(|node| node.cores).max().unwrap_or(0);
        let counts =
            [false, true].into_iter().flat_map(|it| (shape.nodes_min..=max).map(move |count| (it, count)));
        for (counts_away, count) in counts {
            let mut it = Self::on_nodes(asked, count);
            let (large, small): (Vec<&NodeRow>, _) =
                allowed.iter().partition(|node| node.memory_bytes >= it.mem_bytes || node.cores == 0);
            let for_memory = large.iter().map(|node| cores_for_memory(node, it.mem_bytes));
            let needs = for_memory.fold(it.allocation.cores, u32::max);
            let has = |node: &NodeRow| {
                it.allocation.resources.iter().all(|(kind, count)| node.resources.get(kind) >= Some(count))
            };
            let fits = |node: &NodeRow| match node.cores {
                0 => counts_away && most >= needs,
                cores => cores >= needs && has(node),
            };
            it.fitting_node_count = large.iter().filter(|node| fits(node)).count() as u32;
            let is_spread = shape.tasks_per_node == 0 || it.tasks.div_ceil(count) <= shape.tasks_per_node;
            // With no node present, the largest node size is unknown.
            if (most == 0 || it.fitting_node_count >= count) && is_spread {
                let is_whole = shape.is_exclusive || shape.memory == MemoryRequest::All;
                // Such a scheduler gives a job any whole node, however few its cores.
                let too_few =
                    large.iter().filter(|node| is_whole && (1..it.allocation.cores).contains(&node.cores));
                names.except.extend(small.iter().chain(too_few).map(|node| node.name.clone()));
                it.allocation.nodes = NodeRequest { nodes_min: count, ..names };
                it.allocation.cores = if is_whole { 0 } else { needs };
                return Ok(it);
            }
        }
        let it = Self::on_nodes(asked, shape.nodes_min);
        let memory = if it.mem_bytes == 0 {
            String::new()
        } else {
            format!(" and {}", size::format_size(it.mem_bytes))
        };
        Err(format!(
            "{} of {}{memory}{} {} not fit: it may use {}, the largest with {}; see dcinfo -o name,cores,memory,resources",
            count_with_noun(it.tasks.into(), "task", "tasks"),
            count_with_noun(it.cores_per_task.into(), "core", "cores"),
            format_resources_suffix(&it.allocation.resources),
            if it.tasks == 1 { "does" } else { "do" },
            count_with_noun(allowed.len() as u64, "node", "nodes"),
            count_with_noun(most.into(), "core", "cores")
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::super::shape::tests::resources;
    use super::*;

    fn layout(line: &str) -> Result<(u32, u32, u32), String> {
        layout_on([4, 8, 4], line)
    }

    fn layout_on([a, b, c]: [u32; 3], line: &str) -> Result<(u32, u32, u32), String> {
        let node = |name: &str, cores| NodeRow {
            name: name.to_owned(),
            cores,
            memory_bytes: 8 << 30,
            ..NodeRow::default()
        };
        let it = EqualNodes::new(&resources(line, false)?, &[node("a", a), node("b", b), node("c", c)])?;
        Ok((it.allocation.nodes.nodes_min, it.allocation.cores, it.tasks))
    }

    #[test]
    fn job_waits_for_nodes_absent_since_scheduler_restart() {
        assert_eq!(layout_on([0, 0, 0], "-n 2"), Ok((1, 2, 2)));
        assert_eq!(layout_on([4, 0, 4], "-n 8"), Ok((2, 4, 8)));
        assert_eq!(layout_on([4, 0, 0], "-n 12"), Ok((3, 4, 12)));
        assert_eq!(layout_on([4, 0, 4], "-w b"), Ok((1, 1, 1)));
        assert!(layout_on([4, 0, 0], "-n 13").is_err());
    }

    #[test]
    fn layout_uses_the_fewest_nodes_that_fit() {
        for (line, wanted) in [
            ("", (1, 1, 1)),
            ("-n 8 -t UNLIMITED", (1, 8, 8)),
            ("-n 9", (3, 3, 9)),
            ("-n 4 -c 2", (1, 8, 4)),
            ("-N 2", (2, 1, 2)),
            ("-N 2 --ntasks-per-node 4", (2, 4, 8)),
            ("-N 2-3 -n 12", (3, 4, 12)),
            ("-n 4 --ntasks-per-node=2", (2, 2, 4)),
            ("-N 2 --exclusive", (2, 0, 2)),
            ("--mem 2G -w b", (1, 2, 1)),
            ("--mem 2048", (1, 2, 1)),
            ("--mem 8G -c 2 --mem-per-cpu 2G -w b", (1, 4, 1)),
            ("-n 4 --mem-per-cpu 4G -x b", (2, 4, 4)),
            ("--mem 0", (1, 0, 1)),
        ] {
            assert_eq!(layout(line), Ok(wanted), "{line}");
        }
    }

    #[test]
    fn layout_rejects_impossible_requests() {
        for (line, why) in [
            ("-n 13", "13 tasks"),
            ("-N 4", "3 nodes"),
            ("-N 2 -n 12", "do not fit"),
            ("--gres gpu:1", "and gpu:1 does not fit"),
            ("-N 2 -G 3", "and gpu:2 do not fit"),
            ("-n 2 --gpus-per-task 2", "and gpu:4 do not fit"),
            ("-N 1 --gpus-per-node a100:1 -G 2", "and gpu:a100:2 does not fit"),
            ("--mem 9G", "core and 9"),
            ("-n 4 --mem-per-cpu 5G", "core and 20"),
        ] {
            let message = layout(line).unwrap_err();
            assert!(message.contains(why), "{line}: {message}");
        }
    }

    #[test]
    fn script_waits_when_cluster_has_no_nodes() {
        let it = EqualNodes::new(&resources("-n 64", false).unwrap(), &[]).unwrap().allocation;
        assert_eq!((it.nodes.nodes_min, it.cores), (1, 64));
    }
}
