//! A job's multifactor priority, and the order in which a scheduling pass visits pending jobs.

use crate::cluster::planning::demand::node_fit::min_cores_to_start;
use crate::cluster::planning::demand::predict::{eligible_since, job_duration};
use crate::cluster::planning::demand::queue_nodes::queue_size;
use dc_job::cost::mul_div;
use dc_model::cluster::Change;
use dc_model::cluster::query::pending::PriorityFactors;
use dc_model::{JobId, Tick};
use dcsched_fit::SECOND_NS;
use dcsched_policy::{AGING_JOBS_MAX, DAY_NS, DurationEstimate, PriorityKey, Subqueue};
use dcsched_state::Tables;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound;

/// A job up to this duration in ns gets the full priority for being short. That falls with each doubling of the
/// duration, [`SIZE_FACTOR_DOUBLINGS`] times.
const SHORT_JOB_NS: u64 = 60 * SECOND_NS;
const SIZE_FACTOR_DOUBLINGS: u32 = 13;

/// An iterator over pending jobs by priority, which merges the subqueues by their next jobs. The first jobs of visited
/// subqueues may change meanwhile.
#[derive(Default)]
pub(crate) struct PriorityWalk {
    last_head: Option<PriorityKey>,
    visited: BTreeSet<usize>,
    /// The next job of each visited subqueue that the walk continues.
    successors: BTreeSet<PriorityKey>,
}

impl PriorityWalk {
    pub fn new(tables: &Tables) -> Self {
        Self { successors: turns_ahead_of_queue(tables).collect(), ..Self::default() }
    }

    pub fn next(&mut self, tables: &Tables) -> Option<PriorityKey> {
        let after = match self.last_head {
            Some(last) => Bound::Excluded(last),
            None => Bound::Unbounded,
        };
        let mut later_heads = tables.queue_index.heads().range((after, Bound::Unbounded));
        let Some(head) = later_heads.find(|head| !self.visited.contains(&head.subqueue)) else {
            return self.successors.pop_first();
        };
        if let Some(successor) = self.successors.first()
            && successor <= head
        {
            return self.successors.pop_first();
        }
        self.visited.insert(head.subqueue);
        self.last_head = Some(*head);
        self.last_head
    }

    /// Continues the walk with the next job in the subqueue of a visited job.
    pub fn continue_subqueue(&mut self, tables: &Tables, visited: PriorityKey) {
        if !visited.is_regular_turn {
            return;
        }
        let next = tables.queue_index.subqueue(visited.subqueue).pending.after(visited.id, visited.order);
        self.successors.extend(next.and_then(|id| priority_key_in(tables, id, visited.subqueue)));
    }
}

pub(crate) fn age_ns(tables: &Tables, id: JobId, subqueue: &Subqueue) -> u64 {
    let index = &tables.queue_index;
    let aging_since = subqueue.last_start_times.get(AGING_JOBS_MAX - 1).copied().unwrap_or(0);
    let since = eligible_since(tables, id).max(aging_since);
    let waited_ns = index.fair_share.refreshed_at().unwrap_or(index.now()).saturating_sub(since);
    waited_ns.min(index.policy().age_max_ns)
}

/// A job's duration if it had its queue to itself.
pub(crate) fn best_case_duration(tables: &Tables, id: JobId, subqueue: &Subqueue) -> DurationEstimate {
    let cores = queue_size(tables, subqueue.queue).cores;
    job_duration(tables, id, if cores > 0 { cores } else { u64::MAX })
}

/// A job's size factor in its priority, which favours short jobs and wide jobs. Short jobs first lower the mean
/// wait. Wide jobs first lower the longest, since they find no gaps.
fn size_factor(tables: &Tables, id: JobId, subqueue: &Subqueue) -> u64 {
    // In replays of real logs a prediction gave no better order than the time limit.
    let length = best_case_duration(tables, id, subqueue);
    let expected_ns = length.limit_ns.or(length.expected_ns()).unwrap_or(DAY_NS);
    let units =
        mul_div(expected_ns, subqueue.pending.count().div_ceil(AGING_JOBS_MAX).max(1) as u64, SHORT_JOB_NS);
    // The fourth power gives the logarithm in quarters.
    let quarters = units.clamp(1, 1 << SIZE_FACTOR_DOUBLINGS).pow(4).ilog2();
    let quarters_max = 4 * SIZE_FACTOR_DOUBLINGS;
    let weight = tables.queue_index.policy().size_weight;
    let short = mul_div(weight, (quarters_max - quarters).into(), quarters_max.into());
    let cores = match tables.jobs.get(id) {
        Some(entry) => entry.resource_request.scheduling.cores_min,
        None => 1,
    };
    let queue_cores = queue_size(tables, subqueue.queue).cores;
    let wide = mul_div(weight, queue_cores.min(cores.into()), queue_cores);
    (2 * short + wide) / 3
}

/// The most that each factor of a priority can be. An operator's boost counts as it is.
#[must_use]
pub fn priority_weights(tables: &Tables) -> PriorityFactors {
    let policy = tables.queue_index.policy();
    PriorityFactors {
        age: policy.age_weight,
        size: policy.size_weight,
        fair_share: policy.share_weight,
        queue: policy.queues.iter().map(|queue| queue.priority).max().unwrap_or(0),
        qos: policy.qos.iter().map(|qos| qos.priority).max().unwrap_or(0),
        boost: 1,
        nice: 0,
    }
}

