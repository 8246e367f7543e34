//! Handles the messages from dcrun or dcd.

use super::socket::ClientGone;
use crate::attempt::state_machine::{AttemptEvent, AttemptState};
use crate::attempt::table::{AttemptEntry, AttemptKey};
use crate::container::JobContainer;
use crate::job::StarterJob;
use crate::{LAUNCHES_PER_ITERATION_MAX, MessageBatchOutcome, Starter, StarterExitReason};
use dc_model::wire::{AttemptLaunch, FromStarter, StarterHello, ToStarter};
use dc_model::{Attempt, SubtaskId};
use nix::libc::SIGKILL;

impl Starter {
    /// Handles received messages, up to the limit for one loop iteration.
    pub(crate) fn on_control_messages(&mut self) -> Result<MessageBatchOutcome, ClientGone> {
        let mut launches = 0;
        while launches < LAUNCHES_PER_ITERATION_MAX {
            let message = match self.control.next_message() {
                Ok(Some(message)) => message,
                Ok(None) => return Ok(MessageBatchOutcome::All),
                // Nothing after an invalid message can be read.
                Err(e) => return Err(self.reject_client(format!("the starter was sent a message that {e}"))),
            };
            match message {
                ToStarter::Hello(hello) => self.on_hello(&hello)?,
                ToStarter::Launch(mut launch) => {
                    self.narrow_to_one_thread(&mut launch);
                    launches += 1;
                    self.on_launch(launch)?;
                }
                ToStarter::Gang(mut gang) => {
                    gang.ranks.iter_mut().flatten().for_each(|launch| self.narrow_to_one_thread(launch));
                    if let Some(gang) = self.admit_gang(gang)? {
                        self.on_gang_launch(*gang);
                    }
                }
                ToStarter::Stop { subtask, attempt, signal } => self.on_stop(subtask, attempt, signal),
                ToStarter::Dismiss { subtask, attempt } => {
                    self.table
                        .find_attempt(subtask, attempt)
                        .into_iter()
                        .for_each(|key| self.dismiss_worker(key));
                }
                ToStarter::Input { subtask, attempt, at, bytes, then } => {
                    if let Some(key) = self.table.find_attempt(subtask, attempt) {
                        self.on_input(key, at, bytes, then);
                    }
                }
                ToStarter::Nodes { first, names } => {
                    if let Some(job) = &mut self.job {
                        job.env.set_node_names(first, names);
                    }
                }
                ToStarter::Signal { signal, only, leaders_only, wants_checkpoint } => {
                    self.forward_signal(signal, only, leaders_only, wants_checkpoint);
                }
                ToStarter::FenceComplete(piece) => self.on_fence_answer_chunk(piece),
                ToStarter::FenceWanted(id) => {
                    self.on_fence_wanted(id);
                    self.on_service_round_wanted(id);
                }
                ToStarter::FenceTooLarge(id) => self.on_fence_too_large(id),
                ToStarter::KillAll if self.is_serving() => self.kill_all_and_keep_serving(),
                ToStarter::KillAll => return Ok(MessageBatchOutcome::Exit(StarterExitReason::KillAll)),
                ToStarter::Bye => self.on_bye(),
                ToStarter::Ack { seq } => {
                    self.control
                        .on_ack(seq)
                        .map_err(|_| self.reject_client("acknowledgement of a report that was never sent"))?;
                }
                ToStarter::Lease { until_boottime_ns } => self.renew_lease(until_boottime_ns),
                ToStarter::LeaseTerms(terms) => self.on_lease_terms(terms),
                ToStarter::Suspend { is_suspended } => self.set_suspended(is_suspended),
                ToStarter::Silence { ranks, order } => crate::silence::orders::on_order(self, ranks, order),
                ToStarter::Resume => self.on_resume(),
                ToStarter::StderrNotice { subtask, attempt, text } => {
                    self.on_stderr_message(subtask, attempt, text)
                }
                ToStarter::Save { subtask, attempt, within_ms } => {
                    self.on_checkpoint_requested(subtask, attempt, within_ms)
                }
                ToStarter::TimeLimit { seconds } => self.on_time_limit_changed(seconds),
                ToStarter::Gpus(host) => {
                    self.job.iter_mut().for_each(|job| job.env.gpus.host.copy_gpus_from(&host));
                    self.confinement.iter_mut().for_each(|it| it.host.copy_gpus_from(&host));
                }
                ToStarter::Close => return Ok(MessageBatchOutcome::Exit(StarterExitReason::Closed)),
                _ => return Err(self.reject_client("a control connection does not take that message")),
            }
        }
        Ok(MessageBatchOutcome::Partial)
    }

    fn on_stop(&mut self, subtask: SubtaskId, attempt: Attempt, signal: u8) {
        // Attempts that ended before the message came were not stopped by it.
        self.reap_exited_children();
        if self.cancel_deferred_launch(subtask, attempt, signal) {
            return;
        }
        let Some(key) = self.table.find_attempt(subtask, attempt) else { return };
        if i32::from(signal) != SIGKILL && self.is_lingering_script(key) {
            // The next check of the leftovers decides: the script has something left to stop only if they are busy.
            return self.table.get_mut(key).into_iter().for_each(|entry| entry.stop_signal = signal);
        }
        let was = self.table.get(key).map(|entry| (entry.state, entry.stop_signal));
        // The same stop was received over another connection.
        if matches!(was, Some((AttemptState::Stopping | AttemptState::Leaving, was)) if was == signal) {
            return;
        }
        if i32::from(signal) == SIGKILL && !self.kill_if_lapsed(key) {
            // Another rank has failed, but this one waits for nobody: it may finish within the grace period.
            if matches!(was, Some((AttemptState::Running, _))) && self.is_past_finalize(key) {
                return self.stop_with_signal(key, nix::libc::SIGCONT as u8);
            }
        }
        self.stop_with_signal(key, signal);
    }

