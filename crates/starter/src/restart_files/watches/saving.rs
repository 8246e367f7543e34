//! Asks programs to save, and holds back their stop signal until they have.

use super::RestartFileWatches;
use super::start::{SHELL, shell_args};
use crate::attempt::outcome::exit_outcome;
use crate::attempt::processes::ProcessFinder;
use crate::attempt::stop_plan::{ProcessStopAction, StopPlan};
use crate::control::socket::ControlSocket;
use crate::held_shells::HeldShells;
use crate::job::StarterJob;
use crate::launch::env::SAVE_SIGNAL_VAR;
use crate::restart_files::rules::requests::asks_to_terminate;
use crate::restart_files::watcher::attempt_link::ToWatcher;
use crate::table::state_machine::AttemptState;
use crate::table::{AttemptKey, AttemptTable};
use dc_host::launch::{ProcessLaunchError, ProcessLauncher};
use dc_host::process::syscalls::{ProcessTermination, WaitTarget, reap, signal_process};
use dc_host::process::tree;
use dc_model::LaunchStage;
use dc_model::job::SaveMethod;
use dc_model::node::tmpdir::env_value;
use dc_model::wire::{AttemptLaunch, FromStarter};
use nix::errno::Errno;
use nix::libc::{SIGUSR1, SIGUSR2};
use nix::unistd::Pid;
use std::fs::File;
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

/// Sends a signal to those processes of an attempt that would not die of it. Returns whether there are any. With `held`,
/// the shells around them are suspended first.
fn signal_catchers(
    finder: &mut ProcessFinder<'_>,
    table: &AttemptTable,
    key: AttemptKey,
    signal: u8,
    held: Option<&mut Vec<HeldShells>>,
) -> bool {
    let Some(process) = table.process(key) else { return false };
    let tree = tree::snapshot_process_tree(&finder.processes(table, key), signal);
    let actions = StopPlan::new(&tree, process.pid).process_actions;
    let is_catcher = |at: &usize| tree[*at].survives_signal && actions[*at] == ProcessStopAction::Signal;
    let catchers: Vec<_> = (0..tree.len()).filter(is_catcher).collect();
    if let Some(held) = held {
        held.extend(HeldShells::suspend(&tree, &catchers));
    }
    let mut is_signalled = false;
    for at in catchers {
        is_signalled |= signal_process(tree[at].pid, signal).is_ok();
    }
    is_signalled
}

/// If a signal is the request to save of the script around this step, sends it to the processes that catch it, and
/// returns true. The others, such as the workers of a data loader, would die of it.
pub fn pass_on_request_of_script(
    signal: u8,
    finder: &mut ProcessFinder<'_>,
    job: &StarterJob,
    table: &AttemptTable,
) -> bool {
    let is_request = env_value(&job.hello.env, SAVE_SIGNAL_VAR) == Some(signal.to_string().as_bytes());
    if !is_request || job.is_script() || ![SIGUSR1, SIGUSR2].contains(&signal.into()) {
        return false;
    }
    for key in table.keys() {
        if table.state(key) == AttemptState::Running {
            signal_catchers(finder, table, key, signal, None);
        }
    }
    true
}

impl RestartFileWatches {
    /// Asks the program of an attempt to save, unless it is doing so. Returns whether an answer can be expected.
    pub fn ask_to_save(
        &mut self,
        key: AttemptKey,
        finder: &mut ProcessFinder<'_>,
        job: &StarterJob,
        table: &AttemptTable,
        launcher: &mut ProcessLauncher,
        control: &mut ControlSocket,
    ) -> bool {
        let Some(options) = job.restart_file_options() else { return false };
        let Some(method) = &options.save_by else { return false };
        let Some(watch) = self.get_mut(key).filter(|watch| watch.watcher.is_some()) else { return false };
        let is_recent = matches!(watch.asked_at, Some(at) if at.elapsed() < job.grace);
        if watch.is_awaiting_save() && (is_recent || watch.is_saving) {
            return true;
        }
        // Only the watcher of rank 0 sees the files, and can tell when the shells may go on.
        let holds_shells = watch.may_exit_after_saving(options) && !watch.has_other_nodes;
        let mut held = Vec::new();
        // The program of another node may be the one that is reached.
        let mut is_asked = !watch.is_leader;
        // The program may have saved before the watcher hears of the request.
        let asked_at = Instant::now();
        match method {
            SaveMethod::Signal(signal) => {
                for key in &watch.keys {
                    let held = if holds_shells { Some(&mut held) } else { None };
                    is_asked |= signal_catchers(finder, table, *key, *signal, held);
                }
            }
            SaveMethod::Command(line) if watch.is_leader => {
                let first_key = watch.keys[0];
                match self.run_save_command(first_key, line, job, table, launcher) {
                    Ok(()) => is_asked = true,
                    Err(error) => {
                        let why = Errno::from_raw(error.errno).desc();
                        control.send_notice(format!("cannot run the command of --save-by: {why}"));
                    }
                }
            }
            SaveMethod::Command(_) => {}
        }
        if is_asked && let Some(watch) = self.get_mut(key) {
            watch.on_asked();
            watch.send(ToWatcher::Asked(asked_at, held));
        }
        is_asked
    }

