//! The watcher on the node of rank 0: it prepares the restart, lists the files while the program runs, and stores its
//! saves.

use super::WatcherSetup;
use super::attempt_link::{AttemptLink, LeaderMessage, RankEnd, StartKind, Vote};
use super::restart_test::RestartTest;
use super::restore::{PreparedRestart, prepare_first_start, prepare_restart};
use super::store::{GenerationStore, StoreOutcome};
use super::tmpdir_files::excluded_paths;
use crate::held_shells::{HeldShells, ProgramState};
use crate::helper_events::{StartPoint, TestOrder, WatcherEvent};
use crate::restart_files::files::aside::MovedFiles;
use crate::restart_files::files::file_starts::FileStarts;
use crate::restart_files::files::glob::FilePatterns;
use crate::restart_files::files::note::{NoteFile, RestartNote};
use crate::restart_files::files::opened::OpenedFiles;
use crate::restart_files::files::pattern_lock::PatternLock;
use crate::restart_files::files::stop_files::clear_stop_files;
use crate::restart_files::files::writers::WriterSearch;
use crate::restart_files::rules::claim::{FileClaim, SHARED_NOTICE};
use crate::restart_files::rules::evidence::FileVersion;
use crate::restart_files::rules::generations::{GenerationTracker, Verdict};
use crate::restart_files::rules::matched_file::FileStamp;
use crate::restart_files::rules::progress::ProgramExit;
use crate::restart_files::rules::removal::SaveRemoval;
use crate::restart_files::rules::requests::{asks_to_terminate, exit_time_after_save};
use crate::restart_files::rules::saves::{Generation, SaveRules, find_saves};
use dc_spool::checkpoint::StoredFiles;
use dc_sys::files::escaped;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The least and the most time between two listings. It grows while no file changes.
const LISTING_INTERVALS: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(1)];
/// The time between two listings while a save is being written. The last one before a failure tells what was open.
const INTERVAL_DURING_SAVE: Duration = Duration::from_millis(10);
/// Listings, and searches for writers, each take at most one part in so many of the time.
const COST_RATIO: u32 = 10;

/// Runs the leader to the attempt's end. Returns whether a restart would find restart files.
pub fn lead(setup: &WatcherSetup, link: &mut AttemptLink) -> bool {
    let options = &setup.options;
    let patterns = match FilePatterns::parse(&options.patterns, options.done_pattern.as_deref()) {
        Ok(patterns) => patterns,
        Err(error) => return refuse(setup, link, Err(error.to_string())),
    };
    let mut rules = SaveRules {
        is_per_rank: patterns.is_per_rank(),
        ranks: setup.ranks,
        names_checkpoint: options.names_checkpoint(),
        has_marker: options.done_pattern.is_some(),
        is_saved_by_exit: options.is_saved_by_exit,
        ..SaveRules::default()
    };
    let mut note = NoteFile::open(&setup.cwd, setup.job, setup.subtasks[0]);
    // The node of the last attempt may have been lost after a request.
    clear_stop_files(&setup.cwd, &note.content().stop_files).into_iter().for_each(|text| link.notify(text));
    let pattern_lock = PatternLock::acquire(
        &setup.cwd,
        setup.job,
        &setup.relative_patterns(),
        setup.is_script,
        rules.names_checkpoint,
    );
    let has_other_job = matches!(&pattern_lock, Some(lock) if lock.has_other_job(&patterns.list(&setup.cwd)));
    let mut restart = PreparedRestart::default();
    if setup.is_restart() {
        restart = match prepare_restart(setup, &patterns, &rules, &note, has_other_job) {
            Ok(restart) => restart,
            Err(error) => return refuse(setup, link, Err(error.to_string())),
        };
        restart.notices.drain(..).for_each(|text| link.notify(text));
        if restart.start == StartPoint::Refused {
            // A resume is the user's answer that the removed files are wanted. If this fails, it is refused again.
            let mut answered = note.content().clone();
            answered.has_removed_save = false;
            let _ = note.write(answered);
            return refuse(setup, link, Ok(StartPoint::Refused));
        }
    } else if has_other_job {
        link.notify(format!(
            "{SHARED_NOTICE}, so a restart cannot repair them; give each job a pattern of its own"
        ));
    } else {
        match prepare_first_start(setup, &patterns, &rules, &note) {
            Ok(first) => {
                first.notices.into_iter().for_each(|text| link.notify(text));
                if first.start == StartPoint::Refused {
                    return refuse(setup, link, Ok(StartPoint::Refused));
                }
            }
            Err(error) => return refuse(setup, link, Err(error.to_string())),
        }
    }
    rules.extra_files.extend(note.content().extra_files.iter().cloned());
    let start = restart.start.clone();
    let mut leader = Leader::new(setup, link, patterns, rules, note, restart);
    leader.pattern_lock = pattern_lock;
    leader.remove_request_file();
    if leader.start_ranks(start).is_some() {
        leader.watch();
    }
    leader.finish()
}

