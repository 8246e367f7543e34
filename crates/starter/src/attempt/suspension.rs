//! Suspends one task of an array while the others run on. Its processes get SIGSTOP, and its clock stands still.

use super::processes::ProcessFinder;
use super::signals::signal_descendant;
use crate::table::{AttemptKey, AttemptTable};
use dc_host::process::{activity, children};
use nix::libc::{SIGCONT, SIGSTOP};
use nix::unistd::Pid;
use std::collections::HashSet;

/// The most passes over a task's processes to stop those that were forked meanwhile.
const STOP_PASSES_MAX: usize = 64;

/// Stops or restarts a task's clock. [`signal_processes`] must follow.
pub fn set_suspended(table: &mut AttemptTable, key: AttemptKey, is_suspended: bool) {
    let now = table.rank_clock();
    let Some(entry) = table.get_mut(key) else { return };
    if is_suspended {
        entry.suspension.since.get_or_insert(now);
    } else if let Some(since) = entry.suspension.since.take() {
        // The process may have started during the suspension.
        let started_at = entry.process.map(|process| process.started_at).unwrap_or(since);
        entry.shift_by_pause(now.saturating_duration_since(since.max(started_at)));
    }
}

/// The processes of a task, each parent before its children.
fn process_tree(finder: &mut ProcessFinder<'_>, table: &AttemptTable, key: AttemptKey) -> Vec<Pid> {
    let mut all = Vec::new();
    for root in finder.processes(table, key) {
        all.push(root);
        all.extend(children::descendants(root));
    }
    all
}

/// Stops the processes of a suspended task, or lets those of one that was suspended continue. While all ranks are
/// paused nothing continues, so the end of that pause must call this again.
pub fn signal_processes(finder: &mut ProcessFinder<'_>, table: &mut AttemptTable, key: AttemptKey) {
    let Some(entry) = table.get(key) else { return };
    let is_suspended = entry.suspension.since.is_some();
    if is_suspended {
        let mut stopped = HashSet::new();
        for _ in 0..STOP_PASSES_MAX {
            let count = stopped.len();
            for pid in process_tree(finder, table, key) {
                if !activity::is_stopped(pid) && signal_descendant(pid, SIGSTOP) {
                    stopped.insert(pid);
                }
            }
            if stopped.len() == count {
                break;
            }
        }
    } else if entry.suspension.has_stopped_processes && !table.is_paused() {
        // Children continue first, so that shells do not see them stopped.
        for pid in process_tree(finder, table, key).into_iter().rev() {
            signal_descendant(pid, SIGCONT);
        }
    } else {
        return;
    }
    if let Some(entry) = table.get_mut(key) {
        entry.suspension.has_stopped_processes = is_suspended;
    }
}
