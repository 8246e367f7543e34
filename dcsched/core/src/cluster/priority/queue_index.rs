//! The index by which jobs are ordered. The jobs of one user in one account, queue and [`SubqueueClass`] form a
//! *subqueue*, ordered by job number. Only the heads of subqueues are kept sorted, so the length of a subqueue costs
//! others nothing.
//!
//! The index is derived state: other code marks a job as changed, and [`Tables::update_queue_index`] reads it again.

use super::fair_share::{self, FairShare, UsageAssociation};
use super::limits::{JobLoad, LimitCounter, LimitCounters, LimitScope};
use super::multifactor::PriorityKey;
use super::pending_queues::{PendingQueues, QueuePosition, Subqueue, SubqueueClass};
use super::policy::{JobLimits, SECOND_NS, SchedulingPolicy, SiteCalendar};
use super::site_policy::SitePolicy;
use crate::cluster::control::queues;
use crate::cluster::nearness::NodeMap;
use crate::cluster::request::Request;
use crate::cluster::scheduling::licenses::{LicenseClaim, LicenseUsage};
use crate::cluster::{ClusterAction, JobId, Tables};
use dc_model::Tick;
use dc_model::cluster::ResourceRequest;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Once this many jobs have got no cores in a scheduling pass, the pass leaves each subqueue at its first job that gets
/// none.
pub(crate) const SKIPPED_JOBS_MAX: usize = 256;

/// An unfinished job as the queue index counts it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexedJob {
    pub subqueue: usize,
    pub load: JobLoad,
    /// When the job last got cores or ceased to be held back; 0 if never.
    pub waiting_since: Tick,
    pub(super) is_step: bool,
    /// Whether the job is pending in the subqueues of several queues; `None` if it names only one queue.
    pub(super) is_queue_undecided: Option<bool>,
    pub(super) position: QueuePosition,
}

