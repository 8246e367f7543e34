//! Decides whether processes have read or written files since the last look. Linux counts the bytes of sockets, pipes
//! and /proc together with those of files, so the table in docs/design/silence-states.md tells them apart. Writes that
//! nothing explains count as life: a missed hang costs less than a healthy job that is killed.

use super::files::{OpenFiles, directory_state, own_pipes};
use super::mappings::MappedFiles;
use super::process::{self, IoCounters};
use crate::helper_events::{Finding, ProbeResult};
use dc_host::process::children::descendants;
use dc_host::process::tree::PipeId;
use dc_model::wire::WatchedRanks;
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{DefaultHasher, Hasher};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Reads of this mean size are taken for those of files. /proc, wake-ups and the start of a program have smaller ones.
const FILE_BYTES_PER_READ_MIN: u64 = 2048;
/// An eventfd takes 8 bytes, and a pipe that wakes a thread takes 1.
const WAKEUP_BYTES_MAX: u64 = 8;
/// dc's own commands write less than this between two looks, unless they merge or copy the job's data.
const OWN_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug)]
pub(super) struct ProbeTarget {
    pub ranks: WatchedRanks,
    /// The starter's children that belong to the ranks.
    pub roots: Vec<Pid>,
    pub input_pipes: Vec<PipeId>,
    /// Whether dc has written to the ranks' standard error since the last look.
    pub has_own_output: bool,
}

/// What earlier looks have seen of ranks that are watched together.
#[derive(Default, Debug)]
struct SeenActivity {
    counters: HashMap<Pid, IoCounters>,
    file_states: HashSet<u64>,
    mappings: HashMap<Pid, MappedFiles>,
    directory_state: Option<u64>,
    inner_progress: u64,
}

/// The I/O of processes that have sockets or pipes, and none of whose open files has changed.
#[derive(Default, Debug)]
struct UnexplainedIo {
    read_bytes: u64,
    written_bytes: u64,
    write_calls: u64,
    first_writer: Option<Pid>,
}

#[derive(Default, Debug)]
pub(super) struct LifeProbe {
    seen: BTreeMap<WatchedRanks, SeenActivity>,
}

fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from).unwrap_or_default()
}

impl LifeProbe {
    pub fn look(&mut self, targets: Vec<ProbeTarget>) -> ProbeResult {
        let cpu_time_before = thread_cpu_time();
        let pipes: LazyCell<HashSet<PathBuf>> = LazyCell::new(own_pipes);
        let mut earlier = std::mem::take(&mut self.seen);
        let mut findings = Vec::new();
        for target in targets {
            let mut seen = earlier.remove(&target.ranks).unwrap_or_default();
            findings.push((target.ranks, seen.look(&target, &pipes)));
            self.seen.insert(target.ranks, seen);
        }
        ProbeResult { findings, cost: thread_cpu_time().saturating_sub(cpu_time_before) }
    }
}

impl SeenActivity {
    fn look(&mut self, target: &ProbeTarget, pipes: &LazyCell<HashSet<PathBuf>>) -> Finding {
        let mut pids: BTreeSet<Pid> = target.roots.iter().copied().collect();
        pids.extend(target.roots.iter().flat_map(|root| descendants(*root)));
        let is_first_look = self.counters.is_empty();
        let earlier = std::mem::take(&mut self.counters);
        let mut growths = Vec::new();
        let mut states = Vec::new();
        let mut progress = DefaultHasher::new();
        let mut is_unknown = false;
        for pid in pids {
            let directory = PathBuf::from(format!("/proc/{pid}"));
            let Some(state) = process::state_of(&directory) else { continue };
            let counters = IoCounters::of(pid);
            if state != 'Z' {
                states.push((pid, state));
                is_unknown |= counters.is_none() && is_running(&directory);
            }
            let Some(counters) = counters else { continue };
            self.counters.insert(pid, counters);
            let growth = counters.since(earlier.get(&pid).copied().unwrap_or_default());
            let is_of_dc = process::is_of_dc(pid);
            if is_of_dc {
                process::hash_progress(pid, &mut progress);
            }
            if growth != IoCounters::default() {
                growths.push((pid, growth, is_of_dc));
            }
        }
        if target.has_own_output {
            self.accept_own_output(&states, pipes);
        }
        let has_progress =
            std::mem::replace(&mut self.inner_progress, progress.finish()) != progress.finish();
        if is_first_look || has_progress || self.has_used_files(&growths, pipes) {
            return Finding::Life;
        }
        if self.has_used_mapped_files(&states) {
            return Finding::Life;
        }
        let waits = |pid: Pid| process::is_held_up(pid) || process::awaits_input(pid, &target.input_pipes);
        if is_unknown || states.iter().any(|(pid, _)| waits(*pid)) {
            Finding::Waiting
        } else if states.iter().all(|(_, state)| *state == 'T') {
            Finding::Stopped
        } else {
            Finding::Silence
        }
    }

