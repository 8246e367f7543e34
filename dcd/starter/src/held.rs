//! Prelaunched processes, which are created early and held before exec. Each resumes by itself when its predecessor
//! ends, so that the core is idle only for one wake-up. The starter notices that afterwards.

use super::Starter;
use super::attempt::{Event, State};
use super::supervise::Made;
use super::table::{AttemptKey, Process, Report};
use dc_host::launch::{Fate, Refused};
use dc_host::process::calls::{Whose, reap, signal_process};
use dc_model::{Attempt, Outcome};
use nix::libc::SIGKILL;
use nix::unistd::Pid;
use std::time::Instant;

/// How to handle the exit of a process that may have been prelaunched.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Settled {
    /// Handle the exit as a rank's end.
    Exited,
    /// Nothing is left to do: the process never became a rank.
    Over,
}

impl Starter {
    /// Prelaunches the attempt's process. If that fails, the attempt is launched normally when its turn comes.
    pub(super) fn try_hold(&mut self, key: AttemptKey, forerunner: Pid) -> bool {
        // Later attempts have to pick a checkpoint first.
        if self.table.get(key).is_none_or(|entry| entry.launch.attempt > Attempt(1)) || !self.has_room() {
            return false;
        }
        let subtask = self.table.get(key).map(|entry| entry.launch.subtask);
        let has_no_files = |subtask| self.job.as_ref().is_some_and(|job| job.files.are_none_for(subtask));
        if self.has_memory_limit(key) || self.stayers.has(forerunner) {
            return false;
        }
        if !subtask.is_some_and(has_no_files) {
            // An attempt's files are opened only when the previous attempt has ended.
            return false;
        }
        let Ok(made) = self.make(key, |launcher, plan| launcher.hold(plan, forerunner)) else { return false };
        let Made { it: pid, ends, strings } = made;
        let streams = ends.streams;
        self.launcher.keep(pid, strings.into_iter().flatten());
        self.streams.hold(streams);
        self.table.set_process(key, Process { pid, since: Instant::now(), streams });
        self.maybe_freeze(key);
        true
    }

    /// Prepares a stop: prevents a prelaunched process from calling exec, or records that it has already resumed.
    pub(super) fn keep_from_exec(&mut self, key: AttemptKey) {
        let Some((State::Held, pid)) = self.table.get(key).and_then(|e| Some((e.state, e.process?.pid)))
        else {
            return;
        };
        if !self.launcher.try_revoke(pid) {
            self.on_event(key, Event::Freed);
        }
    }

    /// Kills a prelaunched process and forgets it; it is reaped like an orphan.
    pub(super) fn revoke(&mut self, key: AttemptKey) {
        let Some(process) = self.table.get_mut(key).and_then(|entry| entry.process.take()) else { return };
        let _ = signal_process(process.pid, SIGKILL as u8);
        self.table.forget_pid(process.pid);
        self.streams.discard(process.streams);
    }

    /// Waits for the exec of a prelaunched process that has resumed. Usually the exec is already done.
    pub(super) fn await_exec(&mut self, key: AttemptKey) -> Option<Event> {
        if self.note_executed(key) {
            return Some(Event::Started);
        }
        self.executing.push(key);
        None
    }

    /// Checks the processes that are about to exec.
    pub(super) fn look_at_executing(&mut self) {
        for key in std::mem::take(&mut self.executing) {
            match self.table.get(key).map(|entry| entry.state) {
                Some(State::Launching) if self.note_executed(key) => self.on_event(key, Event::Started),
                Some(State::Launching) => self.executing.push(key),
                _ => {}
            }
        }
    }

    /// Returns whether the process has called exec; if so, frees its launch memory.
    fn note_executed(&mut self, key: AttemptKey) -> bool {
        let Some(pid) = self.table.get(key).and_then(|entry| Some(entry.process?.pid)) else { return false };
        let Some(Fate::Executed(launched, since)) = self.launcher.fate(pid) else { return false };
        if let Some(process) = self.table.get_mut(key).and_then(|entry| entry.process.as_mut()) {
            process.since = since;
            self.streams.let_go(process.streams, &mut self.output);
        }
        self.on_launched(key, &launched);
        self.launcher.forget(pid);
        true
    }

    /// Handles the end of a process whose exec may not have been noticed yet.
    pub(super) fn settle_held(&mut self, key: AttemptKey) -> Settled {
        let Some(pid) = self.table.get(key).and_then(|entry| Some(entry.process?.pid)) else {
            return Settled::Exited;
        };
        match self.launcher.fate(pid) {
            None | Some(Fate::Inside | Fate::Never) => Settled::Exited,
            Some(Fate::Refused(refused)) => {
                let is_stopped = self.table.get(key).is_some_and(|entry| entry.state.is_stopped_by_dc());
                let event = match !is_stopped && self.maybe_move(key, refused) {
                    true => Event::Unmade,
                    false => Event::Refused,
                };
                self.reap_unlaunched(key, pid);
                if let Some(entry) = self.table.get_mut(key).filter(|_| event == Event::Refused) {
                    let Refused { stage, errno } = refused;
                    entry.report = Some(Report::bare(Outcome::NotLaunched { stage, errno }));
                }
                self.on_event(key, event);
                Settled::Over
            }
            Some(Fate::Executed(..)) => {
                // The predecessor's process has ended too, and is handled later.
                self.on_event(key, Event::Freed);
                if self.note_executed(key) {
                    self.on_event(key, Event::Started);
                }
                if self.table.get(key).is_some_and(|entry| !entry.told_started) {
                    self.tell_started(key);
                }
                Settled::Exited
            }
        }
    }

    fn reap_unlaunched(&mut self, key: AttemptKey, pid: Pid) {
        let _ = reap(Whose::Pid(pid));
        self.table.forget_pid(pid);
        self.launcher.forget(pid);
        if let Some(process) = self.table.get_mut(key).and_then(|entry| entry.process.take()) {
            self.streams.discard(process.streams);
        }
    }
}
