//! Signals other than an attempt's stop signal: those that dcrun received, a warning before the time limit, and SIGSTOP
//! and SIGCONT when dcrun is stopped by its terminal.

use super::processes::ProcessFinder;
use crate::job::StarterJob;
use crate::table::state_machine::AttemptState;
use crate::table::{AttemptKey, AttemptTable};
use dc_host::process::children::{descendants, parent_of};
use dc_host::process::syscalls::{PidFd, signal_group, signal_process};
use dc_model::SubtaskId;
use nix::libc::{SIGCONT, SIGSTOP};
use nix::unistd::{Pid, getpid};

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

/// Signals a descendant. The pid may have been reused, so the process is opened first and its ancestry checked
/// afterwards.
pub(crate) fn signal_descendant(pid: Pid, signal: i32) -> bool {
    let Ok(process) = PidFd::open(pid) else { return false };
    let mut ancestors = std::iter::successors(parent_of(pid), |pid| parent_of(*pid));
    ancestors.any(|ancestor| ancestor == getpid()) && process.signal(signal).is_ok()
}
