//! A program that exits with status 0 after a request to save may have finished, or may only have obeyed. Where its files
//! do not tell which, the user is told.

use super::{RestartFileWatch, exit_time_after_save};
use dc_model::job::RestartFileOptions;
use std::time::Duration;

/// No program takes longer than this to stop on request.
const SLOWEST_EXIT: Duration = Duration::from_secs(600);
/// In each notice of a doubtful exit.
pub const DOUBTFUL_EXIT_NOTICE: &str = "after a request to save";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DoubtfulExit {
    /// The exit has followed the request at once, and the patterns have never matched a file.
    WithoutFiles,
    WithoutSave,
    /// The exit has come this long after the program's only save on request.
    Late(Duration),
}

impl DoubtfulExit {
    /// Judges a success that dc does not take for a stop.
    pub(super) fn find(watch: &RestartFileWatch, options: &RestartFileOptions) -> Option<Self> {
        let since_request = watch.asked_at?.elapsed();
        // A program that removes the request's file has shown whether it obeyed.
        if options.removes_request_file {
            return None;
        }
        match watch.answered_at {
            Some(at) if !watch.has_saved_again && at.elapsed() < SLOWEST_EXIT => {
                Some(Self::Late(at.elapsed()))
            }
            Some(_) => None,
            None if !watch.has_restart_files && since_request < exit_time_after_save(watch.grace) => {
                Some(Self::WithoutFiles)
            }
            None if since_request < SLOWEST_EXIT => Some(Self::WithoutSave),
            None => None,
        }
    }

    pub(super) fn notice(self, options: &RestartFileOptions) -> String {
        let patterns = options.patterns.join(" and ").escape_debug().to_string();
        match self {
            Self::WithoutFiles => format!(
                "the program has exited {DOUBTFUL_EXIT_NOTICE}, and no restart file of {patterns} has appeared: it does \
                 not count as finished; check --checkpoint-files"
            ),
            Self::WithoutSave => format!(
                "the program has exited {DOUBTFUL_EXIT_NOTICE}, without a new save of {patterns}: it counts as \
                 finished; check that it is"
            ),
            Self::Late(after) => format!(
                "the program has saved {DOUBTFUL_EXIT_NOTICE}, and has exited {} s later: it counts as finished; if it \
                 was only slow to stop, make DC_GRACE more than twice as long as that",
                after.as_secs()
            ),
        }
    }
}
