//! Starts the watcher of attempts, and has them launched from the files that it restores.

use super::{RestartFileWatch, RestartFileWatches};
use crate::attempt::command::RankCommand;
use crate::checkpoint::RestartCheckpoint;
use crate::control::socket::ControlSocket;
use crate::gang::{LocalGang, memfd_with_content};
use crate::helper_events::StartPoint;
use crate::job::{StarterJob, nul_byte_error};
use crate::restart_files::files::glob::{ANY_RANK, FileGlob};
use crate::restart_files::files::stop_files::created_files;
use crate::restart_files::watcher::attempt_link::AttemptLink;
use crate::restart_files::watcher::restart_test::TestStage;
use crate::restart_files::watcher::{WatcherSetup, run_watcher};
use crate::table::{AttemptKey, AttemptTable};
use dc_host::launch::ProcessLaunchError;
use dc_model::job::{CHECKPOINT_PLACEHOLDER, RestartFileOptions, SaveMethod};
use dc_model::node::tmpdir::{TMPDIR_VARIABLES, env_value};
use dc_model::wire::{AttemptLaunch, OutputSink, StarterHello};
use dc_model::{Attempt, LaunchStage, Rank, Restart, SubtaskId, args};
use nix::errno::Errno;
use std::ffi::{CStr, CString, OsStr};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

pub(super) const SHELL: &CStr = c"/bin/sh";

pub(super) fn shell_args(command: &str) -> Result<Vec<CString>, ProcessLaunchError> {
    Ok(vec![c"sh".into(), c"-c".into(), CString::new(command).map_err(nul_byte_error)?, c"sh".into()])
}

/// Replaces the placeholders in a pattern of restart files, as far as that is possible.
fn expand_pattern(pattern: &str, launch: &AttemptLaunch, job: &StarterJob) -> String {
    if let Ok(placeholders) = FileGlob::placeholders(pattern)
        && let Ok(name) = job.files.expand_name(&placeholders, launch)
    {
        return String::from_utf8_lossy(&name).into_owned();
    }
    pattern.to_owned()
}

/// The interval at which the program is asked to save, if it can be asked.
fn save_interval(hello: &StarterHello, options: &RestartFileOptions) -> Option<Duration> {
    options.save_by.as_ref()?;
    let from_variable = hello.env.iter().find_map(|variable| {
        str::from_utf8(variable.strip_prefix(b"DC_CHECKPOINT_INTERVAL=")?).ok()?.parse().ok()
    });
    let seconds = from_variable.or(options.interval_s.map(f64::from))?;
    Duration::try_from_secs_f64(seconds).ok()
}

fn stop_files(hello: &StarterHello, options: &RestartFileOptions) -> Vec<String> {
    let Some(SaveMethod::Command(command)) = &options.save_by else { return Vec::new() };
    let variable = |name: &str| {
        let value = if name == "PWD" { &hello.cwd[..] } else { env_value(&hello.env, name)? };
        String::from_utf8(value.to_vec()).ok()
    };
    created_files(command, &variable)
}

fn watcher_setup(
    keys: &[AttemptKey],
    gang: Option<&LocalGang>,
    job: &StarterJob,
    table: &AttemptTable,
    step_began: SystemTime,
) -> Option<WatcherSetup> {
    let options = job.restart_file_options()?;
    let hello = &job.hello;
    let first = table.get(*keys.first()?)?;
    let launch = &*first.launch;
    // The ranks of a script are those of its steps, and those of a single command are those of the mpirun in it.
    let has_inner_ranks = match job.is_script() {
        true => hello.rank_slots() == 1 || options.patterns[0].contains("%a"),
        false => env_value(&hello.env, "DC_SUBTASKS_TOTAL") == Some(b"1"),
    };
    // The rank of an independent subtask may change between its attempts.
    let named = match gang {
        Some(_) => AttemptLaunch { rank: ANY_RANK, subtask: SubtaskId(ANY_RANK.0), ..launch.clone() },
        None if has_inner_ranks => AttemptLaunch { rank: ANY_RANK, ..launch.clone() },
        None => AttemptLaunch { rank: Rank(launch.subtask.0), ..launch.clone() },
    };
    let expand = |pattern: &String| expand_pattern(pattern, &named, job);
    let script_nodes = args::variable_value(&launch.args, "SLURM_JOB_NUM_NODES");
    Some(WatcherSetup {
        options: RestartFileOptions {
            patterns: options.patterns.iter().map(expand).collect(),
            done_pattern: options.done_pattern.as_ref().map(expand),
            ..options.clone()
        },
        is_leader: gang.is_none() || launch.rank == Rank(0),
        is_script: job.is_script(),
        cwd: OsStr::from_bytes(&hello.cwd).into(),
        tmpdir: env_value(&hello.env, TMPDIR_VARIABLES[0])
            .map(|path| String::from_utf8_lossy(path).into_owned()),
        has_files_per_subtask: gang.is_none()
            && options.patterns.iter().any(|pattern| FileGlob::is_per_subtask(pattern)),
        step_began,
        stop_files: stop_files(hello, options),
        spool: job.spool.clone(),
        job: job.uuid,
        attempt: launch.attempt,
        subtasks: keys.iter().filter_map(|key| Some(table.get(*key)?.launch.subtask)).collect(),
        ranks: match gang {
            Some(gang) => gang.rank_count(),
            None => 1,
        },
        has_other_nodes: matches!(gang, Some(gang) if gang.node_count() > 1),
        has_unseen_writers: job.is_script() && matches!(script_nodes, Some(count) if count != "1"),
        origin: first.restart_checkpoint.as_ref().map(|origin| (origin.from, origin.path.clone())),
        resume_before: launch.resume_before,
        save_interval: save_interval(hello, options),
        grace: job.grace,
    })
}

