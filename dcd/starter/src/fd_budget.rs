//! Defers launches when the limit on open files is too low to run all ranks at once.

use super::Starter;
use super::attempt::Event;
use super::table::AttemptKey;
use std::collections::VecDeque;

/// Attempts that wait until another attempt ends and frees descriptors.
#[derive(Debug, Default)]
pub struct Waiting {
    keys: VecDeque<AttemptKey>,
    is_told: bool,
}

impl Waiting {
    /// Whether this attempt was the last to be deferred.
    pub fn has_last(&self, key: AttemptKey) -> bool {
        self.keys.back() == Some(&key)
    }
}

impl Starter {
    /// Whether there are descriptors for the streams of one more rank.
    pub(super) fn has_room(&self) -> bool {
        let most = self.job.as_ref().map_or(usize::MAX, |job| job.ranks_at_once_max);
        self.table.len() <= most
            || self.table.values().filter(|entry| entry.process.is_some()).take(most).count() < most
    }

    /// Defers a launch; the attempt returns to the `Picking` state.
    pub(super) fn put_off(&mut self, key: AttemptKey) -> Event {
        self.waiting.keys.push_back(key);
        if !std::mem::replace(&mut self.waiting.is_told, true)
            && let Some(job) = &self.job
        {
            let most = job.ranks_at_once_max;
            self.control.notice(format!(
                "no more than {most} ranks run at a time: for more, raise the limit on open files (ulimit -n)"
            ));
        }
        Event::Unmade
    }

    /// Launches deferred attempts as far as descriptors are free.
    pub(super) fn launch_waiting(&mut self) {
        while !self.waiting.keys.is_empty()
            && self.has_room()
            && let Some(key) = self.waiting.keys.pop_front()
        {
            self.on_event(key, Event::Picked);
        }
    }
}
