//! Takes a program's own restart files as its checkpoints (dc-restart-files(7)). `watcher` is a thread that does the
//! I/O, `generations` decides which files are complete, and `hooks` connects them to the life of an attempt.

mod generations;
mod glob;
mod grouping;
mod held_shells;
mod hooks;
mod opened;
mod restore;
mod watcher;
mod watches;
mod writers;

pub use glob::FileGlob;
pub(crate) use watcher::WatcherEvent;
pub(crate) use watches::RestartFileWatches;

/// The fence group number that a gang's nodes use for their exchanges about restart files.
const RESTART_FILES_FENCE_GROUP: u64 = u64::MAX - 2;
