//! Handles the control connection, and the messages from dcrun or dcd.

use super::{LAUNCHES_PER_ITERATION_MAX, Starter, StarterExitReason};
use crate::attempt::admission::describe_starter;
use crate::attempt::signals::ForwardedSignal;
use crate::attempt::{suspension, time_limit};
use crate::container::JobContainer;
use crate::control::connection::{
    ClientRefused, ControlLinkAction, ControlLinkArgs, ControlLinkEvent, ControlLinkState, transition,
};
use crate::job::StarterJob;
use crate::serve::lease::StarterLeaseEvent;
use crate::serve::{ServingState, create_progress_file};
use dc_model::wire::{
    AttemptLaunch, FromStarter, INPUT_BYTES_MAX, KILL_IF_NOTHING_WRITTEN, StarterHello, ToStarter,
};
use std::path::PathBuf;

/// Whether one iteration of the event loop handled all received control messages, some of them, or one that ends the
/// starter.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MessageBatchOutcome {
    All,
    /// The limit for one loop iteration was reached; more messages may be pending.
    Partial,
    Exit(StarterExitReason),
}

impl Starter {
    /// Handles received messages, up to the limit for one loop iteration.
    pub(super) fn on_control_messages(&mut self) -> Result<MessageBatchOutcome, ClientRefused> {
        let mut launches = 0;
        while launches < LAUNCHES_PER_ITERATION_MAX {
            let message = match self.control.next_message() {
                Ok(Some(message)) => message,
                Ok(None) => return Ok(MessageBatchOutcome::All),
                // Nothing after an invalid message can be read.
                Err(error) => {
                    return Err(ClientRefused(format!("the starter was sent a message that {error}")));
                }
            };
            match message {
                ToStarter::Hello(mut hello) => {
                    crate::launch::tmpdir::drop_missing_runtime_dir(&mut hello);
                    self.on_hello(&hello)?;
                }
                ToStarter::Launch(launch) => {
                    launches += 1;
                    self.on_launch(launch)?;
                }
                ToStarter::Gang(gang) => self.on_gang_launch(gang)?,
                ToStarter::Stop { subtask, attempt, signal: KILL_IF_NOTHING_WRITTEN } => {
                    self.examine_overdue_block(subtask, attempt)
                }
                ToStarter::Stop { subtask, attempt, signal } => self.on_stop(subtask, attempt, signal),
                ToStarter::Dismiss { subtask, attempt } => {
                    if let Some(key) = self.table.find_attempt(subtask, attempt) {
                        self.workers.dismiss(&self.table, key);
                    }
                }
                ToStarter::Input { subtask, attempt, at, bytes, then } => {
                    if let Some(key) = self.table.find_attempt(subtask, attempt) {
                        self.io.on_input(key, at, bytes, then, &mut self.table);
                    }
                }
                ToStarter::Nodes { first, names } => {
                    if let Some(job) = &mut self.job {
                        job.env.set_node_names(first, names);
                    }
                }
                ToStarter::Signal { signal, only, leaders_only, wants_checkpoint, number } => {
                    if number == 0 || number > self.last_signal_number {
                        self.forward_signal(ForwardedSignal { signal, only, leaders_only, wants_checkpoint });
                    }
                    if number != 0 {
                        self.last_signal_number = self.last_signal_number.max(number);
                        self.control.send(&FromStarter::SignalDelivered { number });
                    }
                }
                ToStarter::FenceComplete(piece) => {
                    if let Some(answer) = self.fences.on_answer_chunk(piece)
                        && self.fences.on_answer(answer.id)
                    {
                        self.with_gang(|gang, effects| gang.on_fenced(&answer, effects));
                    }
                }
                ToStarter::FenceWanted(id) => {
                    self.fences.resend(id, &mut self.control);
                    self.with_gang(|gang, effects| gang.on_fence_wanted(id, effects));
                }
                ToStarter::FenceTooLarge(id) => {
                    if self.fences.on_too_large(id, &mut self.control) {
                        self.with_gang(|gang, effects| gang.kill_ranks(effects));
                    }
                }
                ToStarter::KillAll if self.serve.is_some() => self.kill_all_and_keep_serving(),
                ToStarter::KillAll => return Ok(MessageBatchOutcome::Exit(StarterExitReason::KillAll)),
                ToStarter::Bye => {
                    self.control.on_bye();
                    if let Some(serve) = &mut self.serve {
                        serve.on_bye();
                    }
                }
                ToStarter::Ack { seq } => {
                    if self.control.on_ack(seq).is_err() {
                        return Err(ClientRefused::new("acknowledgement of a report that was never sent"));
                    }
                }
                ToStarter::Lease { until_boottime_ns } => self.renew_lease(until_boottime_ns),
                ToStarter::LeaseTerms(terms) => {
                    if let Some(serve) = &mut self.serve {
                        serve.set_lease_terms(terms);
                    }
                }
                ToStarter::Suspend { is_suspended } => self.set_suspended(is_suspended),
                ToStarter::Silence { ranks, order } => self.on_silence_order(ranks, order),
                ToStarter::Resume => {
                    if let Some(serve) = &self.serve
                        && serve.lease().is_valid()
                    {
                        self.on_lease_event(StarterLeaseEvent::Resumed);
                    }
                }
                ToStarter::StderrNotice { subtask, attempt, text } => {
                    // Reap first, so that an attempt that has already ended gets no message about being stopped.
                    self.reap_exited_children();
                    self.scripts.on_message(subtask, attempt, text, self.job.as_ref(), &self.table);
                }
                ToStarter::Save { subtask, attempt, within_ms } => {
                    self.on_checkpoint_requested(subtask, attempt, within_ms)
                }
                ToStarter::TimeLimit { seconds } => {
                    for key in self.table.keys() {
                        time_limit::change(&mut self.table, key, seconds, &mut self.timers);
                    }
                }
                ToStarter::Task(order) => {
                    if let Some(key) = self.table.find_attempt(order.subtask, order.attempt) {
                        // A task that is being stopped must be able to end.
                        let is_suspended = order.is_suspended && !self.table.state(key).is_stopped_by_dc();
                        suspension::set_suspended(&mut self.table, key, is_suspended);
                        self.signal_suspended_tasks([key]);
                        time_limit::change(&mut self.table, key, order.time_limit_s, &mut self.timers);
                        if order.has_killed_step {
                            self.file_watches.on_step_killed(key);
                        }
                    }
                }
                ToStarter::ReadOutputClock(launch) => {
                    // Relative names would lead elsewhere if the job's working directory could not be entered.
                    let now_ns = match &self.job {
                        Some(job) if job.cwd.is_none() => job.files.read_output_clock(&launch),
                        _ => None,
                    };
                    self.control.send(&FromStarter::OutputClock { now_ns: now_ns.unwrap_or(0) });
                }
                ToStarter::OutputSince { since_ns } => {
                    if let Some(job) = &mut self.job {
                        job.files.set_start_time(since_ns);
                    }
                }
                ToStarter::Gpus(host) => {
                    if let Some(job) = &mut self.job {
                        job.env.gpus.host.copy_gpus_from(&host);
                    }
                    self.cgroups.set_gpus(&host);
                }
                ToStarter::Close => return Ok(MessageBatchOutcome::Exit(StarterExitReason::Closed)),
                _ => return Err(ClientRefused::new("a control connection does not take that message")),
            }
        }
        Ok(MessageBatchOutcome::Partial)
    }

