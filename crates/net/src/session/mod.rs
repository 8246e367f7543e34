//! One connection as a state machine without a socket, a clock or a thread: bytes and the time go in, events and bytes
//! come out. No data of the other side is decoded before it is authenticated, and no frame before its kind, sender and
//! length are checked.

mod control_frames;
mod error;
mod keys;
mod outbox;
mod receive;
mod send;
mod settings;
mod timeouts;
mod wire;

pub(crate) use error::escape_peer_text;
pub use error::{FrameSendError, LinkError, NotLeaderReason};
pub use settings::LinkSettings;

use crate::fingerprint::KeyFingerprint;
use crate::frames::{FrameReader, FrameSender};
use crate::instant::UnixSeconds;
use crate::join::{JoinGrant, JoinRequest, JoinToken};
use crate::local::UnixPeerCredentials;
use crate::names::{PeerName, PeerRole};
use crate::peers::TrustedPeer;
use crate::tls::{KeyAdmission, TlsEndpoint};
use control_frames::SessionGreeting;
use outbox::SessionSendQueue;
use rustls::Connection;
use std::io;
use wire::SessionTransport;

/// The authenticated identity of the other side.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PeerIdentity {
    /// A member of the cluster, by its key.
    Peer(TrustedPeer),
    /// A process of this host, as identified by the kernel.
    Local(UnixPeerCredentials),
    /// The holder of this unknown key, who may have a join token.
    Joiner(KeyFingerprint),
}

impl PeerIdentity {
    /// The sender class under which the frame rules treat this identity.
    #[must_use]
    pub fn frame_sender(&self) -> FrameSender {
        match self {
            Self::Peer(peer) => peer.role.into(),
            Self::Local(_) => FrameSender::Local,
            Self::Joiner(_) => FrameSender::Joiner,
        }
    }

    /// The peer's role, if it is a member of the cluster.
    #[must_use]
    pub fn role(&self) -> Option<PeerRole> {
        match self {
            Self::Peer(peer) => Some(peer.role),
            _ => None,
        }
    }
}

