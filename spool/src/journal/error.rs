//! Errors of the job journal.

use crate::header::HeaderError;
use crate::layout;
use dc_sys::files::FileError;
use thiserror::Error;

/// Why a journal cannot be written or read. Reading never changes anything on disk.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum JournalError {
    /// An I/O error. After a failed write or sync, the writer accepts nothing more.
    #[error(transparent)]
    File(#[from] FileError),
    /// A segment's header is invalid.
    #[error("{}: {error}", layout::journal(*.segment))]
    Header { segment: u32, error: HeaderError },
    /// A segment is missing, though a later one exists.
    #[error("{} is missing: the job cannot be resumed; restore the directory from a copy, or start from \
             scratch", layout::journal(*.segment))]
    Missing { segment: u32 },
    /// Acknowledged records are damaged or missing.
    #[error(
        "{} is damaged at byte {at}: {why}. It is left as it is; restore it from a copy, or start the job \
         from scratch (dcspool dump shows what can be read)", layout::journal(*.segment)
    )]
    Corrupt {
        segment: u32,
        /// The byte offset in the segment.
        at: u64,
        why: &'static str,
    },
    /// A segment would exceed the maximum size.
    #[error("{} has reached {bytes_max} bytes, the most that one run may write", layout::journal(*.segment))]
    Full { segment: u32, bytes_max: u64 },
    #[error("the job was resumed too often: no run numbers are left")]
    EpochsExhausted,
}
