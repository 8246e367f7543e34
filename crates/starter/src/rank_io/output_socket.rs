//! The output socket: frames are queued here until they are read. When the queue is full, pipes are left
//! unread, so that memory stays bounded and ranks block; nothing else waits for a reader. A serving starter
//! keeps frames until they are acknowledged: after a reader is gone, the next one gets them again.

use crate::control::batching::SendBatching;
use dc_model::wire::{FrameBuffer, FromStarter, OutputFrame, OutputPosition, ToStarter};
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv, send};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;

/// The number of queued output bytes above which the ranks' pipes are left unread.
const QUEUED_OUTPUT_BYTES_MAX: usize = 256 << 10;
const ACK_READ_BYTES: usize = 4096;
/// The size of the length field that precedes each output frame, in bytes.
const FRAME_LENGTH_FIELD_BYTES: usize = 4;

/// The socket that carries the ranks' output, with its queue of frames.
#[derive(Debug, Default)]
pub struct OutputSocket {
    socket: Option<UnixStream>,
    buffer: Vec<u8>,
    /// Bytes before this index can be freed: they are sent or, in a serving starter, acknowledged.
    delivered: usize,
    sent: usize,
    batching: SendBatching,
    /// Whether another reader may connect, so that frames are kept until they are acknowledged.
    is_resumable: bool,
    starter_inc: u64,
    /// The stream offset of the first byte in `buffer`.
    base_offset: u64,
    /// The offset after the last frame that has output of a rank.
    last_output_offset: u64,
    /// Up to this offset there may be output of attempts that ended by themselves.
    must_deliver_until: u64,
    /// Sent first on a new connection, before the frames.
    preamble: Vec<u8>,
    frames: FrameBuffer,
}

/// A reader broke the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct OutputProtocolError(&'static str);

impl OutputSocket {
    /// Creates the output queue. If `socket` is given, that is its only reader; otherwise readers may connect one after
    /// another.
    #[must_use]
    pub fn new(socket: Option<UnixStream>, starter_inc: u64) -> Self {
        Self { is_resumable: socket.is_none(), socket, starter_inc, ..Self::default() }
    }

    #[must_use]
    pub fn starter_inc(&self) -> u64 {
        self.starter_inc
    }

    /// Queues a frame of a rank's output. It is dropped if no reader can come any more: ranks must not block on that.
    pub fn push(&mut self, frame: &OutputFrame) {
        if self.socket.is_some() {
            // The mere end of a stream is not urgent.
            self.batching.add(!frame.bytes.is_empty());
        } else if !self.is_resumable {
            return;
        }
        frame.encode(&mut self.buffer);
        if !frame.bytes.is_empty() {
            self.last_output_offset = self.base_offset + self.buffer.len() as u64;
        }
    }

    /// Marks the output queued so far as having to be delivered: an attempt that ended by itself is not rerun, so its
    /// output must not be lost.
    pub fn on_natural_end(&mut self) {
        self.must_deliver_until = self.last_output_offset;
    }

    /// Whether output of an attempt that ended by itself is not acknowledged yet.
    #[must_use]
    pub fn has_unacked_final_output(&self) -> bool {
        self.base_offset + (self.delivered as u64) < self.must_deliver_until
    }

    #[must_use]
    pub fn is_full(&self) -> bool {
        self.buffer.len() - self.delivered >= QUEUED_OUTPUT_BYTES_MAX
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.delivered == self.buffer.len()
    }

    /// Whether there are bytes to send, and a socket to send them to.
    #[must_use]
    pub fn has_unsent_bytes(&self) -> bool {
        self.socket.is_some() && (!self.preamble.is_empty() || self.sent < self.buffer.len())
    }

    /// The flush timing of the queued bytes.
    #[must_use]
    pub fn batching(&self) -> SendBatching {
        self.batching
    }

    /// Sends what the socket takes, without blocking.
    pub fn flush(&mut self) {
        self.batching.clear();
        while self.has_unsent_bytes() {
            let Some(socket) = &self.socket else { return };
            let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
            let preamble = Some(&mut self.preamble).filter(|preamble| !preamble.is_empty());
            let (result, preamble) = match preamble {
                Some(preamble) => (send(socket.as_raw_fd(), preamble, flags), Some(preamble)),
                None => (send(socket.as_raw_fd(), &self.buffer[self.sent..], flags), None),
            };
            match (result, preamble) {
                (Ok(bytes), Some(preamble)) => drop(preamble.drain(..bytes)),
                (Ok(bytes), None) => self.sent += bytes,
                (Err(Errno::EINTR), _) => {}
                (Err(Errno::EAGAIN | Errno::ENOBUFS), _) => break,
                (Err(_), _) => return self.on_reader_gone(),
            }
        }
        if !self.is_resumable {
            self.delivered = self.sent;
        }
        self.free_delivered();
    }

