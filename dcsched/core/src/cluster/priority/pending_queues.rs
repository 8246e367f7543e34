//! Where jobs wait for cores: in subqueues, whose heads are kept sorted, or in allocations.

use super::amounts::HeldResource;
use super::limit_table::{AppliedLimit, JobMembership};
use super::multifactor::{AGING_JOBS_MAX, PriorityKey};
use super::site_policy::PreemptionClass;
use crate::cluster::JobId;
use dc_model::Tick;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The QOS, reservation and licenses of a subqueue's jobs, as indices in the policy, and their `--nice`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SubqueueClass {
    pub qos: Option<usize>,
    pub reservation: Option<usize>,
    pub licenses: Vec<usize>,
    pub nice: i32,
}

/// The pending jobs of a subqueue: first those of `scontrol top`, the highest rank first, then the others by number.
#[derive(Default, Debug)]
pub(crate) struct PendingJobs {
    on_top: BTreeSet<(Reverse<u32>, JobId)>,
    top_ranks: BTreeMap<JobId, u32>,
    others: BTreeSet<JobId>,
}

impl PendingJobs {
    fn insert(&mut self, id: JobId, top_rank: u32) {
        if top_rank == 0 {
            self.others.insert(id);
        } else {
            self.on_top.insert((Reverse(top_rank), id));
            self.top_ranks.insert(id, top_rank);
        }
    }

    fn remove(&mut self, id: JobId) {
        self.others.remove(&id);
        if let Some(top_rank) = self.top_ranks.remove(&id) {
            self.on_top.remove(&(Reverse(top_rank), id));
        }
    }

    #[inline]
    pub fn contains(&self, id: &JobId) -> bool {
        self.others.contains(id) || self.top_ranks.contains_key(id)
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.others.len() + self.on_top.len()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = JobId> {
        self.on_top.iter().map(|(_, id)| *id).chain(self.others.iter().copied())
    }

    #[inline]
    pub fn first(&self) -> Option<JobId> {
        match self.on_top.first() {
            Some((_, id)) => Some(*id),
            None => self.others.first().copied(),
        }
    }

    /// The job that follows the place of this one, which need not be pending any more.
    pub fn after(&self, id: JobId, top_rank: u32) -> Option<JobId> {
        if top_rank == 0 {
            return self.others.range(id.next()..).next().copied();
        }
        match self.on_top.range((Reverse(top_rank), id.next())..).next() {
            Some((_, next)) => Some(*next),
            None => self.others.first().copied(),
        }
    }

    pub fn highest_top_rank(&self) -> u32 {
        match self.on_top.first() {
            Some((Reverse(rank), _)) => *rank,
            None => 0,
        }
    }
}

/// The rules that follow from a subqueue's user, account, queue and QOS.
#[derive(Debug)]
pub(crate) struct SubqueueRules {
    pub membership: JobMembership,
    /// The limits on these jobs, without those that others replace.
    pub limits: Vec<AppliedLimit>,
    /// Indices of the counters that the subqueue's jobs count in.
    pub counters: Vec<usize>,
    /// The limits and the counter for jobs in another job's allocation.
    pub step_limits: Vec<AppliedLimit>,
    pub step_counter: usize,
    /// The operators' reservations that the jobs may use without naming them.
    pub attracted_by: Vec<usize>,
}

#[derive(Debug)]
pub(crate) struct Subqueue {
    /// Index of the association of the subqueue's user and account.
    pub association: usize,
    pub queue: usize,
    /// An operator's addition to the priority. Such jobs have their own subqueue, so that they overtake their user's
    /// other jobs.
    pub priority_boost: u32,
    pub class: SubqueueClass,
    pub rules: SubqueueRules,
    pub pending: PendingJobs,
    /// The subqueue's entry in [`PendingQueues::heads`].
    pub head: Option<PriorityKey>,
    /// Since when the subqueue's first job has been first and without cores.
    pub head_since: Tick,
    /// The last [`AGING_JOBS_MAX`] times at which one of the subqueue's jobs got cores, the latest first.
    pub last_start_times: VecDeque<Tick>,
}

impl Subqueue {
    /// The limits at which a job waits, each with its resource.
    pub fn held_limits(&self) -> impl Iterator<Item = (&AppliedLimit, HeldResource)> {
        self.rules.limits.iter().filter_map(|limit| Some((limit, limit.held?)))
    }

