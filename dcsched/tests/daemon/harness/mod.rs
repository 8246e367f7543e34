//! A dcsched in a directory of its own, and clients that talk to it as nodes and commands do.
#![allow(dead_code, clippy::unwrap_used, clippy::expect_used)]

use dc_model::cluster::client::TO_CLIENT;
use dc_model::cluster::node::{FromNode, Held, Incarnation, KillMode, LimitModes, Register, TO_NODE, ToNode};
use dc_model::cluster::{FromClient, ToClient, Wants};
use dc_model::job::JobRecord;
use dc_model::job::RunInputs;
use dc_model::wire::{FrameBuffer, FromStarter, Launch, ToStarter};
use dc_model::{JobUuid, Outcome, Topology};
use dc_net::{Conn, Event, LocalPolicy, Party, Session, Settings, Socket, dial_local};
pub use dc_test_support::wait::DEADLINE;
use dc_test_support::wait::within;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io::{BufRead, BufReader};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// A state directory, a configuration, and the daemon on it.
pub struct Daemon {
    pub dir: PathBuf,
    pub child: Option<Child>,
    pub log: Arc<Mutex<Vec<String>>>,
    /// A command to run dcsched under, such as strace.
    pub under: Vec<String>,
    _tmp: Option<tempfile::TempDir>,
}

impl Daemon {
    pub fn configured(scheduler: &str) -> Self {
        let tmp = tempfile::tempdir().unwrap();
        let mut daemon = Self::in_dir(tmp.path(), scheduler);
        daemon._tmp = Some(tmp);
        daemon
    }

    pub fn in_dir(dir: &Path, scheduler: &str) -> Self {
        let text = format!(
            "[scheduler]\nstate = \"{0}/state\"\nsocket = \"{0}/socket\"\nlease = \"2s\"\n{scheduler}\n",
            dir.display()
        );
        std::fs::write(dir.join("dc.toml"), text).unwrap();
        Self { dir: dir.to_owned(), child: None, log: Arc::default(), under: Vec::new(), _tmp: None }
    }

    pub fn started(scheduler: &str) -> Self {
        let mut daemon = Self::configured(scheduler);
        daemon.start();
        daemon
    }

    pub fn command(&self) -> Command {
        let program = env!("CARGO_BIN_EXE_dcsched");
        let mut command = match self.under.split_first() {
            None => Command::new(program),
            Some((first, rest)) => {
                let mut command = Command::new(first);
                command.args(rest).arg(program);
                command
            }
        };
        command.arg("--config").arg(self.dir.join("dc.toml"));
        command.env_remove("DC_LOG").env_remove("DC_CONFIG");
        command
    }

    /// Starts dcsched and waits until it listens.
    pub fn start(&mut self) {
        assert!(self.try_start(), "dcsched has not begun: {:?}", self.log());
    }

    /// Starts dcsched. Returns false if it exits before it listens.
    pub fn try_start(&mut self) -> bool {
        let mut child = self.command().stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let (tell, told) = std::sync::mpsc::channel();
        let (log, stderr) = (Arc::clone(&self.log), child.stderr.take().unwrap());
        std::thread::spawn(move || {
            for line in BufReader::new(stderr).lines().map_while(Result::ok) {
                let listens = line.contains("listens at") && line.contains("/socket");
                log.lock().unwrap().push(line);
                if listens {
                    let _ = tell.send(());
                }
            }
        });
        self.child = Some(child);
        told.recv_timeout(DEADLINE).is_ok()
    }

    pub fn log(&self) -> Vec<String> {
        self.log.lock().unwrap().clone()
    }

    /// Waits until the log has a line with this text.
    pub fn wait_log(&self, text: &str) -> String {
        self.wait_logs(text, 1)
    }

    /// Waits until the log has `count` lines with this text, and returns the last of them.
    pub fn wait_logs(&self, text: &str, count: usize) -> String {
        within(DEADLINE, || self.log().into_iter().filter(|line| line.contains(text)).nth(count - 1))
            .unwrap_or_else(|| panic!("no line with {text:?} in {:#?}", self.log()))
    }

    pub fn pid(&self) -> nix::unistd::Pid {
        nix::unistd::Pid::from_raw(self.child.as_ref().unwrap().id() as i32)
    }

