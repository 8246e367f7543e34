//! Decides what a restart goes on from: the program's own files, a stored generation, or the beginning. No I/O.
//! docs/design/restart-files.md has the table.

use super::completeness::{Defect, SaveComparison};
use super::evidence::Evidence;
use super::matched_file::MatchedFile;
use super::numbers::form;
use super::saves::{Generation, Save, SaveRules, find_saves, inner_step};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::Path;

/// What is known before a restart.
#[derive(Clone, Copy, Debug)]
pub struct RestartFacts<'a> {
    pub rules: &'a SaveRules,
    pub listing: &'a [MatchedFile],
    /// The newest stored generation that may be used.
    pub stored: Option<&'a Generation>,
    /// The files that were being written when the last attempt ended.
    pub unfinished: &'a BTreeSet<String>,
    /// Whether those have overwritten an earlier save.
    pub has_overwritten_save: bool,
    pub evidence: &'a Evidence,
    /// Whether the files have got new times, which do not tell the order of the saves.
    pub are_copies: bool,
    pub failed_restart: Option<FailedRestart>,
    /// The name of the save that the failed restart was given; empty if that is unknown.
    pub rejected_save: &'a str,
    /// Whether the user has asked for restarts that discard the job's saves.
    pub may_begin_again: bool,
}

/// What the last attempt failed on, without saving anything.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailedRestart {
    OwnFiles,
    StoredGeneration,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RestartPoint {
    /// The files as they are.
    Own(Generation),
    Stored,
    Beginning,
    /// No save is left, and the job may not begin again.
    Nowhere,
}

/// Why a restart does not use the newest files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reason {
    Missing { path: String },
    Unfinished { name: String, defect: Defect },
    RestartFailed,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestartChoice {
    pub point: RestartPoint,
    pub reason: Option<Reason>,
    /// The files that the program must not find. Those in the way of a stored generation come on top.
    pub aside: BTreeSet<String>,
}

pub fn choose_restart(facts: RestartFacts<'_>) -> RestartChoice {
    let mut rules = facts.rules.clone();
    rules.drop_unused_marker(facts.listing, facts.stored);
    let mut saves = find_saves(facts.listing, &rules);
    if facts.are_copies {
        saves.sort_by_key(|save| Reverse(save.step));
    }
    if facts.rules.names_checkpoint {
        keep_known_names(&mut saves, facts.stored);
    }
    if let Some(stored) = facts.stored {
        let made_ns = stored.made_ns(&rules);
        saves.retain(|save| save.step.is_none() || Some(save.made_ns()) >= made_ns);
        let stored = StoredIndex::new(stored);
        saves.retain(|save| stored.is_older_than(save));
    }
    for file in saves.iter().flat_map(|save| &save.files) {
        rules.seen_ranks.extend(file.rank.map(|rank| (file.pattern, rank)));
    }
    let facts = RestartFacts { rules: &rules, ..facts };
    if let Some(choice) = fall_back(facts, &saves) {
        return choice;
    }
    let mut aside = BTreeSet::new();
    let mut reason = None;
    for save in &saves {
        let Some((defect, files)) = find_unfinished_files(facts, save) else {
            return RestartChoice { point: own_files(facts, save), reason, aside };
        };
        if let Some([_, last]) = save.last_step_directories()
            && files.iter().all(|file| file.numbered_directory().is_some())
            && files.iter().any(|file| file.numbered_directory() == Some(last))
            && let Some(mut choice) =
                step_before(facts, save, Reason::Unfinished { name: last.to_owned(), defect })
        {
            choice.aside.append(&mut aside);
            return choice;
        }
        reason.get_or_insert_with(|| Reason::Unfinished { name: name_in_message(save, &files), defect });
        aside.extend(files.iter().map(|file| file.path.clone()));
        if let Some(rest) = older_inner_saves(facts, save, &aside) {
            return RestartChoice { point: own_files(facts, &rest), reason, aside };
        }
    }
    // If several saves are there and none is what the patterns describe, the patterns are wrong and the saves are not.
    let has_own_stored = matches!(facts.stored, Some(stored) if !stored.is_from_earlier_job());
    if saves.len() > 1
        && !has_own_stored
        && !facts.rules.names_checkpoint
        && !saves[0].is_plain()
        && doubtful_files(facts, &saves[0]).is_empty()
    {
        return RestartChoice { point: own_files(facts, &saves[0]), reason: None, aside: BTreeSet::new() };
    }
    let is_work_lost = facts.has_overwritten_save && !aside.is_empty()
        || facts.listing.iter().any(|file| file.stamp.len > 0 && aside.contains(&file.path));
    let point = match facts.stored {
        Some(stored) if has_own_stored || !facts.rules.names_checkpoint => {
            reason = reason.or_else(|| find_missing_file(facts.listing, stored));
            if reason.is_some() { RestartPoint::Stored } else { RestartPoint::Own(stored.clone()) }
        }
        _ if is_work_lost && !facts.may_begin_again => {
            aside.clear();
            RestartPoint::Nowhere
        }
        Some(_) => RestartPoint::Stored,
        None => RestartPoint::Beginning,
    };
    RestartChoice { point, reason, aside }
}

