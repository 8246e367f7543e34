//! A dcsched in a directory of its own, and clients that talk to it as nodes and commands do.
#![allow(dead_code, clippy::unwrap_used, clippy::expect_used)]

use dc_model::cluster::client::TO_CLIENT_KINDS;
use dc_model::cluster::node::{
    CgroupLimitSupport, FromNode, HeldAttempt, KillMode, NodeIncarnation, NodeRegisterMessage, TO_NODE_KINDS,
    ToNode,
};
use dc_model::cluster::{FromClient, ResourceRequest, ToClient};
use dc_model::job::JobRecord;
use dc_model::job::RunInputs;
use dc_model::wire::{AttemptLaunch, EndReport, FrameBuffer, FromStarter, ToStarter};
use dc_model::{JobUuid, Outcome, Topology};
use dc_net::{
    FrameSender, LinkConn, LinkEvent, LinkSession, LinkSettings, LocalSocketPolicy, StreamSocket, dial_local,
};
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
pub struct TestScheduler {
    pub dir: PathBuf,
    pub child: Option<Child>,
    pub log: Arc<Mutex<Vec<String>>>,
    /// A command to run dcsched under, such as strace.
    pub wrapper_command: Vec<String>,
    _tmp: Option<tempfile::TempDir>,
}

impl TestScheduler {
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
        Self {
            dir: dir.to_owned(),
            child: None,
            log: Arc::default(),
            wrapper_command: Vec::new(),
            _tmp: None,
        }
    }

    pub fn started(scheduler: &str) -> Self {
        let mut daemon = Self::configured(scheduler);
        daemon.start();
        daemon
    }

    pub fn command(&self) -> Command {
        let program = env!("CARGO_BIN_EXE_dcsched");
        let mut command = match self.wrapper_command.split_first() {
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
        let (tell, message) = std::sync::mpsc::channel();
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
        message.recv_timeout(DEADLINE).is_ok()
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

    pub fn shut_down(&mut self) {
        self.signal(nix::sys::signal::Signal::SIGTERM);
        assert_eq!(self.wait(), Some(0), "{:?}", self.log());
    }

    pub fn socket(&self) -> PathBuf {
        self.dir.join("socket")
    }

    pub fn client(&self) -> TestSchedulerClient {
        TestSchedulerClient::connect(&self.socket()).unwrap()
    }

    pub fn node(&self, name: &str, cores: u32) -> FakeClusterNode {
        FakeClusterNode::connect(&self.socket(), name, 1, cores)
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

impl Drop for TestScheduler {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            eprintln!("log of dcsched: {:#?}", self.log());
        }
    }
}

/// One side of a connection, with blocking calls.
pub struct BlockingTestConnection {
    pub conn: LinkConn,
    started: Instant,
}

impl BlockingTestConnection {
    pub fn connect(socket: &Path) -> Result<Self, String> {
        Self::connect_as(socket, dc_model::PROTOCOL)
    }

    pub fn connect_as(socket: &Path, protocol: u16) -> Result<Self, String> {
        let (stream, credentials) =
            dial_local(socket, &LocalSocketPolicy::Own).map_err(|error| error.to_string())?;
        let session = LinkSession::local(credentials, Self::settings(protocol), 0);
        Self::after_handshake(LinkConn::new(StreamSocket::Unix(stream), session))
    }

    pub fn settings(protocol: u16) -> LinkSettings {
        let usual = dc_test_support::link::settings(
            &[FrameSender::Local, FrameSender::Scheduler],
            &[TO_CLIENT_KINDS, TO_NODE_KINDS],
        );
        LinkSettings { protocol, idle_timeout_ns: 600_000_000_000, ..usual }
    }

    /// Waits until both sides have authenticated.
    pub fn after_handshake(conn: LinkConn) -> Result<Self, String> {
        let mut connection = Self { conn, started: Instant::now() };
        let until = Instant::now() + DEADLINE;
        while !connection.conn.session().is_up() {
            connection.poll_once(until)?;
        }
        Ok(connection)
    }

    fn now(&self) -> u64 {
        self.started.elapsed().as_nanos() as u64
    }

    /// Waits for the socket, then reads and writes what is possible.
    pub fn poll_once(&mut self, until: Instant) -> Result<(), String> {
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
                self.poll_once(until)?;
            }
        }
        Ok(())
    }

    pub fn next(&mut self) -> Result<Option<(u8, Vec<u8>)>, String> {
        loop {
            match self.conn.next_event().map_err(|error| error.to_string())? {
                None => return Ok(None),
                Some(LinkEvent::Frame { kind, body }) => return Ok(Some((kind, body.to_vec()))),
                Some(LinkEvent::Ended { text }) => return Err(format!("ended: {text}")),
                Some(_) => {}
            }
        }
    }

    pub fn receive(&mut self, until: Instant) -> Result<(u8, Vec<u8>), String> {
        loop {
            if let Some(got) = self.next()? {
                return Ok(got);
            }
            self.poll_once(until)?;
        }
    }
}

