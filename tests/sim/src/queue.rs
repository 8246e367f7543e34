//! The event queue in virtual time. Simultaneous events happen in the order in which they were scheduled.

use dc_model::Tick;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

#[derive(Debug)]
pub struct VirtualTimeQueue<T> {
    heap: BinaryHeap<Reverse<(Tick, u64)>>,
    items: std::collections::BTreeMap<u64, T>,
    scheduled_count: u64,
    pub now: Tick,
}

impl<T> Default for VirtualTimeQueue<T> {
    fn default() -> Self {
        Self { heap: BinaryHeap::new(), items: std::collections::BTreeMap::new(), scheduled_count: 0, now: 0 }
    }
}

impl<T> VirtualTimeQueue<T> {
    /// Schedules an event `delay` ns from now.
    pub fn schedule_after(&mut self, delay: Tick, item: T) {
        self.scheduled_count += 1;
        self.heap.push(Reverse((self.now + delay, self.scheduled_count)));
        self.items.insert(self.scheduled_count, item);
    }

    /// Removes the next event and advances the time to it.
    pub fn pop(&mut self) -> Option<T> {
        let Reverse((at, number)) = self.heap.pop()?;
        self.now = at;
        self.items.remove(&number)
    }
}