/// Lets no rank of any node run its program.
fn refuse(setup: &WatcherSetup, link: &mut AttemptLink, start: Result<StartPoint, String>) -> bool {
    if setup.is_restart() {
        link.announce(&LeaderMessage { start: StartKind::Refused, ..LeaderMessage::default() });
    }
    link.send(WatcherEvent::Ready(start));
    true
}

struct Leader<'a> {
    setup: &'a WatcherSetup,
    link: &'a mut AttemptLink,
    patterns: FilePatterns,
    tracker: GenerationTracker,
    removal: SaveRemoval,
    starts: FileStarts,
    writers: WriterSearch,
    /// The files whose writers the next search looks for.
    unsearched: BTreeSet<String>,
    next_search_at: Instant,
    /// How long the search in this round has taken.
    search_time: Duration,
    store: GenerationStore<'a>,
    note: NoteFile,
    claim: FileClaim,
    pattern_lock: Option<PatternLock>,
    /// The files of the newest whole save. The note has them, since the copy may fail, or be lost with this node.
    whole_files: Vec<FileVersion>,
    /// The name of the save that the attempt goes on from, until it has finished another.
    given_save: String,
    /// Those of the setup's stop files that are no restart files, and did not exist when the attempt began.
    stop_files: Vec<String>,
    has_stop_file: bool,
    test: RestartTest,
    fallback_moves: Option<MovedFiles>,
    /// The newest files from before a first attempt.
    inherited: Option<Generation>,
    /// Whether the attempt goes on from a save, or has stored one.
    has_save: bool,
    step: u64,
    started_at: Instant,
    changed_at: Instant,
    /// When a generation was last stored or asked for.
    saved_at: Instant,
    /// What the event loop and the other nodes were last told.
    is_saving: bool,
    has_reported_marker: bool,
}

