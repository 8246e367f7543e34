//! A stream of bytes in each direction of a connection, for an event loop. Each side acknowledges what it has taken,
//! and sends no more than a window ahead: so no queue on the way is ever congested, and dcd, which forwards both
//! directions in one thread, never blocks.

use crate::blocking::{BlockingConnError, TransferMessage, keep_alive_frame};
use crate::{KEEP_ALIVE_INTERVAL_NS, clock};
use dc_model::cluster::peer::KEEP_ALIVE_KINDS;
use dc_model::cluster::{DataReply, DataRequest};
use dc_model::codec::DecodeError;
use dc_net::{LinkConn, LinkEvent};
use nix::poll::{PollFd, PollFlags};
use std::os::fd::AsFd;

const PIECE_BYTES: usize = 64 << 10;
/// Bytes counted against the flow-control window for each chunk, besides its data.
const PIECE_OVERHEAD_BYTES: usize = 16;
/// How many bytes each `Written` message acknowledges.
const ACK_STEP_BYTES: usize = 32 << 10;
/// The flow-control window, in bytes. With one more chunk it stays below half of a connection's send queue.
const WINDOW_BYTES: usize = 384 << 10;

pub struct DuplexByteStream {
    conn: LinkConn,
    is_dialler: bool,
    /// Whether silence ends the stream. On one host the other side's exit is seen at once, and it may be suspended for
    /// long.
    has_idle_timeout: bool,
    unsent: Vec<u8>,
    sent_to: usize,
    in_flight_bytes: usize,
    unacknowledged_bytes: usize,
    last_sent_ns: u64,
}

impl DuplexByteStream {
    /// Creates a two-way byte stream over a connection whose handshake is complete.
    #[must_use]
    pub fn new(conn: LinkConn, is_dialler: bool, has_idle_timeout: bool) -> Self {
        let (unsent, last_sent_ns) = (Vec::new(), clock::boottime_ns());
        Self {
            conn,
            is_dialler,
            has_idle_timeout,
            unsent,
            sent_to: 0,
            in_flight_bytes: 0,
            unacknowledged_bytes: 0,
            last_sent_ns,
        }
    }

    #[must_use]
    pub fn poll_interest(&self) -> PollFd<'_> {
        let mut flags = PollFlags::POLLIN;
        flags.set(PollFlags::POLLOUT, self.conn.want_write());
        PollFd::new(self.conn.as_fd(), flags)
    }

    /// Reads from the socket and passes the received bytes to `take`. Call it when the socket is ready.
    pub fn receive(&mut self, mut take: impl FnMut(&[u8])) -> Result<(), BlockingConnError> {
        self.conn.on_readable(clock::boottime_ns())?;
        while let Some(event) = self.conn.next_event()? {
            let (kind, body) = match event {
                LinkEvent::Frame { kind, body } if !KEEP_ALIVE_KINDS.contains(&kind) => (kind, body),
                LinkEvent::Ended { text } => return Err(BlockingConnError::Ended(text)),
                _ => continue,
            };
            let Some(piece) = decode(self.is_dialler, kind, body)? else {
                self.in_flight_bytes = self.in_flight_bytes.saturating_sub(ACK_STEP_BYTES);
                continue;
            };
            self.unacknowledged_bytes += piece.len() + PIECE_OVERHEAD_BYTES;
            take(&piece);
        }
        Ok(())
    }

    /// Queues `bytes` and leaves them empty, then sends what the window allows. Call it after
    /// [`DuplexByteStream::receive`], and at least once a second.
    pub fn send(&mut self, bytes: &mut Vec<u8>) -> Result<(), BlockingConnError> {
        if self.sent_to >= self.unsent.len() - self.sent_to {
            self.unsent.drain(..std::mem::take(&mut self.sent_to));
            self.unsent.shrink_to(4 << 20);
        }
        self.unsent.append(bytes);
        let now = clock::boottime_ns();
        while self.unacknowledged_bytes >= ACK_STEP_BYTES {
            self.unacknowledged_bytes -= ACK_STEP_BYTES;
            self.send_frame(
                if self.is_dialler {
                    DataRequest::Written.kind_and_body()
                } else {
                    DataReply::Written.kind_and_body()
                },
                now,
            )?;
        }
        while self.sent_to < self.unsent.len() && self.in_flight_bytes < WINDOW_BYTES {
            let rest = &self.unsent[self.sent_to..];
            let piece = rest[..rest.len().min(PIECE_BYTES)].to_vec();
            self.sent_to += piece.len();
            self.in_flight_bytes += piece.len() + PIECE_OVERHEAD_BYTES;
            self.send_frame(
                if self.is_dialler {
                    DataRequest::Chunk(piece).kind_and_body()
                } else {
                    DataReply::Chunk(piece).kind_and_body()
                },
                now,
            )?;
        }
        if now.saturating_sub(self.last_sent_ns) >= KEEP_ALIVE_INTERVAL_NS && !self.conn.want_write() {
            self.send_frame(keep_alive_frame(self.is_dialler), now)?;
        }
        if self.has_idle_timeout {
            self.conn.on_tick(now)?;
        }
        if self.conn.want_write() {
            self.conn.on_writable(now)?;
        }
        Ok(())
    }

    fn send_frame(&mut self, (kind, body): (u8, Vec<u8>), now: u64) -> Result<(), BlockingConnError> {
        self.last_sent_ns = now;
        Ok(self.conn.send(kind, &body)?)
    }
}

/// Decodes a frame of the byte stream: its data, or `None` for an acknowledgement.
fn decode(is_dialler: bool, kind: u8, body: &[u8]) -> Result<Option<Vec<u8>>, BlockingConnError> {
    let other = || Err(DecodeError::Invalid("message in a stream").into());
    if !is_dialler {
        return match DataRequest::decode(kind, body)? {
            DataRequest::Chunk(piece) => Ok(Some(piece)),
            DataRequest::Written => Ok(None),
            _ => other(),
        };
    }
    match DataReply::decode(kind, body)? {
        DataReply::Chunk(piece) => Ok(Some(piece)),
        DataReply::Written => Ok(None),
        DataReply::Refused(why) => Err(BlockingConnError::Refused(why)),
        _ => other(),
    }
}
