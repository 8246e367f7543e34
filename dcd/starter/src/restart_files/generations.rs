//! Decides from repeated listings when a generation of restart files is complete. No I/O: the caller checks that no
//! process has the files open. docs/design/starter-states.md has the rules.

use super::glob::{FileStamp, MatchedFile};
use super::grouping::{FileGroup, GenerationRules, group_files};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long files must be unchanged, in case their writer opens them again.
const REST: Duration = Duration::from_millis(200);
/// The same for files with the size of the last generation, or that are rewritten faster than [`REST`].
const SHORT_REST: Duration = Duration::from_millis(20);
/// The same for a first generation that may get more files.
const FIRST_REST: Duration = Duration::from_secs(1);
/// How long a generation that seems to lack something may take to become complete.
const DOUBT_TIMEOUT: Duration = Duration::from_secs(10);
/// After a file was rewritten this often without the others of its generation, those count as constant.
const REWRITES_FOR_CONSTANT: u32 = 2;
/// A single file that was written anew before each of so many listings never rests. It is taken whenever it is closed.
const REWRITES_WITHOUT_REST: u32 = 8;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Generation {
    pub files: Vec<MatchedFile>,
    /// The value of `{checkpoint}`: one for all ranks, or one for each.
    pub names: Vec<String>,
}

impl Generation {
    fn bytes(&self) -> u64 {
        self.files.iter().map(|it| it.stamp.len).sum()
    }

    fn modified_ns(&self) -> impl Iterator<Item = i128> {
        self.files.iter().map(|it| it.stamp.modified_ns)
    }
}

#[derive(Default, Debug)]
struct FileHistory {
    stamp: FileStamp,
    changed_at: Duration,
    /// The first change since the last generation.
    fresh_since: Option<Duration>,
    /// How often the file was written anew since that change.
    rewrites: u32,
    /// Whether the name serves more than one generation.
    is_overwritten: bool,
    /// Whether the file was there before the attempt and is in no generation of it.
    is_inherited: bool,
    /// Whether the file is one of several that the attempt writes again and again.
    is_recurring: bool,
    is_constant: bool,
}

/// Times count from the start of the attempt.
#[derive(Debug)]
pub struct GenerationTracker {
    rules: GenerationRules,
    listing: Vec<MatchedFile>,
    files: BTreeMap<String, FileHistory>,
    last: Option<(Generation, Duration)>,
    has_missed_one: bool,
    first_rest: Duration,
}

impl GenerationTracker {
    /// `listing` has the files from before the attempt, which are no generation.
    pub fn new(rules: GenerationRules, listing: Vec<MatchedFile>) -> Self {
        let history =
            |it: &MatchedFile| FileHistory { stamp: it.stamp, is_inherited: true, ..FileHistory::default() };
        let files = listing.iter().map(|it| (it.path.clone(), history(it))).collect();
        Self { rules, listing, files, last: None, has_missed_one: false, first_rest: FIRST_REST }
    }

    /// Takes a new listing, and returns whether a file has changed.
    pub fn on_listing(&mut self, now: Duration, listing: Vec<MatchedFile>) -> bool {
        let (mut before, mut has_changed) = (std::mem::take(&mut self.files), false);
        for MatchedFile { path, stamp, .. } in &listing {
            if self.files.contains_key(path) {
                continue;
            }
            let known = before.remove(path);
            let is_known = known.is_some();
            let mut file = known.unwrap_or_default();
            if !is_known || file.stamp != *stamp {
                // A file that grows may still be in its first write.
                let is_new_write = file.stamp.inode != stamp.inode || stamp.len <= file.stamp.len;
                let is_rewrite = file.fresh_since.is_some() && is_new_write;
                let is_overwrite = is_rewrite || is_known && file.fresh_since.is_none();
                file.rewrites += u32::from(is_rewrite);
                file.is_overwritten |= is_overwrite;
                file.is_recurring |= is_overwrite && !file.is_inherited;
                file.fresh_since.get_or_insert(now);
                (file.stamp, file.changed_at, file.is_constant, has_changed) = (*stamp, now, false, true);
            }
            self.files.insert(path.clone(), file);
        }
        self.listing = listing;
        if has_changed {
            self.find_constant_files();
        }
        has_changed
    }

