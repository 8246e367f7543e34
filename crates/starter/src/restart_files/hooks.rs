//! Connects the watchers of restart files to attempts: their launch waits for the restore, their stop signal for the
//! program to save, and their end report for the last generation to be stored.

use super::RESTART_FILES_FENCE_GROUP;
use super::attempt_link::{AttemptLink, RankEnd, TestOrder, ToWatcher, WatcherEvent};
use super::glob::{ANY_RANK, FileGlob};
use super::held_shells::HeldShells;
use super::progress::ProgramExit;
use super::restart_test::{TEST_NOTICE, TestStage};
use super::restore::{BEGINS_AGAIN_NOTICE, StartPoint};
use super::watcher::{WatcherSetup, run_watcher};
use super::watches::{RestartFileWatch, asks_to_terminate};
use crate::Starter;
use crate::attempt::state_machine::{AttemptEvent, AttemptState};
use crate::attempt::stop_plan::{ProcessStopAction, StopPlan};
use crate::attempt::table::{AttemptEndReport, AttemptEntry, AttemptKey};
use crate::gang::{ExchangeWaiter, memfd_with_content};
use crate::job::nul_byte_error;
use crate::launch::env::RestartCheckpoint;
use dc_host::launch::{ProcessLaunchError, ProcessLaunchPlan};
use dc_host::process::syscalls::{ProcessTermination, WaitTarget, reap, signal_process};
use dc_host::process::tree;
use dc_model::job::{CHECKPOINT_PLACEHOLDER, RestartFileOptions, SaveMethod};
use dc_model::node::tmpdir::{TMPDIR_VARIABLES, env_value};
use dc_model::wire::{AttemptLaunch, FileFootprint, FromStarter};
use dc_model::{Attempt, CpuSet, LaunchStage, Outcome, Rank, Restart, args};
use nix::errno::Errno;
use nix::libc::{SIGINT, SIGKILL, SIGTERM};
use nix::unistd::Pid;
use std::ffi::{CStr, CString, OsStr};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const SHELL: &CStr = c"/bin/sh";

fn shell_args(command: &str) -> Result<Vec<CString>, ProcessLaunchError> {
    Ok(vec![c"sh".into(), c"-c".into(), CString::new(command).map_err(nul_byte_error)?, c"sh".into()])
}

/// What a watcher is told of a rank's end, and whether the program may have exited because it was asked to save.
fn classify_end(
    watch: &mut RestartFileWatch,
    options: &RestartFileOptions,
    entry: &AttemptEntry,
    key: AttemptKey,
    report: AttemptEndReport,
) -> (RankEnd, bool) {
    let signal = report.outcome.signal();
    let is_stopped = report.stopped || entry.is_over_time_limit;
    // The signal has gone only to processes that catch it, and 128 plus its number is their usual status.
    let is_exit_by_request = matches!(report.outcome, Outcome::Exited(_))
        && signal.map(SaveMethod::Signal) == options.save_by
        && (!report.stopped || watch.deferred_stops.contains(&key));
    let is_killed = entry.was_killed || report.outcome == Outcome::OutOfMemory;
    let is_by_signal = signal.is_some() && !watch.has_ended_shells && !is_exit_by_request;
    let is_on_request = watch.may_exit_on_request(options) && !is_killed && !is_by_signal;
    let is_by_stop_signal =
        is_stopped && !options.is_saved_by_exit && matches!(signal.map(i32::from), Some(SIGTERM | SIGINT));
    let is_clean = report.outcome.is_success() || signal.is_some() || entry.is_over_time_limit;
    let end = if is_killed || is_by_signal && !is_by_stop_signal {
        let is_from_outside =
            !is_stopped && matches!(signal.map(i32::from), Some(SIGKILL | SIGTERM | SIGINT));
        if is_from_outside || report.outcome == Outcome::OutOfMemory {
            RankEnd::Killed
        } else {
            RankEnd::Failed
        }
    } else if is_on_request || is_stopped {
        RankEnd::Exited(if is_clean { ProgramExit::Clean } else { ProgramExit::WithError })
    } else if report.outcome.is_success() {
        RankEnd::Finished
    } else if watch.ranks == 1 {
        RankEnd::Exited(ProgramExit::WithError)
    } else {
        // The other ranks are stopped only once this end is reported, so it cannot wait for theirs.
        RankEnd::Failed
    };
    (end, is_on_request)
}

