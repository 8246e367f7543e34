//! The jobs of this node: opening them, forwarding orders, closing them, and carrying out their [`NodeJobAction`]s.

use super::job::{Job, Want};
use super::{Agent, Host, Open, Refusal, Talk};
use dc_model::JobUuid;
use dc_model::cluster::node::FromNode;
use dc_model::shown::plain;
use dc_model::wire::{FromStarter, Hello, ToStarter};
use dc_starter::client::ConnectError;
use std::path::PathBuf;
use tracing::{debug, info, warn};

impl<H: Host> Agent<H> {
    pub(super) fn on_open(
        &mut self,
        host: &mut H,
        id: u64,
        uid: u32,
        record: Vec<u8>,
        mut hello: Box<Hello>,
        now: u64,
    ) {
        let uuid = hello.job;
        let open = match host.prepare(id, uid, record, &mut hello) {
            Ok(opening) => Open { opening, hello, orders: Vec::new() },
            Err(Refusal { why, of_user }) => {
                warn!(job = %uuid, "cannot set up the job: {why}");
                return self.send(host, &FromNode::CannotOpen { job: uuid, why, of_user }, now);
            }
        };
        match self.jobs.get(&uuid) {
            None => {
                info!(job = %uuid, id, "opens");
                self.open(host, uuid, open, now);
            }
            Some(job) if job.is_closing() => drop(self.reopen.insert(uuid, open)),
            Some(_) => debug!(job = %uuid, "the job is already open on this node"),
        }
    }

    fn open(&mut self, host: &mut H, uuid: JobUuid, open: Open<H::Opening>, now: u64) {
        if host.is_in_epilog(uuid) {
            return drop(self.reopen.insert(uuid, open));
        }
        self.left.remove(&uuid);
        let number = self.next_number();
        let job_dir = host.open(uuid, open.opening, number);
        self.jobs.insert(uuid, Job::opening(job_dir, number, open.hello, self.terms));
        self.on_ordered(host, uuid, open.orders, now);
    }

    /// Opens a job that has waited for the end of its previous starter or epilog.
    pub fn open_again(&mut self, host: &mut H, uuid: JobUuid, now: u64) {
        if !self.jobs.contains_key(&uuid)
            && let Some(open) = self.reopen.remove(&uuid)
        {
            self.open(host, uuid, open, now);
        }
    }

    /// Handles the end of [`AgentHost::open`], with the number of the job's starter.
    pub fn on_opened(&mut self, host: &mut H, uuid: JobUuid, opened: Result<u64, Refusal>, now: u64) {
        self.with_job(host, uuid, now, |job, wants| job.on_opened(opened, now, wants));
    }

    /// Handles the end of [`AgentHost::connect_starter`].
    pub fn on_reached(
        &mut self,
        host: &mut H,
        uuid: JobUuid,
        reached: Result<H::Channel, ConnectError>,
        now: u64,
    ) {
        let until = self.lease.until_ns(now);
        self.with_job(host, uuid, now, |job, wants| job.on_reached(reached, now, until, wants));
    }

    /// Handles messages from a starter, or the end of its connection.
    pub fn on_received(&mut self, host: &mut H, uuid: JobUuid, now: u64) {
        let Some(job) = self.jobs.get_mut(&uuid) else { return };
        let mut wants = Vec::new();
        job.on_received(|job_dir| host.is_alive(job_dir), now, &mut wants);
        self.perform(host, uuid, &mut wants, now);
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
        self.with_job(host, uuid, now, |job, wants| job.on_cleaned_up(cleaned, did_remove, ends, now, wants));
    }

    /// Sends a message to the job's user.
    pub fn notify(&mut self, host: &mut H, uuid: JobUuid, text: String, now: u64) {
        self.report(host, uuid, &FromStarter::Notice { text }, now);
    }

