//! The thread that restores and stores the restart files of one attempt, or of a gang's ranks on this node. The node of
//! rank 0 *leads*: it lists and copies the files. The others confirm that their ranks have closed them, and store only
//! their names, so that the checkpoint set is complete.

use super::generations::{Generation, GenerationTracker};
use super::glob::{FileGlob, MatchedFile};
use super::grouping::GenerationRules;
use super::held_shells::{HeldShells, ProgramState};
use super::opened::OpenedFiles;
use super::watches::{asks_to_terminate, exit_time_after_save};
use super::{restore, writers};
use crate::attempt::table::AttemptKey;
use crate::checkpoint::lookups::{HelperEvent, HelperMailbox};
use dc_model::codec::{ByteFormat, ByteLayout, ByteReader, ByteWriter};
use dc_model::job::RestartFileOptions;
use dc_model::{Attempt, JobUuid, Restart, SubtaskId};
use dc_spool::checkpoint::{CheckpointReader, CheckpointStore, StoredFiles};
use dc_sys::files::{OpenDir, escaped};
use nix::unistd::Pid;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

/// The least and the most time between two listings. It grows while no file changes.
const LISTING_INTERVALS: [Duration; 2] = [Duration::from_millis(50), Duration::from_secs(2)];
/// Listings and searches for writers take at most one part in so many of the time.
const COST_RATIO: u32 = 10;
/// How long files must rest after their writer has ended. If it was killed, the script around it fails meanwhile.
const ENDED_WRITER_REST: Duration = Duration::from_millis(500);
/// How long files must rest if processes on other nodes may have them open unseen.
const UNSEEN_WRITER_REST: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub enum ToWatcher {
    Started(Pid),
    /// A rank has ended. It is `orderly` if the program was asked to save, and was not killed.
    Ended {
        is_orderly: bool,
    },
    Asked(Vec<HeldShells>),
    /// The contributions of all nodes to the last exchange.
    Exchanged(Vec<u8>),
}

#[derive(Debug)]
pub enum WatcherEvent {
    /// The ranks may start: with these values of `{checkpoint}`, or from the beginning if there are none. The leader
    /// adds its listing.
    Ready(Result<Vec<String>, String>, Vec<MatchedFile>),
    Exchange(Vec<u8>),
    SaveIsDue,
    /// The program inside these shells has exited on request.
    ProgramExited(HeldShells),
    /// A checkpoint was stored. It `is_answer` if its files were written after the last request to save.
    Stored {
        step: u64,
        is_answer: bool,
    },
    Finished,
}

/// The leader's message to the other nodes of a gang.
#[derive(Default, Debug)]
struct LeaderMessage {
    asks_to_save: bool,
    is_last: bool,
    /// The files of a generation, or none.
    paths: Vec<String>,
    names: Vec<String>,
    step: u64,
    is_answer: bool,
}

struct LeaderFormat;
impl ByteFormat for LeaderFormat {}

dc_model::layouts! { LeaderFormat;
    struct LeaderMessage { asks_to_save, is_last, paths, names, step, is_answer }
}

/// What a watcher knows when it starts.
#[derive(Debug)]
pub struct WatcherSetup {
    pub key: AttemptKey,
    pub options: RestartFileOptions,
    /// The patterns, with their placeholders expanded; empty on a node that does not lead.
    pub patterns: Vec<String>,
    pub cwd: PathBuf,
    pub spool: PathBuf,
    pub job: JobUuid,
    pub attempt: Attempt,
    /// The subtasks on this node. On the leader the first has the files.
    pub subtasks: Vec<SubtaskId>,
    pub ranks: u32,
    pub has_other_nodes: bool,
    pub has_unseen_writers: bool,
    /// The checkpoint of the first subtask to restart from.
    pub origin: Option<(Restart, PathBuf)>,
    /// The files from before the first attempt, if this is a later one.
    pub first_listing: Option<Vec<MatchedFile>>,
    pub save_interval: Option<Duration>,
    pub grace: Duration,
}

