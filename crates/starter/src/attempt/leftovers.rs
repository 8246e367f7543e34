//! Processes that a rank leaves running when its own process ends: `tee` behind a shell, a command without `wait`, a
//! program behind a shell that died of the signal meant for both. They get a grace period, and are then killed and
//! reported.

use super::orphans::OrphanContext;
use super::pipe_readers::find_pipe_readers;
use super::state_machine::{AttemptEvent, AttemptState};
use super::table::{AttemptEntry, AttemptKey};
use crate::Starter;
use crate::timers::StarterTimer;
use dc_host::process::activity::ProcessActivity;
use dc_host::process::syscalls::{signal_group, signal_process};
use dc_host::process::tree;
use dc_host::process::usage::ProcessTreeUsage;
use dc_model::LaunchStage;
use dc_model::usage::UsageTotals;
use dc_sys::files::escaped;
use nix::errno::Errno;
use nix::libc::{SIGCONT, SIGINT, SIGKILL};
use nix::unistd::{Pid, getpgid};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

/// Interval at which leftover processes are checked.
const LEFTOVER_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Shortest interval over which the activity of leftover processes is measured, however short the grace period is.
const LEFTOVER_CHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Maximum number of leftover processes that one notice to the user names.
const PROCESSES_PER_NOTICE_MAX: usize = 5;
/// How many attempts get a notice about idle leftovers. Every subtask of a job may leave the same agent behind.
const LEFTOVER_NOTICES_MAX: u32 = 10;
/// How often a snapshot of leftover processes is taken while they keep changing.
const SNAPSHOT_TRIES_MAX: u32 = 8;
/// Part of the notice that a process such as gzip was killed before the end of its input or output.
pub const KILLED_READER_NOTICE: &str = "a pipe was still open, so output may be missing";

/// The activity of an attempt's leftover processes, as of the last check.
#[derive(Clone, Debug)]
pub struct LeftoverActivity {
    since: Instant,
    last_checked: Instant,
    work: ProcessActivity,
    was_busy: bool,
}

impl LeftoverActivity {
    /// The time since the main process ended, if the last check has found no work that the attempt would lose.
    #[must_use]
    pub fn age_if_not_busy(&self) -> Option<Duration> {
        (self.last_checked > self.since && !self.was_busy).then(|| self.since.elapsed())
    }

    pub fn shift_by_pause(&mut self, pause: Duration) {
        self.since += pause;
        self.last_checked += pause;
    }
}

impl Starter {
    /// The starter's children that belong to an attempt.
    pub(crate) fn attempt_processes(&mut self, key: AttemptKey) -> Vec<Pid> {
        let leader = self.table.get(key).and_then(|entry| Some(entry.process?.pid));
        let leader = leader.filter(|pid| self.table.find_by_pid(*pid) == Some(key));
        leader.into_iter().chain(self.leftover_pids(key)).collect()
    }

    /// Records the usage of an attempt whose processes are about to be signalled. A shell that dies does not wait for
    /// its children, and killed leftovers may be reaped after the attempt's end.
    pub(crate) fn sample_usage(&mut self, key: AttemptKey) {
        let roots = self.attempt_processes(key);
        let usage = ProcessActivity::measure(&roots).usage();
        let io = ProcessTreeUsage::measure(&roots).totals;
        if let Some(entry) = self.table.get_mut(key) {
            let totals = UsageTotals { cpu_us: usage.cpu_us, rank_peak_bytes: usage.peak_bytes, ..io };
            entry.meter.on_measured(totals.plus(entry.reaped_usage(&roots)));
        }
    }

    fn leftover_pids(&mut self, key: AttemptKey) -> Vec<Pid> {
        let kin = OrphanContext {
            table: &self.table,
            job: self.job.as_ref().map(|job| job.uuid),
            launcher: self.gang.as_ref().and_then(crate::gang::LocalGang::launcher),
            container: self.container.as_ref().and_then(crate::container::JobContainer::keeper),
        };
        [self.orphans.owned_by(key, kin), self.spawned_pids(key)].concat()
    }

