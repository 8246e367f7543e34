//! Errors that end a session, and errors that keep a frame from being sent.

use crate::fingerprint::KeyFingerprint;
use crate::frames::FrameError;
use crate::join::JoinRefusal;
use crate::peers::KeyRejection;
use dc_sys::files::escaped;
use std::io;
use thiserror::Error;

/// Why a session failed. After a failure the session only flushes its last message.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum LinkError {
    /// The other side's key is not accepted.
    #[error(transparent)]
    Refused(#[from] KeyRejection),
    /// The other side showed no key.
    #[error("the other side showed no key")]
    NoKey,
    /// The other side says that it does not accept this side, or what this side sent.
    #[error("the other side ended the connection ({alert}){}", alert_hint(.alert, *.own))]
    Alert { alert: String, own: KeyFingerprint },
    /// Not TLS 1.3 with this crate's options, or bytes that were altered in transit.
    #[error("the other side does not speak dc's protocol (TLS 1.3 with raw keys): {0}")]
    Tls(String),
    #[error("the other side sent an invalid greeting")]
    Hello,
    #[error(
        "this side speaks version {ours} of dc's protocol, and the other side version {theirs}: install the newer release on both"
    )]
    Version { ours: u16, theirs: u16 },
    /// A frame that is not allowed.
    #[error("the other side sent {0}")]
    Frame(#[from] FrameError),
    /// A joiner sent something other than a join request, or a second one.
    #[error("the other side wants to join, and sent something else than one join request")]
    NoJoin,
    /// The scheduler refused to let this side join.
    #[error(transparent)]
    JoinRefused(#[from] JoinRefusal),
    #[error("the connection was lost{}", if *.partial { " in the middle of a message" } else { "" })]
    Lost {
        /// Whether the connection was lost within a frame.
        partial: bool,
    },
    #[error("the connection failed: {}", io::Error::from(*.0))]
    Io(io::ErrorKind),
    /// The other side did not prove its identity in time.
    #[error("the other side did not authenticate in time")]
    HandshakeTimeout,
    /// Nothing was received for too long.
    #[error("nothing came from the other side for {} s", .0 / 1_000_000_000)]
    Idle(u64),
    /// Nothing could be sent for too long.
    #[error("the other side read nothing for {} s", .0 / 1_000_000_000)]
    Stalled(u64),
    /// The other side is a scheduler that does not lead; its text is already escaped.
    #[error("{text}")]
    NotLeader { why: NotLeaderReason, text: String },
    /// This side ended the session on purpose.
    #[error("this side ended the connection")]
    Closed,
}

/// Why a scheduler that is not the leader turns connections away; the value is the code sent in its greeting.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NotLeaderReason {
    Standby = 1,
    NoQuorum = 2,
}

impl LinkError {
    /// Whether another connection a moment later may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::Lost { .. }
                | Self::Io(_)
                | Self::HandshakeTimeout
                | Self::Idle(_)
                | Self::Stalled(_)
                | Self::NotLeader { .. }
        )
    }

    /// The error for a peer that does not accept this side's key. The peer says so by a refusal frame after the
    /// handshake, and by a TLS alert before.
    pub(super) fn key_not_accepted(own: Option<KeyFingerprint>) -> Self {
        let alert = "CertificateUnknown".to_owned();
        own.map_or(Self::Closed, |own| Self::Alert { alert, own })
    }
}

fn alert_hint(alert: &str, own: KeyFingerprint) -> String {
    match alert {
        "CertificateUnknown" | "AccessDenied" | "BadCertificate" | "CertificateExpired" => {
            format!(
                ": it does not accept this side's key {own} here; have it trusted there, or join by a token"
            )
        }
        _ => String::new(),
    }
}

/// Why a frame could not be queued for sending. No part of it is sent.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum FrameSendError {
    /// The queue is full: wait until the session is no longer congested.
    #[error("the other side is slow: {queued_bytes} bytes wait for it already")]
    Full { queued_bytes: usize },
    /// Longer than the queue's capacity, or than any frame may be.
    #[error("a message of {bytes} bytes; the limit is {bytes_max}")]
    TooLong { bytes: usize, bytes_max: usize },
    /// The frame's kind is reserved for the session, or the bytes are not exactly one frame.
    #[error("not a frame that may be sent: {0}")]
    BadFrame(&'static str),
    /// The session is not up yet, or has ended.
    #[error("the connection is not up")]
    NotUp,
}

/// Escapes text received from a peer, so that it is safe as one line on a terminal.
pub(crate) fn escape_peer_text(bytes: &[u8]) -> String {
    escaped(&String::from_utf8_lossy(bytes).into_owned()).to_string()
}
