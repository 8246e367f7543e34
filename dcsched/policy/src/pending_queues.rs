//! Where jobs wait for cores: in subqueues, whose heads are kept sorted, or in allocations.

use crate::limit_table::{AppliedLimit, JobMembership};
use crate::site_policy::{Precedence, PreemptionClass};
use dc_model::{JobId, Tick};
use dcsched_fit::HeldResource;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Only this many jobs of a subqueue gain age, and a longer subqueue counts as longer jobs. Otherwise a backlog of old
/// or short jobs would outweigh its user's fair share.
pub const AGING_JOBS_MAX: usize = 32;

/// The QOS, reservation and licenses of a subqueue's jobs, as indices in the policy.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SubqueueClass {
    pub qos: Option<usize>,
    pub reservation: Option<usize>,
    pub licenses: Vec<usize>,
}

/// Where a user has put a job among the others of its subqueue. The smallest comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct UserOrder {
    /// The rank from `scontrol top`, or 0.
    pub top_rank: Reverse<u32>,
    pub nice: i32,
}

/// The pending jobs of a subqueue, in their user's order and then by number.
#[derive(Default, Debug)]
pub struct PendingJobs {
    in_order: BTreeSet<(UserOrder, JobId)>,
    /// The few jobs whose order is not the default.
    reordered: BTreeMap<JobId, UserOrder>,
}

impl PendingJobs {
    fn insert(&mut self, id: JobId, order: UserOrder) {
        self.in_order.insert((order, id));
        if order != UserOrder::default() {
            self.reordered.insert(id, order);
        }
    }

    fn remove(&mut self, id: JobId) {
        let order = self.reordered.remove(&id).unwrap_or_default();
        self.in_order.remove(&(order, id));
    }

    #[inline]
    pub fn contains(&self, id: &JobId) -> bool {
        self.in_order.contains(&(UserOrder::default(), *id)) || self.reordered.contains_key(id)
    }

    #[inline]
    pub fn count(&self) -> usize {
        self.in_order.len()
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = JobId> {
        self.in_order.iter().map(|(_, id)| *id)
    }

    #[inline]
    pub fn first(&self) -> Option<JobId> {
        self.in_order.first().map(|(_, id)| *id)
    }

    /// The job that follows the place of this one, which need not be pending any more.
    pub fn after(&self, id: JobId, order: UserOrder) -> Option<JobId> {
        let (_, next) = self.in_order.range((order, id.next())..).next()?;
        Some(*next)
    }
}

/// The rules that follow from a subqueue's user, account, queue and QOS.
#[derive(Debug)]
pub struct SubqueueRules {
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
pub struct Subqueue {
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

    /// The memory that the limits allow a job while no other runs.
    pub fn most_memory_bytes(&self) -> u64 {
        let on_memory = self.held_limits().filter(|(_, resource)| *resource == HeldResource::Memory);
        on_memory.map(|(limit, _)| limit.max).min().unwrap_or(u64::MAX)
    }

    #[inline]
    pub fn preemption_class(&self) -> PreemptionClass {
        PreemptionClass { queue: self.queue, qos: self.class.qos }
    }
}

/// Where a job waits for cores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum QueuePosition {
    NotPending,
    /// The job first waits for a release, a start time or other jobs.
    HeldBack,
    InSubqueue,
    InAllocation(JobId),
}

/// A subqueue's association, queue, boost and class.
pub type SubqueueKey = (usize, usize, u32, SubqueueClass);

#[derive(Default, Debug)]
pub struct PendingQueues {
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
        order: UserOrder,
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
                pending.insert(id, order);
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

/// A pending job's sort key: the smallest is scheduled first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct PriorityKey {
    pub precedence: Precedence,
    /// False for the extra turn of a job that has left a drained node.
    pub is_regular_turn: bool,
    /// Since when an overdue job has waited; `Tick::MAX` for others.
    pub overdue_since: Tick,
    /// The sum of the factors, less the job's `--nice`.
    pub priority: Reverse<i64>,
    pub id: JobId,
    /// For a job that names several queues, the position of this key's queue among them.
    pub queue_preference: usize,
    pub subqueue: usize,
    pub order: UserOrder,
}

impl PriorityKey {
    pub fn ahead_of_queue(self) -> Self {
        Self { is_regular_turn: false, ..self }
    }

    pub fn is_overdue(self) -> bool {
        self.overdue_since < Tick::MAX
    }
}
