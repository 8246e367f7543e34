//! Runs a command with a deadline, and measures the time from start to exit.

use crate::error::BenchError;
use crate::usage::{DcrunUsage, UsageSampler};
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use std::fs::File;
use std::io::{Read, Seek};
use std::os::unix::process::CommandExt;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

/// The interval at which the resource usage of a run's processes is read.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum TimedRunOutcome {
    /// The command succeeded after this time.
    Took(Duration),
    /// The command was killed at the deadline.
    TimedOut,
}

/// Runs a command; standard output is discarded, and standard error is shown only if it fails.
///
/// # Errors
/// If the command cannot be started, or its exit status is not 0.
pub fn run(command: &mut Command, deadline: Duration) -> Result<TimedRunOutcome, BenchError> {
    RunningCommand::start(command.stdout(Stdio::null()))?.wait(deadline)
}

/// Like [`run`], but missing the deadline is an error.
pub fn took(command: &mut Command, deadline: Duration) -> Result<Duration, BenchError> {
    RunningCommand::start(command.stdout(Stdio::null()))?.took(deadline)
}

/// Like [`took`], with the resource usage of dcrun and its starter.
pub fn took_with_usage(
    command: &mut Command,
    deadline: Duration,
) -> Result<(Duration, DcrunUsage), BenchError> {
    RunningCommand::start(command.stdout(Stdio::null()))?.took_with_usage(deadline)
}

/// Like [`took`], but returns the command's standard output.
pub fn output(command: &mut Command, deadline: Duration) -> Result<String, BenchError> {
    let program = command.get_program().to_owned();
    let failed = || BenchError::io("keep the output of", program.as_ref());
    let mut file = tempfile::tempfile().map_err(failed())?;
    command.stdout(file.try_clone().map_err(failed())?);
    RunningCommand::start(command)?.took(deadline)?;
    file.rewind().map_err(failed())?;
    std::io::read_to_string(file).map_err(failed())
}

/// A running command, in a process group of its own.
pub struct RunningCommand {
    program: String,
    child: Child,
    stderr_file: File,
    start: Instant,
}

impl RunningCommand {
    /// Starts a command with the standard output already set for it; its standard error is captured.
    pub fn start(command: &mut Command) -> Result<Self, BenchError> {
        let program = command.get_program().to_string_lossy().into_owned();
        let failed = |what: &'static str| BenchError::io(what, program.as_ref());
        let stderr_file = tempfile::tempfile().map_err(failed("keep the words of"))?;
        let stderr = stderr_file.try_clone().map_err(failed("keep the words of"))?;
        let start = Instant::now();
        let child = command.stderr(stderr).process_group(0).spawn().map_err(failed("start"))?;
        Ok(Self { program, child, stderr_file, start })
    }

    /// Takes the command's stdout, if that is a pipe.
    pub fn stdout(&mut self) -> Option<ChildStdout> {
        self.child.stdout.take()
    }

    /// Waits for the command to exit, and kills it at the deadline.
    ///
    /// # Errors
    /// If the exit status is not 0.
    pub fn wait(self, deadline: Duration) -> Result<TimedRunOutcome, BenchError> {
        self.wait_sampling(deadline, Duration::MAX, &mut |_| {})
    }

    /// Waits for the command to exit; missing the deadline is an error.
    pub fn took(self, deadline: Duration) -> Result<Duration, BenchError> {
        let program = self.program.clone();
        require_in_time(self.wait(deadline)?, program, deadline)
    }

    /// Like [`RunningCommand::took`], with the resource usage of dcrun and its starter.
    pub fn took_with_usage(self, deadline: Duration) -> Result<(Duration, DcrunUsage), BenchError> {
        let program = self.program.clone();
        let mut watch = UsageSampler::default();
        let run = self.wait_sampling(deadline, SAMPLE_INTERVAL, &mut |pid| watch.sample(pid))?;
        Ok((require_in_time(run, program, deadline)?, watch.totals()))
    }

    /// Kills the command's process group; the resulting failure is ignored.
    pub fn stop(self, deadline: Duration) -> Result<(), BenchError> {
        let _ = killpg(Pid::from_raw(self.child.id() as i32), Signal::SIGKILL);
        match self.wait(deadline) {
            Ok(_) | Err(BenchError::Failed { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    fn wait_sampling(
        mut self,
        deadline: Duration,
        pause: Duration,
        sample: &mut (dyn FnMut(i32) + Send),
    ) -> Result<TimedRunOutcome, BenchError> {
        let pid = Pid::from_raw(self.child.id() as i32);
        let start = self.start;
        // The child is waited for without being reaped, so that its process id cannot be reused while the
        // watch may still read its usage or kill it.
        let (took, late) = std::thread::scope(|scope| {
            let (ended, watch) = mpsc::channel::<()>();
            let watch = scope.spawn(move || {
                loop {
                    let left = deadline.saturating_sub(start.elapsed());
                    if watch.recv_timeout(left.min(pause)) != Err(RecvTimeoutError::Timeout) {
                        sample(pid.as_raw());
                        return false;
                    }
                    if start.elapsed() >= deadline {
                        return killpg(pid, Signal::SIGKILL).is_ok();
                    }
                    sample(pid.as_raw());
                }
            });
            let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
            while waitid(Id::Pid(pid), flags) == Err(nix::errno::Errno::EINTR) {}
            let took = start.elapsed();
            drop(ended);
            (took, watch.join().unwrap_or(false))
        });
        let status = self.child.wait().map_err(BenchError::io("wait for", self.program.as_ref()))?;
        if late {
            return Ok(TimedRunOutcome::TimedOut);
        }
        if status.success() {
            return Ok(TimedRunOutcome::Took(took));
        }
        let words = last_stderr_line(&mut self.stderr_file).unwrap_or_default();
        Err(BenchError::Failed { program: self.program, how: format!("ended with {status}"), words })
    }
}

fn require_in_time(
    run: TimedRunOutcome,
    program: String,
    deadline: Duration,
) -> Result<Duration, BenchError> {
    match run {
        TimedRunOutcome::Took(took) => Ok(took),
        TimedRunOutcome::TimedOut => {
            let how = format!("took more than {} s", deadline.as_secs());
            Err(BenchError::Failed { program, how, words: "none".to_owned() })
        }
    }
}

fn last_stderr_line(file: &mut File) -> std::io::Result<String> {
    file.rewind()?;
    let mut bytes = Vec::new();
    file.take(1 << 20).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(text.lines().rfind(|line| !line.trim().is_empty()).unwrap_or("none").escape_debug().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG_DEADLINE: Duration = Duration::from_secs(60);

    #[test]
    fn success_timeout_and_failure_are_distinguished() {
        assert!(matches!(run(&mut Command::new("/bin/true"), LONG_DEADLINE), Ok(TimedRunOutcome::Took(_))));
        let mut sleep = Command::new("sleep");
        assert_eq!(run(sleep.arg("60"), Duration::from_millis(20)).unwrap(), TimedRunOutcome::TimedOut);
        let error = took(&mut sleep, Duration::from_millis(20)).unwrap_err();
        assert!(error.to_string().starts_with("sleep took more than 0 s"), "{error}");
        let mut fails = Command::new("sh");
        let error =
            run(fails.args(["-c", "echo first >&2; echo last >&2; exit 3"]), LONG_DEADLINE).unwrap_err();
        assert!(error.to_string().ends_with("its last words: last"), "{error}");
    }
}
