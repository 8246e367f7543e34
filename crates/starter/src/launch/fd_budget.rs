//! Defers launches when the limit on open files is too low to run all ranks at once.

use crate::Starter;
use crate::attempt::state_machine::AttemptEvent;
use crate::attempt::table::AttemptKey;
use std::collections::VecDeque;

/// The attempts whose launch waits until another attempt ends and frees file descriptors.
#[derive(Debug, Default)]
pub struct FdWaitQueue {
    keys: VecDeque<AttemptKey>,
    is_reported: bool,
}

impl FdWaitQueue {
    /// Whether this attempt was the last to be deferred.
    pub fn is_last_deferred(&self, key: AttemptKey) -> bool {
        self.keys.back() == Some(&key)
    }
}

impl Starter {
    /// Whether there are descriptors for the streams of one more rank.
    pub(crate) fn has_free_fds(&self) -> bool {
        let most = self.job.as_ref().map_or(usize::MAX, |job| job.ranks_at_once_max);
        self.table.len() <= most
            || self.table.values().filter(|entry| entry.process.is_some()).take(most).count() < most
    }

    /// Defers an attempt's launch until file descriptors are free; the attempt returns to the `Picking` state.
    pub(crate) fn defer_for_fds(&mut self, key: AttemptKey) -> AttemptEvent {
        self.deferred_launches.keys.push_back(key);
        if !std::mem::replace(&mut self.deferred_launches.is_reported, true)
            && let Some(job) = &self.job
        {
            let most = job.ranks_at_once_max;
            self.control.send_notice(format!(
                "no more than {most} ranks run at a time: for more, raise the limit on open files (ulimit -n)"
            ));
        }
        AttemptEvent::Unmade
    }

    /// Launches deferred attempts as far as descriptors are free.
    pub(crate) fn launch_fd_waiters(&mut self) {
        while !self.deferred_launches.keys.is_empty()
            && self.has_free_fds()
            && let Some(key) = self.deferred_launches.keys.pop_front()
        {
            self.on_attempt_event(key, AttemptEvent::Picked);
        }
    }
}
