//! Handles the starter's signals, and the ends of its children: ranks, their leftover processes, and helpers.

use super::Starter;
use crate::attempt::leftovers::{self, LeftoverVerdict};
use crate::attempt::outcome::exit_outcome;
use crate::attempt::prelaunch;
use crate::attempt::reaper::{Sigterm, SuspectEnds};
use crate::resources::cpu_binding::rebind_if_cpus_gone;
use crate::resources::node_oom::{NODE_OOM_NOTICE, is_killed_by_node};
use crate::resources::oom::has_lost_process;
use crate::table::state_machine::{AttemptEvent, AttemptState};
use crate::table::{AttemptEndReport, AttemptKey};
use dc_host::launch::HeldLaunchState;
use dc_host::process::syscalls::{ProcessTermination, child_usage};
use dc_model::Outcome;
use dc_model::wire::AttemptUsage;
use nix::libc::{SIGCONT, SIGKILL, SIGTERM};
use nix::unistd::Pid;
use std::time::Instant;

impl Starter {
    /// Handles all children that have ended: ranks, and orphans reparented to the starter.
    pub(super) fn reap_exited_children(&mut self) {
        self.read_signals();
        self.reap_children(SuspectEnds::None);
    }

    /// Like [`Self::reap_exited_children`], but reaping may be delayed.
    pub(super) fn on_signals(&mut self) {
        self.read_signals();
        let suspects = match &self.job {
            _ if crate::inside_slurm::is_inside_slurm() => SuspectEnds::InsideSlurm,
            _ if self.serve.is_some() && self.control.socket().is_none() => SuspectEnds::All,
            Some(job) if job.is_script() => SuspectEnds::OfScript,
            _ => SuspectEnds::None,
        };
        match self.reaper.reap_at() {
            None => self.reap_children(suspects),
            Some(at) if at <= Instant::now() => self.reap_children(SuspectEnds::None),
            Some(_) => {}
        }
    }

    fn read_signals(&mut self) {
        let Some(sigterm) = self.reaper.read_signals(|| self.scripts.on_sigio()) else { return };
        self.set_suspended(false);
        // A serving starter gives its ranks their grace period, if its lease still allows that.
        let mut stops_ranks = false;
        if let Some(serve) = &mut self.serve {
            serve.on_sigterm();
            stops_ranks = !serve.lease().is_over();
        }
        match sigterm {
            Sigterm::ForStarter if stops_ranks => self.stop_all_attempts(SIGTERM as u8),
            Sigterm::ForStarter => {}
            // The ranks have got SIGTERM before dcrun has stopped them, so their ends are neither failures nor
            // successes. These are reported only after `Stop`: a scheduler that saw them first would relaunch the ranks.
            Sigterm::FromSlurm => {
                for key in self.table.keys() {
                    if matches!(self.table.state(key), AttemptState::Running | AttemptState::Held) {
                        self.stop_with_signal(key, SIGCONT as u8);
                        self.table.set_stop_signal(key, SIGTERM as u8);
                        self.reaper.await_forwarded_sigterm();
                    }
                }
            }
        }
    }

    fn reap_children(&mut self, suspects: SuspectEnds) {
        // A job can make orphans faster than they are reaped, and the loop must still get to kill them.
        const ORPHANS_PER_TURN_MAX: u32 = 64;

        self.reaper.end_delay();
        let mut orphan_count = 0;
        while let Some((pid, end)) = self.reaper.next_exited_child(suspects, &self.table) {
            match self.table.find_by_pid(pid) {
                Some(key) => self.on_rank_exited(key, end, child_usage(pid)),
                None if orphan_count == ORPHANS_PER_TURN_MAX => return self.reaper.wake_again(),
                None => {
                    orphan_count += 1;
                    self.on_other_child_exited(pid, end);
                }
            }
        }
    }

    fn on_other_child_exited(&mut self, pid: Pid, end: ProcessTermination) {
        if self.with_gang(|gang, effects| gang.on_child_exited(pid, end, effects)) == Some(true) {
            self.leftovers.request_scan();
            self.finish_gang_if_done();
        } else if self.file_watches.is_save_command(pid) {
            let failed =
                self.file_watches.on_save_command_exited(pid, end, &mut self.launcher, &mut self.control);
            if let Some(key) = failed {
                self.end_wait_for_save(key);
            }
        } else {
            self.leftovers.reap_orphan(pid, &mut self.table);
            self.launcher.release_context(pid);
            self.exec_sessions.forget(pid);
        }
    }

