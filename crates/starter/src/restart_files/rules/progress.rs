//! Judges how far a running program has come with one save. No I/O. docs/design/restart-files.md has the rules.

use super::completeness::{Defect, SaveComparison};
use super::file_history::{FileHistory, REST};
use super::matched_file::MatchedFile;
use super::numbers::form;
use super::saves::{Generation, Save, SaveRules};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The rest of files with fixed names, if none is shorter than in the last generation.
const SHORT_REST: Duration = Duration::from_millis(200);
/// A longer time between two files of a save is no pause in it: the later one may be an evaluation.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// After so many saves without a generation, the program saves faster than its files can rest, and the files that it has
/// not written are constant.
pub const SAVES_WITHOUT_REST: usize = 3;

/// A request to save, or a stop signal.
#[derive(Clone, Copy, Debug)]
pub struct SaveRequest {
    pub at: Duration,
    /// The time until the program is killed, if its stop waits for the save.
    pub grace: Option<Duration>,
    /// Whether it came in the middle of a save, which an exit may then cut short.
    pub interrupts_save: bool,
}

/// How the program has ended, if it was not killed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProgramExit {
    /// With status 0, or as the signal that it got demands.
    Clean,
    WithError,
}

/// A file that has changed since the last generation, and is no log.
#[derive(Clone, Copy, Debug)]
pub struct WrittenFile<'a> {
    pub file: &'a MatchedFile,
    pub history: &'a FileHistory,
    /// Whether a generation of this attempt has a name of this form, so that the program is known to close the file.
    pub is_known: bool,
}

impl WrittenFile<'_> {
    /// Whether a named file had data earlier in this attempt, stored or not, and has none.
    fn is_emptied(&self) -> bool {
        self.file.is_named && self.file.stamp.len == 0 && self.history.replaced_ns.is_some()
    }

    /// Whether the file was listed during its truncation. Linux sets the length first, so the time may be another job's.
    pub fn has_time_of_replaced_version(&self) -> bool {
        self.file.stamp.len == 0 && self.history.replaced_ns == Some(self.file.stamp.modified_ns)
    }
}

#[derive(Debug)]
pub struct SaveProgress<'a> {
    rules: &'a SaveRules,
    save: &'a Save<'a>,
    comparison: SaveComparison<'a>,
    written: Vec<WrittenFile<'a>>,
    logs: &'a BTreeSet<String>,
    last: Option<&'a Generation>,
    request: Option<SaveRequest>,
}

impl<'a> SaveProgress<'a> {
    pub fn new(
        rules: &'a SaveRules,
        save: &'a Save<'a>,
        written: Vec<WrittenFile<'a>>,
        logs: &'a BTreeSet<String>,
        last: Option<&'a Generation>,
        request: Option<SaveRequest>,
    ) -> Self {
        Self { rules, save, comparison: SaveComparison::new(rules, save, last), written, logs, last, request }
    }

    fn changed_at(&self) -> Duration {
        self.written.iter().filter_map(|written| written.history.changed_at).max().unwrap_or_default()
    }

    /// Whether the job has a generation of its own. What an earlier job has left may be an initial state of another form.
    fn has_own_last(&self) -> bool {
        matches!(self.last, Some(last) if !last.is_from_earlier_job())
    }

    fn stop_grace(&self) -> Option<Duration> {
        self.request?.grace
    }

    pub fn is_answer(&self) -> bool {
        matches!(self.request, Some(request) if request.at <= self.changed_at())
    }

    /// Whether the save has data, is closed, and has no defect.
    pub fn may_be_whole(&self) -> bool {
        let is_open = self.written.iter().any(|written| written.history.is_open);
        !is_open
            && self.save.has_bytes()
            && self.comparison.defect().is_none()
            && !self.is_partly_overwritten()
    }

