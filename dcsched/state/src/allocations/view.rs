//! Finds allocations, and reads them alike, whether they are a script's or a task's.

use super::entry::AllocationEntry;
use super::steps::script_subtask;
use super::table::{Allocation, AllocationKey, NodePools, PoolCopy, PoolsKey};
use crate::tables::Tables;
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::{HoldingShare, NodeHolding, RunId, Target};
use dc_model::{CpuSet, GresDevice, JobId, NodeId, SubtaskId};
use std::collections::BTreeSet;

/// What an allocation holds on a node, also while that node is away.
#[derive(Clone, Copy, Debug)]
pub struct Holding<'a> {
    pub node: NodeId,
    pub cpus: &'a CpuSet,
    pub devices: &'a [GresDevice],
    pub share: HoldingShare,
}

impl<'a> Holding<'a> {
    fn of_task(held: &'a NodeHolding) -> Self {
        Self { node: held.node, cpus: &held.cpus, devices: &held.devices, share: held.share }
    }

    fn of_entry(entry: &'a AllocationEntry, node: NodeId, cpus: &'a CpuSet) -> Self {
        let devices = entry.devices.get(&node).map(Vec::as_slice).unwrap_or_default();
        let share = entry.shares.get(&node).copied().unwrap_or_default();
        Self { node, cpus, devices, share }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct AllocationView<'a> {
    pub key: AllocationKey,
    live: &'a Allocation,
    /// The journalled half of a job's own allocation.
    pub entry: Option<&'a AllocationEntry>,
}

impl<'a> AllocationView<'a> {
    /// Tells the allocations of one job apart.
    pub fn number(self) -> u32 {
        self.key.number
    }

    /// The job or task that runs in the allocation; `None` while it waits for a task.
    pub fn target(self) -> Option<Target> {
        match &self.live.task {
            Some(task) => Some(Target::subtask(self.key.job, task.subtask?)),
            None => Some(Target::whole(self.key.job)),
        }
    }

    pub fn pools(self) -> &'a NodePools {
        &self.live.pools
    }

    /// The unfinished jobs in the allocation, including the job whose own it is.
    pub fn jobs(self) -> &'a BTreeSet<JobId> {
        &self.live.jobs
    }

    pub fn holdings(self) -> impl Iterator<Item = Holding<'a>> {
        let of_entry = self.entry.into_iter().flat_map(|entry| {
            entry.cpus_by_node.iter().map(move |(node, cpus)| Holding::of_entry(entry, *node, cpus))
        });
        of_entry.chain(self.task_holdings().iter().map(Holding::of_task))
    }

    pub fn holding(self, node: NodeId) -> Option<Holding<'a>> {
        match self.entry {
            Some(entry) => Some(Holding::of_entry(entry, node, entry.cpus_by_node.get(&node)?)),
            None => self.holdings().find(|held| held.node == node),
        }
    }

    /// The nodes that the allocation holds or waits for.
    pub fn node_count(self) -> usize {
        match self.entry {
            Some(entry) => entry.cpus_by_node.len() + entry.missing_node_count(),
            None => self.task_holdings().len(),
        }
    }

    /// Whether the script's variables name a node that the allocation cannot use.
    pub fn has_lost_node(self) -> bool {
        match self.entry {
            Some(entry) => entry.has_lost_node,
            None => {
                self.pools().len() < self.node_count()
                    || matches!(&self.live.task, Some(task) if task.has_replaced_node)
            }
        }
    }

    /// Whether its task has ended, and the allocation only waits for the journal or for the task's jobs.
    pub fn is_ending(self) -> bool {
        match &self.live.task {
            Some(task) => task.end_seq.is_some(),
            None => false,
        }
    }

    /// The array's node share in which a task's script runs.
    pub fn script_share(self) -> Option<u32> {
        self.live.task.as_ref()?.script_share
    }

    pub fn task_holdings(self) -> &'a [NodeHolding] {
        match &self.live.task {
            Some(task) => &task.holdings,
            None => &[],
        }
    }
}

