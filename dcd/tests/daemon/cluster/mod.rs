//! A scripted scheduler for tests, and real dcds with real starters and processes. Each test ends what it
//! started, by process id. Every wait has a deadline and says what it waited for.
#![allow(dead_code, clippy::unwrap_used, clippy::expect_used)]

use dc_model::cluster::node::{FROM_NODE, FromNode, Held, Register, ToNode};
use dc_model::job::JobRecord;
use dc_model::wire::{FrameBuffer, FromStarter, Hello, Launch, Sink, StreamPlan, ToStarter};
use dc_model::{Attempt, JobUuid, Outcome};
use dc_net::{
    Acceptor, Admission, Caps, ClusterId, Conn, Endpoint, Event, Gate, KeyPair, LocalListener, LocalPolicy,
    Name, Party, Peer, PeersFile, Role, Session, Settings, Socket, UnixSeconds,
};
use dc_test_support::process::tagged;
use dc_test_support::sample::{self, new_job};
use dc_test_support::wait::{holds_within, within};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::collections::VecDeque;
use std::io::{BufRead, BufReader};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Longer than anything takes on a loaded machine.
pub const DEADLINE: Duration = Duration::from_secs(30);

/// The scheduler's end of one connection.
pub struct Talk {
    pub conn: Conn,
    pub epoch: u32,
    pub lease_ms: u64,
    pub heartbeat_ms: u64,
    pub grants: bool,
    pub heartbeats: u64,
    came: VecDeque<FromNode>,
    over: Option<String>,
}

enum Listener {
    Local(LocalListener),
    Tls { acceptor: Acceptor, endpoint: Endpoint, peers: PeersFile },
}

pub struct Sched {
    listener: Listener,
    pub dir: TempDir,
    began: Instant,
}

fn settings() -> Settings {
    dc_test_support::link::settings(&[Party::Node, Party::Local], &[FROM_NODE])
}

pub fn name(text: &str) -> Name {
    Name::parse(text).unwrap()
}

fn peer(role: Role, text: &str, pair: &KeyPair) -> Peer {
    Peer { fingerprint: pair.fingerprint(), role, name: name(text), not_after: None, owner: None }
}

impl Sched {
    pub fn local() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let listener = LocalListener::bind(&dir.path().join("sched.sock"), LocalPolicy::Own).unwrap();
        Self { listener: Listener::Local(listener), dir, began: Instant::now() }
    }

    /// On loopback with TLS; the directory has keys for `node` and `client`.
    pub fn tls() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [sched, node, client] = std::array::from_fn(|_| KeyPair::generate().unwrap());
        let mut peers = PeersFile::create(&dir.path().join("peers"), ClusterId::random().unwrap()).unwrap();
        peers.try_add(peer(Role::Scheduler, "sched", &sched)).unwrap();
        peers.try_add(peer(Role::Node, "a", &node)).unwrap();
        peers.try_add(peer(Role::Client, "ann", &client)).unwrap();
        node.write_new(&dir.path().join("node.key")).unwrap();
        client.write_new(&dir.path().join("client.key")).unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let acceptor = Acceptor::new(listener, Gate::new(Caps::default())).unwrap();
        let listener = Listener::Tls { acceptor, endpoint: Endpoint::new(&sched).unwrap(), peers };
        Self { listener, dir, began: Instant::now() }
    }

    /// The scheduler's address as a node's dc.toml has it.
    pub fn address(&self) -> String {
        match &self.listener {
            Listener::Local(listener) => listener.path().to_str().unwrap().to_owned(),
            Listener::Tls { acceptor, .. } => acceptor.local_addr().unwrap().to_string(),
        }
    }

    /// The fingerprint of the node's key, as commands expect it.
    pub fn node_key(&self) -> dc_net::Fingerprint {
        KeyPair::read(&self.dir.path().join("node.key")).unwrap().fingerprint()
    }

    fn now_ns(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }

    /// Accepts the next node that connects, and reads its registration.
    pub fn accept(&mut self) -> (Talk, Register) {
        let end = Instant::now() + DEADLINE;
        loop {
            let left = end.saturating_duration_since(Instant::now());
            assert!(!left.is_zero(), "waited for a node to dial in vain");
            let fd = match &self.listener {
                Listener::Local(listener) => listener.as_fd(),
                Listener::Tls { acceptor, .. } => acceptor.as_fd(),
            };
            let mut fds = [PollFd::new(fd, PollFlags::POLLIN)];
            poll(&mut fds, PollTimeout::try_from(left).unwrap()).unwrap();
            let now = self.now_ns();
            let conn = match &mut self.listener {
                Listener::Local(listener) => listener.accept().unwrap().map(|(stream, who)| {
                    Conn::new(Socket::Unix(stream), Session::local(who, settings(), now))
                }),
                Listener::Tls { acceptor, endpoint, peers } => {
                    let admission = Admission::of(peers.peers(), &[Role::Node]);
                    acceptor
                        .accept(endpoint, &admission, &settings(), now, UnixSeconds::now())
                        .unwrap()
                        .map(|c| c.0)
                }
            };
            let Some(conn) = conn else { continue };
            let mut talk = Talk {
                conn,
                epoch: 1,
                lease_ms: 20_000,
                heartbeat_ms: 200,
                grants: true,
                heartbeats: 0,
                came: VecDeque::new(),
                over: None,
            };
            match talk.next() {
                FromNode::Register(register) => return (talk, *register),
                other => panic!("a registration was to come first, not {other:?}"),
            }
        }
    }

    /// Accepts and welcomes a node; returns its messages up to `Settled`. Reports are left for later.
    pub fn settle(&mut self, epoch: u32) -> (Talk, Register, Vec<FromNode>) {
        self.settle_with(epoch, 20_000)
    }

    pub fn settle_with(&mut self, epoch: u32, lease_ms: u64) -> (Talk, Register, Vec<FromNode>) {
        let (mut talk, register) = self.accept();
        talk.lease_ms = lease_ms;
        talk.epoch = epoch;
        talk.welcome();
        let (mut told, mut reports) = (Vec::new(), VecDeque::new());
        loop {
            match talk.next() {
                FromNode::Settled => {
                    reports.append(&mut talk.came);
                    talk.came = reports;
                    return (talk, register, told);
                }
                report @ FromNode::Report { .. } => reports.push_back(report),
                other => told.push(other),
            }
        }
    }
}