    fn on_hello(&mut self, hello: &StarterHello) -> Result<(), ClientRefused> {
        if let Some(job) = &self.job {
            if job.hello != *hello {
                return Err(ClientRefused::new(
                    "this starter has another job, or another description of this one",
                ));
            }
            self.control.send(&FromStarter::Ready { pid: std::process::id() });
            return Ok(());
        }
        if self.serve.is_some() {
            create_progress_file(hello.rank_slots(), &mut self.progress).map_err(|error| {
                ClientRefused(format!("the ranks' progress file cannot be made: {error}"))
            })?;
            self.control.attach_fd(&self.progress);
        }
        let progress = self
            .progress
            .try_clone()
            .map_err(|_| ClientRefused::new("the starter has no descriptors left"))?;
        let binds_cpus = match &self.serve {
            Some(serve) => serve.binds_cpus(),
            None => true,
        };
        let helper_events = self.lookups.helper_events.clone();
        let mut missing = Vec::new();
        let job = StarterJob::new(
            hello,
            progress,
            self.reaper.original_mask(),
            binds_cpus,
            helper_events,
            &mut missing,
        )
        .map_err(|_| ClientRefused::new("the starter was given a path or a variable with a zero byte"))?;
        let job = self.job.insert(job);
        if let Err(error) = self.exec_sessions.open_display(hello, &mut job.env) {
            missing.push(format!("--x11: the tasks get no display: {error}"));
        }
        self.io.configure(job);
        let job_dir = self.serve.as_deref().map(ServingState::dir);
        if let Some(job_dir) = job_dir {
            self.scripts.prepare_tmpdirs(job, job_dir, &mut self.control);
        }
        job.container = JobContainer::new(hello, job_dir);
        let mut progress_path = PathBuf::from(format!(
            "/proc/{}/fd/{}",
            std::process::id(),
            crate::control::inherited_fds::PROGRESS_FD
        ));
        if let Some(container) = &job.container {
            progress_path = container.progress_path();
            job.env.set_shared_path_var("DC_PROGRESS", Some(&progress_path));
        }
        self.control.send(&FromStarter::Ready { pid: std::process::id() });
        for line in missing {
            self.control.send_notice(line);
        }
        self.cgroups.init_confinement(hello, job_dir, &mut self.control);
        if self.cgroups.schedule_creation(&mut self.timers) {
            self.enter_job_cgroup();
        }
        if self.serve.is_none() {
            self.exec_sessions.listen(hello.job);
        }
        if !hello.host.is_script {
            self.workers.listen(hello.job, &progress_path);
        }
        Ok(())
    }

