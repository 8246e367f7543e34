//! The control socket: receives commands from dcrun or dcd, and sends reports, which are numbered and retained until
//! they are acknowledged.

use super::batching::SendBatching;
use super::report_log::{AckOutOfRange, ReportLog};
use dc_model::codec::DecodeError;
use dc_model::wire::{FrameBuffer, FromStarter, StarterAttempt, StarterState, ToStarter};
use dc_model::{Attempt, SubtaskId};
use nix::errno::Errno;
use nix::sys::socket::{ControlMessage, MsgFlags, recv, send, sendmsg};
use std::io::IoSlice;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;

const SOCKET_READ_BYTES: usize = 64 << 10;

/// The starter's end of the control socket, with its receive and send buffers and the log of unacknowledged reports.
#[derive(Debug)]
pub struct ControlSocket {
    socket: Option<UnixStream>,
    frames: FrameBuffer,
    send_buffer: Vec<u8>,
    batching: SendBatching,
    scratch: Box<[u8]>,
    ledger: ReportLog,
    /// A descriptor to pass along with the next bytes sent.
    fd_to_send: Option<OwnedFd>,
    has_received_bye: bool,
}

/// The client is gone: its connection is closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClientGone;

impl ControlSocket {
    #[must_use]
    pub fn new(socket: Option<UnixStream>) -> Self {
        Self {
            socket,
            frames: FrameBuffer::default(),
            send_buffer: Vec::new(),
            batching: SendBatching::default(),
            scratch: vec![0; SOCKET_READ_BYTES].into_boxed_slice(),
            ledger: ReportLog::default(),
            fd_to_send: None,
            has_received_bye: false,
        }
    }

    /// Performs one non-blocking read from the socket.
    pub fn receive(&mut self) -> Result<(), ClientGone> {
        let Some(socket) = &self.socket else { return Ok(()) };
        match recv(socket.as_raw_fd(), &mut self.scratch, MsgFlags::MSG_DONTWAIT) {
            Ok(0) => Err(ClientGone),
            Ok(bytes) => {
                self.frames.push(&self.scratch[..bytes]);
                Ok(())
            }
            Err(Errno::EAGAIN | Errno::EINTR) => Ok(()),
            Err(_) => Err(ClientGone),
        }
    }

    /// The next message, if it is complete.
    ///
    /// # Errors
    /// When the bytes are not a valid message: nothing after them can be read.
    pub fn next_message(&mut self) -> Result<Option<ToStarter>, DecodeError> {
        let Some((kind, body)) = self.frames.next_frame()? else { return Ok(None) };
        ToStarter::decode(kind, body).map(Some)
    }

    pub fn on_bye(&mut self) {
        self.has_received_bye = true;
    }

    /// Whether a client has said that it sends no more launches.
    #[must_use]
    pub fn has_received_bye(&self) -> bool {
        self.has_received_bye
    }

    /// Queues a message.
    pub fn send(&mut self, message: &FromStarter) {
        self.enqueue(message, None);
    }

    /// Queues the report of an attempt's end.
    pub fn send_end_report(&mut self, message: &FromStarter, whose: StarterAttempt) {
        self.enqueue(message, Some(whose));
    }

    fn enqueue(&mut self, message: &FromStarter, ended: Option<StarterAttempt>) {
        let kept =
            if ReportLog::needs_ack(message) { Some(self.ledger.append(message, ended)) } else { None };
        if self.socket.is_none() {
            return;
        }
        match kept {
            Some(frame) => self.send_buffer.extend_from_slice(frame.unwrap_or_default()),
            None => message.encode(&mut self.send_buffer),
        }
        self.batching.add(!matches!(message, FromStarter::Started { .. }));
    }

    /// Queues a notice: one line of text that is shown to the user.
    pub fn send_notice(&mut self, text: impl Into<String>) {
        self.send(&FromStarter::Notice { text: text.into() });
    }

    /// The flush timing of the queued bytes.
    #[must_use]
    pub fn batching(&self) -> SendBatching {
        self.batching
    }