impl Talk {
    pub fn welcome(&mut self) {
        let (epoch, lease_ms, heartbeat_ms) = (self.epoch, self.lease_ms, self.heartbeat_ms);
        self.send(&ToNode::Welcome { epoch, node: 1, lease_ms, heartbeat_ms });
    }

    pub fn send(&mut self, message: &ToNode) {
        self.send_raw(message.kind(), &message.body());
    }

    pub fn send_raw(&mut self, kind: u8, body: &[u8]) {
        self.conn.send(kind, body).unwrap();
        while self.conn.want_write() {
            if self.conn.on_writable(1).is_err() {
                return;
            }
            let mut fds = [PollFd::new(self.conn.as_fd(), PollFlags::POLLOUT)];
            if self.conn.want_write() {
                poll(&mut fds, PollTimeout::try_from(DEADLINE).unwrap()).unwrap();
            }
        }
    }

    /// The next message other than a heartbeat; heartbeats are answered.
    pub fn next(&mut self) -> FromNode {
        match self.maybe_next(DEADLINE) {
            Some(message) => message,
            None => panic!("a message was to come: {:?}", self.over),
        }
    }

    /// Like [`FakeSchedulerSession::next`], but returns `None` on timeout or when the connection is closed.
    pub fn maybe_next(&mut self, within: Duration) -> Option<FromNode> {
        let end = Instant::now() + within;
        loop {
            while let Some(message) = self.came.pop_front() {
                match message {
                    FromNode::Heartbeat { number, .. } => {
                        self.heartbeats += 1;
                        if self.grants && self.over.is_none() {
                            self.send(&ToNode::Lease { number });
                        }
                    }
                    other => return Some(other),
                }
            }
            let left = end.saturating_duration_since(Instant::now());
            if left.is_zero() || self.over.is_some() {
                return None;
            }
            self.read(left);
        }
    }

    fn read(&mut self, within: Duration) {
        let mut flags = PollFlags::POLLIN;
        flags.set(PollFlags::POLLOUT, self.conn.want_write());
        let mut fds = [PollFd::new(self.conn.as_fd(), flags)];
        poll(&mut fds, PollTimeout::try_from(within).unwrap()).unwrap();
        if self.conn.want_write()
            && let Err(error) = self.conn.on_writable(1)
        {
            self.over = Some(error.to_string());
        }
        if let Err(error) = self.conn.on_readable(1) {
            self.over = Some(error.to_string());
        }
        loop {
            match self.conn.next_event() {
                Ok(Some(Event::Frame { kind, body })) => {
                    self.came.push_back(FromNode::decode(kind, body).unwrap())
                }
                Ok(Some(Event::Ended { text })) => self.over = Some(format!("ended: {text}")),
                Ok(Some(_)) => {}
                Ok(None) => return,
                Err(error) => return self.over = Some(error.to_string()),
            }
        }
    }

