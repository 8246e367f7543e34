//! The table of live attempts, indexed by key, process and subtask.

use super::attempt::State;
use super::streams::StreamKey;
use dc_model::wire::{FileFootprint, FromStarter, Known, KnownPhase, Launch, Usage};
use dc_model::{Attempt, LaunchStage, Outcome, Restart, ResultMeta, SubtaskId};
use nix::unistd::Pid;
use slotmap::{SlotMap, new_key_type};
use std::collections::HashMap;
use std::time::Duration;
use std::time::Instant;

use super::env::Origin;
use super::files::OwnFile;
use super::lingering::Left;
use super::link::known;
use super::local_ranks::LocalRanks;
use std::sync::Arc;

new_key_type! {
    /// Identifies an attempt; never reused.
    pub struct AttemptKey;
}

/// The facts about an attempt's end that are reported to dcrun.
#[derive(Clone, Copy, Debug)]
pub struct Report {
    pub outcome: Outcome,
    pub ran_ns: u64,
    /// Whether dc had signalled the attempt before it ended.
    pub stopped: bool,
    pub checkpoint: Option<Restart>,
    pub progress_cells: u64,
    pub result: Option<ResultMeta>,
    /// Whether an OOM kill happened on the node while the attempt ran.
    pub memory_short: bool,
    pub usage: Usage,
}

impl Report {
    /// A report that has only an outcome.
    #[must_use]
    pub fn bare(outcome: Outcome) -> Self {
        Self {
            outcome,
            ran_ns: 0,
            stopped: false,
            checkpoint: None,
            progress_cells: 0,
            result: None,
            memory_short: false,
            usage: Default::default(),
        }
    }
}

/// The main process of a launched attempt.
#[derive(Clone, Copy, Debug)]
pub struct Process {
    /// The pid, which is also the process group's number.
    pub pid: Pid,
    /// The time of the exec, plus the time for which the process was paused.
    pub since: Instant,
    pub streams: [Option<StreamKey>; 2],
}

/// A live attempt.
#[derive(Debug)]
pub struct Entry {
    pub launch: Box<Launch>,
    /// The node-local rank number.
    pub local: u32,
    pub state: State,
    /// The attempt that takes over this one's rank slot and cores.
    pub follower: Option<AttemptKey>,
    /// The attempt whose rank slot and cores this one takes over.
    pub forerunner: Option<AttemptKey>,
    /// Counts launches: an orphan first seen at some count cannot belong to a later launch.
    pub serial: u64,
    /// The checkpoint from which the attempt restarts.
    pub origin: Option<Origin>,
    pub process: Option<Process>,
    pub group: Option<dc_host::cgroup::ranks::RankGroup>,
    /// Whether the attempt's start was reported to dcrun.
    pub told_started: bool,
    /// The signal with which dcrun wants the attempt stopped.
    pub signal: u8,
    /// Whether the attempt is being stopped for exceeding its time limit.
    pub is_late: bool,
    /// For a preempted attempt, the end of its queue's grace period. The job's own grace period does not end earlier.
    pub grace_end: Option<Instant>,
    /// The offset at which the rank waits for more standard input.
    pub wants_input_at: Option<u64>,
    /// An error, such as on a stream, that fails the attempt however its process ends.
    pub verdict: Option<(LaunchStage, i32)>,
    /// The files that the rank writes directly.
    pub own_files: Vec<Arc<OwnFile>>,
    /// The end report, once the attempt's process has ended or failed to launch.
    pub report: Option<Report>,
    /// The activity of leftover processes, while they are watched.
    pub left: Option<Left>,
    /// A script's standard error, while it runs.
    pub stderr: Option<std::fs::File>,
    /// Resource usage at the time when dc signalled the attempt.
    pub sampled: Usage,
    /// The CPU time of the attempt's MPI-spawned processes that have ended.
    pub spawned_cpu_us: u64,
    /// The CPU time that a persistent worker used for earlier subtasks.
    pub cpu_before_us: u64,
    pub outputs: super::next::Outputs,
    pub paused: Duration,
    /// Whether the attempt has written files, once that is decided.
    pub footprint: Option<FileFootprint>,
    pub suspended: super::stopping::SuspendedWrappers,
}