    /// Reassigns orphans when a persistent worker moves from one attempt to the next.
    pub(crate) fn transfer_orphans(&mut self, from: AttemptKey, to: AttemptKey) {
        let kin = OrphanContext {
            table: &self.table,
            job: self.job.as_ref().map(|job| job.uuid),
            launcher: None,
            container: None,
        };
        self.orphans.reassign_orphans(from, to, kin);
    }

    /// Whether leftover processes of an ended attempt are to be waited for.
    pub(crate) fn has_leftovers_to_await(&mut self, key: AttemptKey) -> bool {
        let is_waited_for = self.table.get(key).is_some_and(|entry| {
            matches!(entry.state, AttemptState::Launching | AttemptState::Running | AttemptState::Stopping)
        });
        // SIGCONT only lets a rank finish after another one has failed.
        let is_signalled = |entry: &AttemptEntry| {
            entry.state == AttemptState::Stopping && i32::from(entry.stop_signal) != SIGCONT
        };
        if !is_waited_for || !self.is_gang_member(key) || self.table.get(key).is_some_and(is_signalled) {
            return is_waited_for && !self.leftover_pids(key).is_empty();
        }
        if self.spawned_pids(key).is_empty() {
            return self.keep_only_pipe_readers(key);
        }
        // Spawned processes are not waited for after their rank's own failure.
        let has_failed = self.table.get(key).is_some_and(|entry| {
            !entry.state.is_stopped_by_dc() && entry.report.is_some_and(|report| !report.outcome.is_success())
        });
        !has_failed
    }

    /// An attempt's leftover processes and their descendants: those that read a pipe, and the others.
    fn split_off_pipe_readers(&mut self, key: AttemptKey) -> (Vec<Pid>, Vec<Pid>) {
        let (mut roots, mut processes) = (Vec::new(), Vec::new());
        // A process that ends during the snapshot leaves children that the snapshot lacks.
        for _ in 0..SNAPSHOT_TRIES_MAX {
            let current = self.leftover_pids(key);
            if current == roots {
                break;
            }
            (processes, roots) = (tree::snapshot_with_pipes(&current), current);
        }
        let is_reader = find_pipe_readers(&processes, self.table.get(key).and_then(|entry| entry.stdin_pipe));
        let with = |wanted| {
            processes.iter().zip(&is_reader).filter(|it| *it.1 == wanted).map(|it| it.0.pid).collect()
        };
        (with(true), with(false))
    }

    /// Returns whether any leftover process reads a pipe. If so it kills the others, which may hold that pipe open.
    fn keep_only_pipe_readers(&mut self, key: AttemptKey) -> bool {
        let (readers, others) = self.split_off_pipe_readers(key);
        if !readers.is_empty() {
            others.into_iter().for_each(|pid| _ = signal_process(pid, SIGKILL as u8));
        }
        !readers.is_empty()
    }

    /// Checks for new orphans, and for attempts that have no processes left. Called after processes have ended.
    pub(crate) fn scan_orphans(&mut self) {
        for key in self.table.keys_with_leftovers() {
            let left = self.leftover_pids(key);
            let was_interrupted = self.table.get(key).is_some_and(|entry| {
                entry.state == AttemptState::Leaving && i32::from(entry.stop_signal) == SIGINT
            });
            if left.is_empty() {
                self.on_attempt_event(key, AttemptEvent::Exited);
            } else if was_interrupted && left.iter().all(|pid| ignores_sigint(*pid)) {
                // All leftovers ignore SIGINT: waiting for half of the grace period would gain nothing.
                self.on_attempt_event(key, AttemptEvent::HalfGraceOver);
            }
        }
        let kin = OrphanContext {
            table: &self.table,
            job: self.job.as_ref().map(|job| job.uuid),
            launcher: self.gang.as_ref().and_then(crate::gang::LocalGang::launcher),
            container: self.container.as_ref().and_then(crate::container::JobContainer::keeper),
        };
        if self.orphans.kill_orphans_of_ended_attempts(kin) {
            self.killed.on_killed(&mut self.timers);
        }
    }

