//! Finds out whether the attempts of a job that protects its files have written any (docs/design/starter-states.md). While
//! they run nothing is done. After a failure the system's count of their writes is read, and then `search` looks for
//! what that count misses.

mod launchers;
mod mounts;
mod search;

use crate::attempt::state_machine::AttemptState;
use crate::attempt::table::{AttemptEntry, AttemptKey, AttemptTable};
use crate::checkpoint::lookups::{HelperEvent, HelperMailbox};
use crate::control::socket::ControlSocket;
use crate::job::StarterJob;
use crate::timers::{StarterTimer, StarterTimers};
use dc_model::wire::{AttemptLaunch, FileFootprint};
use launchers::MpiLauncherWatch;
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
struct FileWriteWatch {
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

/// Decides the footprints of attempts.
#[derive(Default, Debug)]
pub struct FootprintWatch {
    /// Set while attempts of a job that protects its files run.
    writes: Option<FileWriteWatch>,
    launchers: MpiLauncherWatch,
}

impl FootprintWatch {
    /// Starts watching an attempt's writes, after its streams are opened and before its process is created.
    pub fn watch_writes(&mut self, launch: &AttemptLaunch, job: &StarterJob) {
        if !job.hello.options.protects_files {
            return;
        }
        let watch = self.writes.get_or_insert_with(|| FileWriteWatch {
            bytes_before: written_bytes().unwrap_or(0),
            search: ChangedFileSearch::from_now(job.cwd.as_deref(), &job.spool),
            has_failure: false,
            waiting: Vec::new(),
            deadline: None,
            is_searching: false,
        });
        for argument in &job.argv {
            watch.search.add_argument(argument.to_bytes());
        }
        for argument in &launch.args {
            watch.search.add_argument(argument);
        }
        for (path, is_direct) in job.files.output_paths(launch) {
            watch.search.exempt_stream(path, is_direct);
        }
    }

    pub fn on_attempt_started(&mut self, job: &StarterJob, timers: &mut StarterTimers) {
        if job.hello.options.watches_launchers {
            self.launchers.start(timers);
        }
    }

    pub fn search_for_launchers(
        &mut self,
        now: Instant,
        table: &mut AttemptTable,
        control: &mut ControlSocket,
        timers: &mut StarterTimers,
    ) {
        if let Some(report) = self.launchers.search(table, timers, now) {
            control.send(&report);
        }
    }

    /// Determines whether an ended attempt has written files (its footprint). Returns whether its report must wait for
    /// a search for changed files, after which this is called again.
    pub fn delays_report(
        &mut self,
        key: AttemptKey,
        job: &StarterJob,
        table: &mut AttemptTable,
        timers: &mut StarterTimers,
    ) -> bool {
        let Some(watch) = &mut self.writes else { return false };
        let Some(entry) = table.get(key) else { return false };
        if entry.report.is_none() || entry.footprint.is_some() {
            return false;
        }
        watch.has_failure |= entry.was_stopped() || !entry.has_succeeded() || entry.forced_failure.is_some();
        let has_started =
            |entry: &AttemptEntry| entry.process.is_some() || entry.state == AttemptState::Running;
        let others_run = table.values().any(|entry| entry.state.holds_cores() && has_started(entry));
        let footprint = if let Some(progress) = job.progress(entry.launch.rank)
            && progress.uses_checkpoints()
        {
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
            timers.set(now, StarterTimer::Footprint);
            return true;
        };
        if !others_run && watch.waiting.is_empty() {
            self.writes = None;
        }
        if let Some(entry) = table.get_mut(key) {
            entry.footprint = Some(footprint);
        }
        false
    }

    /// Starts the search for changed files once all processes are reaped: only then are their writes counted. Returns
    /// the attempts whose footprint is decided.
    pub fn poll(
        &mut self,
        now: Instant,
        is_all_reaped: bool,
        helper_events: &HelperMailbox,
        table: &mut AttemptTable,
        timers: &mut StarterTimers,
    ) -> Vec<AttemptKey> {
        let Some(watch) = &mut self.writes else { return Vec::new() };
        let Some(deadline) = watch.deadline else { return Vec::new() };
        if now >= deadline || !watch.is_searching && watch.has_written() {
            return self.resolve(FileFootprint::MayHaveWritten, table);
        }
        if is_all_reaped && !watch.is_searching {
            watch.is_searching = true;
            let search = watch.search.clone();
            let helper_events = helper_events.clone();
            let counted_bytes = watch.counted_bytes();
            let run = move || {
                let is_found = search.may_have_written(counted_bytes);
                helper_events.push(HelperEvent::WriteSearchDone { deadline, is_found })
            };
            if std::thread::Builder::new().name("footprint".to_owned()).spawn(run).is_err() {
                return self.resolve(FileFootprint::MayHaveWritten, table);
            }
        }
        let next_poll = if watch.is_searching { deadline } else { now + REAP_POLL_INTERVAL };
        timers.set(next_poll, StarterTimer::Footprint);
        Vec::new()
    }

    /// Handles the end of the search for changed files that has this deadline. It may be that of an earlier attempt,
    /// which did not wait for it. Returns the attempts whose footprint is decided.
    pub fn on_search_done(
        &mut self,
        deadline: Instant,
        is_found: bool,
        table: &mut AttemptTable,
    ) -> Vec<AttemptKey> {
        if self.writes.as_ref().and_then(|watch| watch.deadline) != Some(deadline) {
            return Vec::new();
        }
        let footprint = if is_found { FileFootprint::MayHaveWritten } else { FileFootprint::NoFiles };
        self.resolve(footprint, table)
    }

    fn resolve(&mut self, footprint: FileFootprint, table: &mut AttemptTable) -> Vec<AttemptKey> {
        let Some(watch) = self.writes.take() else { return Vec::new() };
        for key in &watch.waiting {
            if let Some(entry) = table.get_mut(*key) {
                entry.footprint = Some(footprint);
            }
        }
        watch.waiting
    }
}

impl FileWriteWatch {
    fn counted_bytes(&self) -> u64 {
        match written_bytes() {
            Some(bytes) => bytes.saturating_sub(self.bytes_before),
            None => u64::MAX,
        }
    }

    /// Whether Linux's count of written bytes alone shows that a file was written. If ranks write their streams to
    /// files, the search for changed files has to subtract those.
    fn has_written(&self) -> bool {
        self.counted_bytes() > 0 && !self.search.has_direct_streams()
    }
}
