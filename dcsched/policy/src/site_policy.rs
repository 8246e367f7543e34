//! The site's policy and calendar, and what is derived from them and the known nodes.

use crate::policy::{SchedulingPolicy, SiteCalendar};
use crate::queue_size::QueueSize;
use dc_model::cluster::{LimitResource, Limits};
use dcsched_fit::NodeMap;
use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Default, Debug)]
pub struct SitePolicy {
    policy: SchedulingPolicy,
    calendar: SiteCalendar,
    /// For each queue, the length of the longest chain of queues that preempt it; and the same for each QOS.
    queue_depths: Vec<u8>,
    qos_depths: Vec<u8>,
    has_preemption: bool,
    has_preempting_queue: bool,
    /// Whether a limit names shards or a type of GPU, and whether a rule depends on the nodes that jobs have.
    counts_all_devices: bool,
    counts_nodes: bool,
    /// Cached size of each queue; cleared when nodes change.
    queue_sizes: OnceCell<Vec<QueueSize>>,
    /// Dropped when a node becomes known or is forgotten.
    node_map: OnceCell<Arc<NodeMap>>,
}

/// What decides whom a job preempts, and who preempts it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PreemptionClass {
    pub queue: usize,
    pub qos: Option<usize>,
}

/// The part of a job's place in the order that no priority changes: the smallest goes first. A job that may preempt
/// another is always before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Precedence {
    /// The depth of the QOS at a site where no queue preempts, and 0 at others.
    leading_qos_depth: u8,
    tier: Reverse<u32>,
    queue_depth: u8,
    qos_depth: u8,
}

/// For each item, the length of the longest chain of items that preempt it. `victims` has those of each item.
fn preemption_depths(victims: &[&[usize]]) -> Vec<u8> {
    let mut depths = vec![0u8; victims.len()];
    for _ in 0..depths.len() {
        for (at, own_victims) in victims.iter().enumerate() {
            for &victim in *own_victims {
                depths[victim] = depths[victim].max(depths[at].saturating_add(1));
            }
        }
    }
    depths
}

impl SitePolicy {
    pub fn new(policy: SchedulingPolicy) -> Self {
        let of_queues: Vec<&[usize]> = policy.queues.iter().map(|queue| &*queue.preempts).collect();
        let of_qos: Vec<&[usize]> = policy.qos.iter().map(|qos| &*qos.preempts).collect();
        let is_limited = |wanted: LimitResource| {
            policy.all_limits().flat_map(Limits::iter).any(|(_, resource, _)| *resource == wanted)
        };
        let has_core_caps = policy.queues.iter().any(|queue| queue.shape_rules.has_core_cap())
            || policy.operator_reservations.iter().any(|reservation| reservation.cores.is_some());
        Self {
            queue_depths: preemption_depths(&of_queues),
            qos_depths: preemption_depths(&of_qos),
            has_preempting_queue: of_queues.iter().any(|victims| !victims.is_empty()),
            has_preemption: of_queues.iter().chain(&of_qos).any(|victims| !victims.is_empty()),
            counts_all_devices: has_core_caps
                || !policy.limited_gpu_types.is_empty()
                || is_limited(LimitResource::Shards),
            counts_nodes: has_core_caps || is_limited(LimitResource::Nodes),
            policy,
            ..Self::default()
        }
    }

    #[inline]
    pub fn counts_all_devices(&self) -> bool {
        self.counts_all_devices
    }

    #[inline]
    pub fn counts_nodes(&self) -> bool {
        self.counts_nodes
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
        self.has_preemption
    }

    #[inline]
    pub fn precedence(&self, class: PreemptionClass) -> Precedence {
        let qos_depth = class.qos.map(|qos| self.qos_depths[qos]).unwrap_or_default();
        Precedence {
            leading_qos_depth: if self.has_preempting_queue { 0 } else { qos_depth },
            tier: Reverse(self.policy.queues[class.queue].tier),
            queue_depth: self.queue_depths.get(class.queue).copied().unwrap_or(0),
            qos_depth,
        }
    }

    /// Where queues preempt too, a QOS preempts no job whose queue goes first, so that no two jobs preempt each other.
    pub fn preempts(&self, preemptor: PreemptionClass, victim: PreemptionClass) -> bool {
        if self.policy.queues[preemptor.queue].preempts.contains(&victim.queue) {
            return true;
        }
        let (Some(own), Some(other)) = (preemptor.qos, victim.qos) else { return false };
        self.policy.qos[own].preempts.contains(&other) && self.precedence(preemptor) < self.precedence(victim)
    }

    /// How long a job may take to checkpoint when it is preempted or moves.
    pub fn preempt_grace_ns(&self, class: PreemptionClass) -> u64 {
        let of_qos = class.qos.and_then(|qos| self.policy.qos[qos].preempt_grace_ns);
        of_qos.unwrap_or(self.policy.queues[class.queue].preempt_grace_ns)
    }

    /// How long a job runs before it may be preempted.
    pub fn preempt_after_ns(&self, class: PreemptionClass) -> u64 {
        let of_qos = class.qos.and_then(|qos| self.policy.qos[qos].preempt_after_ns);
        of_qos.unwrap_or(self.policy.queues[class.queue].preempt_after_ns)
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
