//! The live state of all allocations, and all core pools that are not a node's own. A task without an allocation has
//! no entry.

use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::{NodeHolding, RunId};
use dc_model::{JobId, NodeId, SubtaskId};
use std::collections::{BTreeMap, BTreeSet};

/// A node that is away has no pool.
pub type NodePools = BTreeMap<NodeId, NodeCorePool>;

/// A task's allocation is chosen before the task is known, so a [`RunId`] cannot be its key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct AllocationKey {
    pub job: JobId,
    /// 0 for the job's own allocation; else a number that no other allocation of a task has had.
    pub number: u32,
}

impl AllocationKey {
    pub fn own(job: JobId) -> Self {
        Self { job, number: 0 }
    }

    pub fn is_own(self) -> bool {
        self.number == 0
    }
}

#[derive(Default, Debug)]
pub struct Allocation {
    /// The pools of the steps and other jobs in the allocation.
    pub pools: NodePools,
    /// A second pool of the same cores for a script, so that the script's cores stay free for its steps.
    pub script_pools: NodePools,
    /// The unfinished jobs in the allocation. A script is one of them; an array with an allocation for each task is not.
    pub jobs: BTreeSet<JobId>,
    /// `None` for a job's own allocation, whose holdings are in the journalled state.
    pub task: Option<Box<Task>>,
}

/// What only the allocation of an array's task has.
#[derive(Default, Debug)]
pub struct Task {
    /// The task's script runs on the first.
    pub holdings: Vec<NodeHolding>,
    /// `None` until a task is launched, and once that task runs again elsewhere.
    pub subtask: Option<SubtaskId>,
    /// The array's node share for the script; `None` after a restart, until the task is adopted.
    pub script_share: Option<u32>,
    /// Once the task has ended: the journal's sequence number at that time. Accounting looks up a task's nodes when its
    /// end is written, so the allocation lasts until that is durable.
    pub end_seq: Option<u64>,
    /// The end of the gap in the schedule that the allocation was chosen for.
    pub gap_end: Option<dc_model::Tick>,
    /// Another node has taken the place of one that the task's variables name.
    pub has_replaced_node: bool,
}

/// Names pools that are copies of cores which others use at the same time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum PoolCopy {
    /// The copy that all steps of a run share, if they cannot use the pools of an allocation.
    Steps(RunId),
    OverlappingStep(JobId),
    /// The copy for the gather of this job's results.
    GatherOf(JobId),
}

#[derive(Clone, Copy, Debug)]
pub enum PoolsKey {
    Jobs(AllocationKey),
    Script(JobId),
    Copy(PoolCopy),
}

#[derive(Default, Debug)]
pub struct AllocationTable {
    /// The entries are boxed, because rising keys leave the nodes of a map half empty.
    all: BTreeMap<AllocationKey, Box<Allocation>>,
    /// The keys of tasks' allocations, which are few among those of a long queue.
    task_keys: BTreeSet<AllocationKey>,
    by_subtask: BTreeMap<(JobId, SubtaskId), AllocationKey>,
    /// The allocation of each job that a task has submitted.
    by_inner_job: BTreeMap<JobId, AllocationKey>,
    copies: BTreeMap<PoolCopy, NodePools>,
    /// Arrays with allocations that wait for the journal.
    awaiting_sync: BTreeSet<JobId>,
    /// The allocations of tasks that may lack a node.
    incomplete: BTreeSet<AllocationKey>,
    last_number: u32,
}

impl AllocationTable {
    /// Adds a job's own allocation, which has no cores yet.
    pub fn add_own(&mut self, job: JobId) {
        self.all.insert(AllocationKey::own(job), Box::default());
    }

    /// Whether a job has one allocation for all of it. It has from its submission on.
    pub fn has_own(&self, job: JobId) -> bool {
        self.all.contains_key(&AllocationKey::own(job))
    }

    /// Whether a job or one of its tasks has an allocation.
    pub fn has_any(&self, job: JobId) -> bool {
        self.of_job(job).next().is_some()
    }

    pub fn has_any_of_tasks(&self, array: JobId) -> bool {
        self.last_number > 0 && self.of_job(array).any(|(key, _)| !key.is_own())
    }

    pub fn copy(&self, key: PoolCopy) -> Option<&NodePools> {
        self.copies.get(&key)
    }

    /// Adds pools to a copy, on the nodes where it has none.
    pub fn extend_copy(&mut self, key: PoolCopy, pools: impl IntoIterator<Item = (NodeId, NodeCorePool)>) {
        let copy = self.copies.entry(key).or_default();
        for (node, pool) in pools {
            copy.entry(node).or_insert(pool);
        }
    }

    pub fn remove_copy(&mut self, key: PoolCopy) {
        self.copies.remove(&key);
    }

