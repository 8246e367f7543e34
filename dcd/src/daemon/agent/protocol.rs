//! The protocol with dcsched: registration, heartbeats, and the handling of its messages.

use super::job::NodeJob;
use super::{AgentHost, NodeAgent, SchedulerLinkState, orders};
use dc_model::cluster::node::{FromNode, ToNode};
use dc_model::syntax::escape::escape_controls;
use tracing::{info, warn};

/// Time after which the node tells dcsched that all its jobs are reported even if a starter has not answered, in ns.
const INVENTORY_TIMEOUT_NS: u64 = 30_000_000_000;

impl<H: AgentHost> NodeAgent<H> {
    /// Closes the connection to dcsched.
    pub fn disconnect(&mut self, host: &mut H, why: String, now: u64) {
        host.disconnect(&why, false, now);
        self.on_link_lost(host, &why);
    }

    /// Whether dcsched has accepted this node on the current connection.
    pub fn is_accepted(&self) -> bool {
        matches!(self.link_state, SchedulerLinkState::Accepted { .. })
    }

    pub fn send(&mut self, host: &mut H, message: &FromNode, now: u64) {
        if let Err(why) = host.send(message, now) {
            self.on_link_lost(host, &why);
        }
    }

    pub(super) fn send_heartbeat(&mut self, host: &mut H, now: u64) {
        let SchedulerLinkState::Accepted { heartbeat_ns, next_heartbeat_ns, .. } = &mut self.link_state
        else {
            return;
        };
        *next_heartbeat_ns = now.saturating_add(*heartbeat_ns);
        let ranks: usize = self.jobs.values().map(NodeJob::running_attempt_count).sum();
        let number = self.lease.on_heartbeat(now);
        for job in self.jobs.values_mut() {
            for (subtask, attempt) in job.on_heartbeat(number, now) {
                host.kill_attempt(job.job_dir().clone(), subtask, attempt);
            }
        }
        let (load_centi, memory_free_bytes) = host.load_and_free_memory();
        let heartbeat = FromNode::Heartbeat {
            number,
            load_centi,
            ranks: u32::try_from(ranks).unwrap_or(u32::MAX),
            done: self.subtasks_done,
            memory_free_bytes,
            spool_percent: host.spool_percent(),
            up_ns: now,
            unix_ms: host.unix_ms(),
        };
        self.send(host, &heartbeat, now);
        self.send_progress(host, now);
    }

    /// Sends the ranks' progress to dcsched. Only done with heartbeats, as progress is a hint.
    fn send_progress(&mut self, host: &mut H, now: u64) {
        let updates: Vec<_> = self.jobs.values_mut().filter_map(NodeJob::take_progress).collect();
        for message in updates {
            if host.is_congested() {
                return;
            }
            self.send(host, &message, now);
        }
    }

    /// Reports to dcsched, once per connection, that every job on this node has been reported.
    pub(super) fn maybe_send_inventory_complete(&mut self, host: &mut H, now: u64) {
        let SchedulerLinkState::Accepted { is_settled, settle_by_ns, .. } = &mut self.link_state else {
            return;
        };
        if *is_settled
            || host.awaits_health_check()
            || *settle_by_ns > now && self.jobs.values().any(NodeJob::is_unreported)
        {
            return;
        }
        if self.jobs.values().any(NodeJob::may_have_unlisted_attempts) {
            *settle_by_ns = now.saturating_add(INVENTORY_TIMEOUT_NS);
            return;
        }
        *is_settled = true;
        let mut left = Vec::new();
        for (job, leftover) in &self.leftovers {
            // A starter that is still being closed has reported its job.
            if !self.jobs.contains_key(job) {
                left.extend(leftover.messages_for_scheduler(*job, now));
            }
        }
        left.iter().for_each(|message| self.send(host, message, now));
        if !self.jobs.is_empty() {
            // The answer to this heartbeat resumes paused starters before the first launch reaches them.
            self.send_heartbeat(host, now);
        }
        info!(jobs = self.jobs.len(), "reported this node's jobs to dcsched");
        self.send(host, &FromNode::InventoryComplete, now);
    }

    /// Handles a new connection to dcsched. The caller sends `Register` next.
    pub fn on_link_up(&mut self, now: u64) {
        self.link_state = SchedulerLinkState::Registered;
        self.lease.on_register(now);
    }

    /// Returns whether the message was sent.
    pub fn send_if_accepted(&mut self, host: &mut H, message: &FromNode, now: u64) -> bool {
        if self.is_accepted() {
            self.send(host, message, now);
        }
        self.is_accepted()
    }