#[derive(PartialEq, Eq, Debug)]
pub enum LinkEvent<'a> {
    /// The other side is authenticated and speaks the same protocol. The first event, sent once.
    Up(&'a PeerIdentity),
    /// A frame that the rules allow. Its body is unchecked: the decoder must reject trailing bytes.
    Frame { kind: u8, body: &'a [u8] },
    /// The other side asks to join; answer with [`LinkSession::answer_join`].
    Join(JoinRequest),
    /// This side has joined: connect again, as a peer.
    Joined(JoinGrant),
    /// The other side has ended the session on purpose; its text is already escaped. No event follows.
    Ended { text: String },
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum SessionStage {
    /// The other side is not authenticated yet.
    Authenticating,
    /// The other side is authenticated; its greeting is awaited.
    AwaitingGreeting,
    /// The session is up, but the caller has not taken that event yet.
    Greeted,
    Up,
    /// A joiner has sent its request and waits for the answer.
    JoinRequested,
    /// The other side has said goodbye, or the joiner has its answer.
    Ended,
    Failed(LinkError),
}

/// The token and name with which this side asks to join the cluster.
struct PendingJoin {
    token: JoinToken,
    name: PeerName,
}

pub struct LinkSession {
    wire: SessionTransport,
    settings: LinkSettings,
    stage: SessionStage,
    identity: Option<PeerIdentity>,
    joining: Option<PendingJoin>,
    own_fingerprint: Option<KeyFingerprint>,
    peer_greeting: Option<SessionGreeting>,
    inbox: FrameReader,
    outbox: SessionSendQueue,
    closing: SessionCloseState,
    started_ns: u64,
    last_received_ns: u64,
    bytes_since_activity: usize,
    /// Since when the socket has accepted none of the queued bytes.
    stalled_ns: Option<u64>,
    /// The other side has closed the connection: nothing can be sent, but its last messages may still be
    /// read.
    is_closed_by_peer: bool,
    /// The other side's socket has reached its end.
    has_ended: bool,
    /// The notice that the other side's key is not accepted is still to be sent.
    must_send_refusal: bool,
    now_ns: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum SessionCloseState {
    No,
    /// The last frame is in the queue.
    Queued,
    /// TLS has sent its closing message too.
    Sent,
}

impl LinkSession {
    /// Starts a TLS session on the side that accepted the connection. `now_ns` is from any clock that does not jump;
    /// `wall_time` is for the expiry of keys.
    pub fn accept(
        endpoint: &TlsEndpoint,
        admission: KeyAdmission,
        settings: LinkSettings,
        now_ns: u64,
        wall_time: UnixSeconds,
    ) -> Result<Self, LinkError> {
        let (connection, verdict) = endpoint.accept(admission, wall_time).map_err(tls_setup_error)?;
        let own = endpoint.fingerprint();
        let wire =
            SessionTransport::Tls { connection: Box::new(Connection::Server(connection)), verdict, own };
        Ok(Self::with_transport(wire, settings, Some(own), None, now_ns))
    }

    pub fn dial(
        endpoint: &TlsEndpoint,
        admission: KeyAdmission,
        settings: LinkSettings,
        now_ns: u64,
        wall_time: UnixSeconds,
    ) -> Result<Self, LinkError> {
        let (connection, verdict) = endpoint.dial(admission, wall_time).map_err(tls_setup_error)?;
        let own = endpoint.fingerprint();
        let wire =
            SessionTransport::Tls { connection: Box::new(Connection::Client(connection)), verdict, own };
        Ok(Self::with_transport(wire, settings, Some(own), None, now_ns))
    }

    /// Starts a TLS session that asks to join the cluster; the scheduler must have the key that the token names. Ends
    /// in [`LinkEvent::Joined`]. If the connection is lost before the answer, ask again: [`JoinRefusal::KeyTaken`]
    /// means that the request was granted.
    pub fn join(
        endpoint: &TlsEndpoint,
        token: JoinToken,
        name: PeerName,
        settings: LinkSettings,
        now_ns: u64,
        wall_time: UnixSeconds,
    ) -> Result<Self, LinkError> {
        let admission = KeyAdmission::only_key(PeerRole::Scheduler, token.scheduler());
        let mut session = Self::dial(endpoint, admission, settings, now_ns, wall_time)?;
        session.joining = Some(PendingJoin { token, name });
        Ok(session)
    }

    /// Starts a session without TLS over a Unix socket, with peer credentials that come from the kernel and were
    /// accepted by a policy.
    #[must_use]
    pub fn local(credentials: UnixPeerCredentials, settings: LinkSettings, now_ns: u64) -> Self {
        Self::with_transport(
            SessionTransport::Plain,
            settings,
            None,
            Some(PeerIdentity::Local(credentials)),
            now_ns,
        )
    }

    fn with_transport(
        wire: SessionTransport,
        settings: LinkSettings,
        own_fingerprint: Option<KeyFingerprint>,
        identity: Option<PeerIdentity>,
        now_ns: u64,
    ) -> Self {
        let mut outbox = SessionSendQueue::new(settings.outbox_bytes_max.max(1 << 10));
        // The queue is empty, so it has room.
        let hello = SessionGreeting { protocol: settings.protocol, epoch: settings.epoch, not_leader: None };
        let _ = outbox.push_frame(control_frames::HELLO_FRAME, |out| hello.write(out));
        Self {
            stage: if identity.is_some() {
                SessionStage::AwaitingGreeting
            } else {
                SessionStage::Authenticating
            },
            wire,
            settings,
            identity,
            joining: None,
            own_fingerprint,
            peer_greeting: None,
            inbox: FrameReader::default(),
            outbox,
            closing: SessionCloseState::No,
            started_ns: now_ns,
            last_received_ns: now_ns,
            bytes_since_activity: 0,
            stalled_ns: None,
            is_closed_by_peer: false,
            has_ended: false,
            must_send_refusal: false,
            now_ns,
        }
    }

    /// The other side's identity; `None` before it is authenticated.
    #[must_use]
    pub fn identity(&self) -> Option<&PeerIdentity> {
        self.identity.as_ref()
    }

    /// The epoch in a scheduler's greeting; 0 if it sent none.
    #[must_use]
    pub fn peer_epoch(&self) -> u32 {
        self.peer_greeting.map_or(0, |hello| hello.epoch)
    }

    /// Makes a new session turn its peer away: it only sends that this scheduler is not the leader, with `text`.
    pub fn refuse_as_standby(&mut self, why: NotLeaderReason, text: &str) {
        self.outbox = SessionSendQueue::new(1 << 10);
        let hello = SessionGreeting { protocol: self.settings.protocol, epoch: 0, not_leader: Some(why) };
        // The queue is empty, so it has room.
        let _ = self.outbox.push_frame(control_frames::HELLO_FRAME, |out| hello.write(out));
        self.queue_goodbye(text);
    }

    /// Whether the other side is authenticated and has greeted, and the session has not ended.
    #[must_use]
    pub fn is_up(&self) -> bool {
        matches!(self.stage, SessionStage::Greeted | SessionStage::Up)
    }

    /// Whether the other side has still to prove that it belongs to the cluster or the host, and so counts as
    /// a handshake. This stays true for a joiner.
    #[must_use]
    pub fn is_unauthenticated(&self) -> bool {
        matches!(self.stage, SessionStage::Authenticating | SessionStage::AwaitingGreeting)
            || matches!(self.identity, Some(PeerIdentity::Joiner(_)))
    }

    fn check_failed(&self) -> Result<(), LinkError> {
        match &self.stage {
            SessionStage::Failed(error) => Err(error.clone()),
            _ => Ok(()),
        }
    }

    fn fail(&mut self, error: LinkError) -> Result<(), LinkError> {
        // During the handshake TLS tells the other side. Queued frames must not reach a refused key, and one
        // may be partly sent already: then the connection is closed without a notice.
        if matches!(error, LinkError::Refused(_)) && self.identity.is_some() {
            self.must_send_refusal = self.outbox.is_empty()
                && self.outbox.push_frame(control_frames::REFUSED_FRAME, |_| {}).is_ok();
        }
        self.stage = SessionStage::Failed(error.clone());
        Err(error)
    }
}

fn tls_setup_error(error: rustls::Error) -> LinkError {
    LinkError::Tls(error.to_string())
}

fn link_error_from_io(error: &io::Error) -> LinkError {
    match error.kind() {
        io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe | io::ErrorKind::WriteZero => {
            LinkError::Lost { partial: false }
        }
        kind => LinkError::Io(kind),
    }
}