#[derive(Default, Debug)]
pub(crate) struct QueueIndex {
    now: Tick,
    pub(super) site: SitePolicy,
    pub(super) fair_share: FairShare,
    pub(super) limits: LimitCounters,
    pub(super) pending: PendingQueues,
    jobs: BTreeMap<JobId, IndexedJob>,
    /// Jobs that hold cores of the cluster.
    jobs_with_cores: BTreeSet<JobId>,
    /// Operators' reservations, and the jobs that run in them.
    jobs_in_reservations: BTreeSet<(usize, JobId)>,
    /// Running allocations that wait for a node in place of a lost one. A pass drops those that no longer wait.
    incomplete_allocations: BTreeSet<JobId>,
    license_usage: LicenseUsage,
    next_tick: Tick,
    /// When a scheduling pass is due although no event has come.
    next_pass: Tick,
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
    pub fn preemption_tier(&self, queue: usize) -> u8 {
        self.site.preemption_tier(queue)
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
    pub fn limit_counter(&self, at: usize) -> &LimitCounter {
        self.limits.counter(at)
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
    pub(super) fn insert_job(&mut self, id: JobId, indexed: IndexedJob) {
        self.jobs.insert(id, indexed);
    }

    #[inline]
    pub(super) fn remove_job(&mut self, id: JobId) {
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

    pub(crate) fn account_and_queue(&self, subqueue: &Subqueue) -> (usize, usize) {
        (self.association(subqueue.association).account, subqueue.queue)
    }

    pub(super) fn ensure_subqueue_in(&mut self, queue: usize, uid: u32, request: &ResourceRequest) -> usize {
        let account = self.policy().find_account(&request.scheduling.account).unwrap_or(0);
        let association = self.fair_share.ensure_association(account, uid);
        let priority_boost = request.priority;
        let asked = request.policy();
        let mut licenses: Vec<_> = self.policy().licenses_of(asked).map(|(license, _)| license).collect();
        licenses.sort_unstable();
        let qos = self.policy().qos_of(asked);
        let reservation = self.policy().reservation_of(asked);
        let key = (association, queue, priority_boost, SubqueueClass { qos, reservation, licenses });
        if let Some(subqueue) = self.pending.find_subqueue(&key) {
            return subqueue;
        }
        let mut scopes = vec![
            LimitScope::User(uid),
            LimitScope::UserInQueue(queue, uid),
            LimitScope::AccountInQueue(queue, account),
        ];
        scopes.extend(self.policy().account_ancestry(account).map(LimitScope::Account));
        if self.policy().accounts[account].per_user != JobLimits::default() {
            scopes.push(LimitScope::UserInAccount(account, uid));
        }
        if let Some(qos) = qos {
            scopes.push(LimitScope::UserInQos(qos, uid));
            scopes.push(LimitScope::Qos(qos));
        }
        if let Some(reservation) = reservation {
            scopes.push(LimitScope::Reservation(reservation));
        }
        let policy = self.site.policy();
        let limit_counters =
            scopes.into_iter().map(|scope| self.limits.counter_for_scope(policy, scope)).collect();
        let step_limit_counter = self.limits.counter_for_scope(policy, LimitScope::Steps(uid));
        self.pending.add_subqueue(key, limit_counters, step_limit_counter)
    }

    pub(super) fn update_load(&mut self, id: JobId, old: &IndexedJob, load: JobLoad) {
        let subqueue = self.pending.subqueue(old.subqueue);
        for other in self.pending.other_subqueues(id) {
            for counter in &self.pending.subqueue(*other).limit_counters {
                if !subqueue.limit_counters.contains(counter) {
                    self.limits.update_load(*counter, old.load, load);
                }
            }
        }
        if let Some(at) = subqueue.class.reservation
            && load.runs != old.load.runs
        {
            if load.runs == 0 {
                self.jobs_in_reservations.remove(&(at, id));
            } else if old.load.runs == 0 {
                self.jobs_in_reservations.insert((at, id));
            }
        }
        let counters = if old.is_step {
            std::slice::from_ref(&subqueue.step_limit_counter)
        } else {
            &subqueue.limit_counters
        };
        for counter in counters {
            self.limits.update_load(*counter, old.load, load);
        }
        self.fair_share.update_load(self.now, subqueue.association, old.load, load);
        if load.cores > old.load.cores {
            self.pending.record_start(self.now, old.subqueue);
            self.jobs_with_cores.insert(id);
        } else if load.cores == 0 {
            self.jobs_with_cores.remove(&id);
        }
    }
}

/// Applies a site's policy and calendar. The index is rebuilt if the policy has changed.
pub(crate) fn on_policy_changed(
    tables: &mut Tables,
    policy: SchedulingPolicy,
    calendar: SiteCalendar,
    out: &mut Vec<ClusterAction>,
) -> Vec<Request> {
    let mut requests = Vec::new();
    if policy != *tables.queue_index.policy() {
        fair_share::save_all_usage(tables, out);
        tables.jobs.mark_all_changed(tables.queue_index.jobs.keys().copied());
        tables.pass.on_policy_changed();
        let incomplete_allocations = std::mem::take(&mut tables.queue_index.incomplete_allocations);
        tables.queue_index = QueueIndex {
            site: SitePolicy::new(policy),
            now: tables.queue_index.now,
            incomplete_allocations,
            ..QueueIndex::default()
        };
        let nodes: Vec<_> = tables.nodes.all_live().keys().copied().collect();
        for node in nodes {
            tables.update_node_tier(node);
        }
        rebuild_queue_index(tables, out);
        let jobs: Vec<_> = tables.queue_index.jobs.keys().copied().collect();
        for id in jobs {
            if tables.admission().policy_hold_reason(id).is_some() {
                requests.push(Request::HoldBackIfWaiting(id));
            }
            requests.push(Request::RecheckHeldJob(id));
        }
    }
    tables.queue_index.site.set_calendar(calendar);
    tables.queue_index.next_pass = 0;
    queues::update_stopped_queues(tables, out);
    requests
}

/// Rebuilds the queue index from all unfinished jobs. The first job of each subqueue keeps its waiting time since
/// submission.
pub(crate) fn rebuild_queue_index(tables: &mut Tables, out: &mut Vec<ClusterAction>) {
    let index = &mut tables.queue_index;
    index.fair_share.load_usage(index.site.policy(), &tables.durable.history);
    tables.update_queue_index(out);
    for subqueue in 0..tables.queue_index.pending.subqueue_count() {
        let Some(head) = tables.queue_index.subqueue(subqueue).head else { continue };
        let since = tables.queues().eligible_since(head.id);
        tables.queue_index.pending.set_head_since(subqueue, since);
    }
    tables.queue_index.fair_share.mark_out_of_date();
}

/// Advances the queue index's clock before an event is handled, and journals usage and refreshes priorities when
/// that is due.
pub(crate) fn advance_queue_clock(tables: &mut Tables, now: Tick, out: &mut Vec<ClusterAction>) {
    tables.queue_index.now = now;
    while tables.journal.has_disk_space()
        && let Some(record) = tables.queue_index.calendar().unrecorded_period(&tables.durable.history, now)
    {
        fair_share::save_all_usage(tables, out);
        tables.commit_record(record, out);
        tables.queue_index.fair_share.mark_out_of_date();
        tables.pass.request_pass();
    }
    if now >= tables.queue_index.next_tick {
        tables.queue_index.next_tick = now.saturating_add(tables.queue_index.policy().tick_ns);
        fair_share::save_all_usage(tables, out);
        tables.pass.request_pass();
    }
    refresh_priorities(tables);
}

/// Recomputes fair shares and the order of subqueue heads, at most once a second.
pub(crate) fn refresh_priorities(tables: &mut Tables) {
    let now = tables.queue_index.now;
    if now >= tables.queue_index.next_pass {
        tables.queue_index.next_pass = tables.queue_index.calendar().next_opening(now).unwrap_or(Tick::MAX);
        tables.pass.request_pass();
    }
    if let Some(at) = tables.queue_index.fair_share.refreshed_at()
        && now.saturating_sub(at) < SECOND_NS
    {
        return;
    }
    let index = &mut tables.queue_index;
    index.fair_share.refresh(now, index.site.policy());
    index.compute_budget_usage(&tables.durable.history);
    for head in tables.queue_index.pending.take_heads() {
        update_subqueue_head(tables, head.subqueue);
    }
}

pub(super) fn update_subqueue_head(tables: &mut Tables, subqueue: usize) {
    let first = tables.queue_index.subqueue(subqueue).pending.first();
    let head = first.and_then(|id| tables.queues().priority_key_in(*id, subqueue));
    tables.queue_index.pending.set_head(subqueue, head);
}