    pub(crate) fn reap_main_process(&mut self, key: AttemptKey) {
        let Some(pid) = self.table.get(key).and_then(|entry| Some(entry.process?.pid)) else { return };
        self.table.get_mut(key).into_iter().for_each(|entry| entry.reap_main_process(pid));
        self.table.track_leftover_group(pid);
        self.launcher.release_context(pid);
        self.orphans.request_scan();
        let successor = self.table.get(key).and_then(|entry| entry.successor);
        if successor
            .and_then(|key| self.table.get(key))
            .is_some_and(|entry| entry.state == AttemptState::Held)
        {
            self.unblocked_attempts.extend(self.table.take_successor(key));
        }
    }

    pub(crate) fn watch_leftovers(&mut self, key: AttemptKey) {
        let work = ProcessActivity::measure(&self.leftover_pids(key));
        let now = Instant::now();
        if let Some(entry) = self.table.get_mut(key) {
            entry.leftovers = Some(LeftoverActivity { since: now, last_checked: now, work, was_busy: false });
        }
        self.schedule_leftover_check(key, now);
    }

    fn leftover_grace(&self) -> Duration {
        self.job
            .as_ref()
            .map_or(LEFTOVER_CHECK_INTERVAL, |job| job.leftover_grace)
            .max(LEFTOVER_CHECK_INTERVAL_MIN)
    }

    fn schedule_leftover_check(&mut self, key: AttemptKey, now: Instant) {
        let Some(left) = self.table.get(key).and_then(|entry| entry.leftovers.as_ref()) else { return };
        let at = (now + LEFTOVER_CHECK_INTERVAL).min(left.since + self.leftover_grace());
        self.timers.set(at, StarterTimer::CheckLeftovers(key));
    }

    /// Checks whether leftover processes are still busy, and whether their grace period has passed.
    pub(crate) fn check_leftovers(&mut self, key: AttemptKey, now: Instant) {
        if self.table.get(key).is_none_or(|entry| entry.state != AttemptState::Lingering) {
            return;
        }
        let work = ProcessActivity::measure(&self.leftover_pids(key));
        let (is_untimed, grace) =
            (self.is_frozen || !self.spawned_pids(key).is_empty(), self.leftover_grace());
        let stop = self.table.get(key).map(|entry| entry.stop_signal).filter(|signal| *signal != 0);
        // What is left of a gang's rank is a filter with output still to deliver, even if it waits for something.
        let is_filter = stop.is_none() && self.is_gang_member(key);
        let Some(left) = self.table.get_mut(key).and_then(|entry| entry.leftovers.as_mut()) else { return };
        let is_active = is_filter || work.has_changed(&left.work);
        let workers = is_filter || work.has_worked_since(&left.work, now - left.last_checked);
        let was_saved = left.age_if_not_busy().is_some();
        (left.last_checked, left.work, left.was_busy) = (now, work, workers);
        if let Some(signal) = stop {
            return if workers {
                self.stop_with_signal(key, signal)
            } else {
                self.on_attempt_event(key, AttemptEvent::Idle)
            };
        }
        if is_untimed {
            // Frozen processes cannot work, and spawned ones belong to the job: the time starts again.
            left.since = now;
        } else if !is_active || now >= left.since + grace {
            return self
                .on_attempt_event(key, if workers { AttemptEvent::Overdue } else { AttemptEvent::Idle });
        }
        if was_saved != left.age_if_not_busy().is_some() && self.is_script() {
            self.write_end_reports();
        }
        self.schedule_leftover_check(key, now);
    }

    /// Whether leftover processes have worked since their last check, or in the interval before it.
    pub(crate) fn are_leftovers_busy(&mut self, key: AttemptKey) -> bool {
        let work = ProcessActivity::measure(&self.leftover_pids(key));
        let left = self.table.get(key).and_then(|entry| entry.leftovers.as_ref());
        left.is_some_and(|left| left.was_busy || work.has_worked_since(&left.work, LEFTOVER_CHECK_INTERVAL))
    }

