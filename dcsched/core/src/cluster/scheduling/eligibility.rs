//! Which free cores a job may take, given the rules of its queue, limits, maintenance, and the backfill reservations of
//! jobs before it. The placement code sees all these rules through [`Cluster::free_cores_for`] and
//! [`Cluster::ranks_fitting_spare`].

use crate::cluster::priority::limits::LimitedResource;
use crate::cluster::priority::multifactor::PriorityKey;
use crate::cluster::priority::policy::AllowList;
use crate::cluster::priority::predict::DurationEstimate;
use crate::cluster::priority::queue_index::Subqueue;
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{Cluster, JobId, NodeId};
use dc_model::{GresCounts, Tick};
use std::collections::BTreeSet;

/// What the site's rules and limits allow the job that a scheduling pass is placing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JobEligibility {
    pub priority_key: PriorityKey,
    pub uid: u32,
    pub queue: usize,
    /// The operator's reservation that the job names.
    pub reservation: Option<usize>,
    /// Whether the job may take cores now. If not, backfill can still reserve nodes for it.
    pub can_start_now: bool,
    /// Cores that the job's limits still allow.
    pub cores_left: u64,
    pub gpus_left: u64,
    pub runs_left: u64,
    /// How long the job would hold the cores that it gets.
    pub duration: DurationEstimate,
}

impl JobEligibility {
    /// The job's duration that must fit before a maintenance, in ns: its time limit, or else its predicted time.
    pub fn duration_bound_ns(&self) -> Option<u64> {
        self.duration.limit_ns.or(self.duration.predicted_ns)
    }
}

/// Whether a rule blocks one job, or its whole subqueue.
pub(crate) enum BlockedScope {
    Job,
    Subqueue,
}

impl Cluster {
    /// The fewest cores that a job can take now.
    pub(crate) fn min_cores_to_start(&self, id: JobId) -> u64 {
        let entry = self.durable.jobs.get(&id);
        if let Some(held) = self.durable.allocations.get(&id) {
            let asked = u64::from(held.request.cores.max(1)) * held.node_count() as u64;
            let all = entry.map_or(asked, |entry| entry.resource_request.scheduling.cores_min.into());
            return all * held.missing_node_count() as u64 / held.node_count() as u64;
        }
        if let Some(entry) = entry.filter(|entry| entry.resource_request.has_task_allocations()) {
            return entry.resource_request.scheduling.cores_min.into();
        }
        let Some(live) = self.jobs.get(&id) else { return 1 };
        if live.job.as_ref().is_some_and(|job| job.spec().is_gang()) {
            return live.core_demand().cores;
        }
        u64::from(live.core_demand().piece.max(1)) * u64::from(self.nodes_needed(id))
    }

    /// Works out what a pending job may take under the rules that do not depend on the node. `awaited` holds the limits
    /// at which an earlier job of this pass waits; later jobs must not use up the cores that it needs.
    pub(crate) fn check_eligibility(
        &mut self,
        priority_key: PriorityKey,
        awaited: &mut BTreeSet<(usize, LimitedResource)>,
    ) -> Result<JobEligibility, BlockedScope> {
        let (order, subqueue) = (&self.queue_index, &self.queue_index.subqueues[priority_key.subqueue]);
        let can_start_now = order.calendar.queue_opens_at(subqueue.queue, order.now) == order.now;
        let reservation = subqueue.class.reservation;
        // An overdue job of a closed queue gets no cores, but a reservation for the next window.
        if !(can_start_now || priority_key.is_overdue())
            || order.calendar.stopped_queues.contains(&subqueue.queue)
            || order.exhausted_budget(subqueue, || false).is_some()
            || reservation.is_some_and(|at| !order.calendar.reservation_window(at).contains(&order.now))
        {
            return Err(BlockedScope::Subqueue);
        }
        let duration = self.duration_in_subqueue(priority_key.id, subqueue).ok_or(BlockedScope::Job)?;
        self.check_array_memory(priority_key.id, subqueue.queue).map_err(|_| BlockedScope::Job)?;
        let mut left = [u64::MAX; 3];
        if order.exhausted_budget(subqueue, || true).is_some() {
            if self.needs_gpus(priority_key.id) {
                return Err(BlockedScope::Job);
            }
            // Whole nodes would come with their GPUs.
            left[LimitedResource::Gpus as usize] = 0;
        }
        for (at, kind) in
            subqueue.limit_counters.iter().flat_map(|at| LimitedResource::ALL.map(|kind| (*at, kind)))
        {
            let Some((max, used)) = order.limit_counters[at].limit_and_usage(kind) else { continue };
            let (least, left) = (self.min_amount_to_start(priority_key.id, kind), &mut left[kind as usize]);
            if least > max {
                return Err(BlockedScope::Job);
            }
            *left = max.saturating_sub(used).min(*left);
            if least > *left || least > 0 && awaited.contains(&(at, kind)) {
                awaited.insert((at, kind));
                // Later jobs of the subqueue may need no GPUs.
                return Err(if kind == LimitedResource::Gpus {
                    BlockedScope::Job
                } else {
                    BlockedScope::Subqueue
                });
            }
        }
        let ([cores_left, gpus_left, runs_left], uid) = (left, order.associations[subqueue.association].uid);
        let eligibility = JobEligibility {
            priority_key,
            uid,
            queue: subqueue.queue,
            reservation,
            can_start_now,
            cores_left,
            gpus_left,
            runs_left,
            duration,
        };
        Ok(JobEligibility {
            runs_left: runs_left.min(self.runs_allowed_by_licenses(&eligibility)?),
            ..eligibility
        })
    }

