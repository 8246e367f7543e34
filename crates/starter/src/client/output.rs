//! The output frames of a starter's ranks, with their offsets: nothing is lost or duplicated when a reader is
//! replaced, as long as the next one knows up to which offset everything was handled.

use super::connect::{StarterConnectError, StarterConnection, StarterDisconnect};
use dc_model::codec::DecodeError;
use dc_model::wire::{FromStarter, OutputFrame, OutputPosition, StarterConnectionKind, ToStarter};
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;

/// The size of an output frame's header (its length and kind), in bytes.
const FRAME_HEADER_BYTES: u64 = 5;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StarterOutputEvent {
    /// The offset of the following frames: the first event of each connection. Equals the reader's own offset, unless
    /// the reader passed none, or one of another starter.
    StartOffset(OutputPosition),
    Frame {
        frame: OutputFrame,
        /// The offset after the frame: to be acknowledged when the frame is stored safely.
        end: u64,
    },
}

/// The client's end of the connection on which a starter sends its ranks' output. A starter has only one: a second one
/// replaces the first.
#[derive(Debug)]
pub struct StarterOutputReader {
    connection: StarterConnection,
    next_offset: Option<u64>,
}

impl StarterOutputReader {
    /// Connects to the starter of this directory. `received` is the offset up to which output was handled; with `None`
    /// the starter sends everything that is unacknowledged.
    pub fn connect(dir: &Path, received: Option<OutputPosition>) -> Result<Self, StarterConnectError> {
        let connection =
            StarterConnection::connect(dir, &ToStarter::Open(StarterConnectionKind::Output { received }))?;
        Ok(Self { connection, next_offset: None })
    }

    /// Wraps an existing connection, whose peer the caller has verified.
    #[must_use]
    pub fn from_socket(socket: OwnedFd, received: Option<OutputPosition>) -> Self {
        Self {
            connection: StarterConnection::from_socket(
                socket,
                &ToStarter::Open(StarterConnectionKind::Output { received }),
            ),
            next_offset: None,
        }
    }

    #[must_use]
    pub fn as_fd(&self) -> BorrowedFd<'_> {
        self.connection.as_fd()
    }

    /// Whether to poll for reading. Without reading, ranks block once their pipes and 256 KiB are full.
    #[must_use]
    pub fn want_read(&self) -> bool {
        self.connection.disconnect_reason().is_none()
    }

    /// Whether the socket should be polled for writing.
    #[must_use]
    pub fn want_write(&self) -> bool {
        self.connection.unsent_bytes() > 0
    }

    /// Reads from the socket. To be called when it is readable, or closed by the starter.
    pub fn on_readable(&mut self) {
        self.connection.on_readable();
    }

    pub fn on_writable(&mut self) {
        self.connection.on_writable();
    }

    /// Acknowledges all frames up to this offset, so that the starter can drop them.
    pub fn ack(&mut self, offset: u64) {
        self.connection.send(&ToStarter::AckOutput { offset });
        self.connection.on_writable();
    }

    /// Returns the next output frame or start offset that has been received, if any.
    ///
    /// # Errors
    /// [`StarterDisconnect`], once all received frames are returned: drop this connection; another one may be made.
    pub fn next_event(&mut self) -> Result<Option<StarterOutputEvent>, StarterDisconnect> {
        let next = match self.connection.frames.next_frame() {
            Ok(Some((kind, body))) => decode_event(&mut self.next_offset, kind, body),
            Ok(None) => {
                return match self.connection.disconnect_reason() {
                    Some(reason) => Err(reason),
                    None => Ok(None),
                };
            }
            Err(e) => Err(StarterDisconnect::Unreadable(e)),
        };
        next.map(Some).map_err(|why| self.connection.mark_disconnected(why))
    }
}

fn decode_event(
    at: &mut Option<u64>,
    kind: u8,
    body: &[u8],
) -> Result<StarterOutputEvent, StarterDisconnect> {
    if let (OutputFrame::KIND, Some(offset)) = (kind, at.as_mut()) {
        let frame = OutputFrame::decode(kind, body).map_err(StarterDisconnect::Unreadable)?;
        *offset = offset.saturating_add(FRAME_HEADER_BYTES + body.len() as u64);
        return Ok(StarterOutputEvent::Frame { frame, end: *offset });
    }
    match FromStarter::decode(kind, body).map_err(StarterDisconnect::Unreadable)? {
        FromStarter::OutputFrom(from) if at.is_none() => {
            *at = Some(from.offset);
            Ok(StarterOutputEvent::StartOffset(from))
        }
        FromStarter::Refused { text } => Err(StarterDisconnect::Refused(text)),
        _ => Err(StarterDisconnect::Unreadable(DecodeError::Unknown("message"))),
    }
}
