//! The queue of subtasks that wait for a grant, for the grant to be on disk, or for a slot and cores.

use super::spec::JobSpec;
use crate::cost::order;
use crate::seats::{Ready, Seats, Work};
use crate::window::GRANTS_MIN;
use dc_model::SubtaskId;
use std::collections::{BTreeMap, VecDeque};

/// Each resource class gets at least the window divided by this as grants, even beyond the window. So subtasks that
/// wait for memory or a particular rank do not block others that could start.
const WINDOW_CLASSES: u32 = 4;

/// Subtasks that wait, in the order in which they start: longest first, ties by id.
#[derive(Clone, Debug)]
pub(super) struct Queue {
    order: Vec<SubtaskId>,
    /// Each subtask's position in `order`.
    place_in_order: Vec<u32>,
    /// The resource class of each position in `order`; empty if there is only one class.
    class_of: Vec<u32>,
    /// Subtasks that wait for a grant.
    waiting: Ready,
    /// Grants that are not yet durable, as (record number, position).
    pending: VecDeque<(u64, u32)>,
    /// Subtasks whose grant is durable.
    ready: Ready,
    /// Number of pending and ready subtasks, by class.
    granted: Vec<u32>,
    /// Cores that all subtasks in the queue need together.
    cores: u64,
    window: u32,
    /// Positions below this one are too long to start.
    horizon: u32,
    /// Positions removed from the queue as too long, and whether each has its grant.
    postponed: BTreeMap<u32, bool>,
}

impl Queue {
    pub fn new(spec: &JobSpec, seats: &Seats) -> Self {
        let order = order(spec.all_weighed().iter().map(|need| (need.cells, need.cores)));
        let mut place_in_order = vec![0; order.len()];
        for (place, subtask) in order.iter().enumerate() {
            place_in_order[subtask.index()] = place as u32;
        }
        let ready = seats.ready();
        let class = |subtask: &SubtaskId| seats.class(*subtask, spec.needs[subtask.index()]);
        Self {
            class_of: if ready.classes() > 1 { order.iter().map(class).collect() } else { Vec::new() },
            waiting: ready.clone(),
            pending: VecDeque::new(),
            granted: vec![0; ready.classes() as usize],
            cores: 0,
            ready,
            window: GRANTS_MIN,
            horizon: 0,
            postponed: BTreeMap::new(),
            place_in_order,
            order,
        }
    }

    /// Sets how many grants to keep ahead of the launches.
    pub fn set_window(&mut self, grants: u32) {
        self.window = grants;
    }

    /// Sets which subtasks are too long to start, and requeues postponed subtasks that fit again.
    pub fn set_horizon(&mut self, spec: &JobSpec, is_too_long: impl Fn(&SubtaskId) -> bool) {
        self.horizon = self.order.partition_point(is_too_long) as u32;
        for (place, is_granted) in self.postponed.split_off(&self.horizon) {
            let class = self.class(place);
            let to = if is_granted { &mut self.ready } else { &mut self.waiting };
            to.insert(place, class);
            self.granted[class as usize] += u32::from(is_granted);
            self.cores += cores_of(spec, self.order[place as usize]);
        }
    }

    /// Takes out a subtask that is too long to start, if there is one.
    pub fn postpone_next(&mut self, spec: &JobSpec) -> Option<SubtaskId> {
        let place =
            self.ready.first().into_iter().chain(self.waiting.first()).find(|place| *place < self.horizon)?;
        let (class, subtask) = (self.class(place), self.order[place as usize]);
        let is_granted = self.ready.remove(place, class);
        self.waiting.remove(place, class);
        self.granted[class as usize] -= u32::from(is_granted);
        self.cores -= cores_of(spec, subtask);
        self.postponed.insert(place, is_granted);
        Some(subtask)
    }

    #[must_use]
    pub fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    fn class(&self, place: u32) -> u32 {
        self.class_of.get(place as usize).copied().unwrap_or(0)
    }

    /// Puts a subtask into the queue.
    pub fn wait(&mut self, spec: &JobSpec, subtask: SubtaskId) {
        let place = self.place_in_order[subtask.index()];
        if self.waiting.insert(place, self.class(place)) {
            self.cores += cores_of(spec, subtask);
        }
    }

    /// Puts these subtasks into the queue, which must be empty.
    pub fn wait_all(&mut self, spec: &JobSpec, subtasks: impl Iterator<Item = SubtaskId>) {
        let mut places: Vec<u32> = Vec::new();
        for subtask in subtasks {
            places.push(self.place_in_order[subtask.index()]);
            self.cores += cores_of(spec, subtask);
        }
        let class_of = &self.class_of;
        self.waiting.fill(&places, |place| class_of.get(place as usize).copied().unwrap_or(0));
    }

