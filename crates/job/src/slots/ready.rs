//! The queue of ready subtasks, by position in the start order. It is divided into resource classes, so that only a few
//! subtasks of each class are examined behind a waiting one.

use std::collections::BTreeSet;

/// Subtasks as positions in the start order, lowest first.
#[derive(Clone, Debug)]
pub struct StartOrderQueue {
    all: BTreeSet<u32>,
    /// The positions by resource class, if there is more than one class.
    classes: Vec<BTreeSet<u32>>,
}

impl StartOrderQueue {
    pub(super) fn new(classes: u32) -> Self {
        let classes = if classes > 1 { vec![BTreeSet::new(); classes as usize] } else { Vec::new() };
        Self { all: BTreeSet::new(), classes }
    }

    /// Enqueues the subtask at this position of the start order, under its [`super::SlotAllocator::resource_class`].
    /// Returns `false` if it was already queued.
    pub fn insert(&mut self, position: u32, class: u32) -> bool {
        if let Some(class) = self.classes.get_mut(class as usize) {
            class.insert(position);
        }
        self.all.insert(position)
    }

    /// Enqueues all these positions at once, which is faster and more compact than one by one. The queue must be empty.
    pub fn fill(&mut self, positions: &[u32], class_of: impl Fn(u32) -> u32) {
        self.all = positions.iter().copied().collect();
        let mut by_class = vec![Vec::new(); self.classes.len()];
        for position in positions.iter().filter(|_| !self.classes.is_empty()) {
            if let Some(of_class) = by_class.get_mut(class_of(*position) as usize) {
                of_class.push(*position);
            }
        }
        self.classes = by_class.into_iter().map(BTreeSet::from_iter).collect();
    }

    /// Dequeues a position. Returns `false` if it was not queued.
    pub fn remove(&mut self, position: u32, class: u32) -> bool {
        if let Some(class) = self.classes.get_mut(class as usize) {
            class.remove(&position);
        }
        self.all.remove(&position)
    }

    #[must_use]
    pub fn first(&self) -> Option<u32> {
        self.all.first().copied()
    }

    pub fn positions(&self) -> impl Iterator<Item = u32> {
        self.all.iter().copied()
    }

    /// The first position in a resource class.
    #[must_use]
    pub fn first_in_class(&self, class: u32) -> Option<u32> {
        self.classes.get(class as usize).unwrap_or(&self.all).first().copied()
    }

    #[must_use]
    pub fn len_of_class(&self, class: u32) -> usize {
        self.classes.get(class as usize).unwrap_or(&self.all).len()
    }

    #[must_use]
    pub fn classes(&self) -> u32 {
        self.classes.len().max(1) as u32
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.all.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The first `each` queued positions of every resource class, lowest first.
    #[must_use]
    pub fn class_heads(&self, each: usize) -> Vec<u32> {
        let classes: &[BTreeSet<u32>] =
            if self.classes.is_empty() { std::slice::from_ref(&self.all) } else { &self.classes };
        let mut class_heads: Vec<u32> =
            classes.iter().flat_map(|class| class.iter().take(each)).copied().collect();
        class_heads.sort_unstable();
        class_heads
    }
}
