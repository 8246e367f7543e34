//! A file's path and state when it was examined: dc-spool reads and hashes it.

use std::fmt;
use std::path::PathBuf;

/// XXH3-128 of a file's content, seed 0.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct ContentHash(pub u128);

impl fmt::Display for ContentHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ContentHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileIdentity {
    pub path: PathBuf,
    pub len_bytes: u64,
    pub hash: ContentHash,
}

impl FileIdentity {
    /// Whether both files have the same content, regardless of their paths.
    #[must_use]
    pub fn has_same_content(&self, other: &Self) -> bool {
        self.len_bytes == other.len_bytes && self.hash == other.hash
    }
}