    /// How long a job would hold its cores if it started in this subqueue's queue; see [`Cluster::core_holding_duration`].
    /// `None` if the job has started in another of its queues during this pass, or its time limit is too long for this
    /// one.
    fn duration_in_subqueue(&self, id: JobId, subqueue: &Subqueue) -> Option<DurationEstimate> {
        let (mut length, policy) = (self.core_holding_duration(id), &self.queue_index.policy);
        let Some(request) = self.durable.jobs.get(&id).map(|entry| &entry.resource_request) else {
            return Some(length);
        };
        if request.policy().queues.is_empty() {
            return Some(length);
        }
        if !self.is_queue_undecided(id) {
            return subqueue.pending.contains(&id).then_some(length);
        }
        if request.policy().has_default_time {
            let default_ns =
                policy.default_time_ns(self.queue_index.account_and_queue(subqueue), subqueue.class.qos);
            length.limit_ns = default_ns.into_iter().chain(self.reservation_left_ns(id)).min();
        } else {
            let of_task = self.subtask_duration(id).limit_ns.filter(|_| self.is_array(id));
            let limit_ns = of_task.or(crate::cluster::priority::predict::time_limit_ns(request));
            // The limit of an undecoded array was checked at its submission.
            if limit_ns.is_some() || self.jobs.get(&id).is_some_and(|live| live.job.is_some()) {
                policy
                    .check_time_limit(
                        self.queue_index.account_and_queue(subqueue),
                        subqueue.class.qos,
                        limit_ns,
                    )
                    .ok()?;
            }
        }
        Some(length)
    }

    /// The time until the end of the reservation that a job names.
    fn reservation_left_ns(&self, id: JobId) -> Option<u64> {
        self.queue_index.policy.operator_reservations.first()?;
        let window = self
            .queue_index
            .calendar
            .reservation_window(self.queue_index.subqueue_of(id)?.class.reservation?);
        Some(window.end.saturating_sub(self.queue_index.now))
    }

    /// How long a job would hold cores that it gets now.
    pub(crate) fn core_holding_duration(&self, id: JobId) -> DurationEstimate {
        let length = self.remaining_duration(id);
        DurationEstimate {
            limit_ns: length.limit_ns.into_iter().chain(self.reservation_left_ns(id)).min(),
            ..length
        }
    }

    fn remaining_duration(&self, id: JobId) -> DurationEstimate {
        if self.can_yield_cores(id) {
            return self.subtask_duration(id);
        }
        let wanted =
            self.durable.jobs.get(&id).map_or(0, |entry| u64::from(entry.resource_request.scheduling.cores));
        let mut cores = self.jobs.get(&id).map_or(0, |live| u64::from(live.node_shares.cores()));
        let (least, mut free_nodes) = (self.min_cores_to_start(id), self.free_nodes.iter());
        while cores.max(least) < wanted
            && let Some(free) = free_nodes.next()
        {
            cores += u64::from(free.cores());
        }
        let (whole, started_at, now) =
            (self.job_duration(id, cores.max(least)), self.time_limit_start(id), self.queue_index.now);
        DurationEstimate {
            predicted_ns: whole.predicted_ns.map(|_| whole.expected_end(started_at, now) - now),
            limit_ns: whole.limit_ns.map(|ns| started_at.saturating_add(ns).saturating_sub(now)),
        }
    }

    fn is_node_selected(&self, nodes: &AllowList<String>, node: NodeId) -> bool {
        *nodes == AllowList::All
            || self.durable.nodes.get(&node).is_some_and(|node_record| nodes.contains(&node_record.name))
    }

