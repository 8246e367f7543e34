//! The index by which jobs are ordered. The jobs of one user in one account, queue and [`SubqueueClass`] form a
//! *subqueue*, ordered by job number. Only the heads of subqueues are kept sorted, so the length of a subqueue costs
//! others nothing.
//!
//! The index is derived state: other code marks a job as changed, and [`Tables::update_queue_index`] reads it again.

use super::fair_share;
use super::fair_share::UsageAssociation;
use super::limits::{JobLoad, LimitCounter, LimitScope};
use super::multifactor::{AGING_JOBS_MAX, PriorityKey};
use super::policy::{JobLimits, SECOND_NS, SchedulingPolicy, SiteCalendar};
use super::queue_size::QueueSize;
use crate::cluster::control::queues;
use crate::cluster::nearness::NodeMap;
use crate::cluster::request::Request;
use crate::cluster::scheduling::licenses::LicenseUsage;
use crate::cluster::{ClusterAction, JobId, Tables};
use dc_model::Tick;
use dc_model::cluster::{BudgetUsage, ResourceRequest};
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Once this many jobs have got no cores in a scheduling pass, the pass leaves each subqueue at its first job that gets
/// none.
pub(crate) const SKIPPED_JOBS_MAX: usize = 256;

/// The QOS, reservation and licenses of a subqueue's jobs, as indices in the policy.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SubqueueClass {
    pub qos: Option<usize>,
    pub reservation: Option<usize>,
    pub licenses: Vec<usize>,
}

#[derive(Debug)]
pub(crate) struct Subqueue {
    /// Index in [`QueueIndex::associations`].
    pub association: usize,
    pub queue: usize,
    /// An operator's addition to the priority. Such jobs have their own subqueue, so that they overtake their user's
    /// other jobs.
    pub priority_boost: u32,
    pub class: SubqueueClass,
    /// Indices in [`QueueIndex::limit_counters`] of the limits that the subqueue's jobs count against.
    pub limit_counters: Vec<usize>,
    /// Index of the limit counter for jobs in another job's allocation.
    pub step_limit_counter: usize,
    pub pending: BTreeSet<JobId>,
    /// The subqueue's entry in [`QueueIndex::heads`].
    pub head: Option<PriorityKey>,
    /// Since when the subqueue's first job has been first and without cores.
    pub head_since: Tick,
    /// The last [`AGING_JOBS_MAX`] times at which one of the subqueue's jobs got cores, the latest first.
    pub last_start_times: VecDeque<Tick>,
}

/// Where a job waits for cores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum QueuePosition {
    NotPending,
    /// The job first waits for a release, a start time or other jobs.
    HeldBack,
    InSubqueue,
    InAllocation(JobId),
}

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
    pub policy: SchedulingPolicy,
    pub calendar: SiteCalendar,
    pub now: Tick,
    /// For each queue, the length of the longest chain of queues that preempt it. Empty if no queue preempts.
    preemption_tiers: Vec<u8>,
    /// Cached size of each queue; cleared when nodes change.
    pub queue_sizes: OnceCell<Vec<QueueSize>>,
    /// Dropped when a node becomes known or is forgotten.
    pub node_map: OnceCell<Arc<NodeMap>>,
    pub jobs: BTreeMap<JobId, IndexedJob>,
    pub subqueues: Vec<Subqueue>,
    /// The further subqueues of multi-queue jobs that have not started yet.
    pub(super) other_subqueues: BTreeMap<JobId, Vec<usize>>,
    /// Subqueue indices by association, queue, boost and class.
    subqueue_by_key: BTreeMap<(usize, usize, u32, SubqueueClass), usize>,
    pub associations: Vec<UsageAssociation>,
    /// Association indices by account and user.
    pub association_by_key: BTreeMap<(usize, u32), usize>,
    pub limit_counters: Vec<LimitCounter>,
    pub counter_by_scope: BTreeMap<LimitScope, usize>,
    pub heads: BTreeSet<PriorityKey>,
    /// Allocations, and the jobs in them that could use more cores.
    pub pending_in_allocations: BTreeSet<(JobId, JobId)>,
    /// Running allocations that wait for a node in place of a lost one. A pass drops those that no longer wait.
    pub incomplete_allocations: BTreeSet<JobId>,
    /// Jobs that hold cores of the cluster.
    pub jobs_with_cores: BTreeSet<JobId>,
    /// Core-ms of each account with its descendants: with decay, and in total.
    pub account_usage_ms: Vec<(u64, u64)>,
    /// What each account with its descendants has used of its budgets.
    pub budget_usage: Vec<BudgetUsage>,
    /// When fair shares and priorities were last computed; `None` if they are out of date.
    pub refreshed_at: Option<Tick>,

    pub license_usage: LicenseUsage,

    /// Operators' reservations, and the jobs that run in them.
    pub jobs_in_reservations: BTreeSet<(usize, JobId)>,

    next_tick: Tick,
    /// When a scheduling pass is due although no event has come.
    pub next_pass: Tick,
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

