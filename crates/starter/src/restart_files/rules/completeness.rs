//! Says what a save lacks, from one listing and the last whole save. No I/O and no clock, so that a restart on any node
//! can ask it too.

use super::matched_file::MatchedFile;
use super::numbers::form;
use super::saves::{Generation, Save, SaveRules, find_saves, inner_step, newest_time};
use std::collections::{BTreeMap, BTreeSet};

/// Why a restart does not get a save.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Defect {
    BeingWritten,
    NotSeenClosed,
    NoMarker,
    RanksDiffer,
    LacksPattern,
    Empty,
}

impl Defect {
    /// Follows the name of the save in a message.
    pub fn text(self) -> &'static str {
        match self {
            Self::BeingWritten => "was being written",
            Self::NotSeenClosed => "is not known to be finished",
            Self::NoMarker => "lacks the file of --checkpoint-done",
            Self::RanksDiffer => "was not written by all ranks",
            Self::LacksPattern => "lacks a match of a pattern",
            Self::Empty => "has an empty file",
        }
    }
}

/// A save, compared with the last whole one.
#[derive(Debug)]
pub struct SaveComparison<'a> {
    rules: &'a SaveRules,
    save: &'a Save<'a>,
    earlier: Option<&'a Generation>,
    earlier_by_path: BTreeMap<&'a str, &'a MatchedFile>,
    /// The length of the shortest earlier file of each form.
    earlier_lens: BTreeMap<String, u64>,
    largest_earlier_len: u64,
}

impl<'a> SaveComparison<'a> {
    pub fn new(rules: &'a SaveRules, save: &'a Save<'a>, earlier: Option<&'a Generation>) -> Self {
        let mut earlier_by_path = BTreeMap::new();
        let mut earlier_lens = BTreeMap::new();
        let mut largest_earlier_len = 0;
        for file in earlier.iter().flat_map(|generation| &generation.files) {
            earlier_by_path.insert(file.path.as_str(), file);
            let shortest = earlier_lens.entry(form(&file.path)).or_insert(u64::MAX);
            *shortest = file.stamp.len.min(*shortest);
            largest_earlier_len = file.stamp.len.max(largest_earlier_len);
        }
        Self { rules, save, earlier, earlier_by_path, earlier_lens, largest_earlier_len }
    }

    /// The length that this file had in the earlier save, under the same or another number.
    pub fn earlier_len(&self, file: &MatchedFile) -> Option<u64> {
        match self.earlier_by_path.get(&*file.path) {
            Some(earlier) => Some(earlier.stamp.len),
            None => self.earlier_lens.get(&form(&file.path)).copied(),
        }
    }

    /// Whether a file has taken the place of one of the earlier save.
    pub fn is_overwritten(&self, file: &MatchedFile) -> bool {
        self.earlier_by_path.contains_key(&*file.path) && !self.is_unchanged(file)
    }

    pub fn is_unchanged(&self, file: &MatchedFile) -> bool {
        match self.earlier_by_path.get(&*file.path) {
            Some(earlier) => file.is_same_version(earlier),
            None => false,
        }
    }

