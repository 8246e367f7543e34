//! Takes a program's own restart files as its checkpoints (dc-restart-files(7)). docs/design/restart-files.md has the
//! rules.
//!
//! `watcher` is the thread that follows a program: it looks at its `files`, and decides by the `rules`. `watches`
//! connects it to the life of an attempt.

mod files;
mod rules;
mod watcher;
mod watches;

pub use files::glob::FileGlob;
pub use files::numbered::{RestartFileNames, found_restart_files};
pub use watcher::restore::{BEGINS_AGAIN_NOTICE, NO_RESTART_NOTICE, NO_START_NOTICE};
pub(crate) use watches::{RestartFileWatches, WatchAction, pass_on_request_of_script};

use files::aside::MOVED_NOTICE;
use rules::claim::SHARED_NOTICE;
use watcher::restart_test::TEST_NOTICE;
use watcher::restore::RENAMED_NOTICE;
use watcher::tmpdir_files::LEFT_OUT_NOTICE;
use watches::DOUBTFUL_EXIT_NOTICE;

/// Whether a notice about restart files is shown even with `-q`, because work is lost or the user has asked for it.
pub(crate) fn is_urgent_notice(notice: &str) -> bool {
    let urgent = [
        BEGINS_AGAIN_NOTICE,
        NO_RESTART_NOTICE,
        NO_START_NOTICE,
        MOVED_NOTICE,
        TEST_NOTICE,
        LEFT_OUT_NOTICE,
        RENAMED_NOTICE,
        DOUBTFUL_EXIT_NOTICE,
        SHARED_NOTICE,
    ];
    urgent.iter().any(|text| notice.contains(text))
}
