//! The event queue in virtual time. Simultaneous events happen in the order in which they were scheduled.

use dc_model::Tick;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

#[derive(Debug)]
pub struct Queue<T> {
    heap: BinaryHeap<Reverse<(Tick, u64)>>,
    items: std::collections::BTreeMap<u64, T>,
    planned: u64,
    pub now: Tick,
}

impl<T> Default for Queue<T> {
    fn default() -> Self {
        Self { heap: BinaryHeap::new(), items: std::collections::BTreeMap::new(), planned: 0, now: 0 }
    }
}

impl<T> Queue<T> {
    /// Schedules an event `delay` ns from now.
    pub fn after(&mut self, delay: Tick, item: T) {
        self.planned += 1;
        self.heap.push(Reverse((self.now + delay, self.planned)));
        self.items.insert(self.planned, item);
    }

    /// Removes the next event and advances the time to it.
    pub fn pop(&mut self) -> Option<T> {
        let Reverse((at, number)) = self.heap.pop()?;
        self.now = at;
        self.items.remove(&number)
    }
}
