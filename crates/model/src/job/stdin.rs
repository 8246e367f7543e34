//! The source of the ranks' standard input.

use crate::SubtaskId;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum StdinSource {
    /// Empty input.
    #[default]
    Null,
    /// The file named by this pattern, opened for each attempt.
    File(#[serde(with = "serde_bytes")] Vec<u8>),
    /// This file from an offset on, opened for each attempt.
    FileAt {
        /// The file, absolute.
        #[serde(with = "serde_bytes")]
        path: Vec<u8>,
        /// The offset to start reading at, in bytes.
        offset: u64,
        /// The only subtask that gets the input; `None`: all do.
        only: Option<SubtaskId>,
    },
    /// dcrun relays its own input on request.
    Relay {
        /// The only subtask that gets the input; `None`: all do.
        only: Option<SubtaskId>,
    },
}

impl StdinSource {
    /// Whether this subtask has any input.
    #[must_use]
    pub fn has_input_for(&self, subtask: SubtaskId) -> bool {
        match self {
            Self::Null => false,
            Self::File(_) => true,
            Self::FileAt { only, .. } | Self::Relay { only } => only.is_none_or(|only| only == subtask),
        }
    }

    /// Whether dcrun sends this subtask's input.
    #[must_use]
    pub fn is_relayed_to(&self, subtask: SubtaskId) -> bool {
        matches!(self, Self::Relay { only } if only.is_none_or(|only| only == subtask))
    }
}