#[derive(Debug)]
pub struct RestartFileWatcher {
    setup: WatcherSetup,
    inbox: Receiver<ToWatcher>,
    events: HelperMailbox,
    globs: Vec<FileGlob>,
    started_at: Instant,
    step: u64,
    rank_pids: Vec<Pid>,
    orderly_ends: usize,
    /// When the last rank has ended in order.
    ended_at: Option<Instant>,
    /// Whether a rank has ended otherwise, so that its files may be cut short.
    is_abandoned: bool,
    asked_at: Option<Instant>,
    held_shells: Vec<HeldShells>,
    exchanged: Option<Vec<u8>>,
    /// The last process that was seen writing, and when.
    writer: Option<(Pid, Instant)>,
    has_looked_for_open_file: bool,
    has_reported_error: bool,
}

impl RestartFileWatcher {
    pub fn run(setup: WatcherSetup, inbox: Receiver<ToWatcher>, events: HelperMailbox) {
        let mut watcher = Self {
            step: setup.origin.as_ref().map_or(0, |(from, _)| from.step),
            setup,
            inbox,
            events,
            globs: Vec::new(),
            started_at: Instant::now(),
            rank_pids: Vec::new(),
            orderly_ends: 0,
            ended_at: None,
            is_abandoned: false,
            asked_at: None,
            held_shells: Vec::new(),
            exchanged: None,
            writer: None,
            has_looked_for_open_file: false,
            has_reported_error: false,
        };
        let names = watcher.restore();
        let listing = watcher.list();
        watcher.remove_request_file();
        // No rank starts before the leader has restored the files.
        if names.is_ok() && watcher.setup.origin.is_none() || watcher.exchange(Vec::new()).is_some() {
            let tracker = GenerationTracker::new(watcher.rules(), listing.clone());
            watcher.store_inherited_files(&tracker);
            watcher.send(WatcherEvent::Ready(names, listing));
            let _ = if watcher.globs.is_empty() { watcher.follow() } else { watcher.lead(tracker) };
            watcher.remove_request_file();
        }
        watcher.send(WatcherEvent::Finished);
    }

    fn send(&self, event: WatcherEvent) {
        self.events.push(HelperEvent::RestartFiles(self.setup.key, event));
    }

    fn notify(&self, text: &str) {
        let subject = if self.setup.ranks > 1 {
            String::new()
        } else {
            format!("subtask {}: ", self.setup.subtasks[0])
        };
        self.events.push(HelperEvent::Notice(subject + text));
    }

    fn remove_request_file(&self) {
        if let Some(file) = self.setup.options.request_file.as_ref().filter(|_| !self.globs.is_empty()) {
            let _ = std::fs::remove_file(self.setup.cwd.join(file)); // Usually there is none.
        }
    }

    /// Whether the program has ended by itself, without seeing the request to save.
    fn is_request_unread(&self, has_ended: bool) -> bool {
        let WatcherSetup { options, cwd, .. } = &self.setup;
        let file = options.request_file.as_ref().filter(|_| has_ended && options.removes_request_file);
        file.is_some_and(|file| cwd.join(file).exists())
    }

    fn list(&self) -> Vec<MatchedFile> {
        let mut found = Vec::new();
        self.globs.iter().enumerate().for_each(|(at, glob)| glob.find(&self.setup.cwd, at, &mut found));
        found
    }

    /// Puts the files of the checkpoint back, and returns its names.
    fn restore(&mut self) -> Result<Vec<String>, String> {
        self.globs = self.setup.patterns.iter().map(|it| FileGlob::parse(it)).collect::<Result<_, _>>()?;
        let WatcherSetup { cwd, job, subtasks, origin, first_listing, options, .. } = &self.setup;
        let Some((from, path)) = origin else {
            if let Some(first) = first_listing {
                restore::move_unfinished_aside(cwd, &self.list(), |it| {
                    !first.iter().any(|old| it.has_content_of(old))
                })?
                .iter()
                .for_each(|it| self.notify(it));
            }
            return Ok(Vec::new());
        };
        let reader = CheckpointReader::open_path(path, *job, subtasks[0]).map_err(|why| why.to_string())?;
        let stored = reader.restore_files(cwd).map_err(|why| why.to_string())?;
        let (listing, paths) = (self.list(), stored.paths.iter().collect::<BTreeSet<_>>());
        let restored = || listing.iter().filter(|it| paths.contains(&it.path));
        let newest = restored().map(|it| it.stamp.modified_ns).max();
        let is_unfinished = |file: &MatchedFile| {
            let is_read = || !options.names_checkpoint() || restored().any(|it| it.matched == file.matched);
            Some(file.stamp.modified_ns) > newest && is_read()
        };
        restore::move_unfinished_aside(cwd, &listing, is_unfinished)?.iter().for_each(|it| self.notify(it));
        if let Some(name) = stored.names.first().filter(|_| !self.globs.is_empty()) {
            self.notify(&format!(
                "goes on from {}, generation {} of its restart files",
                escaped(name),
                from.step
            ));
        }
        if stored.names.is_empty() && !self.globs.is_empty() {
            self.notify("starts again with the restart files that it found at its first start");
        }
        Ok(stored.names)
    }