    /// Whether the program has begun to overwrite a save, and has yet to write its marker or the file of some rank.
    fn is_partly_overwritten(&self) -> bool {
        let replaced = self.written.iter().filter(|written| written.history.replaced_ns.is_some());
        let Some(newest) = replaced.max_by_key(|written| written.file.stamp.modified_ns) else {
            return false;
        };
        if self.rules.has_marker {
            let is_of_save = self.save.step.is_some() || self.comparison.is_large(newest.file);
            let has_marker = self.written.iter().any(|written| written.file.is_marker);
            return is_of_save && !has_marker || self.is_rewritten_since_marker();
        }
        let has_parts = newest.file.rank.is_some() || self.rules.numbers_are_parts;
        let Some(replaced_ns) = newest.history.replaced_ns.filter(|_| has_parts && self.save.is_plain())
        else {
            return false;
        };
        // A file that is about as old as the version which another rank has replaced is of that earlier save. An even
        // older one may be left from another job, unless it is known to be a rank's.
        let margin_ns = (newest.file.stamp.modified_ns - replaced_ns) / 8;
        let newest_form = form(&newest.file.path);
        let mut parts = self.save.files.iter().filter(|file| file.pattern == newest.file.pattern);
        parts.any(|file| match file.rank {
            Some(rank) if rank < self.rules.ranks => file.stamp.modified_ns < replaced_ns + margin_ns,
            _ => (file.stamp.modified_ns - replaced_ns).abs() < margin_ns && form(&file.path) == newest_form,
        })
    }

    /// Whether a program that saves faster than dc can copy has overwritten a large file after its last marker. No
    /// generation shows then that this marker is of the save before.
    fn is_rewritten_since_marker(&self) -> bool {
        let markers = self.written.iter().filter(|written| written.file.is_marker);
        let Some(marker) = markers.max_by_key(|written| written.file.stamp.modified_ns) else { return false };
        if marker.history.writes < 2 {
            return false;
        }
        let others = || self.written.iter().filter(|written| !written.file.is_marker);
        let largest_len = others().map(|written| written.file.stamp.len).max().unwrap_or(0);
        others().any(|WrittenFile { file, history, .. }| {
            let is_newer = file.stamp.modified_ns > marker.file.stamp.modified_ns;
            is_newer
                && history.replaced_ns.is_some()
                && history.writes > 1
                && 2 * file.stamp.len >= largest_len
        })
    }

    /// Whether the program has written a file that can be a restart file.
    pub fn has_restart_file(&self) -> bool {
        self.written.iter().any(|WrittenFile { file, history, is_known }| {
            // A listing may find a numbered save empty, just after it was opened.
            let was_only_filled =
                file.has_numbered_match() && !history.has_only_grown && !history.has_grown_from_data;
            let may_be_log = history.is_open || history.is_appended() && !was_only_filled;
            !file.is_empty_directory && (file.is_named || *is_known || !may_be_log)
        })
    }

    /// Whether the save's names are all that it can have.
    fn has_fixed_names(&self) -> bool {
        let is_fixed =
            |file: &&MatchedFile| file.is_named || file.rank.is_some() || self.rules.names_checkpoint;
        self.save.is_plain() && self.save.files.iter().all(is_fixed)
    }

    /// Whether the program has overwritten a large file several times since the last generation.
    pub fn has_overwritten_often(&self) -> bool {
        self.written.iter().any(|WrittenFile { file, history, .. }| {
            history.writes as usize >= SAVES_WITHOUT_REST && self.comparison.is_large(file)
        })
    }

    /// Whether the program has saved several times since the last generation, in place or into numbered directories.
    pub fn has_saved_often(&self) -> bool {
        if self.has_overwritten_often() {
            return true;
        }
        let mut directories: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
        for WrittenFile { file, .. } in &self.written {
            if let Some(directory) = file.numbered_directory()
                && self.save.step.is_none()
                && !self.comparison.is_overwritten(file)
            {
                directories.entry(form(directory)).or_default().insert(directory);
            }
        }
        let count_min = SAVES_WITHOUT_REST.max(self.rules.ranks as usize + 1);
        directories.values().any(|of_one_form| of_one_form.len() >= count_min)
    }

