//! Client for a job's streams at a node's peer port. Made for a caller with its own event loop;
//! [`JobStreamClient::wait`] is for callers without one.
//!
//! After a lost connection the caller dials again and passes [`JobStreamClient::consumed_until`], so that no output is
//! lost or repeated.

use crate::dial::{DialError, dial_for};
use crate::relay::{Relay, Unreachable};
use crate::{ALIVE_NS, clock};
use dc_model::JobUuid;
use dc_model::cluster::peer::{FromPeer, StreamEnd, TO_PEER, ToPeer};
use dc_model::codec::DecodeError;
use dc_model::wire::{FromStarter, Output, OutputAt, ToStarter};
use dc_net::{BadRule, Conn, Endpoint, Event, Fingerprint, LinkError, LocalError, SendError};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{SockaddrStorage, getpeername};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;

/// Amount of output after which an acknowledgement is sent, in bytes.
const TELL_BYTES: u64 = 64 << 10;

/// How to reach a node, and how to authenticate it.
#[derive(Clone, Debug)]
pub enum NodeAt {
    Tls {
        to: SocketAddr,
        endpoint: Endpoint,
        /// The node's key as announced by the scheduler; no other is accepted.
        key: Fingerprint,
    },
    /// TLS, directly or through a relay if that fails.
    Relayed {
        /// Address of the peer port, as announced by the scheduler.
        to: String,
        by: Arc<Relay>,
        endpoint: Endpoint,
        /// The node's key as announced by the scheduler; no other is accepted.
        key: Fingerprint,
    },
    /// A Unix socket on this host. The listening process must belong to this user, root or one of these
    /// users.
    Local(PathBuf, Vec<u32>),
}