impl QueueIndex {
    pub fn has_preemption(&self) -> bool {
        !self.preemption_tiers.is_empty()
    }

    pub fn preemption_tier(&self, queue: usize) -> u8 {
        self.preemption_tiers.get(queue).copied().unwrap_or(0)
    }

    pub fn next_deadline(&self) -> Option<Tick> {
        if !self.heads.is_empty() {
            Some(self.next_tick.min(self.next_pass))
        } else if !self.jobs_with_cores.is_empty() {
            Some(self.next_tick)
        } else {
            None
        }
    }

    pub fn subqueue_of(&self, id: JobId) -> Option<&Subqueue> {
        self.jobs.get(&id).map(|member| &self.subqueues[member.subqueue])
    }

    /// When a job last got cores or ceased to be held back; 0 if never.
    pub fn waiting_since(&self, id: JobId) -> Tick {
        match self.jobs.get(&id) {
            Some(indexed) => indexed.waiting_since,
            None => 0,
        }
    }

    pub fn other_subqueues(&self, id: JobId) -> &[usize] {
        match self.other_subqueues.get(&id) {
            Some(subqueues) => subqueues,
            None => &[],
        }
    }

    /// A job's subqueue in each of its queues.
    pub fn subqueues_of(&self, id: JobId) -> impl Iterator<Item = &Subqueue> {
        let others = self.other_subqueues(id).iter().map(|at| &self.subqueues[*at]);
        self.subqueue_of(id).into_iter().chain(others)
    }

    /// Finds or creates the subqueue for a user's job, and returns its index. An unknown queue stands for the first, an
    /// unknown account for the root.
    pub fn ensure_subqueue(&mut self, uid: u32, request: &ResourceRequest) -> usize {
        self.ensure_subqueue_in(self.policy.find_queue(&request.scheduling.queue).unwrap_or(0), uid, request)
    }

    pub(crate) fn account_and_queue(&self, subqueue: &Subqueue) -> (usize, usize) {
        (self.associations[subqueue.association].account, subqueue.queue)
    }

    pub(super) fn ensure_subqueue_in(&mut self, queue: usize, uid: u32, request: &ResourceRequest) -> usize {
        let account = self.policy.find_account(&request.scheduling.account).unwrap_or(0);
        let association = self.ensure_association(account, uid);
        let priority_boost = request.priority;
        let asked = request.policy();
        let mut licenses: Vec<_> = self.policy.licenses_of(asked).map(|(license, _)| license).collect();
        licenses.sort_unstable();
        let qos = self.policy.qos_of(asked);
        let reservation = self.policy.reservation_of(asked);
        let key = (association, queue, priority_boost, SubqueueClass { qos, reservation, licenses });
        if let Some(subqueue) = self.subqueue_by_key.get(&key) {
            return *subqueue;
        }
        let mut scopes = vec![
            LimitScope::User(uid),
            LimitScope::UserInQueue(queue, uid),
            LimitScope::AccountInQueue(queue, account),
        ];
        scopes.extend(self.policy.account_ancestry(account).map(LimitScope::Account));
        if self.policy.accounts[account].per_user != JobLimits::default() {
            scopes.push(LimitScope::UserInAccount(account, uid));
        }
        if let Some(qos) = qos {
            scopes.push(LimitScope::UserInQos(qos, uid));
            scopes.push(LimitScope::Qos(qos));
        }
        if let Some(reservation) = reservation {
            scopes.push(LimitScope::Reservation(reservation));
        }
        let (.., class) = &key;
        let subqueue = Subqueue {
            association,
            queue,
            priority_boost,
            class: class.clone(),
            limit_counters: scopes.into_iter().map(|scope| self.counter_for_scope(scope)).collect(),
            step_limit_counter: self.counter_for_scope(LimitScope::Steps(uid)),
            pending: BTreeSet::new(),
            head: None,
            head_since: 0,
            last_start_times: VecDeque::new(),
        };
        self.subqueues.push(subqueue);
        self.subqueue_by_key.insert(key, self.subqueues.len() - 1);
        self.subqueues.len() - 1
    }

