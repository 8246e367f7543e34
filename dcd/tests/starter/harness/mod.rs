//! A dcrun for tests: drives the real starter over its sockets. Each test ends what it started, by process
//! id. Every wait has a deadline and says what it waited for.
#![allow(dead_code)]

pub mod proc;
pub mod served;

use dc_model::wire::{
    AttemptLaunch, EndReport, FrameBuffer, FromStarter, OutputFrame, StarterHello, ToStarter,
};
use dc_model::{Attempt, JobUuid, Outcome, SubtaskId};
use dc_starter::spawn::StarterProcess;
pub use dc_test_support::sample::shell_launch;
use dc_test_support::sample::{shell_hello, unique_job_uuid};
use nix::sys::memfd::{MFdFlags, memfd_create};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Longer than anything takes on a loaded machine, and shorter than the grace of a stopped rank.
pub const DEADLINE: Duration = Duration::from_secs(20);

pub struct StarterHarness {
    pub starter: StarterProcess,
    pub dir: TempDir,
    pub progress: File,
    control: FrameBuffer,
    output: FrameBuffer,
    pending: VecDeque<FromStarter>,
    pub uuid: JobUuid,
}

/// A message, an output frame or the end of the connection, as received from a starter.
#[derive(Debug)]
pub enum HarnessEvent {
    Message(FromStarter),
    Frame(OutputFrame),
    End,
}

impl StarterHarness {
    /// A starter with the shell as its kernel: arguments of a launch are `-c` and the script.
    pub fn shell() -> Self {
        Self::with(|_| {})
    }

    pub fn with(change: impl FnOnce(&mut StarterHello)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        for sub in ["ckpt", "result"] {
            std::fs::create_dir(dir.path().join(sub)).unwrap();
        }
        let uuid = unique_job_uuid();
        let mut hello = shell_hello(uuid, dir.path());
        change(&mut hello);
        let progress: OwnedFd =
            memfd_create("progress", MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING).unwrap();
        let progress = File::from(progress);
        progress.set_len(u64::from(hello.ranks) * 64).unwrap();
        use nix::fcntl::{FcntlArg, SealFlag, fcntl};
        fcntl(&progress, FcntlArg::F_ADD_SEALS(SealFlag::F_SEAL_SHRINK | SealFlag::F_SEAL_GROW)).unwrap();
        let starter =
            StarterProcess::spawn(Path::new(env!("CARGO_BIN_EXE_dc-starter")), progress.as_fd(), hello.job)
                .unwrap();
        starter.control.set_read_timeout(Some(DEADLINE)).unwrap();
        starter.output.set_read_timeout(Some(DEADLINE)).unwrap();
        let uuid = hello.job;
        let mut job = Self {
            starter,
            dir,
            progress,
            control: FrameBuffer::default(),
            output: FrameBuffer::default(),
            pending: VecDeque::new(),
            uuid,
        };
        job.send(&ToStarter::Hello(Box::new(hello)));
        match job.message() {
            FromStarter::Ready { pid } => assert_eq!(pid, job.starter.pid.as_raw() as u32),
            other => panic!("Ready was to come first, not {other:?}"),
        }
        job
    }

    pub fn send(&mut self, message: &ToStarter) {
        let mut bytes = Vec::new();
        message.encode(&mut bytes);
        self.starter.control.write_all(&bytes).unwrap();
    }

    /// Launches a shell script as attempt 1 of a subtask, unbound, on the rank of the same number.
    pub fn run(&mut self, subtask: u32, script: &str) {
        self.launch(shell_launch(subtask, script));
    }

    pub fn launch(&mut self, launch: AttemptLaunch) {
        self.send(&ToStarter::Launch(Box::new(launch)));
    }

    pub fn stop(&mut self, subtask: u32, attempt: u32, signal: i32) {
        let (subtask, attempt, signal) = (SubtaskId(subtask), Attempt(attempt), signal as u8);
        self.send(&ToStarter::Stop { subtask, attempt, signal });
    }

    /// The next message, starting with those put aside.
    pub fn message(&mut self) -> FromStarter {
        match self.pending.pop_front() {
            Some(message) => message,
            None => self.read_message().expect("a message, not the end"),
        }
    }

    /// Unpacks and acknowledges a numbered report.
    fn acknowledge(&mut self, message: FromStarter) -> FromStarter {
        let FromStarter::Numbered { seq, report } = message else { return message };
        let mut bytes = Vec::new();
        ToStarter::Ack { seq }.encode(&mut bytes);
        let _ = self.starter.control.write_all(&bytes); // The starter may have exited.
        *report
    }

    fn read_message(&mut self) -> Option<FromStarter> {
        loop {
            if let Some((kind, body)) = self.control.next_frame().unwrap() {
                let message = FromStarter::decode(kind, body).unwrap();
                return Some(self.acknowledge(message));
            }
            let mut chunk = [0; 4096];
            match self.starter.control.read(&mut chunk) {
                Ok(0) => return None,
                // The starter has exited with acknowledgements unread.
                Err(e) if e.kind() == std::io::ErrorKind::ConnectionReset => return None,
                read => self.control.push(&chunk[..read.expect("a message before the deadline")]),
            }
        }
    }

