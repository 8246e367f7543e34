//! Follows the restart files of a running program through repeated listings: which are logs, which save is whole, and
//! which is being written. No I/O. docs/design/restart-files.md has the rules.

use super::evidence::{Evidence, FileVersion};
use super::file_history::{FileHistory, REST};
use super::matched_file::{FileStamp, MatchedFile};
use super::numbers::form;
use super::progress::{ProgramExit, SAVES_WITHOUT_REST, SaveProgress, SaveRequest, WrittenFile};
use super::saves::{Generation, Save, SaveRules, find_saves, newest_time};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What the files say at one moment.
#[derive(Default, Debug)]
pub struct Verdict {
    /// The newest save that is whole and not stored.
    pub whole: Option<Generation>,
    /// The files of the save that is being written.
    pub unfinished: Vec<MatchedFile>,
    /// What is known of the saves since the last generation.
    pub evidence: Evidence,
    /// Whether a stop signal could cut a save short.
    pub is_saving: bool,
    /// The time of the oldest restart file that the program has written since the last generation.
    pub first_save_ns: Option<i128>,
    /// Whether it has finished a save since then, as far as is known.
    pub has_finished_save: bool,
    /// Whether the unfinished save has overwritten an earlier one.
    pub has_overwritten_save: bool,
    /// Whether it has written restart files since the last request.
    pub has_answered: bool,
}

/// Times count from the start of the attempt.
#[derive(Debug)]
pub struct GenerationTracker {
    rules: SaveRules,
    /// The files of the last listing, without open logs.
    listing: Vec<MatchedFile>,
    files: BTreeMap<String, FileHistory>,
    logs: BTreeSet<String>,
    last: Option<Generation>,
    /// The forms of the names in this attempt's generations, without logs.
    known_forms: BTreeSet<String>,
    request: Option<SaveRequest>,
    /// Whether the user has named a marker. The rules have none while the program does not write it.
    has_declared_marker: bool,
}

impl GenerationTracker {
    /// `listing` has the files from before the attempt, and `last` is the save that it goes on from.
    pub fn new(mut rules: SaveRules, listing: Vec<MatchedFile>, last: Option<Generation>) -> Self {
        let history = |file: &MatchedFile| FileHistory { stamp: file.stamp, ..FileHistory::default() };
        let has_declared_marker = rules.has_marker;
        rules.drop_unused_marker(&listing, last.as_ref());
        Self {
            has_declared_marker,
            files: listing.iter().map(|file| (file.path.clone(), history(file))).collect(),
            rules,
            listing,
            logs: BTreeSet::new(),
            last,
            known_forms: BTreeSet::new(),
            request: None,
        }
    }

    /// Takes a new listing. Returns the files that may be open: those that have changed, and those that were open.
    pub fn on_listing(&mut self, now: Duration, listing: Vec<MatchedFile>) -> Vec<String> {
        let mut before = std::mem::take(&mut self.files);
        let mut may_be_open = Vec::new();
        let mut overwritten = BTreeSet::new();
        for file in &listing {
            if self.files.contains_key(&file.path) {
                continue;
            }
            let mut history = before.remove(&file.path).unwrap_or_default();
            let was_finished = history.changed_at.is_some() && !history.is_open;
            let has_changed = history.on_listed(file, now);
            self.rules.has_marker |= has_changed && file.is_marker;
            if has_changed && was_finished && history.begun_at == now && file.path == file.matched {
                overwritten.insert(file.path.clone());
            }
            if history.is_open || has_changed && !self.logs.contains(&file.path) {
                may_be_open.push(file.path.clone());
            }
            self.files.insert(file.path.clone(), history);
        }
        self.find_numbered_parts(&overwritten, &listing);
        self.listing = listing;
        self.find_extra_files();
        may_be_open
    }

    /// Finds the files without a number that the last save did not have when it got its marker.
    fn find_extra_files(&mut self) {
        let Some(last) = self.last.as_ref().filter(|last| !last.is_from_earlier_job()) else { return };
        let marker_ns = newest_time(last.files.iter().filter(|file| file.is_marker));
        if marker_ns == i128::MIN {
            return;
        }
        let stored = last.by_path();
        for file in &self.listing {
            let is_numbered = file.has_numbered_match() || file.numbered_entry().is_some();
            if is_numbered || file.is_named || file.is_marker || file.is_empty_directory {
                continue;
            }
            if !matches!(stored.get(&*file.path), Some(saved) if saved.stamp.modified_ns <= marker_ns) {
                self.rules.extra_files.insert(file.path.clone());
            }
        }
        self.rules.extra_files.retain(|path| self.files.contains_key(path));
    }

    /// Whether the last listing has a file that is no log.
    pub fn has_files(&self) -> bool {
        self.listing.iter().any(|file| !file.is_empty_directory && !self.logs.contains(&file.path))
    }

