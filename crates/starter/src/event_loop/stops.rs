//! Stops and signals attempts: on request, at their time limit, and when the starter itself is terminated.

use super::Starter;
use crate::attempt::script::is_lingering_script;
use crate::attempt::signals::ForwardedSignal;
use crate::attempt::{leftovers, stopping, suspension, time_limit};
use crate::inside_slurm::is_inside_slurm;
use crate::restart_files::pass_on_request_of_script;
use crate::table::AttemptKey;
use crate::table::state_machine::{AttemptEvent, AttemptState};
use dc_host::sweep::kill_tree;
use dc_model::{Attempt, SubtaskId};
use nix::libc::{SIGCONT, SIGINT, SIGKILL, SIGTERM};
use std::time::{Duration, Instant};

impl Starter {
    pub(super) fn on_stop(&mut self, subtask: SubtaskId, attempt: Attempt, signal: u8) {
        // Attempts that ended before the message came were not stopped by it.
        self.reap_exited_children();
        if self.admission.cancel(subtask, attempt, signal, &mut self.control) {
            return;
        }
        let Some(job) = &self.job else { return };
        let Some(key) = self.table.find_attempt(subtask, attempt) else { return };
        let Some(entry) = self.table.get(key) else { return };
        let is_kill = i32::from(signal) == SIGKILL;
        if !is_kill && is_lingering_script(job, &self.table, key) {
            // The next check of the leftovers decides: the script has something left to stop only if they are busy.
            return self.table.set_stop_signal(key, signal);
        }
        if matches!(entry.state, AttemptState::Stopping | AttemptState::Leaving)
            && entry.stop_signal == signal
        {
            // The same stop was received over another connection.
            return;
        }
        if is_kill
            && let Some(serve) = &mut self.serve
            && serve.lease().has_lapsed()
        {
            serve.on_ranks_lost();
            // A newer attempt may be running elsewhere, so processes outside the process group must not resume either.
            for pid in self.leftovers.finder(job, self.gang.as_ref()).processes(&self.table, key) {
                kill_tree(pid);
            }
        } else if is_kill
            && entry.state == AttemptState::Running
            && self.with_gang(|gang, effects| gang.is_past_finalize(key, effects)) == Some(true)
        {
            // Another rank has failed, but this one waits for nobody: it may finish within the grace period.
            return self.stop_with_signal(key, SIGCONT as u8);
        }
        self.stop_with_signal(key, signal);
    }

    /// Makes the processes of these attempts stop or continue, as far as they are tasks that are or were suspended.
    pub(super) fn signal_suspended_tasks(&mut self, keys: impl IntoIterator<Item = AttemptKey>) {
        let Some(job) = &self.job else { return };
        let mut finder = self.leftovers.finder(job, self.gang.as_ref());
        for key in keys {
            suspension::signal_processes(&mut finder, &mut self.table, key);
        }
    }

    /// Stops an attempt by this signal, on behalf of dc.
    pub(super) fn stop_with_signal(&mut self, key: AttemptKey, signal: u8) {
        // A prelaunched process is kept from calling exec, unless it has resumed already.
        if self.table.state(key) == AttemptState::Held
            && let Some(process) = self.table.process(key)
            && !self.launcher.try_revoke(process.pid)
        {
            self.on_attempt_event(key, AttemptEvent::Freed);
        }
        suspension::set_suspended(&mut self.table, key, false);
        self.signal_suspended_tasks([key]);
        self.table.set_stop_signal(key, signal);
        self.with_gang(|gang, effects| gang.on_attempt_stopped(key, signal, effects));
        let event = if i32::from(signal) == SIGKILL { AttemptEvent::Kill } else { AttemptEvent::Stop };
        self.on_attempt_event(key, event);
        self.io.on_attempt_stopped(key, &self.table, &mut self.timers);
    }

    pub(super) fn stop_all_attempts(&mut self, signal: u8) {
        // Prelaunched attempts are stopped first: they would start when their predecessor is killed.
        let mut keys = self.table.keys();
        keys.sort_by_key(|key| self.table.state(*key) != AttemptState::Held);
        for key in keys {
            self.stop_with_signal(key, signal);
        }
    }

