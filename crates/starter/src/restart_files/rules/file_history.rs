//! What repeated listings have shown of one restart file. No I/O. Times count from the start of the attempt.

use super::matched_file::{FileStamp, MatchedFile};
use std::time::Duration;

/// How long a save without a marker must be unchanged before it counts as finished.
pub const REST: Duration = Duration::from_secs(2);

#[derive(Default, Debug)]
pub struct FileHistory {
    pub stamp: FileStamp,
    /// `None` if the attempt has not written the file.
    pub changed_at: Option<Duration>,
    /// When the program began to write this version of the file.
    pub begun_at: Duration,
    /// The time of the version with data that this one has replaced.
    pub replaced_ns: Option<i128>,
    /// How often the file was written since the last generation.
    pub writes: u32,
    /// Whether all those writes have made the same file longer.
    pub has_only_grown: bool,
    /// What the last search for writers has found.
    pub is_open: bool,
    /// Whether that search came after the last change.
    pub was_searched: bool,
    /// Whether this version was seen closed while the program ran.
    pub was_seen_closed: bool,
    /// Whether the file has changed again, after a rest or without growing, while it stayed open.
    pub is_held_open: bool,
    /// Whether the file was soon made longer without being known to be open, so that being closed says nothing of it.
    pub is_written_in_pieces: bool,
    /// Whether the file already had data then. A listing may find any file empty, just after it was opened.
    pub has_grown_from_data: bool,
    /// Whether a search has found the file closed between two such pieces. A busy node may have no search in that time.
    pub was_closed_between_pieces: bool,
}

impl FileHistory {
    /// Takes the file of a new listing, and returns whether it has changed.
    pub fn on_listed(&mut self, file: &MatchedFile, now: Duration) -> bool {
        let stamp = file.stamp;
        if stamp == self.stamp {
            return false;
        }
        let is_same_file = stamp.inode == self.stamp.inode;
        let has_grown = is_same_file && stamp.len > self.stamp.len && !file.has_new_start;
        let has_rested = match self.changed_at {
            Some(changed_at) => now - changed_at >= REST,
            None => true,
        };
        if self.is_fresh() {
            // The write that has created a log does not count against it.
            let was_only_created =
                self.writes == 1 && self.replaced_ns.is_none() && has_rested && !self.is_open;
            self.has_only_grown = has_grown && (self.has_only_grown || was_only_created);
        } else {
            self.has_only_grown = has_grown;
        }
        if self.is_open && is_same_file {
            self.is_held_open |= has_rested || stamp.len == self.stamp.len;
        } else if has_grown && !has_rested {
            self.is_written_in_pieces = true;
            self.has_grown_from_data |= self.stamp.len > 0;
            self.was_closed_between_pieces |= self.was_searched;
        } else {
            self.begun_at = now;
            if self.stamp.len > 0 && !has_grown {
                self.replaced_ns = Some(self.stamp.modified_ns);
                self.is_written_in_pieces = self.has_grown_from_data;
            }
            self.writes += u32::from(!has_grown);
        }
        self.writes = self.writes.max(1);
        self.stamp = stamp;
        self.changed_at = Some(now);
        self.was_searched = false;
        self.was_seen_closed = false;
        true
    }

    /// Takes the result of a search for writers. `is_sure` is false if one may run on another node.
    pub fn on_searched(&mut self, is_open: bool, is_sure: bool) {
        self.is_open = is_open;
        self.was_searched = true;
        self.is_held_open &= is_open;
        self.was_seen_closed = !is_open && is_sure;
    }

    /// Whether the program has closed this version, and is not known to write on after that.
    pub fn is_finished(&self) -> bool {
        self.was_seen_closed && !self.was_closed_between_pieces
    }

    /// Whether the file has changed since the last generation.
    pub fn is_fresh(&self) -> bool {
        self.writes > 0
    }

    /// Whether the program seems to append to the file.
    pub fn is_appended(&self) -> bool {
        self.has_only_grown || self.is_written_in_pieces && self.writes <= 1
    }
}