    fn run_save_command(
        &mut self,
        key: AttemptKey,
        line: &str,
        job: &StarterJob,
        table: &AttemptTable,
        launcher: &mut ProcessLauncher,
    ) -> Result<(), ProcessLaunchError> {
        let of_rank = self.rank_command(job, table, key, key)?;
        let argv = shell_args(line)?;
        let nowhere = File::options().write(true).open("/dev/null");
        let nowhere = nowhere
            .map_err(|_| ProcessLaunchError { stage: LaunchStage::Pipes, errno: Errno::last_raw() })?;
        let (program, argv) = match &job.container {
            Some(container) => container.wrap(SHELL, &argv),
            None => (SHELL.to_owned(), argv),
        };
        let mut plan = job.unbound_plan(&program, &argv, nowhere.as_fd());
        plan.env[1] = &of_rank.variables;
        self.save_commands.insert(launcher.launch(&plan)?.pid, key);
        Ok(())
    }

    pub fn is_save_command(&self, pid: Pid) -> bool {
        self.save_commands.contains_key(&pid)
    }

    /// Reaps a command of `--save-by`. If it has failed, returns the attempt whose save is not to be waited for.
    pub fn on_save_command_exited(
        &mut self,
        pid: Pid,
        end: ProcessTermination,
        launcher: &mut ProcessLauncher,
        control: &mut ControlSocket,
    ) -> Option<AttemptKey> {
        let key = self.save_commands.remove(&pid)?;
        let _ = reap(WaitTarget::Pid(pid));
        launcher.release_context(pid);
        if end == ProcessTermination::Exited(0) {
            return None;
        }
        control.send_notice(format!("the command of --save-by has failed: {}", exit_outcome(end)));
        self.get_mut(key)?.asked_at = None;
        Some(key)
    }

    /// Records that the scheduler waits this long for the save that an attempt was asked for.
    pub fn owe_answer(&mut self, key: AttemptKey, within: Duration) {
        if let Some(watch) = self.get_mut(key) {
            watch.unanswered.insert(key);
            watch.send(ToWatcher::StopAwaitsSave(within));
        }
    }

    /// Whether a program that is being stopped should be asked to save first.
    pub fn wants_save_before_stop(&self, key: AttemptKey) -> bool {
        match self.get(key) {
            Some(watch) => {
                !watch.deferred_stops.contains(&key) && !watch.has_just_saved() && !watch.has_killed_step
            }
            None => false,
        }
    }

    /// Returns whether an attempt's stop signal has to wait: for the save that its program `is_asked` for, or for one
    /// that it is writing.
    pub fn defer_stop(&mut self, key: AttemptKey, is_asked: bool, table: &AttemptTable) -> bool {
        let Some(watch) = self.get_mut(key) else { return false };
        if is_asked && watch.unanswered.is_empty() {
            let granted = match table.get(key).and_then(|entry| entry.grace_end) {
                Some(end) => end - Instant::now(),
                None => Duration::ZERO,
            };
            watch.send(ToWatcher::StopAwaitsSave(watch.grace.max(granted)));
        }
        // A save that has begun since the last listing would be cut short, and taken for the answer to the signal.
        let may_be_unseen =
            !is_asked && !watch.is_saving && !watch.has_other_nodes && watch.watcher.is_some();
        if may_be_unseen && !std::mem::replace(&mut watch.has_announced_stop, true) {
            watch.is_saving = true;
            watch.send(ToWatcher::StopIsDue);
        }
        // Suspended ranks finish no save.
        let is_deferred = is_asked || watch.is_saving && !table.is_frozen();
        is_deferred && watch.deferred_stops.insert(key)
    }

    /// Answers the scheduler's requests to save. Returns the attempts whose stop signal is due.
    pub fn end_wait_for_save(
        &mut self,
        key: AttemptKey,
        job: &StarterJob,
        table: &AttemptTable,
        control: &mut ControlSocket,
    ) -> Vec<AttemptKey> {
        let Some(watch) = self.get_mut(key) else { return Vec::new() };
        let has_checkpoint = watch.answered_at.is_some();
        for entry in std::mem::take(&mut watch.unanswered).into_iter().filter_map(|key| table.get(key)) {
            let AttemptLaunch { subtask, attempt, .. } = *entry.launch;
            control.send(&FromStarter::Saved { subtask, attempt, has_checkpoint });
        }
        // A program that was told to terminate is left to finish its output, until half of the grace period is over.
        if has_checkpoint
            && let Some(options) = job.restart_file_options()
            && asks_to_terminate(options)
        {
            return Vec::new();
        }
        let stops = std::mem::take(&mut watch.deferred_stops);
        stops.into_iter().filter(|key| table.state(*key).is_stopped_by_dc()).collect()
    }

    /// Whether an attempt's stop signal waits for a save that is not finished.
    pub fn is_stop_awaiting_save(&self, key: AttemptKey) -> bool {
        match self.get(key) {
            Some(watch) => {
                watch.deferred_stops.contains(&key) && (watch.is_awaiting_save() || watch.is_saving)
            }
            None => false,
        }
    }

    /// Stops holding back an attempt's stop signal; returns whether it was held back.
    pub fn take_deferred_stop(&mut self, key: AttemptKey) -> bool {
        match self.get_mut(key) {
            Some(watch) => watch.deferred_stops.remove(&key),
            None => false,
        }
    }
}
