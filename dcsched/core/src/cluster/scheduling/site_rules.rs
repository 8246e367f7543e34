//! What a job's queue, its reservation and maintenance allow it: on which nodes it may run, and for how long.

use super::eligibility::JobEligibility;
use crate::cluster::priority::limit_table::AppliedLimit;
use crate::cluster::priority::pending_queues::Subqueue;
use crate::cluster::priority::policy::AllowList;
use crate::cluster::priority::predict::{DurationEstimate, shorter, time_limit_ns};
use crate::cluster::{JobId, JobKind, MaintenanceWindow, NodeId, Tables};
use dc_model::Tick;
use dc_model::cluster::LimitResource;
use dc_model::notify::NOTIFY_KEY_PREFIX;

impl Tables {
    /// The fewest cores that a job can take now.
    pub(crate) fn min_cores_to_start(&self, id: JobId) -> u64 {
        let Some(entry) = self.jobs.get(id) else { return 1 };
        let cores_min = u64::from(entry.resource_request.scheduling.cores_min);
        if let Some(held) = self.durable.allocations.get(&id) {
            return cores_min * held.missing_node_count() as u64 / held.node_count() as u64;
        }
        if entry.resource_request.has_task_allocations() {
            return cores_min;
        }
        let Some(live) = self.jobs.live(id) else { return 1 };
        let nodes = u64::from(self.nodes_needed(id));
        let demand = live.core_demand();
        if !live.is_gang() {
            return u64::from(demand.piece.max(1)) * nodes;
        }
        match self.decoded_job(id) {
            // How many ranks share a core depends on the nodes that the gang gets.
            Some(job) if job.spec().options.oversubscribe => nodes.min(demand.cores),
            _ => demand.cores,
        }
    }

    /// How long a job would hold its cores if it started in this subqueue's queue; see [`SiteRules::core_holding_duration`].
    /// `None` if the job has started in another of its queues during this pass, or its time limit is too long for this
    /// one.
    pub(crate) fn duration_in_subqueue(&self, id: JobId, subqueue: &Subqueue) -> Option<DurationEstimate> {
        let index = &self.queue_index;
        let mut length = self.core_holding_duration(id);
        let Some(entry) = self.jobs.get(id) else { return Some(length) };
        let request = &entry.resource_request;
        if request.policy().queues.is_empty() {
            return Some(length);
        }
        if !self.is_queue_undecided(id) {
            return if subqueue.pending.contains(&id) { Some(length) } else { None };
        }
        if request.policy().has_default_time {
            let default_ns = index.policy().default_time_ns(subqueue.rules.membership);
            length.limit_ns = shorter(default_ns, self.reservation_left_ns(id));
            return Some(length);
        }
        let mut limit_ns = time_limit_ns(request);
        if self.decoded_kind(id) == Some(JobKind::Array) {
            limit_ns = self.subtask_duration(id).limit_ns.or(limit_ns);
        }
        // The limit of an undecoded array was checked at its submission.
        if limit_ns.is_some() || self.decoded_job(id).is_some() {
            index.policy().check_time_limit(subqueue.rules.membership, limit_ns).ok()?;
        }
        Some(length)
    }