    /// Whether bytes are queued.
    #[must_use]
    pub fn has_unsent_bytes(&self) -> bool {
        !self.send_buffer.is_empty()
    }

    /// Whether more bytes are queued than the client reads at once.
    #[must_use]
    pub fn is_backed_up(&self) -> bool {
        self.send_buffer.len() > SOCKET_READ_BYTES
    }

    /// Sends what the socket takes, without blocking. Errors are left to the reading side to notice.
    pub fn flush(&mut self) {
        let Some(socket) = &self.socket else { return };
        let mut sent = 0;
        let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
        while sent < self.send_buffer.len() {
            let rest = &self.send_buffer[sent..];
            let result = match &self.fd_to_send {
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
                    self.fd_to_send = None;
                }
                Err(Errno::EINTR) => {}
                Err(_) => break,
            }
        }
        self.send_buffer.drain(..sent);
        self.batching.clear();
    }

    /// The socket, for polling; `None` while there is no connection.
    #[must_use]
    pub fn socket(&self) -> Option<&UnixStream> {
        self.socket.as_ref()
    }

    /// Takes over a new control connection, and sends it the starter's state. The report of the latest pause of the
    /// ranks comes first, so that the scheduler knows of it when it applies time limits.
    pub fn attach_client(
        &mut self,
        socket: UnixStream,
        frames: FrameBuffer,
        pauses: &[FromStarter],
        mut state: StarterState,
    ) {
        for pause in pauses {
            pause.encode(&mut self.send_buffer);
        }
        self.socket = Some(socket);
        self.frames = frames;
        state.attempts.extend(self.ledger.unacked_ended_attempts().cloned());
        state.acked_seq = self.ledger.acked_seq();
        state.next_seq = self.ledger.next_seq();
        state.attempts.sort_by_key(|known| (known.subtask, known.attempt));
        FromStarter::State(Box::new(state)).encode(&mut self.send_buffer);
        self.batching.add(true);
    }

    /// Resends all unacknowledged reports.
    pub fn resend_unacked(&mut self) {
        for frame in self.ledger.frames() {
            self.send_buffer.extend(frame);
        }
        self.batching.add(true);
    }

    /// Resends the report of this attempt's end, if it is still unacknowledged.
    pub fn resend_end_report(&mut self, subtask: SubtaskId, attempt: Attempt) {
        if let Some(frame) = self.ledger.end_frame(subtask, attempt) {
            self.send_buffer.extend_from_slice(frame);
            self.batching.add(true);
        }
    }

    /// Closes the connection; received but unhandled bytes are dropped.
    pub fn disconnect(&mut self) {
        self.socket = None;
        self.frames = FrameBuffer::default();
        self.send_buffer = Vec::new();
        self.fd_to_send = None;
        self.batching.clear();
    }

    /// Passes a copy of this descriptor along with the next bytes sent.
    pub fn attach_fd(&mut self, fd: &OwnedFd) {
        if self.socket.is_some()
            && let Ok(copy) = fd.try_clone()
        {
            self.fd_to_send = Some(copy);
        }
    }

    /// Handles the acknowledgement of all reports up to `seq`.
    pub fn on_ack(&mut self, seq: u64) -> Result<(), AckOutOfRange> {
        if let Some(lost) = self.ledger.ack(seq)? {
            self.send_notice(format!(
                "{lost} lines of this node were lost: dcrun did not read them for too long"
            ));
        }
        Ok(())
    }

    #[must_use]
    pub fn report_log(&self) -> &ReportLog {
        &self.ledger
    }

    /// Whether launches must wait until reports are acknowledged.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.ledger.is_full()
    }

    /// Whether the end of an attempt that dc did not stop is still to be acknowledged.
    #[must_use]
    pub fn has_unacked_natural_end(&self) -> bool {
        self.ledger.has_natural_end()
    }

    /// Whether everything is sent and acknowledged.
    #[must_use]
    pub fn is_all_acknowledged(&self) -> bool {
        self.send_buffer.is_empty() && self.ledger.is_empty()
    }
}