impl Entry {
    /// The `Ended` message for dcrun, once the attempt has ended.
    #[must_use]
    pub fn ended(&self) -> Option<FromStarter> {
        let mut report = self.report?;
        report.usage.cpu_us = report.usage.cpu_us.max(self.sampled.cpu_us) + self.spawned_cpu_us;
        report.usage.cpu_us = report.usage.cpu_us.saturating_sub(self.cpu_before_us);
        report.usage.peak_bytes = report.usage.peak_bytes.max(self.sampled.peak_bytes);
        report.usage.paused_ns = self.paused.as_nanos() as u64;
        report.usage.footprint = self.footprint.unwrap_or_default();
        Some(ended(&self.launch, &report))
    }

    /// Describes the attempt for the state that is sent to a new connection.
    #[must_use]
    pub fn known(&self) -> Known {
        let phase = match self.state {
            // The attempt's cores may already belong to later attempts.
            State::Looking => KnownPhase::Ended,
            _ if self.told_started => KnownPhase::Running,
            _ => KnownPhase::Waiting,
        };
        known(&self.launch, phase, self.origin.as_ref().map(|origin| origin.from))
    }
}

/// Builds the `Ended` message of an attempt.
#[must_use]
pub fn ended(launch: &Launch, report: &Report) -> FromStarter {
    FromStarter::Ended {
        subtask: launch.subtask,
        attempt: launch.attempt,
        outcome: report.outcome,
        ran_ns: report.ran_ns,
        stopped: report.stopped,
        checkpoint: report.checkpoint,
        progress_cells: report.progress_cells,
        result: report.result,
        memory_short: report.memory_short,
        usage: report.usage,
    }
}

/// All live attempts of this starter.
#[derive(Default, Debug)]
pub struct Table {
    entries: SlotMap<AttemptKey, Entry>,
    by_pid: HashMap<Pid, AttemptKey>,
    /// By process group, for attempts whose process is reaped while others of its group are left.
    by_left_group: HashMap<Pid, AttemptKey>,
    by_subtask: HashMap<SubtaskId, AttemptKey>,
    local_ranks: LocalRanks,
    serial: u64,
}

impl Table {
    /// Adds an attempt; `None` when the subtask has one already.
    pub fn add(&mut self, launch: Box<Launch>) -> Option<AttemptKey> {
        if self.by_subtask.contains_key(&launch.subtask) {
            return None;
        }
        self.serial += 1;
        let subtask = launch.subtask;
        let ahead = launch.after.and_then(|(subtask, attempt)| self.get(self.of_subtask(subtask, attempt)?));
        let local = self.local_ranks.take(launch.rank, ahead.map(|ahead| ahead.local));
        let key = self.entries.insert(Entry {
            launch,
            local,
            state: State::Following,
            follower: None,
            forerunner: None,
            serial: self.serial,
            origin: None,
            process: None,
            group: None,
            told_started: false,
            signal: 0,
            is_late: false,
            grace_end: None,
            wants_input_at: None,
            verdict: None,
            own_files: Vec::new(),
            report: None,
            left: None,
            stderr: None,
            sampled: Usage::default(),
            spawned_cpu_us: 0,
            cpu_before_us: 0,
            outputs: Default::default(),
            paused: Duration::ZERO,
            footprint: None,
            suspended: Default::default(),
        });
        self.by_subtask.insert(subtask, key);
        Some(key)
    }

    /// The serial of the newest attempt.
    #[must_use]
    pub fn serial(&self) -> u64 {
        self.serial
    }

    #[must_use]
    pub fn get(&self, key: AttemptKey) -> Option<&Entry> {
        self.entries.get(key)
    }

    pub fn get_mut(&mut self, key: AttemptKey) -> Option<&mut Entry> {
        self.entries.get_mut(key)
    }

    pub fn set_process(&mut self, key: AttemptKey, process: Process) {
        if let Some(entry) = self.entries.get_mut(key) {
            entry.process = Some(process);
            self.by_pid.insert(process.pid, key);
        }
    }

    /// Forgets a reaped process, whose pid may be reused.
    pub fn forget_pid(&mut self, pid: Pid) {
        self.by_pid.remove(&pid);
    }

    /// Forgets a reaped process, but keeps tracking its group, which may have other members.
    pub fn keep_group(&mut self, pid: Pid) {
        if let Some(key) = self.by_pid.remove(&pid) {
            self.by_left_group.insert(pid, key);
        }
    }

