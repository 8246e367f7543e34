//! Builds, runs and checks a command on a virtual host. Its output goes to files, which outlive the host.

use super::host::VirtualHost;
use super::inspect;
use super::reports::InitReports;
use crate::wait::{DEADLINE, within};
use nix::sys::signal::Signal;
use serde_json::json;
use std::fs;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Builder for a command that runs on a virtual host.
#[must_use]
pub struct HostCommand<'a> {
    host: &'a VirtualHost,
    args: Vec<String>,
    env: Vec<(String, String)>,
    dir: PathBuf,
    stdin: Option<PathBuf>,
}

impl<'a> HostCommand<'a> {
    pub(super) fn new(
        host: &'a VirtualHost,
        program: &str,
        env: Vec<(String, String)>,
        dir: PathBuf,
    ) -> Self {
        Self { host, args: vec![program.to_owned()], env, dir, stdin: None }
    }

    /// Adds the words of `line` as arguments.
    pub fn args(mut self, line: &str) -> Self {
        self.args.extend(line.split_whitespace().map(str::to_owned));
        self
    }

    pub fn arg(mut self, arg: impl AsRef<Path>) -> Self {
        self.args.push(arg.as_ref().to_str().expect("text").to_owned());
        self
    }

    pub fn env(mut self, name: &str, value: impl AsRef<Path>) -> Self {
        self.env.retain(|(other, _)| other != name);
        self.env.push((name.to_owned(), value.as_ref().to_str().expect("text").to_owned()));
        self
    }

    pub fn dir(mut self, dir: impl AsRef<Path>) -> Self {
        dir.as_ref().clone_into(&mut self.dir);
        self
    }

    /// Uses this file, a path in the host, as standard input.
    pub fn stdin(mut self, path: impl AsRef<Path>) -> Self {
        self.stdin = Some(path.as_ref().to_owned());
        self
    }

    /// Starts the command.
    ///
    /// # Errors
    /// Fails if the program or the directory does not exist, or the host is off.
    pub fn try_start(self) -> Result<HostProcess, String> {
        let (number, stem) = self.host.allocate_command();
        let (stdout, stderr) = (stem.with_extension("out"), stem.with_extension("err"));
        let request = json!({
            "run": number, "words": self.args, "env": self.env, "dir": self.dir.to_str(),
            "stdin": self.stdin.as_ref().and_then(|path| path.to_str()),
            "stdout": stdout.to_str(), "stderr": stderr.to_str(),
        });
        let (reports, socket, init) = self.host.init_connection();
        send_request(&socket, &request.to_string());
        let started = reports.wait_until(|state| match state.started.get(&number) {
            Some(started) => Some(started.clone()),
            None => state.is_off.then(|| Err("the host is off".to_owned())),
        });
        let command_line = format!("{}: {}", self.host.name(), self.args.join(" "));
        let pid_inside = started.unwrap_or_else(|| Err("init does not answer".to_owned()))?;
        Ok(HostProcess { number, pid_inside, init, stdout, stderr, command_line, reports, socket })
    }

    #[track_caller]
    pub fn start(self) -> HostProcess {
        let command_line = self.args.join(" ");
        self.try_start().unwrap_or_else(|why| panic!("{command_line}: {why}"))
    }

    /// Runs the command to completion.
    #[track_caller]
    pub fn run(self) -> HostOutput {
        self.start().finish()
    }
}

/// A process started on a virtual host. It ends with its host, not when this handle is dropped.
pub struct HostProcess {
    number: u64,
    pid_inside: i32,
    init: i32,
    stdout: PathBuf,
    stderr: PathBuf,
    command_line: String,
    reports: InitReports,
    socket: Arc<Mutex<UnixStream>>,
}

impl HostProcess {
    /// The pid inside the host's namespace.
    #[must_use]
    pub fn pid_inside(&self) -> i32 {
        self.pid_inside
    }

    /// Returns the pid outside the namespace, or `None` if the process is gone.
    #[must_use]
    pub fn pid(&self) -> Option<i32> {
        if self.status().is_some() { None } else { inspect::outside_pid(self.init, self.pid_inside) }
    }

    /// Returns the standard output so far.
    #[must_use]
    pub fn stdout_text(&self) -> String {
        text(&self.stdout)
    }

    /// Returns the standard error so far.
    #[must_use]
    pub fn stderr_text(&self) -> String {
        text(&self.stderr)
    }

