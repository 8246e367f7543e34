//! The table of live attempts, indexed by key, process and subtask.

mod local_ranks;
pub(super) mod meter;
pub(super) mod output_ids;
pub(super) mod signals;
pub(super) mod state_machine;
pub(super) mod waits;

use crate::checkpoint::RestartCheckpoint;
use crate::stdio::files::DirectOutputFile;
use dc_host::launch::ProcessLaunchError;
use dc_model::usage::UsageTotals;
use dc_model::wire::{
    AttemptLaunch, AttemptUsage, EndReport, FileFootprint, FromStarter, StarterAttempt, StarterAttemptPhase,
};
use dc_model::{Attempt, LaunchStage, Outcome, Restart, ResultMeta, SubtaskId};
use local_ranks::LocalRankAllocator;
use meter::AttemptMeter;
use nix::unistd::Pid;
use output_ids::OutputFileIds;
use slotmap::{SlotMap, new_key_type};
use state_machine::{AttemptAction, AttemptEvent, AttemptState, transition};
use std::collections::HashMap;
use std::ffi::CString;
use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};
use waits::{LeftoverActivity, PendingCheckpointRequest, SuspendedWrappers, TaskSuspension};

new_key_type! {
    /// Identifies an attempt; never reused.
    pub struct AttemptKey;
    /// Identifies a stream; never reused.
    pub struct StreamKey;
}

/// The processes whose writes are judged together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum Writer {
    /// This node's ranks of an MPI job.
    Gang,
    Subtask(AttemptKey),
}

/// The facts about an attempt's end that are reported to dcrun.
#[derive(Clone, Copy, Debug)]
pub struct AttemptEndReport {
    pub outcome: Outcome,
    pub ran_ns: u64,
    /// Whether dc had signalled the attempt before it ended.
    pub stopped: bool,
    pub checkpoint: Option<Restart>,
    pub progress_cells: u64,
    pub result: Option<ResultMeta>,
    /// Whether an OOM kill happened on the node while the attempt ran.
    pub memory_short: bool,
    pub usage: AttemptUsage,
}

