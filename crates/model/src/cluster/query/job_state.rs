//! The state of a job in the scheduler's lists. Messages carry it as a word.

use super::rows::JobRow;
use crate::JobEndState;
use crate::codec::{BoundedText, ByteFormat};
use crate::layout;

const WORD_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub enum JobState {
    Waiting,
    Running,
    Suspended,
    Stopping,
    Merging,
    Ended(JobEndState),
    /// A later release has sent a word that this one lacks.
    #[default]
    Unknown,
}

impl JobState {
    /// Returns all known states, in the order of a job's life.
    pub fn all() -> impl Iterator<Item = Self> {
        [Self::Waiting, Self::Running, Self::Suspended, Self::Stopping, Self::Merging]
            .into_iter()
            .chain(JobEndState::ALL.map(Self::Ended))
    }

    #[must_use]
    pub fn from_word(word: &str) -> Self {
        Self::all().find(|state| state.word() == word).unwrap_or(Self::Unknown)
    }

    /// The state of a listed job. If its word is unknown, the exit status decides.
    #[must_use]
    pub fn from_row(row: &JobRow) -> Self {
        match (row.state, row.status) {
            (Self::Unknown, Some(status)) => Self::Ended(JobEndState::from_exit_status(status)),
            (Self::Unknown, None) => Self::Running,
            (known, _) => known,
        }
    }

    /// The state's name in tables, JSON and options.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Suspended => "suspended",
            Self::Stopping => "stopping",
            Self::Merging => "merging",
            Self::Ended(end) => end.as_str(),
            Self::Unknown => "unknown",
        }
    }
}

layout!([F: ByteFormat] F: JobState, 4, |state, w| w.bytes(state.word().as_bytes()), |r| {
    Ok(JobState::from_word(&BoundedText::<WORD_BYTES_MAX>::get(r)?))
});
