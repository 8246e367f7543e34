//! The jobs of this node: opening them, forwarding orders, closing them, and carrying out their [`NodeJobAction`]s.

use super::job::{NodeJob, NodeJobAction};
use super::leftovers::LeftoverJob;
use super::{AgentHost, JobOpenRefusal, NodeAgent, PendingJobOpen, SchedulerLinkState, StarterChannel};
use dc_model::cluster::node::FromNode;
use dc_model::syntax::escape::escape_controls;
use dc_model::wire::{FromStarter, StarterHello, ToStarter};
use dc_model::{Attempt, JobUuid, SubtaskId};
use dc_starter::client::StarterConnectError;
use std::path::PathBuf;
use tracing::{debug, info, warn};

impl<H: AgentHost> NodeAgent<H> {
    pub(super) fn on_open(
        &mut self,
        host: &mut H,
        id: u64,
        uid: u32,
        record: Vec<u8>,
        mut hello: Box<StarterHello>,
        now: u64,
    ) {
        let uuid = hello.job;
        let open = match host.prepare_job(uid, record, &mut hello) {
            Ok(opening) => PendingJobOpen { opening, hello, orders: Vec::new() },
            Err(JobOpenRefusal { why, is_lasting }) => {
                warn!(job = %crate::data::job_label(uuid), "cannot set up the job: {why}");
                return self.send(host, &FromNode::CannotOpen { job: uuid, why, is_lasting }, now);
            }
        };
        match self.jobs.get(&uuid) {
            None => {
                info!(job = id, %uuid, "opens");
                self.open(host, uuid, open, now);
            }
            Some(job) if job.is_closing() => drop(self.reopen.insert(uuid, open)),
            Some(_) => debug!(job = %crate::data::job_label(uuid), "the job is already open on this node"),
        }
    }

    fn open(&mut self, host: &mut H, uuid: JobUuid, open: PendingJobOpen<H::Opening>, now: u64) {
        self.leftovers.remove(&uuid);
        let number = self.next_starter_number();
        let job_dir = host.open(uuid, open.opening, number);
        self.jobs.insert(uuid, NodeJob::opening(job_dir, number, open.hello, self.terms));
        self.on_orders(host, uuid, open.orders, now);
    }

    /// Opens a job that has waited for the end of its previous starter.
    fn open_again(&mut self, host: &mut H, uuid: JobUuid, now: u64) {
        if !self.jobs.contains_key(&uuid)
            && let Some(open) = self.reopen.remove(&uuid)
        {
            self.open(host, uuid, open, now);
        }
    }

    /// Handles the result of [`AgentHost::open`]: the sequence number of the job's starter, or why the job cannot be
    /// opened.
    pub fn on_opened(&mut self, host: &mut H, uuid: JobUuid, opened: Result<u64, JobOpenRefusal>, now: u64) {
        self.with_job(host, uuid, now, |job, actions| job.on_opened(opened, now, actions));
    }

    /// Handles the end of [`AgentHost::connect_starter`].
    pub fn on_starter_connected(
        &mut self,
        host: &mut H,
        uuid: JobUuid,
        reached: Result<H::StarterChannel, StarterConnectError>,
        now: u64,
    ) {
        let until = self.lease.until_ns(now);
        self.with_job(host, uuid, now, |job, actions| job.on_starter_connected(reached, now, until, actions));
    }

    /// Handles messages from a starter, or the end of its connection.
    pub fn on_starter_messages(&mut self, host: &mut H, uuid: JobUuid, now: u64) {
        let Some(job) = self.jobs.get_mut(&uuid) else { return };
        let mut actions = Vec::new();
        job.on_received(|job_dir| host.is_starter_alive(job_dir), now, &mut actions);
        self.perform_actions(host, uuid, &mut actions, now);
    }

    /// Handles the end of [`AgentHost::clean_up`], with the files that are not dc's and the attempt-end reports that
    /// the starter saved.
    pub fn on_cleaned_up(
        &mut self,
        host: &mut H,
        uuid: JobUuid,
        cleaned: Result<Vec<PathBuf>, String>,
        did_remove: bool,
        ends: Vec<FromStarter>,
        now: u64,
    ) {
        self.with_job(host, uuid, now, |job, actions| {
            job.on_cleaned_up(cleaned, did_remove, ends, now, actions)
        });
    }

    pub fn on_attempt_killed(
        &mut self,
        host: &mut H,
        uuid: JobUuid,
        attempt: (SubtaskId, Attempt),
        now: u64,
    ) {
        self.with_job(host, uuid, now, |job, actions| {
            let text = format!("its starter does not read the order to stop: killed subtask {}", attempt.0);
            actions.push(NodeJobAction::Log(text));
            job.give_up_attempt(attempt, now, actions);
        });
    }

    /// Sends a message to the job's user.
    pub fn notify_job_user(&mut self, host: &mut H, uuid: JobUuid, text: String, now: u64) {
        self.report(host, uuid, &FromStarter::Notice { text }, now);
    }

    /// Sends dcsched a report about a job, without retransmission: it may be lost.
    pub fn report(&mut self, host: &mut H, uuid: JobUuid, report: &FromStarter, now: u64) {
        self.with_job(host, uuid, now, |job, actions| job.send_report(0, report, actions));
    }

    /// Handles dcsched's orders for a job's starter, which the [`AgentHost`] may delay.
    pub fn on_orders(&mut self, host: &mut H, uuid: JobUuid, orders: Vec<ToStarter>, now: u64) {
        if let Some(orders) = host.admit_orders(uuid, orders) {
            self.forward_orders(host, uuid, orders, now);
        }
    }

