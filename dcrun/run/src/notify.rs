//! Runs the shell command of `--notify` for a job that is not detached. dcrun runs it itself, after the results are
//! merged and the output is written.

use super::request::RunOptions;
use crate::{messages, signals};
use dc_host::process::syscalls::PidFd;
use dc_model::job::JobRecord;
use dc_model::{JobEndState, notify};
use nix::unistd::Pid;
use std::io;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};

pub(crate) struct NotifyCommand {
    command: String,
    id: Option<u64>,
    name: String,
    cwd: PathBuf,
}

impl NotifyCommand {
    pub(crate) fn new(run_options: &RunOptions, record: &JobRecord, id: Option<u64>) -> Option<Self> {
        Some(Self {
            command: run_options.notify.clone()?,
            id,
            name: record.name.clone(),
            cwd: record.cwd.clone(),
        })
    }

    /// Runs the `--notify` command. Its failure is reported, and does not change dcrun's exit status. `of_job` is the
    /// job's own status and end state, because dcrun may have failed after the job ended.
    pub(crate) fn run_and_report(self, status: u8, of_job: Option<(u8, JobEndState)>) {
        let state = match of_job {
            Some((job_status, job_state)) if job_status == status => job_state,
            _ => JobEndState::from_exit_status(status),
        };
        match signals::with_signals_unblocked(|| self.run_in_shell(status, state)) {
            Ok(Some(end)) if end.success() => {}
            Ok(Some(end)) => messages::print_message(&format!("the command of --notify failed: {end}")),
            Ok(None) => messages::print_message(&format!(
                "the command of --notify was killed after {} s",
                notify::NOTIFY_TIME_LIMIT_S
            )),
            Err(error) => messages::print_message(&format!("cannot run the command of --notify: {error}")),
        }
    }

    fn run_in_shell(&self, status: u8, state: JobEndState) -> io::Result<Option<ExitStatus>> {
        let mut shell = Command::new("/bin/sh");
        shell
            .arg("-c")
            .arg(&self.command)
            .current_dir(&self.cwd)
            .envs(notify::notify_variables(self.id, &self.name, status, state));
        // Standard output may be a merged result.
        let mut child = shell.stdin(Stdio::null()).stdout(io::stderr()).spawn()?;
        let Ok(process) = PidFd::open(Pid::from_raw(child.id() as i32)) else {
            return child.wait().map(Some);
        };
        process.wait_for_exit(notify::NOTIFY_TIME_LIMIT_S as u16 * 1000);
        let end = child.try_wait()?;
        if end.is_none() {
            child.kill()?;
        }
        Ok(end)
    }
}