    pub(super) fn send_stop_signal(&mut self, key: AttemptKey) {
        if self.table.process(key).is_some() && !self.request_last_checkpoint(key) {
            self.signal_processes_to_stop(key);
        }
    }

    pub(super) fn signal_processes_to_stop(&mut self, key: AttemptKey) {
        let Some(job) = &self.job else { return };
        let Some(entry) = self.table.get_mut(key) else { return };
        entry.last_checkpoint = None;
        job.request_checkpoint(&entry.launch);
        self.file_watches.on_signalled(key);
        let mut finder = self.leftovers.finder(job, self.gang.as_ref());
        stopping::signal_processes(&mut finder, &mut self.table, key, &mut self.timers);
    }

    /// Acts on an attempt that still runs at half of its grace period.
    pub(super) fn insist_on_stop(&mut self, key: AttemptKey) {
        if self.file_watches.is_stop_awaiting_save(key) {
            return;
        }
        if self.file_watches.take_deferred_stop(key) {
            // The program has saved, and runs on.
            self.send_stop_signal(key);
        }
        // Shells make their background processes ignore SIGINT.
        if let Some(entry) = self.table.get_mut(key)
            && i32::from(entry.stop_signal) == SIGINT
        {
            entry.stop_signal = SIGTERM as u8;
            self.send_stop_signal(key);
        }
    }

    /// Stops an attempt at its time limit, unless it has ended by itself meanwhile.
    pub(super) fn on_time_limit_reached(&mut self, key: AttemptKey) {
        // The limit may have been raised, or the attempt paused.
        if time_limit::time_left(&self.table, key) != Some(Duration::ZERO) {
            return time_limit::arm(&self.table, key, &mut self.timers);
        }
        self.reap_exited_children();
        let Some(job) = &self.job else { return };
        let mut finder = self.leftovers.finder(job, self.gang.as_ref());
        if is_lingering_script(job, &self.table, key) && !leftovers::are_busy(&mut finder, &self.table, key) {
            self.on_leftover_event(key, AttemptEvent::Idle);
        } else if time_limit::mark_exceeded(job, &mut self.table, key) {
            self.on_attempt_event(key, AttemptEvent::Stop);
        }
    }

    pub(super) fn forward_signal(&mut self, forwarded: ForwardedSignal) {
        let ForwardedSignal { signal, only, leaders_only, wants_checkpoint } = forwarded;
        if only.is_none() && leaders_only && !wants_checkpoint && is_inside_slurm() {
            self.reap_exited_children();
            if self.reaper.take_signal_from_slurm(signal) {
                return;
            }
        }
        if wants_checkpoint
            && let Some(job) = &self.job
            && let Some(options) = job.restart_file_options()
        {
            let has_save_method = options.save_by.is_some();
            let is_script_warning = job.is_script();
            for key in forwarded.targets(&self.table) {
                if self.table.state(key) == AttemptState::Running {
                    let is_asked = self.ask_to_save(key);
                    if is_asked && is_script_warning {
                        self.file_watches.on_script_warned(key);
                    }
                }
            }
            // The program may not know the signal of the warning.
            if has_save_method && !leaders_only {
                return;
            }
        }
        if wants_checkpoint
            && !leaders_only
            && let Some(job) = &self.job
            && job.is_script()
        {
            return forwarded
                .deliver_to_steps(&mut self.leftovers.finder(job, self.gang.as_ref()), &self.table);
        }
        if let Some(job) = &self.job
            && pass_on_request_of_script(
                signal,
                &mut self.leftovers.finder(job, self.gang.as_ref()),
                job,
                &self.table,
            )
        {
            return;
        }
        forwarded.note_stop_or_continue(&mut self.table);
        if wants_checkpoint {
            for key in forwarded.targets(&self.table) {
                if let Some(entry) = self.table.get_mut(key) {
                    entry.checkpoint_requested_at = Some(Instant::now());
                }
            }
        }
        if let Some(job) = &self.job {
            forwarded.deliver(&mut self.leftovers.finder(job, self.gang.as_ref()), job, &self.table);
        }
        if i32::from(signal) == SIGCONT {
            self.signal_suspended_tasks(self.table.keys());
        }
    }
}
