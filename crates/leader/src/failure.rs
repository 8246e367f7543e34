//! Why one address leads to no scheduler.

use dc_net::{Away, LinkError, LocalError};
use std::io;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum Failure {
    #[error(transparent)]
    Local(#[from] LocalError),
    /// The host is not known, or no connection is made.
    #[error(transparent)]
    Connect(#[from] io::Error),
    #[error(transparent)]
    Link(#[from] LinkError),
    #[error("it does not answer")]
    Silent,
    #[error(
        "its epoch is {epoch}, and epoch {seen} was seen already: this dcsched runs from an old copy of its state; stop it"
    )]
    Older { epoch: u32, seen: u32 },
}

impl Failure {
    /// Whether another try a moment later may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Local(error) => error.is_transient(),
            Self::Link(error) => error.is_transient(),
            Self::Connect(_) | Self::Silent | Self::Older { .. } => true,
        }
    }

    /// Ranks failures by how much they explain about a cluster without a leader.
    pub(crate) fn weight(&self) -> u8 {
        match self {
            Self::Link(LinkError::NotLeader { why: Away::NoQuorum, .. }) => 6,
            _ if !self.is_transient() => 5,
            Self::Older { .. } => 4,
            Self::Link(LinkError::NotLeader { .. }) => 3,
            Self::Silent | Self::Link(LinkError::HandshakeTimeout) => 2,
            Self::Connect(_) | Self::Link(_) => 1,
            Self::Local(_) => 0,
        }
    }
}