    pub fn on_link_lost(&mut self, host: &mut H, why: &str) {
        let why = escape_controls(why);
        // Log one line while the reason stays the same, not one for each attempt.
        if matches!(self.link_state, SchedulerLinkState::Accepted { .. })
            || self.last_disconnect_reason.as_ref() != Some(&why)
        {
            warn!("no connection to dcsched: {why}; trying again");
        }
        self.last_disconnect_reason = Some(why);
        self.link_state = SchedulerLinkState::Down;
        self.reopen.clear();
        host.drop_held_orders();
        self.jobs.values_mut().for_each(NodeJob::on_link_lost);
    }

    pub fn on_message(&mut self, host: &mut H, message: ToNode, now: u64) {
        if let ToNode::Welcome { epoch, node, lease_ms, heartbeat_ms } = message {
            return self.on_welcome(host, epoch, node, lease_ms, heartbeat_ms, now);
        }
        if !matches!(self.link_state, SchedulerLinkState::Accepted { .. }) {
            return self.disconnect(host, "it sent an order before accepting this node".to_owned(), now);
        }
        if self.lease.until_ns(now).is_none() {
            // Earlier orders are void: what they would start may run elsewhere by now.
            return self.disconnect(host, "this node's lease has ended".to_owned(), now);
        }
        match message {
            ToNode::Welcome { .. } => {}
            ToNode::Lease { number } => {
                if let Some(until) = self.lease.on_granted(number) {
                    self.jobs.values_mut().for_each(|job| job.on_lease(until));
                }
                self.jobs.values_mut().for_each(|job| job.on_heartbeat_answered(number));
            }
            ToNode::Terms(terms) => {
                self.terms = terms;
                self.jobs.values_mut().for_each(|job| job.on_lease_terms(terms));
            }
            ToNode::Open { job, uid, record, hello, id } => match orders::decode_hello(&hello) {
                Ok(hello) if hello.job == job => self.on_open(host, id, uid, record, hello, now),
                Ok(_) => {
                    self.disconnect(host, "it sent a starter's first message of another job".to_owned(), now)
                }
                Err(error) => {
                    self.disconnect(host, format!("it sent a starter's first message that {error}"), now)
                }
            },
            ToNode::StarterFrames { job, frames } => match orders::decode_orders(&frames) {
                Ok(orders) => self.on_orders(host, job, orders, now),
                Err(error) => self.disconnect(host, format!("it sent {error}"), now),
            },
            ToNode::Acknowledge { job, starter, seq } => {
                if let Some(job) = self.jobs.get_mut(&job) {
                    job.on_acknowledged(starter, seq);
                }
            }
            ToNode::Close { job, remove, is_removed_later } => {
                self.on_close(host, job, remove, is_removed_later, now)
            }
            ToNode::Position(_)
            | ToNode::Reboot
            | ToNode::RepeatedReboot
            | ToNode::Jobs(_)
            | ToNode::FetchCheckpoints { .. }
            | ToNode::Occupancy(_)
            | ToNode::Peers { .. }
            | ToNode::Keys { .. } => {
                if let Err(why) = host.store_announcement(message) {
                    self.disconnect(host, why, now);
                }
            }
        }
    }

    fn on_welcome(
        &mut self,
        host: &mut H,
        epoch: u32,
        node: u32,
        lease_ms: u64,
        heartbeat_ms: u64,
        now: u64,
    ) {
        if self.link_state != SchedulerLinkState::Registered {
            return self.disconnect(host, "it accepted this node twice".to_owned(), now);
        }
        if epoch < host.epoch_seen() {
            let why = format!(
                "its epoch is {epoch}, and this node has seen epoch {}: this dcsched runs from an old copy \
                 of its state; stop it",
                host.epoch_seen()
            );
            host.disconnect(&why, true, now);
            return self.on_link_lost(host, &why);
        }
        if let Err(error) = host.accept_scheduler(epoch, lease_ms.saturating_mul(1_000_000)) {
            return self.disconnect(host, format!("cannot save the scheduler's epoch: {error}"), now);
        }
        self.last_disconnect_reason = None;
        let until = self.lease.on_welcome(lease_ms, now);
        if let Some(until) = until {
            self.jobs.values_mut().for_each(|job| job.on_lease(until));
        }
        // A third of a lease leaves time for two more heartbeats.
        let heartbeat_ms = heartbeat_ms.min(lease_ms / 3).max(10);
        let heartbeat_ns = heartbeat_ms.saturating_mul(1_000_000);
        self.link_state = SchedulerLinkState::Accepted {
            heartbeat_ns,
            next_heartbeat_ns: now,
            is_settled: false,
            settle_by_ns: now.saturating_add(INVENTORY_TIMEOUT_NS),
        };
        info!(epoch, node, lease_ms, heartbeat_ms, "registered");
        host.drop_held_orders();
        self.jobs.values_mut().for_each(|job| job.on_link_up(now));
        host.on_welcome(now).iter().for_each(|message| self.send(host, message, now));
        self.send_heartbeat(host, now);
    }
}
