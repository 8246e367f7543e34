//! Why one address leads to no scheduler.

use dc_net::{LinkError, LocalSocketError, NotLeaderReason};
use std::io;
use thiserror::Error;

#[derive(Debug, Error)]
pub enum SchedulerDialError {
    #[error(transparent)]
    Local(#[from] LocalSocketError),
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
    StaleEpoch { epoch: u32, seen: u32 },
}

impl SchedulerDialError {
    /// Whether another try a moment later may succeed.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Local(error) => error.is_transient(),
            Self::Link(error) => error.is_transient(),
            Self::Connect(_) | Self::Silent | Self::StaleEpoch { .. } => true,
        }
    }

    /// Ranks a dial failure by how well it explains why no leader was found; the highest is shown to the user.
    pub(crate) fn informativeness(&self) -> u8 {
        match self {
            Self::Link(LinkError::NotLeader { why: NotLeaderReason::NoQuorum, .. }) => 6,
            _ if !self.is_transient() => 5,
            Self::StaleEpoch { .. } => 4,
            Self::Link(LinkError::NotLeader { .. }) => 3,
            Self::Silent | Self::Link(LinkError::HandshakeTimeout) => 2,
            Self::Connect(_) | Self::Link(_) => 1,
            Self::Local(_) => 0,
        }
    }
}