    /// Handles the messages that come until the first one or the timeout.
    fn receive(&mut self, mut timeout: Duration) {
        loop {
            match self.inbox.recv_timeout(std::mem::take(&mut timeout)) {
                Ok(ToWatcher::Started(pid)) => self.rank_pids.push(pid),
                Ok(ToWatcher::Ended { is_orderly: true }) => {
                    self.orderly_ends += 1;
                    self.ended_at = (self.orderly_ends >= self.rank_pids.len()).then(Instant::now);
                }
                Ok(ToWatcher::Ended { is_orderly: false }) => self.is_abandoned = true,
                Ok(ToWatcher::Asked(shells)) => {
                    self.asked_at = Some(Instant::now());
                    self.held_shells.extend(shells);
                }
                Ok(ToWatcher::Exchanged(bytes)) => self.exchanged = Some(bytes),
                Err(RecvTimeoutError::Timeout) => return,
                Err(RecvTimeoutError::Disconnected) => return self.is_abandoned = true,
            }
        }
    }

    /// Waits for a condition; `None` if the attempt is abandoned, or its ranks here have ended a grace period ago.
    fn wait_until<T>(&mut self, mut ready: impl FnMut(&mut Self) -> Option<T>) -> Option<T> {
        loop {
            if let Some(found) = ready(self) {
                return Some(found);
            }
            if self.is_abandoned || self.ended_at.is_some_and(|at| at.elapsed() > self.setup.grace) {
                return None;
            }
            self.receive(LISTING_INTERVALS[1]);
        }
    }

    /// An all-gather between the gang's nodes.
    fn exchange(&mut self, bytes: Vec<u8>) -> Option<Vec<u8>> {
        if !self.setup.has_other_nodes {
            return Some(bytes);
        }
        self.send(WatcherEvent::Exchange(bytes));
        self.wait_until(|it| it.exchanged.take())
    }

    fn announce(&mut self, message: &LeaderMessage) -> Option<()> {
        let mut w = ByteWriter::new();
        LeaderFormat::put(message, &mut w);
        self.exchange(w.bytes).map(drop)
    }

    /// Tells the user of a file, such as a log, that stays open while the others are rewritten.
    fn report_open_file(&mut self, paths: &[String]) {
        if paths.is_empty() || std::mem::replace(&mut self.has_looked_for_open_file, true) {
            return;
        }
        if let Some((_, file)) = writers::find_writer(&self.setup.cwd, paths) {
            let file = escaped(file.strip_prefix(&self.setup.cwd).unwrap_or(&file)).to_string();
            self.notify(&format!(
                "no restart files are stored while the program keeps {file} open; leave it out of --checkpoint-files"
            ));
        }
    }

    /// Whether these files were closed by living processes of this node, or by an orderly end.
    fn are_closed(&mut self, paths: &[String]) -> bool {
        if let Some((pid, _)) = writers::find_writer(&self.setup.cwd, paths) {
            self.writer = Some((pid, Instant::now()));
            return false;
        }
        self.receive(Duration::ZERO);
        let may_be_killed =
            self.writer.is_some_and(|(pid, at)| at.elapsed() < ENDED_WRITER_REST && writers::is_exiting(pid));
        let is_running = !may_be_killed && !self.rank_pids.iter().any(|pid| writers::is_exiting(*pid));
        !self.is_abandoned && (is_running || self.ended_at.is_some())
    }

