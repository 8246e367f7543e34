//! The cores and devices of a step on each of its nodes: what its script has there, and what the step takes.

use super::step_demand::StepDemand;
use crate::cluster::scheduling::placement;
use crate::cluster::{JobId, NodeId, RunId, Tables};
use dc_job::job::JobEvent;
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::{ResourceRequest, StepRequest};
use dc_model::{GresDevice, Tick};
use std::collections::BTreeSet;

/// Whether a script counts hardware threads as CPUs.
fn counts_threads(tables: &Tables, script: JobId) -> bool {
    matches!(tables.shape_of(script), Some(shape) if shape.counts_threads)
}

impl Tables {
    /// The nodes that a step may use, in its order.
    pub(super) fn step_nodes(&self, request: &ResourceRequest) -> impl Iterator<Item = NodeId> {
        let named = request.nodes.only.iter().filter_map(move |name| self.node_by_name(name));
        let mut visited = BTreeSet::new();
        named.filter(move |node| visited.insert(*node))
    }

    /// Returns copies of the script's core pools on the nodes that a step requests, with all cores free.
    pub(super) fn idle_script_pools(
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

    pub(crate) fn devices_of_step(&self, id: JobId, node: NodeId) -> Vec<GresDevice> {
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

/// Takes a step's cores on each of its nodes, and returns the events that tell the job. `chosen` returns the node
/// and the number of cores for an index among the nodes of `demand`.
pub(super) fn take_step_cores(
    tables: &mut Tables,
    now: Tick,
    id: JobId,
    demand: &StepDemand,
    chosen: impl Fn(usize) -> Option<(NodeId, u32)>,
) -> Vec<JobEvent> {
    let Some((.., step)) = tables.step_request_of(id) else { return Vec::new() };
    let turn = if step.overlaps { step.number } else { 0 };
    let shares_devices = step.resources.is_some();
    let mut events = Vec::new();
    let mut served = BTreeSet::new();
    // Ranks get their slots in the order of the node shares, so each run of tasks is one node share.
    for &(at, tasks) in &demand.runs {
        let Some((node, node_cores)) = chosen(at as usize) else { continue };
        let Some(on_node) = demand.nodes.get(at as usize) else { continue };
        let count = (u64::from(node_cores) * u64::from(tasks) / u64::from(on_node.tasks)).max(1) as u32;
        let Some(pool) = tables.core_pool_for_job_mut(id, node) else { continue };
        if pool.free_count() < count {
            continue;
        }
        // Shared devices come with the first run of tasks on a node.
        let has_devices = shares_devices && !served.insert(at);
        let (cores, devices) = if !has_devices && !on_node.devices.is_empty() {
            pool.pick_with_devices(count, &on_node.devices, if shares_devices { 1 } else { tasks })
        } else if turn > 0 {
            (pick_cores_round_robin(pool, count, turn), Vec::new())
        } else {
            (pool.pick_free_cores(count), Vec::new())
        };
        pool.device_pool.assign_with_cores(&cores, devices);
        let Some((_, joined)) = placement::take_node_share(tables, now, id, node, &cores, 0) else {
            continue;
        };
        for mut event in joined {
            if let JobEvent::NodeShareJoined(node_share) = &mut event {
                node_share.ranks_max = Some(tasks);
            }
            events.push(event);
        }
    }
    events
}

/// Picks cores for an overlapping step. Successive steps start at different cores.
fn pick_cores_round_robin(pool: &NodeCorePool, count: u32, turn: u32) -> Vec<u32> {
    let mut free = pool.pick_free_cores(pool.free_count());
    let first = turn as usize * count as usize % free.len();
    free.rotate_left(first);
    free.truncate(count as usize);
    free.sort_unstable();
    free
}