    pub fn signal(&self, signal: nix::sys::signal::Signal) {
        nix::sys::signal::kill(self.pid(), signal).unwrap();
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ = child.kill();
            let _ = child.wait();
        }
    }

    /// Waits for dcsched to exit, and returns its exit status.
    pub fn wait(&mut self) -> Option<i32> {
        let mut child = self.child.take().unwrap();
        let status = within(DEADLINE, || child.try_wait().unwrap());
        status.unwrap_or_else(|| panic!("it does not end: {:?}", self.log())).code()
    }

    pub fn end(&mut self) {
        self.signal(nix::sys::signal::Signal::SIGTERM);
        assert_eq!(self.wait(), Some(0), "{:?}", self.log());
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.join("socket")
    }

    pub fn client(&self) -> Client {
        Client::connect(&self.socket()).unwrap()
    }

    pub fn node(&self, name: &str, cores: u32) -> Node {
        Node::connect(&self.socket(), name, 1, cores)
    }

    pub fn dump(&self) -> String {
        let out = Command::new(env!("CARGO_BIN_EXE_dcsched"))
            .arg("dump")
            .arg(self.dir.join("state"))
            .output()
            .unwrap();
        assert!(out.status.success(), "{}", String::from_utf8_lossy(&out.stderr));
        String::from_utf8(out.stdout).unwrap()
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("log of dcsched: {:#?}", self.log());
        }
    }
}

/// One side of a connection, with blocking calls.
pub struct Talk {
    pub conn: Conn,
    began: Instant,
}

impl Talk {
    pub fn connect(socket: &Path) -> Result<Self, String> {
        Self::connect_as(socket, dc_model::VERSIONS)
    }

    pub fn connect_as(socket: &Path, versions: dc_model::Versions) -> Result<Self, String> {
        let (stream, credentials) =
            dial_local(socket, &LocalPolicy::Own).map_err(|error| error.to_string())?;
        let session = Session::local(credentials, Self::settings(versions), 0);
        Self::up(Conn::new(Socket::Unix(stream), session))
    }

    pub fn settings(versions: dc_model::Versions) -> Settings {
        let usual = dc_test_support::link::settings(&[Party::Local, Party::Scheduler], &[TO_CLIENT, TO_NODE]);
        Settings { versions, idle_ns: 600_000_000_000, ..usual }
    }

    /// Waits until both sides have authenticated.
    pub fn up(conn: Conn) -> Result<Self, String> {
        let mut talk = Self { conn, began: Instant::now() };
        let until = Instant::now() + DEADLINE;
        while !talk.conn.session().is_up() {
            talk.go_on(until)?;
        }
        Ok(talk)
    }

    fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    /// Waits for the socket, then reads and writes what is possible.
    pub fn go_on(&mut self, until: Instant) -> Result<(), String> {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, self.conn.want_read());
        flags.set(PollFlags::POLLOUT, self.conn.want_write());
        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err("deadline".to_owned());
        }
        let timeout = PollTimeout::try_from(left.as_millis().max(1)).unwrap_or(PollTimeout::MAX);
        let ready = {
            let mut fds = [PollFd::new(self.conn.as_fd(), flags)];
            poll(&mut fds, timeout).unwrap();
            fds[0].revents().unwrap()
        };
        let now = self.now();
        if ready.contains(PollFlags::POLLOUT) {
            self.conn.on_writable(now).map_err(|error| error.to_string())?;
        }
        if ready.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
            self.conn.on_readable(now).map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    pub fn send(&mut self, kind: u8, body: &[u8]) -> Result<(), String> {
        self.conn.send(kind, body).map_err(|error| error.to_string())?;
        let until = Instant::now() + DEADLINE;
        while self.conn.want_write() {
            let now = self.now();
            self.conn.on_writable(now).map_err(|error| error.to_string())?;
            if self.conn.want_write() {
                self.go_on(until)?;
            }
        }
        Ok(())
    }

    pub fn next(&mut self) -> Result<Option<(u8, Vec<u8>)>, String> {
        loop {
            match self.conn.next_event().map_err(|error| error.to_string())? {
                None => return Ok(None),
                Some(Event::Frame { kind, body }) => return Ok(Some((kind, body.to_vec()))),
                Some(Event::Ended { text }) => return Err(format!("ended: {text}")),
                Some(_) => {}
            }
        }
    }

    pub fn receive(&mut self, until: Instant) -> Result<(u8, Vec<u8>), String> {
        loop {
            if let Some(got) = self.next()? {
                return Ok(got);
            }
            self.go_on(until)?;
        }
    }
}

pub struct Client {
    pub talk: Talk,
    request: u64,
}

impl Client {
    pub fn connect(socket: &Path) -> Result<Self, String> {
        Talk::connect(socket).map(Self::over)
    }

    pub fn over(talk: Talk) -> Self {
        Self { talk, request: 0 }
    }

    pub fn number(&mut self) -> u64 {
        self.request += 1;
        self.request
    }

    pub fn send(&mut self, message: &FromClient) -> Result<(), String> {
        self.talk.send(message.kind(), &message.body())
    }

