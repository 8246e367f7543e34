//! Where jobs wait for cores: in subqueues, whose heads are kept sorted, or in allocations.

use super::multifactor::{AGING_JOBS_MAX, PriorityKey};
use crate::cluster::JobId;
use dc_model::Tick;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The QOS, reservation and licenses of a subqueue's jobs, as indices in the policy.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct SubqueueClass {
    pub qos: Option<usize>,
    pub reservation: Option<usize>,
    pub licenses: Vec<usize>,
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
    /// Indices of the counters of the limits that the subqueue's jobs count against.
    pub limit_counters: Vec<usize>,
    /// Index of the limit counter for jobs in another job's allocation.
    pub step_limit_counter: usize,
    pub pending: BTreeSet<JobId>,
    /// The subqueue's entry in [`PendingQueues::heads`].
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
    pub fn add_subqueue(
        &mut self,
        key: SubqueueKey,
        limit_counters: Vec<usize>,
        step_limit_counter: usize,
    ) -> usize {
        let (association, queue, priority_boost, class) = key.clone();
        let at = self.subqueues.len();
        self.subqueues.push(Subqueue {
            association,
            queue,
            priority_boost,
            class,
            limit_counters,
            step_limit_counter,
            pending: BTreeSet::new(),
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
        subqueue: usize,
        old: QueuePosition,
        position: QueuePosition,
    ) {
        for other in self.other_subqueues.get(&id).into_iter().flatten() {
            let pending = &mut self.subqueues[*other].pending;
            if position == QueuePosition::InSubqueue {
                pending.insert(id);
            } else {
                pending.remove(&id);
            }
        }
        let pending = &mut self.subqueues[subqueue].pending;
        match old {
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
