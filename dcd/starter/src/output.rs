//! The output socket: frames are queued here until they are read. When the queue is full, pipes are left
//! unread, so that memory stays bounded and ranks block; nothing else waits for a reader. A serving starter
//! keeps frames until they are acknowledged: after a reader is gone, the next one gets them again.

use super::batching::Batching;
use dc_model::wire::{FrameBuffer, FromStarter, Output, OutputAt, ToStarter};
use nix::errno::Errno;
use nix::sys::socket::{MsgFlags, recv, send};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;

/// Queued bytes above which pipes are left unread.
const WAITING_BYTES_MAX: usize = 256 << 10;
const READ_BYTES: usize = 4096;
/// A frame's length, in bytes.
const LEN_BYTES: usize = 4;

/// The socket that carries the ranks' output, with its queue of frames.
#[derive(Debug, Default)]
pub struct OutputSocket {
    socket: Option<UnixStream>,
    waiting: Vec<u8>,
    /// Bytes before this index can be freed: they are sent or, in a serving starter, acknowledged.
    taken: usize,
    sent: usize,
    batching: Batching,
    /// Whether another reader may connect, so that frames are kept until they are acknowledged.
    is_resumable: bool,
    starter_inc: u64,
    /// The stream offset of the first byte in `buffer`.
    base: u64,
    /// The offset after the last frame that has output of a rank.
    said: u64,
    /// Up to this offset there may be output of attempts that ended by themselves.
    whole_until: u64,
    /// Sent first on a new connection, before the frames.
    head: Vec<u8>,
    frames: FrameBuffer,
}

/// A reader broke the protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Nonsense(&'static str);

impl OutputSocket {
    /// With a socket, that is the only reader. Without one, readers connect one after another.
    #[must_use]
    pub fn new(socket: Option<UnixStream>, starter_inc: u64) -> Self {
        Self { is_resumable: socket.is_none(), socket, starter_inc, ..Self::default() }
    }

    #[must_use]
    pub fn starter_inc(&self) -> u64 {
        self.starter_inc
    }

    /// Queues a frame. It is dropped if no reader can come any more: ranks must not block on that.
    pub fn push(&mut self, frame: &Output) {
        if self.socket.is_some() {
            // The mere end of a stream is not urgent.
            self.batching.add(!frame.bytes.is_empty());
        } else if !self.is_resumable {
            return;
        }
        frame.encode(&mut self.waiting);
        if !frame.bytes.is_empty() {
            self.said = self.base + self.waiting.len() as u64;
        }
    }

    /// Protects the output queued so far: an attempt that ended by itself is not rerun, so its output must not be lost.
    pub fn on_own_end(&mut self) {
        self.whole_until = self.said;
    }

    /// Whether output of an attempt that ended by itself is not acknowledged yet.
    #[must_use]
    pub fn keeps_whole(&self) -> bool {
        self.base + (self.taken as u64) < self.whole_until
    }

    #[must_use]
    pub fn is_full(&self) -> bool {
        self.waiting.len() - self.taken >= WAITING_BYTES_MAX
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.taken == self.waiting.len()
    }

