//! The protocol with dcsched: registration, heartbeats, and the handling of its messages.

use super::job::Job;
use super::uplink::UpEvent;
use super::{Daemon, Talk, facts, orders};
use dc_link::PeersChange;
use dc_model::cluster::node::{FromNode, ToNode};
use dc_model::shown::plain;
use tracing::{debug, info, warn};

/// After this time the node reports itself settled even if a starter has not answered, in ns.
const SETTLE_NS: u64 = 30_000_000_000;

impl Daemon {
    pub(super) fn lose(&mut self, why: String, now: u64) {
        let mut events = Vec::new();
        self.uplink.lose(why, now, &mut events);
        self.on_up_events(events, now);
    }

    pub(super) fn send(&mut self, message: &FromNode, now: u64) {
        let mut events = Vec::new();
        self.uplink.send(message, now, &mut events);
        self.on_up_events(events, now);
    }

    pub(super) fn beat(&mut self, now: u64) {
        let Talk::Welcome { heartbeat_ns, next_heartbeat_ns, .. } = &mut self.talk else { return };
        *next_heartbeat_ns = now.saturating_add(*heartbeat_ns);
        let ranks: usize = self.jobs.values().map(Job::running).sum();
        let number = self.lease.on_heartbeat(now);
        self.jobs.values_mut().for_each(|job| job.on_heartbeat(number));
        let heartbeat = FromNode::Heartbeat {
            number,
            load_centi: facts::load_centi(),
            ranks: u32::try_from(ranks).unwrap_or(u32::MAX),
            done: self.done,
            memory_free_bytes: facts::memory_free_bytes(),
        };
        self.tell_unfit(number, now);
        self.send(&heartbeat, now);
        self.tell_progress(now);
    }

    /// Sent only with heartbeats: progress is only for display.
    fn tell_progress(&mut self, now: u64) {
        let news: Vec<_> = self.jobs.values_mut().filter_map(Job::progress).collect();
        for message in news {
            if self.uplink.is_congested() {
                return;
            }
            self.send(&message, now);
        }
    }

    /// Tells dcsched, once per connection, that every job on this node has been reported.
    pub(super) fn maybe_settle(&mut self, now: u64) {
        let Talk::Welcome { is_settled, settle_by_ns, .. } = &mut self.talk else { return };
        if *is_settled
            || self.hooks.awaits_first_check()
            || *settle_by_ns > now && self.jobs.values().any(Job::is_untold)
        {
            return;
        }
        *is_settled = true;
        let left: Vec<_> = self.left.iter().flat_map(|(job, left)| left.messages(*job, now)).collect();
        left.iter().for_each(|message| self.send(message, now));
        if !self.jobs.is_empty() {
            // Its answer resumes paused starters before the first launch reaches them.
            self.beat(now);
        }
        info!(jobs = self.jobs.len(), "dcsched knows what runs here");
        self.send(&FromNode::Settled, now);
    }

    /// Reads the peers file again.
    pub(super) fn reload_peers(&mut self, now: u64) {
        let Some(identities) = &mut self.identities else { return };
        match identities.peers.maybe_reload() {
            Ok(has_changed) => info!(has_changed, "read the peers file"),
            Err(error) => return warn!("the peers file stays as it was: {error}"),
        }
        let mut events = Vec::new();
        self.uplink.recheck(identities, now, &mut events);
        self.on_up_events(events, now);
    }

    pub(super) fn on_up_events(&mut self, events: Vec<UpEvent>, now: u64) {
        for event in events {
            match event {
                UpEvent::Up(who) => {
                    debug!(%who, "dcsched is reached");
                    self.talk = Talk::Registered;
                    self.lease.on_register(now);
                    let mut register = self.facts.register(&self.settings, &self.address, &self.state);
                    register.keys =
                        self.identities.as_ref().map(|own| own.trust.digest()).unwrap_or_default();
                    self.send(&FromNode::Register(Box::new(register)), now);
                }
                UpEvent::Message(message) => {
                    // Messages from a connection that was dropped in the meantime are ignored.
                    if self.uplink.is_up() {
                        self.on_message(message, now);
                    }
                }
                UpEvent::Lost(why) => self.on_link_lost(&why),
            }
        }
    }