impl AttemptEndReport {
    /// A report that has only an outcome.
    #[must_use]
    pub fn from_outcome(outcome: Outcome) -> Self {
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

    /// The report of an attempt that dc has stopped with this signal, and of which nothing else is known.
    #[must_use]
    pub fn stopped_by(signal: u8) -> Self {
        Self { stopped: true, ..Self::from_outcome(Outcome::Signalled(signal)) }
    }
}

/// The main process of a launched attempt.
#[derive(Clone, Copy, Debug)]
pub struct RankProcess {
    /// The pid, which is also the process group's number.
    pub pid: Pid,
    /// A time just before the exec, plus the time for which the process was paused.
    pub started_at: Instant,
    pub streams: [Option<StreamKey>; 2],
}

/// A live attempt.
#[derive(Debug)]
pub struct AttemptEntry {
    pub launch: Box<AttemptLaunch>,
    /// The devices that the scheduler has given to the attempt, if `launch` also has those of other ranks.
    pub granted_devices: Option<Vec<dc_model::GresDevice>>,
    /// The node-local rank number.
    pub local_rank: u32,
    pub state: AttemptState,
    /// The attempt that takes over this one's rank slot and cores.
    pub successor: Option<AttemptKey>,
    /// The attempt whose rank slot and cores this one takes over.
    pub predecessor: Option<AttemptKey>,
    /// The attempt's position in launch order: an orphan first seen at some serial cannot belong to a later launch.
    pub serial: u64,
    /// The checkpoint from which the attempt restarts.
    pub restart_checkpoint: Option<RestartCheckpoint>,
    pub process: Option<RankProcess>,
    pub cgroup: Option<dc_host::cgroup::ranks::RankCgroup>,
    /// Whether the attempt's start was reported to dcrun.
    pub is_start_reported: bool,
    /// The signal with which dcrun wants the attempt stopped.
    pub stop_signal: u8,
    /// Whether the attempt is being stopped for exceeding its time limit.
    pub is_over_time_limit: bool,
    /// Whether a user has sent SIGSTOP to this attempt alone, and no SIGCONT since.
    pub has_own_sigstop: bool,
    /// Whether dc has sent SIGKILL to the attempt's processes.
    pub was_killed: bool,
    /// For a preempted attempt, the end of its queue's grace period. The job's own grace period does not end earlier.
    pub grace_end: Option<Instant>,
    /// When the kernel was last asked for a checkpoint.
    pub checkpoint_requested_at: Option<Instant>,
    /// The checkpoint for which the stop signal waits.
    pub last_checkpoint: Option<PendingCheckpointRequest>,
    /// The offset at which the rank waits for more standard input.
    pub wants_input_at: Option<u64>,
    /// An error, such as on a stream, that fails the attempt however its process ends.
    pub forced_failure: Option<(LaunchStage, i32)>,
    /// The files that the rank writes directly.
    pub direct_files: Vec<Arc<DirectOutputFile>>,
    /// The end report, once the attempt's process has ended or failed to launch.
    pub report: Option<AttemptEndReport>,
    /// The activity of leftover processes, while they are watched.
    pub leftovers: Option<LeftoverActivity>,
    /// The rank's standard input, if it is a pipe.
    pub stdin_pipe: Option<dc_host::process::tree::PipeId>,
    /// A script's standard error, while it runs.
    pub stderr: Option<std::fs::File>,
    pub meter: AttemptMeter,
    pub outputs: OutputFileIds,
    pub paused: Duration,
    /// Whether the attempt has written files, once that is decided.
    pub footprint: Option<FileFootprint>,
    pub suspended_wrappers: SuspendedWrappers,
    pub suspension: TaskSuspension,
}

impl AttemptEntry {
    pub fn is_stderr_regular_file(&self) -> bool {
        match &self.stderr {
            Some(file) => matches!(file.metadata(), Ok(metadata) if metadata.is_file()),
            None => false,
        }
    }

    /// Applies an event to the attempt's state machine; returns the resulting actions.
    pub fn apply_event(&mut self, event: AttemptEvent) -> &'static [AttemptAction] {
        let was = self.state;
        let (state, actions) = transition(was, event);
        if state == was {
            return actions;
        }
        self.state = state;
        self.was_killed |= matches!(event, AttemptEvent::Kill | AttemptEvent::GraceOver);
        let Some(report) = &mut self.report else { return actions };
        report.stopped |= match event {
            AttemptEvent::Exited | AttemptEvent::Left | AttemptEvent::GraceOver => was.is_stopped_by_dc(),
            event => event == AttemptEvent::Kill,
        };
        // Stopped for running too long: this counts as the attempt's own failure.
        report.stopped &= !self.is_over_time_limit;
        // A script is charged for its cores, however its leftover processes end.
        let is_charged = was.has_leftovers() && self.meter.is_script();
        if (is_charged || was == AttemptState::Lingering && event == AttemptEvent::Exited)
            && let Some(process) = self.process
        {
            // The leftover processes count towards the attempt's run time.
            report.ran_ns = u64::try_from(process.started_at.elapsed().as_nanos()).unwrap_or(u64::MAX);
        }
        actions
    }

    /// Takes a pause off the attempt's run time.
    pub fn shift_by_pause(&mut self, length: Duration) {
        self.paused += length;
        self.suspension.shift_by_pause(length);
        if let Some(process) = &mut self.process {
            process.started_at += length;
        }
        if let Some(leftovers) = &mut self.leftovers {
            leftovers.shift_by_pause(length);
        }
    }

    /// The main process, until its end is seen.
    #[must_use]
    pub fn running_process(&self) -> Option<RankProcess> {
        match self.report {
            Some(_) => None,
            None => self.process,
        }
    }

    /// Whether the main process has ended with status 0.
    #[must_use]
    pub fn has_succeeded(&self) -> bool {
        matches!(self.report, Some(report) if report.outcome.is_success())
    }