/// Writes the input with which a recipe restarts its program, if it has one.
fn write_restart_input(start: &StartPoint, job: &StarterJob) -> nix::Result<Option<OwnedFd>> {
    if let StartPoint::Files(names) = start
        && let Some(name) = names.first()
        && let Some(options) = job.restart_file_options()
        && let Some(text) = &options.restart_input
    {
        return memfd_with_content(text.replace(CHECKPOINT_PLACEHOLDER, name).as_bytes()).map(Some);
    }
    Ok(None)
}

impl RestartFileWatch {
    pub(super) fn on_files_restored(
        &mut self,
        start: Result<StartPoint, String>,
        is_rerun_of_script: bool,
        job: &StarterJob,
        table: &mut AttemptTable,
        control: &mut ControlSocket,
    ) {
        match start {
            Ok(start) => match write_restart_input(&start, job) {
                Ok(input) => {
                    self.begins_again |= is_rerun_of_script && start == StartPoint::Beginning;
                    self.start = start;
                    self.input = input;
                }
                Err(errno) => self.on_restore_failed(&errno.to_string(), control),
            },
            Err(why) => self.on_restore_failed(&why, control),
        }
        for key in &self.keys {
            let Some(entry) = table.get_mut(*key) else { continue };
            if !matches!(self.start, StartPoint::Files(_)) {
                entry.restart_checkpoint = None;
            } else if entry.restart_checkpoint.is_none() {
                // The scheduler counts failed restarts by their checkpoint. Files that were never stored count as step 0.
                let from = Restart { attempt: Attempt(1), step: 0 };
                entry.restart_checkpoint =
                    Some(RestartCheckpoint { from, path: PathBuf::new(), older: None });
            }
        }
    }

    fn on_restore_failed(&mut self, why: &str, control: &mut ControlSocket) {
        self.has_restore_failed = true;
        control.send_notice(format!("restart files cannot be put back: {why}"));
    }
}

impl RestartFileWatches {
    /// Starts the watcher of attempts whose checkpoint is picked. Returns whether their launch has to wait for it.
    pub fn start(
        &mut self,
        keys: &[AttemptKey],
        gang: Option<&LocalGang>,
        job: &StarterJob,
        table: &AttemptTable,
        control: &mut ControlSocket,
    ) -> bool {
        if job.restart_file_options().is_none() {
            return false;
        }
        let step_began = *self.first_start.get_or_insert_with(SystemTime::now);
        let Some(setup) = watcher_setup(keys, gang, job, table, step_began) else { return false };
        let (watcher, inbox) = std::sync::mpsc::channel();
        let link =
            AttemptLink::new(keys[0], inbox, job.helper_events.clone(), setup.has_other_nodes, setup.grace);
        let mut watch = RestartFileWatch {
            keys: keys.to_vec(),
            is_leader: setup.is_leader,
            ranks: setup.ranks,
            has_other_nodes: setup.has_other_nodes,
            grace: setup.grace,
            test: TestStage::at_start(&setup),
            is_script: job.is_script(),
            ..Default::default()
        };
        // No dcrun may be there to show the notices of a job whose output goes to files.
        if job.is_script() || matches!(job.hello.streams.stderr, OutputSink::File(_)) {
            watch.early_lines = Some(Vec::new());
        }
        if !job.is_script() && setup.ranks == 1 {
            watch.subject = format!("subtask {}: ", setup.subtasks[0]);
        }
        let thread = std::thread::Builder::new().name("restart files".to_owned());
        match thread.spawn(move || run_watcher(&setup, link)) {
            Ok(_) => watch.watcher = Some(watcher),
            Err(error) => {
                control.send_notice(format!("cannot start a thread for restart files: {error}"));
                watch.has_restore_failed = true;
            }
        }
        let is_started = watch.watcher.is_some();
        self.add(watch);
        is_started
    }

    /// An attempt's command: its own, or the one with which it restarts from its files. `holder` is the attempt that has
    /// the control group of the process.
    pub fn rank_command(
        &self,
        job: &StarterJob,
        table: &AttemptTable,
        key: AttemptKey,
        holder: AttemptKey,
    ) -> Result<RankCommand, ProcessLaunchError> {
        let mut command = RankCommand::new(job, table, key, holder)?;
        let Some(watch) = self.get(key) else { return Ok(command) };
        if watch.has_restore_failed {
            return Err(ProcessLaunchError { stage: LaunchStage::Files, errno: Errno::EIO as i32 });
        }
        if let Some(options) = job.restart_file_options()
            && let Some(entry) = table.get(key)
            && let Some(line) = watch.restart_command(options, entry.launch.rank)
        {
            command.wrap(SHELL, shell_args(&line)?, job);
        }
        Ok(command)
    }
}
