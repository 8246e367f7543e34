//! Processes that a rank leaves running when its own process ends: `tee` behind a shell, a command without `wait`, a
//! program behind a shell that died of the signal meant for both. They get a grace period, and are then killed and
//! reported.

use super::orphans::{OrphanContext, OrphanTracker};
use super::pipe_readers::find_pipe_readers;
use super::processes::ProcessFinder;
use super::unkillable::KilledProcesses;
use crate::control::socket::ControlSocket;
use crate::gang::LocalGang;
use crate::job::StarterJob;
use crate::table::meter::AttemptMeter;
use crate::table::state_machine::{AttemptEvent, AttemptState};
use crate::table::waits::LeftoverActivity;
use crate::table::{AttemptEntry, AttemptKey, AttemptTable};
use crate::timers::{StarterTimer, StarterTimers};
use dc_host::launch::ProcessLauncher;
use dc_host::process::activity::ProcessActivity;
use dc_host::process::syscalls::signal_process;
use dc_host::process::tree;
use dc_model::wire::{FromStarter, OutputSink};
use dc_model::{LaunchStage, Outcome};
use dc_sys::files::escaped;
use nix::errno::Errno;
use nix::libc::{SIGCONT, SIGINT, SIGKILL};
use nix::unistd::Pid;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

/// Interval at which leftover processes are checked.
const LEFTOVER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest interval over which the activity of leftover processes is measured, however short the grace period is.
const LEFTOVER_CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Maximum number of leftover processes that one notice to the user names.
const PROCESSES_PER_NOTICE_MAX: usize = 5;
/// How often a snapshot of leftover processes is taken while they keep changing.
const SNAPSHOT_TRIES_MAX: u32 = 8;
/// The end of each notice that names killed processes.
pub const KILLED_PROCESSES_NOTICE: &str = "`wait` in a script waits for what it has started";

/// What follows from a check of an attempt's leftover processes.
#[derive(Clone, Copy, Debug)]
pub enum LeftoverVerdict {
    /// The processes are busy, and the attempt was to be stopped with this signal.
    Stop(u8),
    Event(AttemptEvent),
    /// The script's processes have become busy or idle, which decides whether its exit status belongs on disk.
    SaveEndReports,
}

/// Tracks the processes that outlive their rank or their SIGKILL, and tells the user of them.
#[derive(Debug)]
pub struct LeftoverProcesses {
    orphans: OrphanTracker,
    killed: KilledProcesses,
}

impl LeftoverProcesses {
    /// Must be called by the process's first thread, as [`OrphanTracker::new`] explains.
    pub fn new() -> Self {
        Self { orphans: OrphanTracker::new(), killed: KilledProcesses::default() }
    }

    pub fn finder<'a>(&'a mut self, job: &StarterJob, gang: Option<&'a LocalGang>) -> ProcessFinder<'a> {
        ProcessFinder::new(&mut self.orphans, job, gang)
    }

    /// Requests a scan for orphans, because a process has ended.
    pub fn request_scan(&mut self) {
        self.orphans.request_scan();
    }

    /// Returns whether a scan was requested since the last call.
    pub fn take_scan_request(&mut self) -> bool {
        self.orphans.take_scan_request()
    }

    pub fn are_all_reaped(&mut self) -> bool {
        self.orphans.is_empty()
    }

    /// Reaps the main process of an attempt whose other processes still run, and goes on tracking its group.
    pub fn reap_main_process(
        &mut self,
        key: AttemptKey,
        table: &mut AttemptTable,
        launcher: &mut ProcessLauncher,
    ) {
        let Some(entry) = table.get_mut(key) else { return };
        let Some(process) = entry.process else { return };
        entry.reap_main_process(process.pid);
        table.track_leftover_group(process.pid);
        launcher.release_context(process.pid);
        self.orphans.request_scan();
    }

