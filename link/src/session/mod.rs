//! One connection as a state machine without a socket, a clock or a thread: bytes and the time go in, events
//! and bytes come out. No data of the other side is decoded before its identity is proved, and no frame
//! before its kind, sender and length are checked.

mod error;
mod outbox;
mod own;
mod wire;

pub(crate) use error::plain;
pub use error::{Away, LinkError, SendError};

use crate::fingerprint::Fingerprint;
use crate::frames::{FRAME_BYTES_MAX, FrameReader, HEAD_BYTES, Head, OWN_KINDS_FROM, Party, Rules};
use crate::instant::UnixSeconds;
use crate::join::{Channel, JoinRefused, JoinRequest, Joined, Token};
use crate::local::Credentials;
use crate::names::{Name, Role};
use crate::peers::{Peer, Peers, Refused};
use crate::tls::{Admission, Endpoint, Proved};
use dc_model::Versions;
use outbox::Outbox;
use own::Hello;
use rustls::Connection;
use std::io::{self, Read, Write};
use std::sync::Arc;
use wire::{READ_BYTES, Wire};

/// The most bytes read in one call, so that one connection does not starve the others of an event loop.
const READ_BUDGET_BYTES: usize = 256 << 10;
/// Reading pauses once this many bytes of whole frames wait for the caller.
const INBOX_BYTES: usize = 256 << 10;
/// This many bytes of an unfinished frame count as a sign of life.
const ALIVE_BYTES: usize = 64 << 10;

/// Limits and timeouts of a session.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Versions of the caller's messages.
    pub versions: Versions,
    /// Time from the start until both sides are authenticated and have greeted, in ns.
    pub handshake_ns: u64,
    /// The longest silence, and the longest time in which nothing can be sent, in ns.
    pub idle_ns: u64,
    /// Capacity of the send queue, in bytes; no frame may be longer.
    pub outbox_bytes_max: usize,
    /// Which frames are accepted.
    pub rules: Arc<Rules>,
    /// A leading scheduler's epoch, for its greeting; else 0.
    pub epoch: u32,
}

impl Settings {
    /// 5 s for the handshake, 60 s of silence, 4 MiB of queue.
    #[must_use]
    pub fn new(versions: Versions, rules: Arc<Rules>) -> Self {
        Self {
            versions,
            handshake_ns: 5_000_000_000,
            idle_ns: 60_000_000_000,
            outbox_bytes_max: 4 << 20,
            rules,
            epoch: 0,
        }
    }
}

/// The proved identity of the other side.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Identity {
    /// A member of the cluster, by its key.
    Peer(Peer),
    /// A process of this host, as identified by the kernel.
    Local(Credentials),
    /// The holder of this unknown key, who may have a join token.
    Joiner(Fingerprint),
}

impl Identity {
    /// The party as which the rules treat it.
    #[must_use]
    pub fn party(&self) -> Party {
        match self {
            Self::Peer(peer) => peer.role.into(),
            Self::Local(_) => Party::Local,
            Self::Joiner(_) => Party::Joiner,
        }
    }

    /// The role, if it is a member of the cluster.
    #[must_use]
    pub fn role(&self) -> Option<Role> {
        match self {
            Self::Peer(peer) => Some(peer.role),
            _ => None,
        }
    }
}

