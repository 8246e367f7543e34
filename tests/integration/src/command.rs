//! Builds, runs and checks a command of a test. A command that misses its deadline is killed, and the test fails with
//! all its output. No command outlives its test.

use crate::process;
use crate::stream::CapturedStream;
use crate::wait::{DEADLINE, within};
use nix::sys::signal::Signal;
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::Pid;
use std::ffi::OsStr;
use std::fmt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

/// Builder for a command that a test runs on this machine.
pub struct TestCommand {
    /// For settings that have no method here.
    pub command: Command,
}

impl TestCommand {
    /// Creates a command without arguments, in a process group of its own.
    #[must_use]
    pub fn new(program: impl AsRef<OsStr>) -> Self {
        let mut command = Command::new(program);
        command.process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        Self { command }
    }

    /// Adds the words of `line` as arguments.
    #[must_use]
    pub fn args(mut self, line: &str) -> Self {
        self.command.args(line.split_whitespace());
        self
    }

    #[must_use]
    pub fn arg(mut self, arg: impl AsRef<OsStr>) -> Self {
        self.command.arg(arg);
        self
    }

    /// Appends a shell script as the kernel: `-- sh -c SCRIPT sh`.
    #[must_use]
    pub fn shell_kernel(self, script: &str) -> Self {
        self.args("-- sh -c").arg(script).arg("sh")
    }

    #[must_use]
    pub fn env(mut self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.command.env(name, value);
        self
    }

    #[must_use]
    pub fn dir(mut self, dir: impl AsRef<Path>) -> Self {
        self.command.current_dir(dir);
        self
    }

    #[must_use]
    pub fn start(mut self) -> RunningCommand {
        let words = self.command.get_args().map(|arg| format!(" {arg:?}")).collect::<String>();
        let command_line = format!("{}{words}", self.command.get_program().display());
        let mut child = self.command.spawn().unwrap_or_else(|e| panic!("{command_line}: {e}"));
        let stdout = child.stdout.take().map_or_else(CapturedStream::empty, CapturedStream::collect);
        let stderr = child.stderr.take().map_or_else(CapturedStream::empty, CapturedStream::collect);
        RunningCommand { child, stdout, stderr, command_line }
    }

    /// Runs the command to completion.
    #[must_use]
    pub fn run(self) -> FinishedCommand {
        self.start().finish()
    }

    /// Runs the command to completion with these bytes as its standard input.
    #[must_use]
    pub fn run_with_stdin(mut self, input: &[u8]) -> FinishedCommand {
        use std::io::Write;
        self.command.stdin(Stdio::piped());
        let mut running = self.start();
        let mut stdin = running.child.stdin.take().unwrap();
        let input = input.to_owned();
        std::thread::spawn(move || stdin.write_all(&input));
        running.finish()
    }
}

pub struct RunningCommand {
    child: Child,
    /// Standard output collected so far.
    pub stdout: CapturedStream,
    /// Standard error collected so far.
    pub stderr: CapturedStream,
    command_line: String,
}

impl RunningCommand {
    /// The command's pid, which is also its process group id.
    #[must_use]
    pub fn pid(&self) -> i32 {
        self.child.id() as i32
    }

    pub fn signal(&self, signal: Signal) {
        assert!(
            process::signal(self.pid(), signal),
            "{} has ended already\n{}",
            self.command_line,
            self.diagnostics()
        );
    }

    /// Waits for a complete line on standard error that contains `part`.
    pub fn wait_for_stderr(&self, part: &str) -> String {
        self.stderr
            .wait_for_line(part)
            .unwrap_or_else(|| panic!("{} never said {part:?}\n{}", self.command_line, self.diagnostics()))
    }

    /// Waits for a complete line on standard output that contains `part`.
    pub fn wait_for_stdout(&self, part: &str) -> String {
        self.stdout
            .wait_for_line(part)
            .unwrap_or_else(|| panic!("{} never printed {part:?}\n{}", self.command_line, self.diagnostics()))
    }

    /// Waits for a child process named `name`, and returns it.
    #[must_use]
    pub fn wait_for_child(&self, name: &str) -> process::ProcessSnapshot {
        let found = within(DEADLINE, || process::children(self.pid()).into_iter().find(|p| p.name == name));
        found.unwrap_or_else(|| panic!("{} has no child {name}\n{}", self.command_line, self.diagnostics()))
    }

    /// Waits until the command has exited and its output streams are closed.
    #[must_use]
    pub fn finish(self) -> FinishedCommand {
        self.finish_within(DEADLINE)
    }