    /// The files of the last listing, without open logs.
    pub fn listing(&self) -> &[MatchedFile] {
        &self.listing
    }

    /// The match of the first pattern that was written last during this attempt.
    pub fn newest_written_name(&self) -> Option<&str> {
        let newest =
            self.listing.iter().filter(|file| file.pattern == 0).max_by_key(|file| file.stamp.modified_ns)?;
        self.files[&newest.path].changed_at?;
        Some(&newest.matched)
    }

    pub fn extra_files(&self) -> &BTreeSet<String> {
        &self.rules.extra_files
    }

    /// A program that finds its files by itself, and overwrites those of an older number, either numbers the parts of a
    /// save or uses its names in turn. Parts follow each other faster than saves do.
    fn find_numbered_parts(&mut self, overwritten: &BTreeSet<String>, listing: &[MatchedFile]) {
        if self.rules.names_checkpoint || overwritten.is_empty() {
            return;
        }
        let saves = find_saves(&self.listing, &self.rules);
        let [newest, .., oldest] = &saves[..] else { return };
        let mut older_files =
            saves[1..].iter().filter(|save| save.step.is_some()).flat_map(|save| &save.files);
        let rewritten = listing.iter().filter(|file| overwritten.contains(&file.path));
        let pause_ns = newest_time(rewritten) - newest.modified_ns();
        let mean_gap_ns = (newest.modified_ns() - oldest.modified_ns()) / (saves.len() as i128 - 1);
        self.rules.numbers_are_parts |=
            older_files.any(|file| overwritten.contains(&file.path)) && 2 * mean_gap_ns < pause_ns;
    }

    /// Takes the result of a search for writers, made while the program ran. `is_sure` is false if a writer may run on
    /// another node.
    pub fn on_searched(&mut self, searched: &[String], open: &BTreeSet<String>, is_sure: bool) {
        for path in searched {
            if let Some(history) = self.files.get_mut(path) {
                history.on_searched(open.contains(path), is_sure);
            }
        }
    }

    /// Takes the failure of a process below a rank, which a shell or launcher passes on only after a while. Its death may
    /// have closed the files that have just changed.
    pub fn on_inner_failure(&mut self, now: Duration) {
        for history in self.files.values_mut() {
            if matches!(history.changed_at, Some(at) if now < at + REST) {
                history.was_seen_closed = false;
            }
        }
    }

    /// Whether the last listing has this version of a file.
    pub fn has_listed(&self, path: &str, stamp: FileStamp) -> bool {
        matches!(self.files.get(path), Some(history) if history.stamp == stamp)
    }

    /// Notes a request to save, or a stop signal. With `grace`, the stop waits for the save.
    pub fn on_asked(&mut self, now: Duration, grace: Option<Duration>) {
        let interrupts_save = match self.request {
            Some(earlier) => earlier.interrupts_save,
            None => !self.judge(now, None).unfinished.is_empty(),
        };
        self.request = Some(SaveRequest { at: now, grace, interrupts_save });
    }

    /// Whether the program has saved several times without its marker, so that dc does without that.
    pub fn lacks_marker(&self) -> bool {
        self.has_declared_marker && !self.rules.has_marker
    }

    /// Judges the last listing. With `exit`, that was made after the program's end.
    pub fn judge(&mut self, now: Duration, exit: Option<ProgramExit>) -> Verdict {
        if !self.files.values().any(FileHistory::is_fresh) {
            return Verdict::default();
        }
        self.find_logs();
        let has_new_marker =
            self.listing.iter().any(|file| file.is_marker && self.files[&file.path].is_fresh());
        if self.rules.has_marker && !has_new_marker {
            self.rules.has_marker = !self.has_saved_without_marker();
        }
        let saves = self.fresh_saves();
        let mut verdict = Verdict::default();
        verdict.evidence.logs.extend(self.logs.iter().cloned());
        let Some(newest) = saves.first() else { return verdict };
        let progress = self.progress(newest);
        let is_whole = match exit {
            Some(exit) => progress.is_whole_at_exit(now, exit),
            None => matches!(progress.due_time(), Some(due) if due <= now),
        };
        let has_restart_file = progress.has_restart_file();
        verdict.has_answered = has_restart_file && progress.is_answer();
        for save in &saves {
            verdict
                .evidence
                .closed
                .extend(self.progress(save).closed_files().into_iter().map(FileVersion::from));
        }
        if has_restart_file || saves.len() > 1 {
            let written = saves.iter().flat_map(|save| self.written_files(save));
            let dated = written.filter(|written| !written.has_time_of_replaced_version());
            verdict.first_save_ns = dated.map(|written| written.file.stamp.modified_ns).min();
        }
        if !is_whole && progress.is_being_written(now) {
            verdict.unfinished = progress.unfinished_files();
            verdict.has_overwritten_save =
                verdict.unfinished.iter().any(|file| self.files[&file.path].replaced_ns.is_some());
        }
        verdict.has_finished_save = saves.len() > 1 || has_restart_file && verdict.unfinished.is_empty();
        if is_whole {
            verdict.whole = Some(self.generation(&saves, None));
            return verdict;
        }
        verdict.is_saving = match saves.len() < SAVES_WITHOUT_REST {
            true => progress.may_be_cut_by_stop(now),
            false => !verdict.unfinished.is_empty(),
        };
        verdict.whole = self.save_before_newest(&saves);
        verdict
    }