#[derive(PartialEq, Eq, Debug)]
pub enum Event<'a> {
    /// The other side is authenticated and speaks a common version. The first event, sent once.
    Up(&'a Identity),
    /// A frame that the rules allow. Its body is unchecked: the decoder must reject trailing bytes.
    Frame { kind: u8, body: &'a [u8] },
    /// The other side asks to join; answer with [`Session::answer_join`].
    Join(JoinRequest),
    /// This side has joined: connect again, as a peer.
    Joined(Joined),
    /// The other side has ended the session on purpose; its text is already escaped. No event follows.
    Ended { text: String },
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Stage {
    /// The other side's identity is not proved yet.
    Proving,
    /// Its identity is proved; its greeting is awaited.
    Greeting,
    /// Up, but the caller has not been told yet.
    Greeted,
    Up,
    /// A joiner has sent its request and waits for the answer.
    Asked,
    /// The other side has said goodbye, or the joiner has its answer.
    Over,
    Failed(LinkError),
}

/// The joiner's side of a join.
struct Joining {
    token: Token,
    name: Name,
}

pub struct Session {
    wire: Wire,
    settings: Settings,
    stage: Stage,
    identity: Option<Identity>,
    joining: Option<Joining>,
    own: Option<Fingerprint>,
    theirs: Option<Hello>,
    inbox: FrameReader,
    outbox: Outbox,
    closing: Closing,
    began_ns: u64,
    heard_ns: u64,
    unheard_bytes: usize,
    /// Since when the socket has accepted none of the queued bytes.
    stalled_ns: Option<u64>,
    /// The other side has closed the connection: nothing can be sent, but its last messages may still be
    /// read.
    is_closed_there: bool,
    /// The other side's socket has reached its end.
    has_ended: bool,
    /// The other side must still be told that its key is not accepted.
    says_refused: bool,
    now_ns: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Closing {
    No,
    /// The last frame is in the queue.
    Queued,
    /// TLS has sent its closing message too.
    Said,
}

impl Session {
    /// The side that accepted the connection. `now_ns` is on any axis that does not jump; `today` is for the
    /// expiry of keys.
    pub fn accept(
        endpoint: &Endpoint,
        admission: Admission,
        settings: Settings,
        now_ns: u64,
        today: UnixSeconds,
    ) -> Result<Self, LinkError> {
        let (connection, verdict) = endpoint.accept(admission, today).map_err(setup)?;
        let own = endpoint.fingerprint();
        let wire = Wire::Tls { connection: Box::new(Connection::Server(connection)), verdict, own };
        Ok(Self::begin(wire, settings, Some(own), None, now_ns))
    }

    pub fn dial(
        endpoint: &Endpoint,
        admission: Admission,
        settings: Settings,
        now_ns: u64,
        today: UnixSeconds,
    ) -> Result<Self, LinkError> {
        let (connection, verdict) = endpoint.dial(admission, today).map_err(setup)?;
        let own = endpoint.fingerprint();
        let wire = Wire::Tls { connection: Box::new(Connection::Client(connection)), verdict, own };
        Ok(Self::begin(wire, settings, Some(own), None, now_ns))
    }

    /// The connecting side of a join: the scheduler must have the key that the token names. Ends in
    /// [`Event::Joined`]. If the connection is lost before the answer, ask again: [`JoinRefused::KeyTaken`]
    /// means that the request was granted.
    pub fn join(
        endpoint: &Endpoint,
        token: Token,
        name: Name,
        settings: Settings,
        now_ns: u64,
        today: UnixSeconds,
    ) -> Result<Self, LinkError> {
        let admission = Admission::only(Role::Scheduler, token.scheduler());
        let mut session = Self::dial(endpoint, admission, settings, now_ns, today)?;
        session.joining = Some(Joining { token, name });
        Ok(session)
    }

    /// A session over a host's own socket, with credentials that come from the kernel and were accepted by a
    /// policy.
    #[must_use]
    pub fn local(credentials: Credentials, settings: Settings, now_ns: u64) -> Self {
        Self::begin(Wire::Plain, settings, None, Some(Identity::Local(credentials)), now_ns)
    }

    fn begin(
        wire: Wire,
        settings: Settings,
        own: Option<Fingerprint>,
        identity: Option<Identity>,
        now_ns: u64,
    ) -> Self {
        let mut outbox = Outbox::new(settings.outbox_bytes_max.max(1 << 10));
        // The queue is empty, so it has room.
        let hello = Hello { versions: settings.versions, epoch: settings.epoch, away: None };
        let _ = outbox.put(own::HELLO, |out| hello.write(out));
        Self {
            stage: if identity.is_some() { Stage::Greeting } else { Stage::Proving },
            wire,
            settings,
            identity,
            joining: None,
            own,
            theirs: None,
            inbox: FrameReader::default(),
            outbox,
            closing: Closing::No,
            began_ns: now_ns,
            heard_ns: now_ns,
            unheard_bytes: 0,
            stalled_ns: None,
            is_closed_there: false,
            has_ended: false,
            says_refused: false,
            now_ns,
        }
    }

    /// The other side's identity; `None` before it is proved.
    #[must_use]
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// The versions of the other side's messages; `None` before it has greeted.
    #[must_use]
    pub fn theirs(&self) -> Option<Versions> {
        self.theirs.map(|hello| hello.versions)
    }

    /// The epoch in a scheduler's greeting; 0 if it has told none.
    #[must_use]
    pub fn their_epoch(&self) -> u32 {
        self.theirs.map_or(0, |hello| hello.epoch)
    }

    /// Makes a new session say that this scheduler does not lead, with this text, and nothing else.
    pub fn turn_away(&mut self, why: Away, text: &str) {
        self.outbox = Outbox::new(1 << 10);
        let hello = Hello { versions: self.settings.versions, epoch: 0, away: Some(why) };
        // The queue is empty, so it has room.
        let _ = self.outbox.put(own::HELLO, |out| hello.write(out));
        self.say_goodbye(text);
    }

    /// Whether the other side is authenticated and has greeted, and the session has not ended.
    #[must_use]
    pub fn is_up(&self) -> bool {
        matches!(self.stage, Stage::Greeted | Stage::Up)
    }

    /// Whether the other side has still to prove that it belongs to the cluster or the host, and so counts as
    /// a handshake. This stays true for a joiner.
    #[must_use]
    pub fn is_unproved(&self) -> bool {
        matches!(self.stage, Stage::Proving | Stage::Greeting)
            || matches!(self.identity, Some(Identity::Joiner(_)))
    }

    /// Checks whether the peer is still accepted: for use after a change of the peers file, and when a key
    /// has expired. On an error the session has failed, and its last message tells the other side.
    pub fn recheck(&mut self, peers: &Peers, today: UnixSeconds) -> Result<(), LinkError> {
        let Some(Identity::Peer(peer)) = &self.identity else { return Ok(()) };
        let refused = match peers.check(peer.fingerprint, &[peer.role], today) {
            Ok(found) if found == peer => return Ok(()),
            // Its name, owner or expiry has changed: it must reconnect to be treated accordingly.
            Ok(_) => Refused::Unknown(peer.fingerprint),
            Err(refused) => refused,
        };
        self.fail(refused.into())
    }

    /// Reads available bytes, up to a limit; the results come from [`Session::next_event`]. Call it when the
    /// socket is readable and [`Session::want_read`].
    ///
    /// # Errors
    /// [`LinkError`]; then [`Session::on_writable`] once more, for the last words, and drop it.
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

    /// As [`Session::on_readable`], for bytes that the caller has read: all of them are consumed.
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
            // It sent something else than a join request: it considers itself a member of the cluster.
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
            // Its text follows.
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

    /// Answers a join; the session ends with it.
    pub fn answer_join(&mut self, answer: Result<&Joined, JoinRefused>) {
        if self.stage != Stage::Asked {
            return;
        }
        // A joiner's queue has nothing else in it, so it has room.
        let _ = match answer {
            Ok(joined) => self.outbox.put(own::JOINED, |out| out.extend_from_slice(&joined.encode())),
            Err(code) => self.outbox.put(own::JOIN_REFUSED, |out| out.push(code as u8)),
        };
        self.close("");
    }

    pub fn send(&mut self, kind: u8, body: &[u8]) -> Result<(), SendError> {
        // Checked before anything is copied.
        let bytes = body.len().saturating_add(HEAD_BYTES);
        let bytes_max = self.settings.outbox_bytes_max.min(FRAME_BYTES_MAX + 4);
        if bytes > bytes_max {
            return Err(SendError::TooLong { bytes, bytes_max });
        }
        self.send_with(kind, |out| out.extend_from_slice(body))
    }

    /// Queues a frame whose body `write` appends.
    pub fn send_with(&mut self, kind: u8, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        if kind >= OWN_KINDS_FROM {
            return Err(SendError::BadFrame("its number is taken by the link"));
        }
        if !self.is_up() || self.closing != Closing::No {
            return Err(SendError::NotUp);
        }
        self.queue(kind, write)
    }

    /// Queues one frame that is already encoded with its length and kind, like dc-model's messages.
    ///
    /// # Errors
    /// As [`Session::send`]; [`SendError::BadFrame`] when the bytes are not exactly one frame.
    pub fn send_encoded(&mut self, frame: &[u8]) -> Result<(), SendError> {
        let wrong = SendError::BadFrame("its length field is wrong");
        let Some((len, rest)) = frame.split_first_chunk::<4>() else { return Err(wrong) };
        if u32::from_le_bytes(*len) as usize != rest.len() {
            return Err(wrong);
        }
        let Some((kind, body)) = rest.split_first() else { return Err(wrong) };
        self.send(*kind, body)
    }

    pub(crate) fn queue(&mut self, kind: u8, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        if self.outbox.is_empty() && !self.wire.want_write() {
            self.stalled_ns = None;
        }
        self.outbox.put(kind, write)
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
    pub(crate) fn is_at_rest(&self) -> bool {
        self.stage == Stage::Up
            && self.closing == Closing::No
            && !self.has_ended
            && self.inbox.is_empty()
            && self.outbox.is_empty()
            && !self.wire.want_write()
    }

    /// Ends the session after sending the queue and then this text (cut to 256 bytes).
    pub fn close(&mut self, text: &str) {
        if self.closing != Closing::No || matches!(self.stage, Stage::Failed(_)) {
            return;
        }
        if self.stage == Stage::Proving {
            self.stage = Stage::Failed(LinkError::Closed);
            return;
        }
        self.say_goodbye(text);
    }

    fn say_goodbye(&mut self, text: &str) {
        self.closing = Closing::Queued;
        let mut end = text.len().min(own::BYE_BYTES_MAX);
        while !text.is_char_boundary(end) {
            end -= 1;
        }
        // If the queue is full, it is sent without the text.
        let _ = self.queue(own::BYE, |out| out.extend_from_slice(&text.as_bytes()[..end]));
    }

    /// Whether the session can be dropped: it was closed and everything is sent, or it has failed and its
    /// last message is sent.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        match self.stage {
            Stage::Failed(_) => !self.want_write(),
            _ => self.closing == Closing::Said && !self.want_write(),
        }
    }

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

    #[must_use]
    pub fn want_write(&self) -> bool {
        if self.is_closed_there {
            return false;
        }
        let frames = self.may_send_frames() && !self.wire.is_handshaking();
        self.wire.want_write() || (frames && (!self.outbox.is_empty() || self.closing == Closing::Queued))
    }

    /// After a failure only two frames may still be sent: the greeting to a side of another version, which
    /// needs to learn this one's, and the notice that a key is not accepted.
    fn may_send_frames(&self) -> bool {
        match &self.stage {
            Stage::Failed(LinkError::Version { .. }) => true,
            Stage::Failed(_) => self.says_refused,
            _ => true,
        }
    }

    /// Writes queued bytes, as many as the socket accepts.
    pub fn on_writable(&mut self, io: &mut dyn Write, now_ns: u64) -> Result<(), LinkError> {
        if self.is_closed_there {
            return Ok(());
        }
        let failed = matches!(self.stage, Stage::Failed(_));
        let frames = self.may_send_frames();
        let mut flushed = self.wire.flush(io, &mut self.outbox, frames);
        if flushed.is_ok()
            && self.closing == Closing::Queued
            && self.outbox.is_empty()
            && !self.wire.want_write()
        {
            self.closing = Closing::Said;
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
                (self.is_closed_there, self.stalled_ns) = (true, None);
                Ok(())
            }
            Err(error) => self.fail(from_io(&error)),
        }
    }

    /// The latest time at which to call [`Session::on_tick`], in ns of the caller's axis.
    #[must_use]
    pub fn deadline_ns(&self) -> Option<u64> {
        if matches!(self.stage, Stage::Failed(_)) {
            return None;
        }
        let mut at = u64::MAX;
        if self.is_unproved() {
            at = self.began_ns.saturating_add(self.settings.handshake_ns);
        } else if self.is_waiting_for_more() {
            at = self.heard_ns.saturating_add(self.settings.idle_ns);
        }
        if let Some(since) = self.stalled_ns {
            at = at.min(since.saturating_add(self.settings.idle_ns));
        }
        (at < u64::MAX).then_some(at)
    }

    /// Whether silence is the other side's fault: no whole frame waits for this side.
    fn is_waiting_for_more(&self) -> bool {
        self.stage != Stage::Over && !matches!(self.inbox.head(), Ok(Some(head)) if head.is_whole)
    }

    /// Ends the session if a deadline has passed.
    pub fn on_tick(&mut self, now_ns: u64) -> Result<(), LinkError> {
        self.check_failed()?;
        self.now_ns = self.now_ns.max(now_ns);
        let over = |since: u64, ns: u64| now_ns >= since.saturating_add(ns);
        let idle_ns = self.settings.idle_ns;
        if self.is_unproved() {
            if over(self.began_ns, self.settings.handshake_ns) {
                return self.fail(LinkError::HandshakeTimeout);
            }
        } else if self.is_waiting_for_more() && over(self.heard_ns, idle_ns) {
            return self.fail(LinkError::Idle(idle_ns));
        }
        if self.stalled_ns.is_some_and(|since| over(since, idle_ns)) {
            return self.fail(LinkError::Stalled(idle_ns));
        }
        Ok(())
    }

    fn heard(&mut self) {
        self.heard_ns = self.now_ns;
        self.unheard_bytes = 0;
    }

    fn check_failed(&self) -> Result<(), LinkError> {
        match &self.stage {
            Stage::Failed(error) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    fn fail(&mut self, error: LinkError) -> Result<(), LinkError> {
        // During the handshake TLS tells the other side. Queued frames must not reach a refused key, and one
        // may be partly sent already: then the connection is closed without a notice.
        if matches!(error, LinkError::Refused(_)) && self.identity.is_some() {
            self.says_refused = self.outbox.is_empty() && self.outbox.put(own::REFUSED, |_| {}).is_ok();
        }
        self.stage = Stage::Failed(error.clone());
        Err(error)
    }
}

fn setup(error: rustls::Error) -> LinkError {
    LinkError::Tls(error.to_string())
}

fn from_io(error: &io::Error) -> LinkError {
    match error.kind() {
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe | io::ErrorKind::WriteZero => {
            LinkError::Lost { partial: false }
        }
        kind => LinkError::Io(kind),
    }
}
