//! Signals that are forwarded to ranks without stopping the attempt: those that dcrun received, a warning before the
//! time limit, and SIGSTOP and SIGCONT when dcrun is stopped by its terminal.

use super::state_machine::AttemptState;
use super::table::{AttemptEntry, AttemptKey};
use crate::Starter;
use dc_host::process::children::{descendants, parent_of};
use dc_host::process::syscalls::{signal_group, signal_process};
use dc_model::SubtaskId;
use nix::libc::{SIGCONT, SIGSTOP};

impl Starter {
    /// Signals the ranks of the job steps that a batch script has started with dcrun, because a script's warning signal
    /// is meant for its steps.
    fn signal_step_ranks(&mut self, signal: u8, only: Option<SubtaskId>) {
        let is_target = |entry: &AttemptEntry| only.is_none_or(|only| entry.launch.subtask == only);
        let mut keys = self.table.keys();
        keys.retain(|key| self.table.get(*key).is_some_and(is_target));
        for pid in keys.into_iter().flat_map(|key| self.attempt_processes(key)).flat_map(descendants) {
            // A rank is a child of the starter that has its progress file.
            let Some(own) = parent_of(pid).map(|parent| format!("DC_PROGRESS=/proc/{parent}/")) else {
                continue;
            };
            let env = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
            if env.split(|byte| *byte == 0).any(|var| var.starts_with(own.as_bytes())) {
                let _ = signal_group(pid, signal);
            }
        }
    }

    /// Sends a signal to every running attempt, or to that of one subtask. Their ends are handled as if dc
    /// had not signalled them.
    pub(crate) fn forward_signal(
        &mut self,
        signal: u8,
        only: Option<SubtaskId>,
        leaders_only: bool,
        wants_checkpoint: bool,
    ) {
        if only.is_none() && leaders_only && !wants_checkpoint && self.has_slurm_signalled_ranks(signal) {
            return;
        }
        if wants_checkpoint && self.restart_file_options().is_some() {
            let is_target = |entry: &AttemptEntry| only.is_none_or(|only| entry.launch.subtask == only);
            for key in self.table.keys() {
                if self
                    .table
                    .get(key)
                    .is_some_and(|entry| is_target(entry) && entry.state == AttemptState::Running)
                {
                    self.ask_to_save(key);
                }
            }
            // The program may not know the signal of the warning.
            if !leaders_only && self.restart_file_options().is_some_and(|it| it.save_by.is_some()) {
                return;
            }
        }
        if wants_checkpoint && !leaders_only && self.is_script() {
            return self.signal_step_ranks(signal, only);
        }
        match i32::from(signal) {
            SIGSTOP if only.is_none() => self.is_frozen = true,
            SIGCONT if only.is_none() => self.is_frozen = false,
            _ => {}
        }
        let slots =
            self.job.as_ref().and_then(|job| job.progress_slots.as_ref()).filter(|_| wants_checkpoint);
        let is_target = |entry: &&AttemptEntry| only.is_none_or(|only| entry.launch.subtask == only);
        let mut left = Vec::new();
        for key in self.table.keys() {
            let Some(entry) = self.table.get(key).filter(is_target) else { continue };
            self.signal_spawned(key, signal);
            if entry.state.has_leftovers() {
                left.push(key);
            }
            let Some(process) = entry.process.filter(|_| entry.report.is_none()) else { continue };
            let is_kernel = !matches!(entry.state, AttemptState::Held | AttemptState::Launching);
            if !is_kernel && !matches!(i32::from(signal), SIGSTOP | SIGCONT) {
                continue; // Before its exec a signal would end it that the kernel would handle.
            }
            if let Some(slots) = slots {
                slots.request_checkpoint(entry.launch.rank, entry.launch.subtask, entry.launch.attempt);
            }
            // A rank that has left its group can still be signalled by its pid: it is not reaped.
            if leaders_only || signal_group(process.pid, signal).is_err() {
                let _ = signal_process(process.pid, signal);
            }
        }
        for key in left.into_iter().filter(|_| !leaders_only) {
            self.signal_leftovers(key, &[signal]);
        }
    }

    /// Sends SIGSTOP to a newly launched attempt if the job's other ranks are stopped by SIGSTOP.
    pub(crate) fn freeze_if_job_frozen(&self, key: AttemptKey) {
        if !self.is_frozen {
            return;
        }
        if let Some(process) = self.table.get(key).and_then(|entry| entry.process) {
            // The process group may not exist yet.
            if signal_group(process.pid, SIGSTOP as u8).is_err() {
                let _ = signal_process(process.pid, SIGSTOP as u8);
            }
        }
    }
}
