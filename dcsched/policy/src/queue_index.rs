//! The index by which jobs are ordered. The jobs of one user in one account, queue and [`SubqueueClass`] form a
//! *subqueue*, ordered by job number unless the user has given another order. Only the heads of subqueues are kept
//! sorted, so the length of a subqueue costs others nothing.
//!
//! The index is derived state: other code marks a job as changed, and `update_queue_index` reads it again.

use crate::fair_share::{FairShare, UsageAssociation};
use crate::job_map::JobMap;
use crate::licenses::{LicenseClaim, LicenseUsage};
use crate::limit_table::{JobGroup, JobMembership};
use crate::limits::{CoresByNode, HeldLoad, JobLoad, LimitCounters, QueuedAmounts};
use crate::pending_queues::{
    PendingQueues, PriorityKey, QueuePosition, Subqueue, SubqueueClass, SubqueueRules, UserOrder,
};
use crate::policy::{SchedulingPolicy, SiteCalendar};
use crate::site_policy::SitePolicy;
use dc_model::cluster::ResourceRequest;
use dc_model::{JobId, Tick};
use dcsched_fit::NodeMap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An unfinished job as the queue index counts it.
#[derive(Clone, Copy, Debug)]
pub struct IndexedJob {
    pub subqueue: usize,
    pub queued: QueuedAmounts,
    pub order: UserOrder,
    /// When the job last got cores or ceased to be held back; 0 if never.
    pub waiting_since: Tick,
    pub is_step: bool,
    /// Whether the job is pending in the subqueues of several queues; `None` if it names only one queue.
    pub is_queue_undecided: Option<bool>,
    pub position: QueuePosition,
}

#[derive(Default, Debug)]
pub struct QueueIndex {
    now: Tick,
    pub site: SitePolicy,
    pub fair_share: FairShare,
    pub limits: LimitCounters,
    pub pending: PendingQueues,
    jobs: JobMap<IndexedJob>,
    /// The loads of the jobs that hold anything. Pending jobs are many, and need no room for this.
    held_loads: JobMap<HeldLoad>,
    /// Jobs that hold cores of the cluster.
    jobs_with_cores: BTreeSet<JobId>,
    /// Operators' reservations, and the jobs that run in them.
    jobs_in_reservations: BTreeSet<(usize, JobId)>,
    /// Running allocations that wait for a node in place of a lost one. A pass drops those that no longer wait.
    incomplete_allocations: BTreeSet<JobId>,
    license_usage: LicenseUsage,
    pub next_tick: Tick,
    /// When a scheduling pass is due although no event has come.
    pub next_pass: Tick,
    kept_waiting_times: BTreeMap<JobId, Tick>,
}

impl QueueIndex {
    #[inline]
    pub fn now(&self) -> Tick {
        self.now
    }

    #[inline]
    pub fn policy(&self) -> &SchedulingPolicy {
        self.site.policy()
    }

    #[inline]
    pub fn calendar(&self) -> &SiteCalendar {
        self.site.calendar()
    }

    #[inline]
    pub fn set_stopped_queues(&mut self, queues: BTreeSet<usize>) {
        self.site.set_stopped_queues(queues);
    }

    #[inline]
    pub fn has_preemption(&self) -> bool {
        self.site.has_preemption()
    }

    #[inline]
    pub fn site(&self) -> &SitePolicy {
        &self.site
    }

    #[inline]
    pub fn node_map(&self, compute: impl FnOnce() -> Arc<NodeMap>) -> &Arc<NodeMap> {
        self.site.node_map(compute)
    }

    #[inline]
    pub fn drop_node_map(&mut self) {
        self.site.drop_node_map();
    }

    #[inline]
    pub fn drop_queue_sizes(&mut self) {
        self.site.drop_queue_sizes();
    }

    #[inline]
    pub fn fair_share(&self) -> &FairShare {
        &self.fair_share
    }

    #[inline]
    pub fn association(&self, at: usize) -> &UsageAssociation {
        self.fair_share.association(at)
    }

    #[inline]
    pub fn held_load(&self, id: JobId) -> HeldLoad {
        self.held_loads.get(&id).copied().unwrap_or_default()
    }

    #[inline]
    pub fn limits(&self) -> &LimitCounters {
        &self.limits
    }

    #[inline]
    pub fn subqueue(&self, at: usize) -> &Subqueue {
        self.pending.subqueue(at)
    }

    #[inline]
    pub fn heads(&self) -> &BTreeSet<PriorityKey> {
        self.pending.heads()
    }

    #[inline]
    pub fn pending_in_allocations(&self) -> &BTreeSet<(JobId, JobId)> {
        self.pending.pending_in_allocations()
    }

    #[inline]
    pub fn job(&self, id: JobId) -> Option<&IndexedJob> {
        self.jobs.get(&id)
    }

    #[inline]
    pub fn insert_job(&mut self, id: JobId, indexed: IndexedJob) {
        self.jobs.set(id, indexed);
    }

    #[inline]
    pub fn remove_job(&mut self, id: JobId) {
        self.jobs.remove(&id);
    }