    /// A save is finished once the program has begun the next.
    fn save_before_newest(&self, saves: &[Save<'_>]) -> Option<Generation> {
        let before = saves.get(1)?;
        let next_begun_ns = saves[0].files.iter().map(|file| file.stamp.modified_ns).min()?;
        let is_finished = !self.may_be_part(before) && before.modified_ns() <= next_begun_ns;
        if is_finished && self.progress(before).may_be_whole() {
            return Some(self.generation(&saves[1..], Some(next_begun_ns)));
        }
        None
    }

    /// Whether the number of these files may count the parts of one save, as in `shard1` and `shard2`.
    fn may_be_part(&self, save: &Save<'_>) -> bool {
        !self.rules.names_checkpoint && save.is_plain() && !save.files.iter().any(|file| file.is_marker)
    }

    /// Whether the program has finished a save without a marker. Numbered directories may be the parts of one save, so
    /// they count only if there is no marker anywhere.
    fn has_saved_without_marker(&self) -> bool {
        let saves = self.fresh_saves();
        let Some(newest) = saves.first() else { return false };
        let has_no_marker = |save: &&Save<'_>| !save.files.iter().any(|file| file.is_marker);
        // A save that the program is removing has lost its marker, and has directories that have just become empty.
        let has_new_data =
            |save: &&Save<'_>| self.written_files(save).iter().any(|written| written.file.stamp.len > 0);
        let apart =
            saves.iter().filter(has_no_marker).filter(has_new_data).filter(|save| !self.may_be_part(save));
        let progress = self.progress(newest);
        let has_any_marker = self.listing.iter().any(|file| file.is_marker);
        apart.count() > 1 || progress.has_overwritten_often() || !has_any_marker && progress.has_saved_often()
    }

    /// Finds the logs, and leaves the open ones out of the listing.
    fn find_logs(&mut self) {
        let mut closed = Vec::new();
        for file in &self.listing {
            let history = &self.files[&file.path];
            if history.changed_at.is_some() && !history.is_open && !history.is_appended() {
                closed.push((history.begun_at, file));
            }
        }
        let closed_forms: BTreeSet<String> = closed.iter().map(|(_, file)| form(&file.path)).collect();
        let newest = closed.into_iter().max_by_key(|(begun_at, file)| (*begun_at, file.stamp.modified_ns));
        let largest_len = self.listing.iter().map(|file| file.stamp.len).max().unwrap_or(0);
        let mut logs = BTreeSet::new();
        for file in self.listing.iter().filter(|file| !file.is_named && !file.is_marker) {
            let history = &self.files[&file.path];
            let is_log = match newest {
                _ if !history.is_open => {
                    history.is_appended() && 2 * file.stamp.len < largest_len && !file.has_numbered_match()
                }
                _ if self.logs.contains(&file.path) => true,
                Some((begun_at, other)) if !self.known_forms.contains(&form(&file.path)) => {
                    // An open file beside closed ones of its form is the next shard of a save.
                    let is_shard = closed_forms.contains(&form(&file.path));
                    history.begun_at + REST < begun_at || stands_apart(file, other) && !is_shard
                }
                _ => false,
            };
            if is_log {
                logs.insert(file.path.clone());
            }
        }
        self.logs.retain(|path| matches!(self.files.get(path), Some(history) if history.is_open));
        self.logs.extend(logs);
        self.listing.retain(|file| !(self.logs.contains(&file.path) && self.files[&file.path].is_open));
    }

    fn written_files<'a>(&'a self, save: &Save<'a>) -> Vec<WrittenFile<'a>> {
        let mut written = Vec::new();
        let markers = save.companions.iter().filter(|file| file.is_marker);
        for file in save.files.iter().chain(markers) {
            let history = &self.files[&file.path];
            let is_closed_extra = !history.is_open && self.rules.extra_files.contains(&file.path);
            if history.is_fresh() && !is_closed_extra && !self.logs.contains(&file.path) {
                written.push(WrittenFile {
                    file,
                    history,
                    is_known: self.known_forms.contains(&form(&file.path)),
                });
            }
        }
        written
    }

    /// The saves that the program has written to since the last generation, the newest first.
    fn fresh_saves(&self) -> Vec<Save<'_>> {
        let is_written =
            |file: &&MatchedFile| self.files[&file.path].is_fresh() && !self.logs.contains(&file.path);
        let mut saves = find_saves(&self.listing, &self.rules);
        saves.retain(|save| save.files.iter().any(is_written));
        if let Some(last) = self.last_save()
            && let Some(last) = find_saves(&last.files, &self.rules).first()
        {
            let last_made_ns = last.made_ns();
            saves.retain(|save| {
                save.step.is_none() || save.made_ns() >= last_made_ns && !save.is_copy_before(last)
            });
        }
        saves
    }