impl<'a> Leader<'a> {
    fn new(
        setup: &'a WatcherSetup,
        link: &'a mut AttemptLink,
        patterns: FilePatterns,
        rules: SaveRules,
        note: NoteFile,
        restart: PreparedRestart,
    ) -> Self {
        let listing = patterns.list(&setup.cwd);
        let mut inherited = None;
        if !setup.is_restart()
            && let Some(newest) = find_saves(&listing, &rules).first()
        {
            inherited = Some(Generation::from_files(newest.all_files(), Vec::new()))
                .filter(|found| !found.files.is_empty());
        }
        let mut stop_files = setup.stop_files.clone();
        stop_files.retain(|name| {
            setup.cwd.join(name).symlink_metadata().is_err()
                && patterns.match_path(name, FileStamp::default()).is_none()
        });
        let now = Instant::now();
        let given_name = restart.generation.as_ref().and_then(|save| save.names.first());
        let given_files = restart.generation.iter().flat_map(|save| &save.files);
        Self {
            whole_files: given_files.map(FileVersion::from).collect(),
            claim: restart.claim,
            pattern_lock: None,
            given_save: given_name.cloned().unwrap_or_default(),
            test: RestartTest::new(setup, restart.generation.as_ref(), &rules),
            has_save: match restart.generation.as_ref() {
                Some(save) => !save.is_from_earlier_job() || !rules.names_checkpoint,
                None => false,
            },
            tracker: GenerationTracker::new(rules, listing, restart.generation.or_else(|| inherited.clone())),
            removal: SaveRemoval::new(setup.grace, note.content().has_removed_save),
            starts: FileStarts::default(),
            writers: WriterSearch::new(&setup.cwd),
            unsearched: BTreeSet::new(),
            next_search_at: now,
            search_time: Duration::ZERO,
            store: GenerationStore::new(setup),
            stop_files,
            has_stop_file: false,
            fallback_moves: restart.fallback_moves,
            step: setup.origin_step(),
            setup,
            link,
            patterns,
            note,
            inherited,
            started_at: now,
            changed_at: now,
            saved_at: now,
            is_saving: false,
            has_reported_marker: false,
        }
    }

    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn remove_request_file(&self) {
        if let Some(file) = &self.setup.options.request_file {
            let _ = std::fs::remove_file(self.setup.cwd.join(file)); // Usually there is none.
        }
    }

    /// The stop files that a request of this attempt may have created.
    fn asked_stop_files(&self) -> &[String] {
        if self.link.asked_at().is_some() { &self.stop_files } else { &[] }
    }

    fn report_stop_file(&mut self) {
        let exists = self.asked_stop_files().iter().any(|name| self.setup.cwd.join(name).is_file());
        if std::mem::replace(&mut self.has_stop_file, exists) != exists {
            self.link.send(WatcherEvent::StopFile(exists));
        }
    }

    /// Whether the program has ended by itself, without seeing the request to save.
    fn is_request_unread(&self) -> bool {
        match &self.setup.options.request_file {
            Some(file) => self.setup.options.removes_request_file && self.setup.cwd.join(file).exists(),
            None => false,
        }
    }

    /// Tells the other nodes what a restart goes on from. A first attempt stores the files that an earlier job has left as
    /// step 0, because this job may overwrite them.
    fn start_ranks(&mut self, start: StartPoint) -> Option<()> {
        self.write_note(&Verdict::default(), false);
        if self.setup.is_restart() {
            let message = match &start {
                StartPoint::Files(names) => {
                    LeaderMessage { start: StartKind::Files, names: names.clone(), ..Default::default() }
                }
                _ => LeaderMessage { start: StartKind::Beginning, ..Default::default() },
            };
            self.link.announce(&message)?;
        }
        if let Some(inherited) = self.inherited.take() {
            self.store_on_all_nodes(&inherited, LeaderMessage::default())?;
        }
        self.link.send(WatcherEvent::Ready(Ok(start)));
        Some(())
    }

    /// Watches the files until the attempt ends, or the other nodes no longer answer.
    fn watch(&mut self) -> Option<()> {
        let mut cost = Duration::ZERO;
        loop {
            let quiet = self.changed_at.max(self.link.asked_at().unwrap_or(self.changed_at)).elapsed();
            let least = if self.is_saving { INTERVAL_DURING_SAVE } else { LISTING_INTERVALS[0] };
            self.link.receive((quiet / 50).clamp(least, LISTING_INTERVALS[1]).max(cost * COST_RATIO));
            if self.link.end().is_some() {
                return Some(());
            }
            // The event loop then waits to hear that no save is being written.
            self.is_saving |= self.link.take_due_stop();
            let begun = Instant::now();
            let states: Vec<_> = self.link.held_shells().iter().map(HeldShells::program_state).collect();
            let is_running = self.look(states.contains(&ProgramState::Exited));
            self.release_shells(states);
            self.report_stop_file();
            let mut verdict = self.tracker.judge(self.now(), None);
            if is_running && self.step > 0 {
                self.removal.on_listing(self.now(), self.tracker.has_files());
            }
            cost = begun.elapsed().saturating_sub(std::mem::take(&mut self.search_time));
            if let Some(generation) = verdict.whole.take().filter(|_| is_running) {
                // The node may be lost during the copy. The note must then say that there is a whole save.
                self.write_note(&verdict, false);
                if self.store_generation(generation, false)? == StoreOutcome::Failed {
                    cost = begun.elapsed().max(LISTING_INTERVALS[0]);
                }
                verdict = self.tracker.judge(self.now(), None);
            }
            self.report_progress(&verdict)?;
            self.report_absent_marker();
            self.ask_if_due()?;
        }
    }

