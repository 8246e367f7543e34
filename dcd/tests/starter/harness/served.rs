//! A job whose starter serves a socket, controlled from this process as dcd would. Each test ends what it
//! started: by Close, or by the starter's process id if that fails.

use super::{DEADLINE, proc};
use dc_host::process::calls::{PidFd, signal_process};
use dc_model::wire::{FromStarter, Hello, KnownPhase, Launch, Opening, Output, StarterState, ToStarter};
use dc_model::{Attempt, JobUuid, Outcome, SubtaskId};
use dc_starter::client;
use dc_starter::client::{Control, Event, Life, Lost, OutputEvent, OutputReader, Told};
use dc_test_support::process;
use dc_test_support::sample::{new_job, shell_hello};
use dc_test_support::wait::within;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::Pid;
use std::collections::VecDeque;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub const EXE: &str = env!("CARGO_BIN_EXE_dc-starter");

/// A lease that no test outlives.
pub const LONG: Duration = Duration::from_secs(600);

pub struct Served {
    pub top: TempDir,
    pub dir: PathBuf,
    pub uuid: JobUuid,
    pub hello: Hello,
    pub control: Option<Control>,
    pub told: Option<Told>,
    pub state: Option<StarterState>,
    pub pid: i32,
    pending: VecDeque<Event>,
}

/// Creates a job's directory below `top`, and the Hello for its starter, with a shell as the kernel.
pub fn job_dir(top: &Path) -> (PathBuf, JobUuid, Hello) {
    let uuid = new_job();
    let dir = top.join("jobs").join(uuid.to_string());
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).unwrap();
    for sub in ["ckpt", "result"] {
        std::fs::create_dir(dir.join(sub)).unwrap();
    }
    let hello = hello(uuid, &dir);
    (dir, uuid, hello)
}

pub fn hello(uuid: JobUuid, dir: &Path) -> Hello {
    Hello { ranks: 64, ..shell_hello(uuid, dir) }
}

impl Served {
    pub fn start() -> Self {
        Self::with(LONG, |_| {})
    }

    pub fn with(first_lease: Duration, change: impl FnOnce(&mut Hello)) -> Self {
        Self::started_by(change, |uuid, dir| {
            client::start(Path::new(EXE), uuid, dir, first_lease).unwrap().wait().unwrap();
        })
    }

    /// Starts a starter that believes it runs in a Slurm step.
    pub fn in_slurm() -> Self {
        Self::started_by(
            |_| {},
            |_, dir| {
                let mut starter = std::process::Command::new(EXE);
                assert!(
                    starter.arg("serve").arg(dir).env("SLURMD_NODENAME", "n1").status().unwrap().success()
                );
            },
        )
    }

    fn started_by(change: impl FnOnce(&mut Hello), start: impl FnOnce(JobUuid, &Path)) -> Self {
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
            told: None,
            state: None,
            pid: 0,
            pending: VecDeque::new(),
        };
        it.join();
        it.greet();
        it
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Connects, and reads the starter's state.
    pub fn join(&mut self) -> StarterState {
        self.pending.clear();
        self.control = Some(Control::connect(&self.dir, self.told).unwrap());
        let Event::State(state) = self.fresh().unwrap() else { panic!("the state comes first") };
        self.pid = state.pid as i32;
        self.state = Some((*state).clone());
        *state
    }

    pub fn leave(&mut self) {
        self.control = None;
        self.pending.clear();
    }

