//! A job whose starter serves a socket, controlled from this process as dcd would. Each test ends what it
//! started: by Close, or by the starter's process id if that fails.

use super::{DEADLINE, proc};
use dc_host::process::syscalls::{PidFd, signal_process};
use dc_model::wire::{
    AttemptLaunch, EndReport, FromStarter, OutputFrame, StarterAttemptPhase, StarterConnectionKind,
    StarterHello, StarterState, ToStarter,
};
use dc_model::{Attempt, JobUuid, Outcome, SubtaskId};
use dc_starter::client;
use dc_starter::client::{
    ReportCursor, StarterControlClient, StarterControlEvent, StarterDisconnect, StarterLiveness,
    StarterOutputEvent, StarterOutputReader,
};
use dc_test_support::process;
use dc_test_support::sample::{shell_hello, unique_job_uuid};
use dc_test_support::wait::within;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::Pid;
use std::collections::VecDeque;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub const STARTER_EXE: &str = env!("CARGO_BIN_EXE_dc-starter");

/// A lease that no test outlives.
pub const LONG_LEASE: Duration = Duration::from_secs(600);

pub struct ServingStarterHarness {
    pub top: TempDir,
    pub dir: PathBuf,
    pub uuid: JobUuid,
    pub hello: StarterHello,
    pub control: Option<StarterControlClient>,
    pub last_report: Option<ReportCursor>,
    pub state: Option<StarterState>,
    pub pid: i32,
    pending: VecDeque<StarterControlEvent>,
}

/// Creates a job's directory below `top`, and the Hello for its starter, with a shell as the kernel.
pub fn job_dir(top: &Path) -> (PathBuf, JobUuid, StarterHello) {
    let uuid = unique_job_uuid();
    let dir = top.join("jobs").join(uuid.to_string());
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).unwrap();
    for sub in ["ckpt", "result"] {
        std::fs::create_dir(dir.join(sub)).unwrap();
    }
    let hello = hello(uuid, &dir);
    (dir, uuid, hello)
}

pub fn hello(uuid: JobUuid, dir: &Path) -> StarterHello {
    StarterHello { ranks: 64, ..shell_hello(uuid, dir) }
}

impl ServingStarterHarness {
    pub fn start() -> Self {
        Self::with(LONG_LEASE, |_| {})
    }

    pub fn with(first_lease: Duration, change: impl FnOnce(&mut StarterHello)) -> Self {
        Self::started_by(change, |uuid, dir| {
            client::start(Path::new(STARTER_EXE), uuid, dir, first_lease).unwrap().wait().unwrap();
        })
    }

    /// Starts a starter that believes it runs in a Slurm step.
    pub fn in_slurm() -> Self {
        Self::started_by(
            |_| {},
            |_, dir| {
                let mut starter = std::process::Command::new(STARTER_EXE);
                assert!(
                    starter.arg("serve").arg(dir).env("SLURMD_NODENAME", "n1").status().unwrap().success()
                );
            },
        )
    }