impl Starter {
    pub(crate) fn restart_file_options(&self) -> Option<&RestartFileOptions> {
        self.hello.as_ref()?.options.restart_files.as_deref()
    }

    fn watcher_setup(&self, keys: &[AttemptKey]) -> Option<WatcherSetup> {
        let (options, hello, job) = (self.restart_file_options()?, self.hello.as_ref()?, self.job.as_ref()?);
        let first = self.table.get(*keys.first()?)?;
        let (launch, gang) = (&first.launch, self.gang.as_ref().map(|gang| gang.rank_and_node_counts()));
        let (ranks, nodes) = gang.unwrap_or((1, 1));
        // The rank of an independent subtask may change between its attempts.
        let named = match gang {
            Some(_) => AttemptLaunch {
                rank: ANY_RANK,
                subtask: dc_model::SubtaskId(ANY_RANK.0),
                ..(**launch).clone()
            },
            None => AttemptLaunch { rank: Rank(launch.subtask.0), ..(**launch).clone() },
        };
        let expand = |pattern: &String| {
            let name =
                FileGlob::placeholders(pattern).ok().and_then(|it| job.files.expand_name(&it, &named).ok());
            name.map_or(pattern.clone(), |name| String::from_utf8_lossy(&name).into_owned())
        };
        let is_leader = gang.is_none() || launch.rank == Rank(0);
        let interval = hello
            .env
            .iter()
            .find_map(|it| str::from_utf8(it.strip_prefix(b"DC_CHECKPOINT_INTERVAL=")?).ok()?.parse().ok());
        let interval = interval.or(options.interval_s.map(f64::from)).filter(|_| options.save_by.is_some());
        Some(WatcherSetup {
            options: RestartFileOptions {
                patterns: options.patterns.iter().map(expand).collect(),
                done_pattern: options.done_pattern.as_ref().map(expand),
                ..options.clone()
            },
            is_leader,
            cwd: OsStr::from_bytes(&hello.cwd).into(),
            tmpdir: env_value(&hello.env, TMPDIR_VARIABLES[0])
                .map(|path| String::from_utf8_lossy(path).into_owned()),
            spool: job.spool.clone(),
            job: job.uuid,
            attempt: launch.attempt,
            subtasks: keys.iter().filter_map(|key| Some(self.table.get(*key)?.launch.subtask)).collect(),
            ranks,
            has_other_nodes: nodes > 1,
            has_unseen_writers: self.is_script()
                && args::variable_value(&launch.args, "SLURM_JOB_NUM_NODES").is_some_and(|it| it != "1"),
            origin: first.restart_checkpoint.as_ref().map(|it| (it.from, it.path.clone())),
            resume_before: launch.resume_before,
            save_interval: interval.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()),
            grace: job.grace,
        })
    }

    /// Starts the watcher of attempts whose checkpoint is picked. Returns whether their launch has to wait for it.
    pub(crate) fn watch_restart_files(&mut self, keys: &[AttemptKey]) -> bool {
        let Some(setup) = self.watcher_setup(keys) else { return false };
        let (watcher, inbox) = std::sync::mpsc::channel();
        let events = self.lookups.helper_events.clone();
        let link = AttemptLink::new(keys[0], inbox, events, setup.has_other_nodes, setup.grace);
        let mut watch = RestartFileWatch {
            keys: keys.to_vec(),
            is_leader: setup.is_leader,
            ranks: setup.ranks,
            grace: setup.grace,
            test: TestStage::at_start(&setup),
            ..Default::default()
        };
        if self.is_script() {
            watch.early_script_lines = Some(Vec::new());
        } else if setup.ranks == 1 {
            watch.subject = format!("subtask {}: ", setup.subtasks[0]);
        }
        let thread = std::thread::Builder::new().name("restart files".to_owned());
        match thread.spawn(move || run_watcher(&setup, link)) {
            Ok(_) => watch.watcher = Some(watcher),
            Err(error) => {
                self.control.send_notice(format!("cannot start a thread for restart files: {error}"));
                watch.has_restore_failed = true;
            }
        }
        let is_started = watch.watcher.is_some();
        self.file_watches.add(watch);
        is_started
    }

    pub(crate) fn on_watcher_event(&mut self, first_key: AttemptKey, event: WatcherEvent) {
        let Some(watch) = self.file_watches.by_first_key(first_key) else { return };
        let keys = watch.keys.clone();
        match event {
            WatcherEvent::Ready(start) => self.on_files_restored(&keys, start),
            WatcherEvent::Notice(text) => {
                let notice = format!("{}{text}", watch.subject);
                watch.begins_again |=
                    watch.early_script_lines.is_some() && text.contains(BEGINS_AGAIN_NOTICE);
                match &mut watch.early_script_lines {
                    Some(lines) => lines.push(text),
                    None => self.write_to_script_stderr(keys[0], &text),
                }
                self.control.send_notice(notice);
            }
            WatcherEvent::Exchange(bytes) => {
                let nodes = self.gang.as_ref().map_or(1, |gang| gang.rank_and_node_counts().1);
                self.start_exchange(ExchangeWaiter::RestartFiles, RESTART_FILES_FENCE_GROUP, nodes, bytes);
            }
            WatcherEvent::SaveIsDue => _ = self.ask_to_save(keys[0]),
            WatcherEvent::ProgramExited(shells) => {
                watch.has_ended_shells = true;
                shells.terminate();
            }
            WatcherEvent::Saving(is_saving) => {
                let was_saving = std::mem::replace(&mut watch.is_saving, is_saving);
                if was_saving && !is_saving && !watch.is_awaiting_save() {
                    self.end_wait_for_save(keys[0]);
                }
            }
            WatcherEvent::Stored { step } => {
                watch.has_restart_files = true;
                self.report_stored_files(&keys, step);
            }
            WatcherEvent::Answered => {
                watch.on_answered();
                self.end_wait_for_save(keys[0]);
            }
            WatcherEvent::Test(TestOrder::Prepare) => {
                watch.test = TestStage::Killing;
                if watch.is_leader {
                    let text = format!(
                        "{TEST_NOTICE}the first generation is stored; the program is killed and restarted"
                    );
                    self.on_watcher_event(first_key, WatcherEvent::Notice(text));
                }
            }
            WatcherEvent::Test(TestOrder::Kill) => {
                keys.into_iter().for_each(|key| self.on_attempt_event(key, AttemptEvent::Kill));
            }
            WatcherEvent::Test(TestOrder::Done | TestOrder::None) => watch.test = TestStage::Off,
            WatcherEvent::Finished { has_restart_files } => {
                watch.watcher = None;
                watch.is_saving = false;
                watch.has_restart_files |= has_restart_files;
                self.end_wait_for_save(keys[0]);
                for key in keys {
                    if self.table.get(key).is_some_and(|entry| entry.state == AttemptState::Looking)
                        && let Some(event) = self.collect_outcome(key)
                    {
                        self.on_attempt_event(key, event);
                    }
                }
                self.finish_gang_if_done();
            }
        }
    }

    fn on_files_restored(&mut self, keys: &[AttemptKey], start: Result<StartPoint, String>) {
        let mut input = None;
        if let Ok(StartPoint::Files(names)) = &start
            && let Some(name) = names.first()
            && let Some(text) = self.restart_file_options().and_then(|options| options.restart_input.as_ref())
        {
            input = Some(memfd_with_content(text.replace(CHECKPOINT_PLACEHOLDER, name).as_bytes()));
        }
        let is_rerun_of_script = self.is_script() && !self.is_first_run(keys[0]);
        let Some(watch) = self.file_watches.get_mut(keys[0]) else { return };
        match (start, input.transpose().map_err(|why| why.to_string())) {
            (Ok(start), Ok(input)) => {
                watch.begins_again |= is_rerun_of_script && start == StartPoint::Beginning;
                watch.start = start;
                watch.input = input;
            }
            (Err(why), _) | (_, Err(why)) => {
                watch.has_restore_failed = true;
                self.control.send_notice(format!("restart files cannot be put back: {why}"));
            }
        }
        for key in keys {
            let Some(entry) = self.table.get_mut(*key) else { continue };
            if !matches!(watch.start, StartPoint::Files(_)) {
                entry.restart_checkpoint = None;
            } else if entry.restart_checkpoint.is_none() {
                // The scheduler counts failed restarts by their checkpoint. Files that were never stored count as step 0.
                let from = Restart { attempt: Attempt(1), step: 0 };
                entry.restart_checkpoint =
                    Some(RestartCheckpoint { from, path: PathBuf::new(), older: None });
            }
        }
        if self.is_gang_member(keys[0]) {
            self.launch_gang()
        } else {
            self.on_attempt_event(keys[0], AttemptEvent::Picked)
        }
    }

    /// Shows a stored generation in the progress slots, as a kernel shows its checkpoints.
    fn report_stored_files(&mut self, keys: &[AttemptKey], step: u64) {
        let Some(job) = &mut self.job else { return };
        job.start_pruner(self.lookups.helper_events.clone());
        for launch in keys.iter().filter_map(|key| Some(&self.table.get(*key)?.launch)) {
            job.progress_slots
                .iter()
                .for_each(|it| it.report_checkpoint(launch.rank, launch.subtask, launch.attempt, step));
        }
    }

    /// The program and arguments with which an attempt restarts, given its own; `None` if it needs no others.
    pub(crate) fn restart_command_line(
        &self,
        key: AttemptKey,
        own: impl FnOnce() -> Vec<CString>,
    ) -> Result<Option<(CString, Vec<CString>)>, ProcessLaunchError> {
        let (Some(watch), Some(options), Some(entry)) =
            (self.file_watches.get(key), self.restart_file_options(), self.table.get(key))
        else {
            return Ok(None);
        };
        if watch.has_restore_failed {
            return Err(ProcessLaunchError { stage: LaunchStage::Files, errno: Errno::EIO as i32 });
        }
        let Some(command) = watch.restart_command(options, entry.launch.rank) else { return Ok(None) };
        Ok(Some((SHELL.into(), [shell_args(&command)?, own()].concat())))
    }

    /// Asks the program of an attempt to save, unless it is doing so. Returns whether an answer can be expected.
    pub(crate) fn ask_to_save(&mut self, key: AttemptKey) -> bool {
        let method = self.restart_file_options().and_then(|it| it.save_by.clone());
        let (Some(method), Some(watch)) =
            (method, self.file_watches.get(key).filter(|it| it.watcher.is_some()))
        else {
            return false;
        };
        let grace = self.job.as_ref().map_or(Duration::ZERO, |job| job.grace);
        let is_recent = watch.asked_at.is_some_and(|at| at.elapsed() < grace);
        if watch.is_awaiting_save() && (is_recent || watch.is_saving) {
            return true;
        }
        let (keys, is_leader, mut held) = (watch.keys.clone(), watch.is_leader, Vec::new());
        let may_exit = self.may_exit_after_saving(key);
        // Only the watcher of rank 0 sees the files, and can tell when the shells may go on.
        let holds_shells = may_exit && self.gang.as_ref().is_none_or(|it| it.rank_and_node_counts().1 == 1);
        let is_asked = match method {
            // Another node's ranks may be the ones that catch it.
            SaveMethod::Signal(signal) => {
                let signal_one =
                    |key: &&_| self.signal_catchers(**key, signal, holds_shells.then_some(&mut held));
                keys.iter().filter(signal_one).count() > 0 || !is_leader
            }
            SaveMethod::Command(command) => !is_leader || self.run_save_command(keys[0], &command),
        };
        if let Some(watch) = self.file_watches.get_mut(key).filter(|_| is_asked) {
            watch.on_asked();
            watch.send(ToWatcher::Asked(held));
        }
        is_asked
    }

    fn may_exit_after_saving(&mut self, key: AttemptKey) -> bool {
        let options = self.hello.as_ref().and_then(|hello| hello.options.restart_files.as_deref());
        self.file_watches
            .get_mut(key)
            .zip(options)
            .is_some_and(|(it, options)| it.may_exit_after_saving(options))
    }

    /// Sends a signal to those processes of an attempt that would not die of it. Returns whether there are any.
    /// With `held`, the shells around them are suspended first.
    fn signal_catchers(&mut self, key: AttemptKey, signal: u8, held: Option<&mut Vec<HeldShells>>) -> bool {
        let Some(process) = self.table.get(key).and_then(|entry| entry.process) else { return false };
        let tree = tree::snapshot_process_tree(&self.attempt_processes(key), signal);
        let actions = StopPlan::new(&tree, process.pid).process_actions;
        let is_catcher = |at: &usize| tree[*at].survives_signal && actions[*at] == ProcessStopAction::Signal;
        let catchers: Vec<_> = (0..tree.len()).filter(is_catcher).collect();
        held.into_iter().for_each(|held| held.extend(HeldShells::suspend(&tree, &catchers)));
        catchers.iter().filter(|at| signal_process(tree[**at].pid, signal).is_ok()).count() > 0
    }

    fn run_save_command(&mut self, key: AttemptKey, command: &str) -> bool {
        let launched = self.launch_args_and_env(key, key).and_then(|own| {
            let failed = |errno: Errno| ProcessLaunchError { stage: LaunchStage::Pipes, errno: errno as i32 };
            let (job, argv) = (self.job.as_ref().ok_or(failed(Errno::ECHILD))?, shell_args(command)?);
            let nowhere =
                std::fs::File::options().write(true).open("/dev/null").map_err(|_| failed(Errno::last()))?;
            let (program, argv) = match &self.container {
                Some(container) => container.wrap(SHELL, &argv),
                None => (SHELL.to_owned(), argv.to_vec()),
            };
            self.launcher.launch(&ProcessLaunchPlan {
                program: &program,
                argv: [&argv, &[]],
                env: [job.env.shared_vars(), &own.variables],
                pid_variable: None,
                cwd: job.cwd.as_deref(),
                cgroup_join_files: &[],
                cpus: &CpuSet::new(),
                numa: None,
                stdin: None,
                stdout: nowhere.as_fd(),
                stderr: nowhere.as_fd(),
                signal_mask: &self.rank_mask,
                files_max: job.rank_nofile_limits,
                pmi: None,
            })
        });
        match &launched {
            Ok(process) => _ = self.file_watches.save_commands.insert(process.pid, key),
            Err(error) => self.control.send_notice(format!(
                "cannot run the command of --save-by: {}",
                Errno::from_raw(error.errno).desc()
            )),
        }
        launched.is_ok()
    }

    /// Reaps a command of `--save-by`; returns whether the process was one.
    pub(crate) fn on_save_command_exited(&mut self, pid: Pid, end: ProcessTermination) -> bool {
        let Some(key) = self.file_watches.save_commands.remove(&pid) else { return false };
        let _ = reap(WaitTarget::Pid(pid));
        self.launcher.release_context(pid);
        let outcome = match end {
            ProcessTermination::Exited(0) => return true,
            ProcessTermination::Exited(status) => Outcome::Exited(status),
            ProcessTermination::Signalled(signal) => Outcome::Signalled(signal),
        };
        self.control.send_notice(format!("the command of --save-by has failed: {outcome}"));
        self.file_watches.get_mut(key).into_iter().for_each(|watch| watch.asked_at = None);
        self.end_wait_for_save(key);
        true
    }

    /// Handles the scheduler's request to save. Returns whether the answer follows later.
    pub(crate) fn request_restart_files(&mut self, key: AttemptKey, within: Duration) -> bool {
        let is_asked = self.ask_to_save(key);
        if let Some(watch) = self.file_watches.get_mut(key).filter(|_| is_asked) {
            watch.unanswered.insert(key);
            watch.send(ToWatcher::StopAwaitsSave(within));
        }
        is_asked
    }

    /// Asks a program that is being stopped to save first. Returns whether its stop signal has to wait, for that save or
    /// for one that the program is writing.
    pub(crate) fn defer_stop_for_save(&mut self, key: AttemptKey) -> bool {
        let Some(watch) = self.file_watches.get(key).filter(|watch| !watch.deferred_stops.contains(&key))
        else {
            return false;
        };
        let has_just_saved = watch.has_just_saved();
        let is_asked = !has_just_saved && self.ask_to_save(key);
        let granted = self.table.get(key).and_then(|entry| entry.grace_end).map(|end| end - Instant::now());
        let Some(watch) = self.file_watches.get_mut(key) else { return false };
        if is_asked && watch.unanswered.is_empty() {
            watch.send(ToWatcher::StopAwaitsSave(watch.grace.max(granted.unwrap_or_default())));
        }
        // Suspended ranks finish no save.
        let is_deferred = is_asked || watch.is_saving && !has_just_saved && !self.is_frozen;
        is_deferred && watch.deferred_stops.insert(key)
    }

    fn end_wait_for_save(&mut self, key: AttemptKey) {
        let Some(watch) = self.file_watches.get_mut(key) else { return };
        let (has_checkpoint, stops) =
            (watch.answered_at.is_some(), std::mem::take(&mut watch.deferred_stops));
        for entry in std::mem::take(&mut watch.unanswered).into_iter().filter_map(|key| self.table.get(key)) {
            let AttemptLaunch { subtask, attempt, .. } = *entry.launch;
            self.control.send(&FromStarter::Saved { subtask, attempt, has_checkpoint });
        }
        // A program that was told to terminate is left to finish its output, until half of the grace period is over.
        let is_ending = has_checkpoint && self.restart_file_options().is_some_and(asks_to_terminate);
        for key in stops {
            match self.file_watches.get_mut(key).filter(|_| is_ending) {
                Some(watch) => _ = watch.deferred_stops.insert(key),
                None if self.table.get(key).is_some_and(|it| it.state.is_stopped_by_dc()) => {
                    self.send_stop_signal(key)
                }
                None => {}
            }
        }
    }

    /// At half of the grace period: whether the stop signal still waits for the program to save. If the program has
    /// saved and runs on, sends the signal.
    pub(crate) fn is_stop_still_deferred(&mut self, key: AttemptKey) -> bool {
        let Some(watch) = self.file_watches.get_mut(key).filter(|it| it.deferred_stops.contains(&key)) else {
            return false;
        };
        let is_saving = watch.is_awaiting_save() || watch.is_saving;
        if !is_saving {
            watch.deferred_stops.remove(&key);
            self.send_stop_signal(key);
        }
        is_saving
    }

    /// Tells the watcher of an attempt's end. Returns whether the report has to wait for it; if not, completes the report.
    pub(crate) fn awaits_restart_files(&mut self, key: AttemptKey) -> bool {
        let options = self.hello.as_ref().and_then(|hello| hello.options.restart_files.as_deref());
        let (Some(options), Some(watch), Some(entry)) =
            (options, self.file_watches.get_mut(key), self.table.get_mut(key))
        else {
            return false;
        };
        let Some(mut report) = entry.report else { return false };
        if !watch.ends.contains_key(&key) {
            let (end, is_on_request) = classify_end(watch, options, entry, key, report);
            watch.ends.insert(key, is_on_request);
            if entry.process.is_some() {
                watch.send(ToWatcher::Ended(end));
            }
        }
        if watch.watcher.is_some() {
            return true;
        }
        // An exit on request leaves work undone, whatever its status.
        let has_stopped = watch.ends[&key] && (watch.answered_at.is_some() || asks_to_terminate(options));
        let is_restarted = has_stopped && !entry.is_over_time_limit && !report.stopped;
        let is_tested = watch.test == TestStage::Killing && !report.outcome.is_success();
        report.stopped |= is_restarted || is_tested;
        if report.stopped && report.outcome.is_success() || is_tested {
            // Only the checkpoints of an unfinished attempt are looked up, and only SIGKILL would count as a failure.
            report.outcome = Outcome::Signalled(SIGTERM as u8);
        }
        entry.report = Some(report);
        if watch.has_restart_files {
            entry.footprint = Some(FileFootprint::UsesCheckpoints);
        }
        if !watch.is_leader || std::mem::replace(&mut watch.has_explained_end, true) {
            return false;
        }
        if is_restarted {
            self.control
                .send_notice("the program has saved and exited on request: it is restarted".to_owned());
        } else if !watch.has_restart_files && (report.stopped || report.outcome.signal().is_some()) {
            let patterns = options.patterns.join(" and ").escape_debug().to_string();
            self.control.send_notice(format!("no restart file of {patterns} has appeared"));
        }
        false
    }
}