    /// Frees delivered bytes, in batches.
    fn free_delivered(&mut self) {
        if self.delivered < self.buffer.len() && self.delivered < QUEUED_OUTPUT_BYTES_MAX {
            return;
        }
        self.buffer.drain(..self.delivered);
        self.sent -= self.delivered;
        self.base_offset += self.delivered as u64;
        self.delivered = 0;
    }

    /// Handles the loss of the reader: further frames are dropped, or in a serving starter kept for the next reader.
    pub fn on_reader_gone(&mut self) {
        self.socket = None;
        self.preamble.clear();
        self.frames = FrameBuffer::default();
        self.batching.clear();
        if !self.is_resumable {
            *self = Self::default();
        }
    }

    /// The socket, for polling; `None` while there is no reader.
    #[must_use]
    pub fn socket(&self) -> Option<&UnixStream> {
        self.socket.as_ref()
    }

    /// Whether output is kept until the reader acknowledges it, so that another reader can resume.
    #[must_use]
    pub fn is_resumable(&self) -> bool {
        self.is_resumable
    }

    /// Takes over a new reader's connection, in place of the previous one.
    pub fn attach_reader(&mut self, socket: UnixStream, frames: FrameBuffer, have: Option<OutputPosition>) {
        self.on_reader_gone();
        let here = have.filter(|have| have.starter_incarnation == self.starter_inc);
        self.socket = Some(socket);
        if let Some(have) = here
            && let Err(OutputProtocolError(why)) = self.ack_up_to(have.offset, self.buffer.len())
        {
            return self.reject_reader(why);
        }
        self.sent = self.delivered;
        self.frames = frames;
        let offset = self.base_offset + self.delivered as u64;
        FromStarter::OutputFrom(OutputPosition { starter_incarnation: self.starter_inc, offset })
            .encode(&mut self.preamble);
        self.batching.add(true);
        self.handle_acks();
    }

    /// Reads acknowledgements, or notices that the reader is gone.
    pub fn receive(&mut self) {
        let Some(socket) = &self.socket else { return };
        let mut bytes = [0; ACK_READ_BYTES];
        match recv(socket.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT) {
            Ok(count) if count > 0 => self.frames.push(&bytes[..count]),
            Err(Errno::EAGAIN | Errno::EINTR) => return,
            _ => return self.on_reader_gone(),
        }
        self.handle_acks();
    }

    fn handle_acks(&mut self) {
        loop {
            let message = match self.frames.next_frame() {
                Ok(None) => break,
                Ok(Some((kind, body))) => ToStarter::decode(kind, body),
                Err(e) => Err(e),
            };
            let done = match message {
                Ok(ToStarter::AckOutput { offset }) => self.ack_up_to(offset, self.sent),
                _ => Err(OutputProtocolError("an output connection takes acknowledgements only")),
            };
            if let Err(OutputProtocolError(why)) = done {
                return self.reject_reader(why);
            }
        }
        self.free_delivered();
    }

    /// Acknowledges all output up to `offset`. An offset below the last one changes nothing.
    fn ack_up_to(&mut self, offset: u64, known: usize) -> Result<(), OutputProtocolError> {
        let Some(until) = offset.checked_sub(self.base_offset + self.delivered as u64) else { return Ok(()) };
        let until = usize::try_from(until).ok().and_then(|until| until.checked_add(self.delivered));
        let until = until
            .filter(|until| *until <= known)
            .ok_or(OutputProtocolError("the offset is beyond the end of the output"))?;
        let mut at = self.delivered;
        while at < until {
            let len = match self.buffer[at..].first_chunk::<FRAME_LENGTH_FIELD_BYTES>() {
                Some(len) => u32::from_le_bytes(*len),
                None => 0,
            };
            at += FRAME_LENGTH_FIELD_BYTES + len as usize;
        }
        if at != until {
            return Err(OutputProtocolError("an offset within a frame"));
        }
        self.delivered = until;
        self.sent = self.sent.max(until);
        Ok(())
    }

    fn reject_reader(&mut self, why: &str) {
        if let Some(socket) = &self.socket {
            let mut bytes = Vec::new();
            FromStarter::Refused { text: why.to_owned() }.encode(&mut bytes);
            let _ = send(socket.as_raw_fd(), &bytes, MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL);
        }
        self.on_reader_gone();
    }
}
