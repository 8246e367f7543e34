//! Processes that ranks left behind. They become the starter's children when their parents end, whatever
//! group or session they are in. They may run until their attempt is over; then they are killed, and so are
//! the orphans that this creates, until none is left.

use crate::table::{AttemptKey, AttemptTable};
use dc_host::process::children::OwnChildList;
use dc_host::process::syscalls::{WaitTarget, peek_exited_child, signal_group, signal_process};
use dc_host::process::tag;
use dc_model::JobUuid;
use nix::libc::SIGKILL;
use nix::unistd::{Pid, getpgid};
use std::collections::HashMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum OrphanOwner {
    /// The orphan belongs to this attempt, as its process group or the tag in its environment shows.
    Attempt(AttemptKey),
    /// The orphan's tag names an attempt that has ended.
    Nobody,
    /// The orphan has left its process group and cleared its environment. It belongs to one of the attempts up to this
    /// serial, which ran when it was first seen.
    LaunchedUpTo(u64),
}

/// Tracks the processes that ranks left behind: finds them among the starter's children, and remembers the attempt of
/// each.
#[derive(Debug)]
pub struct OrphanTracker {
    children: OwnChildList,
    known: HashMap<Pid, OrphanOwner>,
    needs_scan: bool,
}

/// The context needed to find the attempt that an orphan belongs to.
#[derive(Clone, Copy, Debug)]
pub struct OrphanContext<'a> {
    pub table: &'a AttemptTable,
    pub job: Option<JobUuid>,
    /// The launcher of a gang, which is no orphan.
    pub launcher: Option<Pid>,
    /// The keeper of the job's container, which is none either.
    pub container: Option<Pid>,
}

impl OrphanTracker {
    /// Creates the tracker. Must be called by the process's first thread, to which orphans are reparented. Ranks are
    /// launched by another thread, so that the list of orphans is short however many ranks there are.
    #[must_use]
    pub fn new() -> Self {
        Self { children: OwnChildList::open(), known: HashMap::new(), needs_scan: false }
    }

    /// Requests a scan for orphans, because a process has ended.
    pub fn request_scan(&mut self) {
        self.needs_scan = true;
    }

    /// Returns whether a scan was requested since the last call.
    pub fn take_scan_request(&mut self) -> bool {
        std::mem::take(&mut self.needs_scan)
    }

    /// Forgets a reaped orphan, whose pid may be reused.
    pub fn forget(&mut self, pid: Pid) {
        self.known.remove(&pid);
        self.needs_scan = true;
    }

    /// The attempt of an orphan that has ended, and so has no environment to tell it.
    #[must_use]
    pub fn owner_of_zombie(&self, pid: Pid, table: &AttemptTable) -> Option<AttemptKey> {
        match self.known.get(&pid) {
            Some(OrphanOwner::Attempt(key)) => Some(*key),
            Some(OrphanOwner::Nobody) => None,
            _ => match getpgid(Some(pid)).ok().and_then(|group| table.find_by_group(group)) {
                None if table.len() == 1 => table.keys().pop(),
                by_group => by_group,
            },
        }
    }

    /// Whether all orphans are reaped.
    pub fn is_empty(&mut self) -> bool {
        match self.children.read() {
            Ok(children) => children.is_empty(),
            Err(_) => false,
        }
    }

    /// The live orphans of an attempt.
    pub fn owned_by(&mut self, key: AttemptKey, context: OrphanContext<'_>) -> Vec<Pid> {
        let list = || {
            let orphans = self.current_orphans(context);
            orphans.filter(|(_, owner)| *owner == OrphanOwner::Attempt(key)).map(|(pid, _)| pid).collect()
        };
        live_processes(list, |pid| matches!(peek_exited_child(WaitTarget::Pid(pid)), Ok(None)))
    }

    /// The live orphans, of those seen so far, that could belong to no other running attempt than this one.
    pub fn untraced_ending_with(&self, key: AttemptKey, table: &AttemptTable) -> Vec<Pid> {
        let mut pids = Vec::new();
        for (pid, owner) in &self.known {
            if let OrphanOwner::LaunchedUpTo(serial) = *owner
                && table.running_up_to(serial).eq([key])
                && matches!(peek_exited_child(WaitTarget::Pid(*pid)), Ok(None))
            {
                pids.push(*pid);
            }
        }
        pids.sort_unstable();
        pids
    }