    /// The files that the program has written for this save. A directory may hold older saves and logs besides.
    pub fn new_files(&self) -> Vec<&'a MatchedFile> {
        if self.save.step.is_some() {
            return self.save.files.clone();
        }
        let mut files = self.newest_inner_save();
        files.extend(self.save.files.iter().filter(|file| self.is_overwritten(file)));
        files
    }

    /// The new files of a directory that have the number of its newest numbered entry, such as `out/checkpoint-300`.
    fn newest_inner_save(&self) -> Vec<&'a MatchedFile> {
        let mut known_forms = BTreeSet::new();
        let markers = self.save.files.iter().filter(|file| file.is_marker);
        for file in self.earlier_by_path.values().chain(markers) {
            known_forms.extend(file.numbered_entry().map(form));
        }
        let mut new_files = self.save.files.clone();
        new_files.retain(|file| !self.earlier_by_path.contains_key(&*file.path));
        files_of_newest_number(&new_files, &known_forms)
    }

    /// What the user's patterns or the earlier save prove to be unfinished.
    pub fn defect(&self) -> Option<Defect> {
        if self.rules.has_marker && !self.has_marker() {
            return Some(Defect::NoMarker);
        }
        if let Some(defect) = self.missing_match() {
            return Some(defect);
        }
        if self.do_ranks_differ() {
            return Some(Defect::RanksDiffer);
        }
        let is_emptied = |file: &&MatchedFile| {
            let is_log = self.save.step.is_none() && !file.is_named;
            file.stamp.len == 0 && self.earlier_len(file) > Some(0) && !is_log
        };
        let new_files = self.new_files();
        let has_no_file = !new_files.is_empty() && new_files.iter().all(|file| file.is_empty_directory);
        if has_no_file || !self.rules.has_marker && new_files.iter().any(is_emptied) {
            return Some(Defect::Empty);
        }
        None
    }

    fn missing_match(&self) -> Option<Defect> {
        for (pattern, is_per_rank) in self.rules.is_per_rank.iter().enumerate() {
            let matches: Vec<_> = self.save.all_files().filter(|file| file.pattern == pattern).collect();
            if matches.is_empty() {
                return Some(Defect::LacksPattern);
            }
            if *is_per_rank && !self.has_all_ranks(pattern, &matches) {
                return Some(Defect::RanksDiffer);
            }
        }
        None
    }

    fn has_all_ranks(&self, pattern: usize, files: &[&MatchedFile]) -> bool {
        let ranks: BTreeSet<u32> = files.iter().filter_map(|file| file.rank).collect();
        // Only its other saves tell how many ranks a script has.
        let mut seen = self.rules.seen_ranks.range((pattern, 0)..=(pattern, u32::MAX));
        if self.rules.ranks == 1 && seen.any(|(_, rank)| !ranks.contains(rank)) {
            return false;
        }
        if self.rules.ranks == 1
            && let Some(earlier) = self.earlier
            && earlier.names.len() > ranks.len()
        {
            return false;
        }
        (0..self.rules.ranks).all(|rank| ranks.contains(&rank))
    }

    /// Whether some ranks have written this save, and others that wrote the earlier one have not.
    fn do_ranks_differ(&self) -> bool {
        let is_told_by_rank = match self.earlier {
            Some(earlier) => earlier.names.len() > 1,
            None => false,
        };
        if is_told_by_rank && self.save.matches_by_rank.len() < self.rules.ranks as usize {
            return true;
        }
        let has_ranks = self.rules.is_per_rank[0] || is_told_by_rank;
        if !has_ranks || self.save.step.is_some() {
            return false;
        }
        let mut rewritten = BTreeSet::new();
        for file in &self.save.files {
            if file.pattern == 0 && self.is_overwritten(file) {
                rewritten.insert(&*file.matched);
            }
        }
        !rewritten.is_empty()
            && rewritten.len() < self.save.matches_by_rank.len().min(self.rules.ranks as usize)
    }

    /// Whether the save has its marker: one with its number, or else one that is no older than its files.
    fn has_marker(&self) -> bool {
        let own_files = match self.save.step {
            Some(_) => self.save.files.clone(),
            None => self.newest_inner_save(),
        };
        if self.are_markers_complete(&own_files) && own_files.iter().any(|file| !file.is_marker) {
            return true;
        }
        let mut markers: Vec<_> = self.save.all_files().filter(|file| file.is_marker).collect();
        let has_new_marker = markers.iter().any(|marker| !self.is_unchanged(marker));
        let mut written = own_files;
        if self.save.step.is_none() {
            written.extend(self.save.files.iter().filter(|file| self.begins_save(file, has_new_marker)));
        }
        written.retain(|file| !file.is_marker && !self.is_unchanged(file));
        let mut newest_by_rank: BTreeMap<Option<u32>, i128> = BTreeMap::new();
        for file in &written {
            let newest_ns = newest_by_rank.entry(file.rank).or_insert(i128::MIN);
            *newest_ns = file.stamp.modified_ns.max(*newest_ns);
        }
        let written_ns = newest_time(written.iter().copied());
        if !written.is_empty() {
            // The clock of files is coarse, so an old marker can have the time of the next save's first file.
            markers.retain(|marker| !self.is_unchanged(marker));
        }
        // The marker of a rank follows that rank's files, and the last marker follows all.
        let last_marker_ns = newest_time(markers.iter().copied());
        markers.retain(|marker| match newest_by_rank.get(&marker.marker_rank) {
            Some(own_ns) if marker.marker_rank.is_some() => marker.stamp.modified_ns >= *own_ns,
            _ => last_marker_ns >= written_ns,
        });
        self.are_markers_complete(&markers)
    }

    /// Whether a file that is newer than the marker shows that another save has begun. A log or a status file does
    /// not. After a new marker the evidence must be stronger, since the earlier save is then an older one.
    fn begins_save(&self, file: &MatchedFile, has_new_marker: bool) -> bool {
        if self.earlier.is_none() {
            return file.is_named || self.is_like_another_part(file);
        }
        if !self.is_overwritten(file) || self.rules.extra_files.contains(&file.path) {
            return false;
        }
        let has_grown = Some(file.stamp.len) > self.earlier_len(file);
        file.is_named || !has_grown && (self.is_large(file) || !has_new_marker)
    }

    /// Whether a file has the form and about the length of one that is older than the marker, as shards have. This is
    /// the only evidence if the program has saved twice before the first listing.
    fn is_like_another_part(&self, file: &MatchedFile) -> bool {
        let marker_ns = newest_time(self.save.all_files().filter(|other| other.is_marker));
        if file.stamp.modified_ns <= marker_ns
            || marker_ns == i128::MIN
            || file.numbered_directory().is_some()
        {
            return false;
        }
        let own_form = form(&file.path);
        self.save.files.iter().any(|other| {
            other.stamp.modified_ns <= marker_ns
                && other.stamp.len.abs_diff(file.stamp.len) < other.stamp.len / 16
                && form(&other.path) == own_form
        })
    }

    /// Whether a file had, in the earlier save, at least half the length of the largest.
    pub fn is_large(&self, file: &MatchedFile) -> bool {
        2 * self.earlier_len(file).unwrap_or(file.stamp.len) >= self.largest_earlier_len
    }

    fn are_markers_complete(&self, files: &[&MatchedFile]) -> bool {
        let markers: Vec<_> = files.iter().filter(|file| file.is_marker).collect();
        let ranks: BTreeSet<u32> = markers.iter().filter_map(|marker| marker.marker_rank).collect();
        if markers.is_empty() || !ranks.is_empty() && ranks.len() < self.rules.ranks as usize {
            return false;
        }
        // Only its files tell which ranks a script has, and only an earlier save whether each directory gets a marker.
        let mut wanted: BTreeSet<u32> = self.save.files.iter().filter_map(|file| file.rank).collect();
        if !ranks.is_empty() {
            return self.rules.ranks > 1 || wanted.is_subset(&ranks);
        }
        let own_earlier = self.earlier.filter(|earlier| !earlier.is_from_earlier_job());
        let earlier_markers =
            own_earlier.iter().flat_map(|earlier| &earlier.files).filter(|file| file.is_marker);
        wanted = &wanted & &earlier_markers.filter_map(|marker| marker.rank).collect();
        wanted.is_subset(&markers.iter().filter_map(|marker| marker.rank).collect())
    }

    /// Whether a save under a new number has fewer files than the earlier one. It may be whole all the same.
    pub fn has_fewer_files(&self) -> bool {
        let (own, earlier) = self.numbered_files_of_both();
        let mut counts: BTreeMap<String, i64> = BTreeMap::new();
        for file in earlier {
            *counts.entry(form(&file.path)).or_default() += 1;
        }
        for file in own {
            *counts.entry(form(&file.path)).or_default() -= 1;
        }
        counts.values().any(|lacking| *lacking > 0)
    }

    /// The numbered files of this save and their counterparts in the earlier one; none if either has none.
    fn numbered_files_of_both(&self) -> (Vec<&'a MatchedFile>, Vec<&'a MatchedFile>) {
        let Some(earlier) = self.earlier else { return (Vec::new(), Vec::new()) };
        if self.save.step.is_some() {
            let saves = find_saves(&earlier.files, self.rules);
            let newest = saves.into_iter().find(|save| save.step.is_some());
            return (self.save.files.clone(), newest.unwrap_or_default().files);
        }
        let own = self.newest_inner_save();
        let forms = own.iter().filter_map(|file| file.numbered_entry().map(form)).collect();
        let earlier_files: Vec<_> = earlier.files.iter().collect();
        (own, files_of_newest_number(&earlier_files, &forms))
    }

    /// The unchanged files that the earlier save wrote after one of these, or under the same form of name. Each comes
    /// with the time from the first of these to it in the earlier save.
    pub fn files_to_follow(&self, written: &[&MatchedFile]) -> Vec<(&'a MatchedFile, i128)> {
        let earlier: Vec<_> =
            written.iter().filter_map(|file| self.earlier_by_path.get(&*file.path)).collect();
        let Some(first_ns) = earlier.iter().map(|file| file.stamp.modified_ns).min() else {
            return Vec::new();
        };
        let forms: BTreeSet<String> = earlier.iter().map(|file| form(&file.path)).collect();
        let mut following = Vec::new();
        for file in self.save.files.iter().filter(|file| self.is_unchanged(file)) {
            let after_ns = file.stamp.modified_ns - first_ns;
            if after_ns >= 0 || forms.contains(&form(&file.path)) {
                following.push((*file, after_ns.abs()));
            }
        }
        following
    }

    /// Whether the save has as many files and bytes as the earlier one.
    pub fn has_earlier_size(&self) -> bool {
        let (mut own, mut earlier) = self.numbered_files_of_both();
        if self.save.step.is_none() {
            for file in self.save.files.iter().filter(|file| self.is_overwritten(file)) {
                own.push(file);
                earlier.push(self.earlier_by_path[&*file.path]);
            }
        }
        let bytes = |files: &[&MatchedFile]| files.iter().map(|file| file.stamp.len).sum::<u64>();
        !own.is_empty() && own.len() == earlier.len() && bytes(&own) == bytes(&earlier)
    }
}

/// Finds the newest file whose numbered entry has one of these forms, and returns all files with its number.
fn files_of_newest_number<'a>(files: &[&'a MatchedFile], forms: &BTreeSet<String>) -> Vec<&'a MatchedFile> {
    let newest =
        files.iter().filter(|file| file.has_entry_of(forms)).max_by_key(|file| file.stamp.modified_ns);
    let Some(newest) = newest else { return Vec::new() };
    let step = inner_step(newest);
    let mut of_step = files.to_vec();
    of_step.retain(|file| file.inner_number() == newest.inner_number() && inner_step(file) == step);
    of_step
}