/// Goes back after a failed restart, if there is something to go back to.
fn fall_back(facts: RestartFacts<'_>, newer: &[Save<'_>]) -> Option<RestartChoice> {
    let failed = facts.failed_restart?;
    if let Some(choice) = save_before_rejected(facts, newer) {
        return Some(choice);
    }
    if let [only] = newer
        && failed == FailedRestart::OwnFiles
        && let Some(choice) = step_before(facts, only, Reason::RestartFailed)
    {
        return Some(choice);
    }
    let is_first_fall = failed == FailedRestart::OwnFiles && !facts.rules.names_checkpoint;
    let point = match facts.stored {
        Some(stored) if !stored.is_from_earlier_job() || is_first_fall || facts.may_begin_again => {
            RestartPoint::Stored
        }
        None if facts.may_begin_again => RestartPoint::Beginning,
        _ => return None,
    };
    let mut aside = BTreeSet::new();
    for save in newer {
        let comparison = SaveComparison::new(facts.rules, save, facts.stored);
        let mut files = save.files.clone();
        files.retain(|file| !comparison.is_unchanged(file));
        // Of a directory only the later numbered saves move. Its other files are logs, or are put back.
        if let Some(stored) =
            facts.stored.filter(|stored| save.step.is_none() && !stored.is_from_earlier_job())
        {
            let forms = stored.entry_forms();
            let stored_ns = stored.modified_ns();
            files.retain(|file| {
                file.has_entry_of(&forms)
                    && !comparison.is_overwritten(file)
                    && file.stamp.modified_ns >= stored_ns
            });
        }
        aside.extend(files.iter().map(|file| file.path.clone()));
    }
    Some(RestartChoice { point, reason: Some(Reason::RestartFailed), aside })
}

/// Goes on from the newest finished save before the one that the last restart has failed on.
fn save_before_rejected(facts: RestartFacts<'_>, saves: &[Save<'_>]) -> Option<RestartChoice> {
    let is_rejected = |save: &Save<'_>| save.files.iter().any(|file| file.matched == facts.rejected_save);
    let rejected_at = match saves.iter().position(is_rejected) {
        Some(position) => position,
        None if facts.failed_restart == Some(FailedRestart::OwnFiles) => 0,
        None => return None,
    };
    let chosen_at =
        (rejected_at + 1..saves.len()).find(|at| find_unfinished_files(facts, &saves[*at]).is_none())?;
    let later_files = saves[..chosen_at].iter().flat_map(|save| &save.files);
    Some(RestartChoice {
        point: own_files(facts, &saves[chosen_at]),
        reason: Some(Reason::RestartFailed),
        aside: later_files.map(|file| file.path.clone()).collect(),
    })
}