    /// Waits until the node closes the connection; returns its reason.
    pub fn is_refused(&mut self) -> String {
        let end = Instant::now() + DEADLINE;
        while self.over.is_none() {
            assert!(Instant::now() < end, "the connection was to end");
            let _ = self.maybe_next(DEADLINE);
        }
        self.over.clone().unwrap()
    }

    /// Answers heartbeats for a while.
    pub fn idle(&mut self, time: Duration) -> Vec<FromNode> {
        let end = Instant::now() + time;
        let mut came = Vec::new();
        while let Some(message) = self.maybe_next(end.saturating_duration_since(Instant::now())) {
            came.push(message);
        }
        came
    }

    pub fn open(&mut self, job: &TestJob) {
        self.send(&job.open());
    }

    pub fn order(&mut self, job: JobUuid, orders: &[ToStarter]) {
        let mut frames = Vec::new();
        orders.iter().for_each(|order| order.encode(&mut frames));
        self.send(&ToNode::Order { job, frames });
    }

    /// The next report of this job: starter, sequence number, report.
    pub fn report(&mut self, of: JobUuid) -> (u64, u64, FromStarter) {
        match self.next() {
            FromNode::Report { job, starter, seq, frame } if job == of => (starter, seq, read(&frame)),
            FromNode::Progress { .. } => self.report(of),
            other => panic!("a report of {of} was to come, not {other:?}"),
        }
    }

    /// Reads reports up to the end of this attempt; returns its starter, sequence number and outcome.
    pub fn ended(&mut self, of: JobUuid, subtask: u32, attempt: u32) -> (u64, u64, Outcome) {
        loop {
            let (starter, seq, report) = self.report(of);
            if let FromStarter::Ended { subtask: s, attempt: a, outcome, .. } = report
                && (s.0, a.0) == (subtask, attempt)
            {
                return (starter, seq, outcome);
            }
        }
    }

    /// Reads reports up to this attempt's start; returns its process id.
    pub fn started(&mut self, of: JobUuid, subtask: u32, attempt: u32) -> i32 {
        loop {
            match self.report(of).2 {
                FromStarter::Started { subtask: s, attempt: a, pid, .. }
                    if (s.0, a.0) == (subtask, attempt) =>
                {
                    return pid as i32;
                }
                FromStarter::Ended { outcome, .. } => panic!("not started: {outcome:?}"),
                _ => {}
            }
        }
    }

    /// Closes a job, acknowledging the reports that still arrive.
    pub fn close(&mut self, job: JobUuid, remove: bool) {
        self.send(&ToNode::Close { job, remove });
        self.closed(job);
    }

    /// Acknowledges reports until the node confirms that the job is closed.
    pub fn closed(&mut self, job: JobUuid) {
        loop {
            match self.next() {
                FromNode::Closed { job: closed, asked, .. } if closed == job => return assert!(asked),
                FromNode::Report { job, starter, seq, .. } => {
                    self.send(&ToNode::Acknowledge { job, starter, seq })
                }
                other => panic!("{other:?}"),
            }
        }
    }
}

/// Decodes the single message of a frame.
pub fn read(frame: &[u8]) -> FromStarter {
    let mut buffer = FrameBuffer::default();
    buffer.push(frame);
    let (kind, body) = buffer.next_frame().unwrap().unwrap();
    FromStarter::decode(kind, body).unwrap()
}

/// A job with the shell as its kernel.
pub struct TestJob {
    pub uuid: JobUuid,
    pub cwd: PathBuf,
    pub uid: u32,
    pub streams: StreamPlan,
}

impl TestJob {
    pub fn new(cwd: &Path) -> Self {
        let uid = nix::unistd::geteuid().as_raw();
        Self { uuid: new_job(), cwd: cwd.to_owned(), uid, streams: StreamPlan::default() }
    }

    /// Without output that a command would have to fetch before the job can close.
    pub fn quiet(cwd: &Path) -> Self {
        let streams = StreamPlan { stdout: Sink::Null, stderr: Sink::Null, ..StreamPlan::default() };
        Self { streams, ..Self::new(cwd) }
    }

    pub fn record(&self) -> JobRecord {
        JobRecord { cwd: self.cwd.clone(), ..sample::record(self.uuid, 100) }
    }

    pub fn hello(&self) -> Hello {
        Hello {
            spool: Vec::new(),
            streams: self.streams.clone(),
            ..sample::shell_hello(self.uuid, &self.cwd)
        }
    }

    pub fn open(&self) -> ToNode {
        let mut hello = Vec::new();
        ToStarter::Hello(Box::new(self.hello())).encode(&mut hello);
        let record = dc_spool::job::encode(&self.record());
        ToNode::Open { job: self.uuid, id: 7, uid: self.uid, record, hello }
    }
}