    /// Reaps an orphan that has ended, and adds its usage to its attempt's.
    pub fn reap_orphan(&mut self, pid: Pid, table: &mut AttemptTable) {
        let owner = self.orphans.owner_of_zombie(pid, table);
        let usage = AttemptMeter::reap_other_process(pid);
        if let Some(entry) = owner.and_then(|key| table.get_mut(key)) {
            entry.meter.add(usage);
        }
        self.orphans.forget(pid);
    }

    /// Reassigns orphans when a persistent worker moves from one attempt to the next.
    pub fn transfer_orphans(
        &mut self,
        from: AttemptKey,
        to: AttemptKey,
        job: &StarterJob,
        table: &AttemptTable,
    ) {
        let context = OrphanContext { table, job: Some(job.uuid), launcher: None, container: None };
        self.orphans.reassign_orphans(from, to, context);
    }

    pub fn kill_orphans_of_ended_attempts(
        &mut self,
        job: &StarterJob,
        gang: Option<&LocalGang>,
        table: &AttemptTable,
        timers: &mut StarterTimers,
    ) {
        let context = OrphanContext {
            table,
            job: Some(job.uuid),
            launcher: gang.and_then(LocalGang::launcher_pid),
            container: job.container_keeper(),
        };
        if self.orphans.kill_orphans_of_ended_attempts(context) {
            self.on_killed(timers);
        }
    }

    /// Schedules a look at whether processes that have got SIGKILL do end.
    pub fn on_killed(&mut self, timers: &mut StarterTimers) {
        self.killed.on_killed(timers);
    }

    /// Returns a report for each process that has outlived its SIGKILL.
    pub fn check_killed(
        &mut self,
        job: &StarterJob,
        table: &AttemptTable,
        timers: &mut StarterTimers,
    ) -> Vec<FromStarter> {
        let job_id = match &job.hello.placement {
            Some(placement) => placement.job,
            None => 0,
        };
        self.killed.check(job_id, table, timers)
    }

    /// Lists idle leftover processes for the user. They fail the attempt if they hold its result open, or may hold its
    /// output.
    pub fn report_idle(
        &mut self,
        key: AttemptKey,
        is_result_open: bool,
        job: &StarterJob,
        gang: Option<&LocalGang>,
        table: &mut AttemptTable,
        control: &mut ControlSocket,
    ) {
        let mut finder = ProcessFinder::new(&mut self.orphans, job, gang);
        let (readers, _) = split_off_pipe_readers(&mut finder, table, key);
        // A process that has detached itself was not meant to write the result.
        let killed = if is_result_open && finder.has_leftovers_in_group(table, key) {
            mark_attempt_failed(table, key, LaunchStage::Result, Errno::EPIPE);
            Killed::WithResultOpen
        } else if !readers.is_empty() {
            mark_attempt_failed(table, key, LaunchStage::Output, Errno::EPIPE);
            Killed::WithPipeOpen
        } else {
            Killed::Idle
        };
        report(&finder.leftovers(table, key), killed, table, key, job, control);
    }
}

/// Whether dc has asked an attempt to end. SIGCONT only lets a rank finish after another one has failed.
fn is_signalled(entry: &AttemptEntry) -> bool {
    entry.state == AttemptState::Stopping && i32::from(entry.stop_signal) != SIGCONT
}

/// Whether leftover processes of an ended attempt are to be waited for.
pub fn are_awaited(finder: &mut ProcessFinder<'_>, table: &AttemptTable, key: AttemptKey) -> bool {
    let Some(entry) = table.get(key) else { return false };
    if !matches!(entry.state, AttemptState::Launching | AttemptState::Running | AttemptState::Stopping) {
        return false;
    }
    if is_signalled(entry) || !finder.is_gang_member(key) {
        return !finder.leftovers(table, key).is_empty();
    }
    if finder.spawned(key).is_empty() {
        let (readers, _) = split_off_pipe_readers(finder, table, key);
        return !readers.is_empty();
    }
    // Spawned processes are not waited for after their rank's own failure.
    let has_failed = entry.report.is_some() && !entry.has_succeeded();
    entry.state.is_stopped_by_dc() || !has_failed
}

