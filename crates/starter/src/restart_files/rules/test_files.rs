//! A directory in memory, for the tests of the modules without I/O.

use super::matched_file::{FileStamp, MatchedFile};
use super::saves::SaveRules;
use crate::restart_files::files::glob::{ANY_RANK, FilePatterns};
use std::collections::BTreeMap;

#[derive(Debug)]
pub struct TestFiles {
    patterns: FilePatterns,
    rules: SaveRules,
    files: BTreeMap<String, FileStamp>,
}

impl TestFiles {
    /// `options` has patterns, `done=PATTERN`, `ranks=N`, and `told` for a program that is told the name of its file.
    pub fn new(options: &str) -> Self {
        let options = options.replace("%t", &ANY_RANK.to_string());
        let mut rules = SaveRules { ranks: 1, ..SaveRules::default() };
        let mut patterns = Vec::new();
        let mut marker = None;
        for word in options.split(' ') {
            match word.split_once('=') {
                Some(("done", pattern)) => marker = Some(pattern),
                Some(("ranks", count)) => rules.ranks = count.parse().unwrap(),
                _ if word == "told" => rules.names_checkpoint = true,
                _ => patterns.push(word.to_owned()),
            }
        }
        let patterns = FilePatterns::parse(&patterns, marker).unwrap();
        rules.is_per_rank = patterns.is_per_rank();
        rules.has_marker = marker.is_some();
        Self { patterns, rules, files: BTreeMap::new() }
    }

    pub fn rules(&self) -> SaveRules {
        self.rules.clone()
    }

    /// A path that ends in a slash is an empty directory.
    pub fn write(&mut self, path: &str, len: u64, at_ms: u64) {
        self.files.retain(|other, _| !(other.ends_with('/') && path.starts_with(other)));
        self.files
            .insert(path.to_owned(), FileStamp { inode: 1, len, modified_ns: i128::from(at_ms) * 1_000_000 });
    }

    pub fn remove(&mut self, path: &str) {
        self.files.remove(path).unwrap();
    }

    pub fn list(&self) -> Vec<MatchedFile> {
        let mut listing = Vec::new();
        for (path, stamp) in &self.files {
            let file = self.patterns.match_path(path.trim_end_matches('/'), *stamp).unwrap();
            listing.push(MatchedFile { is_empty_directory: path.ends_with('/'), ..file });
        }
        listing
    }
}