    pub fn receive(&mut self) -> Result<ToClient, String> {
        let (kind, body) = self.talk.receive(Instant::now() + DEADLINE)?;
        Ok(ToClient::decode(kind, &body).unwrap())
    }

    /// The next message that is an answer to a request.
    pub fn answer(&mut self) -> Result<ToClient, String> {
        loop {
            let message = self.receive()?;
            let told = matches!(
                message,
                ToClient::Records { .. }
                    | ToClient::Report { .. }
                    | ToClient::Ended { .. }
                    | ToClient::Merge { .. }
                    | ToClient::Nodes { request: 0, .. }
            );
            if !told {
                return Ok(message);
            }
        }
    }

    pub fn submit(&mut self, key: [u8; 16], record: &JobRecord) -> Result<ToClient, String> {
        self.submit_as(key, record, wants())
    }

    pub fn submit_as(&mut self, key: [u8; 16], record: &JobRecord, wants: Wants) -> Result<ToClient, String> {
        let request = self.number();
        let record = dc_spool::job::encode(record);
        self.send(&FromClient::Submit { request, key, wants: Box::new(wants), record })?;
        self.answer()
    }

    /// Submits a job that must be accepted, and returns its id.
    pub fn submitted(&mut self, record: &JobRecord) -> u64 {
        match self.submit(record.uuid.0, record).unwrap() {
            ToClient::Accepted { id, uuid, .. } => {
                assert_eq!(uuid, record.uuid);
                id
            }
            other => panic!("{other:?}"),
        }
    }
}

pub fn wants() -> Wants {
    let inputs = RunInputs::default();
    Wants { detached: true, inputs: inputs.encode(), ..Wants::default() }
}

pub fn uuid(n: u64) -> JobUuid {
    let mut bytes = [0x5a; 16];
    bytes[..8].copy_from_slice(&n.to_be_bytes());
    JobUuid(bytes)
}

/// A job with this many subtasks.
pub fn record(n: u64, subtasks: u32) -> JobRecord {
    let mut record =
        JobRecord { name: format!("job-{n}"), ..dc_test_support::sample::record(uuid(n), subtasks) };
    record.options.grace_ms = 1000;
    record
}

/// A node of the cluster whose starters carry out orders at once.
pub struct Node {
    pub talk: Talk,
    pub name: String,
    pub number: u32,
    pub lease_ms: u64,
    beats: u64,
    seq: u64,
}

/// A message from the scheduler to a node.
#[derive(Debug)]
pub enum Told {
    Opened(JobUuid),
    Launch(JobUuid, Box<Launch>),
    Order(JobUuid, ToStarter),
    Acknowledged(JobUuid, u64),
    Closed(JobUuid, bool),
    Lease(u64),
    Welcome,
    Keys { all: bool, gone: Vec<String>, lines: Vec<String> },
}

pub fn registration(name: &str, start: u64, cores: u32) -> Register {
    Register {
        position: None,
        name: name.to_owned(),
        incarnation: Incarnation { boot: [1; 16], start, home: [1; 16] },
        up_ns: 0,
        epoch_seen: 0,
        address: "127.0.0.1:7".to_owned(),
        topology: Topology::uniform(cores, cores, cores),
        threads_all: cores,
        cores_all: cores,
        packages: 1,
        synthetic: true,
        speed_permille: 1000,
        memory_max_bytes: 0,
        kill: KillMode::Cgroup2,
        limits: LimitModes::default(),
        load_centi: 0,
        version: "test".to_owned(),
        keys: [0; 32],
        devices: Vec::new(),
    }
}

impl Node {
    pub fn connect(socket: &Path, name: &str, start: u64, cores: u32) -> Self {
        Self::try_connect(socket, registration(name, start, cores), &[]).unwrap()
    }

    /// Registers, and reports what the node runs.
    pub fn try_connect(
        socket: &Path,
        register: Register,
        running: &[(JobUuid, u64, Vec<Held>)],
    ) -> Result<Self, String> {
        Self::try_over(Talk::connect(socket)?, register, running)
    }

    pub fn try_over(
        talk: Talk,
        register: Register,
        running: &[(JobUuid, u64, Vec<Held>)],
    ) -> Result<Self, String> {
        let name = register.name.clone();
        let mut node = Self { talk, name, number: 0, lease_ms: 0, beats: 0, seq: 0 };
        node.send(&FromNode::Register(Box::new(register)))?;
        for (job, starter, held) in running {
            node.send(&FromNode::Running { job: *job, starter: *starter, held: held.clone() })?;
        }
        // A refused node's connection may be closed already: the next message says why.
        let _ = node.send(&FromNode::Settled);
        while node.number == 0 {
            node.told()?;
        }
        Ok(node)
    }

