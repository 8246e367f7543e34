//! The event loop's state of the attempts whose restart files are watched. Their launch waits for the restore
//! (`start`), their stop signal for the program to save (`saving`), and their end report for the last generation to be
//! stored (`end`).

mod end;
mod saving;
mod start;

pub use end::DOUBTFUL_EXIT_NOTICE;
pub use saving::pass_on_request_of_script;

use crate::control::socket::ControlSocket;
use crate::helper_events::{StartPoint, TestOrder, WatcherEvent};
use crate::job::StarterJob;
use crate::restart_files::rules::requests::{JUST_SAVED, asks_to_terminate, exit_time_after_save};
use crate::restart_files::watcher::attempt_link::{RankEnd, ToWatcher};
use crate::restart_files::watcher::restart_test::{TEST_NOTICE, TestStage};
use crate::restart_files::watcher::restore::{self, BEGINS_AGAIN_NOTICE};
use crate::table::{AttemptKey, AttemptTable};
use dc_model::job::RestartFileOptions;
use dc_model::{Rank, exit};
use nix::unistd::Pid;
use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant, SystemTime};

/// No program takes longer than this to stop on request.
const SLOWEST_EXIT: Duration = Duration::from_secs(600);

/// One attempt, or the ranks of a gang on this node.
#[derive(Default, Debug)]
struct RestartFileWatch {
    keys: Vec<AttemptKey>,
    is_leader: bool,
    /// The ranks on all nodes.
    ranks: u32,
    has_other_nodes: bool,
    grace: Duration,
    /// `None` once the thread has finished.
    watcher: Option<Sender<ToWatcher>>,
    has_restore_failed: bool,
    start: StartPoint,
    /// Put before the notices of an independent subtask.
    subject: String,
    is_script: bool,
    /// The lines for the standard error of a script, or for its file in another job, until the launch opens it.
    early_lines: Option<Vec<String>>,
    /// Whether this is a script's rerun from the beginning.
    begins_again: bool,
    test: TestStage,
    /// Whether a stop signal could cut a save short.
    is_saving: bool,
    /// Whether the thread was told to look at the files before the stop signal.
    has_announced_stop: bool,
    /// Whether a restart would find restart files.
    has_restart_files: bool,
    /// The recipe's rewritten input, which `{input}` in the command names.
    input: Option<OwnedFd>,
    asked_at: Option<Instant>,
    /// When the last request to save was fulfilled.
    answered_at: Option<Instant>,
    /// Whether the program has fulfilled an earlier request.
    has_answered_before: bool,
    /// Whether the program is known to go on after saving, so that its exit is its own.
    outlives_requests: bool,
    /// Whether a later save has shown that, and not only the passing of time.
    has_saved_again: bool,
    /// Whether the warning before a script's time limit has asked for a save.
    is_near_time_limit: bool,
    /// Whether the stop file of the last request still exists, so that an exit is due to it however late it comes.
    has_stop_file: bool,
    /// Whether a task of one of the script's steps was killed. The script then counts as killed too.
    has_killed_step: bool,
    /// Whether dc has ended the shells around a program that had exited on request.
    has_ended_shells: bool,
    /// The attempts whose stop signal waits for the program to save.
    deferred_stops: BTreeSet<AttemptKey>,
    /// The attempts that owe the scheduler an answer to its request to save.
    unanswered: BTreeSet<AttemptKey>,
    /// The attempts whose end the thread knows, and whether the program may have exited because it was asked to save.
    ends: BTreeMap<AttemptKey, bool>,
    /// Whether the user has been told what the attempt's end means.
    has_explained_end: bool,
}

impl RestartFileWatch {
    fn send(&self, message: ToWatcher) {
        // A thread that has finished needs no message.
        if let Some(watcher) = &self.watcher {
            let _ = watcher.send(message);
        }
    }

    fn is_awaiting_save(&self) -> bool {
        self.asked_at.is_some() && self.answered_at.is_none() && self.watcher.is_some()
    }

    fn has_just_saved(&self) -> bool {
        matches!(self.answered_at, Some(at) if at.elapsed() < JUST_SAVED)
    }

    fn on_asked(&mut self) {
        self.has_answered_before |= self.answered_at.is_some();
        self.asked_at = Some(Instant::now());
        self.answered_at = None;
    }

    fn on_answered(&mut self) {
        if self.asked_at.is_some() && self.answered_at.is_none() {
            self.has_saved_again |= self.has_answered_before;
            self.outlives_requests |= self.has_saved_again;
            self.answered_at = Some(Instant::now());
        }
    }