    /// Like [`RunningCommand::finish`], with a custom deadline.
    #[must_use]
    pub fn finish_within(mut self, limit: Duration) -> FinishedCommand {
        let Some(status) = self.wait_timeout(limit) else {
            let kernel = |pid: i32| std::fs::read_to_string(format!("/proc/{pid}/wchan")).unwrap_or_default();
            let family: Vec<_> =
                process::children(self.pid()).into_iter().map(|p| (kernel(p.pid), p)).collect();
            panic!(
                "{} still runs after {limit:?}; its children: {family:?}\n{}",
                self.command_line,
                self.diagnostics()
            );
        };
        let all = self.stdout.wait_for_eof() && self.stderr.wait_for_eof();
        assert!(
            all,
            "{} has ended, but something still holds its output\n{}",
            self.command_line,
            self.diagnostics()
        );
        let (stdout, stderr) = (self.stdout.bytes(), self.stderr.bytes());
        FinishedCommand { status, stdout, stderr, command_line: std::mem::take(&mut self.command_line) }
    }

    /// Kills only this process with SIGKILL, and waits until it is gone.
    pub fn kill(mut self) -> String {
        process::signal(self.pid(), Signal::SIGKILL);
        assert!(self.wait_timeout(DEADLINE).is_some(), "{} does not die", self.command_line);
        self.diagnostics()
    }

    /// Calls `point`, then kills the process like [`RunningCommand::kill`].
    pub fn kill_when(self, point: impl FnOnce()) -> String {
        point();
        self.kill()
    }

    /// Formats the output so far, for failure messages.
    #[must_use]
    pub fn diagnostics(&self) -> String {
        format!(
            "--- stdout\n{}\n--- stderr\n{}\n---",
            shown(&self.stdout.bytes()),
            shown(&self.stderr.bytes())
        )
    }

    fn wait_timeout(&mut self, limit: Duration) -> Option<ExitStatus> {
        let (sender, receiver) = std::sync::mpsc::channel();
        let pid = Pid::from_raw(self.pid());
        // Waits without reaping: until the owner reaps the process its id cannot be reused.
        std::thread::spawn(move || {
            let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT;
            while matches!(waitid(Id::Pid(pid), flags), Err(nix::Error::EINTR) | Ok(WaitStatus::StillAlive)) {
            }
            sender.send(()).ok();
        });
        receiver.recv_timeout(limit).ok()?;
        self.child.wait().ok()
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        if let Ok(None) = self.child.try_wait() {
            process::signal_group(self.pid(), Signal::SIGKILL);
            self.child.wait().ok();
        }
    }
}

/// Exit status and output of a command that has ended.
pub struct FinishedCommand {
    status: ExitStatus,
    pub stdout: Vec<u8>,
    pub stderr: Vec<u8>,
    command_line: String,
}

impl FinishedCommand {
    /// The exit status as a shell shows it: 128 + signal for a killed process.
    #[must_use]
    pub fn code(&self) -> i32 {
        self.status.code().unwrap_or_else(|| 128 + self.status.signal().unwrap())
    }

    /// Asserts that the command exited with this status.
    #[track_caller]
    pub fn assert_status(self, code: i32) -> Self {
        assert!(self.code() == code, "status {} and not {code}: {self}", self.code());
        self
    }

    /// Asserts that standard error contains all these substrings, in any order.
    #[track_caller]
    pub fn assert_stderr(self, parts: &[&str]) -> Self {
        for part in parts {
            assert!(self.stderr_text().contains(part), "never said {part:?}: {self}");
        }
        self
    }

    /// Asserts that a single line of standard error contains all these substrings.
    #[track_caller]
    pub fn assert_stderr_line(self, parts: &[&str]) -> Self {
        let err = self.stderr_text();
        let found = err.lines().any(|line| parts.iter().all(|part| line.contains(part)));
        assert!(found, "no line with all of {parts:?}: {self}");
        self
    }

    #[must_use]
    pub fn stdout_text(&self) -> String {
        String::from_utf8_lossy(&self.stdout).into_owned()
    }

    #[must_use]
    pub fn stderr_text(&self) -> String {
        String::from_utf8_lossy(&self.stderr).into_owned()
    }

    /// Returns the lines of standard output, sorted.
    #[must_use]
    pub fn sorted_lines(&self) -> Vec<String> {
        let mut lines: Vec<_> = self.stdout_text().lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }
}

impl fmt::Display for FinishedCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (stdout, stderr) = (shown(&self.stdout), shown(&self.stderr));
        write!(f, "{}: {}\n--- stdout\n{stdout}\n--- stderr\n{stderr}\n---", self.command_line, self.status)
    }
}

/// Formats output for a failure message, keeping only both ends of a long text.
fn shown(bytes: &[u8]) -> String {
    const EXCERPT_MAX: usize = 6000;
    let text = String::from_utf8_lossy(bytes).into_owned();
    if text.len() <= EXCERPT_MAX {
        return text;
    }
    let chars: Vec<char> = text.chars().collect();
    let part = |range: std::ops::Range<usize>| chars[range].iter().collect::<String>();
    let half = EXCERPT_MAX / 2;
    format!("{}\n[… {} bytes …]\n{}", part(0..half), bytes.len(), part(chars.len() - half..chars.len()))
}
