//! The receiving half of a session: the handshake, the greeting, and frames as events.

use super::own::{self, Hello};
use super::wire::{self, READ_BYTES};
use super::{Closing, Event, Identity, LinkError, Session, Stage, from_io, plain};
use crate::frames::{Head, OWN_KINDS_FROM};
use crate::join::{Channel, JoinRefused, JoinRequest, Joined};
use crate::peers::Refused;
use crate::tls::Proved;
use std::io::Read;

/// The most bytes read in one call, so that one connection does not starve the others of an event loop.
const READ_BUDGET_BYTES: usize = 256 << 10;
/// Reading pauses once this many bytes of whole frames wait for the caller.
const INBOX_BYTES: usize = 256 << 10;
/// This many bytes of an unfinished frame count as a sign of life.
const ALIVE_BYTES: usize = 64 << 10;

impl Session {
    /// Whether to read from the socket: not while enough frames wait for the caller, and not after the end.
    #[must_use]
    pub fn want_read(&self) -> bool {
        match self.stage {
            Stage::Failed(_) | Stage::Over => false,
            _ => {
                let full = self.inbox.len() >= INBOX_BYTES
                    && !matches!(self.inbox.head(), Ok(Some(head)) if !head.is_whole);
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
        let mut piece = [0; READ_BYTES];
        let mut read_bytes = 0;
        while self.want_read() && read_bytes < READ_BUDGET_BYTES {
            match wire::retry(|| io.read(&mut piece)) {
                Ok(None) => return Ok(()),
                Ok(Some(0)) => return self.on_end(now_ns),
                Ok(Some(n)) => {
                    read_bytes += n;
                    self.on_bytes(piece.get(..n).unwrap_or_default(), now_ns)?;
                    if n < piece.len() {
                        return Ok(());
                    }
                }
                Err(error) => return self.fail(from_io(&error)),
            }
        }
        Ok(())
    }

    /// Like [`LinkSession::on_readable`], for bytes that the caller has read. All of them are consumed.
    pub fn on_bytes(&mut self, bytes: &[u8], now_ns: u64) -> Result<(), LinkError> {
        self.check_failed()?;
        self.now_ns = now_ns;
        self.unheard_bytes += bytes.len();
        if self.unheard_bytes >= ALIVE_BYTES && !self.is_unproved() {
            self.heard();
        }
        if let Err(error) = self.wire.feed(bytes, &mut self.inbox) {
            return self.fail(error);
        }
        if self.stage == Stage::Proving {
            match self.wire.proved() {
                Err(error) => return self.fail(error),
                Ok(None) => {}
                Ok(Some(proved)) => {
                    self.identity = Some(match proved {
                        Proved::Peer(peer) => Identity::Peer(peer),
                        Proved::Joiner(key) => Identity::Joiner(key),
                    });
                    self.stage = Stage::Greeting;
                }
            }
        }
        // The greeting is processed here, so that the session comes up even if the caller asks for no events.
        if self.stage == Stage::Greeting
            && let Err(error) = self.on_greeting()
        {
            return self.fail(error);
        }
        // A forbidden frame ends the session before more of it is read.
        if let Err(error) = self.checked_head() {
            return self.fail(error);
        }
        Ok(())
    }

    /// The other side's socket has reached its end. Frames received before can still be taken; after them
    /// comes [`LinkError::Lost`], unless the other side had said goodbye.
    pub fn on_end(&mut self, now_ns: u64) -> Result<(), LinkError> {
        self.check_failed()?;
        self.now_ns = now_ns;
        self.has_ended = true;
        match self.stage {
            Stage::Proving | Stage::Greeting => {
                self.fail(LinkError::Lost { partial: !self.inbox.is_empty() })
            }
            _ => Ok(()),
        }
    }

    /// The head of the next frame, if that frame is allowed.
    fn checked_head(&self) -> Result<Option<Head>, LinkError> {
        let Some(identity) = &self.identity else { return Ok(None) };
        let Some(head) = self.inbox.head()? else { return Ok(None) };
        let party = identity.party();
        if head.kind >= OWN_KINDS_FROM {
            own::check(head, party, self.joining.is_some())?;
        } else if let Identity::Joiner(key) = identity {
            // The joiner sent something other than a join request, so it considers itself a member of the cluster.
            return Err(Refused::Unknown(*key).into());
        } else {
            self.settings.rules.check(party, head.kind, head.body_bytes)?;
        }
        Ok(Some(head))
    }

    fn on_greeting(&mut self) -> Result<(), LinkError> {
        let Some(head) = self.checked_head()? else { return Ok(()) };
        if let Some(why) = self.theirs.and_then(|hello| hello.away) {
            return match head.kind {
                own::BYE if !head.is_whole => Ok(()),
                own::BYE => Err(LinkError::NotLeader { why, text: plain(self.inbox.take(head)) }),
                _ => Err(LinkError::Hello),
            };
        }
        if head.kind != own::HELLO {
            return Err(LinkError::Hello);
        }
        if !head.is_whole {
            return Ok(());
        }
        let hello = Hello::read(self.inbox.take(head), self.settings.versions)?;
        self.theirs = Some(hello);
        if hello.away.is_some() {
            // The standby's text follows.
            return self.on_greeting();
        }
        self.heard();
        self.stage = Stage::Greeted;
        if let Some(joining) = &self.joining {
            let channel = self.channel().ok_or(LinkError::Closed)?;
            let body = JoinRequest::body(&joining.token, &joining.name, &channel);
            let _ = self.outbox.put(own::JOIN, |out| out.extend_from_slice(&body));
        }
        Ok(())
    }

    /// Binds a join request to this connection; the same value on both ends.
    pub(crate) fn channel(&self) -> Option<Channel> {
        let (exporter, own) = (self.wire.exporter()?, self.own?);
        Some(match &self.identity {
            Some(Identity::Joiner(key)) => Channel { exporter, joiner: *key, server: own },
            Some(Identity::Peer(peer)) => Channel { exporter, joiner: own, server: peer.fingerprint },
            _ => return None,
        })
    }

    /// The next event; `None` if there is none yet.
    pub fn next_event(&mut self) -> Result<Option<Event<'_>>, LinkError> {
        self.check_failed()?;
        match self.stage {
            Stage::Greeted => {
                self.stage = Stage::Up;
                return Ok(self.identity.as_ref().map(Event::Up));
            }
            Stage::Up | Stage::Asked => {}
            _ => return Ok(None),
        }
        let head = match self.checked_head() {
            Ok(Some(head)) if head.is_whole => head,
            // The end is no error while closing: an answered joiner sends nothing more.
            Ok(_) if self.has_ended && self.closing == Closing::No => {
                let partial = !self.inbox.is_empty();
                return self.fail(LinkError::Lost { partial }).map(|()| None);
            }
            Ok(_) => return Ok(None),
            Err(error) => return self.fail(error).map(|()| None),
        };
        self.heard();
        if head.kind < OWN_KINDS_FROM {
            return Ok(Some(Event::Frame { kind: head.kind, body: self.inbox.take(head) }));
        }
        match self.on_own(head) {
            Ok(event) => Ok(event),
            Err(error) => self.fail(error).map(|()| None),
        }
    }

    fn on_own(&mut self, head: Head) -> Result<Option<Event<'static>>, LinkError> {
        let channel = if head.kind == own::JOIN { self.channel() } else { None };
        let body = self.inbox.take(head);
        match head.kind {
            own::BYE => {
                let text = plain(body);
                self.stage = Stage::Over;
                Ok(Some(Event::Ended { text }))
            }
            own::JOIN if self.stage == Stage::Up && matches!(self.identity, Some(Identity::Peer(_))) => {
                self.stage = Stage::Asked;
                self.answer_join(Err(JoinRefused::KeyTaken));
                Ok(None)
            }
            own::JOIN if self.stage == Stage::Up => {
                let request = channel.and_then(|channel| JoinRequest::decode(body, channel));
                let request = request.ok_or(LinkError::NoJoin)?;
                self.stage = Stage::Asked;
                Ok(Some(Event::Join(request)))
            }
            own::JOIN => Err(LinkError::NoJoin),
            own::JOINED => {
                let joined = Joined::decode(body).ok_or(LinkError::Hello)?;
                self.stage = Stage::Over;
                Ok(Some(Event::Joined(joined)))
            }
            own::JOIN_REFUSED => {
                let code = body.first().and_then(|code| JoinRefused::from_number(*code));
                Err(code.unwrap_or(JoinRefused::NotAccepted).into())
            }
            own::REFUSED => Err(LinkError::not_accepted(self.own)),
            // A repeated greeting.
            _ => Err(LinkError::Hello),
        }
    }
}