    fn started_by(change: impl FnOnce(&mut StarterHello), start: impl FnOnce(JobUuid, &Path)) -> Self {
        let top = tempfile::tempdir().unwrap();
        let (dir, uuid, mut hello) = job_dir(top.path());
        change(&mut hello);
        start(uuid, &dir);
        let mut it = Self {
            top,
            dir,
            uuid,
            hello,
            control: None,
            last_report: None,
            state: None,
            pid: 0,
            pending: VecDeque::new(),
        };
        it.connect();
        it.send_hello();
        it
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Connects, and reads the starter's state.
    pub fn connect(&mut self) -> StarterState {
        self.pending.clear();
        self.control = Some(StarterControlClient::connect(&self.dir, self.last_report).unwrap());
        let StarterControlEvent::State(state) = self.read_event().unwrap() else {
            panic!("the state comes first")
        };
        self.pid = state.pid as i32;
        self.state = Some((*state).clone());
        *state
    }

    pub fn disconnect(&mut self) {
        self.control = None;
        self.pending.clear();
    }

    pub fn send_hello(&mut self) {
        self.send(&ToStarter::Hello(Box::new(self.hello.clone())));
        self.wait_for(|event| {
            matches!(event, StarterControlEvent::Transient(FromStarter::Ready { .. })).then_some(())
        });
    }

    pub fn send(&mut self, message: &ToStarter) {
        let control = self.control.as_mut().unwrap();
        control.send(message);
        while control.want_write() {
            let mut fds = [PollFd::new(control.as_fd(), PollFlags::POLLOUT)];
            poll(&mut fds, PollTimeout::try_from(DEADLINE).unwrap()).unwrap();
            control.on_writable();
        }
    }

    pub fn lease(&mut self, length: Duration) {
        let now = nix::time::clock_gettime(nix::time::ClockId::CLOCK_BOOTTIME).unwrap();
        let now_ns = now.tv_sec() as u64 * 1_000_000_000 + now.tv_nsec() as u64;
        self.send(&ToStarter::Lease { until_boottime_ns: now_ns + length.as_nanos() as u64 });
    }

    pub fn launch(&mut self, launch: AttemptLaunch) {
        self.send(&ToStarter::Launch(Box::new(launch)));
    }

    pub fn run(&mut self, subtask: u32, script: &str) {
        self.launch(super::shell_launch(subtask, script));
    }

    /// The next event, ignoring those put aside.
    pub fn read_event(&mut self) -> Result<StarterControlEvent, StarterDisconnect> {
        let control = self.control.as_mut().unwrap();
        let until = Instant::now() + DEADLINE;
        loop {
            if let Some(event) = control.next_event()? {
                self.last_report = control.cursor();
                return Ok(event);
            }
            let left = until.checked_duration_since(Instant::now()).expect("an event before the deadline");
            let mut fds = [PollFd::new(control.as_fd(), PollFlags::POLLIN)];
            poll(&mut fds, PollTimeout::try_from(left).unwrap()).unwrap();
            control.on_readable();
        }
    }

    /// The first event that fits; others are put aside in order.
    pub fn wait_for<T>(&mut self, mut fits: impl FnMut(&StarterControlEvent) -> Option<T>) -> T {
        if let Some((at, found)) = self.pending.iter().enumerate().find_map(|(i, e)| Some((i, fits(e)?))) {
            self.pending.remove(at);
            return found;
        }
        loop {
            let event = self.read_event().unwrap();
            match fits(&event) {
                Some(found) => return found,
                None => self.pending.push_back(event),
            }
        }
    }

    pub fn wait_for_disconnect(&mut self) -> StarterDisconnect {
        loop {
            if let Err(error) = self.read_event() {
                return error;
            }
        }
    }

    pub fn wait_for_start(&mut self, subtask: u32) -> i32 {
        self.wait_for(|event| match event {
            StarterControlEvent::Report { report: FromStarter::Started { subtask: s, pid, .. }, .. }
                if s.0 == subtask =>
            {
                Some(*pid as i32)
            }
            _ => None,
        })
    }

    /// The end of an attempt: the report's sequence number, the outcome, and whether it was stopped.
    pub fn wait_for_end(&mut self, subtask: u32, attempt: u32) -> (u64, Outcome, bool) {
        let key = (SubtaskId(subtask), Attempt(attempt));
        self.wait_for(|event| match event {
            StarterControlEvent::Report {
                seq,
                report: FromStarter::Ended(EndReport { subtask, attempt, outcome, stopped, .. }),
            } if (*subtask, *attempt) == key => Some((*seq, *outcome, *stopped)),
            _ => None,
        })
    }

    pub fn notice(&mut self, part: &str) -> String {
        self.wait_for(|event| match event {
            StarterControlEvent::Report { report: FromStarter::Notice { text }, .. }
                if text.contains(part) =>
            {
                Some(text.clone())
            }
            _ => None,
        })
    }

    pub fn ack(&mut self, seq: u64) {
        self.send(&ToStarter::Ack { seq });
    }

    pub fn phase(&self, subtask: u32) -> Option<StarterAttemptPhase> {
        let state = self.state.as_ref().unwrap();
        state.attempts.iter().find(|known| known.subtask.0 == subtask).map(|known| known.phase)
    }

    /// Waits until the starter has ended and removed its files.
    pub fn wait_gone(&self) {
        proc::until("the starter's end", || !process::is_alive(self.pid));
        assert_eq!(client::starter_liveness(&self.dir).unwrap(), StarterLiveness::Absent);
    }

    pub fn kill_starter(&self) {
        let pid = Pid::from_raw(self.pid);
        let fd = PidFd::open(pid).unwrap();
        fd.kill().unwrap();
        fd.wait_for_exit(u16::MAX);
    }
}

/// Ends the starter of a directory, if there is one, even if the test failed.
pub struct StarterCloseGuard(pub PathBuf);

impl Drop for StarterCloseGuard {
    fn drop(&mut self) {
        if let Ok(mut control) = StarterControlClient::connect(&self.0, None) {
            control.send(&ToStarter::Close);
            within(DEADLINE, || {
                (client::starter_liveness(&self.0).ok() != Some(StarterLiveness::Alive)).then_some(())
            });
        }
    }
}

impl Drop for ServingStarterHarness {
    fn drop(&mut self) {
        if client::starter_liveness(&self.dir).ok() == Some(StarterLiveness::Alive) {
            if let Ok(mut control) = StarterControlClient::connect(&self.dir, None) {
                control.send(&ToStarter::Close);
            }
            if within(DEADLINE, || (!process::is_alive(self.pid)).then_some(())).is_none() {
                let _ = signal_process(Pid::from_raw(self.pid), 9);
            }
        }
        let _ = client::clean_up_dead_starter(self.uuid, &self.dir);
    }
}

/// The next event of an output connection; `None` on timeout.
pub fn output_event(
    reader: &mut StarterOutputReader,
    limit: Duration,
) -> Result<Option<StarterOutputEvent>, StarterDisconnect> {
    let until = Instant::now() + limit;
    loop {
        if let Some(event) = reader.next_event()? {
            return Ok(Some(event));
        }
        let Some(left) = until.checked_duration_since(Instant::now()) else { return Ok(None) };
        let mut fds = [PollFd::new(reader.as_fd(), PollFlags::POLLIN)];
        poll(&mut fds, PollTimeout::try_from(left).unwrap()).unwrap();
        reader.on_readable();
    }
}

pub fn output_frame(reader: &mut StarterOutputReader) -> (OutputFrame, u64) {
    loop {
        match output_event(reader, DEADLINE).unwrap().expect("output before the deadline") {
            StarterOutputEvent::Frame { frame, end } => return (frame, end),
            StarterOutputEvent::StartOffset(_) => {}
        }
    }
}

/// The opening message of a control connection, for tests that write raw bytes.
pub const CONTROL: ToStarter = ToStarter::Open(StarterConnectionKind::Control);
