//! The event loop's state of the attempts whose restart files are watched.

use super::attempt_link::{RankEnd, ToWatcher};
use super::restart_test::TestStage;
use super::restore::{self, BEGINS_AGAIN_NOTICE, StartPoint};
use crate::attempt::table::{AttemptEndReport, AttemptKey};
use dc_model::job::{RestartFileOptions, SaveMethod};
use dc_model::{Rank, exit};
use nix::libc::{SIGINT, SIGTERM};
use nix::unistd::Pid;
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

/// A program that has saved on request is not asked again for so long, and gets at least so long to exit.
const JUST_SAVED: Duration = Duration::from_secs(2);

/// A program that exits within this time of saving on request has stopped because of the request.
pub fn exit_time_after_save(grace: Duration) -> Duration {
    JUST_SAVED.max(grace / 2)
}

/// One attempt, or the ranks of a gang on this node.
#[derive(Default, Debug)]
pub struct RestartFileWatch {
    pub keys: Vec<AttemptKey>,
    pub is_leader: bool,
    /// The ranks on all nodes.
    pub ranks: u32,
    pub grace: Duration,
    /// `None` once the thread has finished.
    pub watcher: Option<Sender<ToWatcher>>,
    pub has_restore_failed: bool,
    pub start: StartPoint,
    /// Put before the notices of an independent subtask.
    pub subject: String,
    /// The lines for a script's standard error, until it has one.
    pub early_script_lines: Option<Vec<String>>,
    /// Whether this is a script's rerun from the beginning.
    pub begins_again: bool,
    pub test: TestStage,
    /// Whether a stop signal could cut a save short.
    pub is_saving: bool,
    /// Whether a restart would find restart files.
    pub has_restart_files: bool,
    /// The recipe's rewritten input, which `{input}` in the command names.
    pub input: Option<OwnedFd>,
    pub asked_at: Option<Instant>,
    /// When the last request to save was fulfilled.
    pub answered_at: Option<Instant>,
    /// Whether the program has fulfilled an earlier request.
    pub has_answered_before: bool,
    /// Whether the program is known to go on after saving, so that its exit is its own.
    pub outlives_requests: bool,
    /// Whether dc has ended the shells around a program that had exited on request.
    pub has_ended_shells: bool,
    /// The attempts whose stop signal waits for the program to save.
    pub deferred_stops: BTreeSet<AttemptKey>,
    /// The attempts that owe the scheduler an answer to its request to save.
    pub unanswered: BTreeSet<AttemptKey>,
    /// The attempts whose end the thread knows, and whether the program may have exited because it was asked to save.
    pub ends: BTreeMap<AttemptKey, bool>,
    /// Whether the user has been told what the attempt's end means.
    pub has_explained_end: bool,
}

impl RestartFileWatch {
    pub fn send(&self, message: ToWatcher) {
        // A thread that has finished needs no message.
        self.watcher.iter().zip([message]).for_each(|(watcher, message)| _ = watcher.send(message));
    }

    pub fn is_awaiting_save(&self) -> bool {
        self.asked_at.is_some() && self.answered_at.is_none() && self.watcher.is_some()
    }

    pub fn has_just_saved(&self) -> bool {
        self.answered_at.is_some_and(|at| at.elapsed() < JUST_SAVED)
    }

    pub fn on_asked(&mut self) {
        self.has_answered_before |= self.answered_at.is_some();
        (self.asked_at, self.answered_at) = (Some(Instant::now()), None);
    }

    pub fn on_answered(&mut self) {
        if self.asked_at.is_some() && self.answered_at.is_none() {
            self.outlives_requests |= self.has_answered_before;
            self.answered_at = Some(Instant::now());
        }
    }

    /// Whether the program is not known to go on after saving.
    pub fn may_exit_after_saving(&mut self, options: &RestartFileOptions) -> bool {
        self.outlives_requests |=
            self.answered_at.is_some_and(|at| at.elapsed() >= exit_time_after_save(self.grace));
        !self.outlives_requests || asks_to_terminate(options) || options.is_saved_by_exit
    }

    /// Whether an exit at this moment may be the program's response to a request to save.
    pub fn may_exit_on_request(&mut self, options: &RestartFileOptions) -> bool {
        self.has_ended_shells || self.asked_at.is_some() && self.may_exit_after_saving(options)
    }

