//! Tells a program that has finished with its restart files, as one does between two cases, from one that removes a
//! save just before it writes the next. No I/O.

use std::time::Duration;

/// A save may take this long even if the grace period is shorter.
const ABSENCE_MIN: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub struct SaveRemoval {
    longest_save: Duration,
    absent_since: Option<Duration>,
    is_removed: bool,
}

impl SaveRemoval {
    /// `is_removed` is what the last attempt has found.
    pub fn new(grace: Duration, is_removed: bool) -> Self {
        Self { longest_save: grace.max(ABSENCE_MIN), absent_since: None, is_removed }
    }

    /// Takes a listing that was made while the program ran, after its first generation.
    pub fn on_listing(&mut self, now: Duration, has_files: bool) {
        if has_files {
            self.absent_since = None;
            return;
        }
        let since = *self.absent_since.get_or_insert(now);
        self.is_removed |= now - since > self.longest_save;
    }

    pub fn on_stored(&mut self) {
        self.is_removed = false;
    }

    pub fn is_removed(&self) -> bool {
        self.is_removed
    }
}