pub struct TestSchedulerClient {
    pub connection: BlockingTestConnection,
    request: u64,
}

impl TestSchedulerClient {
    pub fn connect(socket: &Path) -> Result<Self, String> {
        BlockingTestConnection::connect(socket).map(Self::over)
    }

    pub fn over(connection: BlockingTestConnection) -> Self {
        Self { connection, request: 0 }
    }

    pub fn next_request_id(&mut self) -> u64 {
        self.request += 1;
        self.request
    }

    pub fn send(&mut self, message: &FromClient) -> Result<(), String> {
        self.connection.send(message.kind(), &message.body())
    }

    pub fn receive(&mut self) -> Result<ToClient, String> {
        let (kind, body) = self.connection.receive(Instant::now() + DEADLINE)?;
        Ok(ToClient::decode(kind, &body).unwrap())
    }

    /// The next message that is an answer to a request.
    pub fn next_reply(&mut self) -> Result<ToClient, String> {
        loop {
            let message = self.receive()?;
            let received = matches!(
                message,
                ToClient::Records { .. }
                    | ToClient::Report { .. }
                    | ToClient::Ended { .. }
                    | ToClient::Merge { .. }
                    | ToClient::Nodes { request: 0, .. }
            );
            if !received {
                return Ok(message);
            }
        }
    }

    pub fn submit(&mut self, key: [u8; 16], record: &JobRecord) -> Result<ToClient, String> {
        self.submit_as(key, record, resource_request())
    }

    pub fn submit_as(
        &mut self,
        key: [u8; 16],
        record: &JobRecord,
        resource_request: ResourceRequest,
    ) -> Result<ToClient, String> {
        let request = self.next_request_id();
        let record = dc_spool::job::encode(record);
        self.send(&FromClient::Submit {
            request,
            key,
            resource_request: Box::new(resource_request),
            record,
        })?;
        self.next_reply()
    }

    /// Submits a job that must be accepted, and returns its id.
    pub fn submit_ok(&mut self, record: &JobRecord) -> u64 {
        match self.submit(record.uuid.0, record).unwrap() {
            ToClient::Accepted { id, uuid, .. } => {
                assert_eq!(uuid, record.uuid);
                id
            }
            other => panic!("{other:?}"),
        }
    }
}

