//! Which free cores a job may take, given the rules of its queue, limits, maintenance, and the backfill reservations of
//! jobs before it. The placement code sees all these rules through [`Placement::free_cores_for`] and
//! [`Placement::ranks_fitting_spare`].

use crate::cluster::Placement;
use crate::cluster::SiteRules;
use crate::cluster::Tables;
use crate::cluster::preemption::claims;
use crate::cluster::priority::limits::LimitedResource;
use crate::cluster::priority::multifactor::PriorityKey;
use crate::cluster::priority::policy::AllowList;
use crate::cluster::priority::predict::DurationEstimate;
use crate::cluster::priority::queue_index::Subqueue;
use crate::cluster::scheduling::licenses;
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{JobId, JobKind, NodeId};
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

impl<'a> SiteRules<'a> {
    /// The fewest cores that a job can take now.
    pub(crate) fn min_cores_to_start(self, id: JobId) -> u64 {
        let entry = self.tables.durable.jobs.get(&id);
        if let Some(held) = self.tables.durable.allocations.get(&id) {
            let asked = u64::from(held.request.cores.max(1)) * held.node_count() as u64;
            let all = entry.map_or(asked, |entry| entry.resource_request.scheduling.cores_min.into());
            return all * held.missing_node_count() as u64 / held.node_count() as u64;
        }
        if let Some(entry) = entry.filter(|entry| entry.resource_request.has_task_allocations()) {
            return entry.resource_request.scheduling.cores_min.into();
        }
        let Some(live) = self.tables.jobs.live.get(&id) else { return 1 };
        if live.job.as_ref().is_some_and(|job| job.spec().is_gang()) {
            return live.core_demand().cores;
        }
        u64::from(live.core_demand().piece.max(1)) * u64::from(self.tables.placement().nodes_needed(id))
    }

    /// How long a job would hold its cores if it started in this subqueue's queue; see [`SiteRules::core_holding_duration`].
    /// `None` if the job has started in another of its queues during this pass, or its time limit is too long for this
    /// one.
    fn duration_in_subqueue(self, id: JobId, subqueue: &Subqueue) -> Option<DurationEstimate> {
        let (mut length, policy) = (self.core_holding_duration(id), &self.tables.queue_index.policy);
        let Some(request) = self.tables.durable.jobs.get(&id).map(|entry| &entry.resource_request) else {
            return Some(length);
        };
        if request.policy().queues.is_empty() {
            return Some(length);
        }
        if !self.tables.jobs().is_queue_undecided(id) {
            return subqueue.pending.contains(&id).then_some(length);
        }
        if request.policy().has_default_time {
            let default_ns = policy
                .default_time_ns(self.tables.queue_index.account_and_queue(subqueue), subqueue.class.qos);
            length.limit_ns = default_ns.into_iter().chain(self.reservation_left_ns(id)).min();
        } else {
            let of_task = self
                .tables
                .queues()
                .subtask_duration(id)
                .limit_ns
                .filter(|_| self.tables.jobs().decoded_kind(id) == Some(JobKind::Array));
            let limit_ns = of_task.or(crate::cluster::priority::predict::time_limit_ns(request));
            // The limit of an undecoded array was checked at its submission.
            if limit_ns.is_some() || self.tables.jobs.live.get(&id).is_some_and(|live| live.job.is_some()) {
                policy
                    .check_time_limit(
                        self.tables.queue_index.account_and_queue(subqueue),
                        subqueue.class.qos,
                        limit_ns,
                    )
                    .ok()?;
            }
        }
        Some(length)
    }

    /// The time until the end of the reservation that a job names.
    fn reservation_left_ns(self, id: JobId) -> Option<u64> {
        self.tables.queue_index.policy.operator_reservations.first()?;
        let window = self
            .tables
            .queue_index
            .calendar
            .reservation_window(self.tables.queue_index.subqueue_of(id)?.class.reservation?);
        Some(window.end.saturating_sub(self.tables.queue_index.now))
    }

    /// How long a job would hold cores that it gets now.
    pub(crate) fn core_holding_duration(self, id: JobId) -> DurationEstimate {
        let length = self.remaining_duration(id);
        DurationEstimate {
            limit_ns: length.limit_ns.into_iter().chain(self.reservation_left_ns(id)).min(),
            ..length
        }
    }