    /// Whether there are bytes to send, and a socket to send them to.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.socket.is_some() && (!self.head.is_empty() || self.sent < self.waiting.len())
    }

    /// The flush timing of the queued bytes.
    #[must_use]
    pub fn batching(&self) -> Batching {
        self.batching
    }

    /// Sends what the socket takes, without blocking.
    pub fn flush(&mut self) {
        self.batching.clear();
        while self.is_waiting() {
            let Some(socket) = &self.socket else { return };
            let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
            let head = Some(&mut self.head).filter(|head| !head.is_empty());
            let (result, head) = match head {
                Some(head) => (send(socket.as_raw_fd(), head, flags), Some(head)),
                None => (send(socket.as_raw_fd(), &self.waiting[self.sent..], flags), None),
            };
            match (result, head) {
                (Ok(bytes), Some(head)) => drop(head.drain(..bytes)),
                (Ok(bytes), None) => self.sent += bytes,
                (Err(Errno::EINTR), _) => {}
                (Err(Errno::EAGAIN | Errno::ENOBUFS), _) => break,
                (Err(_), _) => return self.on_reader_gone(),
            }
        }
        if !self.is_resumable {
            self.taken = self.sent;
        }
        self.forget_taken();
    }

    /// Frees delivered bytes, in batches.
    fn forget_taken(&mut self) {
        if self.taken < self.waiting.len() && self.taken < WAITING_BYTES_MAX {
            return;
        }
        self.waiting.drain(..self.taken);
        self.sent -= self.taken;
        self.base += self.taken as u64;
        self.taken = 0;
    }

    /// Handles the loss of the reader: further frames are dropped, or in a serving starter kept for the next reader.
    pub fn on_reader_gone(&mut self) {
        self.socket = None;
        self.head.clear();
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

    /// Whether the reader acknowledges what it has read.
    #[must_use]
    pub fn is_resumable(&self) -> bool {
        self.is_resumable
    }

    /// Takes over a new reader's connection, in place of the previous one.
    pub fn join(&mut self, socket: UnixStream, frames: FrameBuffer, have: Option<OutputAt>) {
        self.on_reader_gone();
        let here = have.filter(|have| have.starter_inc == self.starter_inc);
        self.socket = Some(socket);
        if let Some(have) = here
            && let Err(Nonsense(why)) = self.take_up_to(have.offset, self.waiting.len())
        {
            return self.refuse(why);
        }
        self.sent = self.taken;
        self.frames = frames;
        let offset = self.base + self.taken as u64;
        FromStarter::OutputFrom(OutputAt { starter_inc: self.starter_inc, offset }).encode(&mut self.head);
        self.batching.add(true);
        self.on_words();
    }

    /// Reads acknowledgements, or notices that the reader is gone.
    pub fn receive(&mut self) {
        let Some(socket) = &self.socket else { return };
        let mut bytes = [0; READ_BYTES];
        match recv(socket.as_raw_fd(), &mut bytes, MsgFlags::MSG_DONTWAIT) {
            Ok(count) if count > 0 => self.frames.push(&bytes[..count]),
            Err(Errno::EAGAIN | Errno::EINTR) => return,
            _ => return self.on_reader_gone(),
        }
        self.on_words();
    }

    fn on_words(&mut self) {
        loop {
            let word = match self.frames.next_frame() {
                Ok(None) => break,
                Ok(Some((kind, body))) => ToStarter::decode(kind, body),
                Err(e) => Err(e),
            };
            let done = match word {
                Ok(ToStarter::AckOutput { offset }) => self.take_up_to(offset, self.sent),
                _ => Err(Nonsense("an output connection takes acknowledgements only")),
            };
            if let Err(Nonsense(why)) = done {
                return self.refuse(why);
            }
        }
        self.forget_taken();
    }

    /// Acknowledges all output up to `offset`. An offset below the last one changes nothing.
    fn take_up_to(&mut self, offset: u64, known: usize) -> Result<(), Nonsense> {
        let Some(until) = offset.checked_sub(self.base + self.taken as u64) else { return Ok(()) };
        let until = usize::try_from(until).ok().and_then(|until| until.checked_add(self.taken));
        let until = until
            .filter(|until| *until <= known)
            .ok_or(Nonsense("the offset is beyond the end of the output"))?;
        let mut at = self.taken;
        while at < until {
            let len = self.waiting[at..].first_chunk::<LEN_BYTES>().map_or(0, |len| u32::from_le_bytes(*len));
            at += LEN_BYTES + len as usize;
        }
        if at != until {
            return Err(Nonsense("an offset within a frame"));
        }
        self.taken = until;
        self.sent = self.sent.max(until);
        Ok(())
    }

    fn refuse(&mut self, why: &str) {
        if let Some(socket) = &self.socket {
            let mut bytes = Vec::new();
            FromStarter::Refused { text: why.to_owned() }.encode(&mut bytes);
            let _ = send(socket.as_raw_fd(), &bytes, MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL);
        }
        self.on_reader_gone();
    }
}
