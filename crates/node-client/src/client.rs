//! Client for a job's streams at a node's peer port. Made for a caller with its own event loop;
//! [`JobStreamClient::wait`] is for callers without one.
//!
//! After a lost connection the caller dials again and passes [`JobStreamClient::consumed_until`], so that no output is
//! lost or repeated.

use crate::dial::{NodeDialError, dial_with_kinds};
use crate::relay::{NodeUnreachableError, RelayDialer};
use crate::{KEEP_ALIVE_INTERVAL_NS, clock};
use dc_model::JobUuid;
use dc_model::cluster::peer::{FromPeer, StreamEnd, TO_PEER_KINDS, ToPeer};
use dc_model::codec::DecodeError;
use dc_model::wire::{FromStarter, OutputFrame, OutputPosition, ToStarter};
use dc_net::{
    FrameRuleError, FrameSendError, KeyFingerprint, LinkConn, LinkError, LinkEvent, LocalSocketError,
    TlsEndpoint,
};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{SockaddrStorage, getpeername};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use thiserror::Error;

/// Amount of output after which an acknowledgement is sent, in bytes.
const ACK_INTERVAL_BYTES: u64 = 64 << 10;

/// How to reach a node, and how to authenticate it.
#[derive(Clone, Debug)]
pub enum NodeDialTarget {
    Tls {
        to: SocketAddr,
        endpoint: TlsEndpoint,
        /// The node's key as announced by the scheduler; no other is accepted.
        key: KeyFingerprint,
    },
    /// TLS, directly or through a relay if that fails.
    Relayed {
        /// Address of the peer port, as announced by the scheduler.
        to: String,
        by: Arc<RelayDialer>,
        endpoint: TlsEndpoint,
        /// The node's key as announced by the scheduler; no other is accepted.
        key: KeyFingerprint,
    },
    /// A Unix socket on this host. The listening process must belong to this user, root or the daemons' user.
    Local(PathBuf),
}

