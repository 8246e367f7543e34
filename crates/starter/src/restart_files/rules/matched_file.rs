//! A file that a pattern has matched, as the rules see it.

use super::numbers;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;

/// What changes when a file is written or replaced.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct FileStamp {
    pub inode: u64,
    pub len: u64,
    pub modified_ns: i128,
}

impl From<&fs::Metadata> for FileStamp {
    fn from(found: &fs::Metadata) -> Self {
        let modified_ns = i128::from(found.mtime()) * 1_000_000_000 + i128::from(found.mtime_nsec());
        Self { inode: found.ino(), len: found.len(), modified_ns }
    }
}

#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct MatchedFile {
    /// Relative to the job's directory, unless the pattern is absolute.
    pub path: String,
    /// The name that the pattern matches: the file, or a directory above it.
    pub matched: String,
    /// The index of the pattern. A marker that only its own pattern matches has the index after the last.
    pub pattern: usize,
    /// The rank in the file's name, if the pattern has `%t`.
    pub rank: Option<u32>,
    /// What the wildcards and alternatives stand for, each after a slash.
    pub variable_text: String,
    /// Whether the pattern names this very file, without a wildcard. The user has then declared that it is no log.
    pub is_named: bool,
    /// Whether `--checkpoint-done` matches the file.
    pub is_marker: bool,
    /// The rank in a marker's name, if its pattern has `%t`.
    pub marker_rank: Option<u32>,
    /// Whether the file begins with other bytes than at the last listing, and so was not merely appended to.
    pub has_new_start: bool,
    /// A program may take an empty directory for its newest save, so it is listed. It is never stored.
    pub is_empty_directory: bool,
    pub stamp: FileStamp,
}

impl MatchedFile {
    /// Whether this is the other file, or a copy of it that was put back.
    pub fn is_same_version(&self, other: &Self) -> bool {
        self.stamp.len == other.stamp.len && self.stamp.modified_ns == other.stamp.modified_ns
    }

    /// The first number in the path below the matching directory.
    pub fn inner_number(&self) -> Option<&str> {
        numbers::numbers(&self.path[self.matched.len()..]).first().copied()
    }

    /// The path up to the name that has the inner number.
    pub fn numbered_entry(&self) -> Option<&str> {
        let inner = &self.path[self.matched.len()..];
        let first_digit = inner.find(|letter: char| letter.is_ascii_digit())?;
        match inner[first_digit..].find('/') {
            Some(slash) => Some(&self.path[..self.matched.len() + first_digit + slash]),
            None => Some(&self.path),
        }
    }

    pub fn has_entry_of(&self, forms: &BTreeSet<String>) -> bool {
        match self.numbered_entry() {
            Some(entry) => forms.contains(&numbers::form(entry)),
            None => false,
        }
    }

    /// The numbered entry, if it is a directory.
    pub fn numbered_directory(&self) -> Option<&str> {
        self.numbered_entry().filter(|entry| *entry != self.path || self.is_empty_directory)
    }

    /// Whether a wildcard stands for a number.
    pub fn has_numbered_match(&self) -> bool {
        self.variable_text.contains(|letter: char| letter.is_ascii_digit())
    }
}