    pub(super) fn on_rank_exited(
        &mut self,
        key: AttemptKey,
        mut end: ProcessTermination,
        usage: AttemptUsage,
    ) {
        self.workers.dismiss(&self.table, key);
        if !self.has_become_rank(key) {
            return;
        }
        // The lease's watchdog may kill a rank before this loop sees the lease end: that is no failure of the rank.
        if self.table.state(key) == AttemptState::Running
            && end == ProcessTermination::Signalled(SIGKILL as u8)
            && let Some(serve) = &self.serve
            && serve.may_watchdog_have_killed()
        {
            self.stop_with_signal(key, SIGKILL as u8);
        }
        let is_out_of_memory = match (&self.job, self.table.get(key)) {
            (Some(job), Some(entry)) => has_lost_process(entry, exit_outcome(end), job),
            _ => false,
        };
        if is_out_of_memory
            && self.table.state(key) == AttemptState::Running
            && self.table.get(key).is_some_and(is_killed_by_node)
        {
            self.table.write_to_script_stderr(key, NODE_OOM_NOTICE);
            self.control.send_notice(NODE_OOM_NOTICE);
            self.stop_with_signal(key, SIGKILL as u8);
            end = ProcessTermination::Signalled(SIGKILL as u8);
        }
        let now = self.table.rank_clock();
        let exited = exit_outcome(end);
        let in_gang = self.with_gang(|gang, effects| gang.outcome_of_rank(key, exited, effects));
        let Some(job) = &self.job else { return };
        let Some(entry) = self.table.get_mut(key) else { return };
        let mut report = self.reaper.judge_end(entry, end, in_gang.unwrap_or(exited), now);
        if is_out_of_memory && !entry.state.is_stopped_by_dc() {
            report.outcome = Outcome::OutOfMemory;
        }
        report.usage = usage;
        if let Some(gang) = &self.gang {
            gang.fail_if_subtasks_ignored(key, &mut report, &mut self.control);
        }
        entry.report = Some(report);
        self.scripts.explain_outcome(report.outcome, job, &self.table, key, &mut self.control);
        let mut finder = self.leftovers.finder(job, self.gang.as_ref());
        leftovers::kill_unawaited(&mut finder, &self.table, key, job, &mut self.control);
        let has_leftovers = leftovers::are_awaited(&mut finder, &self.table, key);
        if !has_leftovers {
            leftovers::report_untraced(&mut finder, &self.table, key, job, &mut self.control);
        }
        self.on_attempt_event(key, if has_leftovers { AttemptEvent::Left } else { AttemptEvent::Exited });
        if let Some(gang) = &self.gang
            && !gang.is_kept_by_leftovers(key, &self.table)
        {
            self.on_gang_rank_exited(key, report);
            self.finish_gang_if_done();
        }
    }

    /// Catches up on a prelaunched process that has ended before its exec was noticed. Returns false if it has failed
    /// before that, so that nothing is left to do.
    fn has_become_rank(&mut self, key: AttemptKey) -> bool {
        let Some(process) = self.table.process(key) else { return true };
        match self.launcher.held_state(process.pid) {
            None | Some(HeldLaunchState::BeforeExec | HeldLaunchState::EndedWhileHeld) => true,
            Some(HeldLaunchState::Failed(refused)) => {
                let is_rebound = !self.table.state(key).is_stopped_by_dc()
                    && rebind_if_cpus_gone(&mut self.table, key, refused, &mut self.control);
                if let Some(streams) = prelaunch::reap_failed(&mut self.table, key, &mut self.launcher) {
                    self.io.discard_prelaunched(streams);
                }
                let event = if is_rebound {
                    AttemptEvent::Unmade
                } else {
                    self.table.record_launch_failure(key, refused)
                };
                self.on_attempt_event(key, event);
                false
            }
            Some(HeldLaunchState::Executed(..)) => {
                // The predecessor's process has ended too, and is handled later.
                self.on_attempt_event(key, AttemptEvent::Freed);
                if self.confirm_exec(key) {
                    self.on_attempt_event(key, AttemptEvent::Started);
                }
                if let Some(entry) = self.table.get(key)
                    && !entry.is_start_reported
                {
                    self.report_attempt_started(key);
                }
                true
            }
        }
    }

    /// Checks for new orphans, and for attempts that have no processes left. Called after processes have ended.
    pub(super) fn scan_orphans(&mut self) {
        for key in self.table.keys_with_leftovers() {
            let Some(job) = &self.job else { return };
            let mut finder = self.leftovers.finder(job, self.gang.as_ref());
            if let Some(event) = leftovers::scan(&mut finder, &self.table, key) {
                self.on_leftover_event(key, event);
            }
        }
        if let Some(job) = &self.job {
            self.leftovers.kill_orphans_of_ended_attempts(
                job,
                self.gang.as_ref(),
                &self.table,
                &mut self.timers,
            );
        }
    }

    /// Passes on an event of an attempt's leftover processes. If the attempt was lingering, the event ends it.
    pub(super) fn on_leftover_event(&mut self, key: AttemptKey, event: AttemptEvent) {
        let Some(job) = &self.job else { return };
        if self.table.state(key) == AttemptState::Lingering {
            let mut finder = self.leftovers.finder(job, self.gang.as_ref());
            leftovers::report_untraced(&mut finder, &self.table, key, job, &mut self.control);
            if let Some(entry) = self.table.get_mut(key)
                && let Some(report) = entry.report
                && report.outcome != Outcome::OutOfMemory
                && has_lost_process(entry, report.outcome, job)
            {
                entry.report = Some(AttemptEndReport { outcome: Outcome::OutOfMemory, ..report });
                self.scripts.explain_outcome(Outcome::OutOfMemory, job, &self.table, key, &mut self.control);
            }
        }
        self.on_attempt_event(key, event);
    }

    pub(super) fn check_leftovers(&mut self, key: AttemptKey, now: Instant) {
        let Some(job) = &self.job else { return };
        let mut finder = self.leftovers.finder(job, self.gang.as_ref());
        match leftovers::check(
            &mut finder,
            &mut self.table,
            key,
            now,
            job,
            &mut self.timers,
            &mut self.control,
        ) {
            None => {}
            Some(LeftoverVerdict::Stop(signal)) => self.stop_with_signal(key, signal),
            Some(LeftoverVerdict::Event(event)) => self.on_leftover_event(key, event),
            Some(LeftoverVerdict::SaveEndReports) => {
                if let Some(serve) = &mut self.serve {
                    serve.write_end_reports(&self.table, &mut self.control);
                }
            }
        }
    }
}
