//! The event loop. Each iteration reads what is ready, lets the core decide, writes the decisions to the journal, and
//! sends the messages whose decisions are durable.

use super::links::{LINKS_FROM, LinkId, Parked};
use super::listeners::{LOCAL, PORTS};
use super::poller::{Interest, Ready};
use super::signals::Wish;
use super::{Daemon, Failed, clock};
use dc_model::cluster::{FromClient, FromNode};
use dc_net::{Event as LinkEvent, Identity, JoinRequest};
use dcsched_core::cluster::Event;
use tracing::{debug, info};

const JOURNAL: u64 = 0;
const SIGNALS: u64 = 1;
/// Poll tokens of helper threads lie above those of the listeners.
const ASIDE: u64 = LINKS_FROM - 1;
const BOOKS: u64 = LINKS_FROM - 2;
const METRICS: u64 = LINKS_FROM - 3;
/// This token only ends the wait: a private scheduler reads its events after the iteration.
pub(super) const PRIVATE: u64 = LINKS_FROM - 4;

/// Limit on the messages processed per connection and loop iteration.
const MESSAGES_MAX: usize = 512;
/// Limit on the submissions among them, so that a flood delays other users' requests little.
const SUBMISSIONS_MAX: usize = 8;
/// Replaces [`SUBMISSIONS_PER_ITERATION_MAX`] while no other user is connected.
const SUBMISSIONS_ALONE_MAX: usize = 32;
/// Message kinds below this come from nodes, the others from commands.
const CLIENT_KINDS_FROM: u8 = 0x40;

/// A decoded event from a connection.
enum Came {
    Up(Identity),
    Node(FromNode),
    Client(FromClient),
    Join(JoinRequest),
    Ended(String),
}

pub(super) enum Flow {
    GoOn,
    End,
}

impl Daemon {
    /// Runs until a signal or a hand-over ends it.
    pub(crate) fn serve(&mut self) -> Result<(), Failed> {
        let (mut ready, mut turned) = (Vec::new(), clock::now());
        while matches!(self.wait_and_turn(&mut ready, &mut turned, u64::MAX)?, Flow::GoOn) {}
        Ok(())
    }

    /// Waits at most `wait_ns_max` for events and runs one iteration. `last_iteration` is updated to its time.
    pub(super) fn wait_and_turn(
        &mut self,
        ready: &mut Vec<Ready>,
        turned: &mut u64,
        wait_ns_max: u64,
    ) -> Result<Flow, Failed> {
        // Fence pieces are written at the end of the next iteration.
        let has_pieces = self.send_pieces();
        let wait = if self.again.is_empty() && !has_pieces { self.wait_ns() } else { Some(0) };
        self.poller
            .wait(wait.map(|ns| ns.min(wait_ns_max)), ready)
            .map_err(|errno| Failed::System(format!("epoll: {}", errno.desc())))?;
        self.hold_lease()?;
        let last = std::mem::replace(turned, clock::now());
        self.check_for_stall(turned.saturating_sub(last))?;
        self.turn(ready)
    }

    /// Detects a long gap between two iterations, which means that this process or its host was suspended.
    fn check_for_stall(&mut self, gap_ns: u64) -> Result<(), Failed> {
        let core = self.settings.core;
        if gap_ns <= core.lease_ns / 2 || !core.terms.keeps_ranks() {
            return Ok(());
        }
        self.step(Event::Stalled)?;
        if gap_ns > core.lease_ns {
            // The nodes have hung up, and will repeat their unread reports with the true times.
            self.register_nodes_anew("the scheduler was stalled for a whole lease: register again");
            self.close_doomed()?;
        }
        Ok(())
    }

    /// Time until the next deadline; `None` without one.
    fn wait_ns(&self) -> Option<u64> {
        let now = clock::now();
        let life = self.followers.links().next().map(|_| self.life_due);
        let due = [
            self.core.due(),
            Some(self.queues.calendar_due),
            Some(now + self.settings.core.lease_ns / 4),
            self.warnings.due(),
            self.links.due(),
            self.providers.due(),
            self.books.due(),
            self.alarms_due(),
            self.own_jobs_due(),
            self.listeners.due(),
            life,
            self.keys_due(),
            self.peers_due,
            self.nodes_due(),
            self.beat_due(),
        ];
        let due = due.into_iter().flatten().min()?;
        Some(due.saturating_sub(now))
    }