    fn progress<'a>(&'a self, save: &'a Save<'a>) -> SaveProgress<'a> {
        SaveProgress::new(
            &self.rules,
            save,
            self.written_files(save),
            &self.logs,
            self.last.as_ref(),
            self.request,
        )
    }

    /// The files to store for the first of these saves. `until_ns` is the time at which a later one began.
    fn generation(&self, saves: &[Save<'_>], until_ns: Option<i128>) -> Generation {
        let save = &saves[0];
        let until_ns = until_ns.unwrap_or(save.modified_ns() + REST.as_nanos() as i128);
        let mut files = save.files.clone();
        for file in &save.companions {
            let is_of_this_save = file.stamp.modified_ns <= until_ns && !self.files[&file.path].is_open;
            if is_of_this_save || file.pattern > 0 {
                files.push(file);
            }
        }
        if self.may_be_part(save) {
            files.extend(saves[1..].iter().flat_map(|part| &part.files));
        }
        Generation::from_files(files, save.names(&self.rules, self.last_save()))
    }

    /// The files of the newest save that a restart would not get for lack of evidence.
    pub fn doubtful_files(&self, evidence: &Evidence) -> Vec<MatchedFile> {
        let saves = self.fresh_saves();
        let Some((save, last)) = saves.first().zip(self.last.as_ref()) else { return Vec::new() };
        evidence.doubtful_files(&self.rules, save, last).into_iter().cloned().collect()
    }

    /// The newest whole save of this job.
    pub fn last_save(&self) -> Option<&Generation> {
        self.last.as_ref().filter(|last| !last.is_from_earlier_job())
    }

    /// The files that are appended to, and may grow while a generation is copied.
    pub fn logs(&self) -> &BTreeSet<String> {
        &self.logs
    }

    /// Notes that another node has found a file of this generation open.
    pub fn on_open_elsewhere(&mut self, generation: &Generation) {
        let mut paths: Vec<String> = generation.files.iter().map(|file| file.path.clone()).collect();
        paths.retain(|path| self.files[path].is_fresh() && !self.logs.contains(path));
        self.on_searched(&paths, &paths.iter().cloned().collect(), false);
    }

    /// When a file other than a log has last changed.
    pub fn changed_at(&self) -> Option<Duration> {
        let others = self.files.iter().filter(|(path, _)| !self.logs.contains(*path));
        others.filter_map(|(_, history)| history.changed_at).max()
    }

    /// Whether a generation was written after the last request, and is the program's newest save.
    pub fn is_answer(&self, generation: &Generation) -> bool {
        let Some(request) = self.request else { return false };
        let stored = generation.by_path();
        let is_stored = |file: &&MatchedFile| file.is_empty_directory || stored.contains_key(&*file.path);
        match self.fresh_saves().first() {
            Some(newest) => newest.files.iter().all(is_stored) && Some(request.at) <= self.changed_at(),
            None => false,
        }
    }

    pub fn on_stored(&mut self, generation: Generation) {
        if self.is_answer(&generation) {
            self.request = None;
        }
        let newest_ns = generation.modified_ns();
        let stored = generation.by_path();
        for (path, history) in &mut self.files {
            let is_stored = stored.contains_key(path.as_str());
            if is_stored && !self.logs.contains(path) {
                self.known_forms.insert(form(path));
            }
            if is_stored || history.stamp.modified_ns < newest_ns && !history.is_open {
                history.writes = 0;
            }
        }
        self.last = Some(generation);
    }
}

/// Whether a closed file shows that an open one is no part of its save: it is that save's marker, or lies in a numbered
/// directory of another kind.
fn stands_apart(open: &MatchedFile, closed: &MatchedFile) -> bool {
    if open.has_numbered_match() {
        return false;
    }
    match closed.numbered_directory() {
        Some(directory) => open.numbered_directory().map(form) != Some(form(directory)),
        None => closed.is_marker,
    }
}

#[cfg(test)]
#[path = "generations_tests.rs"]
mod tests;
