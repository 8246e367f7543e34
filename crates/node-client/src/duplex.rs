//! A stream of bytes in each direction of a connection, for an event loop. Each side acknowledges what it has taken,
//! and sends no more than a window ahead: so no queue on the way is ever congested, and dcd, which forwards both
//! directions in one thread, never blocks.

use crate::line::{ALIVE, LineError, Message};
use crate::{ALIVE_NS, clock};
use dc_model::cluster::{FromData, ToData};
use dc_model::codec::DecodeError;
use dc_net::{Conn, Event};
use nix::poll::{PollFd, PollFlags};
use std::os::fd::AsFd;

const PIECE_BYTES: usize = 64 << 10;
/// Queue overhead of a piece, besides its bytes.
const OVERHEAD_BYTES: usize = 16;
/// Each `Written` acknowledges this much.
const STEP_BYTES: usize = 32 << 10;
/// The flow-control window. With one more piece it stays below half of a connection's queue.
const WINDOW_BYTES: usize = 384 << 10;

pub struct Duplex {
    conn: Conn,
    is_dialler: bool,
    /// Whether silence ends the stream. On one host the other side's exit is seen at once, and it may be suspended for
    /// long.
    times_out: bool,
    unsent: Vec<u8>,
    sent_to: usize,
    in_flight_bytes: usize,
    unacknowledged_bytes: usize,
    said_ns: u64,
}

impl Duplex {
    /// Takes over a connection that is up.
    #[must_use]
    pub fn new(conn: Conn, is_dialler: bool, times_out: bool) -> Self {
        let (unsent, said_ns) = (Vec::new(), clock::boottime_ns());
        Self {
            conn,
            is_dialler,
            times_out,
            unsent,
            sent_to: 0,
            in_flight_bytes: 0,
            unacknowledged_bytes: 0,
            said_ns,
        }
    }

    #[must_use]
    pub fn interest(&self) -> PollFd<'_> {
        let mut flags = PollFlags::POLLIN;
        flags.set(PollFlags::POLLOUT, self.conn.want_write());
        PollFd::new(self.conn.as_fd(), flags)
    }

    /// Passes on what has arrived. Call it when the socket is ready.
    pub fn receive(&mut self, mut take: impl FnMut(&[u8])) -> Result<(), LineError> {
        self.conn.on_readable(clock::boottime_ns())?;
        while let Some(event) = self.conn.next_event()? {
            let (kind, body) = match event {
                Event::Frame { kind, body } if !ALIVE.contains(&kind) => (kind, body),
                Event::Ended { text } => return Err(LineError::Ended(text)),
                _ => continue,
            };
            let Some(piece) = decode(self.is_dialler, kind, body)? else {
                self.in_flight_bytes = self.in_flight_bytes.saturating_sub(STEP_BYTES);
                continue;
            };
            self.unacknowledged_bytes += piece.len() + OVERHEAD_BYTES;
            take(&piece);
        }
        Ok(())
    }

    /// Queues `bytes` and leaves them empty, then sends what the window allows. Call it after
    /// [`DuplexByteStream::receive`], and at least once a second.
    pub fn send(&mut self, bytes: &mut Vec<u8>) -> Result<(), LineError> {
        if self.sent_to >= self.unsent.len() - self.sent_to {
            self.unsent.drain(..std::mem::take(&mut self.sent_to));
            self.unsent.shrink_to(4 << 20);
        }
        self.unsent.append(bytes);
        let now = clock::boottime_ns();
        while self.unacknowledged_bytes >= STEP_BYTES {
            self.unacknowledged_bytes -= STEP_BYTES;
            self.say(if self.is_dialler { FromData::Written.parts() } else { ToData::Written.parts() }, now)?;
        }
        while self.sent_to < self.unsent.len() && self.in_flight_bytes < WINDOW_BYTES {
            let rest = &self.unsent[self.sent_to..];
            let piece = rest[..rest.len().min(PIECE_BYTES)].to_vec();
            self.sent_to += piece.len();
            self.in_flight_bytes += piece.len() + OVERHEAD_BYTES;
            self.say(
                if self.is_dialler { FromData::Piece(piece).parts() } else { ToData::Piece(piece).parts() },
                now,
            )?;
        }
        if now.saturating_sub(self.said_ns) >= ALIVE_NS && !self.conn.want_write() {
            self.say((ALIVE[usize::from(!self.is_dialler)], Vec::new()), now)?;
        }
        if self.times_out {
            self.conn.on_tick(now)?;
        }
        if self.conn.want_write() {
            self.conn.on_writable(now)?;
        }
        Ok(())
    }

    fn say(&mut self, (kind, body): (u8, Vec<u8>), now: u64) -> Result<(), LineError> {
        self.said_ns = now;
        Ok(self.conn.send(kind, &body)?)
    }
}

/// A piece, or `None` for an acknowledgement.
fn decode(is_dialler: bool, kind: u8, body: &[u8]) -> Result<Option<Vec<u8>>, LineError> {
    let other = || Err(DecodeError::Impossible("message in a stream").into());
    if !is_dialler {
        return match FromData::decode(kind, body)? {
            FromData::Piece(piece) => Ok(Some(piece)),
            FromData::Written => Ok(None),
            _ => other(),
        };
    }
    match ToData::decode(kind, body)? {
        ToData::Piece(piece) => Ok(Some(piece)),
        ToData::Written => Ok(None),
        ToData::No(why) => Err(LineError::Refused(why)),
        _ => other(),
    }
}
