//! The site's policy and calendar, and what is derived from them and the known nodes.

use super::policy::{SchedulingPolicy, SiteCalendar};
use super::queue_size::QueueSize;
use crate::cluster::nearness::NodeMap;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Default, Debug)]
pub(super) struct SitePolicy {
    policy: SchedulingPolicy,
    calendar: SiteCalendar,
    /// For each queue, the length of the longest chain of queues that preempt it. Empty if no queue preempts.
    preemption_tiers: Vec<u8>,
    /// Cached size of each queue; cleared when nodes change.
    queue_sizes: OnceCell<Vec<QueueSize>>,
    /// Dropped when a node becomes known or is forgotten.
    node_map: OnceCell<Arc<NodeMap>>,
}

fn preemption_tiers(policy: &SchedulingPolicy) -> Vec<u8> {
    if policy.queues.iter().all(|queue| queue.preempts.is_empty()) {
        return Vec::new();
    }
    let mut tiers = vec![0u8; policy.queues.len()];
    for _ in 0..tiers.len() {
        for (at, queue) in policy.queues.iter().enumerate() {
            for &preempted in &queue.preempts {
                tiers[preempted] = tiers[preempted].max(tiers[at].saturating_add(1));
            }
        }
    }
    tiers
}

impl SitePolicy {
    pub fn new(policy: SchedulingPolicy) -> Self {
        Self { preemption_tiers: preemption_tiers(&policy), policy, ..Self::default() }
    }

    #[inline]
    pub fn policy(&self) -> &SchedulingPolicy {
        &self.policy
    }

    #[inline]
    pub fn calendar(&self) -> &SiteCalendar {
        &self.calendar
    }

    #[inline]
    pub fn set_calendar(&mut self, calendar: SiteCalendar) {
        self.calendar = calendar;
    }

    #[inline]
    pub fn set_stopped_queues(&mut self, queues: BTreeSet<usize>) {
        self.calendar.stopped_queues = queues;
    }

    #[inline]
    pub fn has_preemption(&self) -> bool {
        !self.preemption_tiers.is_empty()
    }

    #[inline]
    pub fn preemption_tier(&self, queue: usize) -> u8 {
        self.preemption_tiers.get(queue).copied().unwrap_or(0)
    }

    #[inline]
    pub fn queue_sizes(&self, compute: impl FnOnce() -> Vec<QueueSize>) -> &[QueueSize] {
        self.queue_sizes.get_or_init(compute)
    }

    #[inline]
    pub fn drop_queue_sizes(&mut self) {
        self.queue_sizes.take();
    }

    #[inline]
    pub fn node_map(&self, compute: impl FnOnce() -> Arc<NodeMap>) -> &Arc<NodeMap> {
        self.node_map.get_or_init(compute)
    }

    #[inline]
    pub fn drop_node_map(&mut self) {
        self.node_map.take();
    }
}