    fn turn(&mut self, ready: &[Ready]) -> Result<Flow, Failed> {
        let mut flow = Flow::GoOn;
        self.keep_date()?;
        for it in ready {
            match it.token {
                JOURNAL => self.on_journal()?,
                ASIDE => self.on_checked()?,
                BOOKS => self.on_books_done()?,
                METRICS => self.on_scraped(),
                PRIVATE => {}
                SIGNALS => {
                    while let Some(wish) = self.signals.next_wish() {
                        match wish {
                            Wish::End => {
                                self.leading.iter().for_each(super::Leading::on_asked_to_end);
                                flow = Flow::End;
                            }
                            Wish::Reload => drop(self.reload()),
                        }
                    }
                }
                LOCAL => self.accept_local(),
                port if port < LINKS_FROM => self.accept_tls((port - PORTS) as usize),
                link => self.on_ready(link, *it)?,
            }
        }
        for link in std::mem::take(&mut self.again) {
            self.take_messages(link)?;
        }
        let now = clock::now();
        while let Some(link) = self.links.take_due(now) {
            let ticked = self.links.get_mut(link).map(|it| it.conn.on_tick(now));
            if let Some(Err(error)) = ticked {
                self.doom(link, error.to_string());
            }
        }
        self.renew_rules()?;
        if self.core.due().is_some_and(|due| due <= now) {
            self.step(Event::Due)?;
        }
        self.warn_jobs();
        self.take_parked()?;
        self.hold_lease()?;
        self.serve_providers()?;
        self.submit_runs()?;
        self.submit_notifications()?;
        self.serve_alarms()?;
        self.refuse_for_outdated()?;
        self.close_turn()?;
        if matches!(flow, Flow::GoOn) {
            self.check_fitness();
        }
        Ok(if self.leading.as_ref().is_some_and(super::Leading::hands_over) { Flow::End } else { flow })
    }

    /// Ends a loop iteration: syncs all its decisions together, then sends what is due.
    pub(super) fn close_turn(&mut self) -> Result<(), Failed> {
        self.journal.sync();
        self.hold_lease()?;
        self.look_at_keys()?;
        self.close_doomed()?;
        self.send_all_orders();
        self.send_mails();
        self.tell_followers();
        self.tell_mergers();
        self.tell_life();
        self.maybe_tell_peers();
        let now = clock::now();
        let holds = self.journal.holds();
        let settled = self.links.settle(&self.poller, holds, now);
        self.doomed.extend(settled.ended);
        self.again.extend(settled.again);
        self.close_doomed()?;
        self.journal.sync();
        self.keep_books();
        self.listeners.open_paused(&self.poller, now);
        if std::mem::take(&mut self.has_freed) {
            super::heap::give_back();
        }
        self.huge_pages.follow();
        if self.journal.wants_snapshot() {
            let state = self.noted.after(self.core.state());
            debug!(bytes = state.len(), "a snapshot begins");
            self.journal.snapshot(state)?;
        }
        Ok(())
    }

    fn close_doomed(&mut self) -> Result<(), Failed> {
        while !self.doomed.is_empty() {
            for (link, why) in std::mem::take(&mut self.doomed) {
                self.close(link, why)?;
            }
        }
        Ok(())
    }

    pub(super) fn on_journal(&mut self) -> Result<(), Failed> {
        let held = self.journal.holds();
        let news = self.journal.on_progress()?;
        if let Some(there_is) = news.space {
            self.step(Event::Space { there_is })?;
        }
        if let Some(seq) = news.durable {
            self.step(Event::Durable { seq })?;
        }
        self.send_answers();
        self.send_joins();
        if self.journal.holds() < held {
            // Touch each connection, so that `flush_touched` updates its poll interest.
            for link in self.links.ids() {
                self.links.get_mut(link);
                self.again.insert(link);
            }
        }
        Ok(())
    }

    /// Retries submissions that waited for room in the journal.
    fn take_parked(&mut self) -> Result<(), Failed> {
        let is_alone = self.queues.has_one_user();
        for link in std::mem::take(&mut self.parked) {
            let Some(it) = self.links.get(link) else { continue };
            if it
                .party
                .and_then(|party| party.uid())
                .is_some_and(|uid| !self.journal.has_room_for(uid, is_alone))
                || matches!(&it.parked, Some(Parked::Request(request)) if self.awaits_nodes(link, request))
            {
                self.parked.push_back(link);
                continue;
            }
            let parked = self.links.get_mut(link).and_then(|it| it.parked.take());
            let Some(Parked::Request(message)) = parked else { continue };
            if let Err(why) = self.on_client(link, *message)? {
                self.doom(link, why);
            }
            self.again.insert(link);
        }
        Ok(())
    }

    fn on_ready(&mut self, link: LinkId, ready: Ready) -> Result<(), Failed> {
        let now = clock::now();
        let Some(it) = self.links.get_mut(link) else { return Ok(()) };
        let mut failed = None;
        if ready.write
            && let Err(error) = it.conn.on_writable(now)
        {
            failed = Some(error);
        }
        if ready.read && failed.is_none() {
            if it.parked.is_some() || it.owes_reading || it.is_held(self.journal.holds()) {
                if ready.ended {
                    // Requests without an answer were not acknowledged: they may be dropped.
                    self.doom(link, "the connection was lost");
                }
                return Ok(());
            }
            // Otherwise there is buffered input that was not taken yet; that comes first.
            if it.conn.want_read() {
                failed = it.conn.on_readable(now).err();
            }
        }
        if let Some(error) = failed {
            self.doom(link, error.to_string());
            return Ok(());
        }
        if ready.read { self.take_messages(link) } else { Ok(()) }
    }

