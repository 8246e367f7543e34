//! Why a figure could not be measured, in one line.

use std::io;
use std::path::{Path, PathBuf};
use thiserror::Error;

#[derive(Debug, Error)]
pub enum BenchError {
    #[error("{} is not there: build it with `make build`, or say where it is with --bin", .0.display())]
    NotBuilt(PathBuf),
    #[error("cannot {what} {}: {source}", .path.display())]
    Io { what: &'static str, path: PathBuf, source: io::Error },
    #[error("{what}: {errno}")]
    Os { what: &'static str, errno: nix::errno::Errno },
    #[error("{program} {how}; its last words: {words}")]
    Failed { program: String, how: String, words: String },
    #[error("{}: {why}", .path.display())]
    Mask { path: PathBuf, why: String },
    #[error("the split is not what it says: {0}")]
    Split(String),
    #[error("{name} must be {expected}")]
    Variable { name: &'static str, expected: &'static str },
    #[error("{nodes} nodes need {needed} {what}, but only {available} are available")]
    NoRoom { nodes: u32, what: &'static str, needed: u64, available: u64 },
    #[error("{what} took more than {seconds} s")]
    TimedOut { what: &'static str, seconds: u64 },
    #[error("{submitted} jobs were waiting before the scheduler's restart, but {waiting} after it")]
    QueueChanged { submitted: usize, waiting: usize },
    #[error("{} has no place for the table: add the lines {begin} and {end}", .path.display())]
    NoMarkers { path: PathBuf, begin: &'static str, end: &'static str },
    #[error("--write needs a spool on a disk: name a directory on one with --dir")]
    NotOnDisk,
}

impl BenchError {
    pub fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { what, path, source }
    }

    pub fn os(what: &'static str) -> impl FnOnce(nix::errno::Errno) -> Self {
        move |errno| Self::Os { what, errno }
    }
}
