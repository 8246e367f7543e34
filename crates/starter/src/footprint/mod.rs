//! Finds out whether an attempt has written anything, which decides whether dc may repeat it unasked
//! (docs/design/starter-states.md). While it runs nothing is done. After a failure, or before a healthy block is
//! stopped, Linux's counts of its writes are read, and then `search` looks for what those miss.

mod mounts;
mod own_writes;
mod search;

use crate::helper_events::{HelperEvent, HelperMailbox};
use crate::job::StarterJob;
use crate::table::state_machine::AttemptState;
use crate::table::{AttemptEntry, AttemptKey, AttemptTable, Writer};
use crate::timers::{StarterTimer, StarterTimers};
use dc_model::Outcome;
use dc_model::node::tmpdir::env_value;
use dc_model::wire::{AttemptLaunch, FileFootprint};
use nix::sys::resource::{UsageWho, getrusage};
use nix::unistd::Pid;
use own_writes::OwnWrites;
use search::ChangedFileSearch;
use std::collections::HashMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

/// Interval at which killed processes are checked, until all are reaped.
const REAP_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Timeout for deciding whether files were written: a process or a file system may hang.
const WRITE_SEARCH_TIMEOUT: Duration = Duration::from_secs(8);
const BLOCK_BYTES: u64 = 512;

/// What is known of a writer since its launch.
#[derive(Debug)]
struct WriteWatch {
    disk_bytes_before: u64,
    /// `None` for a gang, since an MPI always writes to its own sockets and shared memory.
    own_writes: Option<OwnWrites>,
    search: ChangedFileSearch,
    has_failure: bool,
    /// The attempts whose reports wait for the search.
    waiting: Vec<AttemptKey>,
    deadline: Option<Instant>,
    is_searching: bool,
}

/// The state of the starter that a search after a failure depends on.
#[derive(Clone, Copy, Debug)]
pub struct Aftermath {
    /// Whether no process of an ended attempt is left. Only then are its writes counted.
    pub is_all_reaped: bool,
    /// Whether any rank's output has passed the starter; `None` while some may still come.
    pub has_output: Option<bool>,
}

/// The bytes that all reaped descendants have written to files on disks, also through mappings.
fn disk_bytes() -> Option<u64> {
    let blocks = getrusage(UsageWho::RUSAGE_CHILDREN).ok()?.block_writes();
    Some(u64::try_from(blocks).ok()? * BLOCK_BYTES)
}

/// Decides the footprints of attempts.
#[derive(Default, Debug)]
pub struct FootprintWatch {
    watches: HashMap<Writer, WriteWatch>,
}

impl FootprintWatch {
    /// Starts watching an attempt's writes, after its streams are opened and before it runs. `worker` is the persistent
    /// process that takes it over, if there is one.
    pub fn watch_writes(
        &mut self,
        key: AttemptKey,
        entry: &AttemptEntry,
        worker: Option<Pid>,
        job: &StarterJob,
    ) {
        let writer = writer_of(key, job);
        let may_be_stopped = writer != Writer::Gang && entry.launch.block.is_some();
        if !job.hello.options.protects_files && !may_be_stopped {
            return;
        }
        if writer != Writer::Gang {
            // The launch may be the attempt's second.
            self.watches.remove(&writer);
        }
        let watch = self.watches.entry(writer).or_insert_with(|| WriteWatch {
            disk_bytes_before: disk_bytes().unwrap_or(0),
            own_writes: if writer == Writer::Gang { None } else { Some(OwnWrites::from_now(entry, worker)) },
            search: ChangedFileSearch::from_now(job.cwd.as_deref(), &job.spool),
            has_failure: false,
            waiting: Vec::new(),
            deadline: None,
            is_searching: false,
        });
        for (path, is_direct) in job.files.output_paths(&entry.launch) {
            watch.search.exempt_stream(path, is_direct);
        }
    }

    /// Forgets an attempt whose end is reported.
    pub fn forget(&mut self, key: AttemptKey) {
        self.watches.remove(&Writer::Subtask(key));
    }