    /// Lists the files and searches for their writers. Returns whether that search has covered all changes, and all
    /// ranks of this node ran meanwhile.
    fn look(&mut self, has_program_exited: bool) -> bool {
        self.note_request();
        if self.setup.options.is_saved_by_exit && !has_program_exited {
            return true;
        }
        let may_be_open = self.list();
        self.unsearched.extend(may_be_open);
        if self.unsearched.is_empty() {
            return self.link.are_ranks_running();
        }
        // A search of all processes is slow on a busy node. Listings go on meanwhile, so that they miss no save.
        let begun = Instant::now();
        if begun < self.next_search_at {
            return false;
        }
        let mut searched = Vec::from_iter(std::mem::take(&mut self.unsearched));
        let writers = self.writers.find(&searched);
        self.search_time = begun.elapsed();
        self.next_search_at = begun + self.search_time * COST_RATIO;
        let is_running = self.link.are_ranks_running();
        // The kernel closes the files of a killed process too, so only a living program shows that a file is finished.
        searched.retain(|path| writers.open.contains(path) || is_running && !writers.ended.contains(path));
        searched.retain(|path| writers.open.contains(path) || self.is_as_listed(path));
        let is_sure = !self.setup.has_other_nodes && !self.setup.has_unseen_writers;
        self.tracker.on_searched(&searched, &writers.open, is_sure);
        is_running
    }

    /// A file that the program has finished and closed since the listing would otherwise seem closed in its middle.
    fn is_as_listed(&self, path: &str) -> bool {
        match self.setup.cwd.join(path).metadata() {
            Ok(metadata) if metadata.is_file() => self.tracker.has_listed(path, FileStamp::from(&metadata)),
            _ => true,
        }
    }

    fn note_request(&mut self) {
        if let Some(request) = self.link.take_new_request() {
            self.tracker.on_asked(request.at.saturating_duration_since(self.started_at), request.grace);
        }
    }

    /// Returns the files that may be open.
    fn list(&mut self) -> Vec<String> {
        let mut listing = self.patterns.list(&self.setup.cwd);
        // The test would take dc's own reads for the program's.
        if !self.test.watches_reads() {
            self.starts.find_new_starts(&self.setup.cwd, &mut listing);
        }
        let may_be_open = self.tracker.on_listing(self.now(), listing);
        if let Some(lock) = &mut self.pattern_lock
            && let Some(name) = self.tracker.newest_written_name()
        {
            lock.hold_name(name);
        }
        if let Some(changed_at) = self.tracker.changed_at() {
            self.changed_at = self.started_at + changed_at;
        }
        may_be_open
    }

