//! Asks attempts for checkpoints and restart files, and carries out the actions of the watchers of those files.

use super::Starter;
use crate::attempt::checkpoint_requests;
use crate::attempt::stopping::set_grace_timer;
use crate::helper_events::WatcherEvent;
use crate::restart_files::WatchAction;
use crate::table::AttemptKey;
use crate::table::state_machine::{AttemptEvent, AttemptState};
use crate::table::waits::PendingCheckpointRequest;
use dc_model::wire::FromStarter;
use dc_model::{Attempt, SubtaskId};
use std::time::{Duration, Instant};

impl Starter {
    /// Handles the scheduler's request to save, which it makes before it stops a preempted attempt.
    pub(super) fn on_checkpoint_requested(&mut self, subtask: SubtaskId, attempt: Attempt, within_ms: u64) {
        let Some(job) = &self.job else { return };
        let Some(key) = self.table.find_attempt(subtask, attempt) else { return };
        let within = Duration::from_millis(within_ms);
        let until = Instant::now().checked_add(within);
        if let Some(entry) = self.table.get_mut(key) {
            entry.grace_end = until;
        }
        if self.table.state(key).is_stopped_by_dc() {
            // The earliest timer counts, so this only shortens a running grace period.
            set_grace_timer(job, &self.table, key, Instant::now(), &mut self.timers);
        }
        // A rank saves each of its subtasks, and the first one answers for all.
        let sharers = self.gang.as_ref().and_then(|gang| gang.attempts_sharing_rank(key));
        let sharers = sharers.unwrap_or(std::slice::from_ref(&key));
        let may_save = sharers.first() == Some(&key) && within_ms > 0;
        if may_save && job.restart_file_options().is_some() {
            if self.ask_to_save(key) {
                return self.file_watches.owe_answer(key, within);
            }
        } else if may_save && let Some(until) = until {
            let has_gang = self.gang.is_some();
            let request =
                checkpoint_requests::start(key, sharers.len() as u64, until, has_gang, job, &self.table);
            if let Some(request) = request {
                return self.poll_checkpoint_request(request, Instant::now());
            }
        }
        self.control.send(&FromStarter::Saved { subtask, attempt, has_checkpoint: false });
    }

    pub(super) fn poll_checkpoint_request(&mut self, request: PendingCheckpointRequest, now: Instant) {
        if request.delays_signal {
            return self.poll_last_checkpoint(request, now);
        }
        let Some(job) = &self.job else { return };
        if let Some(answer) =
            checkpoint_requests::poll(request, now, self.gang.is_some(), job, &self.table, &mut self.timers)
        {
            self.with_gang(|gang, effects| gang.send_work_report(effects));
            self.control.send(&answer);
        }
    }

    /// Asks a kernel that is being stopped for a last checkpoint, since the signal may kill it. Returns whether the signal
    /// has to wait.
    pub(super) fn request_last_checkpoint(&mut self, key: AttemptKey) -> bool {
        let Some(job) = self.job.as_ref().filter(|job| job.restart_file_options().is_none()) else {
            return false;
        };
        let subtasks = match self.gang.as_ref().and_then(|gang| gang.attempts_sharing_rank(key)) {
            Some(sharers) => sharers.len() as u64,
            None => 1,
        };
        let has_gang = self.gang.is_some();
        let request = checkpoint_requests::start_before_signal(key, subtasks, has_gang, job, &self.table);
        let Some(entry) = self.table.get_mut(key) else { return false };
        let now = Instant::now();
        entry.checkpoint_requested_at = Some(now);
        entry.last_checkpoint = request;
        let Some(request) = request else { return false };
        checkpoint_requests::schedule_poll(request, now, &mut self.timers);
        true
    }

    fn poll_last_checkpoint(&mut self, request: PendingCheckpointRequest, now: Instant) {
        let Some(job) = &self.job else { return };
        let key = request.key;
        let Some(entry) = self.table.get(key) else { return };
        if entry.last_checkpoint.is_none()
            || !matches!(entry.state, AttemptState::Stopping | AttemptState::Leaving)
        {
            return;
        }
        let has_gang = self.gang.is_some();
        let is_expected =
            |request| checkpoint_requests::is_expected(request, now, has_gang, job, &self.table);
        // The death of one rank may take the others with it, whose checkpoints are of use only together.
        let mut of_all_ranks = self.table.values().filter_map(|entry| entry.last_checkpoint);
        if is_expected(request) || has_gang && of_all_ranks.any(is_expected) {
            return checkpoint_requests::schedule_poll(request, now, &mut self.timers);
        }
        drop(of_all_ranks);
        self.signal_processes_to_stop(key);
    }

    pub(super) fn on_watcher_event(&mut self, first_key: AttemptKey, event: WatcherEvent) {
        let Some(job) = &mut self.job else { return };
        let is_first_run = self.scripts.is_first_run(job, &self.table, first_key);
        match self.file_watches.on_event(
            first_key,
            event,
            is_first_run,
            job,
            &mut self.table,
            &mut self.control,
        ) {
            None => {}
            Some(WatchAction::Launch(key)) => match &self.gang {
                Some(gang) if gang.has_attempt(key) => self.launch_gang(),
                _ => self.on_attempt_event(key, AttemptEvent::Picked),
            },
            Some(WatchAction::Exchange(bytes)) => {
                self.with_gang(|gang, effects| gang.exchange_restart_files(bytes, effects));
            }
            Some(WatchAction::AskToSave(key)) => {
                self.ask_to_save(key);
            }
            Some(WatchAction::EndWaitForSave(key)) => self.end_wait_for_save(key),
            Some(WatchAction::Kill(keys)) => {
                for key in keys {
                    self.on_attempt_event(key, AttemptEvent::Kill);
                }
            }
            Some(WatchAction::Finish(keys)) => {
                self.end_wait_for_save(keys[0]);
                for key in keys {
                    if self.table.state(key) == AttemptState::Looking {
                        self.finish_outcome(key);
                    }
                }
                self.finish_gang_if_done();
            }
        }
    }

    /// Asks the program of an attempt to write its restart files. Returns whether an answer can be expected.
    pub(super) fn ask_to_save(&mut self, key: AttemptKey) -> bool {
        let Some(job) = &self.job else { return false };
        let mut finder = self.leftovers.finder(job, self.gang.as_ref());
        self.file_watches.ask_to_save(
            key,
            &mut finder,
            job,
            &self.table,
            &mut self.launcher,
            &mut self.control,
        )
    }

    pub(super) fn end_wait_for_save(&mut self, key: AttemptKey) {
        let Some(job) = &self.job else { return };
        for key in self.file_watches.end_wait_for_save(key, job, &self.table, &mut self.control) {
            self.send_stop_signal(key);
        }
    }
}
