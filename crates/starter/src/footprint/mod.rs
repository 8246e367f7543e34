//! Finds out whether the attempts of a job that protects its files have written any (docs/design/starter-states.md). While
//! they run nothing is done. After a failure the system's count of their writes is read, and then `search` looks for
//! what that count misses.

mod launchers;
mod mounts;
mod search;

pub use launchers::MpiLauncherWatch;

use super::Starter;
use super::timers::StarterTimer;
use crate::attempt::state_machine::AttemptState;
use crate::attempt::table::{AttemptEntry, AttemptKey};
use crate::checkpoint::lookups::HelperEvent;
use dc_model::wire::FileFootprint;
use nix::sys::resource::{UsageWho, getrusage};
use search::ChangedFileSearch;
use std::time::{Duration, Instant};

/// Interval at which killed processes are checked, until all are reaped.
const REAP_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Timeout for deciding whether files were written: a process or a file system may hang.
const WRITE_SEARCH_TIMEOUT: Duration = Duration::from_secs(8);
const BLOCK_BYTES: u64 = 512;

/// Tracks whether any attempt has written files since this node was last idle.
#[derive(Debug)]
pub struct FileWriteWatch {
    bytes_before: u64,
    search: ChangedFileSearch,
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
        let watch = self.write_watch.get_or_insert_with(|| FileWriteWatch {
            bytes_before: written_bytes().unwrap_or(0),
            search: ChangedFileSearch::from_now(job.cwd.as_deref(), &job.spool),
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
        for (path, is_direct) in job.files.output_paths(&entry.launch) {
            watch.search.exempt_stream(path, is_direct);
        }
    }

    /// Determines whether an ended attempt has written files (its footprint). Returns whether its report must wait for
    /// a search for changed files, after which this is called again.
    pub(super) fn awaits_footprint(&mut self, key: AttemptKey) -> bool {
        let (Some(entry), Some(job)) = (self.table.get(key), &self.job) else { return false };
        let (Some(report), Some(watch), None) = (entry.report, &mut self.write_watch, entry.footprint) else {
            return false;
        };
        watch.has_failure |= report.stopped || !report.outcome.is_success() || entry.forced_failure.is_some();
        let has_started =
            |entry: &AttemptEntry| entry.process.is_some() || entry.state == AttemptState::Running;
        let others_run = self.table.values().any(|entry| entry.state.holds_cores() && has_started(entry));
        let progress = job.progress_slots.as_ref().and_then(|slots| slots.read(entry.launch.rank));
        let footprint = if progress.is_some_and(|it| it.uses_checkpoints()) {
            FileFootprint::UsesCheckpoints
        } else if others_run && !job.gang_subtasks.is_empty() {
            // The last rank of this node answers for all.
            FileFootprint::NoFiles
        } else if others_run || !watch.has_failure || watch.has_written() {
            FileFootprint::MayHaveWritten
        } else {
            watch.waiting.push(key);
            let now = Instant::now();
            watch.deadline.get_or_insert(now + WRITE_SEARCH_TIMEOUT);
            self.timers.set(now, StarterTimer::Footprint);
            return true;
        };
        self.write_watch.take_if(|watch| !others_run && watch.waiting.is_empty());
        self.table.get_mut(key).into_iter().for_each(|entry| entry.footprint = Some(footprint));
        false
    }

    /// Starts the search for changed files once all processes are reaped: only then are their writes counted.
    pub(super) fn poll_footprint(&mut self, now: Instant) {
        let is_all_reaped = self.gang.is_none() && self.orphans.is_empty();
        let Some(watch) = &mut self.write_watch else { return };
        let Some(deadline) = watch.deadline else { return };
        if now >= deadline || !watch.is_searching && watch.has_written() {
            return self.resolve_footprint(FileFootprint::MayHaveWritten);
        }
        if is_all_reaped && !std::mem::replace(&mut watch.is_searching, true) {
            let (search, helper_events) = (watch.search.clone(), self.lookups.helper_events.clone());
            let counted_bytes = watch.counted_bytes();
            let run = move || {
                helper_events.push(HelperEvent::WriteSearchDone {
                    deadline,
                    is_found: search.may_have_written(counted_bytes),
                })
            };
            if std::thread::Builder::new().name("footprint".to_owned()).spawn(run).is_err() {
                return self.resolve_footprint(FileFootprint::MayHaveWritten);
            }
        }
        self.timers.set(
            if watch.is_searching { deadline } else { now + REAP_POLL_INTERVAL },
            StarterTimer::Footprint,
        );
    }

    /// Handles the end of the search for changed files that has this deadline. It may be that of an earlier attempt,
    /// which did not wait for it.
    pub(super) fn on_write_search_done(&mut self, deadline: Instant, is_found: bool) {
        if self.write_watch.as_ref().is_some_and(|watch| watch.deadline == Some(deadline)) {
            self.resolve_footprint(if is_found {
                FileFootprint::MayHaveWritten
            } else {
                FileFootprint::NoFiles
            });
        }
    }

    fn resolve_footprint(&mut self, footprint: FileFootprint) {
        for key in self.write_watch.take().map(|watch| watch.waiting).unwrap_or_default() {
            self.table.get_mut(key).into_iter().for_each(|entry| entry.footprint = Some(footprint));
            if let Some(event) = self.collect_outcome(key) {
                self.on_attempt_event(key, event);
            }
        }
    }
}

impl FileWriteWatch {
    fn counted_bytes(&self) -> u64 {
        written_bytes().map_or(u64::MAX, |bytes| bytes.saturating_sub(self.bytes_before))
    }

    /// Whether Linux's count of written bytes alone shows that a file was written. If ranks write their streams to
    /// files, the search for changed files has to subtract those.
    fn has_written(&self) -> bool {
        self.counted_bytes() > 0 && !self.search.has_direct_streams()
    }
}
