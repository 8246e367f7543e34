//! Communication between dc's processes, and their authentication. This crate has no scheduling decisions and
//! no job messages: its users define their own frames.
//!
//! - [`KeyPair`], [`KeyFingerprint`], [`PeersFile`]: each process has a key; the cluster's peers file lists their
//!   owners.
//! - [`TlsEndpoint`], [`KeyAdmission`]: mutual TLS 1.3 with these keys, and no other kind of credentials.
//! - [`JoinToken`], [`TokensFile`]: how a key gets into the peers file without being typed by hand.
//! - [`found`], [`SingleUserKeyPaths`]: create all of these files together.
//! - [`LocalListener`], [`dial_local`]: on a single host a Unix socket, with the peer identified by the kernel.
//! - [`LinkSession`]: frames over either, as a state machine for an event loop. [`LinkConn`]: a session with its
//!   socket.
//! - [`ConnectionLimiter`], [`TlsAcceptor`]: limits on the number of connections, in all and from one address.
//! - [`private`]: the messages with which a private cluster starts.
//!
//! The threat model and the format of every file are in `docs/security.md`.
//!
//! An event loop asks each [`LinkConn`] for `want_read`, `want_write` and `deadline_ns`, polls, calls `on_readable`,
//! `on_writable` or `on_tick`, and takes `next_event` until there is none. On an error it drops the connection.

mod base32;
mod conn;
mod digest;
mod enrol;
mod fingerprint;
mod frames;
mod gate;
mod guarded;
mod instant;
mod join;
mod keys;
mod local;
mod names;
mod peers;
pub mod private;
mod session;
mod shared;
mod text;
mod tls;
mod told;

pub use conn::{AcceptError, Acceptor, Conn, Socket, connect_tcp};
pub use digest::Sha256;
pub use enrol::{
    EnrolError, OneUser, become_owner, found, key_or_make, know_scheduler, make_dirs, may_know,
    peers_or_make, trust_once,
};
pub use fingerprint::{BadFingerprint, Fingerprint};
pub use frames::{
    BadRule, FRAME_BYTES_MAX, FrameError, FrameReader, HEAD_BYTES, Head, OWN_KINDS_FROM, Parties, Party,
    Rule, Rules, put_frame,
};
pub use gate::{Caps, Gate, Place, TurnedAway};
pub use guarded::GuardError;
pub use instant::UnixSeconds;
pub use join::{
    BadToken, Claim, ClaimError, ClusterWord, JoinError, JoinRefused, JoinRequest, Joined, Token, TokenId,
    TokenRecord, TokenState, TokensError, TokensFile,
};
pub use keys::{KeyError, KeyPair};
pub use local::{Credentials, LocalError, LocalListener, LocalPolicy, PATH_BYTES_MAX, dial_local};
pub use names::{BadName, ClusterId, NAME_BYTES_MAX, Name, NoRandom, Role};
pub use peers::{PEERS_BYTES_MAX, Peer, Peers, PeersError, PeersFile, Refused};
pub use session::{Away, Event, Identity, LinkError, SendError, Session, Settings};
pub use shared::SharedFile;
pub use text::TextError;
pub use tls::{Admission, Endpoint};
pub use told::PeersChange;