    /// Whether dc had signalled the attempt before it ended.
    #[must_use]
    pub fn was_stopped(&self) -> bool {
        matches!(self.report, Some(report) if report.stopped)
    }

    /// The files by which a process enters the attempt's control groups.
    #[must_use]
    pub fn cgroup_join_files(&self) -> &[CString] {
        match &self.cgroup {
            Some(group) => &group.join_files,
            None => &[],
        }
    }

    /// Marks the attempt's start as reported, and returns the `Started` message for dcrun.
    pub fn report_start(&mut self, pid: Pid) -> FromStarter {
        self.is_start_reported = true;
        FromStarter::Started {
            subtask: self.launch.subtask,
            attempt: self.launch.attempt,
            pid: pid.as_raw().unsigned_abs(),
            from: self.restart_checkpoint.as_ref().map(|origin| origin.from),
        }
    }

    /// What the attempt has used, as far as that is measured.
    #[must_use]
    pub fn usage_totals(&self) -> UsageTotals {
        self.meter.totals(self.report.map(|report| report.usage).unwrap_or_default())
    }

    #[must_use]
    pub fn memory_stat_file(&self) -> Option<std::path::PathBuf> {
        self.cgroup.as_ref()?.memory_stat_file()
    }

    /// The usage of the attempt's reaped processes. `roots` are the starter's children that are left of it.
    #[must_use]
    pub fn reaped_usage(&self, roots: &[Pid]) -> UsageTotals {
        let cpu_us = match (self.process, self.report) {
            (Some(process), Some(report)) if !roots.contains(&process.pid) => report.usage.cpu_us,
            _ => 0,
        };
        self.meter.reaped().plus(UsageTotals { cpu_us, ..UsageTotals::default() })
    }

    /// Reaps the main process, which has ended.
    pub fn reap_main_process(&mut self, pid: Pid) {
        let ran_ns = match self.report {
            Some(report) => report.ran_ns,
            None => 0,
        };
        self.meter.reap_main_process(pid, ran_ns, self.has_succeeded());
    }

    /// The `Ended` message for dcrun, once the attempt has ended.
    #[must_use]
    pub fn end_message(&self) -> Option<FromStarter> {
        let mut report = self.report?;
        let totals = self.usage_totals();
        report.usage.cpu_us = totals.cpu_us;
        report.usage.peak_bytes = totals.rank_peak_bytes;
        if self.meter.is_detailed(report.ran_ns) || totals.gpu_us > 0 {
            report.usage.measured = totals;
        }
        report.usage.paused_ns = self.paused.as_nanos() as u64;
        report.usage.footprint = self.footprint.unwrap_or_default();
        Some(end_message(&self.launch, &report))
    }

    /// Summarizes the attempt for the starter's state, which is sent to a client that connects.
    #[must_use]
    pub fn summary(&self) -> StarterAttempt {
        let phase = match self.state {
            // The attempt's cores may already belong to later attempts.
            AttemptState::Looking => StarterAttemptPhase::Ended,
            _ if self.is_start_reported => StarterAttemptPhase::Running,
            _ => StarterAttemptPhase::Waiting,
        };
        let from = self.restart_checkpoint.as_ref().map(|origin| origin.from);
        let mut summary = attempt_summary(&self.launch, phase, from);
        if let Some(devices) = &self.granted_devices {
            summary.devices.clone_from(devices);
        }
        summary
    }
}

pub fn launch_failure(error: ProcessLaunchError) -> Outcome {
    Outcome::NotLaunched { stage: error.stage, errno: error.errno }
}

/// Describes an attempt for the state that is sent to a new client.
pub(crate) fn attempt_summary(
    launch: &AttemptLaunch,
    phase: StarterAttemptPhase,
    from: Option<dc_model::Restart>,
) -> StarterAttempt {
    StarterAttempt {
        subtask: launch.subtask,
        attempt: launch.attempt,
        rank: launch.rank,
        cpus: launch.usable_cpus(),
        devices: launch.resources.devices.clone(),
        phase,
        from,
    }
}