    fn has_leftovers_in_group(&mut self, key: AttemptKey) -> bool {
        let group = self.table.get(key).and_then(|entry| Some(entry.process?.pid));
        self.leftover_pids(key).into_iter().any(|pid| getpgid(Some(pid)).ok() == group)
    }

    /// Signals the process group of an attempt's leftover processes, but only while a member of it is not reaped: until
    /// then its number cannot be reused.
    pub(crate) fn signal_leftovers(&mut self, key: AttemptKey, signals: &[u8]) {
        let Some(group) = self.table.get(key).and_then(|entry| Some(entry.process?.pid)) else { return };
        if self.has_leftovers_in_group(key) {
            for signal in signals {
                let _ = signal_group(group, *signal);
            }
        }
    }

    pub(crate) fn report_idle_leftovers(&mut self, key: AttemptKey) {
        // A process that has detached itself was not meant to write the result.
        if self.drains.is_result_open(key) && self.has_leftovers_in_group(key) {
            self.mark_attempt_failed(key, LaunchStage::Result, Errno::EPIPE);
            let what = "idle, with standard output (the result) still open, and";
            return self.report_leftovers(key, what, "the result may be truncated: the attempt has failed");
        }
        if self.leftover_notice_count < LEFTOVER_NOTICES_MAX {
            self.leftover_notice_count += 1;
            let has_reader = !self.split_off_pipe_readers(key).0.is_empty();
            let then =
                if has_reader { KILLED_READER_NOTICE } else { "the attempt's exit status is unchanged" };
            self.report_leftovers(key, "idle, and", then);
            if has_reader {
                self.write_to_script_stderr(
                    key,
                    &format!("the script has left idle processes behind, which are killed: {then}"),
                );
            }
            if self.leftover_notice_count == LEFTOVER_NOTICES_MAX {
                self.control.send_notice("other subtasks that leave idle processes behind are not reported");
            }
        }
    }

    pub(crate) fn report_overdue_leftovers(&mut self, key: AttemptKey) {
        self.mark_attempt_failed(key, LaunchStage::Output, Errno::ETIME);
        let what = format!("still running {} s later, and", self.leftover_grace().as_secs_f64());
        self.report_leftovers(key, &what, "the attempt has failed");
        let remark = "the script has left busy processes behind, which are killed, so it has failed: end it with `wait`";
        self.write_to_script_stderr(key, remark);
    }

    fn report_leftovers(&mut self, key: AttemptKey, what: &str, then: &str) {
        let left = self.leftover_pids(key);
        let Some(launch) = self.table.get(key).map(|entry| &entry.launch) else { return };
        let (subtask, rank, count) = (launch.subtask, launch.rank, left.len());
        let mut names: Vec<String> =
            left.iter().take(PROCESSES_PER_NOTICE_MAX).map(|pid| describe_process(*pid)).collect();
        if count > PROCESSES_PER_NOTICE_MAX {
            names.push(format!("{} more", count - PROCESSES_PER_NOTICE_MAX));
        }
        let (processes, were) = if count == 1 { ("process", "was") } else { ("processes", "were") };
        self.control.send_notice(format!(
            "subtask {subtask} (rank {rank}) left {count} {processes} behind, which {were} {what} {were} killed: {}; \
             {then}; `wait` in a script waits for what it has started",
            names.join(", ")
        ));
    }

    fn mark_attempt_failed(&mut self, key: AttemptKey, stage: LaunchStage, errno: Errno) {
        if let Some(entry) = self.table.get_mut(key)
            && entry.report.is_some_and(|report| report.outcome.is_success())
        {
            entry.forced_failure.get_or_insert((stage, errno as i32));
        }
    }
}

/// Whether a process ignores SIGINT, as shells arrange for what is started with `&`.
fn ignores_sigint(pid: Pid) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let ignored =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_some_and(|ignored| ignored & 1 << (SIGINT - 1) != 0)
}

pub(super) fn describe_process(pid: Pid) -> String {
    let name = std::fs::read(format!("/proc/{pid}/comm")).unwrap_or_default();
    format!("{} (pid {pid})", escaped(OsStr::from_bytes(name.trim_ascii_end())))
}