    /// The next subtask to be granted, if there are fewer grants than the window, or too few in a class.
    #[must_use]
    pub fn next_to_grant(&self) -> Option<SubtaskId> {
        let window = self.window.max(1);
        let place = if self.pending.len() + self.ready.len() < window as usize {
            self.waiting.first()
        } else if self.class_of.is_empty() {
            None
        } else {
            let least = window.div_ceil(WINDOW_CLASSES);
            let short = (0..).zip(&self.granted).filter(|(_, granted)| **granted < least);
            short.filter_map(|(class, _)| self.waiting.first_of(class)).min()
        };
        place.map(|place| self.order[place as usize])
    }

    /// Marks a subtask as granted by a record that is not yet durable.
    pub fn on_granted(&mut self, subtask: SubtaskId, seq: u64) {
        let place = self.place_in_order[subtask.index()];
        let class = self.class(place);
        let waited = self.waiting.remove(place, class);
        assert!(waited, "subtask {subtask} was granted without waiting");
        self.granted[class as usize] += 1;
        self.pending.push_back((seq, place));
    }

    /// Everything up to this record is on disk. Returns whether more subtasks are ready.
    pub fn on_durable(&mut self, seq: u64) -> bool {
        let before = self.pending.len();
        while let Some((granted_seq, place)) = self.pending.front().copied() {
            if granted_seq > seq {
                break;
            }
            self.pending.pop_front();
            self.ready.insert(place, self.class(place));
        }
        self.pending.len() < before
    }

    /// The subtask that is to start next.
    #[must_use]
    pub fn first_ready(&self) -> Option<SubtaskId> {
        self.ready.first().map(|place| self.order[place as usize])
    }

    /// Dequeues a ready subtask that has a slot or will take one over.
    pub fn on_seated(&mut self, spec: &JobSpec, subtask: SubtaskId) {
        let place = self.place_in_order[subtask.index()];
        let class = self.class(place);
        let was_ready = self.ready.remove(place, class);
        assert!(was_ready, "subtask {subtask} was seated without being ready");
        self.granted[class as usize] -= 1;
        self.cores -= cores_of(spec, subtask);
    }

    /// Takes a queued subtask out, granted or not.
    pub fn remove(&mut self, spec: &JobSpec, subtask: SubtaskId) {
        let place = self.place_in_order[subtask.index()];
        let class = self.class(place);
        if !self.waiting.remove(place, class) {
            if !self.ready.remove(place, class) {
                self.pending.retain(|(_, pending)| *pending != place);
            }
            self.granted[class as usize] -= 1;
        }
        self.cores -= cores_of(spec, subtask);
    }

    /// Number of subtasks in the queue, granted or not.
    #[must_use]
    pub fn len(&self) -> usize {
        self.waiting.len() + self.pending.len() + self.ready.len()
    }

    /// Cores that all subtasks in the queue need together.
    #[must_use]
    pub fn cores(&self) -> u64 {
        self.cores
    }

    /// The subtask that is to start next, granted or not.
    #[must_use]
    pub fn first(&self) -> Option<SubtaskId> {
        let pending = self.pending.front().map(|(_, place)| *place);
        let place = self.ready.first().or(pending).or_else(|| self.waiting.first());
        place.map(|place| self.order[place as usize])
    }

    /// The ready subtasks, with the order and needs of all subtasks.
    #[must_use]
    pub fn ready<'a>(&'a self, spec: &'a JobSpec) -> (&'a Ready, Work<'a>) {
        (&self.ready, Work { order: &self.order, needs: &spec.needs })
    }

    /// Subtasks that wait for a grant.
    #[must_use]
    pub fn waiting_count(&self) -> usize {
        self.waiting.len()
    }

    #[must_use]
    pub fn first_waiting(&self) -> Option<SubtaskId> {
        self.waiting.first().map(|place| self.order[place as usize])
    }

    /// Subtasks whose grant is durable.
    #[must_use]
    pub fn ready_count(&self) -> usize {
        self.ready.len()
    }

    /// Whether nothing is ready, and something would be if its grant were on disk.
    #[must_use]
    pub fn is_held_up(&self) -> bool {
        self.ready.is_empty() && !self.pending.is_empty()
    }

    /// Whether nothing waits for a grant or a launch.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.pending.is_empty() && self.ready.is_empty()
    }
}

fn cores_of(spec: &JobSpec, subtask: SubtaskId) -> u64 {
    u64::from(spec.needs[subtask.index()].cores.max(1))
}
