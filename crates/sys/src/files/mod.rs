//! Crash-safe file operations. Every durable write in dc follows these rules:
//!
//! 1. a file begins under a temporary name in the directory where it will live: `O_EXCL`, `O_NOFOLLOW`, `O_CLOEXEC`;
//! 2. all of it is written; a short write is continued, never taken for a complete one;
//! 3. its data are synced, and it is closed; both may report what the writes did not;
//! 4. it is renamed into place, over the old one or only where none is;
//! 5. the directory is synced; after making a directory, its parent;
//! 6. an error in 3 to 5 leaves the state unknown: it is a failure, and nothing is tried a second time.
//!
//! This module knows no file formats.

mod access;
mod append_only;
mod atomic_file;
mod dir;
mod disk;
mod error;
mod health;
mod input;
mod lease;
mod locked;
mod private_stream;
mod read_file;
pub mod shared;
mod space;
mod temp_file;

pub use append_only::AppendOnlyFile;
pub use atomic_file::AtomicFile;
pub use dc_model::syntax::escape::{EscapedText, escaped};
pub use dir::{DirEntryKind, OpenDir, OpenDirEntry};
pub use disk::{DiskIo, RealDisk};
pub use error::{FileError, FileErrorCause, FileOp};
pub use health::{call_within, free_bytes, is_disk_fault, probe_disk};
pub use input::{
    INPUT_BYTES_MAX, read_at_most, read_input, read_input_text, read_open_input, refuse_endless_device,
};
pub use lease::{OpenError, open_after_lease};
pub use locked::LockedFile;
pub use private_stream::is_private_stream;
pub use read_file::ReadOnlyFile;
pub use space::{BackgroundSampler, disk_used_percent};

/// Prefix of the names of unfinished files. They are never read; a crash may leave some.
pub const TMP_PREFIX: &str = ".tmp-";

/// The flag by which srun tells the descriptor of a job's log from a redirection. No shell sets it, and it does not
/// affect writes.
pub const JOB_LOG_MARK: nix::fcntl::OFlag = nix::fcntl::OFlag::O_NOATIME;

/// Writes a file that only its owner can read, and that appears whole. It is not synced.
pub fn write_private(path: &std::path::Path, bytes: &[u8]) -> Result<(), FileError> {
    let mut file = OpenDir::open(path.parent().unwrap_or(path))?.new_file(0o600)?;
    file.append(bytes)?;
    file.commit_unsynced(path.file_name().unwrap_or_default())
}

#[cfg(test)]
mod tests;