/// An attempt's leftover processes and their descendants: those that read a pipe, and the others.
fn split_off_pipe_readers(
    finder: &mut ProcessFinder<'_>,
    table: &AttemptTable,
    key: AttemptKey,
) -> (Vec<Pid>, Vec<Pid>) {
    let mut roots = Vec::new();
    let mut processes = Vec::new();
    // A process that ends during the snapshot leaves children that the snapshot lacks.
    for _ in 0..SNAPSHOT_TRIES_MAX {
        let current = finder.leftovers(table, key);
        if current == roots {
            break;
        }
        processes = tree::snapshot_with_pipes(&current);
        roots = current;
    }
    let stdin = table.get(key).and_then(|entry| entry.stdin_pipe);
    let mut readers = Vec::new();
    let mut others = Vec::new();
    for (process, is_reader) in processes.iter().zip(find_pipe_readers(&processes, stdin)) {
        if is_reader {
            readers.push(process.pid);
        } else {
            others.push(process.pid);
        }
    }
    (readers, others)
}

/// Kills what the rank of a gang has left behind, except for the readers of pipes, which the rest may hold open.
pub fn kill_unawaited(
    finder: &mut ProcessFinder<'_>,
    table: &AttemptTable,
    key: AttemptKey,
    job: &StarterJob,
    control: &mut ControlSocket,
) {
    let Some(entry) = table.get(key) else { return };
    if !finder.is_gang_member(key) || is_signalled(entry) || !finder.spawned(key).is_empty() {
        return;
    }
    let (_, others) = split_off_pipe_readers(finder, table, key);
    if has_exited_by_itself(entry) {
        report(&others, Killed::Unawaited, table, key, job, control);
    }
    kill(&others);
}

/// Names the processes that go with this attempt although they have left its group and cleared their environment.
pub fn report_untraced(
    finder: &mut ProcessFinder<'_>,
    table: &AttemptTable,
    key: AttemptKey,
    job: &StarterJob,
    control: &mut ControlSocket,
) {
    if table.get(key).is_some_and(has_exited_by_itself) {
        report(&finder.untraced(table, key), Killed::Unawaited, table, key, job, control);
    }
}

/// A signal for a rank takes its other processes with it, which is not worth a notice.
fn has_exited_by_itself(entry: &AttemptEntry) -> bool {
    let has_exited = matches!(entry.report, Some(report) if matches!(report.outcome, Outcome::Exited(_)));
    has_exited && !entry.state.is_stopped_by_dc()
}

fn kill(processes: &[Pid]) {
    for pid in processes {
        let _ = signal_process(*pid, SIGKILL as u8);
    }
}

/// The event, if any, for an attempt with leftover processes after some process has ended.
pub fn scan(finder: &mut ProcessFinder<'_>, table: &AttemptTable, key: AttemptKey) -> Option<AttemptEvent> {
    let left = finder.leftovers(table, key);
    if left.is_empty() {
        return Some(AttemptEvent::Exited);
    }
    let entry = table.get(key)?;
    let was_interrupted = entry.state == AttemptState::Leaving && i32::from(entry.stop_signal) == SIGINT;
    if was_interrupted && left.into_iter().all(ignores_sigint) {
        // All leftovers ignore SIGINT: waiting for half of the grace period would gain nothing.
        return Some(AttemptEvent::HalfGraceOver);
    }
    None
}

/// Begins to check the leftover processes of an attempt.
pub fn watch(
    finder: &mut ProcessFinder<'_>,
    table: &mut AttemptTable,
    key: AttemptKey,
    job: &StarterJob,
    timers: &mut StarterTimers,
) {
    let work = ProcessActivity::measure(&finder.leftovers(table, key));
    let now = Instant::now();
    let Some(entry) = table.get_mut(key) else { return };
    let activity =
        LeftoverActivity { since: now, last_checked: now, work, was_busy: false, are_writers_killed: false };
    schedule_check(&activity, key, now, job, timers);
    entry.leftovers = Some(activity);
}