/// Why a connection for a job's output and input on a node could not be opened, or has ended.
#[derive(Debug, Error)]
pub enum JobStreamError {
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The Unix socket failed.
    #[error(transparent)]
    Local(#[from] LocalSocketError),
    #[error("the node cannot be reached at {to}: {source}")]
    Connect { to: SocketAddr, source: std::io::Error },
    /// The node refuses for this reason; retrying does not help.
    #[error("the node refuses: {0}")]
    Refused(String),
    /// Neither the direct connection nor the relay works.
    #[error(transparent)]
    Unreachable(#[from] NodeUnreachableError),
    /// Invalid message received.
    #[error("the node sent a message that {0}")]
    Message(#[from] DecodeError),
    /// A message could not be sent.
    #[error(transparent)]
    Send(#[from] FrameSendError),
    /// A bug: the message table is inconsistent.
    #[error("internal error: inconsistent message table: {0}")]
    Rules(#[from] FrameRuleError),
    /// The node has closed the connection.
    #[error("the node has ended the connection: {0}")]
    Ended(String),
}

impl From<NodeDialError> for JobStreamError {
    fn from(error: NodeDialError) -> Self {
        match error {
            NodeDialError::Link(error) => Self::Link(error),
            NodeDialError::Local(error) => Self::Local(error),
            NodeDialError::Connect { to, source } => Self::Connect { to, source },
            NodeDialError::Unreachable(error) => Self::Unreachable(error),
            NodeDialError::Rules(error) => Self::Rules(error),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum JobStreamEvent {
    /// Start of a starter's output: the first event, and repeated for each new starter.
    OutputStart(OutputPosition),
    /// A piece of output. Call [`JobStreamClient::mark_consumed`] once it is stored or written.
    Output { frame: OutputFrame, at: OutputPosition },
    /// A rank wants input: answer with [`JobStreamClient::send_input`]. The same request may be repeated.
    WantInput(FromStarter),
    /// The job has ended and the node has no more output. This answers [`JobStreamClient::job_ended`].
    Exhausted,
    /// Another client command has attached to the job and gets its output until it disconnects.
    AttachedElsewhere,
    /// Streams that were fetched to their end over other connections. Precedes [`JobStreamEvent::Exhausted`].
    Fetched(Vec<StreamEnd>),
}

/// A client connection that receives a job's output from one node, and sends its standard input there.
pub struct JobStreamClient {
    conn: LinkConn,
    job: JobUuid,
    is_up: bool,
    job_ended: bool,
    starter_inc: Option<u64>,
    consumed_until: Option<OutputPosition>,
    /// The last position acknowledged to the node.
    acknowledged: Option<OutputPosition>,
    last_sent_ns: u64,
}

impl JobStreamClient {
    /// Starts connecting to a job's streams on a node; blocks only for a relay. `consumed_until`: the end of the output
    /// taken on an earlier connection.
    pub fn dial(
        node: &NodeDialTarget,
        job: JobUuid,
        consumed_until: Option<OutputPosition>,
    ) -> Result<Self, JobStreamError> {
        let conn = dial_with_kinds(node, TO_PEER_KINDS)?;
        let now = clock::boottime_ns();
        let acknowledged = consumed_until;
        Ok(Self {
            conn,
            job,
            is_up: false,
            job_ended: false,
            starter_inc: None,
            consumed_until,
            acknowledged,
            last_sent_ns: now,
        })
    }

    /// Whether the handshake is complete.
    #[must_use]
    pub fn is_up(&self) -> bool {
        self.is_up
    }

    /// Notifies the node that the job has ended everywhere. [`JobStreamEvent::Exhausted`] follows once it has no more
    /// output.
    pub fn notify_job_ended(&mut self) -> Result<(), JobStreamError> {
        let is_first = !std::mem::replace(&mut self.job_ended, true);
        if is_first && self.is_up { self.send_message(&FromPeer::JobEnded) } else { Ok(()) }
    }

    /// Whether this error means that the node accepts connections but answers slowly.
    #[must_use]
    pub fn is_slow_node_error(&self, error: &JobStreamError) -> bool {
        let is_connected = || getpeername::<SockaddrStorage>(self.conn.as_fd().as_raw_fd()).is_ok();
        match error {
            JobStreamError::Link(LinkError::HandshakeTimeout) => is_connected(),
            JobStreamError::Link(LinkError::Idle(_) | LinkError::Stalled(_)) => true,
            _ => false,
        }
    }

    /// Descriptor and flags for poll; `is_full`: the caller accepts no more output at the moment.
    #[must_use]
    pub fn poll_interest(&self, is_full: bool) -> (BorrowedFd<'_>, PollFlags) {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, self.conn.want_read() && !is_full);
        flags.set(PollFlags::POLLOUT, self.conn.want_write());
        (self.conn.as_fd(), flags)
    }

    /// Latest time to call [`JobStreamClient::on_ready`], in ns of CLOCK_BOOTTIME.
    #[must_use]
    pub fn deadline_ns(&self) -> u64 {
        let alive = self.last_sent_ns.saturating_add(KEEP_ALIVE_INTERVAL_NS);
        self.conn.deadline_ns().map_or(alive, |at| at.min(alive))
    }

    /// Handles readiness or a reached deadline. Then call [`JobStreamClient::next_event`] until it returns `None`.
    ///
    /// # Errors
    /// Events not yet taken are lost; the next connection repeats their output.
    pub fn on_ready(&mut self, flags: PollFlags) -> Result<(), JobStreamError> {
        let now = clock::boottime_ns();
        if flags.intersects(PollFlags::POLLOUT | PollFlags::POLLERR) {
            self.conn.on_writable(now)?;
        }
        if flags.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
            self.conn.on_readable(now)?;
        }
        self.conn.on_tick(now)?;
        if self.is_up && now.saturating_sub(self.last_sent_ns) >= KEEP_ALIVE_INTERVAL_NS {
            self.send_message(&FromPeer::KeepAlive)?;
        }
        Ok(())
    }

    fn send_message(&mut self, message: &FromPeer) -> Result<(), JobStreamError> {
        let now = clock::boottime_ns();
        self.last_sent_ns = now;
        self.conn.send(message.kind(), &message.body())?;
        Ok(self.conn.on_writable(now)?)
    }

    /// The next event, if one has arrived.
    pub fn next_event(&mut self) -> Result<Option<JobStreamEvent>, JobStreamError> {
        loop {
            let message = match self.conn.next_event()? {
                None => {
                    self.send_ack()?;
                    return Ok(None);
                }
                Some(LinkEvent::Up(_)) => {
                    self.is_up = true;
                    self.send_message(&FromPeer::Attach { job: self.job, received: self.consumed_until })?;
                    if self.job_ended {
                        self.send_message(&FromPeer::JobEnded)?;
                    }
                    continue;
                }
                Some(LinkEvent::Frame { kind, body }) => ToPeer::decode(kind, body)?,
                Some(LinkEvent::Ended { text }) => return Err(JobStreamError::Ended(text)),
                Some(LinkEvent::Join(_) | LinkEvent::Joined(_)) => continue,
            };
            return Ok(Some(match message {
                ToPeer::OutputStart(at) => {
                    self.starter_inc = Some(at.starter_incarnation);
                    JobStreamEvent::OutputStart(at)
                }
                ToPeer::Output { end, frame } => {
                    let starter_incarnation =
                        self.starter_inc.ok_or(DecodeError::Invalid("output before its offset"))?;
                    JobStreamEvent::Output { frame, at: OutputPosition { starter_incarnation, offset: end } }
                }
                ToPeer::WantInput(want) => JobStreamEvent::WantInput(want),
                ToPeer::NoMoreOutput => JobStreamEvent::Exhausted,
                ToPeer::Superseded => JobStreamEvent::AttachedElsewhere,
                ToPeer::Fetched(ends) => JobStreamEvent::Fetched(ends),
                ToPeer::Refused { text } => return Err(JobStreamError::Refused(text)),
                ToPeer::KeepAlive => continue,
            }));
        }
    }

    /// Marks all output up to `at` as stored or written, so that the node can drop it. The acknowledgement is sent
    /// after `ACK_INTERVAL_BYTES`, or when [`JobStreamClient::next_event`] has no more events.
    pub fn mark_consumed(&mut self, at: OutputPosition) -> Result<(), JobStreamError> {
        self.consumed_until = Some(at);
        let acknowledged = self
            .acknowledged
            .filter(|acknowledged| acknowledged.starter_incarnation == at.starter_incarnation)
            .map_or(0, |acknowledged| acknowledged.offset);
        if at.offset.saturating_sub(acknowledged) >= ACK_INTERVAL_BYTES { self.send_ack() } else { Ok(()) }
    }

    fn send_ack(&mut self) -> Result<(), JobStreamError> {
        match self.consumed_until.filter(|have| self.acknowledged != Some(*have)) {
            Some(at) => {
                self.acknowledged = Some(at);
                self.send_message(&FromPeer::AckOutput { at })
            }
            None => Ok(()),
        }
    }

    /// The position up to which the job's output has been consumed: pass it to the next connection.
    #[must_use]
    pub fn consumed_until(&self) -> Option<OutputPosition> {
        self.consumed_until
    }

    /// Sends input to a rank that has asked for it ([`ToStarter::Input`]).
    pub fn send_input(&mut self, input: ToStarter) -> Result<(), JobStreamError> {
        self.send_message(&FromPeer::Input(Box::new(input)))
    }

    /// Closes the connection cleanly, as far as possible without blocking.
    pub fn close(mut self) {
        let _ = self.send_ack();
        self.conn.session().close("");
        let _ = self.conn.on_writable(clock::boottime_ns());
    }

    /// Waits for the next event, for at most this time.
    pub fn wait(&mut self, at_most: Duration) -> Result<Option<JobStreamEvent>, JobStreamError> {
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
            let (fd, flags) = self.poll_interest(false);
            let mut fds = [PollFd::new(fd, flags)];
            let _ = poll(&mut fds, PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX));
            let ready = fds[0].revents().unwrap_or(PollFlags::empty());
            self.on_ready(ready)?;
        }
    }
}