/// An order to run a shell script as an attempt of a subtask, unbound, on the rank of the same number.
pub fn shell(subtask: u32, attempt: u32, script: &str) -> ToStarter {
    ToStarter::Launch(Box::new(Launch {
        attempt: Attempt(attempt),
        cells: 1,
        ..sample::shell(subtask, script)
    }))
}

pub struct Node {
    pub child: Child,
    pub state: PathBuf,
    config: PathBuf,
    name: String,
    pub said: Arc<Mutex<Vec<String>>>,
}

impl Node {
    /// Starts node `a` of this scheduler, with its files below `dir`.
    pub fn start(sched: &Sched, dir: &Path) -> Self {
        Self::start_with(sched, dir, "a", "")
    }

    /// Starts a node; `more` holds further lines of `[node]`.
    pub fn start_with(sched: &Sched, dir: &Path, name: &str, more: &str) -> Self {
        let state = dir.join(format!("node-{name}"));
        let config = dir.join(format!("{name}.toml"));
        let mut text = format!("[node]\nscheduler = {:?}\nstate = {state:?}\n{more}\n", sched.address());
        if matches!(sched.listener, Listener::Tls { .. }) {
            let at = |file: &str| sched.dir.path().join(file);
            text +=
                &format!("listen = \"127.0.0.1:0\"\nkey = {:?}\npeers = {:?}\n", at("node.key"), at("peers"));
        }
        std::fs::write(&config, text).unwrap();
        let (child, said) = Self::run(&config, name);
        Self { child, state, config, name: name.to_owned(), said }
    }

    fn run(config: &Path, name: &str) -> (Child, Arc<Mutex<Vec<String>>>) {
        let mut child = Command::new(env!("CARGO_BIN_EXE_dcd"))
            .args(["run", "--name", name, "--config"])
            .arg(config)
            .env("DC_STARTER", env!("CARGO_BIN_EXE_dc-starter"))
            .env("DC_LOG", "debug")
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let said = Arc::new(Mutex::new(Vec::new()));
        let (lines, keeps) = (BufReader::new(child.stderr.take().unwrap()), Arc::clone(&said));
        std::thread::spawn(move || {
            for line in lines.lines().map_while(Result::ok) {
                eprintln!("dcd: {line}");
                keeps.lock().unwrap().push(line);
            }
        });
        (child, said)
    }

    /// Starts dcd again after it has ended.
    pub fn again(&mut self) {
        (self.child, self.said) = Self::run(&self.config, &self.name);
    }

    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id() as i32)
    }

    pub fn signal(&self, signal: Signal) {
        kill(self.pid(), signal).unwrap();
    }

    pub fn wait(&mut self) -> ExitStatus {
        within(DEADLINE, || self.child.try_wait().unwrap()).expect("dcd ends")
    }

    /// Kills dcd with SIGKILL, and waits for its end.
    pub fn kill(&mut self) {
        self.signal(Signal::SIGKILL);
        self.wait();
    }

    pub fn job(&self, job: JobUuid) -> PathBuf {
        self.state.join("jobs").join(job.to_string())
    }

    /// Waits until dcd has logged a line that contains `what`.
    pub fn says(&self, what: &str) {
        until(&format!("dcd to say {what:?}"), || {
            self.said.lock().unwrap().iter().any(|line| line.contains(what))
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        // Starters are meant to outlive dcd, so they are ended here.
        let jobs = std::fs::read_dir(self.state.join("jobs")).into_iter().flatten().flatten();
        for entry in jobs {
            if let Some(job) = entry.file_name().to_str().and_then(JobUuid::parse) {
                let _ = dc_host::sweep::sweep_job_in(job, &entry.path());
                let _ = dc_starter::client::clean_up(job, &entry.path());
            }
        }
    }
}

/// Polls until the condition holds.
pub fn until(what: &str, so: impl FnMut() -> bool) {
    holds_within(DEADLINE, what, so);
}

/// The process id of the starter in a job's directory.
pub fn starter_of(dir: &Path) -> i32 {
    let dir = std::fs::canonicalize(dir).unwrap();
    let serves = |pid: &i32| {
        let words = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        words.split(|b| *b == 0).nth(1) == Some(b"serve")
    };
    let find = || tagged("DC_SPOOL", &dir).iter().map(|process| process.pid).find(serves);
    within(DEADLINE, find).expect("a starter")
}

pub fn held(told: &[FromNode], of: JobUuid) -> Option<(u64, Vec<Held>)> {
    told.iter().find_map(|message| match message {
        FromNode::Running { job, starter, held } if *job == of => Some((*starter, held.clone())),
        _ => None,
    })
}