fn schedule_check(
    left: &LeftoverActivity,
    key: AttemptKey,
    now: Instant,
    job: &StarterJob,
    timers: &mut StarterTimers,
) {
    let at = (now + LEFTOVER_CHECK_INTERVAL).min(left.since + leftover_grace(job));
    timers.set(at, StarterTimer::CheckLeftovers(key));
}

fn leftover_grace(job: &StarterJob) -> Duration {
    job.leftover_grace.max(LEFTOVER_CHECK_INTERVAL_MIN)
}

/// Checks whether leftover processes are still busy, and whether their grace period has passed.
pub fn check(
    finder: &mut ProcessFinder<'_>,
    table: &mut AttemptTable,
    key: AttemptKey,
    now: Instant,
    job: &StarterJob,
    timers: &mut StarterTimers,
    control: &mut ControlSocket,
) -> Option<LeftoverVerdict> {
    if table.state(key) != AttemptState::Lingering {
        return None;
    }
    let work = ProcessActivity::measure(&finder.leftovers(table, key));
    let is_untimed = table.is_stopped(key) || !finder.spawned(key).is_empty();
    let entry = table.get_mut(key)?;
    let is_to_stop = entry.stop_signal != 0;
    // What is left of a gang's rank is a filter with output still to deliver, even if it waits for something.
    let is_filter = !is_to_stop && finder.is_gang_member(key);
    let left = entry.leftovers.as_mut()?;
    let is_active = is_filter || work.has_changed(&left.work);
    let is_busy = is_filter || work.has_worked_since(&left.work, now - left.last_checked);
    let was_saved = left.age_if_not_busy().is_some();
    left.last_checked = now;
    left.work = work;
    left.was_busy = is_busy;
    if is_to_stop && is_busy {
        return Some(LeftoverVerdict::Stop(entry.stop_signal));
    }
    if is_to_stop {
        return Some(LeftoverVerdict::Event(AttemptEvent::Idle));
    }
    if is_untimed {
        // Frozen processes cannot work, and spawned ones belong to the job: the time starts again.
        left.since = now;
    } else if !is_active || now >= left.since + leftover_grace(job) {
        if is_busy {
            return Some(LeftoverVerdict::Event(AttemptEvent::Overdue));
        }
        if let_readers_finish(finder, table, key, now, job, timers, control) {
            return None;
        }
        return Some(LeftoverVerdict::Event(AttemptEvent::Idle));
    }
    schedule_check(left, key, now, job, timers);
    if job.is_script() && was_saved != left.age_if_not_busy().is_some() {
        return Some(LeftoverVerdict::SaveEndReports);
    }
    None
}

/// Kills idle leftover processes that may keep a reader such as tee from seeing the end of its pipe, and gives the reader
/// a grace period of its own. Returns whether there are both.
fn let_readers_finish(
    finder: &mut ProcessFinder<'_>,
    table: &mut AttemptTable,
    key: AttemptKey,
    now: Instant,
    job: &StarterJob,
    timers: &mut StarterTimers,
    control: &mut ControlSocket,
) -> bool {
    // A killed writer would leave a result truncated.
    if job.hello.streams.stdout == OutputSink::Result || job.hello.options.output_is_result {
        return false;
    }
    let (readers, others) = split_off_pipe_readers(finder, table, key);
    let Some(left) = table.get_mut(key).and_then(|entry| entry.leftovers.as_mut()) else { return false };
    if readers.is_empty() || others.is_empty() || left.are_writers_killed {
        return false;
    }
    left.are_writers_killed = true;
    left.since = now;
    schedule_check(left, key, now, job, timers);
    report(&others, Killed::Idle, table, key, job, control);
    kill(&others);
    true
}

