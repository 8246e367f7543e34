//! Feeds events to the attempt state machine, and carries out the actions that it returns.

use super::Starter;
use crate::attempt::stopping::set_grace_timer;
use crate::attempt::{leftovers, outcome, prelaunch, time_limit};
use crate::resources::cpu_binding;
use crate::serve::schedule_end_report_save;
use crate::table::signals::kill_process_group;
use crate::table::state_machine::{AttemptAction, AttemptEvent, AttemptState};
use crate::table::{AttemptEndReport, AttemptKey};
use crate::timers::StarterTimer;
use crate::usage::{measure_before_signal, report_sample};
use dc_model::Attempt;
use dc_model::wire::{AttemptLaunch, FileFootprint, StarterAttempt, StarterAttemptPhase};
use std::time::Instant;

impl Starter {
    /// Handles an event of an attempt, and all events that follow from it.
    pub(super) fn on_attempt_event(&mut self, key: AttemptKey, event: AttemptEvent) {
        let mut pending_event = Some(event);
        while let Some(event) = pending_event.take() {
            let Some(entry) = self.table.get_mut(key) else { return };
            if self.serve.is_none() && entry.launch.resources.time_limit_s.is_some() {
                self.outer_pauses.get_or_insert_with(dc_sys::pauses::PauseDetector::start);
            }
            let had_leftovers = entry.state.has_leftovers();
            let actions = entry.apply_event(event);
            let have_leftovers_ended = had_leftovers && !entry.state.has_leftovers();
            let report = if have_leftovers_ended { entry.report } else { None };
            for action in actions {
                if let Some(next) = self.perform_attempt_action(key, *action) {
                    pending_event = Some(next);
                }
            }
            if let Some(report) = report {
                self.on_gang_rank_leftovers_ended(key, report);
            }
        }
    }

    /// Carries out one action of the attempt state machine; returns the event that follows from it immediately, if any.
    fn perform_attempt_action(&mut self, key: AttemptKey, action: AttemptAction) -> Option<AttemptEvent> {
        let job = self.job.as_ref()?;
        let Self { table, control, timers, .. } = self;
        let gang = self.gang.as_ref();
        let is_gang_member = || matches!(gang, Some(gang) if gang.has_attempt(key));
        match action {
            // A gang picks its checkpoints and launches its ranks together, when all are ready.
            AttemptAction::Pick | AttemptAction::Launch if is_gang_member() => {}
            AttemptAction::Pick => return self.pick_checkpoint(key),
            AttemptAction::Launch => return Some(self.launch_attempt(key)),
            AttemptAction::AwaitExec => {
                // Usually the exec is already done.
                if self.confirm_exec(key) {
                    return Some(AttemptEvent::Started);
                }
                self.pending.await_exec(key);
            }
            AttemptAction::ReportStarted => self.report_attempt_started(key),
            AttemptAction::Signal => {
                measure_before_signal(&mut self.leftovers.finder(job, gang), table, key);
                // A program with restart files is asked to save first, and its signal may have to wait for that.
                let mut is_deferred = false;
                if self.file_watches.wants_save_before_stop(key) {
                    let is_asked = self.ask_to_save(key);
                    is_deferred = self.file_watches.defer_stop(key, is_asked, &self.table);
                }
                if !is_deferred {
                    self.send_stop_signal(key);
                }
                self.workers.dismiss(&self.table, key);
            }
            AttemptAction::Insist => self.insist_on_stop(key),
            AttemptAction::StartGrace => {
                let now = Instant::now();
                set_grace_timer(job, table, key, now, timers);
                timers.set(now + job.grace / 2, StarterTimer::HalfGrace(key));
            }
            AttemptAction::KillGroup => {
                if table.state(key) == AttemptState::Killing {
                    measure_before_signal(&mut self.leftovers.finder(job, gang), table, key);
                    self.leftovers.on_killed(timers);
                }
                kill_process_group(table, key);
            }
            AttemptAction::Reap => {
                self.leftovers.reap_main_process(key, table, &mut self.launcher);
                self.pending.unblock_prelaunched_successor(key, table);
            }
            AttemptAction::Watch => {
                leftovers::watch(&mut self.leftovers.finder(job, gang), table, key, job, timers)
            }
            AttemptAction::ReportIdle => {
                measure_before_signal(&mut self.leftovers.finder(job, gang), table, key);
                let is_result_open = self.io.drains().is_result_open(key);
                self.leftovers.report_idle(key, is_result_open, job, gang, table, control);
            }
            AttemptAction::ReportOverdue => {
                let mut finder = self.leftovers.finder(job, gang);
                measure_before_signal(&mut finder, table, key);
                leftovers::report_overdue(&mut finder, table, key, job, control);
            }
            AttemptAction::CleanUp => self.clean_up_attempt(key),
            AttemptAction::LookUp => return self.collect_outcome(key),
            AttemptAction::Revoke => self.io.discard_prelaunched(prelaunch::kill(table, key)?),
            AttemptAction::RecordUnlaunched => {
                let entry = table.get_mut(key)?;
                entry.report = Some(AttemptEndReport::stopped_by(entry.stop_signal));
            }
            AttemptAction::ReportEnded => self.report_attempt_ended(key),
        }
        None
    }

