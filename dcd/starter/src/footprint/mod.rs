//! Finds out whether the attempts of a job that protects its files have written any (docs/design/starter-states.md). While
//! they run nothing is done. After a failure the system's count of their writes is read, and then `search` looks for
//! what that count misses.

mod launchers;
mod mounts;
mod search;

pub use launchers::LauncherWatch;

use super::Starter;
use super::attempt::State;
use super::lookups::Answer;
use super::table::{AttemptKey, Entry};
use super::timers::Timer;
use dc_model::wire::FileFootprint;
use nix::sys::resource::{UsageWho, getrusage};
use search::FileSearch;
use std::time::{Duration, Instant};

/// Interval at which killed processes are checked, until all are reaped.
const PERIOD: Duration = Duration::from_millis(2);
/// Timeout for deciding whether files were written: a process or a file system may hang.
const PATIENCE: Duration = Duration::from_secs(8);
const BLOCK_BYTES: u64 = 512;

/// Tracks the writes of all attempts since this node was last idle.
#[derive(Debug)]
pub struct WriteWatch {
    bytes_before: u64,
    search: FileSearch,
    has_failure: bool,
    /// The attempts whose reports wait for the search.
    waiting: Vec<AttemptKey>,
    deadline: Option<Instant>,
    is_searching: bool,
}

/// The bytes that all reaped descendants have written to files on disks.
fn written_bytes() -> Option<u64> {
    let blocks = getrusage(UsageWho::RUSAGE_CHILDREN).ok()?.block_writes();
    Some(u64::try_from(blocks).ok()? * BLOCK_BYTES)
}

impl Starter {
    pub(super) fn protects_files(&self) -> bool {
        self.hello.as_ref().is_some_and(|hello| hello.options.protects_files)
    }

    /// Starts watching an attempt's writes, after its streams are opened and before its process is created.
    pub(super) fn watch_writes(&mut self, key: AttemptKey) {
        let (true, Some(job), Some(entry)) = (self.protects_files(), &self.job, self.table.get(key)) else {
            return;
        };
        let watch = self.writes.get_or_insert_with(|| WriteWatch {
            bytes_before: written_bytes().unwrap_or(0),
            search: FileSearch::from_now(job.cwd.as_deref(), &job.spool),
            has_failure: false,
            waiting: Vec::new(),
            deadline: None,
            is_searching: false,
        });
        for argument in
            job.argv.iter().map(|it| it.to_bytes()).chain(entry.launch.args.iter().map(Vec::as_slice))
        {
            watch.search.add_argument(argument);
        }
        for (path, is_direct) in job.files.outputs_of(&entry.launch) {
            watch.search.exempt_stream(path, is_direct);
        }
    }

    /// Determines an ended attempt's footprint. Returns whether its report must wait for a search, after which this is
    /// called again.
    pub(super) fn awaits_footprint(&mut self, key: AttemptKey) -> bool {
        let (Some(entry), Some(job)) = (self.table.get(key), &self.job) else { return false };
        let (Some(report), Some(watch), None) = (entry.report, &mut self.writes, entry.footprint) else {
            return false;
        };
        watch.has_failure |= report.stopped || !report.outcome.success() || entry.verdict.is_some();
        let has_begun = |entry: &Entry| entry.process.is_some() || entry.state == State::Running;
        let others_run = self.table.values().any(|entry| entry.state.holds_cores() && has_begun(entry));
        let footprint = if job.slots.as_ref().is_some_and(|slots| slots.read(entry.launch.rank).is_some()) {
            FileFootprint::UsesDc
        } else if others_run && !job.gang.is_empty() {
            // The last rank of this node answers for all.
            FileFootprint::NoFiles
        } else if others_run || !watch.has_failure || watch.has_written() {
            FileFootprint::MayHaveWritten
        } else {
            watch.waiting.push(key);
            let now = Instant::now();
            watch.deadline.get_or_insert(now + PATIENCE);
            self.timers.set(now, Timer::Footprint);
            return true;
        };
        self.writes.take_if(|watch| !others_run && watch.waiting.is_empty());
        self.table.get_mut(key).into_iter().for_each(|entry| entry.footprint = Some(footprint));
        false
    }

    /// Starts the search once all processes are reaped: only then are their writes counted.
    pub(super) fn on_look_for_footprint(&mut self, now: Instant) {
        let is_all_reaped = self.gang.is_none() && self.orphans.is_empty();
        let Some(watch) = &mut self.writes else { return };
        let Some(deadline) = watch.deadline else { return };
        if now >= deadline || !watch.is_searching && watch.has_written() {
            return self.on_footprint(FileFootprint::MayHaveWritten);
        }
        if is_all_reaped && !std::mem::replace(&mut watch.is_searching, true) {
            let (search, answers) = (watch.search.clone(), self.lookups.way_back());
            let counted_bytes = watch.counted_bytes();
            let run =
                move || answers.send(Answer::Searched { deadline, is_found: search.finds(counted_bytes) });
            if std::thread::Builder::new().name("footprint".to_owned()).spawn(run).is_err() {
                return self.on_footprint(FileFootprint::MayHaveWritten);
            }
        }
        self.timers.set(if watch.is_searching { deadline } else { now + PERIOD }, Timer::Footprint);
    }

    /// Handles the end of the search with this deadline. It may be that of an earlier attempt, which did not wait for
    /// it.
    pub(super) fn on_searched(&mut self, deadline: Instant, is_found: bool) {
        if self.writes.as_ref().is_some_and(|watch| watch.deadline == Some(deadline)) {
            self.on_footprint(if is_found { FileFootprint::MayHaveWritten } else { FileFootprint::NoFiles });
        }
    }

    fn on_footprint(&mut self, footprint: FileFootprint) {
        for key in self.writes.take().map(|watch| watch.waiting).unwrap_or_default() {
            self.table.get_mut(key).into_iter().for_each(|entry| entry.footprint = Some(footprint));
            if let Some(event) = self.look_up(key) {
                self.on_event(key, event);
            }
        }
    }
}

impl WriteWatch {
    fn counted_bytes(&self) -> u64 {
        written_bytes().map_or(u64::MAX, |bytes| bytes.saturating_sub(self.bytes_before))
    }

    /// Whether the count alone shows a write. If ranks write their streams to files, the search has to subtract those.
    fn has_written(&self) -> bool {
        self.counted_bytes() > 0 && !self.search.has_direct_streams()
    }
}