    /// Path of the file that receives standard output.
    #[must_use]
    pub fn stdout_path(&self) -> &Path {
        &self.stdout
    }

    /// Waits for a complete line on standard output that contains `part`.
    #[track_caller]
    pub fn wait_for_stdout(&self, part: &str) -> String {
        self.wait_for_line("printed", part, || self.stdout_text())
    }

    /// Waits for a complete line on standard error that contains `part`.
    #[track_caller]
    pub fn wait_for_stderr(&self, part: &str) -> String {
        self.wait_for_line("said", part, || self.stderr_text())
    }

    #[track_caller]
    fn wait_for_line(&self, how: &str, part: &str, text: impl Fn() -> String) -> String {
        let line = || {
            let text = text();
            let mut whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            whole.find(|line| line.contains(part)).map(|line| line.trim_end().to_owned())
        };
        let mut has_ended = false;
        let found = within(DEADLINE, || match line() {
            Some(line) => Some(Some(line)),
            None if has_ended => Some(None),
            None => {
                has_ended = self.status().is_some();
                None
            }
        });
        found
            .flatten()
            .unwrap_or_else(|| panic!("{} never {how} {part:?}\n{}", self.command_line, self.diagnostics()))
    }

    /// Returns the exit status as a shell shows it, if the process has ended; 137 if its host was powered off.
    #[must_use]
    pub fn status(&self) -> Option<i32> {
        self.reports.with_state(|state| {
            state.ended.get(&self.number).copied().or_else(|| state.is_off.then_some(128 + 9))
        })
    }

    /// Sends a signal to the process, unless it has ended.
    pub fn signal(&self, signal: Signal) {
        send_request(&self.socket, &json!({"signal": self.number, "number": signal as i32}).to_string());
    }

    /// Kills only this process with SIGKILL, and waits until it is gone.
    #[track_caller]
    pub fn kill(&self) {
        self.signal(Signal::SIGKILL);
        assert!(self.wait_timeout(DEADLINE).is_some(), "{} does not die", self.command_line);
    }

    /// Waits for the process to exit, and returns its status, or `None` at the deadline.
    #[must_use]
    pub fn wait_timeout(&self, limit: Duration) -> Option<i32> {
        self.reports.wait_timeout(limit, |state| {
            state.ended.get(&self.number).copied().or_else(|| state.is_off.then_some(128 + 9))
        })
    }

    #[track_caller]
    pub fn finish(self) -> HostOutput {
        self.finish_within(DEADLINE)
    }

    /// Like [`HostProcess::finish`], with a custom deadline.
    #[track_caller]
    pub fn finish_within(self, limit: Duration) -> HostOutput {
        let Some(code) = self.wait_timeout(limit) else {
            panic!("{} still runs after {limit:?}\n{}", self.command_line, self.diagnostics())
        };
        HostOutput {
            code,
            stdout: self.stdout_text(),
            stderr: self.stderr_text(),
            command_line: self.command_line,
        }
    }

    /// Formats the output so far, for failure messages.
    #[must_use]
    pub fn diagnostics(&self) -> String {
        format!("--- stdout\n{}\n--- stderr\n{}\n---", tail(&self.stdout_text()), tail(&self.stderr_text()))
    }
}

/// Exit status and output of a command that ran on a virtual host.
#[derive(Debug)]
pub struct HostOutput {
    /// The exit status as a shell shows it.
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
    command_line: String,
}

impl HostOutput {
    /// Asserts that the command exited with this status.
    #[track_caller]
    pub fn assert_status(self, code: i32) -> Self {
        let (out, err) = (tail(&self.stdout), tail(&self.stderr));
        assert!(
            self.code == code,
            "{}: status {} and not {code}\n--- stdout\n{out}\n--- stderr\n{err}\n---",
            self.command_line,
            self.code
        );
        self
    }
}

fn send_request(socket: &Mutex<UnixStream>, line: &str) {
    socket.lock().unwrap().write_all(format!("{line}\n").as_bytes()).ok();
}

fn text(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).unwrap_or_default()).into_owned()
}

fn tail(text: &str) -> String {
    const TAIL_MAX: usize = 6000;
    let chars: Vec<char> = text.chars().collect();
    chars[chars.len().saturating_sub(TAIL_MAX)..].iter().collect()
}
