//! Processes that a rank leaves running when its own process ends: `tee` behind a shell, a command without `wait`, a
//! program behind a shell that died of the signal meant for both. They get a grace period, and are then killed and
//! reported.

use super::Starter;
use super::attempt::{Event, State};
use super::orphans::Kin;
use super::table::{AttemptKey, Entry};
use super::timers::Timer;
use dc_host::process::calls::{Whose, reap, signal_group};
use dc_host::process::work::Work;
use dc_model::LaunchStage;
use dc_sys::files::shown;
use nix::errno::Errno;
use nix::libc::{SIGCONT, SIGINT};
use nix::unistd::{Pid, getpgid};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant};

/// Interval at which leftover processes are checked.
const PERIOD: Duration = Duration::from_secs(1);
/// Shortest time in which work can be measured, however short the grace period is.
const PERIOD_MIN: Duration = Duration::from_millis(100);
/// Processes named in one notice.
const NAMED_MAX: usize = 5;
/// How many attempts get a notice about idle leftovers. Every subtask of a job may leave the same agent behind.
const TOLD_MAX: u32 = 10;

/// The activity of an attempt's leftover processes, as of the last check.
#[derive(Clone, Debug)]
pub struct Left {
    since: Instant,
    looked: Instant,
    work: Work,
}

impl Left {
    pub fn postpone(&mut self, pause: Duration) {
        self.since += pause;
        self.looked += pause;
    }
}

impl Starter {
    /// The starter's children that belong to an attempt.
    pub(super) fn processes_of(&mut self, key: AttemptKey) -> Vec<Pid> {
        let leader = self.table.get(key).and_then(|entry| Some(entry.process?.pid));
        let leader = leader.filter(|pid| self.table.of_pid(*pid) == Some(key));
        leader.into_iter().chain(self.left_by(key)).collect()
    }

    /// Measures an attempt that is about to be signalled. A shell that dies does not wait for its children, so its
    /// own usage lacks theirs.
    pub(super) fn sample_usage(&mut self, key: AttemptKey) {
        let usage = Work::of(&self.processes_of(key)).usage();
        if let Some(sampled) = self.table.get_mut(key).map(|entry| &mut entry.sampled) {
            sampled.cpu_us = sampled.cpu_us.max(usage.cpu_us);
            sampled.peak_bytes = sampled.peak_bytes.max(usage.peak_bytes);
        }
    }

    fn left_by(&mut self, key: AttemptKey) -> Vec<Pid> {
        let kin = Kin {
            table: &self.table,
            job: self.job.as_ref().map(|job| job.uuid),
            launcher: self.gang.as_ref().and_then(super::gang::Gang::launcher),
        };
        [self.orphans.of(key, kin), self.spawned_pids(key)].concat()
    }

    /// Reassigns orphans when a persistent worker moves from one attempt to the next.
    pub(super) fn pass_orphans(&mut self, from: AttemptKey, to: AttemptKey) {
        let kin = Kin { table: &self.table, job: self.job.as_ref().map(|job| job.uuid), launcher: None };
        self.orphans.pass(from, to, kin);
    }

    /// Whether leftover processes of an ended attempt are to be waited for.
    pub(super) fn has_left(&mut self, key: AttemptKey) -> bool {
        let is_waited_for = self
            .table
            .get(key)
            .is_some_and(|entry| matches!(entry.state, State::Launching | State::Running | State::Stopping));
        // SIGCONT only lets a rank finish after another one has failed.
        let is_signalled =
            |entry: &Entry| entry.state == State::Stopping && i32::from(entry.signal) != SIGCONT;
        if !is_waited_for || !self.is_of_gang(key) || self.table.get(key).is_some_and(is_signalled) {
            return is_waited_for && !self.left_by(key).is_empty();
        }
        // Otherwise a rank of an MPI job waits only for spawned processes, and not after its own failure.
        let has_failed = self.table.get(key).is_some_and(|entry| {
            !entry.state.is_stopped_by_dc() && entry.report.is_some_and(|report| !report.outcome.success())
        });
        !has_failed && !self.spawned_pids(key).is_empty()
    }

    /// Checks for new orphans, and for attempts that have no processes left. Called after processes have ended.
    pub(super) fn look_at_orphans(&mut self) {
        for key in self.table.with_left_group() {
            let left = self.left_by(key);
            let was_interrupted = self
                .table
                .get(key)
                .is_some_and(|entry| entry.state == State::Leaving && i32::from(entry.signal) == SIGINT);
            if left.is_empty() {
                self.on_event(key, Event::Exited);
            } else if was_interrupted && left.iter().all(|pid| ignores_interrupts(*pid)) {
                // All leftovers ignore SIGINT: waiting for half of the grace period would gain nothing.
                self.on_event(key, Event::HalfGraceOver);
            }
        }
        let kin = Kin {
            table: &self.table,
            job: self.job.as_ref().map(|job| job.uuid),
            launcher: self.gang.as_ref().and_then(super::gang::Gang::launcher),
        };
        self.orphans.kill(kin);
    }

    pub(super) fn reap_leader(&mut self, key: AttemptKey) {
        let Some(pid) = self.table.get(key).and_then(|entry| Some(entry.process?.pid)) else { return };
        let _ = reap(Whose::Pid(pid));
        self.table.keep_group(pid);
        self.launcher.forget(pid);
        self.orphans.want_look();
        let follower = self.table.get(key).and_then(|entry| entry.follower);
        if follower.and_then(|key| self.table.get(key)).is_some_and(|entry| entry.state == State::Held) {
            self.freed.extend(self.table.take_follower(key));
        }
    }