    /// Sends dcsched a report that may be lost.
    pub fn report(&mut self, host: &mut H, uuid: JobUuid, report: &FromStarter, now: u64) {
        self.with_job(host, uuid, now, |job, wants| job.tell(0, report, wants));
    }

    /// Handles orders from dcsched, which the host may delay.
    pub fn on_ordered(&mut self, host: &mut H, uuid: JobUuid, orders: Vec<ToStarter>, now: u64) {
        if let Some(orders) = host.admit(uuid, orders) {
            self.pass_on(host, uuid, orders, now);
        }
    }

    /// Passes admitted orders to the job.
    pub fn pass_on(&mut self, host: &mut H, uuid: JobUuid, orders: Vec<ToStarter>, now: u64) {
        if let Some(open) = self.reopen.get_mut(&uuid) {
            return open.orders.extend(orders);
        }
        let allowed = self.allowed.clone();
        if !self.with_job(host, uuid, now, |job, wants| job.on_orders(orders, &allowed, wants)) {
            debug!(job = %uuid, "an order for a job that is not open here");
        }
    }

    pub(super) fn on_close(&mut self, host: &mut H, uuid: JobUuid, remove: bool, now: u64) {
        self.reopen.remove(&uuid);
        self.left.remove(&uuid);
        host.on_close(uuid, remove);
        if self.with_job(host, uuid, now, |job, _| job.on_close(remove, now)) {
            return;
        }
        let mut wants = Vec::new();
        let Some(job_dir) = host.job_dir(uuid) else {
            // The job has no directory here, or only an empty one that a crash left.
            return self.send(host, &FromNode::Closed { job: uuid, asked: true, is_unused: false }, now);
        };
        let dead = Job::dead(job_dir, Some(remove), &mut wants);
        self.jobs.insert(uuid, dead);
        self.perform(host, uuid, &mut wants, now);
    }

    /// Applies `act` to a job and carries out the resulting actions. Returns whether the job exists.
    pub(super) fn with_job(
        &mut self,
        host: &mut H,
        uuid: JobUuid,
        now: u64,
        act: impl FnOnce(&mut Job<H::Channel>, &mut Vec<Want>),
    ) -> bool {
        let Some(job) = self.jobs.get_mut(&uuid) else { return false };
        let mut wants = Vec::new();
        act(job, &mut wants);
        self.perform(host, uuid, &mut wants, now);
        true
    }

    pub(super) fn perform(&mut self, host: &mut H, uuid: JobUuid, wants: &mut Vec<Want>, now: u64) {
        for want in wants.drain(..) {
            match want {
                Want::Tell(message) => {
                    if matches!(self.talk, Talk::Welcome { .. }) {
                        self.send(host, &message, now);
                    }
                }
                Want::Leftovers(ends) => {
                    let left = super::leftovers::Leftovers { ends, since_ns: now, is_unused: false };
                    if matches!(self.talk, Talk::Welcome { is_settled: true, .. }) {
                        left.messages(uuid, now).iter().for_each(|message| self.send(host, message, now));
                    }
                    self.left.insert(uuid, left);
                }
                Want::CleanUp(cleanup) => host.clean_up(cleanup),
                Want::Nodes(job_dir) => {
                    if let Some(reached) = host.reach(job_dir) {
                        self.on_reached(host, uuid, reached, now);
                    }
                }
                Want::Log(line) => warn!(job = %uuid, "{}", plain(&line)),
                Want::Done => self.done += 1,
                Want::Ended(report) => host.on_ended(uuid, &report),
                Want::SetPart(part) => host.await_copies(uuid, part),
                Want::Input(want) => host.want_input(uuid, want),
                Want::Renew => {
                    self.lose(host, "reconnecting: a connection to a starter was lost".to_owned(), now)
                }
            }
        }
        if self.jobs.get(&uuid).is_some_and(Job::is_gone) {
            self.jobs.remove(&uuid);
            debug!(job = %uuid, "the job was removed from this node");
            host.on_gone(uuid);
            self.open_again(host, uuid, now);
        }
    }
}