/// Builds the `Ended` message of an attempt.
#[must_use]
pub fn end_message(launch: &AttemptLaunch, report: &AttemptEndReport) -> FromStarter {
    FromStarter::Ended(EndReport {
        subtask: launch.subtask,
        attempt: launch.attempt,
        outcome: report.outcome,
        ran_ns: report.ran_ns,
        stopped: report.stopped,
        checkpoint: report.checkpoint,
        progress_cells: report.progress_cells,
        result: report.result,
        oom_seen: report.memory_short,
        usage: report.usage,
    })
}

/// All live attempts of this starter.
#[derive(Default, Debug)]
pub struct AttemptTable {
    entries: SlotMap<AttemptKey, AttemptEntry>,
    by_pid: HashMap<Pid, AttemptKey>,
    /// The attempts whose main process is reaped while other processes of its group are left, by process group.
    by_leftover_group: HashMap<Pid, AttemptKey>,
    by_subtask: HashMap<SubtaskId, AttemptKey>,
    local_ranks: LocalRankAllocator,
    serial: u64,
    /// Ranks are stopped by SIGSTOP, because dcrun is stopped by its terminal or an operator has suspended the job.
    is_frozen: bool,
    /// The start of the current pause of the ranks.
    paused_at: Option<Instant>,
}

impl AttemptTable {
    /// Adds an attempt; `None` when the subtask has one already.
    pub fn add(&mut self, launch: Box<AttemptLaunch>) -> Option<AttemptKey> {
        if self.by_subtask.contains_key(&launch.subtask) {
            return None;
        }
        self.serial += 1;
        let subtask = launch.subtask;
        let ahead =
            launch.predecessor.and_then(|(subtask, attempt)| self.get(self.find_attempt(subtask, attempt)?));
        let local_rank = self.local_ranks.acquire(launch.rank, ahead.map(|ahead| ahead.local_rank));
        let key = self.entries.insert(AttemptEntry {
            launch,
            granted_devices: None,
            local_rank,
            state: AttemptState::Following,
            successor: None,
            predecessor: None,
            serial: self.serial,
            restart_checkpoint: None,
            process: None,
            cgroup: None,
            is_start_reported: false,
            stop_signal: 0,
            is_over_time_limit: false,
            has_own_sigstop: false,
            was_killed: false,
            grace_end: None,
            checkpoint_requested_at: None,
            last_checkpoint: None,
            wants_input_at: None,
            forced_failure: None,
            direct_files: Vec::new(),
            report: None,
            leftovers: None,
            stdin_pipe: None,
            stderr: None,
            meter: AttemptMeter::default(),
            outputs: Default::default(),
            paused: Duration::ZERO,
            footprint: None,
            suspended_wrappers: Default::default(),
            suspension: Default::default(),
        });
        self.by_subtask.insert(subtask, key);
        Some(key)
    }

    /// The serial number (position in launch order) of the newest attempt.
    #[must_use]
    pub fn newest_serial(&self) -> u64 {
        self.serial
    }

    #[must_use]
    pub fn get(&self, key: AttemptKey) -> Option<&AttemptEntry> {
        self.entries.get(key)
    }

    pub fn get_mut(&mut self, key: AttemptKey) -> Option<&mut AttemptEntry> {
        self.entries.get_mut(key)
    }

    /// The state of an attempt; one that has left the table is over.
    #[must_use]
    pub fn state(&self, key: AttemptKey) -> AttemptState {
        match self.get(key) {
            Some(entry) => entry.state,
            None => AttemptState::Over,
        }
    }

    #[must_use]
    pub fn process(&self, key: AttemptKey) -> Option<RankProcess> {
        self.get(key)?.process
    }

    /// The pid of an attempt's main process, unless that is reaped: then the pid may belong to another process.
    #[must_use]
    pub fn unreaped_pid(&self, key: AttemptKey) -> Option<Pid> {
        let pid = self.process(key)?.pid;
        if self.find_by_pid(pid) == Some(key) { Some(pid) } else { None }
    }