    pub fn greet(&mut self) {
        self.send(&ToStarter::Hello(Box::new(self.hello.clone())));
        self.wait_for(|event| matches!(event, Event::Said(FromStarter::Ready { .. })).then_some(()));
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

    pub fn launch(&mut self, launch: Launch) {
        self.send(&ToStarter::Launch(Box::new(launch)));
    }

    pub fn run(&mut self, subtask: u32, script: &str) {
        self.launch(super::shell(subtask, script));
    }

    /// The next event, ignoring those put aside.
    pub fn fresh(&mut self) -> Result<Event, Lost> {
        let control = self.control.as_mut().unwrap();
        let until = Instant::now() + DEADLINE;
        loop {
            if let Some(event) = control.next_event()? {
                self.told = control.told();
                return Ok(event);
            }
            let left = until.checked_duration_since(Instant::now()).expect("an event before the deadline");
            let mut fds = [PollFd::new(control.as_fd(), PollFlags::POLLIN)];
            poll(&mut fds, PollTimeout::try_from(left).unwrap()).unwrap();
            control.on_readable();
        }
    }

    /// The first event that fits; others are put aside in order.
    pub fn wait_for<T>(&mut self, mut fits: impl FnMut(&Event) -> Option<T>) -> T {
        if let Some((at, found)) = self.pending.iter().enumerate().find_map(|(i, e)| Some((i, fits(e)?))) {
            self.pending.remove(at);
            return found;
        }
        loop {
            let event = self.fresh().unwrap();
            match fits(&event) {
                Some(found) => return found,
                None => self.pending.push_back(event),
            }
        }
    }

    pub fn lost(&mut self) -> Lost {
        loop {
            if let Err(lost) = self.fresh() {
                return lost;
            }
        }
    }

    pub fn started(&mut self, subtask: u32) -> i32 {
        self.wait_for(|event| match event {
            Event::Report { report: FromStarter::Started { subtask: s, pid, .. }, .. } if s.0 == subtask => {
                Some(*pid as i32)
            }
            _ => None,
        })
    }

    /// The end of an attempt: the report's sequence number, the outcome, and whether it was stopped.
    pub fn ended(&mut self, subtask: u32, attempt: u32) -> (u64, Outcome, bool) {
        let key = (SubtaskId(subtask), Attempt(attempt));
        self.wait_for(|event| match event {
            Event::Report { seq, report: FromStarter::Ended { subtask, attempt, outcome, stopped, .. } }
                if (*subtask, *attempt) == key =>
            {
                Some((*seq, *outcome, *stopped))
            }
            _ => None,
        })
    }

    pub fn notice(&mut self, part: &str) -> String {
        self.wait_for(|event| match event {
            Event::Report { report: FromStarter::Notice { text }, .. } if text.contains(part) => {
                Some(text.clone())
            }
            _ => None,
        })
    }

    pub fn ack(&mut self, seq: u64) {
        self.send(&ToStarter::Ack { seq });
    }

    pub fn phase(&self, subtask: u32) -> Option<KnownPhase> {
        let state = self.state.as_ref().unwrap();
        state.attempts.iter().find(|known| known.subtask.0 == subtask).map(|known| known.phase)
    }

    /// Waits until the starter has ended and removed its files.
    pub fn wait_gone(&self) {
        proc::until("the starter's end", || !process::lives(self.pid));
        assert_eq!(client::life(&self.dir).unwrap(), Life::Absent);
    }

    pub fn kill_starter(&self) {
        let pid = Pid::from_raw(self.pid);
        let fd = PidFd::open(pid).unwrap();
        fd.kill().unwrap();
        fd.wait_end(u16::MAX);
    }
}

/// Ends the starter of a directory, if there is one, even if the test failed.
pub struct Ends(pub PathBuf);

impl Drop for Ends {
    fn drop(&mut self) {
        if let Ok(mut control) = Control::connect(&self.0, None) {
            control.send(&ToStarter::Close);
            within(DEADLINE, || (client::life(&self.0).ok() != Some(Life::Alive)).then_some(()));
        }
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        if client::life(&self.dir).ok() == Some(Life::Alive) {
            if let Ok(mut control) = Control::connect(&self.dir, None) {
                control.send(&ToStarter::Close);
            }
            if within(DEADLINE, || (!process::lives(self.pid)).then_some(())).is_none() {
                let _ = signal_process(Pid::from_raw(self.pid), 9);
            }
        }
        let _ = client::clean_up(self.uuid, &self.dir);
    }
}

/// The next event of an output connection; `None` on timeout.
pub fn output_event(reader: &mut OutputReader, limit: Duration) -> Result<Option<OutputEvent>, Lost> {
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

pub fn output_frame(reader: &mut OutputReader) -> (Output, u64) {
    loop {
        match output_event(reader, DEADLINE).unwrap().expect("output before the deadline") {
            OutputEvent::Frame { frame, end } => return (frame, end),
            OutputEvent::From(_) => {}
        }
    }
}

/// The opening message of a control connection, for tests that write raw bytes.
pub const CONTROL: ToStarter = ToStarter::Open(Opening::Control);