    /// The shell command with which a rank restarts; `None`: its own command line.
    pub fn restart_command(&self, options: &RestartFileOptions, rank: Rank) -> Option<String> {
        let names = match &self.start {
            StartPoint::Beginning => return None,
            StartPoint::Files(names) => names,
            StartPoint::Refused => return Some(format!("exit {}", exit::DC_ERROR)),
        };
        let name = names.get(rank.0 as usize).or(names.first())?;
        let input =
            self.input.as_ref().map(|file| format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd()));
        Some(restore::shell_command(options.restart_command.as_ref()?, name, &input.unwrap_or_default()))
    }
}

/// Whether the request to save is a signal that ends a program.
pub fn asks_to_terminate(options: &RestartFileOptions) -> bool {
    matches!(options.save_by, Some(SaveMethod::Signal(signal)) if [SIGTERM, SIGINT].contains(&signal.into()))
}

#[derive(Default, Debug)]
pub struct RestartFileWatches {
    /// By the first of their attempts.
    watches: BTreeMap<AttemptKey, RestartFileWatch>,
    first_keys: BTreeMap<AttemptKey, AttemptKey>,
    /// The running commands of `--save-by`.
    pub(super) save_commands: BTreeMap<Pid, AttemptKey>,
}

impl RestartFileWatches {
    pub(super) fn add(&mut self, watch: RestartFileWatch) {
        self.first_keys.extend(watch.keys.iter().map(|key| (*key, watch.keys[0])));
        self.watches.insert(watch.keys[0], watch);
    }

    pub(super) fn get(&self, key: AttemptKey) -> Option<&RestartFileWatch> {
        self.watches.get(self.first_keys.get(&key)?)
    }

    pub(super) fn get_mut(&mut self, key: AttemptKey) -> Option<&mut RestartFileWatch> {
        self.watches.get_mut(self.first_keys.get(&key)?)
    }

    pub(super) fn by_first_key(&mut self, key: AttemptKey) -> Option<&mut RestartFileWatch> {
        self.watches.get_mut(&key)
    }

    pub fn is_any_running(&self) -> bool {
        self.watches.values().any(|it| it.watcher.is_some())
    }

    /// Forgets an attempt whose end is reported. One that never had a process ends the thread too.
    pub fn remove(&mut self, key: AttemptKey) {
        let Some(first) = self.first_keys.remove(&key) else { return };
        let Some(watch) = self.watches.get_mut(&first) else { return };
        watch.keys.retain(|it| *it != key);
        watch.send(ToWatcher::Ended(RankEnd::Killed));
        if watch.keys.is_empty() {
            self.watches.remove(&first);
        }
    }

    /// Hands the answer of an exchange between a gang's nodes to its thread.
    pub fn on_exchanged(&self, bytes: &[u8]) {
        self.watches.values().for_each(|it| it.send(ToWatcher::Exchanged(bytes.to_vec())));
    }

    /// Returns the lines for a script's standard error that had to wait for its start.
    pub fn on_started(&mut self, key: AttemptKey, pid: Pid) -> Vec<String> {
        let Some(watch) = self.get_mut(key) else { return Vec::new() };
        watch.send(ToWatcher::Started(pid));
        watch.early_script_lines.take().unwrap_or_default()
    }

    /// Tells the watcher that the program gets its stop signal, to which it may answer with a save.
    pub fn on_signalled(&self, key: AttemptKey) {
        if let Some(watch) = self.get(key).filter(|watch| !watch.is_awaiting_save()) {
            watch.send(ToWatcher::Signalled);
        }
    }

    /// The last lines for the user about an attempt whose processes have ended, while a script's standard error is open.
    pub fn closing_lines(&mut self, key: AttemptKey, report: AttemptEndReport) -> Vec<String> {
        let Some(watch) = self.get_mut(key).filter(|watch| watch.is_leader) else { return Vec::new() };
        let mut lines = Vec::new();
        // An exit on request is followed by the save that decides the test.
        if !watch.is_awaiting_save()
            && let Some(text) = watch.test.notice_at_end(report.outcome, report.stopped)
        {
            watch.test = TestStage::Off;
            lines.push(format!("{}{text}", watch.subject));
        }
        if std::mem::take(&mut watch.begins_again) {
            lines.push(format!(
                "this run of the script did not go on from an earlier one: it {BEGINS_AGAIN_NOTICE}"
            ));
        }
        lines
    }
}
