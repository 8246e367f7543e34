//! The queue of subtasks that wait for a grant, for the grant to be on disk, or for a slot and cores.

use crate::cost::longest_first_order;
use crate::grant_window::GRANT_WINDOW_MIN;
use crate::job::spec::JobSpec;
use crate::slots::{OrderedSubtasks, SlotAllocator, StartOrderQueue};
use dc_model::SubtaskId;
use std::collections::{BTreeMap, VecDeque};

/// Each resource class of subtasks gets at least the grant window divided by this as grants, even beyond the window. So
/// subtasks that wait for memory or a particular rank do not block others that could start.
const CLASS_WINDOW_DIVISOR: u32 = 4;

/// Subtasks that wait, in the order in which they start: longest first, ties by id.
#[derive(Clone, Debug)]
pub(crate) struct SubtaskQueue {
    order: Vec<SubtaskId>,
    /// Each subtask's position in `order`.
    position_of: Vec<u32>,
    /// The resource class of each position in `order`; empty if there is only one class.
    class_of: Vec<u32>,
    /// Subtasks that wait for a grant.
    waiting: StartOrderQueue,
    /// Grants that are not yet durable, as (record number, position).
    unsynced_grants: VecDeque<(u64, u32)>,
    /// Subtasks whose grant is durable.
    ready: StartOrderQueue,
    /// Number of granted subtasks in each resource class, whether the grant is durable yet or not.
    granted_by_class: Vec<u32>,
    /// Cores that all subtasks in the queue need together.
    total_cores: u64,
    window: u32,
    /// Subtasks at positions below this one in `order` would not finish before the run's end, and do not start.
    horizon: u32,
    /// Positions removed from the queue as too long, and whether each has its grant.
    postponed: BTreeMap<u32, bool>,
}

impl SubtaskQueue {
    pub fn new(spec: &JobSpec, slots: &SlotAllocator) -> Self {
        let order = longest_first_order(spec.weighted_needs().iter().map(|need| (need.cells, need.cores)));
        let mut position_of = vec![0; order.len()];
        for (position, subtask) in order.iter().enumerate() {
            position_of[subtask.index()] = position as u32;
        }
        let ready = slots.new_ready_queue();
        let class = |subtask: &SubtaskId| slots.resource_class(*subtask, spec.needs[subtask.index()]);
        Self {
            class_of: if ready.classes() > 1 { order.iter().map(class).collect() } else { Vec::new() },
            waiting: ready.clone(),
            unsynced_grants: VecDeque::new(),
            granted_by_class: vec![0; ready.classes() as usize],
            total_cores: 0,
            ready,
            window: GRANT_WINDOW_MIN,
            horizon: 0,
            postponed: BTreeMap::new(),
            position_of,
            order,
        }
    }

    /// Sets how many grants to keep ahead of the launches.
    pub fn set_grant_window(&mut self, grants: u32) {
        self.window = grants;
    }

    /// Sets which subtasks are too long to start, and requeues postponed subtasks that fit again.
    pub fn set_horizon(&mut self, spec: &JobSpec, is_too_long: impl Fn(&SubtaskId) -> bool) {
        self.horizon = self.order.partition_point(is_too_long) as u32;
        for (position, is_granted) in self.postponed.split_off(&self.horizon) {
            let class = self.resource_class_at(position);
            let to = if is_granted { &mut self.ready } else { &mut self.waiting };
            to.insert(position, class);
            self.granted_by_class[class as usize] += u32::from(is_granted);
            self.total_cores += cores_of(spec, self.order[position as usize]);
        }
    }

    /// Postpones one queued subtask that would not finish before the run's end, and returns it.
    pub fn postpone_next(&mut self, spec: &JobSpec) -> Option<SubtaskId> {
        let position = self
            .ready
            .first()
            .into_iter()
            .chain(self.waiting.first())
            .find(|position| *position < self.horizon)?;
        let (class, subtask) = (self.resource_class_at(position), self.order[position as usize]);
        let is_granted = self.ready.remove(position, class);
        self.waiting.remove(position, class);
        self.granted_by_class[class as usize] -= u32::from(is_granted);
        self.total_cores -= cores_of(spec, subtask);
        self.postponed.insert(position, is_granted);
        Some(subtask)
    }

    #[must_use]
    pub fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    fn resource_class_at(&self, position: u32) -> u32 {
        self.class_of.get(position as usize).copied().unwrap_or(0)
    }

    /// Puts a subtask into the queue.
    pub fn enqueue(&mut self, spec: &JobSpec, subtask: SubtaskId) {
        let position = self.position_of[subtask.index()];
        if self.waiting.insert(position, self.resource_class_at(position)) {
            self.total_cores += cores_of(spec, subtask);
        }
    }

    /// Makes room for the spec's last subtask, which is new, and queues it last.
    pub fn add_last_subtask(&mut self, spec: &JobSpec, slots: &SlotAllocator) {
        let subtask = SubtaskId(self.order.len() as u32);
        self.order.push(subtask);
        self.position_of.push(subtask.0);
        if !self.class_of.is_empty() {
            self.class_of.push(slots.resource_class(subtask, spec.needs[subtask.index()]));
        }
        self.enqueue(spec, subtask);
    }

    /// Puts these subtasks into the queue, which must be empty.
    pub fn enqueue_all(&mut self, spec: &JobSpec, subtasks: impl Iterator<Item = SubtaskId>) {
        let mut positions: Vec<u32> = Vec::new();
        for subtask in subtasks {
            positions.push(self.position_of[subtask.index()]);
            self.total_cores += cores_of(spec, subtask);
        }
        let class_of = &self.class_of;
        self.waiting.fill(&positions, |position| class_of.get(position as usize).copied().unwrap_or(0));
    }