    pub(super) fn enter_job_cgroup(&mut self) {
        let Some(job) = &self.job else { return };
        let starter_inc = self.serve.as_ref().map(|_| self.io.socket().starter_inc());
        let Some(dir) = self.cgroups.enter_job_cgroup(job.uuid, starter_inc) else { return };
        // Recorded only when all processes are in the cgroup: cleanup that finds this record looks nowhere else.
        if let Some(serve) = &self.serve {
            serve.record_cgroup(&dir);
        }
        self.control.send(&FromStarter::CgroupCreated { dir });
    }

    pub(super) fn on_control_link_event(&mut self, event: ControlLinkEvent, mut args: ControlLinkArgs) {
        let state =
            if self.control.socket().is_some() { ControlLinkState::Joined } else { ControlLinkState::Alone };
        let (_, actions) = transition(state, event);
        for action in actions {
            match action {
                ControlLinkAction::SendRefusal => {
                    self.control
                        .send(&FromStarter::Refused { text: std::mem::take(&mut args.refusal_reason) });
                    self.control.flush();
                }
                ControlLinkAction::Drop => self.control.disconnect(),
                ControlLinkAction::SendState => {
                    let Some((socket, frames)) = args.new_connection.take() else { continue };
                    let is_lease_over = matches!(&self.serve, Some(serve) if serve.lease().is_over());
                    let state = describe_starter(
                        self.job.as_ref(),
                        &self.table,
                        self.admission.pending_launches(),
                        self.io.socket().starter_inc(),
                        is_lease_over,
                    );
                    let pauses = match &self.serve {
                        Some(serve) => serve.pause_reports(),
                        None => Vec::new(),
                    };
                    self.control.attach_client(socket, frames, &pauses, state);
                    if self.job.is_some() {
                        self.control.attach_fd(&self.progress);
                    }
                }
                ControlLinkAction::Repeat => {
                    self.control.resend_unacked();
                    let is_suspended = matches!(&self.serve, Some(serve) if serve.is_suspended());
                    let is_stopped = self.table.is_frozen() && !self.table.is_empty() && !is_suspended;
                    if is_stopped {
                        self.control.send(&FromStarter::StoppedBySignal { only: None });
                    }
                    for entry in self.table.values().filter(|entry| entry.has_own_sigstop) {
                        let only = Some((entry.launch.subtask, entry.launch.attempt));
                        self.control.send(&FromStarter::StoppedBySignal { only });
                    }
                    for entry in self.table.values() {
                        let Some(at) = entry.wants_input_at else { continue };
                        let AttemptLaunch { subtask, attempt, .. } = *entry.launch;
                        self.control.send(&FromStarter::WantInput {
                            subtask,
                            attempt,
                            at,
                            room: INPUT_BYTES_MAX,
                        });
                    }
                }
            }
        }
    }
}