    pub(crate) fn queue_has_node(&self, queue: usize, node: NodeId) -> bool {
        self.is_node_selected(&self.queue_index.policy.queues[queue].nodes, node)
    }

    /// Sizes of the nodes that providers can add to a queue. Such nodes belong to the queues that have all nodes.
    pub(crate) fn on_demand_node_sizes(&self, queue: usize) -> &[(u32, u64)] {
        if self.queue_index.policy.queues[queue].nodes == AllowList::All {
            &self.on_demand.sizes
        } else {
            &[]
        }
    }

    /// Whether the rules would let a job use a node that a provider adds.
    pub(crate) fn may_use_new_node(&self, id: JobId) -> bool {
        let policy = &self.queue_index.policy;
        let has_all = |subqueue: &Subqueue| policy.queues[subqueue.queue].nodes == AllowList::All;
        (self.queue_index.subqueue_of(id).is_none() || self.queue_index.subqueues_of(id).any(has_all))
            && self
                .durable
                .jobs
                .get(&id)
                .is_none_or(|entry| policy.allows_new_nodes(entry.resource_request.policy()))
            && self.blocking_rule_text(id).is_none()
    }

    /// Whether a node is in the queue and the reservation of a subqueue.
    pub(crate) fn subqueue_has_node(&self, subqueue: &Subqueue, node: NodeId) -> bool {
        self.queue_has_node(subqueue.queue, node)
            && subqueue.class.reservation.is_none_or(|at| {
                self.is_node_selected(&self.queue_index.policy.operator_reservations[at].nodes, node)
            })
    }

    /// Whether a job's queue and reservation allow a node. An allocation keeps its nodes when they leave the queue.
    pub(crate) fn is_node_in_job_queue(&self, id: JobId, node: NodeId) -> bool {
        let is_allowed =
            match self.queue_index.eligibility.filter(|eligibility| eligibility.priority_key.id == id) {
                Some(eligibility) => self
                    .subqueue_has_node(&self.queue_index.subqueues[eligibility.priority_key.subqueue], node),
                None => self
                    .queue_index
                    .subqueues_of(id)
                    .map(|subqueue| self.subqueue_has_node(subqueue, node))
                    .max()
                    .unwrap_or(true),
            };
        is_allowed || self.is_inside_allocation(id)
    }

    pub(crate) fn is_reserved_now(&self, node: NodeId) -> bool {
        let mut all = self.queue_index.calendar.maintenance.iter();
        all.any(|it| {
            it.reservation.is_some()
                && it.during.contains(&self.queue_index.now)
                && self.is_node_selected(&it.nodes, node)
        })
    }

    /// The end of the last maintenance that keeps a job from starting on a node at this time.
    pub(crate) fn maintenance_blocks_until(
        &self,
        eligibility: &JobEligibility,
        node: NodeId,
        start: Tick,
    ) -> Option<Tick> {
        let all = self.queue_index.calendar.maintenance.iter();
        let blocking = all.filter(|it| {
            it.blocks_start(
                (eligibility.uid, eligibility.reservation),
                start,
                eligibility.duration_bound_ns(),
            ) && self.is_node_selected(&it.nodes, node)
        });
        blocking.map(|it| it.during.end).max()
    }

    /// The free cores of a node that the job being scheduled may take.
    pub(crate) fn free_cores_for(&self, id: JobId, node: NodeId) -> u32 {
        let Some(eligibility) = &self.queue_index.eligibility else {
            return self.core_pool_for_job(id, node).map_or(0, |pool| pool.free_count());
        };
        if !eligibility.can_start_now
            || self.maintenance_blocks_until(eligibility, node, self.queue_index.now).is_some()
        {
            return 0;
        }
        let free = self.nodes.get(&node).map_or(0, |node| node.cores.free_count());
        let free = self.unclaimed_node_resources(id, node).map_or(free, |left| left.cores);
        let spare = self.backfill_spare_resources(node).fold(free, |least, spare| least.min(spare.cores));
        u64::from(spare).min(eligibility.cores_left) as u32
    }

    /// The spare resources of a node under each backfill reservation that the job being scheduled could delay.
    pub(crate) fn backfill_spare_resources(&self, node: NodeId) -> impl Iterator<Item = &ResourceAmount> {
        let order = &self.queue_index;
        let delayed = order.backfill_reservations.iter().filter(|it| {
            order.eligibility.as_ref().is_some_and(|eligibility| it.applies_to(order.now, eligibility))
        });
        delayed.filter_map(move |it| Some(&it.nodes.get(&node)?.spare))
    }