    /// Determines what an ended attempt has written (its footprint). Returns whether its report must wait for a search
    /// for changed files, after which this is called again.
    pub fn delays_report(
        &mut self,
        key: AttemptKey,
        job: &StarterJob,
        table: &mut AttemptTable,
        timers: &mut StarterTimers,
    ) -> bool {
        let writer = writer_of(key, job);
        let Some(watch) = self.watches.get_mut(&writer) else { return false };
        let Some(entry) = table.get(key) else { return false };
        if !job.hello.options.protects_files || entry.report.is_none() || entry.footprint.is_some() {
            return false;
        }
        let is_gang = writer == Writer::Gang;
        let progress = job.progress(entry.launch.rank);
        let progress = progress.filter(|slot| is_gang || slot.subtask == entry.launch.subtask);
        watch.has_failure |= if is_gang {
            entry.was_stopped() || !entry.has_succeeded() || entry.forced_failure.is_some()
        } else {
            may_be_restarted(entry, matches!(progress, Some(slot) if slot.cells > 0))
        };
        if watch.has_failure {
            watch.complete_search(&entry.launch, job);
        }
        let has_started =
            |entry: &AttemptEntry| entry.process.is_some() || entry.state == AttemptState::Running;
        let is_last =
            !is_gang || !table.values().any(|entry| entry.state.holds_cores() && has_started(entry));
        let footprint = if matches!(progress, Some(slot) if slot.uses_checkpoints()) {
            FileFootprint::UsesCheckpoints
        } else if !is_last {
            // The last rank of this node answers for all.
            FileFootprint::NoFiles
        } else if !watch.has_failure {
            FileFootprint::MayHaveWritten
        } else {
            watch.waiting.push(key);
            let now = Instant::now();
            watch.deadline.get_or_insert(now + WRITE_SEARCH_TIMEOUT);
            timers.set(now, StarterTimer::Footprint(writer));
            return true;
        };
        if is_last && watch.waiting.is_empty() {
            self.watches.remove(&writer);
        }
        if let Some(entry) = table.get_mut(key) {
            entry.footprint = Some(footprint);
        }
        false
    }

    /// Starts the search for changed files once the writer's processes and streams have ended. Returns the attempts
    /// whose footprint is decided.
    pub fn poll(
        &mut self,
        writer: Writer,
        aftermath: Aftermath,
        helper_events: &HelperMailbox,
        table: &mut AttemptTable,
        timers: &mut StarterTimers,
    ) -> Vec<AttemptKey> {
        let Some(watch) = self.watches.get_mut(&writer) else { return Vec::new() };
        let Some(deadline) = watch.deadline else { return Vec::new() };
        let now = Instant::now();
        if now >= deadline || !watch.is_searching && watch.has_counted_writes(table) {
            return self.resolve(writer, FileFootprint::MayHaveWritten, table);
        }
        // The count of an independent subtask's own writes includes its output.
        let has_output = if writer == Writer::Gang { aftermath.has_output } else { Some(false) };
        if aftermath.is_all_reaped
            && !watch.is_searching
            && let Some(has_output) = has_output
        {
            watch.is_searching = true;
            let search = watch.search.clone();
            let disk_bytes = watch.disk_bytes();
            let started = search_in_thread(helper_events, move || {
                let has_files = match writer {
                    Writer::Gang => search.may_have_written(disk_bytes),
                    Writer::Subtask(_) => search.has_changes(),
                };
                let footprint = if has_files {
                    FileFootprint::MayHaveWritten
                } else if has_output || search.has_direct_output() {
                    FileFootprint::OnlyOutput
                } else {
                    FileFootprint::NoFiles
                };
                HelperEvent::WriteSearchDone { writer, deadline, footprint }
            });
            if !started {
                return self.resolve(writer, FileFootprint::MayHaveWritten, table);
            }
        }
        let next_poll = if watch.is_searching { deadline } else { now + REAP_POLL_INTERVAL };
        timers.set(next_poll, StarterTimer::Footprint(writer));
        Vec::new()
    }

    /// Handles the end of the search for changed files that has this deadline. It may be that of an earlier attempt,
    /// which did not wait for it. Returns the attempts whose footprint is decided.
    pub fn on_search_done(
        &mut self,
        writer: Writer,
        deadline: Instant,
        footprint: FileFootprint,
        table: &mut AttemptTable,
    ) -> Vec<AttemptKey> {
        if self.watches.get(&writer).and_then(|watch| watch.deadline) != Some(deadline) {
            return Vec::new();
        }
        self.resolve(writer, footprint, table)
    }

