//! Blocking messages over a connection that has a thread of its own: sending waits for queue space, receiving has a
//! timeout, and both sides send keepalives. The session bounds the send queue, `READ_AHEAD_MAX` the messages received
//! ahead.

use crate::{ALIVE_NS, clock};
use dc_model::cluster::data::{FromData, ToData};
use dc_model::codec::DecodeError;
use dc_net::{Conn, Event, LinkError, SendError};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::collections::VecDeque;
use std::os::fd::{AsFd, BorrowedFd};
use thiserror::Error;

/// Limit of frames received while sending: no correct peer sends that many without waiting for an answer.
const AHEAD_MAX: usize = 64;
/// Keepalive kinds of the dialling and of the accepting side, the same as for streams.
pub(crate) const ALIVE: [u8; 2] = [0x8f, 0x9f];

#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum LineError {
    #[error(transparent)]
    Link(#[from] LinkError),
    /// A message could not be sent.
    #[error(transparent)]
    Send(#[from] SendError),
    /// A message that is invalid or not allowed in this state.
    #[error("it sent a message that {0}")]
    Message(#[from] DecodeError),
    #[error("it sent nothing for {0} s")]
    Late(u64),
    /// The peer has closed the connection.
    #[error("it has ended the connection: {0}")]
    Ended(String),
    #[error("it was refused: {0}")]
    Refused(String),
}

/// A data transfer message, in either direction.
pub trait Message: Sized {
    fn parts(&self) -> (u8, Vec<u8>);
    fn read(kind: u8, body: &[u8]) -> Result<Self, DecodeError>;
    /// The content, if this is a piece of a file.
    fn piece(self) -> Option<Vec<u8>>;
}

impl Message for FromData {
    fn parts(&self) -> (u8, Vec<u8>) {
        (self.kind(), self.body())
    }
    fn read(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        Self::decode(kind, body)
    }
    fn piece(self) -> Option<Vec<u8>> {
        if let Self::Piece(piece) = self { Some(piece) } else { None }
    }
}

impl Message for ToData {
    fn parts(&self) -> (u8, Vec<u8>) {
        (self.kind(), self.body())
    }
    fn read(kind: u8, body: &[u8]) -> Result<Self, DecodeError> {
        Self::decode(kind, body)
    }
    fn piece(self) -> Option<Vec<u8>> {
        if let Self::Piece(piece) = self { Some(piece) } else { None }
    }
}

/// A descriptor with the events to wait for, or none.
pub type Awaited<'a> = Option<(BorrowedFd<'a>, PollFlags)>;

pub struct Line<'a> {
    conn: &'a mut Conn,
    /// The keepalive kind of this side.
    alive: u8,
    ahead: VecDeque<(u8, Vec<u8>)>,
    said_ns: u64,
    is_up: bool,
}

impl<'a> Line<'a> {
    /// The dialling side; waits for the handshake.
    pub fn dialled(conn: &'a mut Conn, within_ns: u64) -> Result<Self, LineError> {
        Self::up(conn, ALIVE[0], within_ns)
    }

    /// The accepting side of a new connection; waits for the handshake.
    pub fn accepting(conn: &'a mut Conn, within_ns: u64) -> Result<Self, LineError> {
        Self::up(conn, ALIVE[1], within_ns)
    }

    fn up(conn: &'a mut Conn, alive: u8, within_ns: u64) -> Result<Self, LineError> {
        let mut line = Self { conn, alive, ahead: VecDeque::new(), said_ns: 0, is_up: false };
        let end = clock::boottime_ns().saturating_add(within_ns);
        while !line.is_up {
            line.take_events()?;
            if line.is_up {
                break;
            }
            let now = clock::boottime_ns();
            if now >= end {
                return Err(LineError::Late(within_ns / 1_000_000_000));
            }
            line.pump(end, [])?;
        }
        Ok(line)
    }

    /// The accepting side after the handshake; `first` is the first frame received.
    pub fn accepted(conn: &'a mut Conn, first: (u8, Vec<u8>)) -> Self {
        let said_ns = clock::boottime_ns();
        Self { conn, alive: ALIVE[1], ahead: VecDeque::from([first]), said_ns, is_up: true }
    }

    /// Sends a message; waits until there is room for it.
    pub fn say(&mut self, message: &impl Message) -> Result<(), LineError> {
        let (kind, body) = message.parts();
        self.say_raw(kind, &body)
    }

    fn say_raw(&mut self, kind: u8, body: &[u8]) -> Result<(), LineError> {
        while self.conn.session().is_congested() {
            // Ends by the link's own timeout if the peer stops reading.
            self.pump(u64::MAX, [])?;
            self.take_events()?;
        }
        self.conn.send(kind, body)?;
        let now = clock::boottime_ns();
        self.said_ns = now;
        Ok(self.conn.on_writable(now)?)
    }