    /// The time from which the save is whole if it stays as it is; `None` if it never is.
    pub fn due_time(&self) -> Option<Duration> {
        if self.rules.is_saved_by_exit || !self.may_be_whole() {
            return None;
        }
        let changed_at = self.changed_at();
        if self.rules.has_marker {
            let has_new_marker = self.has_new_marker();
            if has_new_marker && !self.comparison.has_fewer_files() {
                return Some(changed_at);
            }
            // Other ranks may add their files to a numbered save after its marker.
            return if has_new_marker || self.save.step.is_some() { Some(changed_at + REST) } else { None };
        }
        if self.lacks_files() || !self.has_restart_file() && self.last.is_some() {
            return None;
        }
        let Some(SaveRequest { at, grace: Some(grace), .. }) = self.request else {
            return Some(changed_at + self.rest());
        };
        // The program is stopped once this save is stored. Without an earlier one nothing says how many files it gets.
        if self.comparison.has_earlier_size() || self.has_saved_often() {
            return Some(changed_at + self.rest().min(grace / 3));
        }
        // A program that outlives the grace period was not stopped, and its later saves are ordinary ones.
        if changed_at > at + grace {
            return Some(changed_at + self.rest());
        }
        let due = changed_at + (grace / 3).max(2 * self.longest_pause());
        if self.has_own_last() || self.has_fixed_names() {
            Some(due)
        } else {
            Some(due.max(at + grace * 9 / 10))
        }
    }