    #[inline]
    pub fn jobs_with_cores(&self) -> &BTreeSet<JobId> {
        &self.jobs_with_cores
    }

    #[inline]
    pub fn jobs_in_reservations(&self) -> &BTreeSet<(usize, JobId)> {
        &self.jobs_in_reservations
    }

    #[inline]
    pub fn remove_from_reservation(&mut self, reservation: usize, id: JobId) {
        self.jobs_in_reservations.remove(&(reservation, id));
    }

    #[inline]
    pub fn incomplete_allocations(&self) -> impl Iterator<Item = JobId> {
        self.incomplete_allocations.iter().copied()
    }

    #[inline]
    pub fn mark_allocation_incomplete(&mut self, id: JobId) {
        self.incomplete_allocations.insert(id);
    }

    #[inline]
    pub fn mark_allocation_complete(&mut self, id: JobId) {
        self.incomplete_allocations.remove(&id);
    }

    #[inline]
    pub fn license_usage(&self) -> &LicenseUsage {
        &self.license_usage
    }

    /// Sets the licenses that a job holds to those of this many runs.
    #[inline]
    pub fn hold_licenses(&mut self, id: JobId, per_run: Vec<(usize, u64)>, runs: u64) {
        self.license_usage.hold(id, per_run, runs);
    }

    #[inline]
    pub fn replace_license_claims(&mut self, id: JobId, claims: Vec<LicenseClaim>) {
        self.license_usage.replace_claims(id, claims);
    }

    #[inline]
    pub fn drop_license_claims(&mut self, id: JobId) {
        self.license_usage.drop_claims(id);
    }

    #[inline]
    pub fn clear_license_claims(&mut self) {
        self.license_usage.clear_claims();
    }

    /// Asks for a pass at this time, if jobs then wait in subqueues.
    #[inline]
    pub fn request_pass_by(&mut self, at: Tick) {
        self.next_pass = self.next_pass.min(at);
    }

    pub fn next_deadline(&self) -> Option<Tick> {
        if !self.heads().is_empty() {
            Some(self.next_tick.min(self.next_pass))
        } else if !self.jobs_with_cores.is_empty() {
            Some(self.next_tick)
        } else {
            None
        }
    }

    pub fn subqueue_of(&self, id: JobId) -> Option<&Subqueue> {
        self.jobs.get(&id).map(|member| self.subqueue(member.subqueue))
    }

    /// When a job last got cores or ceased to be held back; 0 if never.
    pub fn waiting_since(&self, id: JobId) -> Tick {
        match self.jobs.get(&id) {
            Some(indexed) => indexed.waiting_since,
            None => 0,
        }
    }

    /// Keeps a job's waiting time while it leaves the index to change its place.
    pub fn keep_waiting_time(&mut self, id: JobId) {
        if let Some(indexed) = self.jobs.get(&id) {
            self.kept_waiting_times.insert(id, indexed.waiting_since);
        }
    }

    pub fn take_kept_waiting_time(&mut self, id: JobId) -> Tick {
        self.kept_waiting_times.remove(&id).unwrap_or(0)
    }

    pub fn other_subqueues(&self, id: JobId) -> &[usize] {
        self.pending.other_subqueues(id)
    }

    /// A job's subqueue in each of its queues.
    pub fn subqueues_of(&self, id: JobId) -> impl Iterator<Item = &Subqueue> {
        let others = self.other_subqueues(id).iter().map(|at| self.subqueue(*at));
        self.subqueue_of(id).into_iter().chain(others)
    }

    /// Finds or creates the subqueue for a user's job, and returns its index. An unknown queue stands for the first, an
    /// unknown account for the root.
    pub fn ensure_subqueue(&mut self, uid: u32, request: &ResourceRequest) -> usize {
        let queue = self.policy().find_queue(&request.scheduling.queue).unwrap_or(0);
        self.ensure_subqueue_in(queue, uid, request)
    }

    pub fn ensure_subqueue_in(&mut self, queue: usize, uid: u32, request: &ResourceRequest) -> usize {
        let account = self.policy().find_account(&request.scheduling.account).unwrap_or(0);
        let association = self.fair_share.ensure_association(account, uid);
        let priority_boost = request.priority;
        let asked = request.policy();
        let mut licenses: Vec<_> = self.policy().licenses_of(asked).map(|(license, _)| license).collect();
        licenses.sort_unstable();
        let qos = self.policy().qos_of(asked);
        let reservation = self.policy().reservation_of(asked);
        let class = SubqueueClass { qos, reservation, licenses };
        let key = (association, queue, priority_boost, class);
        if let Some(subqueue) = self.pending.find_subqueue(&key) {
            return subqueue;
        }
        let rules = self.subqueue_rules(JobMembership { uid, account, queue, qos }, reservation);
        self.pending.add_subqueue(key, rules)
    }