    fn on_stored(&mut self) {
        self.has_restart_files = true;
        // A later save shows that the program has gone on, although its stop file may still exist.
        if let Some(at) = self.answered_at {
            self.has_saved_again |= at.elapsed() >= exit_time_after_save(self.grace);
            self.outlives_requests |= self.has_saved_again;
        }
    }

    /// Whether the program is not known to go on after saving.
    fn may_exit_after_saving(&mut self, options: &RestartFileOptions) -> bool {
        if let Some(at) = self.answered_at
            && !self.has_stop_file
        {
            self.outlives_requests |= at.elapsed() >= exit_time_after_save(self.grace);
        }
        !self.outlives_requests || asks_to_terminate(options) || options.is_saved_by_exit
    }

    /// Whether an exit at this moment may be the program's response to a request to save.
    fn may_exit_on_request(&mut self, options: &RestartFileOptions) -> bool {
        self.has_ended_shells || self.asked_at.is_some() && self.may_exit_after_saving(options)
    }

    /// Whether a success may be a slow stop on request. Only a later save, or the removal of the request's file, shows that
    /// the program has gone on with its work.
    fn may_have_stopped_slowly(&self, options: &RestartFileOptions) -> bool {
        let is_recent = matches!(self.answered_at, Some(at) if at.elapsed() < SLOWEST_EXIT);
        is_recent && !self.has_saved_again && !options.removes_request_file
    }

    /// Whether a success may be a stop on request without a save that dc can see.
    fn may_have_stopped_unsaved(&self, options: &RestartFileOptions) -> bool {
        let is_recent = matches!(self.asked_at, Some(at) if at.elapsed() < exit_time_after_save(self.grace));
        is_recent && self.answered_at.is_none() && !self.has_answered_before && !options.removes_request_file
    }

    /// Tells the user something, also in a script's standard error.
    fn notify(&mut self, text: String, table: &AttemptTable, control: &mut ControlSocket) {
        let notice = format!("{}{text}", self.subject);
        self.begins_again |= self.is_script && text.contains(BEGINS_AGAIN_NOTICE);
        match &mut self.early_lines {
            Some(lines) if self.is_script || super::is_urgent_notice(&text) => lines.push(text),
            Some(_) => {}
            None => table.write_to_script_stderr(self.keys[0], &text),
        }
        control.send_notice(notice);
    }

