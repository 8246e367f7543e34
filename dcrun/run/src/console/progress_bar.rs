//! The terminal progress bar. This is the only file that uses indicatif.

use super::progress::JobProgress;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// A progress bar on standard error, which must be a terminal.
#[derive(Debug)]
pub(crate) struct TerminalProgressBar(ProgressBar);

impl TerminalProgressBar {
    #[must_use]
    pub(crate) fn new(progress: &JobProgress) -> Self {
        let bar = ProgressBar::with_draw_target(Some(progress.cells_total), ProgressDrawTarget::stderr());
        if let Ok(style) = ProgressStyle::with_template("[{bar:24}] {msg}") {
            bar.set_style(style.progress_chars("=> "));
        }
        let bar = Self(bar);
        bar.update(progress);
        bar
    }

    /// Redraws the bar with the current progress.
    pub(crate) fn update(&self, progress: &JobProgress) {
        self.0.set_message(progress.bar_message());
        // The number of items may be unknown, and then the bar stays empty.
        let (done, total) = progress.share_done();
        self.0.set_length(total.max(1));
        self.0.set_position(done.min(total));
        self.0.tick();
    }

    /// Hides the bar while something else is written to its terminal.
    pub(crate) fn suspend<T>(&self, write: impl FnOnce() -> T) -> T {
        self.0.suspend(write)
    }

    /// Removes the bar permanently.
    pub(crate) fn clear(&self) {
        self.0.finish_and_clear();
    }
}