    /// Receives exactly `bytes` bytes in pieces, with a timeout for each piece.
    pub fn hear_pieces<M: Message>(
        &mut self,
        bytes: u64,
        within_ns: u64,
        mut take: impl FnMut(Vec<u8>) -> Result<(), LineError>,
    ) -> Result<(), LineError> {
        let mut left = bytes;
        while left > 0 {
            let piece = self.hear::<M>(within_ns)?.piece();
            let piece = piece.ok_or(DecodeError::Impossible("message instead of a piece"))?;
            let len = piece.len() as u64;
            left = left.checked_sub(len).filter(|_| len > 0).ok_or(DecodeError::Impossible("piece"))?;
            take(piece)?;
        }
        Ok(())
    }

    /// Receives the next message, with a timeout.
    pub fn hear<M: Message>(&mut self, within_ns: u64) -> Result<M, LineError> {
        let end = clock::boottime_ns().saturating_add(within_ns);
        loop {
            if let Some(message) = self.try_hear()? {
                return Ok(message);
            }
            let now = clock::boottime_ns();
            if now >= end {
                return Err(LineError::Late(within_ns / 1_000_000_000));
            }
            self.maybe_say_alive(now)?;
            self.pump(end, [])?;
        }
    }

    /// The next message, if it has arrived. Never blocks.
    pub fn try_hear<M: Message>(&mut self) -> Result<Option<M>, LineError> {
        while self.ahead.is_empty() && self.take_one()? {}
        Ok(self.ahead.pop_front().map(|(kind, body)| M::read(kind, &body)).transpose()?)
    }

    /// Waits at most `within_ns` for the connection or one of `others`, then does the connection's I/O. Returns which
    /// of `others` are ready. Call it when [`BlockingConn::try_receive`] has no more messages.
    pub fn poll<const N: usize>(
        &mut self,
        others: [Awaited<'_>; N],
        within_ns: u64,
    ) -> Result<[bool; N], LineError> {
        let now = clock::boottime_ns();
        self.maybe_say_alive(now)?;
        self.pump(now.saturating_add(within_ns), others)
    }

    /// The descriptor and events to wait for while another connection is polled.
    #[must_use]
    pub fn awaited(&self) -> Awaited<'_> {
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, self.conn.want_read());
        flags.set(PollFlags::POLLOUT, self.conn.want_write());
        Some((self.conn.as_fd(), flags))
    }

    /// The newest protocol version of the other side.
    pub fn their_version(&mut self) -> u16 {
        self.conn.session().theirs().map_or(0, |theirs| theirs.newest)
    }

    /// Sends a keepalive if one is due: for callers busy with something else.
    pub fn maybe_say_alive(&mut self, now: u64) -> Result<(), LineError> {
        if now.saturating_sub(self.said_ns) >= ALIVE_NS {
            self.say_raw(self.alive, &[])?;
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

    fn take_events(&mut self) -> Result<(), LineError> {
        while self.ahead.len() < AHEAD_MAX && self.take_one()? {}
        if self.ahead.len() >= AHEAD_MAX {
            return Err(LineError::Refused("it sends without waiting for answers".to_owned()));
        }
        Ok(())
    }

    /// Handles one event; returns whether there was one.
    fn take_one(&mut self) -> Result<bool, LineError> {
        match self.conn.next_event()? {
            None => return Ok(false),
            Some(Event::Up(_)) => {
                self.is_up = true;
                self.said_ns = clock::boottime_ns();
            }
            Some(Event::Frame { kind, .. }) if ALIVE.contains(&kind) => {}
            // The refusal message of streams.
            Some(Event::Frame { kind: 0x94, body }) => {
                return Err(LineError::Ended(String::from_utf8_lossy(body).escape_debug().to_string()));
            }
            Some(Event::Frame { kind, body }) => self.ahead.push_back((kind, body.to_vec())),
            Some(Event::Ended { text }) => return Err(LineError::Ended(text)),
            Some(Event::Join(_) | Event::Joined(_)) => {
                return Err(LineError::Refused("joining works only at the scheduler".to_owned()));
            }
        }
        Ok(true)
    }

    /// Waits until `other` is readable, for at most this time, and sends keepalives meanwhile.
    pub fn wait(&mut self, other: Option<BorrowedFd<'_>>, within_ns: u64) -> Result<(), LineError> {
        let end = clock::boottime_ns().saturating_add(within_ns);
        loop {
            self.take_events()?;
            let now = clock::boottime_ns();
            self.maybe_say_alive(now)?;
            if now >= end || self.pump(end, [other.map(|fd| (fd, PollFlags::POLLIN))])? == [true] {
                return Ok(());
            }
        }
    }

    /// Waits until the socket or one of `others` is ready or the time is over, and does the connection's I/O.
    fn pump<const N: usize>(
        &mut self,
        until_ns: u64,
        others: [Awaited<'_>; N],
    ) -> Result<[bool; N], LineError> {
        let now = clock::boottime_ns();
        let alive = self.said_ns.saturating_add(ALIVE_NS);
        let deadline = [self.conn.deadline_ns(), Some(until_ns), Some(alive.max(now + 1_000_000))];
        let at = deadline.into_iter().flatten().min().unwrap_or(until_ns);
        let ms = at.saturating_sub(now).div_ceil(1_000_000).min(ALIVE_NS / 1_000_000);
        let (ready, others) = {
            let all = self.awaited().into_iter().chain(others.into_iter().flatten());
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
