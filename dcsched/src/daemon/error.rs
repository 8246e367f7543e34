//! The errors that end the daemon, and their exit statuses.

use dcsched_store::StoreError;
use thiserror::Error;

/// Why the daemon ended by itself.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum DaemonError {
    /// The daemon cannot start. The text is one line.
    #[error("{0}")]
    Startup(String),
    /// The journal has stopped: nothing is acknowledged any more.
    #[error(
        "the journal has stopped: {0}. What was acknowledged is on disk; check the disk and start dcsched \
         again, ranks keep running meanwhile"
    )]
    Journal(StoreError),
    #[error("the scheduler cannot go on: {0}")]
    System(String),
    /// The leader of a fail-over has to become a standby.
    #[error("{0}")]
    StepsDown(String),
}

impl DaemonError {
    #[must_use]
    pub fn status(&self) -> u8 {
        match self {
            Self::Startup(_) => dc_model::exit::DC_ERROR,
            Self::Journal(_) | Self::System(_) | Self::StepsDown(_) => 1,
        }
    }
}

impl From<StoreError> for DaemonError {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Mirror(why) => Self::StepsDown(why),
            error => Self::Journal(error),
        }
    }
}
