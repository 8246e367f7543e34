//! Counts what groups of jobs have submitted and hold, and checks that against their limits.

use crate::budgets::BudgetClaim;
use crate::fair_share::UsageRates;
use crate::limit_table::{AppliedLimit, JobGroup};
use crate::pending_queues::Subqueue;
use crate::pending_reason::PendingReason;
use crate::queue_index::QueueIndex;
use dc_model::cluster::{LimitResource, ResourceRequest};
use dc_model::{JobId, NodeId};
use dcsched_fit::{HeldAmounts, HeldResource, count_is};
use std::collections::BTreeMap;

/// What a job holds, and what that costs.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct HeldLoad {
    pub amounts: HeldAmounts,
    pub rates: UsageRates,
    pub budget_claim: BudgetClaim,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct JobLoad {
    pub queued: QueuedAmounts,
    pub held: HeldLoad,
}

pub type CoresByNode = BTreeMap<NodeId, u32>;

/// The sums over one [`JobGroup`].
#[derive(Default, Debug)]
pub struct LimitCounter {
    pub queued: QueuedAmounts,
    pub held: HeldAmounts,
    /// Empty unless a rule of the site depends on nodes.
    pub cores_by_node: CoresByNode,
}

impl LimitCounter {
    pub fn amount_of(&self, resource: HeldResource) -> u64 {
        match resource {
            HeldResource::Nodes => self.cores_by_node.len() as u64,
            _ => self.held.get(resource),
        }
    }
}

/// Where a running job has cores, and the counters that have them.
#[derive(PartialEq, Debug)]
struct CountedNodes {
    counters: Vec<usize>,
    cores_by_node: CoresByNode,
}

static NOTHING: LimitCounter = LimitCounter {
    queued: QueuedAmounts { jobs: 0, submitted: 0, subtasks: 0, bytes: 0 },
    held: HeldAmounts::NONE,
    cores_by_node: BTreeMap::new(),
};

#[derive(Default, Debug)]
pub struct LimitCounters {
    counters: Vec<LimitCounter>,
    counter_by_group: BTreeMap<JobGroup, usize>,
    nodes_by_job: BTreeMap<JobId, CountedNodes>,
}

impl LimitCounters {
    /// Finds or creates the counter of a group, and returns its index.
    pub fn ensure_counter(&mut self, group: JobGroup) -> usize {
        *self.counter_by_group.entry(group).or_insert_with(|| {
            self.counters.push(LimitCounter::default());
            self.counters.len() - 1
        })
    }

    pub fn of_group(&self, group: JobGroup) -> &LimitCounter {
        match self.counter_by_group.get(&group) {
            Some(at) => &self.counters[*at],
            None => &NOTHING,
        }
    }

    /// Whether one of these counters is that of a group.
    pub fn is_among(&self, group: JobGroup, counters: &[usize]) -> bool {
        matches!(self.counter_by_group.get(&group), Some(at) if counters.contains(at))
    }

    /// Whether a job's cores on nodes count for a group.
    pub fn has_nodes_in(&self, id: JobId, group: JobGroup) -> bool {
        matches!(self.nodes_by_job.get(&id), Some(counted) if self.is_among(group, &counted.counters))
    }

    pub fn nodes_of_job(&self, id: JobId) -> &CoresByNode {
        match self.nodes_by_job.get(&id) {
            Some(counted) => &counted.cores_by_node,
            None => &NOTHING.cores_by_node,
        }
    }

    #[inline]
    pub fn update_load(&mut self, counter: usize, old: &JobLoad, new: &JobLoad) {
        let counter = &mut self.counters[counter];
        counter.queued.replace(&old.queued, &new.queued);
        counter.held.subtract(&old.held.amounts);
        counter.held.add(&new.held.amounts);
    }

    /// Replaces the cores on nodes that a job adds to counters.
    pub fn update_nodes(&mut self, id: JobId, counters: Vec<usize>, cores_by_node: CoresByNode) {
        let new = CountedNodes { counters, cores_by_node };
        if self.nodes_by_job.get(&id) == Some(&new) {
            return;
        }
        if let Some(old) = self.nodes_by_job.remove(&id) {
            for counter in old.counters {
                let all = &mut self.counters[counter].cores_by_node;
                for (node, cores) in &old.cores_by_node {
                    let left = all.remove(node).unwrap_or(0).saturating_sub(*cores);
                    if left > 0 {
                        all.insert(*node, left);
                    }
                }
            }
        }
        if new.cores_by_node.is_empty() {
            return;
        }
        for counter in &new.counters {
            for (node, cores) in &new.cores_by_node {
                *self.counters[*counter].cores_by_node.entry(*node).or_default() += cores;
            }
        }
        self.nodes_by_job.insert(id, new);
    }
}

/// What a job asks of the limits when it is submitted or changed.
#[derive(Clone, Copy, Default, Debug)]
pub struct JobDemand {
    pub queued: QueuedAmounts,
    /// The least that the job, or one task of an array, can start with.
    pub at_start: HeldAmounts,
}

