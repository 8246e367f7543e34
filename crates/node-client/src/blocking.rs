//! Blocking messages over a connection that has a thread of its own: sending waits for queue space, receiving has a
//! timeout, and both sides send keepalives. The session bounds the send queue, `READ_AHEAD_FRAMES_MAX` the messages received
//! ahead.

use crate::{KEEP_ALIVE_INTERVAL_NS, clock};
use dc_model::cluster::data::{DataReply, DataRequest};
use dc_model::cluster::peer::{FromPeer, KEEP_ALIVE_KINDS, TO_PEER_KIND, ToPeer};
use dc_model::codec::DecodeError;
use dc_net::{FrameSendError, LinkConn, LinkError, LinkEvent};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::VecDeque;
use std::os::fd::{AsFd, BorrowedFd};
use thiserror::Error;

/// Limit of frames received while sending: no correct peer sends that many without waiting for an answer.
const READ_AHEAD_FRAMES_MAX: usize = 64;

/// The kind and body of a keepalive, which is the same as on connections for a job's streams.
pub(crate) fn keep_alive_frame(is_dialler: bool) -> (u8, Vec<u8>) {
    match is_dialler {
        true => (FromPeer::KeepAlive.kind(), FromPeer::KeepAlive.body()),
        false => (ToPeer::KeepAlive.kind(), ToPeer::KeepAlive.body()),
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum BlockingConnError {
    #[error(transparent)]
    Link(#[from] LinkError),
    /// A message could not be sent.
    #[error(transparent)]
    Send(#[from] FrameSendError),
    /// A message that is invalid or not allowed in this state.
    #[error("it sent a message that {0}")]
    TransferMessage(#[from] DecodeError),
    #[error("it sent nothing for {0} s")]
    Timeout(u64),
    /// The peer has closed the connection.
    #[error("it has ended the connection: {0}")]
    Ended(String),
    #[error("it was refused: {0}")]
    Refused(String),
}

/// A data transfer message, in either direction.
pub trait TransferMessage: Sized {
    fn kind_and_body(&self) -> (u8, Vec<u8>);
    fn read(kind: u8, body: &[u8]) -> Result<Self, DecodeError>;
    /// Returns the message's data if it is a chunk of a file.
    fn into_piece(self) -> Option<Vec<u8>>;
}

impl TransferMessage for DataRequest {
    fn kind_and_body(&self) -> (u8, Vec<u8>) {
        (self.kind(), self.body())
    }
    fn read(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        Self::decode(kind, body)
    }
    fn into_piece(self) -> Option<Vec<u8>> {
        if let Self::Chunk(piece) = self { Some(piece) } else { None }
    }
}

impl TransferMessage for DataReply {
    fn kind_and_body(&self) -> (u8, Vec<u8>) {
        (self.kind(), self.body())
    }
    fn read(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        Self::decode(kind, body)
    }
    fn into_piece(self) -> Option<Vec<u8>> {
        if let Self::Chunk(piece) = self { Some(piece) } else { None }
    }
}

/// A file descriptor with the poll events to wait for; `None` if there is nothing to wait for.
pub type AwaitedFd<'a> = Option<(BorrowedFd<'a>, PollFlags)>;

pub struct BlockingConn<'a> {
    conn: &'a mut LinkConn,
    /// The keepalive kind of this side.
    is_dialler: bool,
    received_ahead: VecDeque<(u8, Vec<u8>)>,
    last_sent_ns: u64,
    is_up: bool,
}

impl<'a> BlockingConn<'a> {
    /// Wraps a connection that this side has dialled; waits for the handshake.
    pub fn dialled(conn: &'a mut LinkConn, within_ns: u64) -> Result<Self, BlockingConnError> {
        Self::await_handshake(conn, true, within_ns)
    }

    /// Wraps a connection that this side has just accepted; waits for the handshake.
    pub fn accepting(conn: &'a mut LinkConn, within_ns: u64) -> Result<Self, BlockingConnError> {
        Self::await_handshake(conn, false, within_ns)
    }

    fn await_handshake(
        conn: &'a mut LinkConn,
        is_dialler: bool,
        within_ns: u64,
    ) -> Result<Self, BlockingConnError> {
        let mut line =
            Self { conn, is_dialler, received_ahead: VecDeque::new(), last_sent_ns: 0, is_up: false };
        let end = clock::boottime_ns().saturating_add(within_ns);
        while !line.is_up {
            line.take_events()?;
            if line.is_up {
                break;
            }
            let now = clock::boottime_ns();
            if now >= end {
                return Err(BlockingConnError::Timeout(within_ns / 1_000_000_000));
            }
            line.wait_and_do_io(end, [])?;
        }
        Ok(line)
    }

    /// Wraps an accepted connection whose handshake is complete; `first` is the first frame received.
    pub fn accepted(conn: &'a mut LinkConn, first: (u8, Vec<u8>)) -> Self {
        let last_sent_ns = clock::boottime_ns();
        Self { conn, is_dialler: false, received_ahead: VecDeque::from([first]), last_sent_ns, is_up: true }
    }

    /// Wraps a connection again that [`BlockingConn::dialled`] has wrapped before.
    pub fn resumed(conn: &'a mut LinkConn) -> Self {
        let (received_ahead, last_sent_ns) = (VecDeque::new(), clock::boottime_ns());
        Self { conn, is_dialler: true, received_ahead, last_sent_ns, is_up: true }
    }

    /// Sends a message; waits until there is room for it.
    pub fn send(&mut self, message: &impl TransferMessage) -> Result<(), BlockingConnError> {
        let (kind, body) = message.kind_and_body();
        self.send_raw(kind, &body)
    }

    fn send_raw(&mut self, kind: u8, body: &[u8]) -> Result<(), BlockingConnError> {
        while self.conn.session().is_congested() {
            // Ends by the link's own timeout if the peer stops reading.
            self.wait_and_do_io(u64::MAX, [])?;
            self.take_events()?;
        }
        self.conn.send(kind, body)?;
        let now = clock::boottime_ns();
        self.last_sent_ns = now;
        Ok(self.conn.on_writable(now)?)
    }

    /// Receives exactly `bytes` bytes of a file in chunks and passes each to `take`, with a timeout for each chunk.
    pub fn receive_pieces<M: TransferMessage>(
        &mut self,
        bytes: u64,
        within_ns: u64,
        mut take: impl FnMut(Vec<u8>) -> Result<(), BlockingConnError>,
    ) -> Result<(), BlockingConnError> {
        let mut left = bytes;
        while left > 0 {
            let piece = self.receive::<M>(within_ns)?.into_piece();
            let piece = piece.ok_or(DecodeError::Invalid("message instead of a piece"))?;
            let len = piece.len() as u64;
            left = left.checked_sub(len).filter(|_| len > 0).ok_or(DecodeError::Invalid("piece"))?;
            take(piece)?;
        }
        Ok(())
    }

    /// Receives the next message, with a timeout.
    pub fn receive<M: TransferMessage>(&mut self, within_ns: u64) -> Result<M, BlockingConnError> {
        let end = clock::boottime_ns().saturating_add(within_ns);
        loop {
            if let Some(message) = self.try_receive()? {
                return Ok(message);
            }
            let now = clock::boottime_ns();
            if now >= end {
                return Err(BlockingConnError::Timeout(within_ns / 1_000_000_000));
            }
            self.send_keep_alive_if_due(now)?;
            self.wait_and_do_io(end, [])?;
        }
    }

    /// The next message, if it has arrived. Never blocks.
    pub fn try_receive<M: TransferMessage>(&mut self) -> Result<Option<M>, BlockingConnError> {
        while self.received_ahead.is_empty() && self.handle_next_event()? {}
        Ok(self.received_ahead.pop_front().map(|(kind, body)| M::read(kind, &body)).transpose()?)
    }

    /// Waits at most `within_ns` for the connection or one of `others`, then does the connection's I/O. Returns which
    /// of `others` are ready. Call it when [`BlockingConn::try_receive`] has no more messages.
    pub fn poll<const N: usize>(
        &mut self,
        others: [AwaitedFd<'_>; N],
        within_ns: u64,
    ) -> Result<[bool; N], BlockingConnError> {
        let now = clock::boottime_ns();
        self.send_keep_alive_if_due(now)?;
        self.wait_and_do_io(now.saturating_add(within_ns), others)
    }

    /// This connection's descriptor and poll events, to wait for while another connection is polled.
    #[must_use]
    pub fn poll_interest(&self) -> AwaitedFd<'_> {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, self.conn.want_read());
        flags.set(PollFlags::POLLOUT, self.conn.want_write());
        Some((self.conn.as_fd(), flags))
    }

    /// Sends a keepalive if one is due: for callers busy with something else.
    pub fn send_keep_alive_if_due(&mut self, now: u64) -> Result<(), BlockingConnError> {
        if now.saturating_sub(self.last_sent_ns) >= KEEP_ALIVE_INTERVAL_NS {
            let (kind, body) = keep_alive_frame(self.is_dialler);
            self.send_raw(kind, &body)?;
        }
        Ok(())
    }

    /// Sends what is queued, and closes the connection cleanly.
    pub fn close(self) {
        self.conn.session().close("");
        let end = clock::boottime_ns().saturating_add(1_000_000_000);
        while !self.conn.is_finished() && clock::boottime_ns() < end {
            if self.conn.on_writable(clock::boottime_ns()).is_err() {
                return;
            }
            let mut fds = [PollFd::new(self.conn.as_fd(), PollFlags::POLLOUT)];
            let _ = poll(&mut fds, PollTimeout::from(100u8));
        }
    }

    fn take_events(&mut self) -> Result<(), BlockingConnError> {
        while self.received_ahead.len() < READ_AHEAD_FRAMES_MAX && self.handle_next_event()? {}
        if self.received_ahead.len() >= READ_AHEAD_FRAMES_MAX {
            return Err(BlockingConnError::Refused("it sends without waiting for answers".to_owned()));
        }
        Ok(())
    }

    /// Handles one event; returns whether there was one.
    fn handle_next_event(&mut self) -> Result<bool, BlockingConnError> {
        match self.conn.next_event()? {
            None => return Ok(false),
            Some(LinkEvent::Up(_)) => {
                self.is_up = true;
                self.last_sent_ns = clock::boottime_ns();
            }
            Some(LinkEvent::Frame { kind, .. }) if KEEP_ALIVE_KINDS.contains(&kind) => {}
            Some(LinkEvent::Frame { kind: TO_PEER_KIND, body })
                if let Ok(ToPeer::Refused { text }) = ToPeer::decode(TO_PEER_KIND, body) =>
            {
                return Err(BlockingConnError::Ended(text.escape_debug().to_string()));
            }
            Some(LinkEvent::Frame { kind, body }) => self.received_ahead.push_back((kind, body.to_vec())),
            Some(LinkEvent::Ended { text }) => return Err(BlockingConnError::Ended(text)),
            Some(LinkEvent::Join(_) | LinkEvent::Joined(_)) => {
                return Err(BlockingConnError::Refused("joining works only at the scheduler".to_owned()));
            }
        }
        Ok(true)
    }

    /// Waits until `other` is readable, for at most this time, and sends keepalives meanwhile.
    pub fn wait(&mut self, other: Option<BorrowedFd<'_>>, within_ns: u64) -> Result<(), BlockingConnError> {
        let end = clock::boottime_ns().saturating_add(within_ns);
        loop {
            self.take_events()?;
            let now = clock::boottime_ns();
            self.send_keep_alive_if_due(now)?;
            if now >= end || self.wait_and_do_io(end, [other.map(|fd| (fd, PollFlags::POLLIN))])? == [true] {
                return Ok(());
            }
        }
    }

    /// Waits until the socket or one of `others` is ready or the time is over, and does the connection's I/O.
    fn wait_and_do_io<const N: usize>(
        &mut self,
        until_ns: u64,
        others: [AwaitedFd<'_>; N],
    ) -> Result<[bool; N], BlockingConnError> {
        let now = clock::boottime_ns();
        let alive = self.last_sent_ns.saturating_add(KEEP_ALIVE_INTERVAL_NS);
        let deadline = [self.conn.deadline_ns(), Some(until_ns), Some(alive.max(now + 1_000_000))];
        let at = deadline.into_iter().flatten().min().unwrap_or(until_ns);
        let ms = at.saturating_sub(now).div_ceil(1_000_000).min(KEEP_ALIVE_INTERVAL_NS / 1_000_000);
        let (ready, others) = {
            let all = self.poll_interest().into_iter().chain(others.into_iter().flatten());
            let mut fds: Vec<_> = all.map(|(fd, flags)| PollFd::new(fd, flags)).collect();
            let count = poll(&mut fds, PollTimeout::try_from(ms).unwrap_or(PollTimeout::MAX)).unwrap_or(0);
            let mut events = fds.iter().map(|fd| fd.revents().filter(|_| count > 0));
            let mut next = || events.next().flatten().unwrap_or(PollFlags::empty());
            (next(), others.map(|other| other.is_some() && !next().is_empty()))
        };
        let now = clock::boottime_ns();
        self.conn.on_tick(now)?;
        if ready.intersects(PollFlags::POLLOUT | PollFlags::POLLERR) {
            self.conn.on_writable(now)?;
        }
        if ready.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
            self.conn.on_readable(now)?;
        }
        Ok(others)
    }
}
