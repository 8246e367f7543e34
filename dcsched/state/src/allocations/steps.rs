//! The steps of each run of a script, and the nodes and cores that they may have.

use super::table::PoolCopy;
use crate::tables::Tables;
use dc_job::core_pool::RankPlacement;
use dc_job::job::Job;
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::{ResourceRequest, RunId, StepRequest, Target};
use dc_model::{GresDevice, JobId, NodeId, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default, Debug)]
pub struct StepTracker {
    /// The steps that have not ended.
    pub unfinished: BTreeSet<(RunId, JobId)>,
    /// How many steps each script has had.
    pub counts: BTreeMap<RunId, u32>,
}

impl StepTracker {
    /// The srun steps of a script or task that have not ended.
    pub fn steps_of_run(&self, script: RunId) -> impl Iterator<Item = JobId> + '_ {
        self.unfinished.range((script, JobId::MIN)..=(script, JobId::MAX)).map(|(_, step)| *step)
    }

    /// The srun steps of a script, or of all tasks of an array, that have not ended.
    fn steps_of_job(&self, script: JobId) -> impl Iterator<Item = JobId> + '_ {
        let (first, last) = RunId::all_of(script).into_inner();
        self.unfinished.range((first, JobId::MIN)..=(last, JobId::MAX)).map(|(_, step)| *step)
    }

    /// The number that the next step of a script or task gets.
    pub fn next_number(&self, run: RunId) -> u32 {
        self.counts.get(&run).copied().unwrap_or(0)
    }

    pub fn has_steps_of(&self, script: JobId) -> bool {
        !self.unfinished.is_empty() && self.steps_of_job(script).next().is_some()
    }
}

/// The subtask that runs a script, or the task of an array with this index.
pub fn script_subtask(script: &Job, task: Option<u32>) -> Option<SubtaskId> {
    match (&script.spec().options.array, task) {
        (Some(array), Some(index)) => array.subtask(index),
        (None, None) => Some(SubtaskId(0)),
        _ => None,
    }
}

/// Whether a script counts hardware threads as CPUs.
fn counts_threads(tables: &Tables, script: JobId) -> bool {
    matches!(tables.shape_of(script), Some(shape) if shape.counts_threads)
}

impl Tables {
    pub fn step_request_of(&self, id: JobId) -> Option<(RunId, &ResourceRequest, &StepRequest)> {
        let request = &self.jobs.get(id)?.resource_request;
        let step = request.step.as_deref()?;
        Some((RunId::new(request.allocation?, step.task), request, step))
    }

    /// The node and cores on which a running script, or the array task with this index, is placed.
    #[must_use]
    pub fn placement_of(&self, script: JobId, task: Option<u32>) -> Option<&RankPlacement> {
        let view = self.job(script)?;
        if !view.kind().runs_script() {
            return None;
        }
        let job = view.job()?;
        let subtask = script_subtask(job, task)?;
        Some(&job.running(subtask)?.placement)
    }

    /// Whether a step has devices that all its tasks on a node share.
    pub fn step_shares_devices(&self, id: JobId) -> bool {
        matches!(self.step_request_of(id), Some((.., step)) if step.resources.is_some())
    }

    /// Returns the unfinished steps and other jobs that run in a script. With `task`, those of the array's other tasks
    /// are left out.
    #[must_use]
    pub fn steps_of(&self, script: JobId, task: Option<u32>) -> Vec<JobId> {
        let mut ids: BTreeSet<JobId> = match task {
            Some(_) => self.steps.steps_of_run(RunId::new(script, task)).collect(),
            None => self.steps.steps_of_job(script).collect(),
        };
        for &id in self.allocation_for_job(script).flat_map(|allocation| allocation.jobs()) {
            if id == script || self.step_request_of(id).is_some() {
                continue;
            }
            let own_task = self.array_task_of(id);
            if task.is_none() || own_task.is_none() || own_task == task {
                ids.insert(id);
            }
        }
        ids.into_iter().collect()
    }

    /// The jobs that a task has submitted and that have not ended, without its srun steps.
    pub fn jobs_of_task(&self, array: JobId, index: u32) -> impl Iterator<Item = JobId> {
        let inside =
            self.allocation_for_run(RunId::new(array, Some(index))).into_iter().flat_map(|held| held.jobs());
        inside.copied().filter(move |id| self.array_task_of(*id) == Some(index))
    }

    /// The unfinished steps and other jobs in a job's own allocation, or in a task of an array.
    pub fn jobs_inside(&self, Target { job, subtask }: Target) -> Vec<JobId> {
        let Some(subtask) = subtask else { return self.inner_jobs(job).collect() };
        match self.decoded_array(job).and_then(|array| array.index(subtask)) {
            Some(index) => {
                let mut jobs: Vec<JobId> = self.steps.steps_of_run(RunId::new(job, Some(index))).collect();
                jobs.extend(self.jobs_of_task(job, index));
                jobs
            }
            None => Vec::new(),
        }
    }