    /// Takes the files as they are, so that dc's line about the silence does not end it.
    fn accept_own_output(&mut self, processes: &[(Pid, char)], pipes: &HashSet<PathBuf>) {
        for (pid, _) in processes {
            self.file_states.extend(OpenFiles::of(*pid, pipes).states);
        }
        if self.directory_state.is_some() {
            self.directory_state = processes.first().and_then(|(pid, _)| directory_state(*pid));
        }
    }

    fn has_used_files(
        &mut self,
        growths: &[(Pid, IoCounters, bool)],
        pipes: &LazyCell<HashSet<PathBuf>>,
    ) -> bool {
        if growths.iter().any(|(_, growth, is_of_dc)| shows_file_io(*growth, *is_of_dc)) {
            return true;
        }
        let mut unexplained = UnexplainedIo::default();
        let mut file_states = HashSet::new();
        let mut has_written = false;
        for (pid, growth, _) in growths.iter().filter(|(.., is_of_dc)| !is_of_dc) {
            let files = OpenFiles::of(*pid, pipes);
            file_states.extend(files.states);
            unexplained.read_bytes += growth.read_bytes;
            if growth.written_bytes > 0 {
                has_written |= !files.has_channel || files.has_hidden_output;
                unexplained.written_bytes += growth.written_bytes;
                unexplained.write_calls += growth.write_calls;
                unexplained.first_writer.get_or_insert(*pid);
            }
        }
        if has_written || !file_states.is_subset(&self.file_states) {
            self.file_states = file_states;
            return true;
        }
        self.may_have_written_closed_file(&unexplained)
    }

    fn has_used_mapped_files(&mut self, processes: &[(Pid, char)]) -> bool {
        let earlier = std::mem::take(&mut self.mappings);
        let mut has_used = false;
        for (pid, _) in processes.iter().filter(|(pid, _)| !process::is_of_dc(*pid)) {
            let Some(mapped) = MappedFiles::of(*pid) else { continue };
            has_used |= matches!(earlier.get(pid), Some(before) if mapped.shows_io_since(*before));
            self.mappings.insert(*pid, mapped);
        }
        has_used
    }

    /// A file that is opened, written and closed between two looks leaves no descriptor, and often no dirty page.
    fn may_have_written_closed_file(&mut self, io: &UnexplainedIo) -> bool {
        let Some(writer) = io.first_writer else { return false };
        let is_read_back = io.written_bytes <= 2 * io.read_bytes;
        let are_wakeups = io.written_bytes <= WAKEUP_BYTES_MAX * io.write_calls;
        if !is_read_back && !are_wakeups {
            return true;
        }
        let state = directory_state(writer);
        std::mem::replace(&mut self.directory_state, state) != state || state.is_none()
    }
}

fn is_running(directory: &Path) -> bool {
    !matches!(process::state_of(directory), None | Some('Z' | 'X'))
}

/// Whether the counters alone show file I/O.
fn shows_file_io(growth: IoCounters, is_of_dc: bool) -> bool {
    // One read alone proves little: it may be that of a program which is just starting.
    let has_large_reads = growth.read_bytes >= FILE_BYTES_PER_READ_MIN * growth.read_calls.max(2);
    if is_of_dc {
        return growth.written_bytes >= OWN_BYTES_MAX
            || has_large_reads && growth.read_bytes >= OWN_BYTES_MAX;
    }
    growth.storage_bytes > 0 || has_large_reads
}