    pub(super) fn watch_left(&mut self, key: AttemptKey) {
        let work = Work::of(&self.left_by(key));
        let now = Instant::now();
        if let Some(entry) = self.table.get_mut(key) {
            entry.left = Some(Left { since: now, looked: now, work });
        }
        self.look_later(key, now);
    }

    fn grace(&self) -> Duration {
        self.job.as_ref().map_or(PERIOD, |job| job.linger).max(PERIOD_MIN)
    }

    fn look_later(&mut self, key: AttemptKey, now: Instant) {
        let Some(left) = self.table.get(key).and_then(|entry| entry.left.as_ref()) else { return };
        let at = (now + PERIOD).min(left.since + self.grace());
        self.timers.set(at, Timer::Left(key));
    }

    /// Checks whether leftover processes are still busy, and whether their grace period has passed.
    pub(super) fn on_look_at_left(&mut self, key: AttemptKey, now: Instant) {
        if self.table.get(key).is_none_or(|entry| entry.state != State::Lingering) {
            return;
        }
        let work = Work::of(&self.left_by(key));
        let (is_untimed, grace) = (self.is_frozen || !self.spawned_pids(key).is_empty(), self.grace());
        let stop = self.table.get(key).map(|entry| entry.signal).filter(|signal| *signal != 0);
        let Some(left) = self.table.get_mut(key).and_then(|entry| entry.left.as_mut()) else { return };
        let (stirs, workers) =
            (work.has_changed(&left.work), work.is_more_than(&left.work, now - left.looked));
        (left.looked, left.work) = (now, work);
        if let Some(signal) = stop {
            return if workers { self.stop_by(key, signal) } else { self.on_event(key, Event::Idle) };
        }
        if is_untimed {
            // Frozen processes cannot work, and spawned ones belong to the job: the time starts again.
            left.since = now;
        } else if !stirs || now >= left.since + grace {
            return self.on_event(key, if workers { Event::Overdue } else { Event::Idle });
        }
        self.look_later(key, now);
    }

    fn has_left_in_group(&mut self, key: AttemptKey) -> bool {
        let group = self.table.get(key).and_then(|entry| Some(entry.process?.pid));
        self.left_by(key).into_iter().any(|pid| getpgid(Some(pid)).ok() == group)
    }

    /// Signals the process group while a member of it is not reaped: until then its number cannot be reused.
    pub(super) fn signal_left(&mut self, key: AttemptKey, signals: &[u8]) {
        let Some(group) = self.table.get(key).and_then(|entry| Some(entry.process?.pid)) else { return };
        if self.has_left_in_group(key) {
            for signal in signals {
                let _ = signal_group(group, *signal);
            }
        }
    }

    pub(super) fn tell_idle(&mut self, key: AttemptKey) {
        // A process that has detached itself was not meant to write the result.
        if self.drains.is_result_open(key) && self.has_left_in_group(key) {
            self.fail(key, LaunchStage::Result, Errno::EPIPE);
            let what = "idle, with standard output (the result) still open, and";
            return self.tell_left(key, what, "the result may be truncated: the attempt has failed");
        }
        if self.left_told < TOLD_MAX {
            self.left_told += 1;
            self.tell_left(key, "idle, and", "the attempt's exit status is unchanged");
            if self.left_told == TOLD_MAX {
                self.control.notice("other subtasks that leave idle processes behind are not reported");
            }
        }
    }

    pub(super) fn tell_overdue(&mut self, key: AttemptKey) {
        self.fail(key, LaunchStage::Output, Errno::ETIME);
        let what = format!("still running {} s later, and", self.grace().as_secs_f64());
        self.tell_left(key, &what, "the attempt has failed");
    }

    fn tell_left(&mut self, key: AttemptKey, what: &str, then: &str) {
        let left = self.left_by(key);
        let Some(launch) = self.table.get(key).map(|entry| &entry.launch) else { return };
        let (subtask, rank, count) = (launch.subtask, launch.rank, left.len());
        let mut names: Vec<String> = left.iter().take(NAMED_MAX).map(|pid| name(*pid)).collect();
        if count > NAMED_MAX {
            names.push(format!("{} more", count - NAMED_MAX));
        }
        let (processes, were) = if count == 1 { ("process", "was") } else { ("processes", "were") };
        self.control.notice(format!(
            "subtask {subtask} (rank {rank}) left {count} {processes} behind, which {were} {what} {were} killed: {}; \
             {then}; `wait` in a script waits for what it has started",
            names.join(", ")
        ));
    }

    fn fail(&mut self, key: AttemptKey, stage: LaunchStage, errno: Errno) {
        if let Some(entry) = self.table.get_mut(key)
            && entry.report.is_some_and(|report| report.outcome.success())
        {
            entry.verdict.get_or_insert((stage, errno as i32));
        }
    }
}

/// Whether a process ignores SIGINT, as shells arrange for what is started with `&`.
fn ignores_interrupts(pid: Pid) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let ignored =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    ignored.is_some_and(|ignored| ignored & 1 << (SIGINT - 1) != 0)
}

fn name(pid: Pid) -> String {
    let name = std::fs::read(format!("/proc/{pid}/comm")).unwrap_or_default();
    format!("{} (pid {pid})", shown(OsStr::from_bytes(name.trim_ascii_end())))
}