    /// Passes orders that the [`AgentHost`] no longer holds back on to the job's starter.
    pub fn forward_orders(&mut self, host: &mut H, uuid: JobUuid, orders: Vec<ToStarter>, now: u64) {
        if let Some(open) = self.reopen.get_mut(&uuid) {
            open.orders.extend(orders);
            for end in super::orders::withdraw_stopped_launches(&mut open.orders) {
                self.report(host, uuid, &end, now);
            }
            return;
        }
        let allowed = self.allowed_cpus.clone();
        if !self.with_job(host, uuid, now, |job, actions| job.on_orders(orders, &allowed, actions)) {
            debug!(job = %crate::data::job_label(uuid), "an order for a job that is not open here");
        }
    }

    pub(super) fn on_close(
        &mut self,
        host: &mut H,
        uuid: JobUuid,
        remove: bool,
        is_removed_later: bool,
        now: u64,
    ) {
        self.reopen.remove(&uuid);
        host.on_close(uuid, remove);
        if !is_removed_later {
            self.leftovers.remove(&uuid);
        } else if self.leftovers.insert(uuid, LeftoverJob::unused(now)).is_some()
            && !self.jobs.contains_key(&uuid)
        {
            // The last starter has been cleaned up already.
            return self.send(host, &FromNode::Closed { job: uuid, asked: true, is_unused: false }, now);
        }
        if self.with_job(host, uuid, now, |job, _| job.on_close(remove, now)) {
            return;
        }
        let mut actions = Vec::new();
        let Some(job_dir) = host.job_dir(uuid) else {
            // The job has no directory here, or only an empty one that a crash left.
            return self.send(host, &FromNode::Closed { job: uuid, asked: true, is_unused: false }, now);
        };
        let dead = NodeJob::without_starter(job_dir, Some(remove), &mut actions);
        self.jobs.insert(uuid, dead);
        self.perform_actions(host, uuid, &mut actions, now);
    }

    /// Applies `act` to a job and carries out the resulting actions. Returns whether the job exists.
    pub(super) fn with_job(
        &mut self,
        host: &mut H,
        uuid: JobUuid,
        now: u64,
        act: impl FnOnce(&mut NodeJob<H::StarterChannel>, &mut Vec<NodeJobAction>),
    ) -> bool {
        let Some(job) = self.jobs.get_mut(&uuid) else { return false };
        let mut actions = Vec::new();
        act(job, &mut actions);
        self.perform_actions(host, uuid, &mut actions, now);
        true
    }

    pub(super) fn perform_actions(
        &mut self,
        host: &mut H,
        uuid: JobUuid,
        actions: &mut Vec<NodeJobAction>,
        now: u64,
    ) {
        for action in actions.drain(..) {
            match action {
                NodeJobAction::SendToScheduler(message) => {
                    if matches!(self.link_state, SchedulerLinkState::Accepted { .. }) {
                        self.send(host, &message, now);
                    }
                }
                NodeJobAction::Leftovers(ends) => {
                    let left = LeftoverJob { ends, since_ns: now, is_unused: false };
                    if matches!(self.link_state, SchedulerLinkState::Accepted { is_settled: true, .. }) {
                        left.messages_for_scheduler(uuid, now)
                            .iter()
                            .for_each(|message| self.send(host, message, now));
                    }
                    self.leftovers.insert(uuid, left);
                }
                NodeJobAction::ReportDirectory => {
                    self.leftovers.insert(uuid, LeftoverJob::unused(now));
                }
                NodeJobAction::CloseUnusedStarter => {
                    // In this order, a later dcd cannot take the starter for one that has died with attempts.
                    host.on_close(uuid, false);
                    if let Some(control) = self.jobs.get_mut(&uuid).and_then(NodeJob::starter_channel_mut) {
                        control.send(&ToStarter::Close);
                    }
                }
                NodeJobAction::CleanUp(cleanup) => host.clean_up(cleanup),
                NodeJobAction::ConnectStarter(job_dir) => {
                    if let Some(reached) = host.connect_starter(job_dir) {
                        self.on_starter_connected(host, uuid, reached, now);
                    }
                }
                NodeJobAction::Log(line) => {
                    warn!(job = %crate::data::job_label(uuid), "{}", escape_controls(&line))
                }
                NodeJobAction::CheckDisks => {
                    if let Some(drain) = host.check_disks(now) {
                        self.send_if_accepted(host, &drain, now);
                    }
                }
                NodeJobAction::CountSuccess => self.subtasks_done += 1,
                NodeJobAction::AttemptEnded(report) => host.on_attempt_ended(uuid, &report),
                NodeJobAction::SetPart(part) => host.await_copies(uuid, part),
                NodeJobAction::RequestInput(action) => host.request_input(uuid, action),
                NodeJobAction::Unkillable { text, since_ms, attempt } => {
                    let is_given_up = host.on_unkillable(uuid, text, since_ms.saturating_mul(1_000_000), now);
                    if let Some(attempt) = attempt.filter(|_| is_given_up) {
                        self.with_job(host, uuid, now, |job, actions| {
                            job.give_up_attempt(attempt, now, actions)
                        });
                    }
                }
                NodeJobAction::ReconnectScheduler => {
                    self.disconnect(host, "reconnecting: a connection to a starter was lost".to_owned(), now)
                }
            }
        }
        if self.jobs.get(&uuid).is_some_and(NodeJob::is_gone) {
            self.jobs.remove(&uuid);
            debug!(job = %crate::data::job_label(uuid), "the job was removed from this node");
            host.on_job_gone(uuid);
            self.open_again(host, uuid, now);
        }
    }
}