    /// Whether all nodes find the files of the announced generation closed.
    fn vote(&mut self, is_closed: bool) -> Option<bool> {
        Some(self.exchange(vec![u8::from(is_closed)])?.iter().all(|vote| *vote == 1))
    }

    fn follow(&mut self) -> Option<()> {
        loop {
            let bytes = self.exchange(Vec::new())?;
            let message: LeaderMessage = LeaderFormat::get(&mut ByteReader::new(&bytes)).ok()?;
            if message.asks_to_save {
                self.send(WatcherEvent::SaveIsDue);
            }
            if !message.paths.is_empty() {
                if message.is_last {
                    self.wait_until(|it| it.ended_at)?;
                }
                let is_closed = self.are_closed(&message.paths);
                if self.vote(is_closed)? {
                    self.store(
                        &LeaderMessage { paths: Vec::new(), ..message },
                        &OpenedFiles::new(&self.setup.cwd, &[]),
                    );
                }
            }
            if message.is_last {
                return Some(());
            }
        }
    }

    fn rules(&self) -> GenerationRules {
        GenerationRules {
            is_per_rank: self.globs.iter().map(|it| it.is_per_rank).collect(),
            ranks: self.setup.ranks,
            names_checkpoint: self.setup.options.names_checkpoint(),
        }
    }

    /// Stores the files that an earlier job has left as step 0: this job may go on from them, and overwrite them.
    fn store_inherited_files(&mut self, tracker: &GenerationTracker) -> Option<()> {
        let WatcherSetup { origin, attempt, options, .. } = &self.setup;
        let paths = tracker.newest_paths(options.is_saved_by_exit);
        if origin.is_none() && attempt.0 == 1 && !paths.is_empty() {
            let message = LeaderMessage { paths, ..LeaderMessage::default() };
            self.announce(&message)?;
            if self.vote(true)? {
                self.store(&message, &OpenedFiles::new(&self.setup.cwd, &[]));
            }
        }
        Some(())
    }

    /// Ends the held shells whose program has exited on request, and lets those go on whose program does not.
    /// `states` are from before the last listing, so that it has the files of the programs that have exited.
    fn release_shells(&mut self, states: Vec<ProgramState>, changed_at: Instant, saved_at: Instant) {
        let Some(asked_at) = self.asked_at else { return };
        let is_terminated = asks_to_terminate(&self.setup.options);
        let goes_on = !is_terminated
            && saved_at > asked_at
            && saved_at.elapsed() > exit_time_after_save(self.setup.grace);
        for (held, state) in std::mem::take(&mut self.held_shells).into_iter().zip(states) {
            match state {
                ProgramState::Running
                    if !goes_on && (is_terminated || asked_at.elapsed() < self.setup.grace) =>
                {
                    self.held_shells.push(held);
                }
                ProgramState::Exited if is_terminated || changed_at >= asked_at => {
                    self.send(WatcherEvent::ProgramExited(held));
                }
                _ => {}
            }
        }
    }

