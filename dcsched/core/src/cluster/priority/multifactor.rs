//! A job's multifactor priority, and the order in which a scheduling pass visits pending jobs.

use super::pending_queues::{Subqueue, UserOrder};
use super::policy::{DAY_NS, SECOND_NS};
use super::predict::DurationEstimate;
use super::site_policy::Precedence;
use crate::cluster::{JobId, Tables};
use dc_job::cost::mul_div;
use dc_model::Tick;
use dc_model::cluster::Change;
use dc_model::cluster::query::pending::PriorityFactors;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound;

/// A job up to this duration in ns gets the full priority for being short. That falls with each doubling of the
/// duration, [`SIZE_FACTOR_DOUBLINGS`] times.
const SHORT_JOB_NS: u64 = 60 * SECOND_NS;
const SIZE_FACTOR_DOUBLINGS: u32 = 13;
/// Only this many jobs of a subqueue gain age, and a longer subqueue counts as longer jobs. Otherwise a backlog of old
/// or short jobs would outweigh its user's fair share.
pub(crate) const AGING_JOBS_MAX: usize = 32;

/// A pending job's sort key: the smallest is scheduled first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct PriorityKey {
    precedence: Precedence,
    /// False for the extra turn of a job that has left a drained node.
    pub is_regular_turn: bool,
    /// Since when an overdue job has waited; `Tick::MAX` for others.
    overdue_since: Tick,
    /// The sum of the factors, less the job's `--nice`.
    priority: Reverse<i64>,
    pub id: JobId,
    /// For a job that names several queues, the position of this key's queue among them.
    queue_preference: usize,
    pub subqueue: usize,
    order: UserOrder,
}

impl PriorityKey {
    pub fn ahead_of_queue(self) -> Self {
        Self { is_regular_turn: false, ..self }
    }

    pub fn is_overdue(self) -> bool {
        self.overdue_since < Tick::MAX
    }
}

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
        Self { successors: tables.turns_ahead_of_queue().collect(), ..Self::default() }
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
        self.successors.extend(next.and_then(|id| tables.priority_key_in(id, visited.subqueue)));
    }
}

impl Tables {
    /// Since when a job has waited for nothing but cores.
    pub(crate) fn eligible_since(&self, id: JobId) -> Tick {
        let index = &self.queue_index;
        // The queue index may still list a job that has just been forgotten.
        let Some(entry) = self.jobs.get(id) else { return index.now() };
        let request = &entry.resource_request;
        index.waiting_since(id).max(request.scheduling.submitted).max(request.waits.begin_ns.unwrap_or(0))
    }

    pub(crate) fn age_ns(&self, id: JobId, subqueue: &Subqueue) -> u64 {
        let index = &self.queue_index;
        let aging_since = subqueue.last_start_times.get(AGING_JOBS_MAX - 1).copied().unwrap_or(0);
        let since = self.eligible_since(id).max(aging_since);
        let waited_ns = index.fair_share.refreshed_at().unwrap_or(index.now()).saturating_sub(since);
        waited_ns.min(index.policy().age_max_ns)
    }

    /// A job's duration if it had its queue to itself.
    pub(crate) fn best_case_duration(&self, id: JobId, subqueue: &Subqueue) -> DurationEstimate {
        let cores = self.queue_size(subqueue.queue).cores;
        self.job_duration(id, if cores > 0 { cores } else { u64::MAX })
    }

    /// A job's size factor in its priority, which favours short jobs and wide jobs. Short jobs first lower the mean
    /// wait. Wide jobs first lower the longest, since they find no gaps.
    fn size_factor(&self, id: JobId, subqueue: &Subqueue) -> u64 {
        // In replays of real logs a prediction gave no better order than the time limit.
        let length = self.best_case_duration(id, subqueue);
        let expected_ns = length.limit_ns.or(length.expected_ns()).unwrap_or(DAY_NS);
        let units = mul_div(
            expected_ns,
            subqueue.pending.count().div_ceil(AGING_JOBS_MAX).max(1) as u64,
            SHORT_JOB_NS,
        );
        // The fourth power gives the logarithm in quarters.
        let quarters = units.clamp(1, 1 << SIZE_FACTOR_DOUBLINGS).pow(4).ilog2();
        let quarters_max = 4 * SIZE_FACTOR_DOUBLINGS;
        let weight = self.queue_index.policy().size_weight;
        let short = mul_div(weight, (quarters_max - quarters).into(), quarters_max.into());
        let cores = match self.jobs.get(id) {
            Some(entry) => entry.resource_request.scheduling.cores_min,
            None => 1,
        };
        let queue_cores = self.queue_size(subqueue.queue).cores;
        let wide = mul_div(weight, queue_cores.min(cores.into()), queue_cores);
        (2 * short + wide) / 3
    }

    /// The most that each factor of a priority can be. An operator's boost counts as it is.
    #[must_use]
    pub fn priority_weights(&self) -> PriorityFactors {
        let policy = self.queue_index.policy();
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
    pub fn priority_factors(&self, id: JobId) -> Option<PriorityFactors> {
        let index = &self.queue_index;
        let policy = index.policy();
        let subqueue = index.subqueue_of(id)?;
        let fair_share_permille = index.association(subqueue.association).fair_share_permille;
        Some(PriorityFactors {
            age: mul_div(policy.age_weight, self.age_ns(id, subqueue), policy.age_max_ns),
            size: self.size_factor(id, subqueue),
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

    pub(crate) fn priority_key(&self, id: JobId) -> Option<PriorityKey> {
        self.priority_key_in(id, self.queue_index.job(id)?.subqueue)
    }

    /// A job's sort key in one of its subqueues. Only the queue's factor differs between them.
    pub(super) fn priority_key_in(&self, id: JobId, at: usize) -> Option<PriorityKey> {
        let index = &self.queue_index;
        let indexed = index.job(id)?;
        let subqueue = index.subqueue(at);
        let mut since = subqueue.head_since;
        // A head that can never run must not keep the rest of its subqueue from becoming overdue.
        if subqueue.pending.first() != Some(id) {
            let last_start = subqueue.last_start_times.front().copied().unwrap_or(0);
            since = since.max(last_start).max(self.eligible_since(id));
        }
        let has_run = index.jobs_with_cores().contains(&id) && !self.is_waiting_for_nodes(id);
        let is_overdue = !has_run && index.now().saturating_sub(since) >= index.policy().overdue_ns;
        let mut factors = self.priority_factors(id)?;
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
    pub(crate) fn complete_move_to_top(&self, id: JobId, change: &mut Change) {
        let index = &self.queue_index;
        let jobs = &self.jobs;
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
    pub(crate) fn job_ahead_of(&self, id: JobId) -> Option<JobId> {
        let index = &self.queue_index;
        let subqueue = index.job(id)?.subqueue;
        let is_ahead = |other: PriorityKey| matches!(self.priority_key(id), Some(own) if other < own);
        if let Some(moved) = self.turns_ahead_of_queue().min()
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
}