    /// Ends the held shells whose program has exited on request, and lets those go on whose program does not.
    /// `states` are from before the last listing, so that it has the files of the programs that have exited.
    fn release_shells(&mut self, states: Vec<ProgramState>) {
        let Some(asked_at) = self.link.asked_at() else { return };
        let is_terminated = asks_to_terminate(&self.setup.options);
        let has_gone_on =
            self.saved_at > asked_at && self.saved_at.elapsed() > exit_time_after_save(self.setup.grace);
        let may_exit = is_terminated || !has_gone_on && asked_at.elapsed() < self.setup.grace;
        // Shells that came after the states were read are judged next time.
        let judged: Vec<_> = self.link.held_shells().drain(..states.len()).collect();
        for (held, state) in judged.into_iter().zip(states) {
            match state {
                ProgramState::Running if may_exit => self.link.held_shells().push(held),
                ProgramState::Exited if is_terminated || self.changed_at >= asked_at => {
                    self.link.send(WatcherEvent::ProgramExited(held));
                }
                _ => {}
            }
        }
    }

    /// Announces a generation, and stores it if no node has its files open.
    fn store_on_all_nodes(
        &mut self,
        generation: &Generation,
        mut message: LeaderMessage,
    ) -> Option<StoreOutcome> {
        let mut fixed = generation.files.clone();
        fixed.retain(|file| !self.tracker.logs().contains(&file.path));
        let opened = OpenedFiles::new(&self.setup.cwd, &fixed);
        message.paths = fixed.into_iter().map(|file| file.path).collect();
        message.names = generation.names.clone();
        message.is_saving = self.is_saving;
        if message.paths.is_empty() {
            return Some(StoreOutcome::Overwritten);
        }
        self.link.announce(&message)?;
        match self.link.vote(Vote::Closed)? {
            Vote::Closed => {}
            Vote::Open => {
                self.tracker.on_open_elsewhere(generation);
                return Some(StoreOutcome::Overwritten);
            }
            Vote::RankHasEnded => return Some(StoreOutcome::Overwritten),
        }
        if message.step > 0 {
            self.on_whole(generation);
        }
        // The other nodes have used the number, whatever happens here.
        let is_number_used = self.setup.has_other_nodes;
        let paths = generation.files.iter().map(|file| file.path.clone()).collect();
        let mut files = StoredFiles { paths, names: message.names, other_links: Vec::new() };
        let mut is_complete = true;
        if message.step > 0 {
            let excluded = || {
                let listing = self.patterns.list(&self.setup.cwd);
                let mut paths = excluded_paths(&generation.files, &listing, self.tracker.logs());
                paths.extend(self.stop_files.iter().chain(&self.setup.options.request_file).cloned());
                paths
            };
            is_complete = self.store.add_tmpdir_files(&mut files, &self.patterns, excluded, self.link);
        }
        let outcome = match is_complete {
            true => self.store.store(message.step, files, &opened, self.link),
            false => StoreOutcome::Failed,
        };
        if is_number_used || outcome == StoreOutcome::Stored {
            self.step = message.step;
        }
        Some(outcome)
    }

    fn on_whole(&mut self, generation: &Generation) {
        self.whole_files = generation.files.iter().map(FileVersion::from).collect();
    }

    fn store_generation(&mut self, generation: Generation, is_last: bool) -> Option<StoreOutcome> {
        let is_answer = self.tracker.is_answer(&generation);
        let test_result = self.test.on_next_save(&generation);
        if let Some(text) = test_result {
            self.link.notify(text);
            self.link.send(WatcherEvent::Test(TestOrder::Done));
        }
        let message = LeaderMessage { is_last, step: self.step + 1, is_answer, ..LeaderMessage::default() };
        let outcome = self.store_on_all_nodes(&generation, message)?;
        if is_answer && outcome != StoreOutcome::Overwritten {
            self.link.send(WatcherEvent::Answered);
        }
        if outcome != StoreOutcome::Stored {
            return Some(outcome);
        }
        self.saved_at = Instant::now();
        self.has_save = true;
        self.fallback_moves = None;
        self.given_save.clear();
        self.look_for_rivals();
        self.removal.on_stored();
        self.tracker.on_stored(generation);
        if self.test.on_stored() && !is_last {
            for order in [TestOrder::Prepare, TestOrder::Kill] {
                self.link.announce(&LeaderMessage { test: order, ..LeaderMessage::default() })?;
                self.link.send(WatcherEvent::Test(order));
            }
        }
        Some(outcome)
    }