    pub fn set_report(&mut self, key: AttemptKey, report: AttemptEndReport) {
        if let Some(entry) = self.get_mut(key) {
            entry.report = Some(report);
        }
    }

    /// Records why an attempt's process could not be created; returns the event that ends the attempt.
    pub fn record_launch_failure(&mut self, key: AttemptKey, refused: ProcessLaunchError) -> AttemptEvent {
        self.set_report(key, AttemptEndReport::from_outcome(launch_failure(refused)));
        AttemptEvent::Refused
    }

    pub fn set_stop_signal(&mut self, key: AttemptKey, signal: u8) {
        if let Some(entry) = self.get_mut(key) {
            entry.stop_signal = signal;
        }
    }

    /// Records the outcome of a gang's attempt that will not start, so that [`AttemptEvent::Refused`] ends it. Returns
    /// false if the attempt has a process after all.
    pub fn record_unstarted(&mut self, key: AttemptKey, outcome: Outcome, stopped: bool) -> bool {
        let Some(entry) = self.get_mut(key).filter(|entry| entry.process.is_none()) else { return false };
        if matches!(entry.state, AttemptState::Following | AttemptState::Picking) {
            entry.state = AttemptState::Launching;
        }
        entry.report = Some(AttemptEndReport { stopped, ..AttemptEndReport::from_outcome(outcome) });
        true
    }

    /// Writes a message of dc to the standard error of a script that runs.
    pub fn write_to_script_stderr(&self, key: AttemptKey, text: &str) {
        if let Some(mut stderr) = self.get(key).and_then(|entry| entry.stderr.as_ref()) {
            // A failed write is harmless: the job's state and the accounting record the same fact.
            let _ = stderr.write_all(format!("dc: {text}\n").as_bytes());
        }
    }

    #[must_use]
    pub fn is_frozen(&self) -> bool {
        self.is_frozen
    }

    /// Whether an attempt is stopped with all ranks, or is a task that is suspended by itself.
    #[must_use]
    pub fn is_stopped(&self, key: AttemptKey) -> bool {
        self.is_frozen || matches!(self.get(key), Some(entry) if entry.suspension.since.is_some())
    }

    /// Whether all ranks are paused, for their lease or for an operator.
    #[must_use]
    pub fn is_paused(&self) -> bool {
        self.paused_at.is_some()
    }

    pub fn set_frozen(&mut self, is_frozen: bool) {
        self.is_frozen = is_frozen;
    }

    /// The current time for the ranks' clocks, which stop during a pause.
    #[must_use]
    pub fn rank_clock(&self) -> Instant {
        self.paused_at.unwrap_or_else(Instant::now)
    }

    pub fn stop_clocks(&mut self) {
        self.paused_at = Some(Instant::now());
    }

    /// Shifts the ranks' clocks past the pause; returns its length.
    pub fn restart_clocks(&mut self) -> Duration {
        let Some(paused_at) = self.paused_at.take() else { return Duration::ZERO };
        let length = paused_at.elapsed();
        for entry in self.entries.values_mut() {
            entry.shift_by_pause(length);
        }
        length
    }

