//! Support for batch scripts, which run unattended: dc's messages in their output, and their temporary files.

use crate::container::SetuidWarning;
use crate::control::socket::ControlSocket;
use crate::job::StarterJob;
use crate::launch::env::path_var;
use crate::launch::tmpdir::{self, ScriptTmpDirs, StepTmpDir};
use crate::shm_files::{ShmFileWatch, remove_shm_files};
use crate::table::state_machine::AttemptState;
use crate::table::{AttemptKey, AttemptTable};
use dc_host::launch::ProcessLaunchError;
use dc_model::args::SubtaskArgEntry;
use dc_model::job::OutputOpenMode;
use dc_model::wire::AttemptLaunch;
use dc_model::{Attempt, JobUuid, LaunchStage, Outcome, SubtaskId};
use std::collections::HashMap;
use std::ffi::CString;
use std::fs::File;
use std::os::fd::BorrowedFd;
use std::path::Path;

#[derive(Debug, Default)]
pub struct BatchScriptState {
    /// Messages to write to a script's standard error when its rerun is launched, by subtask.
    remarks: HashMap<SubtaskId, String>,
    tmpdirs: Option<ScriptTmpDirs>,
    step_tmpdir: Option<StepTmpDir>,
    /// Whether another user has taken the name of the script's directory on this node, so that the step must not run.
    is_step_tmpdir_taken: bool,
    /// Set in a serving starter.
    shm_watch: Option<ShmFileWatch>,
    setuid_warning: SetuidWarning,
}

/// Whether a script has exited, and the processes that it has left behind are being watched.
pub fn is_lingering_script(job: &StarterJob, table: &AttemptTable, key: AttemptKey) -> bool {
    job.is_script() && !table.is_stopped(key) && table.state(key) == AttemptState::Lingering
}

impl BatchScriptState {
    /// Writes a message to the standard error of an attempt, or keeps it until that is launched.
    pub fn on_message(
        &mut self,
        subtask: SubtaskId,
        attempt: Attempt,
        text: String,
        job: Option<&StarterJob>,
        table: &AttemptTable,
    ) {
        let Some(key) = table.find_attempt(subtask, attempt) else {
            self.remarks.insert(subtask, text);
            return;
        };
        if let Some(job) = job
            && !is_lingering_script(job, table, key)
        {
            table.write_to_script_stderr(key, &text);
        }
    }

    /// Whether this is a script's first run. Its attempt may have any number, after failures to start.
    pub fn is_first_run(&self, job: &StarterJob, table: &AttemptTable, key: AttemptKey) -> bool {
        let Some(entry) = table.get(key) else { return false };
        job.is_script() && !self.remarks.contains_key(&entry.launch.subtask)
    }

    /// Writes dc's pending messages to the standard error of an attempt that is being launched. For a script,
    /// keeps that descriptor open for further messages.
    pub fn keep_stderr(
        &mut self,
        job: &StarterJob,
        table: &mut AttemptTable,
        key: AttemptKey,
        stderr: BorrowedFd<'_>,
        restart_lines: Vec<String>,
    ) {
        let Some(entry) = table.get_mut(key) else { return };
        let mut remark = self.remarks.remove(&entry.launch.subtask);
        // A truncated file has no earlier run to separate from.
        if job.hello.options.open_mode == Some(OutputOpenMode::Truncate) {
            remark = None;
        }
        if job.is_script() || remark.is_some() || !restart_lines.is_empty() {
            entry.stderr = stderr.try_clone_to_owned().ok().map(File::from);
        }
        if job.is_script()
            && let Some(limits) = &job.hello.limits
            && let Some(warning) = dc_host::limits::group_warning(limits)
        {
            table.write_to_script_stderr(key, &warning);
        }
        for text in remark.into_iter().chain(restart_lines) {
            table.write_to_script_stderr(key, &text);
        }
        if !job.is_script()
            && let Some(entry) = table.get_mut(key)
        {
            entry.stderr = None;
        }
    }

    /// Tells the user what may have caused a rank's outcome: a script in its standard error, other jobs by a notice.
    pub fn explain_outcome(
        &mut self,
        outcome: Outcome,
        job: &StarterJob,
        table: &AttemptTable,
        key: AttemptKey,
        control: &mut ControlSocket,
    ) {
        if outcome == Outcome::OutOfMemory {
            table.write_to_script_stderr(
                key,
                "out of memory: a process of the script was killed; raise --mem",
            );
        }
        if matches!(outcome, Outcome::Exited(1..))
            && let Some(warning) = self.setuid_warning.on_failure(&job.hello)
        {
            if job.is_script() {
                table.write_to_script_stderr(key, &warning);
            } else {
                control.send_notice(warning);
            }
        }
    }