    /// Whether the program has ended by an error of its own.
    fn has_failed(&self) -> bool {
        matches!(self.link.end(), Some(RankEnd::Failed | RankEnd::Exited(ProgramExit::WithError)))
    }

    /// Finds out whether another job writes files of these patterns, and says so once.
    fn look_for_rivals(&mut self) {
        let was_shared = self.claim.is_shared();
        self.claim = self.note.contested_claim();
        if self.claim.since_ns > 0
            && let Some(lock) = &self.pattern_lock
            && lock.has_other_job(self.tracker.listing())
        {
            self.claim.on_other_job(self.tracker.last_save());
        }
        if self.claim.is_shared() && !was_shared {
            self.link.notify(format!(
                "{SHARED_NOTICE}, so a restart cannot use them; give each job a pattern of its own"
            ));
        }
    }

    /// Writes what a restart has to know. With `is_final` the attempt has ended.
    fn write_note(&mut self, verdict: &Verdict, is_final: bool) {
        let mut note = RestartNote::default();
        note.evidence = verdict.evidence.clone();
        note.evidence.closed.extend(self.whole_files.iter().cloned());
        let are_files_final = is_final && self.setup.ranks == 1 && !self.setup.has_unseen_writers;
        let mut unfinished = verdict.unfinished.clone();
        // A new job has no stored save, and learns only from this list what it must not start on.
        if are_files_final && !self.setup.options.is_saved_by_exit {
            unfinished.extend(self.tracker.doubtful_files(&note.evidence));
        }
        note.set_unfinished(&unfinished, are_files_final);
        note.has_overwritten_save = verdict.has_overwritten_save;
        note.stop_files = self.asked_stop_files().to_vec();
        note.extra_files.extend(self.tracker.extra_files().iter().cloned());
        note.is_watched_to_end =
            is_final && self.setup.ranks > 1 && self.setup.is_restart() && self.link.end().is_some();
        note.has_removed_save = self.removal.is_removed();
        note.has_saved = is_final && verdict.has_finished_save;
        if is_final && !note.has_saved && self.has_failed() {
            note.rejected_save.clone_from(&self.given_save);
        }
        if self.setup.options.names_checkpoint()
            && self.claim.since_ns == 0
            && let Some(first_save_ns) = verdict.first_save_ns
        {
            self.claim = FileClaim {
                patterns: self.setup.relative_patterns(),
                is_of_script: self.setup.is_script,
                since_ns: u64::try_from(first_save_ns).unwrap_or(0),
                ..FileClaim::default()
            };
        }
        if verdict.first_save_ns.is_some() {
            self.claim.until_ns = 0;
        }
        if is_final {
            self.claim.on_attempt_ended(self.tracker.listing());
        }
        note.claim = self.claim.clone();
        // Without the note a restart tries the program's own files first.
        let _ = self.note.write(note);
    }

    /// The event loop hears first whether a save is being written, because writing the note waits for the disk, and a
    /// stop signal may come meanwhile.
    fn report_progress(&mut self, verdict: &Verdict) -> Option<()> {
        let is_saving = verdict.is_saving;
        let has_changed = std::mem::replace(&mut self.is_saving, is_saving) != is_saving;
        if has_changed {
            self.link.send(WatcherEvent::Saving(is_saving));
        }
        self.write_note(verdict, false);
        if has_changed {
            self.link.announce(&LeaderMessage { is_saving, ..LeaderMessage::default() })?;
        }
        Some(())
    }

    fn report_absent_marker(&mut self) {
        if let Some(marker) = &self.setup.options.done_pattern
            && self.tracker.lacks_marker()
            && !std::mem::replace(&mut self.has_reported_marker, true)
        {
            let marker = escaped(marker);
            self.link.notify(format!(
                "the program has saved several times without writing {marker}; check --checkpoint-done"
            ));
        }
    }