    pub fn set_process(&mut self, key: AttemptKey, process: RankProcess) {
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
    pub fn track_leftover_group(&mut self, pid: Pid) {
        if let Some(key) = self.by_pid.remove(&pid) {
            self.by_leftover_group.insert(pid, key);
        }
    }

    /// Stops tracking the process group of an attempt's leftovers.
    pub fn forget_group(&mut self, leader: Pid, key: AttemptKey) {
        if self.by_leftover_group.get(&leader) == Some(&key) {
            self.by_leftover_group.remove(&leader);
        }
    }

    /// The attempt to which a process group belongs.
    #[must_use]
    pub fn find_by_group(&self, leader: Pid) -> Option<AttemptKey> {
        self.find_by_pid(leader).or_else(|| self.by_leftover_group.get(&leader).copied())
    }

    /// The attempts whose process is reaped while others of its group may be left.
    #[must_use]
    pub fn keys_with_leftovers(&self) -> Vec<AttemptKey> {
        self.by_leftover_group.values().copied().collect()
    }

    #[must_use]
    pub fn find_by_pid(&self, pid: Pid) -> Option<AttemptKey> {
        self.by_pid.get(&pid).copied()
    }

    /// Finds this attempt of the subtask, if it is live.
    #[must_use]
    pub fn find_attempt(&self, subtask: SubtaskId, attempt: Attempt) -> Option<AttemptKey> {
        let key = *self.by_subtask.get(&subtask)?;
        if self.entries.get(key)?.launch.attempt == attempt { Some(key) } else { None }
    }

    /// Finds the subtask's live attempt, whatever its number.
    #[must_use]
    pub fn find_by_subtask(&self, subtask: SubtaskId) -> Option<AttemptKey> {
        self.by_subtask.get(&subtask).copied()
    }

    #[must_use]
    pub fn keys(&self) -> Vec<AttemptKey> {
        self.entries.keys().collect()
    }

    /// Returns the last of the attempts that wait, one after another, for this attempt's rank slot; the attempt itself
    /// if none waits.
    #[must_use]
    pub fn last_successor(&self, key: AttemptKey) -> AttemptKey {
        let mut last = key;
        while let Some(entry) = self.get(last)
            && let Some(successor) = entry.successor
            && self.state(successor).holds_cores()
        {
            last = successor;
        }
        last
    }

    /// Makes an attempt wait for the end of another.
    pub fn link_successor(&mut self, ahead: AttemptKey, successor: AttemptKey) {
        if let Some(entry) = self.entries.get_mut(ahead) {
            entry.successor = Some(successor);
        }
        if let Some(entry) = self.entries.get_mut(successor) {
            entry.predecessor = Some(ahead);
        }
    }

    /// Unlinks an attempt's successor, and returns it if it may start. If the attempt was itself still waiting for a
    /// predecessor, the successor waits for that one instead.
    pub fn take_successor(&mut self, key: AttemptKey) -> Option<AttemptKey> {
        let entry = self.entries.get_mut(key)?;
        let successor = entry.successor.take()?;
        if let Some(ahead) = entry.predecessor
            && self.waits_for(key, ahead)
        {
            self.link_successor(ahead, successor);
            return None;
        }
        Some(successor)
    }

    /// Whether an attempt is the successor of `ahead`, and that still has its rank slot and cores.
    #[must_use]
    pub fn waits_for(&self, key: AttemptKey, ahead: AttemptKey) -> bool {
        matches!(self.get(ahead), Some(entry) if entry.successor == Some(key) && entry.state.holds_cores())
    }

    /// The attempts that have processes, up to this position in launch order.
    pub fn running_up_to(&self, serial: u64) -> impl Iterator<Item = AttemptKey> {
        let has_process = |entry: &AttemptEntry| entry.process.is_some() && entry.state.holds_cores();
        let running =
            self.entries.iter().filter(move |(_, entry)| entry.serial <= serial && has_process(entry));
        running.map(|(key, _)| key)
    }

    /// Removes an attempt that is over.
    pub fn remove(&mut self, key: AttemptKey) -> Option<AttemptEntry> {
        let entry = self.entries.remove(key)?;
        self.by_subtask.remove(&entry.launch.subtask);
        self.local_ranks.release(entry.launch.rank);
        Some(entry)
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn values(&self) -> impl Iterator<Item = &AttemptEntry> {
        self.entries.values()
    }

    pub fn drain(&mut self) -> Vec<AttemptEntry> {
        self.by_pid.clear();
        self.by_leftover_group.clear();
        self.by_subtask.clear();
        self.local_ranks = LocalRankAllocator::default();
        self.entries.drain().map(|(_, entry)| entry).collect()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }
}