    /// Whether a script or task, or one of its nodes, has not been reported since the scheduler's restart, or its
    /// placeholder is to be launched again. Its steps cannot be judged until then.
    #[must_use]
    pub fn is_script_unreported(&self, script: JobId, task: Option<u32>) -> bool {
        if let Some(allocation) = self.allocation_for_run(RunId::new(script, task))
            && allocation.holdings().any(|held| self.nodes.is_unreported(held.node))
        {
            return true;
        }
        if let Some(job) = self.decoded_job(script)
            && let Some(subtask) = script_subtask(job, task)
            && let Some(state) = job.durable().subtasks.get(subtask.index())
            && job.is_unreported(subtask, state.attempt)
        {
            return true;
        }
        self.is_moving_placeholder(script) || self.awaits_placeholder(script)
    }

    /// The copy of its script's cores that a step uses; `None` if the job uses the pools of its allocation.
    pub fn pool_copy_of_step(&self, id: JobId) -> Option<PoolCopy> {
        if self.steps.unfinished.is_empty() {
            return None;
        }
        let (run, _, step) = self.step_request_of(id)?;
        if step.overlaps {
            return Some(PoolCopy::OverlappingStep(id));
        }
        if let Some(script) = self.jobs.get(run.job) {
            let request = &script.resource_request;
            // The steps of a script that counts threads have pools of threads.
            let counts_threads = matches!(&request.shape, Some(shape) if shape.counts_threads);
            if request.has_allocations() && !counts_threads {
                return None;
            }
        }
        Some(PoolCopy::Steps(run))
    }

    /// Whether the jobs in a script have different pools.
    pub fn has_steps_with_pools(&self, script: JobId) -> bool {
        if self.allocations.has_any_of_tasks(script) {
            return true;
        }
        self.steps.steps_of_job(script).any(|id| self.pool_copy_of_step(id).is_some())
    }

    /// The nodes that a step may use, in its order.
    pub fn step_nodes(&self, request: &ResourceRequest) -> impl Iterator<Item = NodeId> {
        let named = request.nodes.only.iter().filter_map(move |name| self.node_by_name(name));
        let mut visited = BTreeSet::new();
        named.filter(move |node| visited.insert(*node))
    }

    /// Returns copies of the script's core pools on the nodes that a step requests, with all cores free.
    pub fn idle_script_pools(
        &self,
        script: JobId,
        request: &ResourceRequest,
        step: &StepRequest,
    ) -> impl Iterator<Item = (NodeId, NodeCorePool)> {
        let allocation = self.allocation_for_run(RunId::new(script, step.task));
        let is_by_thread = counts_threads(self, script);
        self.step_nodes(request).filter_map(move |node| {
            let mut cpus = &step.cpus;
            let mut devices = &step.devices[..];
            if let Some(allocation) = allocation {
                let held = allocation.holding(node)?;
                cpus = held.cpus;
                devices = held.devices;
            }
            let whole = &self.nodes.live(node)?.cores;
            if whole.core_count() == 0 {
                return None;
            }
            let pool = if is_by_thread {
                whole.by_thread().shared_pool(cpus, devices)
            } else {
                whole.shared_pool(cpus, devices)
            };
            Some((node, pool))
        })
    }

    /// The CPUs of a step on one of its nodes, in whole cores as Slurm counts them.
    #[must_use]
    pub fn step_cpus_on(&self, id: JobId, node: NodeId) -> u32 {
        let Some((run, request, _)) = self.step_request_of(id) else { return 0 };
        let takes_all_cores = matches!(&request.step_layout, Some(layout) if layout.takes_all_cores);
        let units = if takes_all_cores {
            let Some(pool) = self.core_pool_for_job(id, node) else { return 0 };
            pool.carved_core_count()
        } else {
            self.cores_on(id, node)
        };
        let cpus_per_core = self.cpus_per_core(node);
        if counts_threads(self, run.job) {
            units.next_multiple_of(cpus_per_core)
        } else {
            units * cpus_per_core
        }
    }

    pub fn devices_of_step(&self, id: JobId, node: NodeId) -> Vec<GresDevice> {
        let Some(live) = self.jobs.live(id) else { return Vec::new() };
        let Some(pool) = self.core_pool_for_job(id, node) else { return Vec::new() };
        let mut devices = Vec::new();
        for (_, share) in live.node_shares.iter() {
            if share.node == node {
                devices.extend(pool.device_pool.devices_of_cores(&share.held_cores()));
            }
        }
        devices
    }
}
