//! What a step needs on each of its nodes, and which of its script's nodes have that free.

use dc_job::job::{JobSpec, MaxSubtaskNeed};
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::{ResourceRequest, StepRequest};
use dc_model::task_layout::{self, TaskRuns};
use dc_model::{CpuBind, GresCounts, NodeId, slurm};

pub struct StepDemand {
    pub runs: TaskRuns,
    pub nodes: Vec<StepNodeDemand>,
    may_overcommit: bool,
    takes_all_cores: bool,
}

pub struct StepNodeDemand {
    pub tasks: u32,
    cores: u32,
    pub devices: GresCounts,
    /// How many times the step needs those devices on the node: once for each task, or once for all.
    device_sets: u32,
}

impl StepDemand {
    pub fn as_requested(spec: &JobSpec, request: &ResourceRequest, step: &StepRequest) -> Self {
        let runs = match &request.step_layout {
            Some(layout) => layout.task_runs.clone(),
            None => slurm::task_runs(spec.options.ranks, request.nodes.nodes_min, step.plane),
        };
        Self::with_runs(spec, request, step, runs)
    }

    /// The step with its tasks divided by what these pools have free, if it allows that and they are enough.
    pub fn shifted<'a>(
        spec: &JobSpec,
        request: &ResourceRequest,
        step: &StepRequest,
        pools: impl Iterator<Item = &'a NodeCorePool>,
    ) -> Option<Self> {
        let options = &spec.options;
        let node_count = request.nodes.nodes_min;
        let layout = request.step_layout.as_ref()?;
        if !layout.may_shift_tasks || !(2..options.ranks).contains(&node_count) {
            return None;
        }
        let cores_per_task = MaxSubtaskNeed::from_needs(&spec.needs).cores.max(1);
        let mut room = Vec::new();
        for pool in pools {
            let by_devices = options.resources.times_fitting_in(&pool.device_pool.free);
            room.push(by_devices.min(pool.free_count() / cores_per_task));
        }
        let (_, runs) = task_layout::deal_to_largest(options.ranks, &room, node_count as usize, step.plane)?;
        Some(Self::with_runs(spec, request, step, runs))
    }

    pub fn with_runs(spec: &JobSpec, request: &ResourceRequest, step: &StepRequest, runs: TaskRuns) -> Self {
        let cores_per_task = MaxSubtaskNeed::from_needs(&spec.needs).cores;
        let layout = request.step_layout.as_deref();
        // CPUs by number may be any of the script's.
        let names_cpus = matches!(spec.bind(), CpuBind::Fixed(_));
        let tasks_per_node = slurm::tasks_per_node(&runs);
        let mut nodes = Vec::with_capacity(tasks_per_node.len());
        for (at, tasks) in tasks_per_node.into_iter().enumerate() {
            let shared = layout.and_then(|layout| layout.resources.get(at)).or(step.resources.as_ref());
            nodes.push(StepNodeDemand {
                tasks,
                cores: if names_cpus { u32::MAX } else { tasks.saturating_mul(cores_per_task) },
                devices: shared.unwrap_or(&spec.options.resources).clone(),
                device_sets: if shared.is_some() { 1 } else { tasks },
            });
        }
        Self {
            nodes,
            runs,
            may_overcommit: spec.options.oversubscribe,
            takes_all_cores: matches!(layout, Some(layout) if layout.takes_all_cores),
        }
    }

    /// The number of cores that the step's node with this index would take from a pool; `None` unless those cores and
    /// its devices are free.
    pub fn cores_taken_from(&self, at: usize, pool: &NodeCorePool) -> Option<u32> {
        let on_node = self.nodes.get(at)?;
        let mut cores = on_node.cores;
        if self.may_overcommit {
            cores = cores.min(pool.carved_core_count());
        }
        if self.takes_all_cores {
            cores = cores.max(pool.carved_core_count());
        }
        if pool.free_count() < cores
            || on_node.devices.times_fitting_in(&pool.device_pool.free) < on_node.device_sets
        {
            return None;
        }
        Some(cores)
    }

    /// Gives each of the step's nodes in turn the next of `pools` that fits it. Returns the nodes, with the number of
    /// cores to take from each.
    pub fn choose_nodes<'a>(
        &self,
        mut pools: impl Iterator<Item = (NodeId, &'a NodeCorePool)>,
    ) -> Option<Vec<(NodeId, u32)>> {
        let mut chosen = Vec::new();
        while chosen.len() < self.nodes.len() {
            let (node, pool) = pools.next()?;
            if let Some(cores) = self.cores_taken_from(chosen.len(), pool) {
                chosen.push((node, cores));
            }
        }
        Some(chosen)
    }

    pub fn fits(&self, pools: &[(NodeId, NodeCorePool)]) -> bool {
        self.choose_nodes(pools.iter().map(|(node, pool)| (*node, pool))).is_some()
    }
}
