//! Stops jobs, and sends signals to their ranks.

use super::authority::{self, Party, Verb};
use super::links::LinkId;
use super::{Daemon, Failed, rows};
use dc_model::cluster::client::WhichJob;
use dc_model::cluster::{Cancelled, ToClient};
use dc_model::wire::ToStarter;
use dc_model::{JobUuid, StopReason, SubtaskId};
use dcsched_core::cluster::{Event, JobId, NodeId};
use tracing::info;

/// SIGTERM's number, with which a cancelled job ends.
const SIGTERM: u8 = 15;
const SIGNAL_MAX: u8 = 64;
const SIGSTOP: u8 = 19;
const SIGCONT: u8 = 18;

impl Daemon {
    pub(super) fn on_stop(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        which: WhichJob,
        (reason, signal): (u8, u8),
    ) -> Result<(), Failed> {
        let Some(id) = self.which(link, request, which) else { return Ok(()) };
        if !self.may(link, party, request, Verb::Stop, Some(id)) {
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
                self.refuse(link, request, "no such reason to stop a job");
                return Ok(());
            }
        };
        let ended = self.core.job(id).and_then(|view| view.status());
        if let Some(status) = ended {
            let text = format!("job {id} has ended already, with status {status}");
            self.send_client(link, &ToClient::Text { request, text });
            return Ok(());
        }
        info!(job = id, uid = party.uid(), ?reason, "stop");
        self.step(Event::Stop { job: id, reason })?;
        let text = format!("job {id} is being stopped");
        self.answer_durably(link, &ToClient::Text { request, text });
        Ok(())
    }

    /// Sets the time that a job has left. That may stop the job, so it needs the permission to stop it.
    pub(super) fn on_horizon(&mut self, party: Party, job: JobUuid, left_ns: u64) -> Result<(), Failed> {
        match self.core.job_by_uuid(job).filter(|id| self.may_cancel(party, *id, &[]) == Cancelled::Stopping)
        {
            Some(job) => self.step(Event::Horizon { job, left_ns }),
            None => Ok(()),
        }
    }

    /// Cancels all matching jobs together: one decision, and one sync for all.
    pub(super) fn on_cancel(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        (jobs, states): (&[u64], &[String]),
    ) -> Result<(), Failed> {
        let outcomes: Vec<_> = jobs.iter().map(|id| (*id, self.may_cancel(party, *id, states))).collect();
        let stopped = outcomes.iter().filter(|(_, what)| *what == Cancelled::Stopping).map(|(id, _)| *id);
        let stopped: Vec<JobId> = stopped.collect();
        info!(jobs = stopped.len(), first = stopped.first(), uid = party.uid(), "cancel");
        stopped.iter().try_for_each(|id| self.note_own_stop(link, *id, None))?;
        self.step(Event::Cancel { jobs: stopped })?;
        let uid = party.uid().unwrap_or_default();
        self.answer_durably(link, &ToClient::Cancelled { request, uid, jobs: outcomes });
        Ok(())
    }

    fn may_cancel(&self, party: Party, id: JobId, states: &[String]) -> Cancelled {
        let Some(view) = self.core.job(id) else { return Cancelled::Unknown };
        if !authority::may(self.own_uid, party, Verb::Stop, Some(view.uid())) {
            return Cancelled::NotYours;
        }
        match view.status() {
            Some(status) => Cancelled::Ended(status),
            None if states.is_empty() || states.iter().any(|state| state == rows::state(&view)) => {
                Cancelled::Stopping
            }
            None => Cancelled::Passed,
        }
    }

    pub(super) fn on_signal(
        &mut self,
        link: LinkId,
        party: Party,
        request: u64,
        which: WhichJob,
        subtask: Option<SubtaskId>,
        (signal, leaders_only, wants_checkpoint): (u8, bool, bool),
    ) {
        let Some(id) = self.which(link, request, which) else { return };
        if !self.may(link, party, request, Verb::Signal, Some(id)) {
            return;
        }
        if !(1..=SIGNAL_MAX).contains(&signal) {
            self.refuse(link, request, &format!("{signal} is not a signal"));
            return;
        }
        let only = subtask.and_then(|shown| self.meant_subtask(id, shown));
        let message = ToStarter::Signal { signal, only, leaders_only, wants_checkpoint };
        if let Some(subtask) = subtask {
            let Some(node) = only.and_then(|only| self.node_of_subtask(id, only)) else {
                self.refuse(link, request, &format!("subtask {subtask} does not run now"));
                return;
            };
            let Some(uuid) = self.core.job(id).map(|view| view.uuid()) else { return };
            self.order(node, uuid, &message);
            let name = self.node_name(node);
            let text = format!("signal {signal} is sent to subtask {subtask} of job {id} on {name}");
            self.send_client(link, &ToClient::Text { request, text });
            return;
        }
        match signal {
            SIGSTOP => drop(self.held.insert(id)),
            SIGCONT if self.held.remove(&id) => {
                self.continued.retain(|id| self.opened.contains_key(id));
                self.continued.insert(id);
            }
            _ => {}
        }
        let nodes = self.signal_job(id, &message);
        let text = format!("signal {signal} is sent to job {id} on {nodes} nodes");
        self.send_client(link, &ToClient::Text { request, text });
    }

    /// Repeats the last SIGSTOP or SIGCONT of each job for a node that has registered.
    pub(super) fn repeat_holds(&mut self, node: NodeId) {
        let is_there = |id: &&JobId| self.opened.get(id).is_some_and(|nodes| nodes.contains(&node));
        for id in self.held.union(&self.continued).filter(is_there).copied().collect::<Vec<_>>() {
            let Some(uuid) = self.core.job(id).map(|view| view.uuid()) else { continue };
            let signal = if self.held.contains(&id) { SIGSTOP } else { SIGCONT };
            self.order(
                node,
                uuid,
                &ToStarter::Signal { signal, only: None, leaders_only: false, wants_checkpoint: false },
            );
        }
    }

    /// Sends a message to all starters of a job. Returns the number of nodes.
    pub(super) fn signal_job(&mut self, id: JobId, message: &ToStarter) -> usize {
        let Some(uuid) = self.core.job(id).map(|view| view.uuid()) else { return 0 };
        let nodes = self.opened.get(&id).cloned().unwrap_or_default();
        nodes.iter().for_each(|node| self.order(*node, uuid, message));
        nodes.len()
    }

    /// The node on which a subtask's attempt runs.
    fn node_of_subtask(&self, id: JobId, subtask: SubtaskId) -> Option<NodeId> {
        let view = self.core.job(id)?;
        let running = view.job()?.running(subtask).filter(|running| running.behind.is_none())?;
        view.node_of_part(running.placement.part)
    }
}
