//! Helpers shared by the tests of several packages. A helper for only one package stays with its tests.

pub mod commands;
pub mod link;
pub mod process;
pub mod random;
pub mod sample;
pub mod skip;
pub mod wait;

use tempfile::TempDir;

/// A temporary directory in memory, where possible, for tests that are not about the disk.
#[must_use]
pub fn tempdir_in_memory() -> TempDir {
    tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap()
}

/// gcc's option for mold, if that is installed: the usual linker takes a second for dc's unoptimised library.
#[must_use]
pub fn fast_linker() -> Option<&'static str> {
    std::path::Path::new("/usr/bin/ld.mold").exists().then_some("-fuse-ld=mold")
}

/// Converts a program's output to text, replacing invalid UTF-8.
#[must_use]
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