    fn remaining_duration(self, id: JobId) -> DurationEstimate {
        if self.tables.jobs().can_yield_cores(id) {
            return self.tables.queues().subtask_duration(id);
        }
        let wanted = self
            .tables
            .durable
            .jobs
            .get(&id)
            .map_or(0, |entry| u64::from(entry.resource_request.scheduling.cores));
        let mut cores = self.tables.jobs.live.get(&id).map_or(0, |live| u64::from(live.node_shares.cores()));
        let (least, mut free_nodes) = (self.min_cores_to_start(id), self.tables.nodes.free.iter());
        while cores.max(least) < wanted
            && let Some(free) = free_nodes.next()
        {
            cores += u64::from(free.cores());
        }
        let (whole, started_at, now) = (
            self.tables.queues().job_duration(id, cores.max(least)),
            self.tables.queues().time_limit_start(id),
            self.tables.queue_index.now,
        );
        DurationEstimate {
            predicted_ns: whole.predicted_ns.map(|_| whole.expected_end(started_at, now) - now),
            limit_ns: whole.limit_ns.map(|ns| started_at.saturating_add(ns).saturating_sub(now)),
        }
    }

    fn is_node_selected(self, nodes: &AllowList<String>, node: NodeId) -> bool {
        *nodes == AllowList::All
            || self
                .tables
                .durable
                .nodes
                .get(&node)
                .is_some_and(|node_record| nodes.contains(&node_record.name))
    }

    pub(crate) fn queue_has_node(self, queue: usize, node: NodeId) -> bool {
        self.is_node_selected(&self.tables.queue_index.policy.queues[queue].nodes, node)
    }

