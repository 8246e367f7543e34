//! The store's errors. Each message is one line: what failed, where, and what to do.

use crate::ClusterUuid;
use dc_spool::header::HeaderError;
use dc_sys::files::{FileError, escaped};
use std::path::PathBuf;
use thiserror::Error;

/// Why a state directory cannot be opened, or the journal has stopped. Reading changes nothing on disk.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum StoreError {
    /// An I/O error. After a failed write or sync the journal stops, without a retry.
    #[error(transparent)]
    File(#[from] FileError),
    /// The directory has no `cluster` file.
    #[error("{} is not a state directory of dcsched: dcsched init makes one", escaped(.dir))]
    NotInitialized { dir: PathBuf },
    #[error("{} is a state directory already; it is left as it is", escaped(.dir))]
    AlreadyInitialized { dir: PathBuf },
    #[error("{} is not empty and not a state directory: name one that is new or empty", escaped(.dir))]
    NotEmpty { dir: PathBuf },
    /// Other users may enter the directory.
    #[error("{} is accessible to other users (mode {mode:03o}): chmod 700 it", escaped(.dir))]
    Mode { dir: PathBuf, mode: u32 },
    #[error("{} is in use by {owner}: one dcsched at a time", escaped(.dir))]
    Locked {
        dir: PathBuf,
        /// The owner, as the lock file says.
        owner: String,
    },
    /// The directory was copied from a scheduler that had not stopped cleanly.
    #[error(
        "{} is a copy of a running scheduler's state, so finished jobs could run again and job numbers repeat: \
         run dcsched restore --in-place",
        escaped(.dir)
    )]
    Copied { dir: PathBuf },
    #[error(
        "{} belongs to a member of a fail-over, and may lack jobs that another member has accepted: put [failover] \
         back into dc.toml, or with it run dcsched failover off",
        escaped(.dir)
    )]
    Member { dir: PathBuf },
    /// The [`crate::JournalMirror`] has failed.
    #[error("{0}")]
    Mirror(String),
    /// A file's header is not accepted.
    #[error("{}: {error}", escaped(.path))]
    Header { path: PathBuf, error: HeaderError },
    /// A file of another cluster.
    #[error("{} belongs to cluster {found}, not to {expected}: it was put there from elsewhere", escaped(.path))]
    Foreign {
        path: PathBuf,
        expected: ClusterUuid,
        /// The cluster that the file names.
        found: ClusterUuid,
    },
    /// A segment that is needed is not there.
    #[error("{} is missing: acknowledged records were in it; restore it from a copy (dcsched fsck tells more)", escaped(.path))]
    Missing { path: PathBuf },
    /// No snapshot can be read, so there is nothing to start from.
    #[error("{} has no snapshot that can be read ({why}); restore one from a copy (dcsched fsck tells more)", escaped(.dir))]
    NoSnapshot {
        dir: PathBuf,
        /// Why the newest snapshot is unreadable.
        why: String,
    },
    /// Acknowledged records are damaged or lost.
    #[error(
        "{} is damaged at byte {at}: {why}. It is left as it is; restore it from a copy (dcsched fsck tells more)",
        escaped(.path)
    )]
    Corrupt {
        path: PathBuf,
        /// Byte offset of the damage in the file.
        at: u64,
        why: &'static str,
    },
    #[error("{} has no number left for another {what}", escaped(.dir))]
    NumbersExhausted { dir: PathBuf, what: &'static str },
}

impl StoreError {
    /// Converts an error in the header of the file at `path` to a store error.
    pub(crate) fn from_header_error(path: PathBuf, error: HeaderError) -> Self {
        match error {
            HeaderError::Foreign { expected, found } => {
                Self::Foreign { path, expected: ClusterUuid(expected.0), found: ClusterUuid(found.0) }
            }
            error => Self::Header { path, error },
        }
    }
}

/// Why the journal refused to append a record. The record got no number and left no trace.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum AppendError {
    /// The disk is full: only records marked as reserved are taken until there is space again.
    #[error("no new work is accepted, the journal's disk is full: {0}")]
    Full(FileError),
    /// Too many bytes wait for the disk. Retry when more is durable.
    #[error("{pending_bytes} bytes of records wait for the disk already: try again in a moment")]
    Busy { pending_bytes: u64 },
    /// Even the reserved space is used up, or too much waits for the disk.
    #[error(
        "the journal's disk is full, and what was reserved there is used up ({room_bytes} bytes are left): free space on it"
    )]
    Exhausted {
        /// Reserved space that is left.
        room_bytes: u64,
    },
    /// The record is longer than the reader accepts.
    #[error("a record of {bytes} bytes is longer than {} bytes", crate::PAYLOAD_BYTES_MAX)]
    TooLong { bytes: usize },
    #[error(transparent)]
    Stopped(StoreError),
}

/// Why a snapshot was not started.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum SnapshotError {
    /// An earlier snapshot is still being written.
    #[error("a snapshot is being written already")]
    Busy,
    /// The state is larger than the reader accepts.
    #[error("a state of {bytes} bytes is larger than {} bytes", crate::STATE_BYTES_MAX)]
    TooLarge { bytes: usize },
    /// The snapshot would cover records that were never appended.
    #[error("there is no record {at_seq} yet")]
    Ahead { at_seq: u64 },
    #[error(transparent)]
    Stopped(StoreError),
    /// The snapshot thread could not be started.
    #[error("cannot start a thread: {0}")]
    Thread(String),
}