    /// Reassigns the orphans of one attempt to another.
    pub fn reassign_orphans(&mut self, from: AttemptKey, to: AttemptKey, context: OrphanContext<'_>) {
        let orphans: Vec<_> = self.current_orphans(context).collect();
        for (pid, owner) in orphans {
            if owner == OrphanOwner::Attempt(from) {
                self.known.insert(pid, OrphanOwner::Attempt(to));
            }
        }
    }

    /// Kills the orphans whose attempt is over. Returns whether there are any.
    pub fn kill_orphans_of_ended_attempts(&mut self, context: OrphanContext<'_>) -> bool {
        let mut has_killed = false;
        // A process that forks and exits in a loop is the newest, and would be gone after a walk through its zombies.
        for (pid, owner) in self.current_orphans(context).rev() {
            let should_kill = match owner {
                OrphanOwner::Attempt(key) => !context.table.state(key).holds_cores(),
                OrphanOwner::Nobody => true,
                OrphanOwner::LaunchedUpTo(serial) => context.table.running_up_to(serial).next().is_none(),
            };
            if should_kill {
                // The child is not reaped, so that neither its pid nor its group's number can be reused.
                if let Ok(group) = getpgid(Some(pid))
                    && group.as_raw() > 1
                    && group != nix::unistd::getpgrp()
                    && context.launcher != Some(group)
                    && context.table.find_by_group(group).is_none()
                {
                    let _ = signal_group(group, SIGKILL as u8);
                }
                has_killed |= signal_process(pid, SIGKILL as u8).is_ok();
            }
        }
        has_killed
    }

    /// Lists the orphans from the oldest to the newest.
    fn current_orphans(
        &mut self,
        context: OrphanContext<'_>,
    ) -> impl DoubleEndedIterator<Item = (Pid, OrphanOwner)> {
        let children = self.children.read().unwrap_or_default().into_iter();
        let orphans = children.filter(move |pid| {
            context.table.find_by_pid(*pid).is_none()
                && ![context.launcher, context.container].contains(&Some(*pid))
        });
        orphans
            .map(move |pid| (pid, *self.known.entry(pid).or_insert_with(|| find_orphan_owner(pid, context))))
    }
}

/// The listed processes that are no zombies. One that ends between the listing and its check leaves children that the
/// list lacks, so the list is read again for each new zombie, until a live process is found.
fn live_processes(mut list: impl FnMut() -> Vec<Pid>, is_alive: impl Fn(Pid) -> bool) -> Vec<Pid> {
    let mut known_zombies = Vec::new();
    loop {
        let (live, zombies): (Vec<Pid>, Vec<Pid>) = list().into_iter().partition(|pid| is_alive(*pid));
        if !live.is_empty() || zombies == known_zombies {
            return live;
        }
        known_zombies = zombies;
    }
}

fn find_orphan_owner(pid: Pid, context: OrphanContext<'_>) -> OrphanOwner {
    // The group is checked first: a process in the middle of an exec has no environment.
    if let Some(key) = getpgid(Some(pid)).ok().and_then(|group| context.table.find_by_group(group)) {
        return OrphanOwner::Attempt(key);
    }
    // A zombie has none either, and a job may leave thousands of them.
    if matches!(peek_exited_child(WaitTarget::Pid(pid)), Ok(Some(_))) {
        return OrphanOwner::LaunchedUpTo(context.table.newest_serial());
    }
    match tag::read_job_tag(pid) {
        Some(tag::ProcessJobTag { job, subtask: Some(subtask), attempt: Some(attempt) })
            if Some(job) == context.job =>
        {
            match context.table.find_attempt(subtask, attempt) {
                Some(key) => OrphanOwner::Attempt(key),
                None => OrphanOwner::Nobody,
            }
        }
        _ => OrphanOwner::LaunchedUpTo(context.table.newest_serial()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_child_of_a_wrapper_that_ends_during_the_listing_is_found() {
        let [wrapper, program] = [1, 2].map(Pid::from_raw);
        let mut lists = [vec![wrapper], vec![wrapper, program]].into_iter();
        assert_eq!(live_processes(|| lists.next().unwrap(), |pid| pid == program), [program]);
        assert_eq!(live_processes(|| vec![wrapper], |_| false), []);
    }
}