    #[inline]
    pub fn preemption_class(&self) -> PreemptionClass {
        PreemptionClass { queue: self.queue, qos: self.class.qos }
    }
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

/// A subqueue's association, queue, boost and class.
pub(super) type SubqueueKey = (usize, usize, u32, SubqueueClass);

#[derive(Default, Debug)]
pub(super) struct PendingQueues {
    subqueues: Vec<Subqueue>,
    subqueue_by_key: BTreeMap<SubqueueKey, usize>,
    /// The further subqueues of multi-queue jobs that have not started yet.
    other_subqueues: BTreeMap<JobId, Vec<usize>>,
    heads: BTreeSet<PriorityKey>,
    /// Allocations, and the jobs in them that could use more cores.
    pending_in_allocations: BTreeSet<(JobId, JobId)>,
}

impl PendingQueues {
    #[inline]
    pub fn subqueue(&self, at: usize) -> &Subqueue {
        &self.subqueues[at]
    }

    #[inline]
    pub fn subqueue_count(&self) -> usize {
        self.subqueues.len()
    }

    #[inline]
    pub fn find_subqueue(&self, key: &SubqueueKey) -> Option<usize> {
        self.subqueue_by_key.get(key).copied()
    }

    /// Adds an empty subqueue, and returns its index.
    pub fn add_subqueue(&mut self, key: SubqueueKey, rules: SubqueueRules) -> usize {
        let (association, queue, priority_boost, class) = key.clone();
        let at = self.subqueues.len();
        self.subqueues.push(Subqueue {
            association,
            queue,
            priority_boost,
            class,
            rules,
            pending: PendingJobs::default(),
            head: None,
            head_since: 0,
            last_start_times: VecDeque::new(),
        });
        self.subqueue_by_key.insert(key, at);
        at
    }

    #[inline]
    pub fn other_subqueues(&self, id: JobId) -> &[usize] {
        match self.other_subqueues.get(&id) {
            Some(subqueues) => subqueues,
            None => &[],
        }
    }

    #[inline]
    pub fn set_other_subqueues(&mut self, id: JobId, subqueues: Vec<usize>) {
        self.other_subqueues.insert(id, subqueues);
    }

    #[inline]
    pub fn forget_other_subqueues(&mut self, id: JobId) {
        self.other_subqueues.remove(&id);
    }

    #[inline]
    pub fn heads(&self) -> &BTreeSet<PriorityKey> {
        &self.heads
    }

    /// Empties the order of heads. The caller sets each of them again.
    #[inline]
    pub fn take_heads(&mut self) -> BTreeSet<PriorityKey> {
        std::mem::take(&mut self.heads)
    }

    pub fn set_head(&mut self, subqueue: usize, head: Option<PriorityKey>) {
        if let Some(old) = std::mem::replace(&mut self.subqueues[subqueue].head, head) {
            self.heads.remove(&old);
        }
        self.heads.extend(head);
    }

    #[inline]
    pub fn set_head_since(&mut self, subqueue: usize, since: Tick) {
        self.subqueues[subqueue].head_since = since;
    }

    pub fn set_last_start_times(&mut self, subqueue: usize, times: VecDeque<Tick>) {
        self.subqueues[subqueue].last_start_times = times;
    }

    /// Notes that one of a subqueue's jobs has got cores.
    pub fn record_start(&mut self, now: Tick, subqueue: usize) {
        let times = &mut self.subqueues[subqueue].last_start_times;
        times.truncate(AGING_JOBS_MAX - 1);
        times.push_front(now);
    }

    #[inline]
    pub fn pending_in_allocations(&self) -> &BTreeSet<(JobId, JobId)> {
        &self.pending_in_allocations
    }

    pub fn set_queue_position(
        &mut self,
        id: JobId,
        top_rank: u32,
        subqueue: usize,
        old: QueuePosition,
        position: QueuePosition,
    ) {
        if old == position {
            return;
        }
        for at in self.other_subqueues.get(&id).into_iter().flatten().chain([&subqueue]) {
            let pending = &mut self.subqueues[*at].pending;
            if position == QueuePosition::InSubqueue {
                pending.insert(id, top_rank);
            } else if old == QueuePosition::InSubqueue {
                pending.remove(id);
            }
        }
        if let QueuePosition::InAllocation(allocation) = old {
            self.pending_in_allocations.remove(&(allocation, id));
        }
        if let QueuePosition::InAllocation(allocation) = position {
            self.pending_in_allocations.insert((allocation, id));
        }
    }
}
