//! The output frames of a starter's ranks, with their offsets: nothing is lost or duplicated when a reader is
//! replaced, as long as the next one knows up to which offset everything was handled.

use super::connect::{ConnectError, Lost, Wire};
use dc_model::codec::DecodeError;
use dc_model::wire::{FromStarter, Opening, Output, OutputAt, ToStarter};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;

/// A frame's length and kind, in bytes.
const HEAD_BYTES: u64 = 5;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OutputEvent {
    /// The offset of the following frames: the first event of each connection. Equals the reader's own offset, unless
    /// the reader passed none, or one of another starter.
    From(OutputAt),
    Frame {
        frame: Output,
        /// The offset after the frame: to be acknowledged when the frame is stored safely.
        end: u64,
    },
}

/// The output connection. A starter has only one: a second one replaces the first.
#[derive(Debug)]
pub struct OutputReader {
    wire: Wire,
    at: Option<u64>,
}

impl OutputReader {
    /// Connects to the starter of this directory. `have` is the offset up to which output was handled; with `None` the
    /// starter sends everything that is unacknowledged.
    pub fn connect(dir: &Path, have: Option<OutputAt>) -> Result<Self, ConnectError> {
        let wire = Wire::connect(dir, &ToStarter::Open(Opening::Output { have }))?;
        Ok(Self { wire, at: None })
    }

    /// Wraps an existing connection, whose peer the caller has verified.
    #[must_use]
    pub fn over(socket: OwnedFd, have: Option<OutputAt>) -> Self {
        Self { wire: Wire::over(socket, &ToStarter::Open(Opening::Output { have })), at: None }
    }

    #[must_use]
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.wire.as_fd()
    }

    /// Whether to poll for reading. Without reading, ranks block once their pipes and 256 KiB are full.
    #[must_use]
    pub fn want_read(&self) -> bool {
        self.wire.lost().is_none()
    }

    /// Whether the socket should be polled for writing.
    #[must_use]
    pub fn want_write(&self) -> bool {
        self.wire.waiting_bytes() > 0
    }

    /// To be called when the socket is readable, or closed by the starter.
    pub fn on_readable(&mut self) {
        self.wire.on_readable();
    }

    pub fn on_writable(&mut self) {
        self.wire.on_writable();
    }

    /// Acknowledges all frames up to this offset, so that the starter can drop them.
    pub fn ack(&mut self, offset: u64) {
        self.wire.send(&ToStarter::AckOutput { offset });
        self.wire.on_writable();
    }

    /// The next event.
    ///
    /// # Errors
    /// [`StarterDisconnect`], once all received frames are returned: drop this connection; another one may be made.
    pub fn next_event(&mut self) -> Result<Option<OutputEvent>, Lost> {
        let next = match self.wire.frames.next_frame() {
            Ok(Some((kind, body))) => read(&mut self.at, kind, body),
            Ok(None) => return self.wire.lost().map_or(Ok(None), Err),
            Err(e) => Err(Lost::Unreadable(e)),
        };
        next.map(Some).map_err(|why| self.wire.end(why))
    }
}

fn read(at: &mut Option<u64>, kind: u8, body: &[u8]) -> Result<OutputEvent, Lost> {
    if let (Output::KIND, Some(offset)) = (kind, at.as_mut()) {
        let frame = Output::decode(kind, body).map_err(Lost::Unreadable)?;
        *offset = offset.saturating_add(HEAD_BYTES + body.len() as u64);
        return Ok(OutputEvent::Frame { frame, end: *offset });
    }
    match FromStarter::decode(kind, body).map_err(Lost::Unreadable)? {
        FromStarter::OutputFrom(from) if at.is_none() => {
            *at = Some(from.offset);
            Ok(OutputEvent::From(from))
        }
        FromStarter::Refused { text } => Err(Lost::Refused(text)),
        _ => Err(Lost::Unreadable(DecodeError::Unknown("message"))),
    }
}