impl Tables {
    fn allocation_view<'a>(&'a self, key: AllocationKey, live: &'a Allocation) -> AllocationView<'a> {
        let entry = if key.is_own() { self.durable.allocations.get(&key.job).map(Box::as_ref) } else { None };
        AllocationView { key, live, entry }
    }

    pub fn allocation_by_key(&self, key: AllocationKey) -> Option<AllocationView<'_>> {
        Some(self.allocation_view(key, self.allocations.get(key)?))
    }

    /// The allocation that is for all of a job.
    pub fn own_allocation(&self, id: JobId) -> Option<AllocationView<'_>> {
        self.allocation_by_key(AllocationKey::own(id))
    }

    /// A job's own allocation, or those of its tasks.
    pub fn allocation_for_job(&self, id: JobId) -> impl Iterator<Item = AllocationView<'_>> {
        self.allocations.of_job(id).map(move |(key, live)| self.allocation_view(key, live))
    }

    /// The allocation in which a script or task runs.
    pub fn allocation_for_run(&self, run: RunId) -> Option<AllocationView<'_>> {
        self.allocation_for_task(run).or_else(|| self.own_allocation(run.job))
    }

    /// The allocation that is for this subtask alone.
    pub fn allocation_for_subtask(&self, array: JobId, subtask: SubtaskId) -> Option<AllocationView<'_>> {
        self.allocation_by_key(self.allocations.key_of_subtask(array, subtask)?)
    }

    pub fn allocation_for_task(&self, run: RunId) -> Option<AllocationView<'_>> {
        if !self.allocations.has_bound_tasks() {
            return None;
        }
        let subtask = script_subtask(self.decoded_job(run.job)?, run.task)?;
        self.allocation_for_subtask(run.job, subtask)
    }

    /// The unfinished jobs in a job's own allocation, including that job.
    pub fn jobs_in(&self, id: JobId) -> impl Iterator<Item = JobId> {
        let own = self.allocations.get(AllocationKey::own(id));
        own.into_iter().flat_map(|own| own.jobs.iter().copied())
    }

    /// The unfinished jobs that were submitted into a job's own allocation.
    pub fn inner_jobs(&self, id: JobId) -> impl Iterator<Item = JobId> {
        self.jobs_in(id).filter(move |inner| *inner != id)
    }

    /// Whether a job, or each of its tasks, starts by getting an allocation.
    pub fn uses_allocations(&self, id: JobId) -> bool {
        self.durable.allocations.contains_key(&id) || self.has_task_allocations(id)
    }

    fn pools_key(&self, id: JobId, allocation: JobId) -> PoolsKey {
        if let Some(copy) = self.pool_copy_of_step(id) {
            return PoolsKey::Copy(copy);
        }
        if let Some(key) = self.allocations.key_of_parent_task(id) {
            return PoolsKey::Jobs(key);
        }
        if id == allocation {
            PoolsKey::Script(id)
        } else if self.gathers.has_gather_of(allocation) {
            PoolsKey::Copy(PoolCopy::GatherOf(allocation))
        } else {
            PoolsKey::Jobs(AllocationKey::own(allocation))
        }
    }

    /// The core pools from which a job in an allocation takes its cores.
    pub fn allocation_pools(&self, id: JobId, allocation: JobId) -> Option<&NodePools> {
        self.allocations.pools(self.pools_key(id, allocation))
    }

    /// The pool on a node that a job takes cores from: its allocation's, or the node's own.
    pub fn core_pool_for_job(&self, id: JobId, node: NodeId) -> Option<&NodeCorePool> {
        match self.allocation_of(id) {
            Some(allocation) => self.allocation_pools(id, allocation)?.get(&node),
            None => self.nodes.live(node).map(|node| &node.cores),
        }
    }

    pub fn core_pool_for_job_mut(&mut self, id: JobId, node: NodeId) -> Option<&mut NodeCorePool> {
        match self.allocation_of(id) {
            Some(allocation) => {
                let key = self.pools_key(id, allocation);
                self.allocations.pools_mut(key)?.get_mut(&node)
            }
            // The core of a task's script is one of the task's allocation.
            None if self.has_task_allocations(id) => None,
            None => self.nodes.live_mut(node).map(|node| &mut node.cores),
        }
    }
}