/// Goes on from the step before the last in a directory of saves, if no generation has that step. The program has
/// finished it before it began the last.
fn step_before(facts: RestartFacts<'_>, save: &Save<'_>, reason: Reason) -> Option<RestartChoice> {
    let [before, last] = save.last_step_directories()?;
    let comparison = SaveComparison::new(facts.rules, save, facts.stored);
    let files_before = || save.files.iter().filter(|file| file.numbered_directory() == Some(before));
    let is_stored = files_before().all(|file| comparison.is_unchanged(file));
    let is_doubtful = doubtful_files(facts, save).iter().any(|file| file.numbered_directory() != Some(last));
    if is_stored || is_doubtful || facts.rules.has_marker && !files_before().any(|file| file.is_marker) {
        return None;
    }
    let mut rest =
        Save { files: save.files.clone(), matches_by_rank: save.matches_by_rank.clone(), ..Save::default() };
    let last_files = rest.files.extract_if(.., |file| file.numbered_directory() == Some(last));
    let aside = last_files.map(|file| file.path.clone()).collect();
    Some(RestartChoice { point: own_files(facts, &rest), reason: Some(reason), aside })
}

/// A program that is told its file gets none with another extension than those that it has used, such as a log or a
/// temporary file, and no copy of a directory under another kind of name.
fn keep_known_names(saves: &mut Vec<Save<'_>>, stored: Option<&Generation>) {
    let extension = |file: &MatchedFile| match Path::new(&form(&file.path)).extension() {
        Some(extension) if !extension.as_encoded_bytes().contains(&b'#') => extension.to_owned(),
        _ => OsString::new(),
    };
    let has_steps = saves.iter().any(|save| save.step.is_some());
    let own_stored = stored.filter(|stored| !stored.is_from_earlier_job());
    let extensions: BTreeSet<OsString> =
        own_stored.iter().flat_map(|stored| &stored.files).map(extension).collect();
    let directories: BTreeSet<String> =
        own_stored.iter().flat_map(|stored| &stored.files).map(|file| form(&file.matched)).collect();
    saves.retain(|save| {
        let is_known = |file: &&MatchedFile| match own_stored {
            _ if file.is_named || file.is_empty_directory => true,
            Some(_) if file.path != file.matched && file.has_numbered_match() => {
                directories.contains(&form(&file.matched))
            }
            Some(_) if file.path != file.matched => !has_steps,
            Some(_) => extensions.contains(&extension(file)),
            None => save.step.is_some() || !has_steps,
        };
        save.files.iter().any(is_known)
    });
}

/// A stored generation, prepared for comparisons with many saves.
struct StoredIndex<'a> {
    generation: &'a Generation,
    by_path: BTreeMap<&'a str, &'a MatchedFile>,
    entry_forms: BTreeSet<String>,
    modified_ns: i128,
}

impl<'a> StoredIndex<'a> {
    fn new(generation: &'a Generation) -> Self {
        Self {
            generation,
            by_path: generation.by_path(),
            entry_forms: generation.entry_forms(),
            modified_ns: generation.modified_ns(),
        }
    }

    /// Whether the program has written this save later. Where stored files are missing, a log that has grown is no save.
    fn is_older_than(&self, save: &Save<'_>) -> bool {
        let present = save.all_files().filter(|file| self.by_path.contains_key(&*file.path));
        let has_all_stored = present.count() >= self.by_path.len();
        save.files.iter().any(|file| match self.by_path.get(&*file.path) {
            Some(stored) if file.is_same_version(stored) => false,
            Some(stored) if !file.is_named && file.stamp.len > stored.stamp.len && !has_all_stored => false,
            // The files of an earlier job may come from a machine whose clock is ahead.
            Some(stored) => {
                file.stamp.modified_ns >= stored.stamp.modified_ns || self.generation.is_from_earlier_job()
            }
            None if file.stamp.modified_ns < self.modified_ns => false,
            None => {
                save.step.is_some() || file.is_named || has_all_stored || file.has_entry_of(&self.entry_forms)
            }
        })
    }
}

