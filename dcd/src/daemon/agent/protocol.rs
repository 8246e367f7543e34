//! The protocol with dcsched: registration, heartbeats, and the handling of its messages.

use super::job::Job;
use super::{Agent, Host, Talk, orders};
use dc_model::cluster::node::{FromNode, ToNode};
use dc_model::shown::plain;
use tracing::{info, warn};

/// After this time the node reports itself settled even if a starter has not answered, in ns.
const SETTLE_NS: u64 = 30_000_000_000;

impl<H: Host> Agent<H> {
    /// Closes the connection to dcsched.
    pub fn lose(&mut self, host: &mut H, why: String, now: u64) {
        host.hang_up(&why, false, now);
        self.on_link_lost(host, &why);
    }

    pub fn send(&mut self, host: &mut H, message: &FromNode, now: u64) {
        if let Err(why) = host.send(message, now) {
            self.on_link_lost(host, &why);
        }
    }

    pub(super) fn beat(&mut self, host: &mut H, now: u64) {
        let Talk::Welcome { heartbeat_ns, next_heartbeat_ns, .. } = &mut self.talk else { return };
        *next_heartbeat_ns = now.saturating_add(*heartbeat_ns);
        let ranks: usize = self.jobs.values().map(Job::running).sum();
        let number = self.lease.on_heartbeat(now);
        self.jobs.values_mut().for_each(|job| job.on_heartbeat(number));
        let (load_centi, memory_free_bytes) = host.load();
        let heartbeat = FromNode::Heartbeat {
            number,
            load_centi,
            ranks: u32::try_from(ranks).unwrap_or(u32::MAX),
            done: self.done,
            memory_free_bytes,
            spool_percent: host.spool_percent(),
            up_ns: now,
            unix_ms: host.unix_ms(),
        };
        if let Some((reason, behind)) = &mut self.unfit {
            *behind = Some(number);
            let message = FromNode::Unfit { reason: reason.clone() };
            self.send(host, &message, now);
        }
        self.send(host, &heartbeat, now);
        self.tell_progress(host, now);
    }

    /// Sends progress to dcsched. Only done with heartbeats, as progress is a hint.
    fn tell_progress(&mut self, host: &mut H, now: u64) {
        let news: Vec<_> = self.jobs.values_mut().filter_map(Job::progress).collect();
        for message in news {
            if host.is_congested() {
                return;
            }
            self.send(host, &message, now);
        }
    }

    /// Reports to dcsched, once per connection, that every job on this node has been reported.
    pub(super) fn maybe_settle(&mut self, host: &mut H, now: u64) {
        let Talk::Welcome { is_settled, settle_by_ns, .. } = &mut self.talk else { return };
        if *is_settled
            || host.awaits_health_check()
            || *settle_by_ns > now && self.jobs.values().any(Job::is_untold)
        {
            return;
        }
        *is_settled = true;
        let left: Vec<_> = self.left.iter().flat_map(|(job, left)| left.messages(*job, now)).collect();
        left.iter().for_each(|message| self.send(host, message, now));
        if !self.jobs.is_empty() {
            // The answer to this heartbeat resumes paused starters before the first launch reaches them.
            self.beat(host, now);
        }
        info!(jobs = self.jobs.len(), "reported this node's jobs to dcsched");
        self.send(host, &FromNode::Settled, now);
    }

    /// Handles a new connection to dcsched. The caller sends `Register` next.
    pub fn on_link_up(&mut self, now: u64) {
        self.talk = Talk::Registered;
        self.lease.on_register(now);
    }

    /// Handles a failed hook: asks dcsched to drain the node.
    pub fn on_unfit(&mut self, host: &mut H, reason: String, now: u64) {
        self.unfit.get_or_insert((reason, None));
        self.beat(host, now);
    }