    /// Sizes of the nodes that providers can add to a queue. Such nodes belong to the queues that have all nodes.
    pub(crate) fn on_demand_node_sizes(self, queue: usize) -> &'a [(u32, u64)] {
        if self.tables.queue_index.policy.queues[queue].nodes == AllowList::All {
            &self.tables.nodes.on_demand.sizes
        } else {
            &[]
        }
    }

    /// Whether the rules would let a job use a node that a provider adds.
    pub(crate) fn may_use_new_node(self, id: JobId) -> bool {
        let policy = &self.tables.queue_index.policy;
        let has_all = |subqueue: &Subqueue| policy.queues[subqueue.queue].nodes == AllowList::All;
        (self.tables.queue_index.subqueue_of(id).is_none()
            || self.tables.queue_index.subqueues_of(id).any(has_all))
            && self
                .tables
                .durable
                .jobs
                .get(&id)
                .is_none_or(|entry| policy.allows_new_nodes(entry.resource_request.policy()))
            && self.blocking_rule_text(id).is_none()
    }

    /// Whether a node is in the queue and the reservation of a subqueue.
    pub(crate) fn subqueue_has_node(self, subqueue: &Subqueue, node: NodeId) -> bool {
        self.queue_has_node(subqueue.queue, node)
            && subqueue.class.reservation.is_none_or(|at| {
                self.is_node_selected(&self.tables.queue_index.policy.operator_reservations[at].nodes, node)
            })
    }

    /// Whether a job's queue and reservation allow a node. An allocation keeps its nodes when they leave the queue.
    pub(crate) fn is_node_in_job_queue(self, id: JobId, node: NodeId) -> bool {
        let is_allowed =
            match self.tables.pass.eligibility.filter(|eligibility| eligibility.priority_key.id == id) {
                Some(eligibility) => self.subqueue_has_node(
                    &self.tables.queue_index.subqueues[eligibility.priority_key.subqueue],
                    node,
                ),
                None => self
                    .tables
                    .queue_index
                    .subqueues_of(id)
                    .map(|subqueue| self.subqueue_has_node(subqueue, node))
                    .max()
                    .unwrap_or(true),
            };
        is_allowed || self.tables.allocations().is_inside_allocation(id)
    }

    pub(crate) fn is_reserved_now(self, node: NodeId) -> bool {
        let mut all = self.tables.queue_index.calendar.maintenance.iter();
        all.any(|it| {
            it.reservation.is_some()
                && it.during.contains(&self.tables.queue_index.now)
                && self.is_node_selected(&it.nodes, node)
        })
    }

    /// The end of the last maintenance that keeps a job from starting on a node at this time.
    pub(crate) fn maintenance_blocks_until(
        self,
        eligibility: &JobEligibility,
        node: NodeId,
        start: Tick,
    ) -> Option<Tick> {
        let all = self.tables.queue_index.calendar.maintenance.iter();
        let blocking = all.filter(|it| {
            it.blocks_start(
                (eligibility.uid, eligibility.reservation),
                start,
                eligibility.duration_bound_ns(),
            ) && self.is_node_selected(&it.nodes, node)
        });
        blocking.map(|it| it.during.end).max()
    }

    /// Whether the cores of a subtask that has ended go back to the cluster, for the next pass to assign.
    pub(crate) fn must_yield_cores(self, id: JobId, node: NodeId) -> bool {
        (self.tables.queues().job_ahead_of(id).is_some() || self.is_forbidden_by_policy(id, node))
            && self.tables.jobs().can_yield_cores(id)
            || self.tables.allocations.has_any_of_tasks(id)
            || self.tables.occupancies.is_tracked(node)
                && self.tables.jobs().allocation_of(id).is_none()
                && self.tables.jobs().decoded_kind(id) == Some(JobKind::Array)
    }

    /// Whether the site's rules would refuse a job the cores that it has on a node.
    pub(crate) fn is_forbidden_by_policy(self, id: JobId, node: NodeId) -> bool {
        let (order, Some(subqueue)) = (&self.tables.queue_index, self.tables.queue_index.subqueue_of(id))
        else {
            return false;
        };
        order.calendar.queue_opens_at(subqueue.queue, order.now) > order.now
            || order.exhausted_budget(subqueue, || self.tables.queues().needs_gpus(id)).is_some()
            || subqueue.limit_counters.iter().any(|at| order.limit_counters[*at].is_exceeded())
            || subqueue.class.licenses.iter().any(|license| self.is_license_overdrawn(*license))
            || self.tables.admission().check_array_memory(id, subqueue.queue).is_err()
            || !self.subqueue_has_node(subqueue, node)
            || !self.meets_constraint(id, node)
            || self.blocking_maintenance(id, node).is_some()
    }

    /// The maintenance or reservation that keeps a job from starting on a node now.
    pub(crate) fn blocking_maintenance(
        self,
        id: JobId,
        node: NodeId,
    ) -> Option<&'a crate::cluster::MaintenanceWindow> {
        let mut there = self
            .tables
            .queue_index
            .calendar
            .maintenance
            .iter()
            .filter(|it| self.is_node_selected(&it.nodes, node))
            .peekable();
        there.peek()?;
        let (uid, length) = (self.tables.durable.jobs.get(&id)?.uid, self.core_holding_duration(id));
        let named = self.tables.queue_index.subqueue_of(id).and_then(|subqueue| subqueue.class.reservation);
        there.find(|it| {
            it.blocks_start(
                (uid, named),
                self.tables.queue_index.now,
                length.limit_ns.or(length.predicted_ns),
            )
        })
    }
}

impl<'a> Placement<'a> {
    /// The free cores of a node that the job being scheduled may take.
    pub(crate) fn free_cores_for(self, id: JobId, node: NodeId) -> u32 {
        let Some(eligibility) = &self.tables.pass.eligibility else {
            return self.tables.allocations().core_pool_for_job(id, node).map_or(0, |pool| pool.free_count());
        };
        if !eligibility.can_start_now
            || self
                .tables
                .rules()
                .maintenance_blocks_until(eligibility, node, self.tables.queue_index.now)
                .is_some()
        {
            return 0;
        }
        let free = self.tables.nodes.live.get(&node).map_or(0, |node| node.cores.free_count());
        let free = self.unclaimed_node_resources(id, node).map_or(free, |left| left.cores);
        let spare = self.backfill_spare_resources(node).fold(free, |least, spare| least.min(spare.cores));
        u64::from(spare).min(eligibility.cores_left) as u32
    }

