//! The receiving half of a session: the handshake, the greeting, and frames as events.

use super::control_frames::SessionGreeting;
use super::wire::{self, SOCKET_READ_BYTES};
use super::{
    LinkError, LinkEvent, LinkSession, PeerIdentity, SessionCloseState, SessionStage, control_frames,
    escape_peer_text, link_error_from_io,
};
use crate::frames::{FIRST_RESERVED_KIND, FrameHeader};
use crate::join::{JoinChannelBinding, JoinGrant, JoinRefusal, JoinRequest};
use crate::peers::KeyRejection;
use crate::tls::AuthenticatedKey;
use std::io::Read;

/// The most bytes read in one call, so that one connection does not starve the others of an event loop.
const READ_BUDGET_BYTES: usize = 256 << 10;
/// Reading from the socket pauses once this many bytes of complete frames wait for the caller.
const INBOX_PAUSE_BYTES: usize = 256 << 10;
/// Receiving this many bytes of an unfinished frame resets the idle timeout.
const IDLE_RESET_BYTES: usize = 64 << 10;

impl LinkSession {
    /// Whether to read from the socket: not while enough frames wait for the caller, and not after the end.
    #[must_use]
    pub fn want_read(&self) -> bool {
        match self.stage {
            SessionStage::Failed(_) | SessionStage::Ended => false,
            _ => {
                let full = self.inbox.len() >= INBOX_PAUSE_BYTES
                    && !matches!(self.inbox.peek_header(), Ok(Some(head)) if !head.is_complete);
                !full && !self.has_ended
            }
        }
    }

    /// Reads available bytes, up to a limit; the results come from [`LinkSession::next_event`]. Call it when the socket
    /// is readable and [`LinkSession::want_read`].
    ///
    /// # Errors
    /// After an error, call [`LinkSession::on_writable`] once more to send the last message, then drop the session.
    pub fn on_readable(&mut self, io: &mut dyn Read, now_ns: u64) -> Result<(), LinkError> {
        let mut piece = [0; SOCKET_READ_BYTES];
        let mut read_bytes = 0;
        while self.want_read() && read_bytes < READ_BUDGET_BYTES {
            match wire::retry_on_interrupt(|| io.read(&mut piece)) {
                Ok(None) => return Ok(()),
                Ok(Some(0)) => return self.on_eof(now_ns),
                Ok(Some(n)) => {
                    read_bytes += n;
                    self.on_bytes(piece.get(..n).unwrap_or_default(), now_ns)?;
                    if n < piece.len() {
                        return Ok(());
                    }
                }
                Err(error) => return self.fail(link_error_from_io(&error)),
            }
        }
        Ok(())
    }

    /// Like [`LinkSession::on_readable`], for bytes that the caller has read. All of them are consumed.
    pub fn on_bytes(&mut self, bytes: &[u8], now_ns: u64) -> Result<(), LinkError> {
        self.check_failed()?;
        self.now_ns = now_ns;
        self.bytes_since_activity += bytes.len();
        if self.bytes_since_activity >= IDLE_RESET_BYTES && !self.is_unauthenticated() {
            self.record_activity();
        }
        if let Err(error) = self.wire.feed(bytes, &mut self.inbox) {
            return self.fail(error);
        }
        if self.stage == SessionStage::Authenticating {
            match self.wire.authenticated_key() {
                Err(error) => return self.fail(error),
                Ok(None) => {}
                Ok(Some(proved)) => {
                    self.identity = Some(match proved {
                        AuthenticatedKey::Peer(peer) => PeerIdentity::Peer(peer),
                        AuthenticatedKey::Joiner(key) => PeerIdentity::Joiner(key),
                    });
                    self.stage = SessionStage::AwaitingGreeting;
                }
            }
        }
        // The greeting is processed here, so that the session comes up even if the caller asks for no events.
        if self.stage == SessionStage::AwaitingGreeting
            && let Err(error) = self.on_greeting()
        {
            return self.fail(error);
        }
        // A forbidden frame ends the session before more of it is read.
        if let Err(error) = self.checked_header() {
            return self.fail(error);
        }
        Ok(())
    }

    /// Handles the end of input on the socket. Frames received before can still be taken; after them comes
    /// [`LinkError::Lost`], unless the other side had said goodbye.
    pub fn on_eof(&mut self, now_ns: u64) -> Result<(), LinkError> {
        self.check_failed()?;
        self.now_ns = now_ns;
        self.has_ended = true;
        match self.stage {
            SessionStage::Authenticating | SessionStage::AwaitingGreeting => {
                self.fail(LinkError::Lost { partial: !self.inbox.is_empty() })
            }
            _ => Ok(()),
        }
    }

    /// Returns the header of the next received frame, or an error if the peer may not send that frame.
    fn checked_header(&self) -> Result<Option<FrameHeader>, LinkError> {
        let Some(identity) = &self.identity else { return Ok(None) };
        let Some(head) = self.inbox.peek_header()? else { return Ok(None) };
        let party = identity.frame_sender();
        if head.kind >= FIRST_RESERVED_KIND {
            control_frames::check_control_frame(head, party, self.joining.is_some())?;
        } else if let PeerIdentity::Joiner(key) = identity {
            // The joiner sent something other than a join request, so it considers itself a member of the cluster.
            return Err(KeyRejection::Unknown(*key).into());
        } else {
            self.settings.rules.check(party, head.kind, head.body_bytes)?;
        }
        Ok(Some(head))
    }