    pub(super) fn on_link_lost(&mut self, why: &str) {
        let why = plain(why);
        // Log one line while the reason stays the same, not one for each attempt.
        if matches!(self.talk, Talk::Welcome { .. }) || self.last_lost.as_ref() != Some(&why) {
            warn!("no connection to dcsched: {why}; trying again");
        }
        self.last_lost = Some(why);
        self.talk = Talk::Down;
        self.reopen.clear();
        self.waiting.clear();
        self.jobs.values_mut().for_each(Job::on_link_lost);
    }

    pub(super) fn on_message(&mut self, message: ToNode, now: u64) {
        if let ToNode::Welcome { epoch, node, lease_ms, heartbeat_ms } = message {
            return self.on_welcome(epoch, node, lease_ms, heartbeat_ms, now);
        }
        if !matches!(self.talk, Talk::Welcome { .. }) {
            return self.lose("it gave an order without a welcome".to_owned(), now);
        }
        if self.lease.until_ns(now).is_none() {
            // Earlier orders are void: what they would start may run elsewhere by now.
            return self.lose("this node's lease has ended".to_owned(), now);
        }
        match message {
            ToNode::Welcome { .. } => {}
            ToNode::Lease { number } => {
                self.hooks.on_answered(number);
                if let Some(until) = self.lease.on_granted(number) {
                    self.jobs.values_mut().for_each(|job| job.on_lease(until));
                }
                self.jobs.values_mut().for_each(|job| job.on_answered(number));
            }
            ToNode::Terms(terms) => {
                self.terms = terms;
                self.jobs.values_mut().for_each(|job| job.on_terms(terms));
            }
            ToNode::Position(position) => {
                if let Err(error) = self.state.see_position(position) {
                    debug!("{error}");
                }
            }
            ToNode::Open { job, uid, record, hello, id } => self.on_open(job, id, uid, record, &hello, now),
            ToNode::Order { job, frames } => match orders::read(&frames) {
                Ok(orders) => self.on_ordered(job, orders, now),
                Err(error) => self.lose(format!("it sent {error}"), now),
            },
            ToNode::Acknowledge { job, starter, seq } => {
                if let Some(job) = self.jobs.get_mut(&job) {
                    job.on_acknowledged(starter, seq);
                }
            }
            ToNode::Close { job, remove } => self.on_close(job, remove, now),
            ToNode::Peers { nodes } => self.copies.set_peers(nodes),
            ToNode::Keys { all, gone, lines } => {
                let own = self.identities.as_ref();
                let told = own.map(|own| own.trust.on_told(all, &PeersChange { gone, lines }));
                if let Some(Err(why)) = told {
                    self.lose(format!("it sent keys that cannot be read: {why}"), now);
                }
            }
        }
    }

    pub(super) fn on_welcome(&mut self, epoch: u32, node: u32, lease_ms: u64, heartbeat_ms: u64, now: u64) {
        if self.talk != Talk::Registered {
            return self.lose("it welcomed this node twice".to_owned(), now);
        }
        if epoch < self.state.epoch_seen() {
            let why = format!(
                "its epoch is {epoch}, and this node has obeyed epoch {}: an old copy of dcsched's state runs; stop it",
                self.state.epoch_seen()
            );
            let mut events = Vec::new();
            self.uplink.refuse(&why, now, &mut events);
            return self.on_up_events(events, now);
        }
        if let Err(error) = self.state.see_epoch(epoch) {
            return self.lose(format!("its epoch cannot be kept, so it cannot be obeyed: {error}"), now);
        }
        self.last_lost = None;
        self.uplink.on_success();
        let until = self.lease.on_welcome(lease_ms, now);
        if let Some(until) = until {
            self.jobs.values_mut().for_each(|job| job.on_lease(until));
        }
        self.uplink.set_lease_ns(self.lease.lease_ns());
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
        self.waiting.clear();
        self.jobs.values_mut().for_each(|job| job.on_link_up(now));
        self.beat(now);
    }
}