    /// The shell command with which a rank restarts; `None`: its own command line.
    fn restart_command(&self, options: &RestartFileOptions, rank: Rank) -> Option<String> {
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

/// What the event loop has to do after an event of a watcher.
#[derive(Debug)]
pub enum WatchAction {
    /// Launch this attempt, or its gang: the files are restored.
    Launch(AttemptKey),
    /// Exchange these bytes with the gang's other nodes.
    Exchange(Vec<u8>),
    AskToSave(AttemptKey),
    EndWaitForSave(AttemptKey),
    Kill(Vec<AttemptKey>),
    /// The watcher of these attempts has ended, so that nothing waits for it.
    Finish(Vec<AttemptKey>),
}

#[derive(Default, Debug)]
pub struct RestartFileWatches {
    /// By the first of their attempts.
    watches: BTreeMap<AttemptKey, RestartFileWatch>,
    first_keys: BTreeMap<AttemptKey, AttemptKey>,
    /// The running commands of `--save-by`.
    save_commands: BTreeMap<Pid, AttemptKey>,
    first_start: Option<SystemTime>,
}

impl RestartFileWatches {
    fn add(&mut self, watch: RestartFileWatch) {
        self.first_keys.extend(watch.keys.iter().map(|key| (*key, watch.keys[0])));
        self.watches.insert(watch.keys[0], watch);
    }

    fn get(&self, key: AttemptKey) -> Option<&RestartFileWatch> {
        self.watches.get(self.first_keys.get(&key)?)
    }

    fn get_mut(&mut self, key: AttemptKey) -> Option<&mut RestartFileWatch> {
        self.watches.get_mut(self.first_keys.get(&key)?)
    }

    /// Handles an event of the watcher whose first attempt is `first_key`. `is_first_run` says whether that is the first
    /// run of a script.
    pub fn on_event(
        &mut self,
        first_key: AttemptKey,
        event: WatcherEvent,
        is_first_run: bool,
        job: &mut StarterJob,
        table: &mut AttemptTable,
        control: &mut ControlSocket,
    ) -> Option<WatchAction> {
        let watch = self.watches.get_mut(&first_key)?;
        let key = watch.keys[0];
        match event {
            WatcherEvent::Ready(start) => {
                watch.on_files_restored(start, job.is_script() && !is_first_run, job, table, control);
                return Some(WatchAction::Launch(key));
            }
            WatcherEvent::Notice(text) => watch.notify(text, table, control),
            WatcherEvent::Exchange(bytes) => return Some(WatchAction::Exchange(bytes)),
            WatcherEvent::SaveIsDue => return Some(WatchAction::AskToSave(key)),
            WatcherEvent::ProgramExited(shells) => {
                watch.has_ended_shells = true;
                shells.terminate();
            }
            WatcherEvent::Saving(is_saving) => {
                let was_saving = std::mem::replace(&mut watch.is_saving, is_saving);
                if was_saving && !is_saving && !watch.is_awaiting_save() {
                    return Some(WatchAction::EndWaitForSave(key));
                }
            }
            WatcherEvent::StopFile(exists) => watch.has_stop_file = exists,
            WatcherEvent::Stored { step } => {
                watch.on_stored();
                report_stored_files(&watch.keys, step, job, table);
            }
            WatcherEvent::Answered => {
                watch.on_answered();
                return Some(WatchAction::EndWaitForSave(key));
            }
            WatcherEvent::Test(TestOrder::Prepare) => {
                watch.test = TestStage::Killing;
                if watch.is_leader {
                    let text = format!(
                        "{TEST_NOTICE}the first generation is stored; the program is killed and restarted"
                    );
                    watch.notify(text, table, control);
                }
            }
            WatcherEvent::Test(TestOrder::Kill) => return Some(WatchAction::Kill(watch.keys.clone())),
            WatcherEvent::Test(TestOrder::Done | TestOrder::None) => watch.test = TestStage::Off,
            WatcherEvent::Finished { has_restart_files } => {
                watch.watcher = None;
                watch.is_saving = false;
                watch.has_restart_files |= has_restart_files;
                return Some(WatchAction::Finish(watch.keys.clone()));
            }
        }
        None
    }

    /// Whether an attempt has restart files, even if it may not go on from them.
    pub fn has_earlier_files(&self, key: AttemptKey) -> bool {
        self.get(key).is_some_and(|watch| watch.start != StartPoint::Beginning)
    }

    pub fn is_any_running(&self) -> bool {
        self.watches.values().any(|watch| watch.watcher.is_some())
    }

    /// Forgets an attempt whose end is reported. One that never had a process ends the thread too.
    pub fn remove(&mut self, key: AttemptKey) {
        let Some(first) = self.first_keys.remove(&key) else { return };
        let Some(watch) = self.watches.get_mut(&first) else { return };
        watch.keys.retain(|other| *other != key);
        watch.send(ToWatcher::Ended(RankEnd::Killed));
        if watch.keys.is_empty() {
            self.watches.remove(&first);
        }
    }

    /// Hands the answer of an exchange between a gang's nodes to its thread.
    pub fn on_exchanged(&self, bytes: &[u8]) {
        for watch in self.watches.values() {
            watch.send(ToWatcher::Exchanged(bytes.to_vec()));
        }
    }

    /// Returns the lines for an attempt's standard error that had to wait for its launch.
    pub fn take_early_lines(&mut self, key: AttemptKey) -> Vec<String> {
        let Some(watch) = self.get_mut(key) else { return Vec::new() };
        watch.early_lines.take().unwrap_or_default()
    }

    pub fn on_started(&self, key: AttemptKey, pid: Pid) {
        if let Some(watch) = self.get(key) {
            watch.send(ToWatcher::Started(pid));
        }
    }

    pub fn on_step_killed(&mut self, key: AttemptKey) {
        if let Some(watch) = self.get_mut(key) {
            watch.has_killed_step = true;
            watch.send(ToWatcher::InnerFailure);
        }
    }

    /// Records that a script was asked to save by the warning before its time limit.
    pub fn on_script_warned(&mut self, key: AttemptKey) {
        if let Some(watch) = self.get_mut(key) {
            watch.is_near_time_limit = true;
        }
    }

    /// Tells the watcher that the program gets its stop signal, to which it may answer with a save.
    pub fn on_signalled(&self, key: AttemptKey) {
        if let Some(watch) = self.get(key).filter(|watch| !watch.is_awaiting_save()) {
            watch.send(ToWatcher::Signalled);
        }
    }
}

/// Shows a stored generation in the progress slots, as a kernel shows its checkpoints.
fn report_stored_files(keys: &[AttemptKey], step: u64, job: &mut StarterJob, table: &AttemptTable) {
    job.start_pruner();
    let Some(slots) = &job.progress_slots else { return };
    for entry in keys.iter().filter_map(|key| table.get(*key)) {
        slots.report_checkpoint(entry.launch.rank, entry.launch.subtask, entry.launch.attempt, step);
    }
}