    pub fn send(&mut self, message: &FromNode) -> Result<(), String> {
        self.talk.send(message.kind(), &message.body())
    }

    pub fn beat(&mut self) -> Result<(), String> {
        self.beats += 1;
        let number = self.beats;
        self.send(&FromNode::Heartbeat {
            number,
            load_centi: 1,
            ranks: 0,
            done: 0,
            memory_free_bytes: 0,
            spool_percent: 0,
            up_ns: 0,
            unix_ms: 0,
        })
    }

    pub fn told(&mut self) -> Result<Vec<Told>, String> {
        let (kind, body) = self.talk.receive(Instant::now() + DEADLINE)?;
        Ok(self.take(kind, &body))
    }

    pub fn take(&mut self, kind: u8, body: &[u8]) -> Vec<Told> {
        match ToNode::decode(kind, body).unwrap() {
            ToNode::Terms(_) | ToNode::Position(_) | ToNode::Fetch { .. } => Vec::new(),
            ToNode::Welcome { node, lease_ms, .. } => {
                (self.number, self.lease_ms) = (node, lease_ms);
                vec![Told::Welcome]
            }
            ToNode::Lease { number } => vec![Told::Lease(number)],
            ToNode::Open { job, record, hello, .. } => {
                let record = dc_spool::job::decode(&record).unwrap();
                assert_eq!(record.uuid, job);
                let frames = frames(&hello);
                assert!(matches!(&frames[..], [ToStarter::Hello(hello)] if hello.job == job));
                vec![Told::Opened(job)]
            }
            ToNode::Order { job, frames: bytes } => {
                let told = |frame| match frame {
                    ToStarter::Launch(launch) => Told::Launch(job, launch),
                    other => Told::Order(job, other),
                };
                frames(&bytes).into_iter().map(told).collect()
            }
            ToNode::Acknowledge { job, seq, .. } => vec![Told::Acknowledged(job, seq)],
            ToNode::Close { job, remove } => vec![Told::Closed(job, remove)],
            ToNode::Peers { .. } => Vec::new(),
            ToNode::Keys { all, gone, lines } => vec![Told::Keys { all, gone, lines }],
        }
    }

    pub fn report(&mut self, job: JobUuid, report: &FromStarter) -> Result<u64, String> {
        let mut frame = Vec::new();
        report.encode(&mut frame);
        self.seq += 1;
        let seq = self.seq;
        self.send(&FromNode::Report { job, starter: 1, seq, frame })?;
        Ok(seq)
    }

    /// Reports that an attempt has started and succeeded.
    pub fn run(&mut self, job: JobUuid, launch: &Launch) -> Result<u64, String> {
        let (subtask, attempt) = (launch.subtask, launch.attempt);
        self.report(job, &FromStarter::Started { subtask, attempt, pid: 1, from: None })?;
        self.report(job, &ended(launch, Outcome::Exited(0)))
    }

    /// Works until this many subtasks are done and acknowledged.
    pub fn work(&mut self, count: usize) -> Result<(), String> {
        let (mut done, mut last, mut acknowledged) = (0, 0, 0);
        let mut beaten = Instant::now();
        while done < count || acknowledged < last {
            let beat_at = beaten + Duration::from_millis(300);
            let (kind, body) = match self.talk.receive(beat_at) {
                Ok(message) => message,
                Err(_) if Instant::now() >= beat_at => {
                    self.beat()?;
                    beaten = Instant::now();
                    continue;
                }
                Err(error) => return Err(error),
            };
            for told in self.take(kind, &body) {
                match told {
                    Told::Launch(job, launch) => {
                        last = self.run(job, &launch)?;
                        done += 1;
                    }
                    Told::Acknowledged(_, seq) => acknowledged = seq,
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

pub fn ended(launch: &Launch, outcome: Outcome) -> FromStarter {
    FromStarter::Ended {
        subtask: launch.subtask,
        attempt: launch.attempt,
        outcome,
        ran_ns: 1_000_000,
        stopped: false,
        checkpoint: None,
        progress_cells: 0,
        result: None,
        memory_short: false,
        usage: Default::default(),
    }
}

pub fn frames(bytes: &[u8]) -> Vec<ToStarter> {
    let mut buffer = FrameBuffer::default();
    buffer.push(bytes);
    let mut all = Vec::new();
    while let Some((kind, body)) = buffer.next_frame().unwrap() {
        all.push(ToStarter::decode(kind, body).unwrap());
    }
    assert!(!buffer.is_partial());
    all
}
