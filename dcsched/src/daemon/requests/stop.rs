//! Stops jobs, and sends signals to their ranks.

use crate::daemon::net::authorization;
use crate::daemon::net::authorization::{Permission, Principal};
use crate::daemon::net::connections::ConnectionId;
use crate::daemon::query::rows;
use crate::daemon::{Daemon, DaemonError};
use dc_model::cluster::client::JobRef;
use dc_model::cluster::{CancelOutcome, ToClient};
use dc_model::format::count_with_noun;
use dc_model::wire::ToStarter;
use dc_model::{JobUuid, StopReason, SubtaskId};
use dcsched_core::cluster::{ClusterEvent, JobId, NodeId};
use tracing::info;

/// SIGTERM's number, with which a cancelled job ends.
const SIGTERM: u8 = 15;
const SIGNAL_MAX: u8 = 64;
const SIGSTOP: u8 = 19;
const SIGCONT: u8 = 18;

impl Daemon {
    pub(crate) fn on_stop(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        which: JobRef,
        (reason, signal): (u8, u8),
    ) -> Result<(), DaemonError> {
        let Some(id) = self.find_job_or_refuse(connection, request, which) else { return Ok(()) };
        if !self.authorize_or_refuse(connection, principal, request, Permission::Stop, Some(id)) {
            return Ok(());
        }
        let reason = match reason {
            1 => StopReason::TimeLimit,
            2 => StopReason::Interrupted,
            3 if (1..=SIGNAL_MAX).contains(&signal) => StopReason::Signal(signal),
            4 => StopReason::BrokenPipe,
            5 => StopReason::Error,
            6 => StopReason::Signal(SIGTERM),
            _ => {
                self.refuse_request(connection, request, "no such reason to stop a job");
                return Ok(());
            }
        };
        let ended = self.core.jobs().get(id).and_then(|view| view.status());
        if let Some(status) = ended {
            let text = format!("job {id} has ended already, with status {status}");
            self.send_to_client(connection, &ToClient::Text { request, text });
            return Ok(());
        }
        info!(job = id, uid = principal.uid(), ?reason, "stop");
        self.step_core(ClusterEvent::Stop { job: id, reason })?;
        let text = format!("job {id} is being stopped");
        self.reply_when_durable(connection, &ToClient::Text { request, text });
        Ok(())
    }

    /// Handles a client's message that says how much time a job has left. That may stop the job, so the client needs
    /// the permission to stop it.
    pub(crate) fn on_job_time_left(
        &mut self,
        principal: Principal,
        job: JobUuid,
        left_ns: u64,
    ) -> Result<(), DaemonError> {
        match self
            .core
            .jobs()
            .job_by_uuid(job)
            .filter(|id| self.cancel_outcome(principal, *id, &[]) == CancelOutcome::Stopping)
        {
            Some(job) => self.step_core(ClusterEvent::Horizon { job, left_ns }),
            None => Ok(()),
        }
    }

    /// Cancels all matching jobs together: one decision, and one sync for all.
    pub(crate) fn on_cancel(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        (jobs, states): (&[u64], &[String]),
    ) -> Result<(), DaemonError> {
        let outcomes: Vec<_> =
            jobs.iter().map(|id| (*id, self.cancel_outcome(principal, *id, states))).collect();
        let stopped = outcomes.iter().filter(|(_, what)| *what == CancelOutcome::Stopping).map(|(id, _)| *id);
        let stopped: Vec<JobId> = stopped.collect();
        info!(jobs = stopped.len(), first = stopped.first(), uid = principal.uid(), "cancel");
        stopped.iter().try_for_each(|id| self.record_self_stop(connection, *id, None))?;
        self.step_core(ClusterEvent::Cancel { jobs: stopped })?;
        let uid = principal.uid().unwrap_or_default();
        self.reply_when_durable(connection, &ToClient::Cancelled { request, uid, jobs: outcomes });
        Ok(())
    }

    fn cancel_outcome(&self, principal: Principal, id: JobId, states: &[String]) -> CancelOutcome {
        let Some(view) = self.core.jobs().get(id) else { return CancelOutcome::UnknownJob };
        if !authorization::is_authorized(self.own_uid, principal, Permission::Stop, Some(view.uid())) {
            return CancelOutcome::NotOwner;
        }
        match view.status() {
            Some(status) => CancelOutcome::AlreadyEnded(status),
            None if states.is_empty() || states.iter().any(|state| state == rows::job_state_name(&view)) => {
                CancelOutcome::Stopping
            }
            None => CancelOutcome::Skipped,
        }
    }