    fn on_greeting(&mut self) -> Result<(), LinkError> {
        let Some(head) = self.checked_header()? else { return Ok(()) };
        if let Some(why) = self.peer_greeting.and_then(|hello| hello.not_leader) {
            return match head.kind {
                control_frames::BYE_FRAME if !head.is_complete => Ok(()),
                control_frames::BYE_FRAME => {
                    Err(LinkError::NotLeader { why, text: escape_peer_text(self.inbox.take(head)) })
                }
                _ => Err(LinkError::Hello),
            };
        }
        if head.kind != control_frames::HELLO_FRAME {
            return Err(LinkError::Hello);
        }
        if !head.is_complete {
            return Ok(());
        }
        let hello = SessionGreeting::read(self.inbox.take(head), self.settings.protocol)?;
        self.peer_greeting = Some(hello);
        if hello.not_leader.is_some() {
            // The standby's text follows.
            return self.on_greeting();
        }
        self.record_activity();
        self.stage = SessionStage::Greeted;
        if let Some(joining) = &self.joining {
            let channel = self.channel_binding().ok_or(LinkError::Closed)?;
            let body = JoinRequest::encode(&joining.token, &joining.name, &channel);
            let _ = self.outbox.push_frame(control_frames::JOIN_FRAME, |out| out.extend_from_slice(&body));
        }
        Ok(())
    }

    /// Returns the value that binds a join request to this connection; it is the same on both ends.
    pub(crate) fn channel_binding(&self) -> Option<JoinChannelBinding> {
        let (exporter, own) = (self.wire.export_keying_material()?, self.own_fingerprint?);
        Some(match &self.identity {
            Some(PeerIdentity::Joiner(key)) => JoinChannelBinding { exporter, joiner: *key, server: own },
            Some(PeerIdentity::Peer(peer)) => {
                JoinChannelBinding { exporter, joiner: own, server: peer.fingerprint }
            }
            _ => return None,
        })
    }

    /// The next event; `None` if there is none yet.
    pub fn next_event(&mut self) -> Result<Option<LinkEvent<'_>>, LinkError> {
        self.check_failed()?;
        match self.stage {
            SessionStage::Greeted => {
                self.stage = SessionStage::Up;
                return Ok(self.identity.as_ref().map(LinkEvent::Up));
            }
            SessionStage::Up | SessionStage::JoinRequested => {}
            _ => return Ok(None),
        }
        let head = match self.checked_header() {
            Ok(Some(head)) if head.is_complete => head,
            // The end is no error while closing: an answered joiner sends nothing more.
            Ok(_) if self.has_ended && self.closing == SessionCloseState::No => {
                let partial = !self.inbox.is_empty();
                return self.fail(LinkError::Lost { partial }).map(|()| None);
            }
            Ok(_) => return Ok(None),
            Err(error) => return self.fail(error).map(|()| None),
        };
        self.record_activity();
        if head.kind < FIRST_RESERVED_KIND {
            return Ok(Some(LinkEvent::Frame { kind: head.kind, body: self.inbox.take(head) }));
        }
        match self.on_control_frame(head) {
            Ok(event) => Ok(event),
            Err(error) => self.fail(error).map(|()| None),
        }
    }

    fn on_control_frame(&mut self, head: FrameHeader) -> Result<Option<LinkEvent<'static>>, LinkError> {
        let channel = if head.kind == control_frames::JOIN_FRAME { self.channel_binding() } else { None };
        let body = self.inbox.take(head);
        match head.kind {
            control_frames::BYE_FRAME => {
                let text = escape_peer_text(body);
                self.stage = SessionStage::Ended;
                Ok(Some(LinkEvent::Ended { text }))
            }
            control_frames::JOIN_FRAME
                if self.stage == SessionStage::Up && matches!(self.identity, Some(PeerIdentity::Peer(_))) =>
            {
                self.stage = SessionStage::JoinRequested;
                self.answer_join(Err(JoinRefusal::KeyTaken));
                Ok(None)
            }
            control_frames::JOIN_FRAME if self.stage == SessionStage::Up => {
                let request = channel.and_then(|channel| JoinRequest::decode(body, channel));
                let request = request.ok_or(LinkError::NoJoin)?;
                self.stage = SessionStage::JoinRequested;
                Ok(Some(LinkEvent::Join(request)))
            }
            control_frames::JOIN_FRAME => Err(LinkError::NoJoin),
            control_frames::JOINED_FRAME => {
                let joined = JoinGrant::decode(body).ok_or(LinkError::Hello)?;
                self.stage = SessionStage::Ended;
                Ok(Some(LinkEvent::Joined(joined)))
            }
            control_frames::JOIN_REFUSED_FRAME => {
                let code = body.first().and_then(|code| JoinRefusal::from_number(*code));
                Err(code.unwrap_or(JoinRefusal::NotAccepted).into())
            }
            control_frames::REFUSED_FRAME => Err(LinkError::key_not_accepted(self.own_fingerprint)),
            // A repeated greeting.
            _ => Err(LinkError::Hello),
        }
    }
}