    /// Whether the save that a program has left at its exit is whole.
    pub fn is_whole_at_exit(&self, now: Duration, exit: ProgramExit) -> bool {
        let defect = self.comparison.defect();
        if self.rules.is_saved_by_exit {
            return self.is_answer() && defect != Some(Defect::LacksPattern);
        }
        if defect.is_some()
            || self.is_partly_overwritten()
            || !self.save.has_bytes()
            || !self.has_restart_file() && !self.is_answer()
        {
            return false;
        }
        let is_own_answer =
            self.is_answer() && matches!(self.request, Some(request) if !request.interrupts_save);
        if is_own_answer && (exit == ProgramExit::Clean || !self.has_own_last()) {
            return true;
        }
        if self.is_being_written(now) {
            return false;
        }
        if self.rules.has_marker {
            return self.has_new_marker();
        }
        // Some programs answer with a status of their own. An error in the middle of the save looks the same.
        let is_finished = |written: &WrittenFile<'_>| {
            written.history.is_finished() || is_own_answer && !self.is_shorter(written)
        };
        let is_comparable = self.has_own_last() || self.has_fixed_names();
        is_comparable && !self.lacks_files() && self.written.iter().all(is_finished)
    }

    fn has_new_marker(&self) -> bool {
        self.save.all_files().any(|file| file.is_marker && !self.comparison.is_unchanged(file))
    }

    fn is_shorter(&self, written: &WrittenFile<'_>) -> bool {
        Some(written.file.stamp.len) < self.comparison.earlier_len(written.file)
    }

    /// The files that the program has closed. A kill between two files leaves no open one, so none counts while the
    /// save lacks a file.
    pub fn closed_files(&self) -> Vec<&'a MatchedFile> {
        let is_marked = self.rules.has_marker && self.has_new_marker();
        if self.lacks_files() && !is_marked {
            return Vec::new();
        }
        let closed = self.written.iter().filter(|written| written.history.is_finished());
        closed.map(|written| written.file).collect()
    }

    /// Whether the save lacks files that the last one had.
    fn lacks_files(&self) -> bool {
        if !self.has_own_last() || self.has_saved_often() {
            return false;
        }
        self.comparison.has_fewer_files() || !self.files_to_follow().is_empty()
    }

    fn files_to_follow(&self) -> Vec<(&'a MatchedFile, i128)> {
        let written: Vec<_> = self.written.iter().map(|written| written.file).collect();
        let mut following = self.comparison.files_to_follow(&written);
        following.retain(|(file, _)| !self.logs.contains(&file.path));
        following
    }

    /// How long a closed save without a marker must be unchanged.
    fn rest(&self) -> Duration {
        let is_shorter = |written: &WrittenFile<'_>| {
            self.is_shorter(written) || self.comparison.earlier_len(written.file).is_none()
        };
        let is_in_pieces = |written: &WrittenFile<'_>| written.history.is_written_in_pieces;
        let has_piece = self.written.iter().any(|written| is_in_pieces(written) && is_shorter(written));
        // A save is known to have all its files once the program writes each of them again.
        let is_repeated =
            self.written.iter().all(|written| written.history.writes > 1) || self.has_saved_often();
        let rewritten = self.written.iter().filter(|written| written.history.writes > 1);
        match rewritten.filter_map(|written| written.history.changed_at).min() {
            Some(_) if !has_piece && self.written.len() == 1 && self.has_saved_often() => Duration::ZERO,
            // The files may be of two saves. They then rest for less time than lies between them.
            Some(first_at) if !has_piece && is_repeated => {
                let least = if self.has_saved_often() { SHORT_REST / 4 } else { SHORT_REST };
                (self.changed_at() - first_at).max(least)
            }
            _ if self.has_fixed_names()
                && !self.written.iter().any(|written| is_shorter(written) || is_in_pieces(written)) =>
            {
                SHORT_REST
            }
            _ if self.comparison.has_earlier_size() => REST,
            _ => REST.max(2 * self.longest_pause()),
        }
    }

    /// The longest time between two files of the save.
    fn longest_pause(&self) -> Duration {
        let mut times: Vec<i128> =
            self.comparison.new_files().iter().map(|file| file.stamp.modified_ns).collect();
        times.sort_unstable();
        let pause_ns = times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0);
        duration(pause_ns).min(PAUSE_MAX)
    }

    /// Whether there is evidence that the program is in the middle of the save.
    pub fn is_being_written(&self, now: Duration) -> bool {
        let has_open_file = self.written.iter().any(|written| self.is_open_for_save(written));
        match self.comparison.defect() {
            _ if self.rules.is_saved_by_exit => false,
            _ if self.is_partly_overwritten() => true,
            Some(Defect::NoMarker) => has_open_file || self.has_large_new_file(),
            None if self.rules.has_marker => {
                let has_new_marker = self.written.iter().any(|written| written.file.is_marker);
                let is_marker_open =
                    self.written.iter().any(|written| written.file.is_marker && written.history.is_open);
                // The marker of one rank says nothing of the file that another has open.
                let is_of_rank =
                    |file: &MatchedFile| file.is_marker && file.marker_rank.or(file.rank).is_some();
                let is_unmarked =
                    self.save.all_files().any(is_of_rank) || !has_new_marker && self.save.step.is_none();
                is_marker_open || has_open_file && is_unmarked
            }
            _ if has_open_file || self.written.iter().any(WrittenFile::is_emptied) => true,
            Some(_) => self.last.is_some() || now < self.changed_at() + REST,
            None => self.is_incomplete(now),
        }
    }

    /// Whether the program has written more than a small file that it rewrites between its saves.
    fn has_large_new_file(&self) -> bool {
        let is_large = |written: &WrittenFile<'_>| self.comparison.is_large(written.file);
        let has_new_name =
            self.comparison.new_files().iter().any(|file| !self.comparison.is_overwritten(file));
        has_new_name || self.has_restart_file() && self.written.iter().any(is_large)
    }

    /// Whether a file is open, and is known to be part of a save.
    fn is_open_for_save(&self, written: &WrittenFile<'_>) -> bool {
        let WrittenFile { file, history, is_known } = *written;
        let earlier_len = self.comparison.earlier_len(file);
        // The program may have closed the file between the last search and its end.
        let may_be_closed = earlier_len.is_none() && !history.was_searched;
        if !history.is_open || may_be_closed {
            return false;
        }
        if is_known {
            return true;
        }
        let was_stored = earlier_len.is_some() && self.has_own_last() && !history.has_only_grown;
        !history.is_held_open && (file.is_named || self.save.step.is_some() || was_stored)
    }

    /// Whether a closed save without a marker has less than the last one, and has not rested.
    fn is_incomplete(&self, now: Duration) -> bool {
        let quiet = now.saturating_sub(self.changed_at());
        let pause = 2 * self.longest_pause();
        if let Some(grace) = self.stop_grace().filter(|_| self.is_answer()) {
            let may_get_more = !self.has_fixed_names() && !self.has_own_last();
            if self.lacks_files() || may_get_more && quiet < pause.max(REST.min(grace / 3)) {
                return true;
            }
        }
        let awaits_piece =
            |written: &WrittenFile<'_>| written.history.was_closed_between_pieces && self.is_shorter(written);
        let has_less = self.comparison.has_fewer_files() || self.written.iter().any(awaits_piece);
        has_less && quiet < pause.max(REST) || self.awaits_next_file(quiet)
    }

    /// Whether the last save went on with a file that this one has yet to overwrite. Files that lay further apart than
    /// the saves do are written in turn, and do not count.
    fn awaits_next_file(&self, quiet: Duration) -> bool {
        if self.has_saved_often() || !self.has_restart_file() {
            return false;
        }
        let begun_ns =
            self.written.iter().map(|written| written.file.stamp.modified_ns).min().unwrap_or_default();
        self.files_to_follow().into_iter().any(|(next, after_ns)| {
            let is_of_one_save = 2 * after_ns < begun_ns - next.stamp.modified_ns;
            // The user has declared that a save needs a match of each pattern.
            let is_declared = self.written.iter().all(|written| written.file.pattern != next.pattern);
            is_of_one_save && (is_declared || quiet < 2 * duration(after_ns) + SHORT_REST)
        })
    }

    /// Whether a stop signal could cut the save short.
    pub fn may_be_cut_by_stop(&self, now: Duration) -> bool {
        if self.is_being_written(now) {
            return true;
        }
        let is_known =
            self.rules.has_marker || self.rules.is_saved_by_exit || self.comparison.has_earlier_size();
        let is_recent = |written: &WrittenFile<'_>| {
            let is_log = !written.file.is_named && (written.history.is_appended() || written.history.is_open);
            !is_log
                && !written.history.is_held_open
                && matches!(written.history.changed_at, Some(at) if now < at + self.rest())
        };
        !is_known && !self.has_saved_often() && self.written.iter().any(is_recent)
    }

    /// The files that a restart must not find if the save stays unfinished.
    pub fn unfinished_files(&self) -> Vec<MatchedFile> {
        let new_files = self.comparison.new_files();
        let new_paths: BTreeSet<&str> = new_files.iter().map(|file| file.path.as_str()).collect();
        let is_partly_overwritten = self.is_partly_overwritten();
        let mut closed_forms = BTreeSet::new();
        for written in self.written.iter().filter(|written| !written.history.is_open) {
            closed_forms.insert(form(&written.file.path));
        }
        let mut files = Vec::new();
        for written in &self.written {
            // An open file may be a log, unless its name is like that of a closed one.
            let is_first_save = new_paths.is_empty()
                && self.last.is_none()
                && closed_forms.contains(&form(&written.file.path));
            let is_overwrite = written.history.replaced_ns.is_some() && is_partly_overwritten;
            if new_paths.contains(&*written.file.path)
                || is_first_save
                || written.is_emptied()
                || is_overwrite
                || self.is_open_for_save(written)
            {
                files.push(written.file.clone());
            }
        }
        files
    }
}

fn duration(ns: i128) -> Duration {
    Duration::from_nanos(u64::try_from(ns).unwrap_or(u64::MAX / 2))
}