    /// Notes a request to save. The program may be stopped after its first generation, so that gets longer to grow.
    pub fn on_asked(&mut self, grace: Duration) {
        self.first_rest = (grace / 3).clamp(FIRST_REST, DOUBT_TIMEOUT);
    }

    /// The files that are in their first write while another one is written anew again and again without a generation.
    pub fn files_left_behind(&self) -> Vec<String> {
        let is_stuck = self.files.values().any(|it| it.rewrites >= 2 * REWRITES_FOR_CONSTANT);
        let behind =
            self.files.iter().filter(|(_, it)| is_stuck && it.fresh_since.is_some() && it.rewrites == 0);
        behind.map(|(path, _)| path.clone()).collect()
    }

    /// Whether a file has changed since the last generation.
    pub fn has_fresh_files(&self) -> bool {
        self.files.values().any(|it| it.fresh_since.is_some())
    }

    fn groups(&self) -> Vec<FileGroup<'_>> {
        // A program that finds its files by itself, and reuses numbered names, numbers parts and not steps.
        let is_reused = |it: &MatchedFile| {
            self.files[&it.path].is_recurring && it.variable_text.contains(|it: char| it.is_ascii_digit())
        };
        group_files(
            &self.listing,
            &self.rules,
            self.rules.names_checkpoint || !self.listing.iter().any(is_reused),
        )
    }

    fn find_constant_files(&mut self) {
        let has_moved_on = |group: &FileGroup<'_>| {
            group.matches_by_rank().is_empty()
                && group.files.iter().any(|it| self.files[&it.path].rewrites >= REWRITES_FOR_CONSTANT)
        };
        let files = self.groups().into_iter().filter(has_moved_on).flat_map(|group| group.files);
        for path in files.filter(|it| it.rank.is_none()).map(|it| it.path.clone()).collect::<Vec<_>>() {
            self.files.entry(path).and_modify(|it| it.is_constant = it.fresh_since.is_none());
        }
    }

    /// The complete generations that are newer than the last, the newest first. With `is_final` the program has exited
    /// in order, so that waiting would change nothing.
    pub fn complete_generations(&self, now: Duration, is_final: bool) -> Vec<Generation> {
        let mut groups = self.groups();
        groups.sort_by_key(|group| Reverse(group.modified_ns()));
        let complete = |(at, group): (usize, &FileGroup<'_>)| {
            let (generation, due) = self.generation_and_due_time(group, at == 0)?;
            (is_final || due <= now).then_some(generation)
        };
        groups.iter().enumerate().filter_map(complete).collect()
    }

    /// The files of the newest group, complete or not; with `is_one_group`, all files.
    pub fn newest_paths(&self, is_one_group: bool) -> Vec<String> {
        let files = match is_one_group || self.listing.is_empty() {
            true => self.listing.iter().collect(),
            false => {
                let newest = self.groups().into_iter().max_by_key(FileGroup::modified_ns);
                newest.map(|group| group.files).unwrap_or_default()
            }
        };
        files.into_iter().map(|it| it.path.clone()).collect()
    }

    /// All files as one generation, if each pattern has a match and one has changed.
    pub fn all_files(&self) -> Option<Generation> {
        let names = vec![self.listing.first()?.matched.clone()];
        let is_complete =
            self.has_fresh_files() && self.has_all_patterns(&self.listing.iter().collect::<Vec<_>>());
        is_complete.then(|| Generation { files: self.listing.clone(), names })
    }

    fn has_all_patterns(&self, files: &[&MatchedFile]) -> bool {
        self.rules.is_per_rank.iter().enumerate().all(|(pattern, is_per_rank)| {
            let ranks: BTreeSet<_> =
                files.iter().filter(|it| it.pattern == pattern).map(|it| it.rank).collect();
            if *is_per_rank {
                (0..self.rules.ranks).all(|rank| ranks.contains(&Some(rank)))
            } else {
                !ranks.is_empty()
            }
        })
    }

    /// A group as a generation, and the time from which it is complete if it stays as it is. `None` if it never is.
    fn generation_and_due_time(
        &self,
        group: &FileGroup<'_>,
        is_newest: bool,
    ) -> Option<(Generation, Duration)> {
        let histories = || group.files.iter().map(|it| &self.files[&it.path]);
        let anchors = || group.files.iter().filter(|it| it.pattern == 0);
        anchors().find(|it| self.files[&it.path].fresh_since.is_some())?;
        let begun = histories().filter_map(|it| it.fresh_since).min()?;
        let changed = histories().map(|it| it.changed_at).max()?;
        let is_stale = |file: &MatchedFile| {
            self.files[&file.path].fresh_since.is_none() && !self.files[&file.path].is_constant
        };
        let stale: Vec<_> = group.files.iter().filter(|it| is_stale(it)).collect();
        let is_overwritten = histories().any(|it| it.is_overwritten);
        if !self.has_all_patterns(&group.files) || stale.iter().any(|it| is_overwritten || it.rank.is_some())
        {
            return None;
        }
        let (last, last_at) =
            self.last.as_ref().map_or((None, Duration::ZERO), |(last, at)| (Some(last), *at));
        let adds_to_last = begun < last_at + DOUBT_TIMEOUT
            && stale.iter().all(|it| last.is_some_and(|last| last.files.contains(it)));
        let has_leftovers = !stale.is_empty() && !adds_to_last;
        let is_kept = |it: &&&MatchedFile| {
            !(has_leftovers
                && self.rules.names_checkpoint
                && it.pattern == 0
                && it.path == it.matched
                && is_stale(it))
        };
        let by_rank = group.matches_by_rank();
        let has_all_ranks = by_rank.len() >= self.rules.ranks as usize;
        // Files that are written together are those of the ranks; others are written in turn.
        let is_together = stale.is_empty() && 2 * (changed - begun) < begun - last_at.min(begun);
        let names = match has_all_ranks && (self.rules.is_per_rank[0] || is_together) {
            true => by_rank.values().map(|it| (*it).to_owned()).collect(),
            false => vec![anchors().max_by_key(|it| it.stamp.modified_ns)?.matched.clone()],
        };
        let generation =
            Generation { files: group.files.iter().filter(is_kept).map(|it| (*it).clone()).collect(), names };
        if generation.bytes() == 0
            || generation.modified_ns().max() < last.and_then(|it| it.modified_ns().max())
        {
            return None;
        }
        let is_doubtful = has_leftovers
            || !by_rank.is_empty() && !has_all_ranks && !is_overwritten
            || last.is_some_and(|last| {
                generation.files.len() < last.files.len() || generation.bytes() < last.bytes() / 4 * 3
            });
        let may_grow = |it: &&MatchedFile| {
            it.path != it.matched || !self.rules.names_checkpoint && !it.variable_text.is_empty()
        };
        let rewrites = histories().map(|it| it.rewrites).max()?;
        let mut rest = match last {
            _ if rewrites >= REWRITES_WITHOUT_REST && group.files.len() == 1 => Duration::ZERO,
            _ if rewrites >= REWRITES_FOR_CONSTANT => SHORT_REST,
            Some(last) if last.bytes() == generation.bytes() => SHORT_REST,
            None if is_newest && !has_all_ranks && !is_overwritten && group.files.iter().any(may_grow) => {
                self.first_rest
            }
            _ => REST,
        };
        if self.has_missed_one || rewrites > 0 {
            // The files may be of two generations. They then rest for less time than lies between them.
            let fresh = || histories().filter(|it| it.fresh_since.is_some()).map(|it| it.changed_at);
            rest = rest.max(changed - fresh().min()?);
        }
        Some((generation, (changed + rest).max(if is_doubtful { begun + DOUBT_TIMEOUT } else { begun })))
    }

    pub fn on_stored(&mut self, now: Duration, generation: Generation) {
        let (paths, newest): (BTreeSet<_>, _) =
            (generation.files.iter().map(|it| &it.path).collect(), generation.modified_ns().max());
        for (path, file) in &mut self.files {
            file.is_inherited &= !paths.contains(path);
            if paths.contains(path) || Some(file.stamp.modified_ns) < newest {
                (file.fresh_since, file.rewrites) = (None, 0);
            }
        }
        (self.last, self.has_missed_one) = (Some((generation, now)), false);
    }

    /// Handles a generation that was overwritten while it was being stored.
    pub fn on_missed(&mut self) {
        self.has_missed_one = true;
    }
}

#[cfg(test)]
#[path = "generations_tests.rs"]
mod tests;
