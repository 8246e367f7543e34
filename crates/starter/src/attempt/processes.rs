//! Finds the starter's children that belong to an attempt: its main process, its orphans, and the processes of
//! MPI_Comm_spawn that it hosts.

use super::orphans::{OrphanContext, OrphanTracker};
use crate::gang::LocalGang;
use crate::job::StarterJob;
use crate::table::{AttemptKey, AttemptTable};
use dc_host::process::syscalls::signal_group;
use dc_model::JobUuid;
use nix::unistd::{Pid, getpgid};

/// A view of the job's processes. All that it changes is the tracker's memory of each orphan's attempt.
#[derive(Debug)]
pub struct ProcessFinder<'a> {
    orphans: &'a mut OrphanTracker,
    job: JobUuid,
    container_keeper: Option<Pid>,
    gang: Option<&'a LocalGang>,
}

impl<'a> ProcessFinder<'a> {
    pub(super) fn new(orphans: &'a mut OrphanTracker, job: &StarterJob, gang: Option<&'a LocalGang>) -> Self {
        Self { orphans, job: job.uuid, container_keeper: job.container_keeper(), gang }
    }

    /// All of the starter's children that belong to an attempt.
    pub fn processes(&mut self, table: &AttemptTable, key: AttemptKey) -> Vec<Pid> {
        table.unreaped_pid(key).into_iter().chain(self.leftovers(table, key)).collect()
    }

    /// The attempt's processes other than its main one.
    pub fn leftovers(&mut self, table: &AttemptTable, key: AttemptKey) -> Vec<Pid> {
        let context = OrphanContext {
            table,
            job: Some(self.job),
            launcher: self.gang.and_then(LocalGang::launcher_pid),
            container: self.container_keeper,
        };
        let mut pids = self.orphans.owned_by(key, context);
        pids.extend(self.spawned(key));
        pids
    }

    /// The orphans without a known attempt that are killed when this one is over.
    pub fn untraced(&self, table: &AttemptTable, key: AttemptKey) -> Vec<Pid> {
        self.orphans.untraced_ending_with(key, table)
    }

    /// The running processes of MPI_Comm_spawn that an attempt hosts.
    pub fn spawned(&self, key: AttemptKey) -> Vec<Pid> {
        match self.gang {
            Some(gang) => gang.spawned_pids(key),
            None => Vec::new(),
        }
    }

    pub fn signal_spawned(&self, key: AttemptKey, signal: u8) {
        if let Some(gang) = self.gang {
            gang.signal_spawned(key, signal);
        }
    }

    pub fn has_gang(&self) -> bool {
        self.gang.is_some()
    }

    pub fn is_gang_member(&self, key: AttemptKey) -> bool {
        matches!(self.gang, Some(gang) if gang.has_attempt(key))
    }

    pub fn has_leftovers_in_group(&mut self, table: &AttemptTable, key: AttemptKey) -> bool {
        let group = table.process(key).map(|process| process.pid);
        self.leftovers(table, key).into_iter().any(|pid| getpgid(Some(pid)).ok() == group)
    }

    /// Signals the process group of an attempt's leftover processes, but only while a member of it is not reaped: until
    /// then its number cannot be reused.
    pub fn signal_leftovers(&mut self, table: &AttemptTable, key: AttemptKey, signals: &[u8]) {
        let Some(process) = table.process(key) else { return };
        if self.has_leftovers_in_group(table, key) {
            for signal in signals {
                let _ = signal_group(process.pid, *signal);
            }
        }
    }
}