    /// What backfill reservations and claims of preemptors leave of a node to the job being scheduled.
    pub(crate) fn resources_left_by_others(&self, id: JobId, node: NodeId) -> Vec<ResourceAmount> {
        let unclaimed = self.queue_index.eligibility.and_then(|_| self.unclaimed_node_resources(id, node));
        self.backfill_spare_resources(node).cloned().chain(unclaimed).collect()
    }

    /// Builds a resource amount of `mem_bytes` of memory and the devices that a job needs for this many ranks.
    pub(crate) fn needed_resources(&self, id: JobId, mem_bytes: u64, ranks: u32) -> ResourceAmount {
        let mut need =
            ResourceAmount::new(0, 0, self.gres_request(id).unwrap_or(&GresCounts::NONE)).for_ranks(ranks, 0);
        need.mem_bytes = mem_bytes;
        need
    }

    /// How many times [`Cluster::needed_resources`] fits beside a node's backfill reservations and within the GPU limits.
    pub(crate) fn ranks_fitting_spare(&self, id: JobId, node: NodeId, mem_bytes: u64, ranks: u32) -> u32 {
        let unclaimed = self.queue_index.eligibility.and_then(|_| self.unclaimed_node_resources(id, node));
        self.backfill_spare_resources(node)
            .chain(&unclaimed)
            .map(|spare| self.needed_resources(id, mem_bytes, ranks).guaranteed_fit_count(spare))
            .fold(self.fit_count_in_gpu_limit(id, ranks), u32::min)
    }

    /// Subtracts resources that the job being scheduled has taken on a node from its limits and from the spare part of
    /// backfill reservations.
    pub(crate) fn track_taken_resources(&mut self, node: NodeId, taken: &ResourceAmount) {
        self.override_preemption_claims(node);
        let Some(eligibility) = &mut self.queue_index.eligibility else { return };
        eligibility.cores_left = eligibility.cores_left.saturating_sub(taken.cores.into());
        if eligibility.gpus_left < u64::MAX {
            eligibility.gpus_left = eligibility.gpus_left.saturating_sub(taken.gpus());
        }
        let delayed = self
            .queue_index
            .backfill_reservations
            .iter_mut()
            .filter(|it| it.applies_to(self.queue_index.now, eligibility));
        for slot in delayed.filter_map(|it| it.nodes.get_mut(&node)) {
            slot.spare.subtract(taken);
        }
    }

    /// Whether the cores of a subtask that has ended go back to the cluster, for the next pass to assign.
    pub(crate) fn must_yield_cores(&self, id: JobId, node: NodeId) -> bool {
        (self.job_ahead_of(id).is_some() || self.is_forbidden_by_policy(id, node)) && self.can_yield_cores(id)
            || self.task_allocations.has_any_of(id)
            || self.occupancies.is_tracked(node) && self.allocation_of(id).is_none() && self.is_array(id)
    }

    /// Whether the site's rules would refuse a job the cores that it has on a node.
    pub(crate) fn is_forbidden_by_policy(&self, id: JobId, node: NodeId) -> bool {
        let (order, Some(subqueue)) = (&self.queue_index, self.queue_index.subqueue_of(id)) else {
            return false;
        };
        order.calendar.queue_opens_at(subqueue.queue, order.now) > order.now
            || order.exhausted_budget(subqueue, || self.needs_gpus(id)).is_some()
            || subqueue.limit_counters.iter().any(|at| order.limit_counters[*at].is_exceeded())
            || subqueue.class.licenses.iter().any(|license| self.is_license_overdrawn(*license))
            || self.check_array_memory(id, subqueue.queue).is_err()
            || !self.subqueue_has_node(subqueue, node)
            || !self.meets_constraint(id, node)
            || self.blocking_maintenance(id, node).is_some()
    }

    /// The maintenance or reservation that keeps a job from starting on a node now.
    pub(crate) fn blocking_maintenance(
        &self,
        id: JobId,
        node: NodeId,
    ) -> Option<&crate::cluster::MaintenanceWindow> {
        let mut there = self
            .queue_index
            .calendar
            .maintenance
            .iter()
            .filter(|it| self.is_node_selected(&it.nodes, node))
            .peekable();
        there.peek()?;
        let (uid, length) = (self.durable.jobs.get(&id)?.uid, self.core_holding_duration(id));
        let named = self.queue_index.subqueue_of(id).and_then(|subqueue| subqueue.class.reservation);
        there.find(|it| {
            it.blocks_start((uid, named), self.queue_index.now, length.limit_ns.or(length.predicted_ns))
        })
    }
}