    /// The limit on time that was lowered below a job's since its submission. A job that has run is exempt, because an
    /// operator may have extended it. So is a `--notify` command, whose limit no user has chosen.
    pub(crate) fn exceeded_time_limit<'a>(
        &self,
        id: JobId,
        subqueue: &'a Subqueue,
    ) -> Option<&'a AppliedLimit> {
        let mut limits =
            subqueue.rules.limits.iter().filter(|limit| limit.resource == LimitResource::Time).peekable();
        limits.peek()?;
        let view = self.job(id)?;
        let request = view.resource_request();
        if view.first_launch().is_some() || view.rerun_count() > 0 || request.policy().has_default_time {
            return None;
        }
        if self.jobs[id].key.starts_with(NOTIFY_KEY_PREFIX) {
            return None;
        }
        let mut limit_ns = time_limit_ns(request);
        if self.decoded_kind(id) == Some(JobKind::Array) {
            limit_ns = self.subtask_duration(id).limit_ns.or(limit_ns);
        }
        let limit_ms = limit_ns? / 1_000_000;
        limits.find(|limit| limit_ms > limit.max)
    }

    /// Whether a job that started at once would run into no maintenance and no operator's reservation.
    pub(super) fn fits_before_windows(&self, eligibility: &JobEligibility) -> bool {
        let index = &self.queue_index;
        let owner = (eligibility.uid, eligibility.reservation);
        let mut windows = index.calendar().maintenance.iter();
        !windows.any(|window| window.blocks_start(owner, index.now(), eligibility.duration))
    }

    /// The time until the end of the reservation that a job names.
    fn reservation_left_ns(&self, id: JobId) -> Option<u64> {
        let index = &self.queue_index;
        if index.policy().operator_reservations.is_empty() {
            return None;
        }
        let reservation = index.subqueue_of(id)?.class.reservation?;
        Some(index.calendar().reservation_window(reservation, index.now()).end.saturating_sub(index.now()))
    }

    /// How long a job would hold cores that it gets now.
    pub(crate) fn core_holding_duration(&self, id: JobId) -> DurationEstimate {
        let mut length = self.remaining_duration(id);
        length.limit_ns = shorter(length.limit_ns, self.reservation_left_ns(id));
        length
    }

    /// Whether a job has a time limit besides the end of its reservation.
    pub(crate) fn has_own_time_limit(&self, id: JobId) -> bool {
        self.remaining_duration(id).limit_ns.is_some()
    }

    fn remaining_duration(&self, id: JobId) -> DurationEstimate {
        if self.can_yield_cores(id) {
            return self.subtask_duration(id);
        }
        let wanted = match self.jobs.get(id) {
            Some(entry) => u64::from(entry.resource_request.scheduling.cores),
            None => 0,
        };
        let mut cores = match self.jobs.live(id) {
            Some(live) => u64::from(live.node_shares.cores()),
            None => 0,
        };
        let least = self.min_cores_to_start(id);
        let mut free_nodes = self.nodes.free().iter();
        while cores.max(least) < wanted
            && let Some(free) = free_nodes.next()
        {
            cores += u64::from(free.cores());
        }
        let whole = self.job_duration(id, cores.max(least));
        let started_at = self.time_limit_start(id);
        let now = self.queue_index.now();
        let mut remaining = DurationEstimate::default();
        if whole.predicted_ns.is_some() {
            remaining.predicted_ns = Some(whole.expected_end(started_at, now) - now);
        }
        if let Some(limit_ns) = whole.limit_ns {
            remaining.limit_ns = Some(started_at.saturating_add(limit_ns).saturating_sub(now));
        }
        remaining
    }

    pub(crate) fn is_node_selected(&self, nodes: &AllowList<String>, node: NodeId) -> bool {
        if *nodes == AllowList::All {
            return true;
        }
        let Some(node_record) = self.durable.nodes.get(&node) else { return false };
        nodes.contains(&node_record.name)
    }

    pub(crate) fn queue_has_node(&self, queue: usize, node: NodeId) -> bool {
        self.is_node_selected(&self.queue_index.policy().queues[queue].nodes, node)
    }

    /// Sizes of the nodes that providers can add to a queue. Such nodes belong to the queues that have all nodes.
    pub(crate) fn on_demand_node_sizes(&self, queue: usize) -> &[(u32, u64)] {
        if self.queue_index.policy().queues[queue].nodes == AllowList::All {
            self.nodes.on_demand().sizes()
        } else {
            &[]
        }
    }

    /// Whether the rules would let a job use a node that a provider adds.
    pub(crate) fn may_use_new_node(&self, id: JobId) -> bool {
        let index = &self.queue_index;
        let has_all_nodes =
            |subqueue: &Subqueue| index.policy().queues[subqueue.queue].nodes == AllowList::All;
        if index.subqueue_of(id).is_some() && !index.subqueues_of(id).any(has_all_nodes) {
            return false;
        }
        if let Some(entry) = self.jobs.get(id)
            && !index.policy().allows_new_nodes(&entry.resource_request)
        {
            return false;
        }
        self.blocking_rule_text(id).is_none()
    }

    /// Whether a node is in the queue and the reservation of a subqueue.
    pub(crate) fn subqueue_has_node(&self, subqueue: &Subqueue, node: NodeId) -> bool {
        self.queue_has_node(subqueue.queue, node)
            && self.reservation_has_node(subqueue.class.reservation, node)
    }

    fn reservation_has_node(&self, reservation: Option<usize>, node: NodeId) -> bool {
        let Some(at) = reservation else { return true };
        self.is_node_selected(&self.queue_index.policy().operator_reservations[at].nodes, node)
    }

    /// Whether a job's queue and reservation allow a node. An allocation keeps its nodes when they leave the queue.
    pub(crate) fn is_node_in_job_queue(&self, id: JobId, node: NodeId) -> bool {
        let index = &self.queue_index;
        let is_allowed = match self.pass.eligibility() {
            Some(JobEligibility { priority_key, queue, reservation, .. }) if priority_key.id == id => {
                self.queue_has_node(*queue, node) && self.reservation_has_node(*reservation, node)
            }
            _ => {
                let mut subqueues = index.subqueues_of(id).peekable();
                subqueues.peek().is_none() || subqueues.any(|subqueue| self.subqueue_has_node(subqueue, node))
            }
        };
        is_allowed || self.is_inside_allocation(id)
    }

    pub(crate) fn is_reserved_now(&self, node: NodeId) -> bool {
        let index = &self.queue_index;
        index.calendar().maintenance.iter().any(|window| {
            window.reservation.is_some()
                && window.during.contains(&index.now())
                && index.policy().closes_whole_nodes(window)
                && self.is_node_selected(&window.nodes, node)
        })
    }

    /// The end of the last maintenance that keeps a job from starting on a node at this time.
    pub(crate) fn maintenance_blocks_until(
        &self,
        eligibility: &JobEligibility,
        node: NodeId,
        start: Tick,
    ) -> Option<Tick> {
        let mut until = None;
        for window in &self.queue_index.calendar().maintenance {
            if window.blocks_start((eligibility.uid, eligibility.reservation), start, eligibility.duration)
                && self.queue_index.policy().closes_whole_nodes(window)
                && self.is_node_selected(&window.nodes, node)
            {
                until = until.max(Some(window.during.end));
            }
        }
        until
    }

    /// Whether a job is longer than any time between the repetitions of a reservation on a node, as far as the calendar
    /// goes.
    pub(crate) fn is_always_closed(&self, eligibility: &JobEligibility, node: NodeId) -> bool {
        let index = &self.queue_index;
        let Some(horizon) = index.calendar().incomplete_from else { return false };
        let mut start = index.now();
        while start < horizon {
            let Some(until) = self.maintenance_blocks_until(eligibility, node, start) else { return false };
            start = until;
        }
        true
    }

    /// Whether the cores of a subtask that has ended go back to the cluster, for the next pass to assign.
    pub(crate) fn must_yield_cores(&self, id: JobId, node: NodeId) -> bool {
        let has_lost_turn = self.job_ahead_of(id).is_some() || self.is_forbidden_by_policy(id, node);
        if has_lost_turn && self.can_yield_cores(id) {
            return true;
        }
        if self.allocations.has_any_of_tasks(id) {
            return true;
        }
        self.occupancies.is_tracked(node)
            && self.allocation_of(id).is_none()
            && self.decoded_kind(id) == Some(JobKind::Array)
    }

    /// Whether the site's rules would refuse a job the cores that it has on a node.
    pub(crate) fn is_forbidden_by_policy(&self, id: JobId, node: NodeId) -> bool {
        let index = &self.queue_index;
        let Some(subqueue) = index.subqueue_of(id) else { return false };
        let is_closed = |at| !index.calendar().reservation_window(at, index.now()).contains(&index.now());
        index.calendar().queue_opens_at(subqueue.queue, index.now()) > index.now()
            || subqueue.class.reservation.is_some_and(is_closed)
            || index.exhausted_budget(subqueue, || self.needs_gpus(id)).is_some()
            || index.exceeds_a_limit(subqueue)
            || subqueue.class.licenses.iter().any(|license| self.is_license_overdrawn(*license))
            || self.check_array_memory(id, subqueue.queue).is_err()
            || !self.subqueue_has_node(subqueue, node)
            || !self.meets_constraint(id, node)
            || self.blocking_maintenance(id, node).is_some()
            || self.is_on_reserved_cores(id, node)
    }

    /// Whether a job is on a node of which a reservation will need some cores. A pass decides whether it may stay.
    fn is_on_reserved_cores(&self, id: JobId, node: NodeId) -> bool {
        let policy = self.queue_index.policy();
        self.queue_index.site().counts_nodes()
            && self.blocking_window(id, node, |window| !policy.closes_whole_nodes(window)).is_some()
    }

    /// The maintenance or reservation that keeps a job from starting on a node now.
    pub(crate) fn blocking_maintenance(&self, id: JobId, node: NodeId) -> Option<&MaintenanceWindow> {
        self.blocking_window(id, node, |window| self.queue_index.policy().closes_whole_nodes(window))
    }

    fn blocking_window(
        &self,
        id: JobId,
        node: NodeId,
        is_wanted: impl Fn(&MaintenanceWindow) -> bool,
    ) -> Option<&MaintenanceWindow> {
        let index = &self.queue_index;
        let all = index.calendar().maintenance.iter().filter(|window| is_wanted(window));
        let mut windows = all.filter(|window| self.is_node_selected(&window.nodes, node)).peekable();
        // Most nodes have no window, and need no prediction.
        windows.peek()?;
        let uid = self.jobs.get(id)?.uid;
        let duration = self.core_holding_duration(id);
        let subqueue = index.subqueue_of(id);
        let named = subqueue.and_then(|subqueue| subqueue.class.reservation);
        let attracting = subqueue.map(|subqueue| self.reservations_open_to(id, subqueue)).unwrap_or_default();
        let mut closed =
            windows.filter(|window| !matches!(window.reservation, Some(at) if attracting.contains(&at)));
        closed.find(|window| window.blocks_start((uid, named), index.now(), duration))
    }

    /// The maintenance or reservation that closes all nodes of a job's queue to it.
    pub(crate) fn window_on_whole_queue(&self, id: JobId) -> Option<&MaintenanceWindow> {
        let index = &self.queue_index;
        let subqueue = index.subqueue_of(id)?;
        let first = self.nodes_in_queue(subqueue.queue).next()?;
        let window = self.blocking_maintenance(id, first)?;
        let mut nodes = self.nodes_in_queue(subqueue.queue);
        let is_whole =
            window.nodes == AllowList::All || nodes.all(|node| self.is_node_selected(&window.nodes, node));
        if is_whole { Some(window) } else { None }
    }
}
