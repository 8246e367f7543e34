//! A pseudo-terminal, and a command that has it as its controlling terminal: typed text arrives as from a
//! keyboard, and closing it is like closing the window.

use crate::command::TestCommand;
use crate::process;
use crate::stream::CapturedStream;
use crate::wait::{DEADLINE, until, within};
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::poll::{PollFd, PollFlags, poll};
use nix::pty::openpty;
use nix::sys::signal::Signal;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::AsFd;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A command that runs on its own pseudo-terminal.
pub struct PtySession {
    child: Child,
    keys: Option<File>,
    closed: Arc<AtomicBool>,
    /// What the terminal shows: the command's output on both streams, and the echo of what was typed.
    pub screen: CapturedStream,
}

/// Wraps a command in `setsid` with these options, so that it leads its own session.
#[must_use]
pub fn in_own_session(ask: &TestCommand, words: &str) -> TestCommand {
    let mut command = Command::new("setsid");
    command.args(words.split_whitespace()).arg(ask.command.get_program()).args(ask.command.get_args());
    for (name, value) in ask.command.get_envs() {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
    if let Some(dir) = ask.command.get_current_dir() {
        command.current_dir(dir);
    }
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    TestCommand { command }
}

impl PtySession {
    /// Starts the command as the leader of a session that has this controlling terminal.
    #[must_use]
    pub fn start(ask: &TestCommand) -> Self {
        let size = nix::pty::Winsize { ws_row: 40, ws_col: 200, ws_xpixel: 0, ws_ypixel: 0 };
        let pair = openpty(Some(&size), None).unwrap();
        // Otherwise the command would keep its own terminal open.
        for fd in [&pair.master, &pair.slave] {
            fcntl(fd, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC)).unwrap();
        }
        let mut command = in_own_session(ask, "-c").command;
        let slave = || Stdio::from(pair.slave.try_clone().unwrap());
        command.stdin(slave()).stdout(slave()).stderr(slave()).env("TERM", "xterm");
        let child = command.spawn().unwrap();
        drop(pair.slave);
        let closed = Arc::new(AtomicBool::new(false));
        let keys = File::from(pair.master);
        let shown = PtyReader { master: keys.try_clone().unwrap(), closed: closed.clone() };
        // The command keeps a copy of the slave until it is dropped.
        drop(command);
        Self { child, keys: Some(keys), closed, screen: CapturedStream::collect(shown) }
    }

    /// The process id of the session's leader.
    #[must_use]
    pub fn pid(&self) -> i32 {
        self.child.id() as i32
    }

    /// Types these keys: `\x03` is Ctrl-C.
    pub fn type_keys(&mut self, keys: &str) {
        self.keys.as_mut().expect("an open window").write_all(keys.as_bytes()).unwrap();
    }

    /// Waits until the screen has shown this text.
    #[track_caller]
    pub fn wait_for_text(&self, part: &str) {
        let found =
            self.screen.wait_until(|bytes| String::from_utf8_lossy(bytes).contains(part).then_some(()));
        assert!(found.is_some(), "the terminal never showed {part:?}:\n{}", self.screen.text());
    }

    pub fn close(&mut self) {
        self.keys = None;
        self.closed.store(true, Ordering::Release);
    }

    /// Waits for the command to exit, and returns its status as a shell shows it.
    #[track_caller]
    pub fn wait_for_exit(&mut self) -> i32 {
        let ended = within(DEADLINE, || self.child.try_wait().unwrap());
        let status = ended.unwrap_or_else(|| panic!("it does not end:\n{}", self.screen.text()));
        status.code().unwrap_or_else(|| 128 + status.signal().unwrap())
    }

    /// Waits until a process is in this state.
    pub fn wait_for_process_state(pid: i32, state: char) {
        until("a process to change its state", || {
            (process::ProcessSnapshot::from_pid(pid)?.state == state).then_some(())
        });
    }
}

impl Drop for PtySession {
    fn drop(&mut self) {
        self.close();
        if let Ok(None) = self.child.try_wait() {
            process::signal(self.pid(), Signal::SIGKILL);
            self.child.wait().ok();
        }
    }
}

/// Reads the terminal's master side, until the terminal is closed.
struct PtyReader {
    master: File,
    closed: Arc<AtomicBool>,
}

impl Read for PtyReader {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        loop {
            if self.closed.load(Ordering::Acquire) {
                return Ok(0);
            }
            let mut fds = [PollFd::new(self.master.as_fd(), PollFlags::POLLIN)];
            if matches!(poll(&mut fds, 20u16), Ok(1)) {
                return self.master.read(buffer);
            }
        }
    }
}