fn find_unfinished_files<'a>(
    facts: RestartFacts<'a>,
    save: &'a Save<'a>,
) -> Option<(Defect, Vec<&'a MatchedFile>)> {
    let comparison = SaveComparison::new(facts.rules, save, facts.stored);
    let mut noted = save.files.clone();
    noted.retain(|file| facts.unfinished.contains(&file.path));
    if facts.rules.is_saved_by_exit {
        let changed = save.files.iter().copied().filter(|file| !comparison.is_unchanged(file));
        return Some((Defect::BeingWritten, changed.collect()));
    }
    // Without a generation to compare with, only the attempt that wrote a directory could tell its logs from its saves.
    let is_comparable = save.step.is_some() || facts.stored.is_some() || facts.rules.names_checkpoint;
    let doubtful = doubtful_files(facts, save);
    let defect = match comparison.defect() {
        Some(defect) if is_comparable || !noted.is_empty() => defect,
        _ if !doubtful.is_empty() => Defect::NotSeenClosed,
        _ if !noted.is_empty() => Defect::BeingWritten,
        _ if facts.rules.names_checkpoint && !save.has_bytes() => Defect::Empty,
        _ => return None,
    };
    let mut files = comparison.new_files();
    files.retain(|file| {
        !comparison.is_overwritten(file) || file.is_named || save.step.is_some() || comparison.is_large(file)
    });
    files.extend(noted);
    // A save inside a directory is of no use without one of its files.
    let new_doubtful = doubtful.iter().filter(|file| !comparison.is_overwritten(file));
    let doubtful_steps: BTreeSet<_> = new_doubtful.filter_map(|file| inner_step(file)).collect();
    for &file in save.files.iter().filter(|file| !comparison.is_unchanged(file)) {
        if matches!(inner_step(file), Some(step) if doubtful_steps.contains(&step)) {
            files.push(file);
        }
    }
    files.extend(doubtful);
    if files.is_empty() && facts.stored.is_none() {
        files = save.files.clone();
    }
    Some((defect, files))
}

/// Without a stored save a program gets its files as it would under plain restarts.
fn doubtful_files<'a>(facts: RestartFacts<'_>, save: &Save<'a>) -> Vec<&'a MatchedFile> {
    let Some(stored) = facts.stored else { return Vec::new() };
    let mut files = facts.evidence.doubtful_files(facts.rules, save, stored);
    if facts.are_copies {
        let by_path = stored.by_path();
        files.retain(|file| !by_path.contains_key(&*file.path));
    }
    files
}

/// A directory of numbered saves without its unfinished one, if the others are newer than the stored generation.
fn older_inner_saves<'a>(
    facts: RestartFacts<'a>,
    save: &Save<'a>,
    aside: &BTreeSet<String>,
) -> Option<Save<'a>> {
    let stored = facts.stored.filter(|_| save.step.is_none() && !aside.is_empty())?;
    let by_path = stored.by_path();
    if aside.iter().any(|path| by_path.contains_key(path.as_str())) {
        return None;
    }
    let mut rest =
        Save { files: save.files.clone(), matches_by_rank: save.matches_by_rank.clone(), ..Save::default() };
    rest.files.retain(|file| !aside.contains(&file.path));
    let forms = stored.entry_forms();
    let is_new_save = |file: &&MatchedFile| !by_path.contains_key(&*file.path) && file.has_entry_of(&forms);
    if rest.files.iter().any(is_new_save) { Some(rest) } else { None }
}

fn own_files(facts: RestartFacts<'_>, save: &Save<'_>) -> RestartPoint {
    let own_stored = facts.stored.filter(|stored| !stored.is_from_earlier_job());
    RestartPoint::Own(Generation::from_files(save.all_files(), save.names(facts.rules, own_stored)))
}

/// Finds a stored file that is gone, or has an older version in its place.
fn find_missing_file(listing: &[MatchedFile], stored: &Generation) -> Option<Reason> {
    let mut missing = stored.by_path();
    for file in listing {
        if let Some(wanted) = missing.get(&*file.path)
            && wanted.stamp.modified_ns <= file.stamp.modified_ns
        {
            missing.remove(&*file.path);
        }
    }
    let (path, _) = missing.pop_first()?;
    Some(Reason::Missing { path: path.to_owned() })
}

fn name_in_message(save: &Save<'_>, files: &[&MatchedFile]) -> String {
    let inner = files.iter().find_map(|file| file.numbered_directory());
    inner.filter(|_| save.step.is_none()).unwrap_or(save.name()).to_owned()
}

#[cfg(test)]
#[path = "choice_tests.rs"]
mod tests;
