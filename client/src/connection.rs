//! A connection to the scheduler: dialled and authenticated first, then non-blocking messages both ways.

use crate::{ClusterError, Target};
use dc_config::{HostPort, Place};
use dc_link::{
    Admission, Conn, Endpoint, Event, LocalPolicy, Parties, Party, Role, Rule, Rules, Session, Settings,
    Socket, UnixSeconds, connect_tcp, dial_local,
};
use dc_model::cluster::client::{ALLOCATIONS_SINCE, TO_CLIENT};
use dc_model::cluster::{FromClient, SUBMIT_BYTES_MAX, ToClient};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::unistd::User;
use std::io;
use std::net::ToSocketAddrs;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How much may be queued: a submission, and the messages beside it.
const OUTBOX_BYTES_MAX: usize = SUBMIT_BYTES_MAX + (1 << 20);
/// The user that a system's daemons run as.
const DAEMON_USER: &str = "dc";

/// An established connection.
pub struct Connection {
    conn: Conn,
    place: String,
    is_local: bool,
    /// The allocation whose nodes are asked for.
    pub(super) allocation: Option<u64>,
    began: Instant,
    last_request: u64,
    /// Messages that came while an answer was waited for.
    pub(super) early: Vec<ToClient>,
}

impl Connection {
    /// Connects, and waits until the scheduler is authenticated and has greeted.
    ///
    /// # Errors
    /// When none of its addresses is reached: the error of the last one.
    pub fn dial(target: &Target) -> Result<Self, ClusterError> {
        let mut last = None;
        for place in &target.places {
            match Self::dial_one(target, place) {
                Ok(connection) => return Ok(connection),
                Err(error) => last = Some(error),
            }
        }
        Err(last.unwrap_or(ClusterError::Silent { place: String::new() }))
    }

    pub(super) fn dial_one(target: &Target, place: &Place) -> Result<Self, ClusterError> {
        let settings = settings()?;
        let began = Instant::now();
        let conn = match place {
            Place::Unix(path) => {
                let (stream, credentials) = dial_local(path, &policy())?;
                Conn::new(Socket::Unix(stream), Session::local(credentials, settings, 0))
            }
            Place::Tcp(at) => dial_tcp(target, at, settings)?,
        };
        let is_local = matches!(place, Place::Unix(_));
        let allocation = target.allocation;
        let mut connection = Self {
            conn,
            place: place.to_string(),
            is_local,
            allocation,
            began,
            last_request: 0,
            early: Vec::new(),
        };
        connection.wait_up(target.timeout)?;
        Ok(connection)
    }

    fn wait_up(&mut self, timeout: Duration) -> Result<(), ClusterError> {
        while !self.conn.session().is_up() {
            if self.began.elapsed() >= timeout {
                return Err(ClusterError::Silent { place: self.place.clone() });
            }
            self.wait(timeout.saturating_sub(self.began.elapsed()));
            let now_ns = self.now_ns();
            let turned = self.conn.on_writable(now_ns).and_then(|()| self.conn.on_readable(now_ns));
            turned.and_then(|()| self.conn.on_tick(now_ns)).map_err(|source| self.lost(source))?;
        }
        Ok(())
    }

    /// Waits until there is something to read, or queued messages can be sent; at most for `timeout`.
    pub fn wait(&self, timeout: Duration) {
        let timeout = PollTimeout::try_from(timeout.min(Duration::from_secs(1))).unwrap_or(PollTimeout::ZERO);
        // Errors such as EINTR are ignored: the caller checks what has come.
        let _ = poll(&mut [PollFd::new(self.conn.as_fd(), self.flags())], timeout);
    }

    /// The events to poll the connection for.
    #[must_use]
    pub fn flags(&self) -> PollFlags {
        let read = if self.conn.want_read() { PollFlags::POLLIN } else { PollFlags::empty() };
        if self.conn.want_write() { read | PollFlags::POLLOUT } else { read }
    }

    /// The scheduler's address, for people.
    #[must_use]
    pub fn place(&self) -> &str {
        &self.place
    }

    /// The newest version of messages that the scheduler reads.
    pub fn version(&mut self) -> u16 {
        self.conn.session().theirs().map_or(0, |versions| versions.newest)
    }

    /// Refuses a scheduler without batch scripts, queues and books.
    pub fn check_release(&mut self) -> Result<(), ClusterError> {
        let is_recent = self.version() >= ALLOCATIONS_SINCE;
        if is_recent { Ok(()) } else { Err(ClusterError::TooOld { place: self.place.clone() }) }
    }

    /// Refuses a scheduler that would ignore a job's [`dc_model::cluster::PolicyWants`].
    pub fn check_policy(&mut self, is_wanted: bool) -> Result<(), ClusterError> {
        let is_ignored = is_wanted && self.version() < dc_model::VERSION_6;
        if is_ignored { Err(ClusterError::NoPolicy { place: self.place.clone() }) } else { Ok(()) }
    }

    pub(crate) fn next_request(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }

    /// Whether it is a Unix socket of this host.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.is_local
    }

    fn now_ns(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }

    /// Queues a message.
    pub fn send(&mut self, message: &FromClient) -> Result<(), ClusterError> {
        let body = message
            .checked_body()
            .map_err(|source| ClusterError::Unsendable { place: self.place.clone(), source })?;
        let sent = self.conn.send(message.kind(), &body);
        sent.map_err(|source| ClusterError::Send { place: self.place.clone(), source })
    }

    /// Sends and receives as much as possible without blocking; appends what came.
    ///
    /// # Errors
    /// When nothing more will come; earlier messages are in `messages`.
    pub fn turn(&mut self, messages: &mut Vec<ToClient>) -> Result<(), ClusterError> {
        messages.append(&mut self.early);
        let now_ns = self.now_ns();
        let read = self.conn.on_readable(now_ns);
        let taken = self.take(messages);
        read.map_err(|source| self.lost(source))?;
        taken?;
        let written = self.conn.on_writable(now_ns).and_then(|()| self.conn.on_tick(now_ns));
        written.map_err(|source| self.lost(source))
    }

    /// Sends as much as possible without blocking.
    pub fn flush(&mut self) -> Result<(), ClusterError> {
        let now_ns = self.now_ns();
        self.conn.on_writable(now_ns).map_err(|source| self.lost(source))
    }

    fn take(&mut self, messages: &mut Vec<ToClient>) -> Result<(), ClusterError> {
        loop {
            match self.conn.next_event() {
                Ok(None) => return Ok(()),
                Ok(Some(Event::Frame { kind, body })) => {
                    let message = ToClient::decode(kind, body)
                        .map_err(|source| ClusterError::Foreign { place: self.place.clone(), source })?;
                    messages.push(message);
                }
                Ok(Some(Event::Ended { text })) => {
                    return Err(ClusterError::Ended { place: self.place.clone(), text });
                }
                Ok(Some(_)) => {}
                Err(source) => return Err(self.lost(source)),
            }
        }
    }

    /// Says goodbye, and sends queued messages as far as possible.
    pub fn close(mut self) {
        self.conn.session().close("");
        let now_ns = self.now_ns();
        let _ = self.conn.on_writable(now_ns); // It goes either way.
    }

    fn lost(&self, source: dc_link::LinkError) -> ClusterError {
        ClusterError::Link { place: self.place.clone(), source }
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.conn.as_fd()
    }
}

/// On this host, the scheduler must run as this user, as root, or as the system's own user for it.
fn policy() -> LocalPolicy {
    match User::from_name(DAEMON_USER) {
        Ok(Some(user)) => LocalPolicy::Listed(vec![user.uid.as_raw()]),
        _ => LocalPolicy::Own,
    }
}

fn settings() -> Result<Settings, ClusterError> {
    let from = Parties::of(&[Party::Scheduler, Party::Local]);
    let rules: Vec<Rule> =
        TO_CLIENT.iter().map(|(kind, _, bytes)| Rule { kind: *kind, from, body_bytes_max: *bytes }).collect();
    let rules = Rules::new(&rules).map_err(|bad| ClusterError::System {
        what: "set the table of messages up",
        source: io::Error::other(bad),
    })?;
    Ok(Settings { outbox_bytes_max: OUTBOX_BYTES_MAX, ..Settings::new(dc_model::VERSIONS, Arc::new(rules)) })
}

fn dial_tcp(target: &Target, at: &HostPort, settings: Settings) -> Result<Conn, ClusterError> {
    let failed = |source| ClusterError::Dial { place: at.to_string(), source };
    let (pair, peers) = super::enrol::files(target)?;
    let peers = peers.peers();
    let link = |source| ClusterError::Link { place: at.to_string(), source };
    let endpoint = Endpoint::new(&pair).map_err(|error| link(dc_link::LinkError::Tls(error.to_string())))?;
    let addresses = (at.host.as_str(), at.port).to_socket_addrs().map_err(failed)?;
    let mut last = io::Error::from(io::ErrorKind::NotFound);
    for address in addresses {
        match connect(address, target.timeout) {
            Ok(stream) => {
                let admission = Admission::of(peers, &[Role::Scheduler]);
                let session =
                    Session::dial(&endpoint, admission, settings, 0, UnixSeconds::now()).map_err(link)?;
                return Ok(Conn::new(Socket::Tcp(stream), session));
            }
            Err(error) => last = error,
        }
    }
    Err(failed(last))
}

/// Connects, and waits for that: a name may have several addresses, and one of them may not answer.
fn connect(address: std::net::SocketAddr, timeout: Duration) -> io::Result<std::net::TcpStream> {
    let stream = connect_tcp(address)?;
    let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
    if poll(&mut [PollFd::new(stream.as_fd(), PollFlags::POLLOUT)], timeout)? == 0 {
        return Err(io::ErrorKind::TimedOut.into());
    }
    match stream.take_error()? {
        Some(error) => Err(error),
        None => Ok(stream),
    }
}
