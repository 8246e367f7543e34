//! The control socket: receives commands from dcrun or dcd, and sends reports, which are numbered and retained until
//! they are acknowledged.

use super::batching::Batching;
use super::ledger::{Ledger, NeverTold};
use dc_model::codec::DecodeError;
use dc_model::wire::{FrameBuffer, FromStarter, Known, StarterState, ToStarter};
use dc_model::{Attempt, SubtaskId};
use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, MsgFlags, recv, send, sendmsg};
use std::io::IoSlice;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;

const READ_BYTES: usize = 64 << 10;

/// Both directions of the control socket.
#[derive(Debug)]
pub struct Control {
    socket: Option<UnixStream>,
    frames: FrameBuffer,
    waiting: Vec<u8>,
    batching: Batching,
    scratch: Box<[u8]>,
    ledger: Ledger,
    /// A descriptor to pass along with the next bytes sent.
    owed: Option<OwnedFd>,
}

/// The client is gone, or broke the protocol: its connection is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Gone;

impl Control {
    #[must_use]
    pub fn new(socket: Option<UnixStream>) -> Self {
        Self {
            socket,
            frames: FrameBuffer::default(),
            waiting: Vec::new(),
            batching: Batching::default(),
            scratch: vec![0; READ_BYTES].into_boxed_slice(),
            ledger: Ledger::default(),
            owed: None,
        }
    }

    /// Performs one non-blocking read from the socket.
    pub fn receive(&mut self) -> Result<(), Gone> {
        let Some(socket) = &self.socket else { return Ok(()) };
        match recv(socket.as_raw_fd(), &mut self.scratch, MsgFlags::MSG_DONTWAIT) {
            Ok(0) => Err(Gone),
            Ok(bytes) => {
                self.frames.push(&self.scratch[..bytes]);
                Ok(())
            }
            Err(Errno::EAGAIN | Errno::EINTR) => Ok(()),
            Err(_) => Err(Gone),
        }
    }

    /// The next message, if it is complete.
    ///
    /// # Errors
    /// When the bytes are not a valid message: nothing after them can be read.
    pub fn next(&mut self) -> Result<Option<ToStarter>, DecodeError> {
        self.frames.next_frame()?.map(|(kind, body)| ToStarter::decode(kind, body)).transpose()
    }

    /// Queues a message.
    pub fn tell(&mut self, message: &FromStarter) {
        self.put(message, None);
    }

    /// Queues the report of an attempt's end.
    pub fn tell_end(&mut self, message: &FromStarter, whose: Known) {
        self.put(message, Some(whose));
    }

    fn put(&mut self, message: &FromStarter, ended: Option<Known>) {
        let kept = Ledger::keeps(message).then(|| self.ledger.keep(message, ended));
        if self.socket.is_none() {
            return;
        }
        match kept {
            Some(frame) => self.waiting.extend_from_slice(frame.unwrap_or_default()),
            None => message.encode(&mut self.waiting),
        }
        self.batching.add(!matches!(message, FromStarter::Started { .. }));
    }

    /// Queues a line for the user.
    pub fn notice(&mut self, text: impl Into<String>) {
        self.tell(&FromStarter::Notice { text: text.into() });
    }

    /// The flush timing of the queued bytes.
    #[must_use]
    pub fn batching(&self) -> Batching {
        self.batching
    }

    /// Whether bytes are queued.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Sends what the socket takes, without blocking. Errors are left to the reading side to notice.
    pub fn flush(&mut self) {
        let Some(socket) = &self.socket else { return };
        let mut sent = 0;
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        while sent < self.waiting.len() {
            let rest = &self.waiting[sent..];
            let result = match &self.owed {
                None => send(socket.as_raw_fd(), rest, flags),
                Some(fd) => {
                    let fds = [fd.as_raw_fd()];
                    let along = [ControlMessage::ScmRights(&fds)];
                    sendmsg::<()>(socket.as_raw_fd(), &[IoSlice::new(rest)], &along, flags, None)
                }
            };
            match result {
                Ok(bytes) => {
                    sent += bytes;
                    self.owed = None;
                }
                Err(Errno::EINTR) => {}
                Err(_) => break,
            }
        }
        self.waiting.drain(..sent);
        self.batching.clear();
    }

    /// The socket, for polling; `None` while there is no connection.
    #[must_use]
    pub fn socket(&self) -> Option<&UnixStream> {
        self.socket.as_ref()
    }

    /// Takes over a new connection, and sends it the starter's state. The latest pause comes first, so that the
    /// scheduler knows of it when it applies time limits.
    pub fn join(
        &mut self,
        socket: UnixStream,
        frames: FrameBuffer,
        pause: Option<FromStarter>,
        mut state: StarterState,
    ) {
        pause.iter().for_each(|pause| pause.encode(&mut self.waiting));
        self.socket = Some(socket);
        self.frames = frames;
        state.attempts.extend(self.ledger.ended().cloned());
        (state.acked_seq, state.next_seq) = (self.ledger.acked_seq(), self.ledger.next_seq());
        state.attempts.sort_by_key(|known| (known.subtask, known.attempt));
        FromStarter::State(Box::new(state)).encode(&mut self.waiting);
        self.batching.add(true);
    }

    /// Resends all unacknowledged reports.
    pub fn repeat(&mut self) {
        for frame in self.ledger.frames() {
            self.waiting.extend(frame);
        }
        self.batching.add(true);
    }

    /// Resends the report of this attempt's end, if it is still unacknowledged.
    pub fn repeat_end(&mut self, subtask: SubtaskId, attempt: Attempt) {
        if let Some(frame) = self.ledger.end_of(subtask, attempt) {
            self.waiting.extend_from_slice(frame);
            self.batching.add(true);
        }
    }

    /// Closes the connection; received but unhandled bytes are dropped.
    pub fn leave(&mut self) {
        self.socket = None;
        self.frames = FrameBuffer::default();
        self.waiting = Vec::new();
        self.owed = None;
        self.batching.clear();
    }

    /// Passes this descriptor along with the next bytes sent.
    pub fn owe(&mut self, fd: OwnedFd) {
        self.owed = self.socket.is_some().then_some(fd);
    }

    /// Handles the acknowledgement of all reports up to `seq`.
    pub fn on_ack(&mut self, seq: u64) -> Result<(), NeverTold> {
        if let Some(lost) = self.ledger.ack(seq)? {
            self.notice(format!("{lost} lines of this node were lost: dcrun did not read them for too long"));
        }
        Ok(())
    }

    #[must_use]
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Whether launches must wait until reports are acknowledged.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.ledger.is_full()
    }

    /// Whether the end of an attempt that dc did not stop is still to be acknowledged.
    #[must_use]
    pub fn keeps_own_end(&self) -> bool {
        self.ledger.has_own_end()
    }

    /// Whether everything is sent and acknowledged.
    #[must_use]
    pub fn is_all_taken(&self) -> bool {
        self.waiting.is_empty() && self.ledger.is_empty()
    }
}
