//! Takes a program's own restart files as its checkpoints (dc-restart-files(7)). docs/design/restart-files.md has the
//! rules.
//!
//! Without I/O, `saves` groups files, `completeness` says what a save lacks, `generations` and `progress` follow the
//! saves of a running program, and `choice` decides what a restart goes on from. `watcher` is the thread that does the I/O, and
//! `hooks` connects it to the life of an attempt.

mod aside;
mod attempt_link;
mod choice;
mod completeness;
mod file_history;
mod file_starts;
mod generations;
mod glob;
mod held_shells;
mod hooks;
mod leader;
mod note;
mod numbers;
mod opened;
mod progress;
mod restart_test;
mod restore;
mod saves;
mod store;
#[cfg(test)]
mod test_files;
mod watcher;
mod watches;
mod writers;

pub(crate) use attempt_link::WatcherEvent;
pub use glob::FileGlob;
pub use restore::{BEGINS_AGAIN_NOTICE, NO_RESTART_NOTICE};
pub(crate) use watches::RestartFileWatches;

/// The fence group number that a gang's nodes use for their exchanges about restart files.
const RESTART_FILES_FENCE_GROUP: u64 = u64::MAX - 2;

/// Whether a notice about restart files is shown even with `-q`, because work is lost or the user has asked for it.
pub(crate) fn is_urgent_notice(notice: &str) -> bool {
    let urgent = [BEGINS_AGAIN_NOTICE, NO_RESTART_NOTICE, aside::MOVED_NOTICE, restart_test::TEST_NOTICE];
    urgent.iter().any(|text| notice.contains(text))
}
