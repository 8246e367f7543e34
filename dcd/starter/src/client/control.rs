//! The control connection: commands to a starter, and its reports.

use super::connect::{ConnectError, Lost, Wire};
use super::gpus::GpuGate;
use dc_model::wire::{FromStarter, Opening, StarterState, ToStarter};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;

/// How far the owner has handled a starter's reports. Carried from one connection to the next; owners that store the
/// reports also store this, for use after a restart.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Told {
    /// The starter's random number. Another starter's reports are numbered from 1 again.
    pub starter_inc: u64,
    /// All reports up to this number were handled.
    pub seq: u64,
}

/// A message from a starter.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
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
    Again { seq: u64, report: FromStarter },
    /// An unnumbered message for this connection only: `Ready`, or `WantInput`, which is repeated on the next
    /// connection.
    Said(FromStarter),
}

/// The control connection. A starter has only one: a second one replaces the first.
#[derive(Debug)]
pub struct Control {
    wire: Wire,
    told: Option<Told>,
    /// The highest report number on this connection; `None` before the state.
    seen_seq: Option<u64>,
    /// The newest protocol version that the starter knows; 0 before the state is received.
    version: u16,
    gpus: Option<GpuGate>,
}

impl Control {
    /// Connects to the starter of this directory. `cursor` says which of its reports were handled before.
    pub fn connect(dir: &Path, told: Option<Told>) -> Result<Self, ConnectError> {
        let wire = Wire::connect(dir, &ToStarter::Open(Opening::Control))?;
        Ok(Self { wire, told, seen_seq: None, version: 0, gpus: None })
    }

    /// Wraps an existing connection, whose peer the caller has verified.
    #[must_use]
    pub fn over(socket: OwnedFd, told: Option<Told>) -> Self {
        let wire = Wire::over(socket, &ToStarter::Open(Opening::Control));
        Self { wire, told, seen_seq: None, version: 0, gpus: None }
    }

    /// Lets a GPU access controller track the launches and ends on this connection.
    #[must_use]
    pub fn with_gate(self, gpus: Option<GpuGate>) -> Self {
        Self { gpus, ..self }
    }

    #[must_use]
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.wire.as_fd()
    }

    /// Whether the socket should be polled for reading.
    #[must_use]
    pub fn want_read(&self) -> bool {
        self.wire.lost().is_none()
    }

    /// Whether the socket should be polled for writing.
    #[must_use]
    pub fn want_write(&self) -> bool {
        self.wire.waiting_bytes() > 0
    }

    /// Bytes that the starter has not read yet: check this before sending more input.
    #[must_use]
    pub fn waiting_bytes(&self) -> usize {
        self.wire.waiting_bytes()
    }

    /// To be called when the socket is readable, or closed by the starter.
    pub fn on_readable(&mut self) {
        self.wire.on_readable();
    }

    pub fn on_writable(&mut self) {
        self.wire.on_writable();
    }

    /// Queues a message, and sends as much as the socket accepts. Messages that an older starter does not know are not
    /// sent.
    pub fn send(&mut self, message: &ToStarter) {
        self.gpus.iter_mut().for_each(|gpus| gpus.on_order(message));
        if message.is_known_to(self.version) {
            self.wire.send(message);
        }
        self.wire.on_writable();
    }

    /// Acknowledges that reports up to `seq` are stored safely, so that the starter may forget them.
    pub fn ack(&mut self, seq: u64) {
        self.send(&ToStarter::Ack { seq });
    }

    /// The next message, without reports that were handled before.
    ///
    /// # Errors
    /// [`StarterDisconnect`], once all received messages are returned: drop this connection; another one may be made.
    pub fn next_event(&mut self) -> Result<Option<Event>, Lost> {
        loop {
            let message = match self.wire.frames.next_frame() {
                Ok(Some((kind, body))) => {
                    if kind == StarterState::KIND {
                        self.version = body.first_chunk().map_or(0, |newest| u16::from_le_bytes(*newest));
                    }
                    FromStarter::decode(kind, body)
                }
                Ok(None) => return self.wire.lost().map_or(Ok(None), Err),
                Err(e) => Err(e),
            };
            let message = message.map_err(|e| self.wire.end(Lost::Unreadable(e)))?;
            match message {
                FromStarter::State(state) => {
                    let same = self.told.filter(|told| told.starter_inc == state.starter_inc);
                    let seq = same.map_or(state.acked_seq, |told| told.seq.max(state.acked_seq));
                    self.told = Some(Told { starter_inc: state.starter_inc, seq });
                    self.seen_seq = Some(0);
                    self.gpus.iter_mut().for_each(|gpus| gpus.on_state(&state));
                    return Ok(Some(Event::State(state)));
                }
                FromStarter::Refused { text } => return Err(self.wire.end(Lost::Refused(text))),
                FromStarter::Numbered { seq, report } => {
                    let (Some(told), Some(seen_seq)) = (&mut self.told, &mut self.seen_seq) else {
                        let why = dc_model::codec::DecodeError::Impossible("report before its state");
                        return Err(self.wire.end(Lost::Unreadable(why)));
                    };
                    self.gpus.iter_mut().for_each(|gpus| gpus.on_report(&report));
                    if seq <= *seen_seq {
                        return Ok(Some(Event::Again { seq, report: *report }));
                    }
                    *seen_seq = seq;
                    // Older reports were already returned on another connection.
                    if seq > told.seq {
                        told.seq = seq;
                        return Ok(Some(Event::Report { seq, report: *report }));
                    }
                }
                other => return Ok(Some(Event::Said(other))),
            }
        }
    }

    /// How far reports were handled, for the next connection.
    #[must_use]
    pub fn told(&self) -> Option<Told> {
        self.told
    }

    /// Takes the memfd in which ranks report their progress (`dc_spool::progress`). The descriptor arrives with the
    /// state, and the file is sized once the starter knows the job.
    pub fn take_progress(&mut self) -> Option<OwnedFd> {
        self.wire.came.take()
    }
}
