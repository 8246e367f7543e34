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
mod guarded;
mod instant;
mod join;
mod keys;
mod limiter;
mod local;
mod names;
mod peers;
mod peers_change;
pub mod private;
mod session;
mod shared;
mod text;
mod tls;

pub use conn::{AcceptError, LinkConn, StreamSocket, TlsAcceptor, connect_tcp};
pub use digest::Sha256;
pub use enrol::{
    EnrolError, SingleUserKeyPaths, check_peers_file_cluster, create_cluster_files, make_dirs,
    open_or_create_peers, read_or_create_key, switch_to_owner_of, trust_if_absent, trust_scheduler,
};
pub use fingerprint::{BadFingerprint, KeyFingerprint};
pub use frames::{
    FIRST_RESERVED_KIND, FRAME_BYTES_MAX, FRAME_HEADER_BYTES, FrameError, FrameHeader, FrameReader,
    FrameRule, FrameRuleError, FrameRules, FrameSender, FrameSenderSet, put_frame,
};
pub use guarded::UntrustedFileError;
pub use instant::UnixSeconds;
pub use join::{
    ClusterLocator, InvalidJoinToken, JoinError, JoinGrant, JoinRefusal, JoinRequest, JoinToken, JoinTokenId,
    JoinTokenRecord, JoinTokenState, KeyClaimError, KeyOwnershipClaim, TokensFile, TokensFileError,
};
pub use keys::{KeyFileError, KeyPair};
pub use limiter::{ConnectionLimitError, ConnectionLimiter, ConnectionLimits, ConnectionPermit};
pub use local::{
    LocalListener, LocalSocketError, LocalSocketPolicy, UnixPeerCredentials, dial_local, has_had_listener,
};
pub use names::{ClusterId, InvalidPeerName, NAME_BYTES_MAX, PeerName, PeerRole, RandomSourceError};
pub use peers::{KeyRejection, PEERS_FILE_BYTES_MAX, PeersFile, PeersFileError, TrustedPeer, TrustedPeers};
pub use peers_change::{PeersChange, PeersChangeError};
pub use session::{
    FrameSendError, LinkError, LinkEvent, LinkSession, LinkSettings, NotLeaderReason, PeerIdentity,
};
pub use shared::ReplicatedTextFile;
pub use text::TextParseError;
pub use tls::{KeyAdmission, TlsEndpoint};