    /// Processes a bounded number of a connection's messages.
    fn take_messages(&mut self, link: LinkId) -> Result<(), Failed> {
        let mut submissions = 0;
        let submissions_max =
            if self.queues.has_one_user() { SUBMISSIONS_ALONE_MAX } else { SUBMISSIONS_MAX };
        for _ in 0..MESSAGES_MAX {
            if submissions == submissions_max {
                break;
            }
            let holds = self.journal.holds();
            let Some(it) = self.links.get_mut(link).filter(|it| !it.is_held(holds)) else { return Ok(()) };
            if it.has_unread_answers() {
                it.owes_reading = true;
                return Ok(());
            }
            match self.next_message(link) {
                Ok(None) => return Ok(()),
                Err(why) => {
                    self.doom(link, why);
                    return Ok(());
                }
                Ok(Some(came)) => {
                    submissions += usize::from(matches!(came, Came::Client(FromClient::Submit { .. })));
                    if let Err(why) = self.on_came(link, came)? {
                        self.doom(link, why);
                        return Ok(());
                    }
                }
            }
        }
        self.again.insert(link);
        Ok(())
    }

    /// Decodes a connection's next message. The session rules have already checked its kind, sender and length.
    fn next_message(&mut self, link: LinkId) -> Result<Option<Came>, String> {
        let Some(it) = self.links.get_mut(link) else { return Ok(None) };
        if it.parked.is_some() {
            return Ok(None);
        }
        let came = match it.conn.next_event().map_err(|error| error.to_string())? {
            None => return Ok(None),
            Some(LinkEvent::Up(identity)) => Came::Up(identity.clone()),
            Some(LinkEvent::Frame { kind, body }) if kind < CLIENT_KINDS_FROM => {
                Came::Node(FromNode::decode(kind, body).map_err(|error| malformed(kind, &error.to_string()))?)
            }
            Some(LinkEvent::Frame { kind, body }) => Came::Client(
                FromClient::decode(kind, body).map_err(|error| malformed(kind, &error.to_string()))?,
            ),
            Some(LinkEvent::Join(request)) => Came::Join(request),
            Some(LinkEvent::Joined(_)) => return Err("it sent an unexpected reply".to_owned()),
            Some(LinkEvent::Ended { text }) => Came::Ended(text),
        };
        Ok(Some(came))
    }

    fn on_came(&mut self, link: LinkId, came: Came) -> Result<Result<(), String>, Failed> {
        match came {
            Came::Up(identity) => Ok(self.on_up(link, &identity)),
            Came::Node(message) => self.on_node(link, message),
            Came::Client(message) => self.on_client(link, message),
            Came::Join(request) => {
                self.on_join(link, &request)?;
                Ok(Ok(()))
            }
            Came::Ended(text) => {
                debug!(link, "it has ended the connection: {text}");
                self.doomed.push((link, None));
                Ok(Ok(()))
            }
        }
    }

    /// Registers the journal, the signals, the helper threads and the listeners with the poller.
    pub(super) fn begin_waiting(&mut self) -> Result<(), Failed> {
        let system = |errno: nix::errno::Errno| Failed::System(format!("epoll: {}", errno.desc()));
        self.poller.add(self.journal.ready_fd(), JOURNAL, Interest::READ).map_err(system)?;
        self.poller.add(&self.signals, SIGNALS, Interest::READ).map_err(system)?;
        self.poller.add(self.aside.ready_fd(), ASIDE, Interest::READ).map_err(system)?;
        self.poller.add(self.books.ready_fd(), BOOKS, Interest::READ).map_err(system)?;
        if let Some(fd) = self.metrics.ready_fd() {
            self.poller.add(fd, METRICS, Interest::READ).map_err(system)?;
        }
        self.listeners.wait_for(&self.poller).map_err(system)
    }

    /// Logs the addresses that the daemon listens at.
    pub(super) fn log_listeners(&self) {
        info!("listens at {}", self.listeners.local.path().display());
        if let Some(tls) = &self.listeners.tls {
            let ports = tls.acceptors.iter().filter_map(|acceptor| acceptor.local_addr().ok());
            ports.for_each(|address| info!(key = %tls.fingerprint(), "listens at {address}"));
        }
    }

    /// Shuts down cleanly: all decisions go to disk; ranks continue, and nodes reconnect to the next
    /// scheduler.
    pub(crate) fn end(mut self) -> Result<(), Failed> {
        let hands_over = self.leading.as_ref().is_some_and(super::Leading::hands_over);
        if !hands_over {
            info!("dcsched exits: ranks keep running, nodes wait for the next dcsched");
        }
        for link in self.links.ids() {
            if let Some(mut it) = self.links.remove(link) {
                it.conn.session().close("the scheduler is shutting down; it may come back");
                let _ = it.conn.on_writable(clock::now());
            }
        }
        drop(self.listeners);
        self.journal.close()?;
        self.leading.map_or(Ok(()), super::Leading::release)
    }
}

fn malformed(kind: u8, why: &str) -> String {
    format!("its message of kind {kind:#04x} cannot be read: {why}")
}