/// Why a stream could not be opened, or has ended.
#[derive(Debug, Error)]
pub enum StreamError {
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The Unix socket failed.
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error("the node cannot be reached at {to}: {source}")]
    Connect { to: SocketAddr, source: std::io::Error },
    /// The node refuses for this reason; retrying does not help.
    #[error("the node refuses: {0}")]
    Refused(String),
    /// Neither the direct connection nor the relay works.
    #[error(transparent)]
    Unreachable(#[from] Unreachable),
    /// Invalid message received.
    #[error("the node sent a message that {0}")]
    Message(#[from] DecodeError),
    /// A message could not be sent.
    #[error(transparent)]
    Send(#[from] SendError),
    /// A bug: the message table is inconsistent.
    #[error("internal error: inconsistent message table: {0}")]
    Rules(#[from] BadRule),
    /// The node has closed the connection.
    #[error("the node has ended the connection: {0}")]
    Ended(String),
}

impl From<DialError> for StreamError {
    fn from(error: DialError) -> Self {
        match error {
            DialError::Link(error) => Self::Link(error),
            DialError::Local(error) => Self::Local(error),
            DialError::Connect { to, source } => Self::Connect { to, source },
            DialError::Unreachable(error) => Self::Unreachable(error),
            DialError::Rules(error) => Self::Rules(error),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StreamEvent {
    /// Start of a starter's output: the first event, and repeated for each new starter.
    From(OutputAt),
    /// A piece of output. Call [`JobStreamClient::mark_consumed`] once it is stored or written.
    Output { frame: Output, at: OutputAt },
    /// A rank wants input: answer with [`JobStreamClient::send_input`]. The same request may be repeated.
    WantInput(FromStarter),
    /// The job has ended and the node has no more output. This answers [`JobStreamClient::job_ended`].
    Nothing,
    /// Another command has attached to the job and gets its output until it disconnects.
    Elsewhere,
    /// Streams that were fetched to their end over other connections. Precedes [`JobStreamEvent::Exhausted`].
    Fetched(Vec<StreamEnd>),
}

/// A job's streams on one node.
pub struct Stream {
    conn: Conn,
    job: JobUuid,
    is_up: bool,
    job_ended: bool,
    starter_inc: Option<u64>,
    have: Option<OutputAt>,
    /// The last position acknowledged to the node.
    told: Option<OutputAt>,
    said_ns: u64,
}

impl Stream {
    /// Starts connecting; blocks only for a relay. `have`: end of the output taken on an earlier connection.
    pub fn dial(node: &NodeAt, job: JobUuid, have: Option<OutputAt>) -> Result<Self, StreamError> {
        let conn = dial_for(node, TO_PEER)?;
        let now = clock::boottime_ns();
        let told = have;
        Ok(Self { conn, job, is_up: false, job_ended: false, starter_inc: None, have, told, said_ns: now })
    }

    /// Whether the handshake is complete.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.is_up
    }

    /// Whether the node's version sends [`JobStreamEvent::Fetched`].
    pub fn lists_fetched(&mut self) -> bool {
        self.conn.session().theirs().is_some_and(|versions| versions.newest >= dc_model::VERSION_7)
    }

    /// Notifies the node that the job has ended everywhere. [`JobStreamEvent::Exhausted`] follows once it has no more
    /// output.
    pub fn job_ended(&mut self) -> Result<(), StreamError> {
        let is_news = !std::mem::replace(&mut self.job_ended, true);
        if is_news && self.is_up { self.say(&FromPeer::JobEnded) } else { Ok(()) }
    }

    /// Whether this error means that the node accepts connections but answers slowly.
    #[must_use]
    pub fn is_slow(&self, error: &StreamError) -> bool {
        let is_connected = || getpeername::<SockaddrStorage>(self.conn.as_fd().as_raw_fd()).is_ok();
        match error {
            StreamError::Link(LinkError::HandshakeTimeout) => is_connected(),
            StreamError::Link(LinkError::Idle(_) | LinkError::Stalled(_)) => true,
            _ => false,
        }
    }

    /// Descriptor and flags for poll; `is_full`: the caller accepts no more output at the moment.
    #[must_use]
    pub fn wants(&self, is_full: bool) -> (BorrowedFd<'_>, PollFlags) {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, self.conn.want_read() && !is_full);
        flags.set(PollFlags::POLLOUT, self.conn.want_write());
        (self.conn.as_fd(), flags)
    }

    /// Latest time to call [`JobStreamClient::on_ready`], in ns of CLOCK_BOOTTIME.
    #[must_use]
    pub fn deadline_ns(&self) -> u64 {
        let alive = self.said_ns.saturating_add(ALIVE_NS);
        self.conn.deadline_ns().map_or(alive, |at| at.min(alive))
    }

    /// Handles readiness or a reached deadline. Then call [`JobStreamClient::next_event`] until it returns `None`.
    ///
    /// # Errors
    /// Events not yet taken are lost; the next connection repeats their output.
    pub fn on_ready(&mut self, flags: PollFlags) -> Result<(), StreamError> {
        let now = clock::boottime_ns();
        if flags.intersects(PollFlags::POLLOUT | PollFlags::POLLERR) {
            self.conn.on_writable(now)?;
        }
        if flags.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
            self.conn.on_readable(now)?;
        }
        self.conn.on_tick(now)?;
        if self.is_up && now.saturating_sub(self.said_ns) >= ALIVE_NS {
            self.say(&FromPeer::Alive)?;
        }
        Ok(())
    }

    fn say(&mut self, message: &FromPeer) -> Result<(), StreamError> {
        let now = clock::boottime_ns();
        self.said_ns = now;
        self.conn.send(message.kind(), &message.body())?;
        Ok(self.conn.on_writable(now)?)
    }

    /// The next event, if one has arrived.
    pub fn next_event(&mut self) -> Result<Option<StreamEvent>, StreamError> {
        loop {
            let message = match self.conn.next_event()? {
                None => {
                    self.tell_taken()?;
                    return Ok(None);
                }
                Some(Event::Up(_)) => {
                    self.is_up = true;
                    self.say(&FromPeer::Attach { job: self.job, have: self.have })?;
                    if self.job_ended {
                        self.say(&FromPeer::JobEnded)?;
                    }
                    continue;
                }
                Some(Event::Frame { kind, body }) => ToPeer::decode(kind, body)?,
                Some(Event::Ended { text }) => return Err(StreamError::Ended(text)),
                Some(Event::Join(_) | Event::Joined(_)) => continue,
            };
            return Ok(Some(match message {
                ToPeer::From(at) => {
                    self.starter_inc = Some(at.starter_inc);
                    StreamEvent::From(at)
                }
                ToPeer::Output { end, frame } => {
                    let starter_inc =
                        self.starter_inc.ok_or(DecodeError::Impossible("output before its offset"))?;
                    StreamEvent::Output { frame, at: OutputAt { starter_inc, offset: end } }
                }
                ToPeer::WantInput(want) => StreamEvent::WantInput(want),
                ToPeer::Nothing => StreamEvent::Nothing,
                ToPeer::Elsewhere => StreamEvent::Elsewhere,
                ToPeer::Fetched(ends) => StreamEvent::Fetched(ends),
                ToPeer::Refused { text } => return Err(StreamError::Refused(text)),
                ToPeer::Alive => continue,
            }));
        }
    }

    /// Marks all output up to `at` as stored or written, so that the node can drop it. The acknowledgement is sent
    /// after `ACK_INTERVAL_BYTES`, or when [`JobStreamClient::next_event`] has no more events.
    pub fn taken(&mut self, at: OutputAt) -> Result<(), StreamError> {
        self.have = Some(at);
        let told = self.told.filter(|told| told.starter_inc == at.starter_inc).map_or(0, |told| told.offset);
        if at.offset.saturating_sub(told) >= TELL_BYTES { self.tell_taken() } else { Ok(()) }
    }

    fn tell_taken(&mut self) -> Result<(), StreamError> {
        match self.have.filter(|have| self.told != Some(*have)) {
            Some(at) => {
                self.told = Some(at);
                self.say(&FromPeer::Taken { at })
            }
            None => Ok(()),
        }
    }

    /// End of the output taken so far: pass it to the next connection.
    #[must_use]
    pub fn have(&self) -> Option<OutputAt> {
        self.have
    }

    /// Sends input to a rank that has asked for it ([`ToStarter::Input`]).
    pub fn input(&mut self, input: ToStarter) -> Result<(), StreamError> {
        self.say(&FromPeer::Input(Box::new(input)))
    }

    /// Closes the connection cleanly, as far as possible without blocking.
    pub fn close(mut self) {
        let _ = self.tell_taken();
        self.conn.session().close("");
        let _ = self.conn.on_writable(clock::boottime_ns());
    }

    /// Waits for the next event, for at most this time.
    pub fn wait(&mut self, at_most: Duration) -> Result<Option<StreamEvent>, StreamError> {
        let end = clock::boottime_ns().saturating_add(u64::try_from(at_most.as_nanos()).unwrap_or(u64::MAX));
        loop {
            if let Some(event) = self.next_event()? {
                return Ok(Some(event));
            }
            let now = clock::boottime_ns();
            if now >= end {
                return Ok(None);
            }
            let ms = self.deadline_ns().min(end).saturating_sub(now).div_ceil(1_000_000);
            let (fd, flags) = self.wants(false);
            let mut fds = [PollFd::new(fd, flags)];
            let _ = poll(&mut fds, PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX));
            let ready = fds[0].revents().unwrap_or(PollFlags::empty());
            self.on_ready(ready)?;
        }
    }
}