    /// Stops tracking the process group of an attempt's leftovers.
    pub fn forget_group(&mut self, leader: Pid, key: AttemptKey) {
        if self.by_left_group.get(&leader) == Some(&key) {
            self.by_left_group.remove(&leader);
        }
    }

    /// The attempt to which a process group belongs.
    #[must_use]
    pub fn of_group(&self, leader: Pid) -> Option<AttemptKey> {
        self.of_pid(leader).or_else(|| self.by_left_group.get(&leader).copied())
    }

    /// The attempts whose process is reaped while others of its group may be left.
    #[must_use]
    pub fn with_left_group(&self) -> Vec<AttemptKey> {
        self.by_left_group.values().copied().collect()
    }

    #[must_use]
    pub fn of_pid(&self, pid: Pid) -> Option<AttemptKey> {
        self.by_pid.get(&pid).copied()
    }

    /// Finds this attempt of the subtask, if it is live.
    #[must_use]
    pub fn of_subtask(&self, subtask: SubtaskId, attempt: Attempt) -> Option<AttemptKey> {
        let key = *self.by_subtask.get(&subtask)?;
        (self.entries.get(key)?.launch.attempt == attempt).then_some(key)
    }

    /// Finds the subtask's live attempt, whatever its number.
    #[must_use]
    pub fn key_of(&self, subtask: SubtaskId) -> Option<AttemptKey> {
        self.by_subtask.get(&subtask).copied()
    }

    #[must_use]
    pub fn keys(&self) -> Vec<AttemptKey> {
        self.entries.keys().collect()
    }

    /// The last in an attempt's chain of successors; the attempt itself if it has none.
    #[must_use]
    pub fn last_behind(&self, key: AttemptKey) -> AttemptKey {
        let behind = |key: &AttemptKey| {
            let follower = self.entries.get(*key)?.follower?;
            self.entries.get(follower).is_some_and(|entry| entry.state.holds_cores()).then_some(follower)
        };
        std::iter::successors(Some(key), behind).last().unwrap_or(key)
    }

    /// Makes an attempt wait for the end of another.
    pub fn follow(&mut self, ahead: AttemptKey, follower: AttemptKey) {
        if let Some(entry) = self.entries.get_mut(ahead) {
            entry.follower = Some(follower);
        }
        if let Some(entry) = self.entries.get_mut(follower) {
            entry.forerunner = Some(ahead);
        }
    }

    /// Unlinks an attempt's successor, and returns it if it may start. If the attempt was itself still waiting for a
    /// predecessor, the successor waits for that one instead.
    pub fn take_follower(&mut self, key: AttemptKey) -> Option<AttemptKey> {
        let entry = self.entries.get_mut(key)?;
        let (ahead, follower) = (entry.forerunner, entry.follower.take()?);
        let still_waits = |ahead: &AttemptKey| {
            self.entries
                .get(*ahead)
                .is_some_and(|entry| entry.follower == Some(key) && entry.state.holds_cores())
        };
        match ahead.filter(still_waits) {
            Some(ahead) => {
                self.follow(ahead, follower);
                None
            }
            None => Some(follower),
        }
    }

    /// Whether any attempt up to this serial has a process, or leftover processes that are waited for.
    #[must_use]
    pub fn has_process_up_to(&self, serial: u64) -> bool {
        let has_process = |entry: &Entry| entry.process.is_some() && entry.state.holds_cores();
        self.entries.values().any(|entry| entry.serial <= serial && has_process(entry))
    }

    /// Removes an attempt that is over.
    pub fn remove(&mut self, key: AttemptKey) -> Option<Entry> {
        let entry = self.entries.remove(key)?;
        self.by_subtask.remove(&entry.launch.subtask);
        self.local_ranks.give_back(entry.launch.rank);
        Some(entry)
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn values(&self) -> impl Iterator<Item = &Entry> {
        self.entries.values()
    }

    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.entries.values_mut()
    }

    pub fn drain(&mut self) -> Vec<Entry> {
        self.by_pid.clear();
        self.by_left_group.clear();
        self.by_subtask.clear();
        self.local_ranks = LocalRanks::default();
        self.entries.drain().map(|(_, entry)| entry).collect()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}
