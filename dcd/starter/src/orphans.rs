//! Processes that ranks left behind. They become the starter's children when their parents end, whatever
//! group or session they are in. They may run until their attempt is over; then they are killed, and so are
//! the orphans that this creates, until none is left.

use super::table::{AttemptKey, Table};
use dc_host::process::calls::{Whose, peek, signal_group, signal_process};
use dc_host::process::children::Own;
use dc_host::process::tag;
use dc_model::JobUuid;
use nix::libc::SIGKILL;
use nix::unistd::{Pid, getpgid};
use std::collections::HashMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Owner {
    /// Identified by its process group, or by the tag in its environment.
    Attempt(AttemptKey),
    /// The orphan's tag names an attempt that has ended.
    Nobody,
    /// The orphan has left its process group and cleared its environment. It belongs to one of the attempts up to this
    /// serial, which ran when it was first seen.
    LaunchedUpTo(u64),
}

/// The known orphans, and the list of children in which they are found.
#[derive(Debug)]
pub struct Orphans {
    children: Own,
    known: HashMap<Pid, Owner>,
    to_look: bool,
}

/// The context needed to find the attempt that an orphan belongs to.
#[derive(Clone, Copy, Debug)]
pub struct Kin<'a> {
    pub table: &'a Table,
    pub job: Option<JobUuid>,
    /// The launcher of a gang, which is no orphan.
    pub launcher: Option<Pid>,
}

impl Orphans {
    /// Must be called by the process's first thread, to which orphans are reparented. Ranks are launched by
    /// another thread, so that the list of orphans is short however many ranks there are.
    #[must_use]
    pub fn new() -> Self {
        Self { children: Own::open(), known: HashMap::new(), to_look: false }
    }

    /// Requests a scan for orphans, because a process has ended.
    pub fn want_look(&mut self) {
        self.to_look = true;
    }

    /// Returns whether a scan was requested since the last call.
    pub fn take_look(&mut self) -> bool {
        std::mem::take(&mut self.to_look)
    }

    /// Forgets a reaped orphan, whose pid may be reused.
    pub fn forget(&mut self, pid: Pid) {
        self.known.remove(&pid);
        self.to_look = true;
    }

    /// Whether all orphans are reaped.
    pub fn is_empty(&mut self) -> bool {
        self.children.now().is_ok_and(|children| children.is_empty())
    }

    /// The live orphans of an attempt.
    pub fn of(&mut self, key: AttemptKey, kin: Kin<'_>) -> Vec<Pid> {
        let found = self.now(kin).into_iter().filter(|(_, owner)| *owner == Owner::Attempt(key));
        // Zombies among them are reaped later.
        found.map(|(pid, _)| pid).filter(|pid| matches!(peek(Whose::Pid(*pid)), Ok(None))).collect()
    }

    /// Reassigns the orphans of one attempt to another.
    pub fn pass(&mut self, from: AttemptKey, to: AttemptKey, kin: Kin<'_>) {
        for (pid, _) in self.now(kin).into_iter().filter(|(_, owner)| *owner == Owner::Attempt(from)) {
            self.known.insert(pid, Owner::Attempt(to));
        }
    }

    /// Kills the orphans whose attempt is over.
    pub fn kill(&mut self, kin: Kin<'_>) {
        for (pid, owner) in self.now(kin) {
            let is_doomed = match owner {
                Owner::Attempt(key) => kin.table.get(key).is_none_or(|entry| !entry.state.holds_cores()),
                Owner::Nobody => true,
                Owner::LaunchedUpTo(serial) => !kin.table.has_process_up_to(serial),
            };
            if is_doomed {
                // The child is not reaped, so that neither its pid nor its group's number can be reused.
                if let Ok(group) = getpgid(Some(pid))
                    && group.as_raw() > 1
                    && group != nix::unistd::getpgrp()
                    && kin.launcher != Some(group)
                    && kin.table.of_group(group).is_none()
                {
                    let _ = signal_group(group, SIGKILL as u8);
                }
                let _ = signal_process(pid, SIGKILL as u8);
            }
        }
    }

    fn now(&mut self, kin: Kin<'_>) -> Vec<(Pid, Owner)> {
        let children = self.children.now().unwrap_or_default().into_iter();
        let orphans = children.filter(|pid| kin.table.of_pid(*pid).is_none() && kin.launcher != Some(*pid));
        orphans.map(|pid| (pid, *self.known.entry(pid).or_insert_with(|| owner(pid, kin)))).collect()
    }
}

fn owner(pid: Pid, kin: Kin<'_>) -> Owner {
    // The group is checked first: a process in the middle of an exec has no environment.
    if let Some(key) = getpgid(Some(pid)).ok().and_then(|group| kin.table.of_group(group)) {
        return Owner::Attempt(key);
    }
    match tag::of(pid) {
        Some(tag::Tag { job, subtask: Some(subtask), attempt: Some(attempt) }) if Some(job) == kin.job => {
            kin.table.of_subtask(subtask, attempt).map_or(Owner::Nobody, Owner::Attempt)
        }
        _ => Owner::LaunchedUpTo(kin.table.serial()),
    }
}
