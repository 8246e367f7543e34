//! Directories for decoders that read files: in memory if possible, one per thread, for speed.

use dc_sys::files::OpenDir;
use std::path::Path;
use tempfile::TempDir;

/// A directory in memory, removed when dropped.
pub fn directory() -> TempDir {
    let shm = Path::new("/dev/shm");
    let made = if shm.is_dir() { tempfile::tempdir_in(shm) } else { tempfile::tempdir() };
    made.expect("a directory can be made")
}

/// Opens a scratch directory as a `Dir`.
pub fn open(path: &Path) -> OpenDir {
    OpenDir::open(path).expect("a directory that was just made")
}