    /// The spare resources of a node under each backfill reservation that the job being scheduled could delay.
    pub(crate) fn backfill_spare_resources(self, node: NodeId) -> impl Iterator<Item = &'a ResourceAmount> {
        let now = self.tables.queue_index.now;
        let pass = &self.tables.pass;
        let delayed = pass.backfill_reservations.iter().filter(move |it| {
            pass.eligibility.as_ref().is_some_and(|eligibility| it.applies_to(now, eligibility))
        });
        delayed.filter_map(move |it| Some(&it.nodes.get(&node)?.spare))
    }

    /// What backfill reservations and claims of preemptors leave of a node to the job being scheduled.
    pub(crate) fn resources_left_by_others(self, id: JobId, node: NodeId) -> Vec<ResourceAmount> {
        let unclaimed = self.tables.pass.eligibility.and_then(|_| self.unclaimed_node_resources(id, node));
        self.backfill_spare_resources(node).cloned().chain(unclaimed).collect()
    }

    /// Builds a resource amount of `mem_bytes` of memory and the devices that a job needs for this many ranks.
    pub(crate) fn needed_resources(self, id: JobId, mem_bytes: u64, ranks: u32) -> ResourceAmount {
        let mut need =
            ResourceAmount::new(0, 0, self.tables.jobs().gres_request(id).unwrap_or(&GresCounts::NONE))
                .for_ranks(ranks, 0);
        need.mem_bytes = mem_bytes;
        need
    }

    /// How many times [`Placement::needed_resources`] fits beside a node's backfill reservations and within the GPU limits.
    pub(crate) fn ranks_fitting_spare(self, id: JobId, node: NodeId, mem_bytes: u64, ranks: u32) -> u32 {
        let unclaimed = self.tables.pass.eligibility.and_then(|_| self.unclaimed_node_resources(id, node));
        self.backfill_spare_resources(node)
            .chain(&unclaimed)
            .map(|spare| self.needed_resources(id, mem_bytes, ranks).guaranteed_fit_count(spare))
            .fold(self.tables.queues().fit_count_in_gpu_limit(id, ranks), u32::min)
    }
}

/// Works out what a pending job may take under the rules that do not depend on the node. `awaited` holds the limits
/// at which an earlier job of this pass waits; later jobs must not use up the cores that it needs.
pub(crate) fn check_eligibility(
    tables: &mut Tables,
    priority_key: PriorityKey,
    awaited: &mut BTreeSet<(usize, LimitedResource)>,
) -> Result<JobEligibility, BlockedScope> {
    let (order, subqueue) = (&tables.queue_index, &tables.queue_index.subqueues[priority_key.subqueue]);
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
    let duration = tables.rules().duration_in_subqueue(priority_key.id, subqueue).ok_or(BlockedScope::Job)?;
    tables.admission().check_array_memory(priority_key.id, subqueue.queue).map_err(|_| BlockedScope::Job)?;
    let mut left = [u64::MAX; 3];
    if order.exhausted_budget(subqueue, || true).is_some() {
        if tables.queues().needs_gpus(priority_key.id) {
            return Err(BlockedScope::Job);
        }
        // Whole nodes would come with their GPUs.
        left[LimitedResource::Gpus as usize] = 0;
    }
    for (at, kind) in
        subqueue.limit_counters.iter().flat_map(|at| LimitedResource::ALL.map(|kind| (*at, kind)))
    {
        let Some((max, used)) = order.limit_counters[at].limit_and_usage(kind) else { continue };
        let (least, left) =
            (tables.queues().min_amount_to_start(priority_key.id, kind), &mut left[kind as usize]);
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
        runs_left: runs_left.min(licenses::runs_allowed_by_licenses(tables, &eligibility)?),
        ..eligibility
    })
}

/// Subtracts resources that the job being scheduled has taken on a node from its limits and from the spare part of
/// backfill reservations.
pub(crate) fn track_taken_resources(tables: &mut Tables, node: NodeId, taken: &ResourceAmount) {
    claims::override_preemption_claims(tables, node);
    let Some(eligibility) = &mut tables.pass.eligibility else { return };
    eligibility.cores_left = eligibility.cores_left.saturating_sub(taken.cores.into());
    if eligibility.gpus_left < u64::MAX {
        eligibility.gpus_left = eligibility.gpus_left.saturating_sub(taken.gpus());
    }
    let delayed = tables
        .pass
        .backfill_reservations
        .iter_mut()
        .filter(|it| it.applies_to(tables.queue_index.now, eligibility));
    for slot in delayed.filter_map(|it| it.nodes.get_mut(&node)) {
        slot.spare.subtract(taken);
    }
}
