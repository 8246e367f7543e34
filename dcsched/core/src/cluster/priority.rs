//! A job's multifactor priority, and the order in which a scheduling pass visits pending jobs.

use super::history::scaled;
use super::order::Line;
use super::policy::{DAY_NS, SECOND_NS};
use super::predict::Length;
use super::{Cluster, JobId};
use dc_model::Tick;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound;

/// A job counts as short up to this time, and less so with each of [`SIZE_DOUBLINGS`] of it.
const SHORT_NS: u64 = 60 * SECOND_NS;
const DOUBLINGS: u32 = 13;
/// Only this many jobs of a subqueue gain age, and a longer subqueue counts as longer jobs. Otherwise a backlog of old
/// or short jobs would outweigh its user's fair share.
pub(super) const FRONT_JOBS: usize = 32;

/// A pending job's sort key: the smallest is scheduled first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Rank {
    /// Queues that can be preempted come after those that preempt them.
    tier: u8,
    /// Since when an overdue job has waited; `Tick::MAX` for others.
    overdue_since: Tick,
    priority: Reverse<u64>,
    pub id: JobId,
    /// The position of the subqueue's queue among those that the job names.
    preference: usize,
    pub line: usize,
}

impl Rank {
    pub fn is_overdue(self) -> bool {
        self.overdue_since < Tick::MAX
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub age: u64,
    pub size: u64,
    pub share: u64,
    pub queue: u64,
    pub qos: u64,
    pub boost: u64,
}

impl Terms {
    pub fn sum(self) -> u64 {
        self.age + self.size + self.share + self.queue + self.qos + self.boost
    }
}

/// Merges the subqueues by the priority of their next jobs. The heads of visited subqueues may change meanwhile.
#[derive(Default)]
pub(super) struct Walk {
    last_head: Option<Rank>,
    visited: BTreeSet<usize>,
    /// The next job of each visited subqueue that the walk continues.
    followers: BTreeSet<Rank>,
}

impl Walk {
    pub fn next(&mut self, cluster: &Cluster) -> Option<Rank> {
        let after = (self.last_head.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded);
        let head = cluster.order.heads.range(after).find(|head| !self.visited.contains(&head.line));
        let Some(head) = head.filter(|head| self.followers.first().is_none_or(|next| *head < next)) else {
            return self.followers.pop_first();
        };
        self.visited.insert(head.line);
        self.last_head = Some(*head);
        self.last_head
    }

    /// Continues the walk with the next job in the subqueue of a visited job.
    pub fn follow(&mut self, cluster: &Cluster, visited: Rank) {
        let next = cluster.order.lines[visited.line].hungry.range(visited.id + 1..).next();
        self.followers.extend(next.and_then(|id| cluster.rank_in(*id, visited.line)));
    }
}

impl Cluster {
    /// Since when a job has waited for nothing but cores.
    pub(super) fn eligible_since(&self, id: JobId) -> Tick {
        let wants = self.durable.jobs.get(&id).map(|kept| &kept.wants);
        let since = self.order.members.get(&id).map_or(0, |member| member.since);
        wants.map_or(self.order.now, |wants| {
            since.max(wants.ticket.submitted).max(wants.waits.begin_ns.unwrap_or(0))
        })
    }

    pub(super) fn age_ns(&self, id: JobId, line: &Line) -> u64 {
        let since = self.eligible_since(id).max(line.served.get(FRONT_JOBS - 1).copied().unwrap_or(0));
        let waited_ns = self.order.refreshed.unwrap_or(self.order.now).saturating_sub(since);
        waited_ns.min(self.order.policy.age_max_ns)
    }

    /// A job's duration if it had its queue to itself.
    pub(super) fn best_length(&self, id: JobId, line: &Line) -> Length {
        self.length(id, Some(self.extent(line.queue).cores).filter(|cores| *cores > 0).unwrap_or(u64::MAX))
    }

    /// Short jobs first lower the mean wait. Wide jobs first lower the longest, since they find no gaps.
    fn size_term(&self, id: JobId, line: &Line) -> u64 {
        let expected_ns = self.best_length(id, line).expected().unwrap_or(DAY_NS);
        let units = scaled(expected_ns, line.hungry.len().div_ceil(FRONT_JOBS).max(1) as u64, SHORT_NS);
        // The fourth power gives the logarithm in quarters.
        let quarters = units.clamp(1, 1 << DOUBLINGS).pow(4).ilog2();
        let (weight, all) = (self.order.policy.size_weight, self.extent(line.queue).cores);
        let short = scaled(weight, (4 * DOUBLINGS - quarters).into(), (4 * DOUBLINGS).into());
        let cores = self.durable.jobs.get(&id).map_or(1, |kept| kept.wants.ticket.cores_min);
        (2 * short + scaled(weight, all.min(cores.into()), all)) / 3
    }

    pub(super) fn terms(&self, id: JobId) -> Option<Terms> {
        let (line, policy) = (self.order.line_of(id)?, &self.order.policy);
        Some(Terms {
            age: scaled(policy.age_weight, self.age_ns(id, line), policy.age_max_ns),
            size: self.size_term(id, line),
            share: scaled(policy.share_weight, self.order.payers[line.payer].fair, 1000),
            queue: policy.queues[line.queue].priority,
            qos: line.class.qos.map_or(0, |qos| policy.qos[qos].priority),
            boost: line.boost.into(),
        })
    }

    pub(super) fn rank(&self, id: JobId) -> Option<Rank> {
        self.rank_in(id, self.order.members.get(&id)?.line)
    }

    /// A job's sort key in one of its subqueues. Only the queue's factor differs between them.
    pub(super) fn rank_in(&self, id: JobId, at: usize) -> Option<Rank> {
        let (member, line) = (self.order.members.get(&id)?, &self.order.lines[at]);
        // A head that can never run must not keep the rest of its subqueue from becoming overdue.
        let since = match line.hungry.first() == Some(&id) {
            true => line.head_since,
            false => {
                line.head_since.max(line.served.front().copied().unwrap_or(0)).max(self.eligible_since(id))
            }
        };
        let has_run = member.load.cores > 0 && !self.lacks_nodes(id);
        let is_overdue = !has_run && self.order.now.saturating_sub(since) >= self.order.policy.overdue_ns;
        let overdue_since = if is_overdue { since } else { Tick::MAX };
        let terms = Terms { queue: self.order.policy.queues[line.queue].priority, ..self.terms(id)? };
        let preference =
            self.order.other_lines(id).iter().position(|other| *other == at).map_or(0, |nth| nth + 1);
        let tier = self.preemption.tier(line.queue);
        Some(Rank { tier, overdue_since, priority: Reverse(terms.sum()), id, preference, line: at })
    }

    /// A pending job that is scheduled before this one.
    pub(super) fn job_before(&self, id: JobId) -> Option<JobId> {
        let line = self.order.members.get(&id)?.line;
        let other = self.order.heads.iter().find(|head| head.line != line && head.id != id);
        let other = other.filter(|head| self.rank(id).is_some_and(|own| **head < own)).map(|head| head.id);
        other.or_else(|| self.order.lines[line].hungry.first().copied().filter(|first| *first < id))
    }
}