    /// Requests the checkpoint to restart from. A first attempt has none.
    fn pick_checkpoint(&mut self, key: AttemptKey) -> Option<AttemptEvent> {
        let job = self.job.as_mut()?;
        let AttemptLaunch { subtask, attempt, resume_before, .. } = *self.table.get(key)?.launch;
        if self.pending.is_last_deferred(key) {
            return None;
        }
        if attempt <= Attempt(1) {
            let awaits_restore =
                self.file_watches.start(&[key], self.gang.as_ref(), job, &self.table, &mut self.control);
            return if awaits_restore { None } else { Some(AttemptEvent::Picked) };
        }
        job.start_pruner();
        self.lookups.request_restart_checkpoint(job.spool_and_uuid(), key, (subtask, attempt), resume_before);
        None
    }

    pub(super) fn report_attempt_started(&mut self, key: AttemptKey) {
        let Some(job) = &self.job else { return };
        self.mpi_libraries.on_attempt_started(key, job, &mut self.timers);
        self.silence.on_attempt_started(&job.hello, &mut self.timers);
        let Some(entry) = self.table.get_mut(key) else { return };
        let Some(process) = entry.process else { return };
        cpu_binding::schedule_first_check(key, process, &mut self.timers);
        let mut script = None;
        if job.is_script() {
            entry.meter.mark_as_script();
            script = Some(key);
        }
        self.sampler.on_attempt_started(script);
        self.file_watches.on_started(key, process.pid);
        self.control.send(&entry.report_start(process.pid));

        time_limit::arm(&self.table, key, &mut self.timers);
        self.signal_suspended_tasks([key]);
    }

    fn clean_up_attempt(&mut self, key: AttemptKey) {
        let Some(process) = self.table.process(key) else { return };
        if let Some(pid) = self.table.unreaped_pid(key)
            && let Some(entry) = self.table.get_mut(key)
        {
            entry.reap_main_process(pid);
            self.table.forget_pid(pid);
            self.launcher.release_context(pid);
        }
        self.table.forget_group(process.pid, key);
        if let Some(gang) = &mut self.gang {
            gang.kill_hosted_processes(key);
        }
        if let Some(report) = self.table.get(key).and_then(|entry| entry.report) {
            for line in self.file_watches.closing_lines(key, report) {
                self.table.write_to_script_stderr(key, &line);
                self.control.send_notice(line);
            }
        }
        let Some(entry) = self.table.get_mut(key) else { return };
        if let Some(file) = entry.memory_stat_file() {
            entry.meter.add_cgroup_peak(&file);
        }
        // The watcher of restart files may have a last line. A pipe is closed at once, since its end is waited for.
        if !self.file_watches.is_any_running() || !entry.is_stderr_regular_file() {
            entry.stderr = None;
        }
        self.cgroups.release(entry);
        if let Some(job) = &self.job {
            outcome::fail_if_result_refused(entry, job, &mut self.control);
        }
        self.io.on_rank_ended(key, entry, self.serve.is_none(), &mut self.control, &mut self.timers);
        self.pending.unblock_successor(key, &mut self.table);
        self.leftovers.request_scan();
    }

    /// Completes an ended attempt's report, unless something is still missing; returns the event that follows.
    fn collect_outcome(&mut self, key: AttemptKey) -> Option<AttemptEvent> {
        let job = self.job.as_mut()?;
        if self.io.drains().is_draining(key)
            || self.file_watches.delays_report(key, job, &mut self.table, &mut self.control)
            || self.footprints.delays_report(key, job, &mut self.table, &mut self.timers)
        {
            // `finish_outcome` follows when the output or the restart files are stored, or the footprint is known.
            return None;
        }
        outcome::collect(key, self.table.get_mut(key)?, job, &mut self.lookups, &mut self.control)
    }

    /// Goes on with the report of an ended attempt, because something that it has waited for is done.
    pub(super) fn finish_outcome(&mut self, key: AttemptKey) {
        if let Some(event) = self.collect_outcome(key) {
            self.on_attempt_event(key, event);
        }
    }

    fn report_attempt_ended(&mut self, key: AttemptKey) {
        let Some(job) = &self.job else { return };
        self.pending.unblock_successor(key, &mut self.table);
        let Some(mut entry) = self.table.remove(key) else { return };
        if let Some(serve) = &mut self.serve
            && let Some(outcome) = serve.spool_watch.spool_failure(&entry, job)
            && let Some(report) = &mut entry.report
        {
            report.outcome = outcome;
            self.control.send_notice(outcome.to_string());
        }
        self.file_watches.remove(key);
        self.footprints.forget(key);
        let script = if job.is_script() { Some(key) } else { None };
        self.sampler.on_attempt_ended(script, &mut entry);
        if self.table.is_empty()
            && let Some(sample) = self.sampler.final_sample()
        {
            report_sample(sample, job, &mut self.control);
        }
        self.block_times.on_attempt_ended(&job.hello, &entry, !job.gang_subtasks.is_empty());
        if entry.process.is_none() && job.hello.options.protects_files {
            entry.footprint.get_or_insert(FileFootprint::NoFiles);
        }
        self.scripts.remove_files_of_run(job.uuid, &entry.launch);
        self.scripts.on_attempts_changed(&self.table);
        if let Some(message) = entry.end_message() {
            let summary = StarterAttempt { phase: StarterAttemptPhase::Ended, ..entry.summary() };
            self.control.send_end_report(&message, summary);
        }
        if entry.report.is_some() && !entry.was_stopped() {
            self.io.socket_mut().on_natural_end();
            if job.is_script() {
                schedule_end_report_save(&self.control, &mut self.timers);
            }
        }
        self.admission.on_subtask_free(entry.launch.subtask);
    }
}