pub fn resource_request() -> ResourceRequest {
    let inputs = RunInputs::default();
    ResourceRequest { detached: true, inputs: inputs.encode(), ..ResourceRequest::default() }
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
pub struct FakeClusterNode {
    pub connection: BlockingTestConnection,
    pub name: String,
    pub number: u32,
    pub lease_ms: u64,
    heartbeat_count: u64,
    seq: u64,
}

/// A message from the scheduler to a node.
#[derive(Debug)]
pub enum FakeNodeMessage {
    Opened(JobUuid),
    Launch(JobUuid, Box<AttemptLaunch>),
    Order(JobUuid, ToStarter),
    Acknowledged(JobUuid, u64),
    Closed(JobUuid, bool),
    Lease(u64),
    Welcome,
    Keys { all: bool, gone: Vec<String>, lines: Vec<String> },
}

pub fn registration(name: &str, start_count: u64, cores: u32) -> NodeRegisterMessage {
    NodeRegisterMessage {
        position: None,
        name: name.to_owned(),
        incarnation: NodeIncarnation { boot_id: [1; 16], start_count, state_dir_id: [1; 16] },
        up_ns: 0,
        epoch_seen: 0,
        address: "127.0.0.1:7".to_owned(),
        topology: Topology::uniform(cores, cores, cores),
        total_threads: cores,
        total_cores: cores,
        packages: 1,
        synthetic: true,
        speed_permille: 1000,
        memory_max_bytes: 0,
        kill: KillMode::Cgroup2,
        limits: CgroupLimitSupport::default(),
        load_centi: 0,
        version: "test".to_owned(),
        keys_digest: [0; 32],
        missing_hardware: String::new(),
        devices: Vec::new(),
    }
}

impl FakeClusterNode {
    pub fn connect(socket: &Path, name: &str, start: u64, cores: u32) -> Self {
        Self::try_connect(socket, registration(name, start, cores), &[]).unwrap()
    }

    /// Registers, and reports what the node runs.
    pub fn try_connect(
        socket: &Path,
        register: NodeRegisterMessage,
        running: &[(JobUuid, u64, Vec<HeldAttempt>)],
    ) -> Result<Self, String> {
        Self::try_over(BlockingTestConnection::connect(socket)?, register, running)
    }

    pub fn try_over(
        connection: BlockingTestConnection,
        register: NodeRegisterMessage,
        running: &[(JobUuid, u64, Vec<HeldAttempt>)],
    ) -> Result<Self, String> {
        let name = register.name.clone();
        let mut node = Self { connection, name, number: 0, lease_ms: 0, heartbeat_count: 0, seq: 0 };
        node.send(&FromNode::Register(Box::new(register)))?;
        for (job, starter, held) in running {
            node.send(&FromNode::Running { job: *job, starter: *starter, attempts: held.clone() })?;
        }
        // A refused node's connection may be closed already: the next message says why.
        let _ = node.send(&FromNode::InventoryComplete);
        while node.number == 0 {
            node.receive_messages()?;
        }
        Ok(node)
    }

    pub fn send(&mut self, message: &FromNode) -> Result<(), String> {
        self.connection.send(message.kind(), &message.body())
    }

    pub fn send_heartbeat(&mut self) -> Result<(), String> {
        self.heartbeat_count += 1;
        let number = self.heartbeat_count;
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

    pub fn receive_messages(&mut self) -> Result<Vec<FakeNodeMessage>, String> {
        let (kind, body) = self.connection.receive(Instant::now() + DEADLINE)?;
        Ok(self.decode_messages(kind, &body))
    }

    pub fn decode_messages(&mut self, kind: u8, body: &[u8]) -> Vec<FakeNodeMessage> {
        match ToNode::decode(kind, body).unwrap() {
            ToNode::Terms(_)
            | ToNode::Jobs(_)
            | ToNode::Position(_)
            | ToNode::Occupancy(_)
            | ToNode::FetchCheckpoints { .. } => Vec::new(),
            ToNode::Welcome { node, lease_ms, .. } => {
                (self.number, self.lease_ms) = (node, lease_ms);
                vec![FakeNodeMessage::Welcome]
            }
            ToNode::Lease { number } => vec![FakeNodeMessage::Lease(number)],
            ToNode::Open { job, record, hello, .. } => {
                let record = dc_spool::job::decode(&record).unwrap();
                assert_eq!(record.uuid, job);
                let frames = frames(&hello);
                assert!(matches!(&frames[..], [ToStarter::Hello(hello)] if hello.job == job));
                vec![FakeNodeMessage::Opened(job)]
            }
            ToNode::StarterFrames { job, frames: bytes } => {
                let message = |frame| match frame {
                    ToStarter::Launch(launch) => FakeNodeMessage::Launch(job, launch),
                    other => FakeNodeMessage::Order(job, other),
                };
                frames(&bytes).into_iter().map(message).collect()
            }
            ToNode::Acknowledge { job, seq, .. } => vec![FakeNodeMessage::Acknowledged(job, seq)],
            ToNode::Close { job, remove, .. } => vec![FakeNodeMessage::Closed(job, remove)],
            ToNode::Peers { .. } | ToNode::Reboot | ToNode::RepeatedReboot => Vec::new(),
            ToNode::Keys { all, revoked, lines } => vec![FakeNodeMessage::Keys { all, gone: revoked, lines }],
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
    pub fn complete_attempt(&mut self, job: JobUuid, launch: &AttemptLaunch) -> Result<u64, String> {
        let (subtask, attempt) = (launch.subtask, launch.attempt);
        self.report(job, &FromStarter::Started { subtask, attempt, pid: 1, from: None })?;
        self.report(job, &ended_report(launch, Outcome::Exited(0)))
    }

    /// Works until this many subtasks are done and acknowledged.
    pub fn run_subtasks(&mut self, count: usize) -> Result<(), String> {
        let (mut done, mut last, mut acknowledged) = (0, 0, 0);
        let mut beaten = Instant::now();
        while done < count || acknowledged < last {
            let beat_at = beaten + Duration::from_millis(300);
            let (kind, body) = match self.connection.receive(beat_at) {
                Ok(message) => message,
                Err(_) if Instant::now() >= beat_at => {
                    self.send_heartbeat()?;
                    beaten = Instant::now();
                    continue;
                }
                Err(error) => return Err(error),
            };
            for received in self.decode_messages(kind, &body) {
                match received {
                    FakeNodeMessage::Launch(job, launch) => {
                        last = self.complete_attempt(job, &launch)?;
                        done += 1;
                    }
                    FakeNodeMessage::Acknowledged(_, seq) => acknowledged = seq,
                    _ => {}
                }
            }
        }
        Ok(())
    }
}

pub fn ended_report(launch: &AttemptLaunch, outcome: Outcome) -> FromStarter {
    FromStarter::Ended(EndReport {
        subtask: launch.subtask,
        attempt: launch.attempt,
        outcome,
        ran_ns: 1_000_000,
        stopped: false,
        checkpoint: None,
        progress_cells: 0,
        result: None,
        oom_seen: false,
        usage: Default::default(),
    })
}

pub fn frames(bytes: &[u8]) -> Vec<ToStarter> {
    let mut buffer = FrameBuffer::default();
    buffer.push(bytes);
    let mut all = Vec::new();
    while let Some((kind, body)) = buffer.next_frame().unwrap() {
        all.push(ToStarter::decode(kind, body).unwrap());
    }
    assert!(!buffer.has_partial_frame());
    all
}