    fn resolve(
        &mut self,
        writer: Writer,
        footprint: FileFootprint,
        table: &mut AttemptTable,
    ) -> Vec<AttemptKey> {
        let Some(watch) = self.watches.remove(&writer) else { return Vec::new() };
        for key in &watch.waiting {
            if let Some(entry) = table.get_mut(*key) {
                entry.footprint = Some(footprint);
            }
        }
        watch.waiting
    }

    /// Begins to find out whether a running attempt with these processes has written nothing. If its count agrees,
    /// [`HelperEvent::BlockExamined`] follows.
    pub fn examine_running(
        &mut self,
        key: AttemptKey,
        entry: &AttemptEntry,
        roots: &[Pid],
        job: &StarterJob,
    ) {
        let Some(watch) = self.watches.get_mut(&Writer::Subtask(key)) else { return };
        if !matches!(watch.own_writes, Some(own) if own.are_absent_so_far(entry, roots)) {
            return;
        }
        watch.complete_search(&entry.launch, job);
        let search = watch.search.clone();
        search_in_thread(&job.helper_events, move || HelperEvent::BlockExamined {
            key,
            has_changes: search.has_changes(),
        });
    }

    /// Stops a running attempt's processes by SIGSTOP, and leaves them so if they still have written nothing. Returns
    /// whether they are to be killed.
    pub fn freeze_if_nothing_written(&self, key: AttemptKey, entry: &AttemptEntry, roots: &[Pid]) -> bool {
        let own_writes = self.watches.get(&Writer::Subtask(key)).and_then(|watch| watch.own_writes);
        matches!(own_writes, Some(own) if own.freeze_if_absent(entry, roots))
    }
}

/// Whether the job's rules may restart an independent subtask after this end. A status of its own needs progress.
fn may_be_restarted(entry: &AttemptEntry, has_progress: bool) -> bool {
    let Some(report) = entry.report else { return false };
    let is_own_status = matches!(report.outcome, Outcome::Exited(_)) && report.outcome.signal().is_none();
    let has_failed = !entry.has_succeeded() || entry.forced_failure.is_some();
    has_failed && !report.stopped && (has_progress || !is_own_status)
}

/// Runs a search, which may block, and delivers its event. Returns whether it has started.
fn search_in_thread(
    helper_events: &HelperMailbox,
    search: impl FnOnce() -> HelperEvent + Send + 'static,
) -> bool {
    let helper_events = helper_events.clone();
    std::thread::Builder::new()
        .name("footprint".to_owned())
        .spawn(move || helper_events.push(search()))
        .is_ok()
}

impl WriteWatch {
    /// Adds what only a search needs, and no launch should pay for.
    fn complete_search(&mut self, launch: &AttemptLaunch, job: &StarterJob) {
        let variable =
            |name: &str| env_value(&job.hello.env, name).map(|value| OsStr::from_bytes(value).into());
        self.search.exempt_state_directory(dc_spool::cost::state_directory(variable));
        for argument in job.hello.argv.iter().chain(&launch.args) {
            self.search.add_argument(argument);
        }
    }

    fn disk_bytes(&self) -> u64 {
        match disk_bytes() {
            Some(bytes) => bytes.saturating_sub(self.disk_bytes_before),
            None => u64::MAX,
        }
    }

    /// Whether Linux's counts alone show that something was written. If the ranks of a gang write their streams to
    /// files, the search for changed files has to subtract those.
    fn has_counted_writes(&self, table: &AttemptTable) -> bool {
        let Some(own_writes) = self.own_writes else {
            return self.disk_bytes() > 0 && !self.search.has_direct_streams();
        };
        let mut entries = self.waiting.iter().filter_map(|key| table.get(*key));
        self.disk_bytes() > 0 || !entries.all(|entry| own_writes.are_absent(entry))
    }
}

fn writer_of(key: AttemptKey, job: &StarterJob) -> Writer {
    if job.gang_subtasks.is_empty() { Writer::Subtask(key) } else { Writer::Gang }
}