    pub(crate) fn on_signal(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        request: u64,
        which: JobRef,
        subtask: Option<SubtaskId>,
        (signal, leaders_only, wants_checkpoint): (u8, bool, bool),
    ) {
        let Some(id) = self.find_job_or_refuse(connection, request, which) else { return };
        if !self.authorize_or_refuse(connection, principal, request, Permission::Signal, Some(id)) {
            return;
        }
        if !(1..=SIGNAL_MAX).contains(&signal) {
            self.refuse_request(connection, request, &format!("{signal} is not a signal"));
            return;
        }
        if self.core.jobs().is_suspended(id) {
            let text = format!(
                "job {id} is suspended, and gets no signal: cancel it, or have an operator continue it"
            );
            return self.refuse_request(connection, request, &text);
        }
        let only = subtask.and_then(|shown| self.subtask_from_user_number(id, shown));
        let message = ToStarter::Signal { signal, only, leaders_only, wants_checkpoint };
        if let Some(subtask) = subtask {
            let Some(node) = only.and_then(|only| self.node_of_subtask(id, only)) else {
                self.refuse_request(
                    connection,
                    request,
                    &format!("subtask {subtask} does not run now: dcqueue -s {id} shows which do"),
                );
                return;
            };
            let Some(uuid) = self.core.jobs().get(id).map(|view| view.uuid()) else { return };
            self.queue_for_starter(node, uuid, &message);
            let name = self.node_name(node);
            let text = format!("signal {signal} is sent to subtask {subtask} of job {id} on {name}");
            self.send_to_client(connection, &ToClient::Text { request, text });
            return;
        }
        match signal {
            SIGSTOP => drop(self.suspended_jobs.insert(id)),
            SIGCONT if self.suspended_jobs.remove(&id) => {
                self.continued_jobs.retain(|id| self.starter_nodes.contains_key(id));
                self.continued_jobs.insert(id);
            }
            _ => {}
        }
        let nodes = self.send_to_job_starters(id, &message);
        let text = match nodes {
            0 => format!("signal {signal} reaches no process: job {id} does not run"),
            _ => format!(
                "signal {signal} is sent to job {id} on {}",
                count_with_noun(nodes as u64, "node", "nodes")
            ),
        };
        self.send_to_client(connection, &ToClient::Text { request, text });
    }

    /// Repeats the last SIGSTOP or SIGCONT of each job for a node that has registered.
    pub(crate) fn resend_suspend_signals(&mut self, node: NodeId) {
        let is_there = |id: &&JobId| self.starter_nodes.get(id).is_some_and(|nodes| nodes.contains(&node));
        for id in
            self.suspended_jobs.union(&self.continued_jobs).filter(is_there).copied().collect::<Vec<_>>()
        {
            let Some(uuid) = self.core.jobs().get(id).map(|view| view.uuid()) else { continue };
            let signal = if self.suspended_jobs.contains(&id) { SIGSTOP } else { SIGCONT };
            self.queue_for_starter(
                node,
                uuid,
                &ToStarter::Signal { signal, only: None, leaders_only: false, wants_checkpoint: false },
            );
        }
    }

    /// Sends a message to all starters of a job. Returns the number of nodes.
    pub(crate) fn send_to_job_starters(&mut self, id: JobId, message: &ToStarter) -> usize {
        let Some(uuid) = self.core.jobs().get(id).map(|view| view.uuid()) else { return 0 };
        let nodes = self.starter_nodes.get(&id).cloned().unwrap_or_default();
        nodes.iter().for_each(|node| self.queue_for_starter(*node, uuid, message));
        nodes.len()
    }

    /// The node on which a subtask's attempt runs.
    fn node_of_subtask(&self, id: JobId, subtask: SubtaskId) -> Option<NodeId> {
        let view = self.core.jobs().get(id)?;
        let running = view.job()?.running(subtask).filter(|running| running.predecessor.is_none())?;
        view.node_of_share(running.placement.node_share)
    }
}
