//! Attempts between their admission and their exec that the event loop has to come back to.

use crate::control::socket::ControlSocket;
use crate::job::StarterJob;
use crate::table::state_machine::AttemptState;
use crate::table::{AttemptKey, AttemptTable};
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub struct PendingLaunches {
    /// Attempts whose predecessor has ended. They are launched once its leftover processes are killed.
    unblocked: Vec<AttemptKey>,
    /// Attempts that wait until another attempt ends and frees file descriptors.
    fd_waiters: VecDeque<AttemptKey>,
    is_fd_limit_reported: bool,
    /// Prelaunched attempts that were released and are about to exec.
    awaiting_exec: Vec<AttemptKey>,
}

/// Whether there are descriptors for the streams of one more rank.
pub fn has_free_fds(job: &StarterJob, table: &AttemptTable) -> bool {
    let most = job.ranks_at_once_max;
    table.len() <= most || table.values().filter(|entry| entry.process.is_some()).take(most).count() < most
}

impl PendingLaunches {
    /// Unblocks the successor that waits for this attempt's cores.
    pub fn unblock_successor(&mut self, key: AttemptKey, table: &mut AttemptTable) {
        self.unblocked.extend(table.take_successor(key));
    }

    /// Unblocks a successor only if it is prelaunched: it resumes by itself when this attempt's main process ends.
    pub fn unblock_prelaunched_successor(&mut self, key: AttemptKey, table: &mut AttemptTable) {
        if let Some(entry) = table.get(key)
            && let Some(successor) = entry.successor
            && table.state(successor) == AttemptState::Held
        {
            self.unblock_successor(key, table);
        }
    }

    pub fn next_unblocked(&mut self) -> Option<AttemptKey> {
        self.unblocked.pop()
    }

    /// Defers an attempt's launch until file descriptors are free.
    pub fn defer_for_fds(&mut self, key: AttemptKey, job: &StarterJob, control: &mut ControlSocket) {
        self.fd_waiters.push_back(key);
        if !self.is_fd_limit_reported {
            self.is_fd_limit_reported = true;
            let most = job.ranks_at_once_max;
            control.send_notice(format!(
                "no more than {most} ranks run at a time: for more, raise the limit on open files (ulimit -n)"
            ));
        }
    }

    /// Whether this attempt was the last to be deferred for descriptors.
    pub fn is_last_deferred(&self, key: AttemptKey) -> bool {
        self.fd_waiters.back() == Some(&key)
    }

    /// The next deferred attempt, if descriptors are free for it.
    pub fn next_fd_waiter(&mut self, job: &StarterJob, table: &AttemptTable) -> Option<AttemptKey> {
        if self.fd_waiters.is_empty() || !has_free_fds(job, table) {
            return None;
        }
        self.fd_waiters.pop_front()
    }

    pub fn await_exec(&mut self, key: AttemptKey) {
        self.awaiting_exec.push(key);
    }

    pub fn awaits_any_exec(&self) -> bool {
        !self.awaiting_exec.is_empty()
    }

    pub fn take_awaiting_exec(&mut self) -> Vec<AttemptKey> {
        std::mem::take(&mut self.awaiting_exec)
    }
}