    pub(super) fn update_load(&mut self, id: JobId, old: &IndexedJob, load: JobLoad) {
        for other in self.other_subqueues.get(&id).into_iter().flatten() {
            let own = &self.subqueues[old.subqueue].limit_counters;
            for counter in
                self.subqueues[*other].limit_counters.iter().filter(|counter| !own.contains(counter))
            {
                self.limit_counters[*counter].load.replace(old.load, load);
            }
        }
        let subqueue = &mut self.subqueues[old.subqueue];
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
            self.limit_counters[*counter].load.replace(old.load, load);
        }
        self.associations[subqueue.association].update_load(self.now, old.load, load);
        if load.cores > old.load.cores {
            subqueue.last_start_times.truncate(AGING_JOBS_MAX - 1);
            subqueue.last_start_times.push_front(self.now);
            self.jobs_with_cores.insert(id);
        } else if load.cores == 0 {
            self.jobs_with_cores.remove(&id);
        }
    }

    pub(super) fn set_queue_position(&mut self, id: JobId, old: &IndexedJob, position: QueuePosition) {
        for other in self.other_subqueues.get(&id).into_iter().flatten() {
            let pending = &mut self.subqueues[*other].pending;
            if position == QueuePosition::InSubqueue {
                pending.insert(id);
            } else {
                pending.remove(&id);
            }
        }
        let pending = &mut self.subqueues[old.subqueue].pending;
        match old.position {
            QueuePosition::NotPending | QueuePosition::HeldBack => false,
            QueuePosition::InSubqueue => pending.remove(&id),
            QueuePosition::InAllocation(allocation) => self.pending_in_allocations.remove(&(allocation, id)),
        };
        match position {
            QueuePosition::NotPending | QueuePosition::HeldBack => false,
            QueuePosition::InSubqueue => pending.insert(id),
            QueuePosition::InAllocation(allocation) => self.pending_in_allocations.insert((allocation, id)),
        };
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
    if policy != tables.queue_index.policy {
        fair_share::save_all_usage(tables, out);
        tables.jobs.mark_all_changed(tables.queue_index.jobs.keys().copied());
        tables.pass.on_policy_changed();
        let incomplete_allocations = std::mem::take(&mut tables.queue_index.incomplete_allocations);
        tables.queue_index = QueueIndex {
            preemption_tiers: preemption_tiers(&policy),
            policy,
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
    tables.queue_index.calendar = calendar;
    tables.queue_index.next_pass = 0;
    queues::update_stopped_queues(tables, out);
    requests
}

/// Rebuilds the queue index from all unfinished jobs. The first job of each subqueue keeps its waiting time since
/// submission.
pub(crate) fn rebuild_queue_index(tables: &mut Tables, out: &mut Vec<ClusterAction>) {
    fair_share::load_usage(tables);
    tables.update_queue_index(out);
    for subqueue in 0..tables.queue_index.subqueues.len() {
        let Some(head) = tables.queue_index.subqueues[subqueue].head else { continue };
        tables.queue_index.subqueues[subqueue].head_since = tables.queues().eligible_since(head.id);
    }
    tables.queue_index.refreshed_at = None;
}

/// Advances the queue index's clock before an event is handled, and journals usage and refreshes priorities when
/// that is due.
pub(crate) fn advance_queue_clock(tables: &mut Tables, now: Tick, out: &mut Vec<ClusterAction>) {
    tables.queue_index.now = now;
    while tables.journal.has_disk_space()
        && let Some(record) = tables.queue_index.calendar.unrecorded_period(&tables.durable.history, now)
    {
        fair_share::save_all_usage(tables, out);
        tables.commit_record(record, out);
        tables.queue_index.refreshed_at = None;
        tables.pass.request_pass();
    }
    if now >= tables.queue_index.next_tick {
        tables.queue_index.next_tick = now.saturating_add(tables.queue_index.policy.tick_ns);
        fair_share::save_all_usage(tables, out);
        tables.pass.request_pass();
    }
    refresh_priorities(tables);
}

/// Recomputes fair shares and the order of subqueue heads, at most once a second.
pub(crate) fn refresh_priorities(tables: &mut Tables) {
    let now = tables.queue_index.now;
    if now >= tables.queue_index.next_pass {
        tables.queue_index.next_pass = tables.queue_index.calendar.next_opening(now).unwrap_or(Tick::MAX);
        tables.pass.request_pass();
    }
    if let Some(at) = tables.queue_index.refreshed_at
        && now.saturating_sub(at) < SECOND_NS
    {
        return;
    }
    tables.queue_index.refreshed_at = Some(now);
    tables.queue_index.compute_fair_shares();
    tables.queue_index.compute_budget_usage(&tables.durable.history);
    for head in std::mem::take(&mut tables.queue_index.heads) {
        update_subqueue_head(tables, head.subqueue);
    }
}

pub(super) fn update_subqueue_head(tables: &mut Tables, subqueue: usize) {
    let first = tables.queue_index.subqueues[subqueue].pending.first();
    let head = first.and_then(|id| tables.queues().priority_key_in(*id, subqueue));
    if let Some(old) = std::mem::replace(&mut tables.queue_index.subqueues[subqueue].head, head) {
        tables.queue_index.heads.remove(&old);
    }
    tables.queue_index.heads.extend(head);
}