    fn subqueue_rules(&mut self, membership: JobMembership, reservation: Option<usize>) -> SubqueueRules {
        let policy = self.site.policy();
        let mut limits = policy.limits_of(membership);
        let mut groups: BTreeSet<JobGroup> = limits.iter().filter_map(|limit| limit.group).collect();
        limits.retain(|limit| !limit.is_replaced);
        groups.insert(JobGroup::Queue(membership.queue));
        groups.extend(membership.qos.map(JobGroup::Qos));
        groups.extend(reservation.map(JobGroup::Reservation));
        let attracted_by =
            if reservation.is_none() { policy.attracting_reservations(membership) } else { Vec::new() };
        groups.extend(attracted_by.iter().copied().chain(reservation).map(JobGroup::MayUseReservation));
        SubqueueRules {
            membership,
            limits,
            counters: groups.into_iter().map(|group| self.limits.ensure_counter(group)).collect(),
            step_limits: policy.limits_of_steps(membership),
            step_counter: self.limits.ensure_counter(JobGroup::Steps(membership.uid)),
            attracted_by,
        }
    }

    pub fn update_load(&mut self, id: JobId, indexed: &IndexedJob, old: &JobLoad, load: &JobLoad) {
        let subqueue = self.pending.subqueue(indexed.subqueue);
        let mut other_counters = BTreeSet::new();
        for other in self.pending.other_subqueues(id) {
            other_counters.extend(&self.pending.subqueue(*other).rules.counters);
        }
        other_counters.retain(|counter| !subqueue.rules.counters.contains(counter));
        let counters = if indexed.is_step {
            std::slice::from_ref(&subqueue.rules.step_counter)
        } else {
            &subqueue.rules.counters
        };
        for counter in counters.iter().chain(&other_counters) {
            self.limits.update_load(*counter, old, load);
        }
        let old_amounts = &old.held.amounts;
        let amounts = &load.held.amounts;
        if let Some(at) = subqueue.class.reservation
            && amounts.runs != old_amounts.runs
        {
            if amounts.runs == 0 {
                self.jobs_in_reservations.remove(&(at, id));
            } else if old_amounts.runs == 0 {
                self.jobs_in_reservations.insert((at, id));
            }
        }
        self.fair_share.update_load(self.now, self.site.policy(), subqueue.association, old, load);
        if amounts.cores > old_amounts.cores {
            self.pending.record_start(self.now, indexed.subqueue);
            self.jobs_with_cores.insert(id);
        } else if amounts.cores == 0 {
            self.jobs_with_cores.remove(&id);
        }
        if load.held == HeldLoad::default() {
            self.held_loads.remove(&id);
        } else {
            self.held_loads.set(id, load.held);
        }
    }

    /// Counts a job's cores on its nodes, for the rules that depend on nodes. Of the reservations that attract its user's
    /// jobs, it has cores only of those within which it ends, which are `attracting`.
    pub fn update_nodes(
        &mut self,
        id: JobId,
        subqueue: usize,
        cores_by_node: CoresByNode,
        attracting: &[usize],
    ) {
        let rules = &self.pending.subqueue(subqueue).rules;
        let mut counters = rules.counters.clone();
        for at in rules.attracted_by.iter().filter(|at| !attracting.contains(at)) {
            counters.retain(|counter| !self.limits.is_among(JobGroup::MayUseReservation(*at), &[*counter]));
        }
        let held = self.held_load(id).amounts;
        if held.gpus == 0 && held.shards == 0 {
            counters.push(self.limits.ensure_counter(JobGroup::WithoutGpus));
        }
        self.limits.update_nodes(id, counters, cores_by_node);
    }

    /// Gives the jobs and subqueues of a rebuilt index the waiting times that they had in the `old` one.
    pub fn keep_waiting_times(&mut self, old: &Self) {
        let mut restored = BTreeSet::new();
        for (id, before) in old.jobs.iter() {
            let Some(indexed) = self.jobs.get_mut(&id) else { continue };
            indexed.waiting_since = before.waiting_since;
            let mut pairs = vec![(indexed.subqueue, before.subqueue)];
            pairs.extend(
                self.pending.other_subqueues(id).iter().copied().zip(old.other_subqueues(id).iter().copied()),
            );
            for (at, old_at) in pairs {
                let old_subqueue = old.subqueue(old_at);
                if restored.insert(at) {
                    self.pending.set_last_start_times(at, old_subqueue.last_start_times.clone());
                }
                if old_subqueue.pending.first() == Some(id)
                    && self.pending.subqueue(at).pending.first() == Some(id)
                {
                    self.pending.set_head_since(at, old_subqueue.head_since);
                }
            }
        }
    }

    pub fn set_now(&mut self, now: Tick) {
        self.now = now;
    }

    pub fn job_ids(&self) -> impl Iterator<Item = JobId> {
        self.jobs.ids()
    }

    /// Empties the index for another policy, and returns the old one.
    pub fn begin_anew(&mut self, policy: SchedulingPolicy) -> Self {
        let incomplete_allocations = std::mem::take(&mut self.incomplete_allocations);
        let empty =
            Self { site: SitePolicy::new(policy), now: self.now, incomplete_allocations, ..Self::default() };
        std::mem::replace(self, empty)
    }
}
