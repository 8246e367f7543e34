//! Signals other than an attempt's stop signal: those that dcrun received, a warning before the time limit, SIGSTOP and
//! SIGCONT when dcrun is stopped by its terminal, and SIGKILL.

use super::processes::ProcessFinder;
use super::state_machine::AttemptState;
use super::table::{AttemptEntry, AttemptKey, AttemptTable};
use crate::job::StarterJob;
use dc_host::process::children::{descendants, parent_of};
use dc_host::process::syscalls::{signal_group, signal_process};
use dc_host::sweep::kill_descendants;
use dc_model::SubtaskId;
use nix::libc::{SIGCONT, SIGKILL, SIGSTOP};

/// A signal for running attempts. Their ends are handled as if dc had not signalled them.
#[derive(Clone, Copy, Debug)]
pub struct ForwardedSignal {
    pub signal: u8,
    /// The one subtask that gets the signal; `None`: all.
    pub only: Option<SubtaskId>,
    /// Whether the signal is for each rank's main process alone.
    pub leaders_only: bool,
    pub wants_checkpoint: bool,
}

impl ForwardedSignal {
    /// The attempts that the signal is for.
    pub fn targets(&self, table: &AttemptTable) -> Vec<AttemptKey> {
        match self.only {
            Some(subtask) => Vec::from_iter(table.find_by_subtask(subtask)),
            None => table.keys(),
        }
    }

    /// Notes in the table what this signal stops or continues.
    pub fn note_stop_or_continue(&self, table: &mut AttemptTable) {
        let is_stop = match i32::from(self.signal) {
            SIGSTOP => true,
            SIGCONT => false,
            _ => return,
        };
        if self.only.is_none() {
            table.set_frozen(is_stop);
        }
        for key in self.targets(table) {
            if let Some(entry) = table.get_mut(key) {
                entry.has_own_sigstop = is_stop && self.only.is_some();
            }
        }
    }

    pub fn deliver(&self, finder: &mut ProcessFinder<'_>, job: &StarterJob, table: &AttemptTable) {
        let signal = self.signal;
        let mut with_leftovers = Vec::new();
        for key in self.targets(table) {
            let Some(entry) = table.get(key) else { continue };
            finder.signal_spawned(key, signal);
            if entry.state.has_leftovers() && !self.leaders_only {
                with_leftovers.push(key);
            }
            let Some(process) = entry.running_process() else { continue };
            let is_kernel = !matches!(entry.state, AttemptState::Held | AttemptState::Launching);
            if !is_kernel && !matches!(i32::from(signal), SIGSTOP | SIGCONT) {
                continue; // Before its exec a signal would end it that the kernel would handle.
            }
            if self.wants_checkpoint {
                job.request_checkpoint(&entry.launch);
            }
            // A rank that has left its group can still be signalled by its pid: it is not reaped.
            if self.leaders_only || signal_group(process.pid, signal).is_err() {
                let _ = signal_process(process.pid, signal);
            }
        }
        for key in with_leftovers {
            finder.signal_leftovers(table, key, &[signal]);
        }
    }

    /// Signals the ranks of the job steps that a batch script has started with dcrun, because a script's warning signal
    /// is meant for its steps.
    pub fn deliver_to_steps(&self, finder: &mut ProcessFinder<'_>, table: &AttemptTable) {
        for key in self.targets(table) {
            for pid in finder.processes(table, key).into_iter().flat_map(descendants) {
                // A rank is a child of the starter that has its progress file.
                let Some(parent) = parent_of(pid) else { continue };
                let own = format!("DC_PROGRESS=/proc/{parent}/");
                let env = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
                if env.split(|byte| *byte == 0).any(|var| var.starts_with(own.as_bytes())) {
                    let _ = signal_group(pid, self.signal);
                }
            }
        }
    }
}

/// Sends SIGSTOP to a newly launched attempt if the job's other ranks are stopped by SIGSTOP.
pub fn freeze_if_job_frozen(table: &AttemptTable, key: AttemptKey) {
    if table.is_frozen()
        && let Some(process) = table.process(key)
        // The process group may not exist yet.
        && signal_group(process.pid, SIGSTOP as u8).is_err()
    {
        let _ = signal_process(process.pid, SIGSTOP as u8);
    }
}

pub fn kill_process_group(table: &AttemptTable, key: AttemptKey) {
    let Some(entry) = table.get(key) else { return };
    let Some(pid) = table.unreaped_pid(key) else { return };
    let _ = signal_group(pid, SIGKILL as u8);
    if entry.report.is_none() {
        // The process may have left its group.
        let _ = signal_process(pid, SIGKILL as u8);
    }
}

/// Kills all ranks and their descendants. Returns whether no process of the job is left: one that is stuck in the kernel
/// (on a disk that hangs) has its SIGKILL pending.
pub fn kill_all_processes(table: &AttemptTable) -> bool {
    // Process groups are killed first: they contain most processes.
    for process in table.values().filter_map(AttemptEntry::running_process) {
        let _ = signal_group(process.pid, SIGKILL as u8);
    }
    kill_descendants(&[]).is_ok()
}