    /// Stops an attempt by this signal, on behalf of dc.
    pub(crate) fn stop_with_signal(&mut self, key: AttemptKey, signal: u8) {
        self.prevent_exec(key);
        if let Some(entry) = self.table.get_mut(key) {
            entry.stop_signal = signal;
        }
        let kill = i32::from(signal) == SIGKILL;
        self.on_gang_stopped(key, signal);
        self.on_attempt_event(key, if kill { AttemptEvent::Kill } else { AttemptEvent::Stop });
        self.on_stop_while_draining(key);
    }

    fn on_hello(&mut self, hello: &StarterHello) -> Result<(), ClientGone> {
        if let Some(known) = &self.hello {
            if known != hello {
                return Err(
                    self.reject_client("this starter has another job, or another description of this one")
                );
            }
            self.control.send(&FromStarter::Ready { pid: std::process::id() });
            return Ok(());
        }
        self.create_progress_file(hello.rank_slots())
            .map_err(|e| self.reject_client(format!("the ranks' progress file cannot be made: {e}")))?;
        let mut missing = Vec::new();
        let Ok(job) =
            self.progress.try_clone().map(|progress| StarterJob::new(hello, progress, &mut missing))
        else {
            return Err(self.reject_client("the starter has no descriptors left"));
        };
        let Ok(mut job) = job else {
            return Err(self.reject_client("the starter was given a path or a variable with a zero byte"));
        };
        if let Err(error) = self.exec_sessions.open_display(hello, &mut job.env) {
            missing.push(format!("--x11: the tasks get no display: {error}"));
        }
        self.drains.set_early_releases_max(job.syncing_results_max);
        self.job = Some(job);
        self.hello = Some(hello.clone());
        self.prepare_tmpdirs(hello);
        self.container = JobContainer::new(hello, self.serve.as_ref().map(|serve| &*serve.dir));
        let mut progress = format!("/proc/{}/fd/{}", std::process::id(), crate::PROGRESS_FD).into();
        if let Some((container, job)) = self.container.as_ref().zip(self.job.as_mut()) {
            progress = container.progress_path();
            job.env.set_shared_path_var("DC_PROGRESS", Some(&progress));
        }
        if hello.streams.unbuffered {
            self.streams.set_unbuffered();
        }
        self.control.send(&FromStarter::Ready { pid: std::process::id() });
        missing.into_iter().for_each(|line| self.control.send_notice(line));
        self.init_confinement(hello);
        self.schedule_job_cgroup();
        self.listen_for_exec_sessions(hello.job);
        if !self.is_script() {
            self.persistent_workers.listen(hello.job, &progress);
        }
        Ok(())
    }

    fn on_launch(&mut self, launch: Box<AttemptLaunch>) -> Result<(), ClientGone> {
        if self.job.is_none() {
            return Err(self.reject_client("the starter was told to launch before it knew the job"));
        }
        if let Some(launch) = self.admit_launch(launch)? {
            self.start_attempt(launch);
        }
        Ok(())
    }

    pub(crate) fn launch_deferred(&mut self) {
        let mut launches = 0;
        while launches < LAUNCHES_PER_ITERATION_MAX
            && let Some(launch) = self.next_deferred_launch()
        {
            launches += 1;
            self.start_attempt(launch);
        }
        if let Some(gang) = self.next_deferred_gang() {
            self.on_gang_launch(*gang);
        }
    }

    fn start_attempt(&mut self, launch: Box<AttemptLaunch>) {
        let (subtask, attempt) = (launch.subtask, launch.attempt);
        let after =
            launch.predecessor.and_then(|(subtask, attempt)| self.table.find_attempt(subtask, attempt));
        let Some(key) = self.table.add(launch) else {
            self.control
                .send_notice(format!("subtask {subtask} runs already; attempt {attempt} was not launched"));
            return;
        };
        // An attempt that has ended, and only has to be reported, need not be waited for.
        match after.filter(|predecessor_key| {
            self.table.get(*predecessor_key).is_some_and(|entry| entry.state.holds_cores())
        }) {
            Some(predecessor_key) => {
                let predecessor_key = self.table.last_successor(predecessor_key);
                self.table.link_successor(predecessor_key, key);
                if self.offer_successor(predecessor_key) {
                    return;
                }
                // No process is held behind an attempt that waits itself: if that one is stopped, this one
                // must not start.
                let is_launched = |entry: &&AttemptEntry| {
                    !matches!(entry.state, AttemptState::Following | AttemptState::Held)
                };
                let predecessor =
                    self.table.get(predecessor_key).filter(is_launched).and_then(|entry| entry.process);
                if predecessor.is_some_and(|predecessor| self.try_prelaunch(key, predecessor.pid)) {
                    self.on_attempt_event(key, AttemptEvent::Made);
                }
            }
            None => self.on_attempt_event(key, AttemptEvent::Freed),
        }
    }
}