    /// For a script, records where its temporary directories are. For a step, creates its script's directory on this
    /// node. `job_dir` is that of a serving starter.
    pub fn prepare_tmpdirs(&mut self, job: &mut StarterJob, job_dir: &Path, control: &mut ControlSocket) {
        self.tmpdirs = ScriptTmpDirs::new(&job.hello, job_dir);
        self.shm_watch = ShmFileWatch::start(&job.hello);
        let private_names = Vec::from_iter(self.tmpdirs.iter().flat_map(ScriptTmpDirs::variable_names));
        for name in &private_names {
            job.env.set_shared_path_var(name, None);
        }
        // The script's directory lies in the user's, which therefore comes first.
        if !private_names.contains(&"TMPDIR")
            && let Err(error) = tmpdir::create_submitters_tmpdir(&job.hello)
        {
            job.env.set_shared_path_var("TMPDIR", Some(Path::new("/tmp")));
            control.send_notice(format!("cannot make the job's TMPDIR, so it is /tmp: {error}"));
        }
        match StepTmpDir::create(&job.hello) {
            Ok(None) => {}
            Ok(Some(dir)) => {
                for name in StepTmpDir::variable_names(&job.hello) {
                    job.env.set_shared_path_var(name, Some(dir.path()));
                }
                self.step_tmpdir = Some(dir);
            }
            Err(error) => {
                self.is_step_tmpdir_taken = error.kind() == std::io::ErrorKind::AlreadyExists;
                control.send_notice(format!("cannot make the job's TMPDIR: {error}"));
            }
        }
    }

    /// The variables that one run of a script has beyond those of its job; none for other jobs.
    pub fn variables_of_run(&mut self, launch: &AttemptLaunch, control: &mut ControlSocket) -> Vec<CString> {
        if self.tmpdirs.is_none() {
            return Vec::new();
        }
        let mut variables = self.make_tmpdir(launch, control).unwrap_or_default();
        for entry in &launch.args {
            let SubtaskArgEntry::Variable(text) = SubtaskArgEntry::from(&entry[..]) else { continue };
            if let Some(index) = text.strip_prefix(b"DC_ARRAY_TASK_ID=") {
                variables.extend(CString::new(text));
                // The script's shell makes the same copy.
                variables.extend(CString::new([b"SLURM_ARRAY_TASK_ID=", index].concat()));
            } else if text.starts_with(b"SLURM") {
                variables.extend(CString::new(text));
            }
        }
        variables
    }

    /// Creates the TMPDIR of a script's attempt; returns the variables that name it.
    pub fn make_tmpdir(
        &mut self,
        launch: &AttemptLaunch,
        control: &mut ControlSocket,
    ) -> Result<Vec<CString>, ProcessLaunchError> {
        if self.is_step_tmpdir_taken {
            return Err(ProcessLaunchError { stage: LaunchStage::Files, errno: nix::libc::EACCES });
        }
        let Some(dirs) = &mut self.tmpdirs else { return Ok(Vec::new()) };
        match dirs.create_for_attempt(launch) {
            Ok(dir) => Ok(dirs.variable_names().filter_map(|name| path_var(name, &dir)).collect()),
            Err(error) => {
                control.send_notice(format!("cannot make the job's TMPDIR: {error}"));
                Err(ProcessLaunchError {
                    stage: LaunchStage::Files,
                    errno: error.raw_os_error().unwrap_or(0),
                })
            }
        }
    }

    /// Keeps a script's TMPDIR for as long as its step has tasks on this node.
    pub fn on_attempts_changed(&mut self, table: &AttemptTable) {
        match &mut self.step_tmpdir {
            Some(dir) if table.is_empty() => dir.release(),
            Some(dir) => dir.keep(),
            None => {}
        }
    }

    /// Handles the signal that a file has appeared in /dev/shm.
    pub fn on_sigio(&mut self) {
        if let Some(watch) = &mut self.shm_watch {
            watch.on_sigio();
        }
    }

    pub fn remove_files_of_run(&mut self, job: JobUuid, launch: &AttemptLaunch) {
        if let Some(dirs) = &mut self.tmpdirs {
            dirs.remove_for_attempt(launch);
            remove_shm_files(job, Some(&tmpdir::run_name(launch)));
        }
    }

    pub fn remove_files_of_job(&mut self, job: JobUuid) {
        if self.shm_watch.is_some() {
            remove_shm_files(job, None);
        }
        if let Some(dirs) = self.tmpdirs.take() {
            dirs.finish();
        }
        if let Some(dir) = self.step_tmpdir.take() {
            dir.finish();
        }
    }
}
