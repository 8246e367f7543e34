//! Prelaunched processes, which are created early and held before exec. Each resumes by itself when its predecessor
//! ends, so that the core is idle only for one wake-up. The starter notices that afterwards.

use super::state_machine::{AttemptEvent, AttemptState};
use super::supervise::PreparedLaunch;
use super::table::{AttemptEndReport, AttemptKey, RankProcess};
use crate::Starter;
use dc_host::launch::{HeldLaunchState, ProcessLaunchError};
use dc_host::process::syscalls::{WaitTarget, reap, signal_process};
use dc_model::{Attempt, Outcome};
use nix::libc::SIGKILL;
use nix::unistd::Pid;
use std::time::Instant;

/// How to handle the exit of a process that may have been prelaunched.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PrelaunchExit {
    /// Handle the exit as a rank's end.
    Exited,
    /// Nothing is left to do: the process never became a rank.
    NeverStarted,
}

impl Starter {
    /// Prelaunches the attempt's process. If that fails, the attempt is launched normally when its turn comes.
    pub(crate) fn try_prelaunch(&mut self, key: AttemptKey, predecessor: Pid) -> bool {
        // Later attempts have to pick a checkpoint first.
        if self.table.get(key).is_none_or(|entry| entry.launch.attempt > Attempt(1))
            || !self.has_free_fds()
            || self.restart_file_options().is_some()
        {
            return false;
        }
        let subtask = self.table.get(key).map(|entry| entry.launch.subtask);
        let has_no_files = |subtask| self.job.as_ref().is_some_and(|job| job.files.uses_no_files(subtask));
        if self.has_memory_limit(key) || self.persistent_workers.contains(predecessor) {
            return false;
        }
        if !subtask.is_some_and(has_no_files) {
            // An attempt's files are opened only when the previous attempt has ended.
            return false;
        }
        let Ok(made) = self.prepare_and_launch(key, |launcher, plan| launcher.launch_held(plan, predecessor))
        else {
            return false;
        };
        let PreparedLaunch { process: pid, stdio, strings } = made;
        let streams = stdio.streams;
        self.launcher.keep_strings(pid, strings.into_iter().flatten());
        self.streams.mark_prelaunched(streams);
        self.table.set_process(key, RankProcess { pid, started_at: Instant::now(), streams });
        self.freeze_if_job_frozen(key);
        true
    }

    /// Prevents a prelaunched process from calling exec because its attempt is to be stopped, or records that it has
    /// already resumed.
    pub(crate) fn prevent_exec(&mut self, key: AttemptKey) {
        let Some((AttemptState::Held, pid)) =
            self.table.get(key).and_then(|e| Some((e.state, e.process?.pid)))
        else {
            return;
        };
        if !self.launcher.try_revoke(pid) {
            self.on_attempt_event(key, AttemptEvent::Freed);
        }
    }

    /// Kills a prelaunched process and forgets it; it is reaped like an orphan.
    pub(crate) fn kill_prelaunched(&mut self, key: AttemptKey) {
        let Some(process) = self.table.get_mut(key).and_then(|entry| entry.process.take()) else { return };
        let _ = signal_process(process.pid, SIGKILL as u8);
        self.table.forget_pid(process.pid);
        self.streams.discard(process.streams);
    }

    /// Waits for the exec of a prelaunched process that has resumed. Usually the exec is already done.
    pub(crate) fn await_exec(&mut self, key: AttemptKey) -> Option<AttemptEvent> {
        if self.confirm_exec(key) {
            return Some(AttemptEvent::Started);
        }
        self.awaiting_exec.push(key);
        None
    }

    /// Checks whether the prelaunched processes that were released have called exec, and marks those attempts as
    /// started.
    pub(crate) fn poll_pending_execs(&mut self) {
        for key in std::mem::take(&mut self.awaiting_exec) {
            match self.table.get(key).map(|entry| entry.state) {
                Some(AttemptState::Launching) if self.confirm_exec(key) => {
                    self.on_attempt_event(key, AttemptEvent::Started)
                }
                Some(AttemptState::Launching) => self.awaiting_exec.push(key),
                _ => {}
            }
        }
    }

    /// Returns whether the attempt's prelaunched process has called exec; if so, frees its launch memory.
    fn confirm_exec(&mut self, key: AttemptKey) -> bool {
        let Some(pid) = self.table.get(key).and_then(|entry| Some(entry.process?.pid)) else { return false };
        let Some(HeldLaunchState::Executed(launched, since)) = self.launcher.held_state(pid) else {
            return false;
        };
        if let Some(process) = self.table.get_mut(key).and_then(|entry| entry.process.as_mut()) {
            process.started_at = since;
            self.streams.mark_executed(process.streams, &mut self.output);
        }
        self.on_launched(key, &launched);
        self.launcher.release_context(pid);
        true
    }

    /// Handles the end of a process whose exec may not have been noticed yet.
    pub(crate) fn resolve_prelaunched_exit(&mut self, key: AttemptKey) -> PrelaunchExit {
        let Some(pid) = self.table.get(key).and_then(|entry| Some(entry.process?.pid)) else {
            return PrelaunchExit::Exited;
        };
        match self.launcher.held_state(pid) {
            None | Some(HeldLaunchState::BeforeExec | HeldLaunchState::EndedWhileHeld) => {
                PrelaunchExit::Exited
            }
            Some(HeldLaunchState::Failed(refused)) => {
                let is_stopped = self.table.get(key).is_some_and(|entry| entry.state.is_stopped_by_dc());
                let event = match !is_stopped && self.rebind_if_cpus_gone(key, refused) {
                    true => AttemptEvent::Unmade,
                    false => AttemptEvent::Refused,
                };
                self.reap_unlaunched(key, pid);
                if let Some(entry) = self.table.get_mut(key).filter(|_| event == AttemptEvent::Refused) {
                    let ProcessLaunchError { stage, errno } = refused;
                    entry.report =
                        Some(AttemptEndReport::from_outcome(Outcome::NotLaunched { stage, errno }));
                }
                self.on_attempt_event(key, event);
                PrelaunchExit::NeverStarted
            }
            Some(HeldLaunchState::Executed(..)) => {
                // The predecessor's process has ended too, and is handled later.
                self.on_attempt_event(key, AttemptEvent::Freed);
                if self.confirm_exec(key) {
                    self.on_attempt_event(key, AttemptEvent::Started);
                }
                if self.table.get(key).is_some_and(|entry| !entry.is_start_reported) {
                    self.report_attempt_started(key);
                }
                PrelaunchExit::Exited
            }
        }
    }

    fn reap_unlaunched(&mut self, key: AttemptKey, pid: Pid) {
        let _ = reap(WaitTarget::Pid(pid));
        self.table.forget_pid(pid);
        self.launcher.release_context(pid);
        if let Some(process) = self.table.get_mut(key).and_then(|entry| entry.process.take()) {
            self.streams.discard(process.streams);
        }
    }
}
