//! What a step needs on each of its nodes, and which of its script's nodes have that free.

use crate::cluster::NodeId;
use dc_job::job::{JobSpec, MaxSubtaskNeed};
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::{ResourceRequest, StepRequest};
use dc_model::task_layout::{self, TaskRuns};
use dc_model::{CpuBind, GresCounts, slurm};

pub(super) struct StepDemand {
    pub runs: TaskRuns,
    pub nodes: Vec<StepNodeDemand>,
    may_overcommit: bool,
    takes_all_cores: bool,
}

pub(super) struct StepNodeDemand {
    pub tasks: u32,
    cores: u32,
    /// The devices that the step needs on the node, and how many times: once for each task, or once for all.
    pub devices: (GresCounts, u32),
}

impl StepDemand {
    pub fn as_requested(spec: &JobSpec, request: &ResourceRequest, step: &StepRequest) -> Self {
        let even = || slurm::task_runs(spec.options.ranks, request.nodes.nodes_min, step.plane);
        let runs = request.step_layout.as_ref().map_or_else(even, |layout| layout.task_runs.clone());
        Self::with_runs(spec, request, step, runs)
    }

    /// The step with its tasks divided by what these pools have free, if it allows that and they are enough.
    pub fn shifted<'a>(
        spec: &JobSpec,
        request: &ResourceRequest,
        step: &StepRequest,
        pools: impl Iterator<Item = &'a NodeCorePool>,
    ) -> Option<Self> {
        let (options, nodes) = (&spec.options, request.nodes.nodes_min);
        request
            .step_layout
            .as_ref()
            .filter(|layout| layout.may_shift_tasks && (2..options.ranks).contains(&nodes))?;
        let each = MaxSubtaskNeed::from_needs(&spec.needs).cores.max(1);
        let room = pools.map(|pool| {
            options.resources.times_fitting_in(&pool.device_pool.free).min(pool.free_count() / each)
        });
        let (_, runs) = task_layout::deal_to_largest(
            options.ranks,
            &room.collect::<Vec<_>>(),
            nodes as usize,
            step.plane,
        )?;
        Some(Self::with_runs(spec, request, step, runs))
    }

    pub fn with_runs(spec: &JobSpec, request: &ResourceRequest, step: &StepRequest, runs: TaskRuns) -> Self {
        let (each, layout) = (MaxSubtaskNeed::from_needs(&spec.needs).cores, request.step_layout.as_deref());
        let node = |(at, tasks): (usize, u32)| {
            let shared = layout.and_then(|it| it.resources.get(at)).or(step.resources.as_ref());
            StepNodeDemand {
                tasks,
                // CPUs by number may be any of the script's.
                cores: if matches!(spec.bind(), CpuBind::Fixed(_)) {
                    u32::MAX
                } else {
                    tasks.saturating_mul(each)
                },
                devices: shared
                    .map_or_else(|| (spec.options.resources.clone(), tasks), |all| (all.clone(), 1)),
            }
        };
        Self {
            nodes: slurm::tasks_per_node(&runs).into_iter().enumerate().map(node).collect(),
            runs,
            may_overcommit: spec.options.oversubscribe,
            takes_all_cores: layout.is_some_and(|it| it.takes_all_cores),
        }
    }

    /// The number of cores that the step's node with this index would take from a pool; `None` unless those cores and
    /// its devices are free.
    pub fn cores_taken_from(&self, at: usize, pool: &NodeCorePool) -> Option<u32> {
        let (StepNodeDemand { cores, devices: (devices, times), .. }, all) =
            (self.nodes.get(at)?, pool.carved_core_count());
        let cores = if self.may_overcommit { all.min(*cores) } else { *cores };
        let cores = if self.takes_all_cores { cores.max(all) } else { cores };
        (pool.free_count() >= cores && devices.times_fitting_in(&pool.device_pool.free) >= *times)
            .then_some(cores)
    }

    /// Gives each of the step's nodes in turn the next of `pools` that fits it. Returns the nodes, with the number of
    /// cores to take from each.
    pub fn choose_nodes<'a>(
        &self,
        mut pools: impl Iterator<Item = (NodeId, &'a NodeCorePool)>,
    ) -> Option<Vec<(NodeId, u32)>> {
        let first = |at| pools.find_map(|(node, pool)| Some((node, self.cores_taken_from(at, pool)?)));
        (0..self.nodes.len()).map(first).collect()
    }

    pub fn fits(&self, pools: &[(NodeId, NodeCorePool)]) -> bool {
        self.choose_nodes(pools.iter().map(|(node, pool)| (*node, pool))).is_some()
    }
}
