//! One connection as a state machine without a socket, a clock or a thread: bytes and the time go in, events and bytes
//! come out. No data of the other side is decoded before it is authenticated, and no frame before its kind, sender and
//! length are checked.

mod error;
mod keys;
mod outbox;
mod own;
mod receive;
mod send;
mod settings;
mod timeouts;
mod wire;

pub(crate) use error::plain;
pub use error::{Away, LinkError, SendError};
pub use settings::Settings;

use crate::fingerprint::Fingerprint;
use crate::frames::{FrameReader, Party};
use crate::instant::UnixSeconds;
use crate::join::{JoinRequest, Joined, Token};
use crate::local::Credentials;
use crate::names::{Name, Role};
use crate::peers::Peer;
use crate::tls::{Admission, Endpoint};
use dc_model::Versions;
use outbox::Outbox;
use own::Hello;
use rustls::Connection;
use std::io;
use wire::Wire;

/// The authenticated identity of the other side.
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
    /// The sender class under which the frame rules treat this identity.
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
    /// The other side asks to join; answer with [`LinkSession::answer_join`].
    Join(JoinRequest),
    /// This side has joined: connect again, as a peer.
    Joined(Joined),
    /// The other side has ended the session on purpose; its text is already escaped. No event follows.
    Ended { text: String },
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Stage {
    /// The other side is not authenticated yet.
    Proving,
    /// The other side is authenticated; its greeting is awaited.
    Greeting,
    /// The session is up, but the caller has not taken that event yet.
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
    /// The notice that the other side's key is not accepted is still to be sent.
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
    /// [`LinkEvent::Joined`]. If the connection is lost before the answer, ask again: [`JoinRefusal::KeyTaken`] means
    /// that the request was granted.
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

    /// The other side's identity; `None` before it is authenticated.
    #[must_use]
    pub fn identity(&self) -> Option<&Identity> {
        self.identity.as_ref()
    }

    /// The versions of the other side's messages; `None` before it has greeted.
    #[must_use]
    pub fn theirs(&self) -> Option<Versions> {
        self.theirs.map(|hello| hello.versions)
    }

    /// The epoch in a scheduler's greeting; 0 if it sent none.
    #[must_use]
    pub fn their_epoch(&self) -> u32 {
        self.theirs.map_or(0, |hello| hello.epoch)
    }

    /// Makes a new session send only that this scheduler does not lead, with this text.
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