/// Whether leftover processes have worked since their last check, or in the interval before it.
pub fn are_busy(finder: &mut ProcessFinder<'_>, table: &AttemptTable, key: AttemptKey) -> bool {
    let work = ProcessActivity::measure(&finder.leftovers(table, key));
    let Some(left) = table.get(key).and_then(|entry| entry.leftovers.as_ref()) else { return false };
    left.was_busy || work.has_worked_since(&left.work, LEFTOVER_CHECK_INTERVAL)
}

/// Lists the busy leftover processes for the user, and fails the attempt.
pub fn report_overdue(
    finder: &mut ProcessFinder<'_>,
    table: &mut AttemptTable,
    key: AttemptKey,
    job: &StarterJob,
    control: &mut ControlSocket,
) {
    mark_attempt_failed(table, key, LaunchStage::Output, Errno::ETIME);
    report(&finder.leftovers(table, key), Killed::Busy, table, key, job, control);
}

/// The state in which leftover processes were killed.
#[derive(Clone, Copy, Debug)]
enum Killed {
    Unawaited,
    Idle,
    WithResultOpen,
    WithPipeOpen,
    Busy,
}

/// Names killed processes to dcrun and in the attempt's standard error, which is all that an unattended job has.
fn report(
    processes: &[Pid],
    killed: Killed,
    table: &AttemptTable,
    key: AttemptKey,
    job: &StarterJob,
    control: &mut ControlSocket,
) {
    let Some(entry) = table.get(key).filter(|_| !processes.is_empty()) else { return };
    let count = processes.len();
    let mut names: Vec<String> =
        processes.iter().copied().take(PROCESSES_PER_NOTICE_MAX).map(describe_process).collect();
    if count > PROCESSES_PER_NOTICE_MAX {
        names.push(format!("{} more", count - PROCESSES_PER_NOTICE_MAX));
    }
    let names = names.join(", ");
    let (noun, were) = if count == 1 { ("process", "was") } else { ("processes", "were") };
    let grace_s = leftover_grace(job).as_secs_f64();
    let fate = match killed {
        Killed::Unawaited => format!("killed: {names}"),
        Killed::Idle => format!("idle, and {were} killed: {names}"),
        Killed::WithResultOpen => format!(
            "idle, with standard output (the result) still open, and {were} killed: {names}; the result may be \
             truncated: the attempt has failed"
        ),
        Killed::WithPipeOpen => format!(
            "idle, with a pipe still open, and {were} killed: {names}; output may be missing: the attempt has failed"
        ),
        Killed::Busy => {
            format!("still running {grace_s} s later, and {were} killed: {names}; the attempt has failed")
        }
    };
    let left = format!("left {count} {noun} behind, which {were} {fate}; {KILLED_PROCESSES_NOTICE}");
    let notice = format!("subtask {} (rank {}) {left}", entry.launch.subtask, entry.launch.rank);
    if job.is_script() {
        table.write_to_script_stderr(key, &format!("the script has {left}"));
    } else {
        job.files.append_to_stderr_file(&entry.launch, &format!("dc: {notice}\n"));
    }
    control.send_notice(notice);
}

fn mark_attempt_failed(table: &mut AttemptTable, key: AttemptKey, stage: LaunchStage, errno: Errno) {
    if let Some(entry) = table.get_mut(key)
        && entry.has_succeeded()
    {
        entry.forced_failure.get_or_insert((stage, errno as i32));
    }
}

/// Whether a process ignores SIGINT, as shells arrange for what is started with `&`.
fn ignores_sigint(pid: Pid) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let ignored =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.unwrap_or(0) & 1 << (SIGINT - 1) != 0
}

pub(super) fn describe_process(pid: Pid) -> String {
    let name = std::fs::read(format!("/proc/{pid}/comm")).unwrap_or_default();
    format!("{} (pid {pid})", escaped(OsStr::from_bytes(name.trim_ascii_end())))
}
