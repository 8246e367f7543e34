//! The control connection: commands to a starter, and its reports.

use super::connect::{StarterConnectError, StarterConnection, StarterDisconnect};
use super::gpus::GpuAccessController;
use dc_model::wire::{FromStarter, StarterConnectionKind, StarterState, ToStarter};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;

/// How far a client has handled a starter's numbered reports. Carried from one connection to the next; clients that
/// store the reports also store this, for use after a restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReportCursor {
    /// The random number that identifies the starter process. Another starter's reports are numbered from 1 again.
    pub starter_inc: u64,
    /// All reports up to this number were handled.
    pub seq: u64,
}

/// A message from a starter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StarterControlEvent {
    /// The starter's state: the first message of each connection.
    State(Box<StarterState>),
    /// A report. Each is returned once, even across connections, as long as the [`ReportCursor`] is kept. The starter
    /// retains it until [`StarterControlClient::ack`].
    Report {
        seq: u64,
        /// Started, Ended, Rebound, Grouped or Notice.
        report: FromStarter,
    },
    /// A report that was returned before, repeated because a launch of its attempt was repeated.
    RepeatedReport { seq: u64, report: FromStarter },
    /// An unnumbered message for this connection only: `Ready`, or `WantInput`, which is repeated on the next
    /// connection.
    Transient(FromStarter),
}

/// The client's end of the control connection to a starter. A starter has only one: a second one replaces the first.
#[derive(Debug)]
pub struct StarterControlClient {
    connection: StarterConnection,
    cursor: Option<ReportCursor>,
    /// The highest report number received on this connection; `None` until the starter's state has arrived.
    seen_seq: Option<u64>,
    gpus: Option<GpuAccessController>,
}

impl StarterControlClient {
    /// Connects to the starter of this directory. `cursor` says which of its reports were handled before.
    pub fn connect(dir: &Path, cursor: Option<ReportCursor>) -> Result<Self, StarterConnectError> {
        let connection = StarterConnection::connect(dir, &ToStarter::Open(StarterConnectionKind::Control))?;
        Ok(Self { connection, cursor, seen_seq: None, gpus: None })
    }

    /// Wraps an existing connection, whose peer the caller has verified.
    #[must_use]
    pub fn from_socket(socket: OwnedFd, cursor: Option<ReportCursor>) -> Self {
        let connection =
            StarterConnection::from_socket(socket, &ToStarter::Open(StarterConnectionKind::Control));
        Self { connection, cursor, seen_seq: None, gpus: None }
    }

    /// Lets a GPU access controller track the launches and ends on this connection.
    #[must_use]
    pub fn with_gpu_access(self, gpus: Option<GpuAccessController>) -> Self {
        Self { gpus, ..self }
    }

    #[must_use]
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.connection.as_fd()
    }

    /// Whether the socket should be polled for reading.
    #[must_use]
    pub fn want_read(&self) -> bool {
        self.connection.disconnect_reason().is_none()
    }

    /// Whether the socket should be polled for writing.
    #[must_use]
    pub fn want_write(&self) -> bool {
        self.connection.unsent_bytes() > 0
    }

    /// The number of bytes that are queued for the starter and not yet sent: check this before sending more input.
    #[must_use]
    pub fn unsent_bytes(&self) -> usize {
        self.connection.unsent_bytes()
    }

    /// Reads from the socket. To be called when it is readable, or closed by the starter.
    pub fn on_readable(&mut self) {
        self.connection.on_readable();
    }

    pub fn on_writable(&mut self) {
        self.connection.on_writable();
    }

    /// Queues a message, and sends as much as the socket accepts.
    pub fn send(&mut self, message: &ToStarter) {
        let confined = self.gpus.as_mut().and_then(|gpus| gpus.on_command(message));
        let message = confined.as_ref().unwrap_or(message);
        self.connection.send(message);
        self.connection.on_writable();
    }

    /// Acknowledges that reports up to `seq` are stored safely, so that the starter may forget them.
    pub fn ack(&mut self, seq: u64) {
        self.send(&ToStarter::Ack { seq });
    }

    /// Returns the starter's next message, skipping reports that were handled before.
    ///
    /// # Errors
    /// [`StarterDisconnect`], once all received messages are returned: drop this connection; another one may be made.
    pub fn next_event(&mut self) -> Result<Option<StarterControlEvent>, StarterDisconnect> {
        loop {
            let message = match self.connection.frames.next_frame() {
                Ok(Some((kind, body))) => FromStarter::decode(kind, body),
                Ok(None) => {
                    return match self.connection.disconnect_reason() {
                        Some(reason) => Err(reason),
                        None => Ok(None),
                    };
                }
                Err(e) => Err(e),
            };
            let message =
                message.map_err(|e| self.connection.mark_disconnected(StarterDisconnect::Unreadable(e)))?;
            match message {
                FromStarter::State(state) => {
                    let same = self.cursor.filter(|cursor| cursor.starter_inc == state.starter_incarnation);
                    let seq = match same {
                        Some(cursor) => cursor.seq.max(state.acked_seq),
                        None => state.acked_seq,
                    };
                    self.cursor = Some(ReportCursor { starter_inc: state.starter_incarnation, seq });
                    self.seen_seq = Some(0);
                    if let Some(update) = self.gpus.as_mut().and_then(|gpus| gpus.on_state(&state)) {
                        self.send(&update);
                    }
                    return Ok(Some(StarterControlEvent::State(state)));
                }
                FromStarter::Refused { text } => {
                    return Err(self.connection.mark_disconnected(StarterDisconnect::Refused(text)));
                }
                FromStarter::Numbered { seq, report } => {
                    let (Some(cursor), Some(seen_seq)) = (&mut self.cursor, &mut self.seen_seq) else {
                        let why = dc_model::codec::DecodeError::Invalid("report before its state");
                        return Err(self.connection.mark_disconnected(StarterDisconnect::Unreadable(why)));
                    };
                    self.gpus.iter_mut().for_each(|gpus| gpus.on_report(&report));
                    if seq <= *seen_seq {
                        return Ok(Some(StarterControlEvent::RepeatedReport { seq, report: *report }));
                    }
                    *seen_seq = seq;
                    // Older reports were already returned on another connection.
                    if seq > cursor.seq {
                        cursor.seq = seq;
                        return Ok(Some(StarterControlEvent::Report { seq, report: *report }));
                    }
                }
                other => return Ok(Some(StarterControlEvent::Transient(other))),
            }
        }
    }

    /// How far the starter's reports were handled, to be passed to the next connection.
    #[must_use]
    pub fn cursor(&self) -> Option<ReportCursor> {
        self.cursor
    }

    /// Takes the memfd in which ranks report their progress (`dc_spool::progress`). The descriptor arrives with the
    /// state, and the file is sized once the starter knows the job.
    pub fn take_progress_memfd(&mut self) -> Option<OwnedFd> {
        self.connection.received_fd.take()
    }
}
