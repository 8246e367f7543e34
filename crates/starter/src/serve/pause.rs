//! Pauses the ranks from the lease's expiry until the scheduler has decided on each of them, and while an operator has
//! suspended their job.

use super::ServingState;
use super::lease::boottime_ns;
use crate::control::socket::ControlSocket;
use crate::table::AttemptTable;
use crate::timers::StarterTimers;
use dc_host::cgroup::group::JobCgroup;
use dc_model::wire::FromStarter;

/// Start and end of a pause, by CLOCK_BOOTTIME.
#[derive(Clone, Copy, Debug)]
struct PauseTimes {
    start_ns: u64,
    end_ns: Option<u64>,
}

impl PauseTimes {
    fn report(self) -> FromStarter {
        let now = boottime_ns();
        let end = self.end_ns.unwrap_or(now);
        FromStarter::Paused { length_ns: end.saturating_sub(self.start_ns), age_ns: now.saturating_sub(end) }
    }
}

#[derive(Debug, Default)]
pub struct LeasePause {
    /// The timers that are suspended during the current pause.
    suspended_timers: Option<StarterTimers>,
    latest: Option<PauseTimes>,
    /// The pause before that. A scheduler's crash may have lost its record, and so caused the latest one.
    previous: Option<PauseTimes>,
    /// The pause lasts whatever becomes of the lease.
    is_suspended: bool,
}

impl ServingState {
    /// Whether an operator has suspended the job.
    pub fn is_suspended(&self) -> bool {
        self.pause.is_suspended
    }

    pub fn set_suspended(&mut self, is_suspended: bool) {
        self.pause.is_suspended = is_suspended;
    }

    pub fn pause_ranks(
        &mut self,
        job_cgroup: Option<&JobCgroup>,
        table: &mut AttemptTable,
        timers: &mut StarterTimers,
    ) {
        if self.pause.suspended_timers.is_some() || !table.values().any(|entry| entry.state.holds_cores()) {
            return;
        }
        table.stop_clocks();
        self.pause.suspended_timers = Some(timers.suspend());
        self.pause.previous = self.pause.latest.replace(PauseTimes { start_ns: boottime_ns(), end_ns: None });
        let mut freezer = self.lease.freezer();
        let is_frozen = match job_cgroup {
            Some(group) => group.leave().is_ok() && freezer.freeze(group.dir()),
            None => {
                let mut ranks = table.values().filter(|entry| entry.state.holds_cores());
                ranks.all(|entry| {
                    entry.cgroup.iter().flat_map(|group| group.dirs()).any(|dir| freezer.freeze(dir))
                })
            }
        };
        if !is_frozen {
            freezer.stop_descendants();
        }
    }

    /// Resumes the ranks, and shifts their clocks past the pause.
    pub fn resume_ranks(
        &mut self,
        job_cgroup: Option<&JobCgroup>,
        table: &mut AttemptTable,
        control: &mut ControlSocket,
        timers: &mut StarterTimers,
    ) {
        if self.pause.is_suspended {
            return;
        }
        self.lease.freezer().thaw();
        let Some(suspended_timers) = self.pause.suspended_timers.take() else { return };
        if let Some(latest) = &mut self.pause.latest {
            latest.end_ns = Some(boottime_ns());
        }
        if let Some(group) = job_cgroup
            && let Err(error) = group.add_process(nix::unistd::getpid())
        {
            control.send_notice(format!("later ranks run outside the job's control group: {error}"));
        }
        timers.resume(suspended_timers, table.restart_clocks());
        if let Some(latest) = self.pause.latest {
            control.send(&latest.report());
        }
    }

    /// Builds the reports of the last two pauses of the ranks, in their order. Every new connection gets them, because a
    /// scheduler may have crashed before recording them.
    pub fn pause_reports(&self) -> Vec<FromStarter> {
        let pauses = self.pause.previous.into_iter().chain(self.pause.latest);
        pauses.map(PauseTimes::report).collect()
    }
}