    pub fn on_link_lost(&mut self, host: &mut H, why: &str) {
        let why = plain(why);
        // Log one line while the reason stays the same, not one for each attempt.
        if matches!(self.talk, Talk::Welcome { .. }) || self.last_lost.as_ref() != Some(&why) {
            warn!("no connection to dcsched: {why}; trying again");
        }
        self.last_lost = Some(why);
        self.talk = Talk::Down;
        self.reopen.clear();
        host.drop_orders();
        self.jobs.values_mut().for_each(Job::on_link_lost);
    }

    pub fn on_message(&mut self, host: &mut H, message: ToNode, now: u64) {
        if let ToNode::Welcome { epoch, node, lease_ms, heartbeat_ms } = message {
            return self.on_welcome(host, epoch, node, lease_ms, heartbeat_ms, now);
        }
        if !matches!(self.talk, Talk::Welcome { .. }) {
            return self.lose(host, "it sent an order before accepting this node".to_owned(), now);
        }
        if self.lease.until_ns(now).is_none() {
            // Earlier orders are void: what they would start may run elsewhere by now.
            return self.lose(host, "this node's lease has ended".to_owned(), now);
        }
        match message {
            ToNode::Welcome { .. } => {}
            ToNode::Lease { number } => {
                self.unfit.take_if(|(_, behind)| *behind == Some(number));
                if let Some(until) = self.lease.on_granted(number) {
                    self.jobs.values_mut().for_each(|job| job.on_lease(until));
                }
                self.jobs.values_mut().for_each(|job| job.on_answered(number));
            }
            ToNode::Terms(terms) => {
                self.terms = terms;
                self.jobs.values_mut().for_each(|job| job.on_terms(terms));
            }
            ToNode::Open { job, uid, record, hello, id } => match orders::read_hello(&hello) {
                Ok(hello) if hello.job == job => self.on_open(host, id, uid, record, hello, now),
                Ok(_) => self.lose(host, "it sent a starter's first message of another job".to_owned(), now),
                Err(error) => self.lose(host, format!("it sent a starter's first message that {error}"), now),
            },
            ToNode::Order { job, frames } => match orders::read(&frames) {
                Ok(orders) => self.on_ordered(host, job, orders, now),
                Err(error) => self.lose(host, format!("it sent {error}"), now),
            },
            ToNode::Acknowledge { job, starter, seq } => {
                if let Some(job) = self.jobs.get_mut(&job) {
                    job.on_acknowledged(starter, seq);
                }
            }
            ToNode::Close { job, remove } => self.on_close(host, job, remove, now),
            ToNode::Position(_) | ToNode::Fetch { .. } | ToNode::Peers { .. } | ToNode::Keys { .. } => {
                if let Err(why) = host.store(message) {
                    self.lose(host, why, now);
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
        if self.talk != Talk::Registered {
            return self.lose(host, "it accepted this node twice".to_owned(), now);
        }
        if epoch < host.epoch_seen() {
            let why = format!(
                "its epoch is {epoch}, and this node has seen epoch {}: this dcsched runs from an old copy \
                 of its state; stop it",
                host.epoch_seen()
            );
            host.hang_up(&why, true, now);
            return self.on_link_lost(host, &why);
        }
        if let Err(error) = host.obey(epoch, lease_ms.saturating_mul(1_000_000)) {
            return self.lose(host, format!("cannot save the scheduler's epoch: {error}"), now);
        }
        self.last_lost = None;
        let until = self.lease.on_welcome(lease_ms, now);
        if let Some(until) = until {
            self.jobs.values_mut().for_each(|job| job.on_lease(until));
        }
        // A third of a lease leaves time for two more heartbeats.
        let heartbeat_ms = heartbeat_ms.min(lease_ms / 3).max(10);
        let heartbeat_ns = heartbeat_ms.saturating_mul(1_000_000);
        self.talk = Talk::Welcome {
            heartbeat_ns,
            next_heartbeat_ns: now,
            is_settled: false,
            settle_by_ns: now.saturating_add(SETTLE_NS),
        };
        info!(epoch, node, lease_ms, heartbeat_ms, "registered");
        host.drop_orders();
        self.jobs.values_mut().for_each(|job| job.on_link_up(now));
        self.beat(host, now);
    }
}