    fn ask_if_due(&mut self) -> Option<()> {
        let Some(interval) = self.test.save_interval(self.setup) else { return Some(()) };
        // A second request would hide that the program is exiting because of the first.
        let is_first_answer = self.link.asked_at().is_some() && self.step == self.setup.origin_step() + 1;
        let pause = if is_first_answer { exit_time_after_save(self.setup.grace) } else { Duration::ZERO };
        if self.saved_at.elapsed() > interval.max(pause) && !self.is_saving {
            self.saved_at = Instant::now();
            self.link.announce(&LeaderMessage { asks_to_save: true, ..LeaderMessage::default() })?;
            self.link.send(WatcherEvent::SaveIsDue);
        }
        Some(())
    }

    /// Tells the other nodes that the attempt is over. A step in its TMPDIR stores its last save again, because a program
    /// flushes its other files only when it exits.
    fn end_without_new_save(&mut self) -> Option<()> {
        let message = LeaderMessage { is_last: true, ..LeaderMessage::default() };
        let is_stopped_in_tmpdir = self.link.is_stopped() && self.store.keeps_tmpdir_files();
        match self.tracker.last_save().cloned() {
            Some(save) if is_stopped_in_tmpdir => {
                self.store_on_all_nodes(&save, LeaderMessage { step: self.step + 1, ..message }).map(drop)
            }
            _ => self.link.announce(&message),
        }
    }

    /// Handles the attempt's end. Returns whether a restart would find restart files.
    fn finish(mut self) -> bool {
        let end = self.link.end().unwrap_or(RankEnd::Killed);
        let mut verdict = Verdict::default();
        if end != RankEnd::Finished && !self.is_request_unread() {
            self.note_request();
            self.list();
            if self.link.has_inner_failure() {
                self.tracker.on_inner_failure(self.now());
            }
            let exit = match end {
                RankEnd::Exited(exit) => Some(exit),
                _ => None,
            };
            verdict = self.tracker.judge(self.now(), exit);
        }
        let has_restart_files = self.has_save || verdict.first_save_ns.is_some();
        if let RankEnd::Exited(_) = end {
            let generation = verdict.whole.take();
            if let Some(generation) = generation.as_ref().filter(|_| !self.setup.has_other_nodes) {
                self.on_whole(generation);
            }
            // A note that the save is being written must not outlive it, also if the copy is cut short.
            self.write_note(&verdict, true);
            if verdict.has_answered {
                self.link.send(WatcherEvent::Answered);
            }
            if self.store.keeps_tmpdir_files() {
                self.link.wait_for_last_output();
            }
            match generation {
                Some(generation) => {
                    if self.store_generation(generation, true) == Some(StoreOutcome::Stored) {
                        verdict = self.tracker.judge(self.now(), None);
                    }
                }
                None => _ = self.end_without_new_save(),
            }
        }
        let has_failed = self.has_failed();
        if let Some(moves) =
            self.fallback_moves.take().filter(|_| has_failed && verdict.first_save_ns.is_none())
        {
            moves.move_back().into_iter().for_each(|text| self.link.notify(text));
        }
        if let Some(text) = clear_stop_files(&self.setup.cwd, self.asked_stop_files()) {
            self.link.notify(text);
        }
        self.stop_files.clear();
        // An orderly end, which may count as a success, leaves no note for a save that is stored.
        let is_all_stored = self.given_save.is_empty() && verdict.first_save_ns.is_none();
        if end == RankEnd::Exited(ProgramExit::Clean) && is_all_stored {
            self.whole_files.clear();
            verdict
                .evidence
                .logs
                .retain(|log| self.tracker.last_save().is_some_and(|save| save.has_file(log)));
        }
        match end {
            RankEnd::Finished => drop(self.note.write(RestartNote::default())),
            _ => self.write_note(&verdict, true),
        }
        self.remove_request_file();
        has_restart_files
    }
}