    /// The next event on either socket; `None` on timeout or after the output has ended.
    pub fn next(&mut self, limit: Duration) -> Option<HarnessEvent> {
        use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
        loop {
            if let Some((kind, body)) = self.control.next_frame().unwrap() {
                let message = FromStarter::decode(kind, body).unwrap();
                return Some(HarnessEvent::Message(self.acknowledge(message)));
            }
            if let Some((kind, body)) = self.output.next_frame().unwrap() {
                return Some(HarnessEvent::Frame(OutputFrame::decode(kind, body).unwrap()));
            }
            let sockets = [&self.starter.control, &self.starter.output];
            let mut fds = sockets.map(|socket| PollFd::new(socket.as_fd(), PollFlags::POLLIN));
            poll(&mut fds, PollTimeout::try_from(limit).unwrap()).unwrap();
            let [control, output] = fds.map(|fd| fd.any().unwrap());
            let mut chunk = [0; 65536];
            // Output first: the end of the control socket ends both.
            if output {
                let n = self.starter.output.read(&mut chunk).unwrap_or(0);
                self.output.push(&chunk[..n]);
                if n > 0 {
                    continue;
                }
            }
            if control {
                match self.starter.control.read(&mut chunk) {
                    Ok(n) if n > 0 => self.control.push(&chunk[..n]),
                    _ => return Some(HarnessEvent::End),
                }
            } else {
                assert!(!output, "the output ended before the control socket");
                return None;
            }
        }
    }

    /// The first message that `fits`; others are put aside in order.
    pub fn wait_for<T>(&mut self, mut fits: impl FnMut(&FromStarter) -> Option<T>) -> T {
        if let Some((at, found)) = self.pending.iter().enumerate().find_map(|(i, m)| Some((i, fits(m)?))) {
            self.pending.remove(at);
            return found;
        }
        loop {
            let message = self.read_message().expect("a message, not the end");
            match fits(&message) {
                Some(found) => return found,
                None => self.pending.push_back(message),
            }
        }
    }

    pub fn wait_for_start(&mut self, subtask: u32) -> u32 {
        self.wait_for(|m| match m {
            FromStarter::Started { subtask: s, pid, .. } if s.0 == subtask => Some(*pid),
            FromStarter::Ended(EndReport { subtask: s, outcome, .. }) if s.0 == subtask => {
                panic!("not started: {outcome}")
            }
            _ => None,
        })
    }

    pub fn wait_for_end(&mut self, subtask: u32) -> Outcome {
        self.wait_for_end_and_stopped(subtask).0
    }

    /// An attempt's outcome, and whether it was stopped.
    pub fn wait_for_end_and_stopped(&mut self, subtask: u32) -> (Outcome, bool) {
        self.wait_for(|m| match m {
            FromStarter::Ended(EndReport { subtask: s, outcome, stopped, .. }) if s.0 == subtask => {
                Some((*outcome, *stopped))
            }
            _ => None,
        })
    }

    /// Waits until the control socket is closed.
    pub fn wait_for_control_close(&mut self) {
        while self.read_message().is_some() {}
    }

    pub fn frame(&mut self) -> Option<OutputFrame> {
        loop {
            if let Some((kind, body)) = self.output.next_frame().unwrap() {
                return Some(OutputFrame::decode(kind, body).unwrap());
            }
            let mut chunk = [0; 65536];
            match self.starter.output.read(&mut chunk).expect("output before the deadline") {
                0 => return None,
                n => self.output.push(&chunk[..n]),
            }
        }
    }

    /// The next chunk of any rank's standard output. Shells report their children's ends on standard error.
    pub fn next_stdout(&mut self) -> String {
        loop {
            let frame = self.frame().expect("output, not its end");
            if !frame.is_stderr && !frame.bytes.is_empty() {
                return String::from_utf8_lossy(&frame.bytes).into_owned();
            }
        }
    }

    /// All of a subtask's standard output (or error) up to its last frame; other subtasks' are dropped.
    pub fn text(&mut self, subtask: u32, stderr: bool) -> String {
        let mut text = Vec::new();
        loop {
            let frame = self.frame().expect("output, not its end");
            if frame.subtask.0 == subtask && frame.is_stderr == stderr {
                text.extend_from_slice(&frame.bytes);
                if frame.is_last {
                    return String::from_utf8_lossy(&text).into_owned();
                }
            }
        }
    }

    /// Runs a script to its end and returns its output.
    pub fn output_of(&mut self, script: &str) -> String {
        self.run(0, script);
        let text = self.text(0, false);
        assert_eq!(self.wait_for_end(0), Outcome::Exited(0), "{text}");
        text
    }

    /// Sends `Bye`, and waits until the starter has exited by itself.
    pub fn bye(mut self) {
        self.send(&ToStarter::Bye);
        self.wait_for_control_close();
        assert!(self.frame().is_none(), "all output was read");
        // Both sockets close only when the starter ends.
        self.starter.wait().unwrap();
    }

    pub fn wait_end(&self) {
        proc::until("the starter's end", || self.starter.peek_exit().is_some());
    }
}

impl Drop for StarterHarness {
    fn drop(&mut self) {
        // Closing the control socket ends everything; if that fails, the starter is killed.
        let _ = self.starter.control.shutdown(std::net::Shutdown::Both);
        let until = Instant::now() + DEADLINE;
        use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
        // A test may already have reaped the starter.
        while matches!(waitpid(self.starter.pid, Some(WaitPidFlag::WNOHANG)), Ok(WaitStatus::StillAlive)) {
            if Instant::now() > until {
                let _ = self.starter.kill();
                let _ = self.starter.wait();
                break;
            }
            std::thread::yield_now();
        }
        // As dcrun does; a long job has a control group.
        let _ = dc_host::sweep::kill_job_cgroups(self.uuid);
    }
}