fn in_use_text(limit: &AppliedLimit, used: u64) -> String {
    match limit.resource {
        LimitResource::Memory => format!("{} is in use", limit.resource.format_amount(used)),
        _ => format!("{} in use", count_is(used)),
    }
}

impl QueueIndex {
    /// Refuses a job that would exceed a limit. What the job holds only needs to fit while nothing else runs.
    /// `uncounted` has the other jobs that arrive with it.
    pub fn check_limit(
        &self,
        limit: &AppliedLimit,
        uncounted: &QueuedAmounts,
        job: &JobDemand,
    ) -> Result<(), String> {
        let mut used = 0;
        let mut more = 0;
        if let Some(resource) = limit.held {
            more = job.at_start.get(resource);
        } else if let Some(group) = limit.group
            && let Some(queued) = job.queued.get(&limit.resource)
        {
            let sums = [&self.limits().of_group(group).queued, uncounted];
            used = sums.iter().filter_map(|sum| sum.get(&limit.resource)).sum();
            more = queued;
        }
        if more == 0 || used + more <= limit.max {
            return Ok(());
        }
        let text = self.policy().limit_text(limit);
        if matches!(limit.held, Some(HeldResource::GpusOfType(_))) {
            Err(format!(
                "the job counts with {}, and {text}: ask for fewer, or name another type",
                limit.amount_text(more)
            ))
        } else if limit.max == 0 {
            Err(format!("{text}: ask an operator"))
        } else if more > limit.max {
            Err(format!("the job needs {}, and {text}: submit a smaller one", limit.amount_text(more)))
        } else {
            Err(format!("{text}, and {}: submit the job when others have ended", in_use_text(limit, used)))
        }
    }

    pub fn check_limits(&self, limits: &[AppliedLimit], job: &JobDemand) -> Result<(), String> {
        limits.iter().try_for_each(|limit| self.check_limit(limit, &QueuedAmounts::default(), job))
    }

    /// How much counts against a limit on a held resource. `own` is what a limit on each job counts.
    pub fn used_of(&self, limit: &AppliedLimit, resource: HeldResource, own: &HeldAmounts) -> u64 {
        match limit.group {
            Some(group) => self.limits().of_group(group).amount_of(resource),
            None => own.get(resource),
        }
    }

    /// How much a job may add under a limit. It may share the nodes that other jobs of its group have.
    pub fn room_under(&self, limit: &AppliedLimit, resource: HeldResource, own: &HeldAmounts) -> u64 {
        if resource == HeldResource::Nodes && limit.group.is_some() {
            return limit.max;
        }
        limit.max.saturating_sub(self.used_of(limit, resource, own))
    }

    pub fn exceeds_a_limit(&self, subqueue: &Subqueue) -> bool {
        let none = HeldAmounts::NONE;
        subqueue.held_limits().any(|(limit, resource)| self.used_of(limit, resource, &none) > limit.max)
    }

    /// The pending reason of a job that waits at a limit.
    pub fn limit_reason(&self, limit: &AppliedLimit, resource: HeldResource) -> PendingReason {
        let mut text = self.policy().limit_text(limit);
        if limit.group.is_some() {
            text +=
                &format!(", and {}", in_use_text(limit, self.used_of(limit, resource, &HeldAmounts::NONE)));
        }
        PendingReason { code: limit.slurm_reason_code(), text }
    }
}

/// What counts from a job's submission to its end. At a limit on it a job is refused.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct QueuedAmounts {
    pub jobs: u64,
    /// 1 for a job; for an array its tasks that have not ended.
    pub submitted: u64,
    pub subtasks: u64,
    pub bytes: u64,
}

impl QueuedAmounts {
    pub fn of_request(request: &ResourceRequest, record_bytes: usize, submitted: u64) -> Self {
        let bytes = (record_bytes + request.inputs.len() + request.resume_state.len()) as u64;
        Self { jobs: 1, submitted, subtasks: request.scheduling.subtasks.into(), bytes }
    }

    /// `None` for a resource of another kind.
    pub fn get(&self, resource: &LimitResource) -> Option<u64> {
        match resource {
            LimitResource::Jobs => Some(self.jobs),
            LimitResource::Submitted => Some(self.submitted),
            LimitResource::Subtasks => Some(self.subtasks),
            LimitResource::Bytes => Some(self.bytes),
            _ => None,
        }
    }

    /// Updates a sum: subtracts one job's `old` amounts and adds its `new` ones.
    pub fn replace(&mut self, old: &Self, new: &Self) {
        self.jobs = self.jobs - old.jobs + new.jobs;
        self.submitted = self.submitted - old.submitted + new.submitted;
        self.subtasks = self.subtasks - old.subtasks + new.subtasks;
        self.bytes = self.bytes - old.bytes + new.bytes;
    }
}
