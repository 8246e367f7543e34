//! Pauses the ranks from the lease's expiry until the scheduler has decided on each of them, and while an operator has
//! suspended their job.

use super::lease::boottime_ns;
use crate::Starter;
use crate::attempt::state_machine::AttemptState;
use crate::attempt::table::AttemptKey;
use crate::timers::StarterTimers;
use dc_host::sweep::kill_tree;
use dc_model::wire::FromStarter;
use nix::libc::SIGKILL;
use std::time::Instant;

#[derive(Debug, Default)]
pub struct LeasePause {
    /// The start of the current pause, and the timers that are suspended during it.
    current: Option<(Instant, StarterTimers)>,
    /// Start and end of the latest pause, by CLOCK_BOOTTIME.
    latest: Option<(u64, Option<u64>)>,
    /// The pause lasts whatever becomes of the lease.
    pub(super) is_suspended: bool,
}

impl Starter {
    /// Ends the attempts that have not started: they must not start without a lease.
    pub(super) fn drop_unstarted_attempts(&mut self) {
        self.reap_exited_children();
        for key in self.table.keys() {
            let state = self.table.get(key).map(|entry| entry.state);
            if matches!(
                state,
                Some(
                    AttemptState::Following
                        | AttemptState::Held
                        | AttemptState::Picking
                        | AttemptState::Launching
                )
            ) {
                self.stop_with_signal(key, SIGKILL as u8);
            }
        }
        self.cancel_all_deferred();
    }

    pub(crate) fn set_suspended(&mut self, is_suspended: bool) {
        let Some(serve) = self.serve.as_mut().filter(|it| it.pause.is_suspended != is_suspended) else {
            return;
        };
        serve.pause.is_suspended = is_suspended;
        if is_suspended {
            self.is_frozen = true;
            return self.pause_ranks();
        }
        if !serve.lease.has_lapsed() {
            self.resume_ranks();
            // Attempts that were launched meanwhile have got SIGSTOP.
            self.forward_signal(nix::libc::SIGCONT as u8, None, false, false);
        }
        self.is_frozen = false;
    }

    pub(super) fn pause_ranks(&mut self) {
        let ranks = || self.table.values().filter(|entry| entry.state.holds_cores());
        let Some(serve) =
            self.serve.as_mut().filter(|it| it.pause.current.is_none() && ranks().next().is_some())
        else {
            return;
        };
        serve.pause.current = Some((Instant::now(), self.timers.suspend()));
        serve.pause.latest = Some((boottime_ns(), None));
        let mut freezer = serve.lease.freezer();
        let is_frozen = match &self.group {
            Some(group) => group.leave().is_ok() && freezer.freeze(group.dir()),
            None => ranks()
                .all(|entry| entry.cgroup.iter().flat_map(|it| it.dirs()).any(|dir| freezer.freeze(dir))),
        };
        if !is_frozen {
            freezer.stop_descendants();
        }
    }

    /// Resumes the ranks, and shifts their clocks past the pause.
    pub(super) fn resume_ranks(&mut self) {
        let Some(serve) = self.serve.as_mut().filter(|it| !it.pause.is_suspended) else { return };
        serve.lease.freezer().thaw();
        let Some((since, timers)) = serve.pause.current.take() else { return };
        serve.pause.latest = serve.pause.latest.map(|(start, _)| (start, Some(boottime_ns())));
        if let Some(Err(error)) = self.group.as_ref().map(|group| group.add_process(nix::unistd::getpid())) {
            self.control.send_notice(format!("later ranks run outside the job's control group: {error}"));
        }
        let length = since.elapsed();
        self.timers.resume(timers, length);
        for key in self.table.keys() {
            let Some(entry) = self.table.get_mut(key) else { continue };
            entry.paused += length;
            entry.process.iter_mut().for_each(|process| process.started_at += length);
            entry.leftovers.iter_mut().for_each(|left| left.shift_by_pause(length));
        }
        self.report_pause();
    }

    /// The current time for the ranks' clocks, which stop during a pause.
    pub(crate) fn rank_clock(&self) -> Instant {
        self.serve
            .as_ref()
            .and_then(|serve| serve.pause.current.as_ref())
            .map_or_else(Instant::now, |it| it.0)
    }

    /// Builds the report of the latest pause of the ranks after a lease expiry. Every new connection gets it, because a
    /// scheduler may have crashed before recording it.
    pub(crate) fn pause_report(&self) -> Option<FromStarter> {
        let ((start, end), now) = (self.serve.as_ref()?.pause.latest?, boottime_ns());
        let end = end.unwrap_or(now);
        Some(FromStarter::Paused { length_ns: end.saturating_sub(start), age_ns: now.saturating_sub(end) })
    }

    fn report_pause(&mut self) {
        self.pause_report().iter().for_each(|report| self.control.send(report));
    }

    /// Kills the whole process tree of an attempt that the scheduler kills after the lease lapsed; returns whether it
    /// had lapsed. A newer attempt may be running elsewhere, so processes outside the process group must not resume
    /// either.
    pub(crate) fn kill_if_lapsed(&mut self, key: AttemptKey) -> bool {
        let Some(serve) = self.serve.as_mut().filter(|serve| serve.lease.has_lapsed()) else { return false };
        serve.has_lost_ranks = true;
        self.attempt_processes(key).into_iter().for_each(kill_tree);
        true
    }
}