    fn lead(&mut self, mut tracker: GenerationTracker) -> Option<()> {
        let (mut changed_at, mut saved_at, mut cost) = (Instant::now(), Instant::now(), Duration::ZERO);
        let first_step = self.step;
        loop {
            let quiet = changed_at.max(self.asked_at.unwrap_or(changed_at)).elapsed();
            self.receive(
                (quiet / 50).clamp(LISTING_INTERVALS[0], LISTING_INTERVALS[1]).max(cost * COST_RATIO),
            );
            if self.is_abandoned {
                return None;
            }
            self.asked_at.iter().for_each(|_| tracker.on_asked(self.setup.grace));
            let (begun, is_last) = (Instant::now(), self.ended_at.is_some());
            let states: Vec<_> = self.held_shells.iter().map(HeldShells::program_state).collect();
            let has_exited = is_last || states.contains(&ProgramState::Exited);
            if (has_exited || !self.setup.options.is_saved_by_exit)
                && !self.is_request_unread(is_last)
                && tracker.on_listing(self.started_at.elapsed(), self.list())
            {
                changed_at = begun;
            }
            self.release_shells(states, changed_at, saved_at);
            let has_rested = !self.setup.has_unseen_writers || changed_at.elapsed() > UNSEEN_WRITER_REST;
            let complete = match self.setup.options.is_saved_by_exit {
                true => tracker.all_files().filter(|_| is_last).into_iter().collect(),
                false if tracker.has_fresh_files() && (has_rested || is_last) => {
                    tracker.complete_generations(self.started_at.elapsed(), is_last)
                }
                false => Vec::new(),
            };
            let paths = |generation: &Generation| {
                generation.files.iter().map(|it| it.path.clone()).collect::<Vec<_>>()
            };
            // Only the newest can be in the writing, unless the program writes ahead.
            let closed = complete.into_iter().take(2).find_map(|generation| {
                let opened = OpenedFiles::new(&self.setup.cwd, &generation.files);
                self.are_closed(&paths(&generation)).then_some((generation, opened))
            });
            cost = begun.elapsed();
            self.report_open_file(&tracker.files_left_behind());
            if let Some((generation, opened)) = closed {
                let is_answer = self.asked_at.is_some_and(|at| at <= changed_at);
                let (paths, names, step) = (paths(&generation), generation.names.clone(), self.step + 1);
                let message = LeaderMessage { asks_to_save: false, is_last, paths, names, step, is_answer };
                self.announce(&message)?;
                if self.vote(true)? {
                    if self.store(&message, &opened) {
                        saved_at = Instant::now();
                        tracker.on_stored(self.started_at.elapsed(), generation);
                    } else {
                        cost = if self.has_reported_error {
                            begun.elapsed().max(LISTING_INTERVALS[0])
                        } else {
                            cost
                        };
                        tracker.on_missed();
                    }
                }
            } else if is_last {
                self.announce(&LeaderMessage { is_last, ..LeaderMessage::default() })?;
            }
            if is_last {
                return Some(());
            }
            // A second request would hide that the program is exiting because of the first.
            let is_first_answer = self.asked_at.is_some() && self.step == first_step + 1;
            let pause = if is_first_answer { exit_time_after_save(self.setup.grace) } else { Duration::ZERO };
            if self.setup.save_interval.is_some_and(|interval| saved_at.elapsed() > interval.max(pause)) {
                saved_at = Instant::now();
                self.announce(&LeaderMessage { asks_to_save: true, ..LeaderMessage::default() })?;
                self.send(WatcherEvent::SaveIsDue);
            }
        }
    }

    /// Stores a checkpoint for each subtask, the first with the message's files. Returns whether all are stored.
    fn store(&mut self, message: &LeaderMessage, opened: &OpenedFiles) -> bool {
        let WatcherSetup { cwd, spool, job, attempt, subtasks, .. } = &self.setup;
        let at = Restart { attempt: *attempt, step: message.step };
        let mut files = StoredFiles { paths: message.paths.clone(), names: message.names.clone() };
        self.step = message.step;
        let stored = OpenDir::open(spool)
            .and_then(|dir| CheckpointStore::open(&dir, *job))
            .map_err(Into::into)
            .and_then(|store| {
                subtasks.iter().try_fold(true, |is_stored, subtask| {
                    let is_stored = is_stored
                        && store.write_files(
                            *subtask,
                            at,
                            cwd,
                            &files,
                            &|path| opened.open(path),
                            &|| files.paths.is_empty() || opened.are_unchanged(),
                        )?;
                    files.paths.clear();
                    Ok::<_, dc_spool::checkpoint::CheckpointError>(is_stored)
                })
            });
        match &stored {
            // Inherited files are no progress.
            Ok(true) if message.step == 0 => {}
            Ok(true) => self.send(WatcherEvent::Stored { step: message.step, is_answer: message.is_answer }),
            Err(error)
                if opened.are_unchanged() && !std::mem::replace(&mut self.has_reported_error, true) =>
            {
                self.notify(&format!(
                    "restart files cannot be stored, so a restart would lose their work: {error}"
                ));
            }
            _ => {}
        }
        stored == Ok(true)
    }
}
