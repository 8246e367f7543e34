//! A job's priority, and the order in which a pass visits waiting jobs.

use super::history::scaled;
use super::policy::{DAY_NS, SECOND_NS};
use super::{Cluster, JobId};
use dc_model::Tick;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Bound;

/// The size term falls with the logarithm of a job's core-seconds, and is 0 from 2 to this power on.
const SIZE_BITS: u32 = 26;

/// A job's place in the order: the smallest goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Rank {
    /// Since when an overdue job has waited; `Tick::MAX` for others.
    overdue_since: Tick,
    priority: Reverse<u64>,
    pub id: JobId,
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
}

impl Terms {
    pub fn sum(self) -> u64 {
        self.age + self.size + self.share + self.queue
    }
}

/// Merges the lines by the rank of their next jobs. The heads of visited lines may change meanwhile.
#[derive(Default)]
pub(super) struct Walk {
    last_head: Option<Rank>,
    visited: BTreeSet<usize>,
    /// The next job of each visited line that goes on.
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

    /// Lets the line of a visited job go on.
    pub fn follow(&mut self, cluster: &Cluster, visited: Rank) {
        let next = cluster.order.lines[visited.line].hungry.range(visited.id + 1..).next();
        self.followers.extend(next.and_then(|id| cluster.rank(*id)));
    }
}

impl Cluster {
    /// The time from which a job's age counts.
    pub(super) fn eligible_since(&self, id: JobId) -> Tick {
        let wants = self.durable.jobs.get(&id).map(|kept| &kept.wants);
        wants.map_or(self.order.now, |wants| wants.ticket.submitted.max(wants.waits.begin_ns.unwrap_or(0)))
    }

    pub(super) fn terms(&self, id: JobId) -> Option<Terms> {
        let (line, policy) = (self.order.line_of(id)?, &self.order.policy);
        let waited_ns =
            self.order.refreshed.unwrap_or(self.order.now).saturating_sub(self.eligible_since(id));
        let cores = self.durable.jobs.get(&id).map_or(1, |kept| kept.wants.ticket.cores);
        let expected_ns = self.length(id, u64::MAX).expected().unwrap_or(DAY_NS);
        let seconds = scaled(expected_ns, cores.into(), SECOND_NS);
        // The fourth power gives the logarithm in quarters.
        let quarters = u128::from(seconds.clamp(1, 1 << SIZE_BITS)).pow(4).ilog2();
        Some(Terms {
            age: scaled(policy.age_weight, waited_ns.min(policy.age_max_ns), policy.age_max_ns),
            size: scaled(policy.size_weight, (4 * SIZE_BITS - quarters).into(), (4 * SIZE_BITS).into()),
            share: scaled(policy.share_weight, self.order.payers[line.payer].fair, 1000),
            queue: policy.queues[line.queue].priority,
        })
    }

    pub(super) fn rank(&self, id: JobId) -> Option<Rank> {
        let member = self.order.members.get(&id)?;
        let line = &self.order.lines[member.line];
        // A head that can never run must not keep the rest of its line from becoming overdue.
        let since = match line.hungry.first() == Some(&id) {
            true => line.head_since,
            false => line.head_since.max(line.served).max(self.eligible_since(id)),
        };
        let has_run = member.load.cores > 0 && !self.lacks_nodes(id);
        let is_overdue = !has_run && self.order.now.saturating_sub(since) >= self.order.policy.overdue_ns;
        let overdue_since = if is_overdue { since } else { Tick::MAX };
        Some(Rank { overdue_since, priority: Reverse(self.terms(id)?.sum()), id, line: member.line })
    }

    /// A job that wants cores and goes before this one.
    pub(super) fn job_before(&self, id: JobId) -> Option<JobId> {
        let line = self.order.members.get(&id)?.line;
        let other = self.order.heads.iter().find(|head| head.line != line);
        let other = other.filter(|head| self.rank(id).is_some_and(|own| **head < own)).map(|head| head.id);
        other.or_else(|| self.order.lines[line].hungry.first().copied().filter(|first| *first < id))
    }
}