    /// The next subtask to be granted, if there are fewer grants than the window, or too few in a class.
    #[must_use]
    pub fn next_to_grant(&self) -> Option<SubtaskId> {
        let window = self.window.max(1);
        let position = if self.granted_count() < window as usize {
            self.waiting.first()
        } else if self.class_of.is_empty() {
            None
        } else {
            let least = window.div_ceil(CLASS_WINDOW_DIVISOR);
            let short = (0..).zip(&self.granted_by_class).filter(|(_, granted)| **granted < least);
            short.filter_map(|(class, _)| self.waiting.first_in_class(class)).min()
        };
        position.map(|position| self.order[position as usize])
    }

    /// Marks a subtask as granted by a record that is not yet durable.
    pub fn on_granted(&mut self, subtask: SubtaskId, seq: u64) {
        let position = self.position_of[subtask.index()];
        let class = self.resource_class_at(position);
        let waited = self.waiting.remove(position, class);
        assert!(waited, "subtask {subtask} was granted without waiting");
        self.granted_by_class[class as usize] += 1;
        self.unsynced_grants.push_back((seq, position));
    }

    /// Makes the subtasks ready whose grant records up to `seq` are now on disk. Returns whether there were any.
    pub fn on_durable(&mut self, seq: u64) -> bool {
        let before = self.unsynced_grants.len();
        while let Some((granted_seq, position)) = self.unsynced_grants.front().copied() {
            if granted_seq > seq {
                break;
            }
            self.unsynced_grants.pop_front();
            self.ready.insert(position, self.resource_class_at(position));
        }
        self.unsynced_grants.len() < before
    }

    /// The subtask that is to start next.
    #[must_use]
    pub fn first_ready(&self) -> Option<SubtaskId> {
        self.ready.first().map(|position| self.order[position as usize])
    }

    /// Dequeues a ready subtask that has a slot or will take one over.
    pub fn dequeue_placed(&mut self, spec: &JobSpec, subtask: SubtaskId) {
        let position = self.position_of[subtask.index()];
        let class = self.resource_class_at(position);
        let was_ready = self.ready.remove(position, class);
        assert!(was_ready, "subtask {subtask} was seated without being ready");
        self.granted_by_class[class as usize] -= 1;
        self.total_cores -= cores_of(spec, subtask);
    }

    /// Takes a queued subtask out, granted or not.
    pub fn remove(&mut self, spec: &JobSpec, subtask: SubtaskId) {
        let position = self.position_of[subtask.index()];
        let class = self.resource_class_at(position);
        if !self.waiting.remove(position, class) {
            if !self.ready.remove(position, class) {
                self.unsynced_grants.retain(|(_, pending)| *pending != position);
            }
            self.granted_by_class[class as usize] -= 1;
        }
        self.total_cores -= cores_of(spec, subtask);
    }

    /// Number of subtasks in the queue, granted or not.
    #[must_use]
    pub fn len(&self) -> usize {
        self.waiting.len() + self.unsynced_grants.len() + self.ready.len()
    }

    /// Number of subtasks of a resource class in the queue, granted or not.
    #[must_use]
    pub fn len_of_class(&self, class: u32) -> u32 {
        self.waiting.len_of_class(class) as u32 + self.granted_by_class.get(class as usize).unwrap_or(&0)
    }

    /// Cores that all subtasks in the queue need together.
    #[must_use]
    pub fn total_cores(&self) -> u64 {
        self.total_cores
    }

    /// The subtask that is to start next, granted or not.
    #[must_use]
    pub fn first(&self) -> Option<SubtaskId> {
        let pending = self.unsynced_grants.front().map(|(_, position)| *position);
        let position = self.ready.first().or(pending).or_else(|| self.waiting.first());
        position.map(|position| self.order[position as usize])
    }

    /// The ready subtasks, with the order and needs of all subtasks.
    #[must_use]
    pub fn ready<'a>(&'a self, spec: &'a JobSpec) -> (&'a StartOrderQueue, OrderedSubtasks<'a>) {
        (&self.ready, OrderedSubtasks { order: &self.order, needs: &spec.needs })
    }

    /// A subtask's place in the order of starts.
    #[must_use]
    pub fn position(&self, subtask: SubtaskId) -> u32 {
        self.position_of[subtask.index()]
    }

    /// Subtasks that wait for a grant.
    #[must_use]
    pub fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    pub fn waiting(&self) -> impl Iterator<Item = SubtaskId> {
        self.waiting.positions().map(|position| self.order[position as usize])
    }

    /// Subtasks that have a grant, durable or not.
    #[must_use]
    pub fn granted_count(&self) -> usize {
        self.unsynced_grants.len() + self.ready.len()
    }

    #[must_use]
    pub fn first_waiting(&self) -> Option<SubtaskId> {
        self.waiting.first().map(|position| self.order[position as usize])
    }

    /// Subtasks whose grant is durable.
    #[must_use]
    pub fn ready_count(&self) -> usize {
        self.ready.len()
    }

    /// Whether nothing is ready, and something would be if its grant were on disk.
    #[must_use]
    pub fn is_waiting_for_grant_sync(&self) -> bool {
        self.ready.is_empty() && !self.unsynced_grants.is_empty()
    }

    /// Whether nothing waits for a grant or a launch.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.unsynced_grants.is_empty() && self.ready.is_empty()
    }
}

fn cores_of(spec: &JobSpec, subtask: SubtaskId) -> u64 {
    u64::from(spec.needs[subtask.index()].cores.max(1))
}