    pub fn take_arrays_awaiting_sync(&mut self) -> BTreeSet<JobId> {
        std::mem::take(&mut self.awaiting_sync)
    }

    pub fn set_incomplete(&mut self, key: AllocationKey, is_incomplete: bool) {
        if is_incomplete {
            self.incomplete.insert(key);
        } else {
            self.incomplete.remove(&key);
        }
    }

    pub fn incomplete_tasks(&self) -> Vec<AllocationKey> {
        self.incomplete.iter().copied().collect()
    }

    pub fn await_sync(&mut self, array: JobId) {
        self.awaiting_sync.insert(array);
    }

    pub fn add_task(&mut self, array: JobId, holdings: Vec<NodeHolding>) -> AllocationKey {
        self.last_number = self.last_number.checked_add(1).unwrap_or(1);
        let key = AllocationKey { job: array, number: self.last_number };
        let task = Box::new(Task { holdings, ..Task::default() });
        self.all.insert(key, Box::new(Allocation { task: Some(task), ..Allocation::default() }));
        self.task_keys.insert(key);
        key
    }

    /// Makes an allocation that of a task. Returns the task that had it before, if that is another.
    pub fn bind(&mut self, key: AllocationKey, subtask: SubtaskId) -> Option<SubtaskId> {
        if let Some(old_key) = self.by_subtask.insert((key.job, subtask), key)
            && let Some(old) = self.task_mut(old_key)
        {
            old.subtask = None;
        }
        let before = self.task_mut(key)?.subtask.replace(subtask)?;
        self.by_subtask.remove(&(key.job, before));
        Some(before)
    }

    pub fn remove(&mut self, key: AllocationKey) -> Option<Box<Allocation>> {
        let allocation = self.all.remove(&key)?;
        self.task_keys.remove(&key);
        if let Some(task) = &allocation.task
            && let Some(subtask) = task.subtask
        {
            self.by_subtask.remove(&(key.job, subtask));
        }
        Some(allocation)
    }

    pub fn enter(&mut self, key: AllocationKey, job: JobId) {
        let Some(allocation) = self.all.get_mut(&key) else { return };
        allocation.jobs.insert(job);
        if !key.is_own() {
            self.by_inner_job.insert(job, key);
        }
    }

    pub fn leave(&mut self, key: AllocationKey, job: JobId) {
        self.by_inner_job.remove(&job);
        if let Some(allocation) = self.all.get_mut(&key) {
            allocation.jobs.remove(&job);
        }
    }

    pub fn get(&self, key: AllocationKey) -> Option<&Allocation> {
        self.all.get(&key).map(Box::as_ref)
    }

    pub fn get_mut(&mut self, key: AllocationKey) -> Option<&mut Allocation> {
        self.all.get_mut(&key).map(Box::as_mut)
    }

    pub fn task_mut(&mut self, key: AllocationKey) -> Option<&mut Task> {
        self.get_mut(key)?.task.as_deref_mut()
    }

    pub fn iter(&self) -> impl Iterator<Item = (AllocationKey, &Allocation)> {
        self.all.iter().map(|(key, allocation)| (*key, allocation.as_ref()))
    }

    pub fn task_keys(&self) -> impl Iterator<Item = AllocationKey> {
        self.task_keys.iter().copied()
    }

    pub fn of_job(&self, job: JobId) -> impl Iterator<Item = (AllocationKey, &Allocation)> {
        let keys = AllocationKey::own(job)..=AllocationKey { job, number: u32::MAX };
        self.all.range(keys).map(|(key, allocation)| (*key, allocation.as_ref()))
    }

    pub fn has_bound_tasks(&self) -> bool {
        !self.by_subtask.is_empty()
    }

    pub fn key_of_subtask(&self, array: JobId, subtask: SubtaskId) -> Option<AllocationKey> {
        self.by_subtask.get(&(array, subtask)).copied()
    }

    /// The allocation of the task that has submitted a job.
    pub fn key_of_parent_task(&self, job: JobId) -> Option<AllocationKey> {
        self.by_inner_job.get(&job).copied()
    }

    pub fn pools(&self, key: PoolsKey) -> Option<&NodePools> {
        match key {
            PoolsKey::Jobs(key) => Some(&self.get(key)?.pools),
            PoolsKey::Script(job) => Some(&self.get(AllocationKey::own(job))?.script_pools),
            PoolsKey::Copy(key) => self.copies.get(&key),
        }
    }

    pub fn pools_mut(&mut self, key: PoolsKey) -> Option<&mut NodePools> {
        match key {
            PoolsKey::Jobs(key) => Some(&mut self.get_mut(key)?.pools),
            PoolsKey::Script(job) => Some(&mut self.get_mut(AllocationKey::own(job))?.script_pools),
            PoolsKey::Copy(key) => self.copies.get_mut(&key),
        }
    }
}
