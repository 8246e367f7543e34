//! The sending half of a session: the queue of frames, and the orderly end.

use super::{
    FrameSendError, LinkError, LinkSession, SessionCloseState, SessionStage, control_frames,
    link_error_from_io,
};
use crate::frames::{FIRST_RESERVED_KIND, FRAME_BYTES_MAX, FRAME_HEADER_BYTES};
use crate::join::{JoinGrant, JoinRefusal};
use std::io::{self, Write};

impl LinkSession {
    /// Sends the scheduler's answer to a join request, and closes the session.
    pub fn answer_join(&mut self, answer: Result<&JoinGrant, JoinRefusal>) {
        if self.stage != SessionStage::JoinRequested {
            return;
        }
        // A joiner's queue has nothing else in it, so it has room.
        let _ = match answer {
            Ok(joined) => self
                .outbox
                .push_frame(control_frames::JOINED_FRAME, |out| out.extend_from_slice(&joined.encode())),
            Err(code) => {
                self.outbox.push_frame(control_frames::JOIN_REFUSED_FRAME, |out| out.push(code as u8))
            }
        };
        self.close("");
    }

    pub fn send(&mut self, kind: u8, body: &[u8]) -> Result<(), FrameSendError> {
        // Checked before anything is copied.
        let bytes = body.len().saturating_add(FRAME_HEADER_BYTES);
        let bytes_max = self.settings.outbox_bytes_max.min(FRAME_BYTES_MAX + 4);
        if bytes > bytes_max {
            return Err(FrameSendError::TooLong { bytes, bytes_max });
        }
        self.send_with(kind, |out| out.extend_from_slice(body))
    }

    /// Queues a frame whose body `write` appends.
    pub fn send_with(&mut self, kind: u8, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), FrameSendError> {
        if kind >= FIRST_RESERVED_KIND {
            return Err(FrameSendError::BadFrame("its number is taken by the link"));
        }
        if !self.is_up() || self.closing != SessionCloseState::No {
            return Err(FrameSendError::NotUp);
        }
        self.queue(kind, write)
    }

    pub(crate) fn queue(&mut self, kind: u8, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), FrameSendError> {
        if self.outbox.is_empty() && !self.wire.want_write() {
            self.stalled_ns = None;
        }
        self.outbox.push_frame(kind, write)
    }

    /// Bytes in the send queue.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.outbox.len()
    }

    /// Whether the send queue has been more than half full, and not fallen to a quarter since: send only
    /// urgent messages.
    #[must_use]
    pub fn is_congested(&self) -> bool {
        self.outbox.is_congested()
    }

    /// Whether the session is up and no bytes are buffered in either direction.
    pub(crate) fn is_idle(&self) -> bool {
        self.stage == SessionStage::Up
            && self.closing == SessionCloseState::No
            && !self.has_ended
            && self.inbox.is_empty()
            && self.outbox.is_empty()
            && !self.wire.want_write()
    }

    /// Ends the session after sending the queue and then this text (cut to 256 bytes).
    pub fn close(&mut self, text: &str) {
        if self.closing != SessionCloseState::No || matches!(self.stage, SessionStage::Failed(_)) {
            return;
        }
        if self.stage == SessionStage::Authenticating {
            self.stage = SessionStage::Failed(LinkError::Closed);
            return;
        }
        self.queue_goodbye(text);
    }

    pub(super) fn queue_goodbye(&mut self, text: &str) {
        self.closing = SessionCloseState::Queued;
        let mut end = text.len().min(control_frames::GOODBYE_TEXT_BYTES_MAX);
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        // If the queue is full, it is sent without the text.
        let _ = self.queue(control_frames::BYE_FRAME, |out| out.extend_from_slice(&text.as_bytes()[..end]));
    }

    /// Whether the session can be dropped: it was closed and everything is sent, or it has failed and its
    /// last message is sent.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        match self.stage {
            SessionStage::Failed(_) => !self.want_write(),
            _ => self.closing == SessionCloseState::Sent && !self.want_write(),
        }
    }

    #[must_use]
    pub fn want_write(&self) -> bool {
        if self.is_closed_by_peer {
            return false;
        }
        let frames = self.may_send_frames() && !self.wire.is_handshaking();
        self.wire.want_write()
            || (frames && (!self.outbox.is_empty() || self.closing == SessionCloseState::Queued))
    }

    /// Whether queued frames may be written to the socket. After a failure only two may: the greeting to a peer of
    /// another version, which needs to learn this side's, and the notice that a key is not accepted.
    fn may_send_frames(&self) -> bool {
        match &self.stage {
            SessionStage::Failed(LinkError::Version { .. }) => true,
            SessionStage::Failed(_) => self.must_send_refusal,
            _ => true,
        }
    }

    /// Writes queued bytes, as many as the socket accepts.
    pub fn on_writable(&mut self, io: &mut dyn Write, now_ns: u64) -> Result<(), LinkError> {
        if self.is_closed_by_peer {
            return Ok(());
        }
        let failed = matches!(self.stage, SessionStage::Failed(_));
        let frames = self.may_send_frames();
        let mut flushed = self.wire.flush(io, &mut self.outbox, frames);
        if flushed.is_ok()
            && self.closing == SessionCloseState::Queued
            && self.outbox.is_empty()
            && !self.wire.want_write()
        {
            self.closing = SessionCloseState::Sent;
            self.wire.close();
            flushed = self.wire.flush(io, &mut self.outbox, frames);
        }
        match flushed {
            _ if failed => self.check_failed(),
            Ok(sent) => {
                self.now_ns = now_ns;
                if !self.want_write() {
                    self.stalled_ns = None;
                } else if sent > 0 || self.stalled_ns.is_none() {
                    self.stalled_ns = Some(now_ns);
                }
                Ok(())
            }
            Err(error)
                if matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset) =>
            {
                // The other side may have sent the reason before it closed: reading finds that, and the end.
                (self.is_closed_by_peer, self.stalled_ns) = (true, None);
                Ok(())
            }
            Err(error) => self.fail(link_error_from_io(&error)),
        }
    }
}
