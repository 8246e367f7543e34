//! Enforces an attempt's time limit. An attempt that exceeds it is stopped and counts as failed, however it ends.

use super::state_machine::{AttemptEvent, AttemptState};
use super::table::AttemptKey;
use crate::Starter;
use crate::timers::StarterTimer;
use dc_model::{LaunchStage, Outcome};
use nix::libc::SIGTERM;
use std::time::{Duration, Instant};

impl Starter {
    /// Sets the time limit timer of an attempt that has started.
    pub(crate) fn arm_time_limit(&mut self, key: AttemptKey) {
        if let Some(left) = self.time_left(key) {
            self.timers.set(Instant::now() + left, StarterTimer::TimeLimit(key));
        }
    }

    pub(super) fn time_left(&self, key: AttemptKey) -> Option<Duration> {
        let entry = self.table.get(key)?;
        let ran = self.rank_clock().saturating_duration_since(entry.process?.started_at);
        Some(Duration::from_secs(entry.launch.resources.time_limit_s?.into()).saturating_sub(ran))
    }

    pub(crate) fn on_time_limit_changed(&mut self, seconds: u32) {
        for key in self.table.keys() {
            let Some(entry) = self.table.get_mut(key).filter(|entry| !entry.is_over_time_limit) else {
                continue;
            };
            entry.launch.resources.time_limit_s = Some(seconds).filter(|seconds| *seconds > 0);
            self.arm_time_limit(key);
        }
    }

    /// Stops an attempt at its time limit, unless it has ended by itself meanwhile.
    pub(crate) fn on_time_limit_reached(&mut self, key: AttemptKey) {
        // The limit may have been raised, or the attempt paused.
        if self.time_left(key) != Some(Duration::ZERO) {
            return self.arm_time_limit(key);
        }
        self.reap_exited_children();
        if self.is_lingering_script(key) && !self.are_leftovers_busy(key) {
            return self.on_attempt_event(key, AttemptEvent::Idle);
        }
        // An array task's limit is set by the site, so it also applies to the task's busy leftover processes.
        let (is_task, outcome) = (self.is_script(), self.timeout_outcome(key));
        let is_limited =
            |state| state == AttemptState::Running || is_task && state == AttemptState::Lingering;
        let Some(entry) = self.table.get_mut(key).filter(|entry| is_limited(entry.state)) else { return };
        if let Some((report, process)) = entry.report.as_mut().zip(entry.process) {
            (report.outcome, report.ran_ns) = (outcome, process.started_at.elapsed().as_nanos() as u64);
        }
        entry.is_over_time_limit = true;
        entry.stop_signal = SIGTERM as u8;
        self.write_to_script_stderr(key, "the task has reached its time limit (-t), and is stopped");
        self.on_attempt_event(key, AttemptEvent::Stop);
    }

    /// The outcome of an attempt that exceeded its time limit, whatever its exit status.
    pub(crate) fn timeout_outcome(&self, key: AttemptKey) -> Outcome {
        let seconds = self.table.get(key).and_then(|entry| entry.launch.resources.time_limit_s).unwrap_or(0);
        Outcome::NotLaunched { stage: LaunchStage::Time, errno: i32::try_from(seconds).unwrap_or(i32::MAX) }
    }
}