#[must_use]
pub fn priority_factors(tables: &Tables, id: JobId) -> Option<PriorityFactors> {
    let index = &tables.queue_index;
    let policy = index.policy();
    let subqueue = index.subqueue_of(id)?;
    let fair_share_permille = index.association(subqueue.association).fair_share_permille;
    Some(PriorityFactors {
        age: mul_div(policy.age_weight, age_ns(tables, id, subqueue), policy.age_max_ns),
        size: size_factor(tables, id, subqueue),
        fair_share: mul_div(policy.share_weight, fair_share_permille, 1000),
        queue: policy.queues[subqueue.queue].priority,
        qos: match subqueue.class.qos {
            Some(qos) => policy.qos[qos].priority,
            None => 0,
        },
        boost: subqueue.priority_boost.into(),
        nice: index.job(id)?.order.nice,
    })
}

pub(crate) fn priority_key(tables: &Tables, id: JobId) -> Option<PriorityKey> {
    priority_key_in(tables, id, tables.queue_index.job(id)?.subqueue)
}

/// A job's sort key in one of its subqueues. Only the queue's factor differs between them.
pub(crate) fn priority_key_in(tables: &Tables, id: JobId, at: usize) -> Option<PriorityKey> {
    let index = &tables.queue_index;
    let indexed = index.job(id)?;
    let subqueue = index.subqueue(at);
    let mut since = subqueue.head_since;
    // A head that can never run must not keep the rest of its subqueue from becoming overdue.
    if subqueue.pending.first() != Some(id) {
        let last_start = subqueue.last_start_times.front().copied().unwrap_or(0);
        since = since.max(last_start).max(eligible_since(tables, id));
    }
    let has_run = index.jobs_with_cores().contains(&id) && !tables.is_waiting_for_nodes(id);
    let is_overdue = !has_run && index.now().saturating_sub(since) >= index.policy().overdue_ns;
    let mut factors = priority_factors(tables, id)?;
    factors.queue = index.policy().queues[subqueue.queue].priority;
    let queue_preference = match index.other_subqueues(id).iter().position(|other| *other == at) {
        Some(position) => position + 1,
        None => 0,
    };
    Some(PriorityKey {
        precedence: index.site().precedence(subqueue.preemption_class()),
        is_regular_turn: true,
        overdue_since: if is_overdue { since } else { Tick::MAX },
        priority: Reverse(factors.sum_less_nice()),
        id,
        queue_preference,
        subqueue: at,
        order: indexed.order,
    })
}

/// Completes the change that puts a job before its user's other jobs. It gives up its `--nice` for that.
pub(crate) fn complete_move_to_top(tables: &Tables, id: JobId, change: &mut Change) {
    let index = &tables.queue_index;
    let jobs = &tables.jobs;
    let Some(own) = jobs.get(id) else { return };
    if matches!(index.job(id), Some(indexed) if indexed.order.nice > 0) {
        change.nice = Some(0);
    }
    // The index of pending jobs lacks those that are held or wait for a time, and these keep their rank.
    let of_user = jobs.iter().map(|(_, job)| job).filter(|job| job.uid == own.uid && job.end.is_none());
    let highest = of_user.map(|job| job.resource_request.top_rank).max().unwrap_or(0);
    change.top_rank = Some(highest.saturating_add(1));
}

/// A pending job that is scheduled before this one.
pub(crate) fn job_ahead_of(tables: &Tables, id: JobId) -> Option<JobId> {
    let index = &tables.queue_index;
    let subqueue = index.job(id)?.subqueue;
    let is_ahead = |other: PriorityKey| matches!(priority_key(tables, id), Some(own) if other < own);
    if let Some(moved) = turns_ahead_of_queue(tables).min()
        && is_ahead(moved)
    {
        return if moved.id == id { None } else { Some(moved.id) };
    }
    if let Some(head) = index.heads().iter().find(|head| head.subqueue != subqueue && head.id != id)
        && is_ahead(*head)
    {
        return Some(head.id);
    }
    let place = |id: JobId| Some((index.job(id)?.order, id));
    index.subqueue(subqueue).pending.first().filter(|first| place(*first) < place(id))
}

/// The extra turns of the moved jobs that wait for cores.
fn turns_ahead_of_queue(tables: &Tables) -> impl Iterator<Item = PriorityKey> {
    let waiting = tables.jobs.moved().ahead().iter().filter(move |id| is_ahead_of_queue(tables, **id));
    waiting.filter_map(move |id| Some(priority_key(tables, *id)?.ahead_of_queue()))
}

pub(crate) fn is_ahead_of_queue(tables: &Tables, id: JobId) -> bool {
    let Some(subqueue) = tables.queue_index.subqueue_of(id) else { return false };
    subqueue.pending.contains(&id) && cores_due_after_move(tables, id) > 0
}

/// The most cores that a job may take ahead of the queue: a job of many subtasks gets back only what it has left.
pub(crate) fn cores_due_after_move(tables: &Tables, id: JobId) -> u64 {
    let Some(ahead) = tables.move_history(id).ahead else { return 0 };
    let missing = match ahead.cores {
        Some(before) => before.saturating_sub(counted_cores(tables, id)),
        None => u64::MAX,
    };
    if missing == 0 {
        return 0;
    }
    missing.max(min_cores_to_start(tables, id))
}

/// The cores that count against a job's limits.
pub(crate) fn counted_cores(tables: &Tables, id: JobId) -> u64 {
    tables.queue_index.held_load(id).amounts.cores
}
