//! Which jobs have resources of a node, and what they have there.

use crate::jobs::view::JobView;
use crate::tables::Tables;
use dc_model::cluster::node_jobs::JobOnNode;
use dc_model::node::gres::gpu_indices;
use dc_model::wire::ScriptMemory;
use dc_model::{CpuSet, GresDevice, JobId, NodeId, SubtaskId};
use std::collections::BTreeSet;

fn shares_on_node(tables: &Tables, id: JobId, node: NodeId) -> impl Iterator<Item = u32> {
    let shares = tables.jobs.live(id).into_iter().flat_map(|live| live.node_shares.iter());
    shares.filter(move |(_, share)| share.node == node).map(|(number, _)| number)
}

fn ranks_on_node(tables: &Tables, view: &JobView<'_>, node: NodeId) -> Option<JobOnNode> {
    let job = view.job()?;
    let pool = &tables.nodes[node].cores;
    let shares = &tables.jobs[view.id].live.node_shares;
    let mut cores = Vec::new();
    let mut devices = Vec::new();
    let mut mem_bytes = 0;
    for number in shares_on_node(tables, view.id, node) {
        let share = shares.get(number)?;
        cores.extend(share.held_cores());
        mem_bytes += share.memory_bytes;
        devices.extend(
            job.running_in_share(number).flat_map(|running| running.placement.devices.iter().cloned()),
        );
    }
    let gpus = gpu_indices(&devices);
    if job.max_need().mem_bytes == 0 {
        mem_bytes =
            tables.queue_memory_max(view.id, node, cores.len() as u32, gpus.len() as u64).unwrap_or(0);
    }
    let cpus = pool.cpus_of(&cores);
    if cpus.is_empty() {
        return None;
    }
    Some(JobOnNode {
        id: view.id.0,
        number: view.id.0,
        uid: view.uid(),
        cpus,
        gpus,
        mem_bytes,
        ..JobOnNode::default()
    })
}

/// A script's allocation, or the tasks of an array.
fn scripts_on_node(tables: &Tables, view: &JobView<'_>, node: NodeId) -> Vec<JobOnNode> {
    let id = view.id;
    let describe = |task: Option<u32>, run: u32, cpus: &CpuSet, devices: &[GresDevice]| {
        let bound = || tables.bound_cpus_of_script(id, task, node);
        let task_key = task.map(|index| ScriptMemory::task_key(index, &bound()));
        let bytes = tables.script_memory_limit(id, task, node);
        let script_memory = Some(ScriptMemory { script: view.uuid(), task_key, bytes });
        JobOnNode {
            id: id.0,
            task,
            run,
            uid: view.uid(),
            cpus: cpus.clone(),
            gpus: gpu_indices(devices),
            mem_bytes: 0,
            script_memory,
            number: view.number_of(tables.decoded_array(id), task),
            addresses: Vec::new(),
        }
    };

    let of_task = |subtask: SubtaskId, cpus: &CpuSet, devices: &[GresDevice]| {
        let job = view.job()?;
        let index = job.spec().options.array.as_ref()?.index(subtask)?;
        Some(describe(Some(index), job.durable().subtasks.get(subtask.index())?.attempt.0, cpus, devices))
    };
    let mut tasks = Vec::new();
    if tables.uses_allocations(id) {
        for allocation in tables.allocation_for_job(id) {
            if let Some(held) = allocation.holding(node)
                && let Some(target) = allocation.target()
                && !allocation.is_ending()
            {
                match target.subtask {
                    Some(subtask) => tasks.extend(of_task(subtask, held.cpus, held.devices)),
                    None => tasks.push(describe(None, view.rerun_count() as u32, held.cpus, held.devices)),
                }
            }
        }
    } else if let Some(job) = view.job() {
        for running in shares_on_node(tables, id, node).flat_map(|number| job.running_in_share(number)) {
            let at = &running.placement;
            tasks.extend(of_task(running.subtask, &at.cpus.union(&at.allowed_cpus), &at.devices));
        }
    }
    tasks.sort_by_key(|script| script.task);
    tasks
}

impl Tables {
    /// The memory that each job has of a node, in bytes. That of steps is part of their script's.
    #[must_use]
    pub fn memory_bookings(&self, node: NodeId) -> Vec<(dc_model::JobUuid, u64)> {
        let mut bookings = Vec::new();
        for &id in self.nodes.live(node).into_iter().flat_map(|live| &live.jobs) {
            let Some(view) = self.job(id) else { continue };
            let live = &self.jobs[id].live;
            if self.allocation_of(id).unwrap_or(id) != id {
                continue;
            }
            let shares = live.node_shares.iter().filter(|(_, share)| share.node == node);
            let of_ranks: u64 = shares.map(|(_, share)| share.memory_bytes).sum();
            let of_allocations = self.allocation_memory_on(id, node);
            bookings.push((view.uuid(), of_ranks.max(of_allocations)));
        }
        bookings
    }

    /// The jobs, allocations and tasks of arrays on a node, in the order of the jobs' starts.
    #[must_use]
    pub fn jobs_on_node(&self, node: NodeId) -> Vec<JobOnNode> {
        let Some(live) = self.nodes.live(node) else { return Vec::new() };
        let mut views = Vec::new();
        for &id in &live.jobs {
            let is_outermost = self.allocation_of(id).unwrap_or(id) == id;
            if is_outermost
                && let Some(view) = self.job(id)
                && view.status().is_none()
            {
                views.push(view);
            }
        }
        views.sort_by_key(|view| (view.first_launch().is_none(), view.first_launch()));
        let mut jobs = Vec::new();
        for view in &views {
            if view.is_script() {
                jobs.extend(scripts_on_node(self, view, node));
            } else {
                jobs.extend(ranks_on_node(self, view, node));
            }
        }
        jobs
    }

    /// All nodes of a job that is on `node`, beginning with the one where its script or first rank runs.
    #[must_use]
    pub fn nodes_of_listed_job(&self, job: &JobOnNode, node: NodeId) -> Vec<NodeId> {
        let id = JobId(job.id);
        let Some(view) = self.job(id) else { return Vec::new() };
        if !view.is_script() {
            return view
                .job()
                .into_iter()
                .flat_map(|job| &job.durable().nodes)
                .copied()
                .map(NodeId)
                .collect();
        }
        let first = match self.placement_of(id, job.task) {
            Some(placement) => NodeId(placement.node),
            None => node,
        };
        self.nodes_of_task_with_lost(id, job.task, first)
    }

    /// The nodes on which a job has cores, with the number of cores on each.
    #[must_use]
    pub fn nodes_in_use(&self, id: JobId) -> Vec<(NodeId, u32)> {
        let mut nodes: Vec<_> = self.allocation_cores(id).collect();
        if nodes.is_empty()
            && let Some(live) = self.jobs.live(id)
        {
            let all: BTreeSet<_> = live.node_shares.iter().map(|(_, node_share)| node_share.node).collect();
            nodes.extend(all.into_iter().map(|node| (node, live.node_shares.cores_on(node))));
        }
        nodes
    }
}
