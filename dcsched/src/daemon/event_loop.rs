//! The event loop. Each iteration reads what is ready, lets the core decide, writes the decisions to the journal, and
//! sends the messages whose decisions are durable.
//!
//! The decisions of one iteration share one sync, and its orders for a node are sent together.

use super::net::connections::{ConnectionId, FIRST_CONNECTION_POLL_TOKEN, ParkedRequest};
use super::net::listeners::{FIRST_TLS_PORT_POLL_TOKEN, LOCAL_SOCKET_POLL_TOKEN};
use super::net::poller::{PollEvent, PollInterest};
use super::signals::SignalAction;
use super::{Daemon, DaemonError, clock};
use dc_model::cluster::{FromClient, FromNode};
use dc_net::{JoinRequest, LinkEvent, PeerIdentity};
use dcsched_core::cluster::ClusterEvent;
use tracing::{debug, info};

const JOURNAL_POLL_TOKEN: u64 = 0;
const SIGNALS_POLL_TOKEN: u64 = 1;
/// Poll tokens of helper threads lie above those of the listeners.
const VALIDATOR_POLL_TOKEN: u64 = FIRST_CONNECTION_POLL_TOKEN - 1;
const SUBMIT_FILTER_POLL_TOKEN: u64 = FIRST_CONNECTION_POLL_TOKEN - 8;
const GROUPS_POLL_TOKEN: u64 = FIRST_CONNECTION_POLL_TOKEN - 11;
const ACCOUNTING_POLL_TOKEN: u64 = FIRST_CONNECTION_POLL_TOKEN - 2;
const METRICS_POLL_TOKEN: u64 = FIRST_CONNECTION_POLL_TOKEN - 3;
/// The poll token that wakes a private scheduler. It only ends the wait: the private scheduler reads its events after
/// the loop iteration.
pub(super) const PRIVATE_SCHEDULER_POLL_TOKEN: u64 = FIRST_CONNECTION_POLL_TOKEN - 4;

/// Limit on the messages processed per connection and loop iteration.
const MESSAGES_PER_ITERATION_MAX: usize = 512;
/// Limit on the job submissions processed per connection and loop iteration, so that a flood delays other users'
/// requests little.
const SUBMISSIONS_PER_ITERATION_MAX: usize = 8;
/// Limit on the job submissions per connection and loop iteration while only one user is connected; replaces
/// [`SUBMISSIONS_PER_ITERATION_MAX`].
const SOLE_USER_SUBMISSIONS_PER_ITERATION_MAX: usize = 32;
/// The first message kind that clients send; lower kinds come from nodes.
const FIRST_CLIENT_MESSAGE_KIND: u8 = 0x40;

/// A decoded event from a connection.
enum IncomingEvent {
    Authenticated(PeerIdentity),
    Node(FromNode),
    Client(FromClient),
    Join(JoinRequest),
    Ended(String),
}

pub(super) enum LoopControl {
    Continue,
    Exit,
}

impl Daemon {
    /// Runs the event loop until a signal or a hand-over of the leadership ends it.
    pub(crate) fn serve(&mut self) -> Result<(), DaemonError> {
        let (mut ready, mut last_iteration) = (Vec::new(), clock::now());
        while matches!(self.poll_once(&mut ready, &mut last_iteration, u64::MAX)?, LoopControl::Continue) {}
        Ok(())
    }

    /// Waits at most `wait_ns_max` for events and runs one iteration. `last_iteration` is updated to its time.
    pub(super) fn poll_once(
        &mut self,
        ready: &mut Vec<PollEvent>,
        last_iteration: &mut u64,
        wait_ns_max: u64,
    ) -> Result<LoopControl, DaemonError> {
        // Fence pieces are written at the end of the next iteration.
        let has_pieces = self.send_fence_pieces();
        let wait = if self.connections_with_input.is_empty() && !has_pieces {
            self.time_to_next_deadline()
        } else {
            Some(0)
        };
        self.poller
            .wait(wait.map(|ns| ns.min(wait_ns_max)), ready)
            .map_err(|errno| DaemonError::System(format!("epoll: {}", errno.desc())))?;
        self.ensure_leader_lease()?;
        let last = std::mem::replace(last_iteration, clock::now());
        self.check_for_stall(last_iteration.saturating_sub(last))?;
        self.run_iteration(ready)
    }

    /// Detects a long gap between two iterations, which means that this process or its host was suspended.
    fn check_for_stall(&mut self, gap_ns: u64) -> Result<(), DaemonError> {
        let core = self.settings.core;
        if gap_ns <= core.lease_ns / 2 || !core.lease_terms.keeps_ranks() {
            return Ok(());
        }
        self.step_core(ClusterEvent::Stalled)?;
        if gap_ns > core.lease_ns {
            // The nodes have hung up, and will repeat their unread reports with the true times.
            self.force_nodes_to_reregister("the scheduler was stalled for a whole lease: register again");
            self.close_marked_connections()?;
        }
        Ok(())
    }

    /// Time until the next deadline; `None` without one.
    fn time_to_next_deadline(&self) -> Option<u64> {
        let now = clock::now();
        let life = self.subscribers.connections().next().map(|_| self.keep_alive_due);
        let due = [
            self.core.next_deadline(),
            Some(self.queues.calendar_due),
            self.groups.next_due(now),
            Some(now + self.settings.core.lease_ns / 4),
            self.warnings.due(),
            self.connections.next_deadline(),
            self.providers.next_poll_due(),
            self.accounting.next_write_due(),
            self.next_alarm_check_due(),
            self.next_internal_submission_due(),
            self.listeners.resume_due(),
            life,
            self.key_check_due(),
            self.address_broadcast_due,
            self.node_reconnect_deadline(),
            self.heartbeat_due(),
        ];
        let due = due.into_iter().flatten().min()?;
        Some(due.saturating_sub(now))
    }

    fn run_iteration(&mut self, ready: &[PollEvent]) -> Result<LoopControl, DaemonError> {
        let mut flow = LoopControl::Continue;
        self.update_cluster_date()?;
        for it in ready {
            match it.token {
                JOURNAL_POLL_TOKEN => self.on_journal_progress()?,
                VALIDATOR_POLL_TOKEN => self.on_validation_results()?,
                SUBMIT_FILTER_POLL_TOKEN => self.on_filter_outcomes()?,
                ACCOUNTING_POLL_TOKEN => self.on_accounting_results()?,
                GROUPS_POLL_TOKEN => self.on_group_answers()?,
                METRICS_POLL_TOKEN => self.serve_monitoring_requests(),
                PRIVATE_SCHEDULER_POLL_TOKEN => {}
                SIGNALS_POLL_TOKEN => {
                    while let Some(signal_action) = self.signals.next_action() {
                        match signal_action {
                            SignalAction::Shutdown => {
                                self.leadership
                                    .iter()
                                    .for_each(super::DaemonLeadership::on_shutdown_requested);
                                flow = LoopControl::Exit;
                            }
                            SignalAction::Reload => drop(self.reload()),
                        }
                    }
                }
                LOCAL_SOCKET_POLL_TOKEN => self.accept_local(),
                port if port < FIRST_CONNECTION_POLL_TOKEN => {
                    self.accept_tls((port - FIRST_TLS_PORT_POLL_TOKEN) as usize)
                }
                connection => self.on_connection_ready(connection, *it)?,
            }
        }
        for connection in std::mem::take(&mut self.connections_with_input) {
            self.process_messages(connection)?;
        }
        let now = clock::now();
        while let Some(connection) = self.connections.take_expired(now) {
            let ticked = self.connections.get_mut(connection).map(|it| it.conn.on_tick(now));
            if let Some(Err(error)) = ticked {
                self.close_later(connection, error.to_string());
            }
        }
        self.refresh_policy_if_due()?;
        self.refresh_groups_if_due(now);
        if self.core.next_deadline().is_some_and(|due| due <= now) {
            self.step_core(ClusterEvent::Deadline)?;
        }
        self.send_due_warnings();
        self.retry_parked_requests()?;
        self.ensure_leader_lease()?;
        self.serve_providers()?;
        self.submit_due_cron_runs()?;
        self.submit_notifications()?;
        self.serve_alarms()?;
        self.refuse_for_outdated_nodes()?;
        self.finish_iteration()?;
        if matches!(flow, LoopControl::Continue) {
            self.hand_over_if_unfit();
        }
        Ok(if self.leadership.as_ref().is_some_and(super::DaemonLeadership::is_handing_over) {
            LoopControl::Exit
        } else {
            flow
        })
    }

    /// Ends a loop iteration: syncs all its decisions together, then sends what is due.
    pub(super) fn finish_iteration(&mut self) -> Result<(), DaemonError> {
        self.journal.sync();
        self.ensure_leader_lease()?;
        self.poll_key_changes()?;
        self.close_marked_connections()?;
        self.flush_all_starter_outboxes();
        self.send_durable_mails();
        self.update_subscribers();
        self.send_merge_requests();
        self.send_keep_alives();
        self.broadcast_addresses_if_due();
        let now = clock::now();
        let backpressure = self.journal.backpressure();
        let settled = self.connections.flush_touched_connections(&self.poller, backpressure, now);
        self.connections_to_close.extend(settled.ended);
        self.connections_with_input.extend(settled.resumed);
        self.close_marked_connections()?;
        self.journal.sync();
        self.flush_accounting_if_due();
        self.listeners.resume_if_due(&self.poller, now);
        if std::mem::take(&mut self.needs_heap_trim) {
            super::heap::trim_heap();
        }
        self.huge_pages.collapse_new_pages();
        if self.journal.needs_snapshot() {
            let state = self.aux_state.append_to_snapshot(self.core.snapshot());
            debug!(bytes = state.len(), "a snapshot begins");
            self.journal.snapshot(state)?;
        }
        Ok(())
    }

    fn close_marked_connections(&mut self) -> Result<(), DaemonError> {
        while !self.connections_to_close.is_empty() {
            for (connection, why) in std::mem::take(&mut self.connections_to_close) {
                self.close_connection(connection, why)?;
            }
        }
        Ok(())
    }

    pub(super) fn on_journal_progress(&mut self) -> Result<(), DaemonError> {
        let held = self.journal.backpressure();
        let update = self.journal.on_progress()?;
        if let Some(has_space) = update.has_space {
            self.step_core(ClusterEvent::DiskSpace { has_space })?;
        }
        if let Some(seq) = update.durable_decision {
            self.step_core(ClusterEvent::Durable { seq })?;
        }
        self.send_durable_replies();
        self.send_durable_join_replies();
        if self.journal.backpressure() < held {
            // Touch each connection, so that `flush_touched_connections` updates its poll interest.
            for connection in self.connections.ids() {
                self.connections.get_mut(connection);
                self.connections_with_input.insert(connection);
            }
        }
        Ok(())
    }

    /// Retries submissions that waited for room in the journal.
    fn retry_parked_requests(&mut self) -> Result<(), DaemonError> {
        let is_alone = self.queues.has_one_connected_user();
        for connection in std::mem::take(&mut self.parked) {
            let Some(it) = self.connections.get(connection) else { continue };
            if it
                .principal
                .and_then(|principal| principal.uid())
                .is_some_and(|uid| !self.journal.has_capacity_for(uid, is_alone))
                || matches!(&it.parked, Some(ParkedRequest::Request(request)) if self.must_wait_for_nodes(connection, request))
            {
                self.parked.push_back(connection);
                continue;
            }
            let parked = self.connections.get_mut(connection).and_then(|it| it.parked.take());
            let Some(ParkedRequest::Request(message)) = parked else { continue };
            if let Err(why) = self.on_client_message(connection, *message)? {
                self.close_later(connection, why);
            }
            self.connections_with_input.insert(connection);
        }
        Ok(())
    }

    fn on_connection_ready(&mut self, connection: ConnectionId, ready: PollEvent) -> Result<(), DaemonError> {
        let now = clock::now();
        let Some(it) = self.connections.get_mut(connection) else { return Ok(()) };
        let mut failed = None;
        if ready.write
            && let Err(error) = it.conn.on_writable(now)
        {
            failed = Some(error);
        }
        if ready.read && failed.is_none() {
            if it.parked.is_some() || it.is_throttled || it.is_read_paused(self.journal.backpressure()) {
                if ready.is_closed {
                    // Requests without an answer were not acknowledged: they may be dropped.
                    self.close_later(connection, "the connection was lost");
                }
                return Ok(());
            }
            // Otherwise there is buffered input that was not taken yet; that comes first.
            if it.conn.want_read() {
                failed = it.conn.on_readable(now).err();
            }
        }
        if let Some(error) = failed {
            self.close_later(connection, error.to_string());
            return Ok(());
        }
        if ready.read { self.process_messages(connection) } else { Ok(()) }
    }

    /// Processes a bounded number of a connection's messages.
    fn process_messages(&mut self, connection: ConnectionId) -> Result<(), DaemonError> {
        let mut submissions = 0;
        let submissions_max = if self.queues.has_one_connected_user() {
            SOLE_USER_SUBMISSIONS_PER_ITERATION_MAX
        } else {
            SUBMISSIONS_PER_ITERATION_MAX
        };
        for _ in 0..MESSAGES_PER_ITERATION_MAX {
            if submissions == submissions_max {
                break;
            }
            let backpressure = self.journal.backpressure();
            let Some(it) = self.connections.get_mut(connection).filter(|it| !it.is_read_paused(backpressure))
            else {
                return Ok(());
            };
            if it.has_too_many_unread_replies() {
                it.is_throttled = true;
                return Ok(());
            }
            match self.next_message(connection) {
                Ok(None) => return Ok(()),
                Err(why) => {
                    self.close_later(connection, why);
                    return Ok(());
                }
                Ok(Some(incoming)) => {
                    submissions +=
                        usize::from(matches!(incoming, IncomingEvent::Client(FromClient::Submit { .. })));
                    if let Err(why) = self.on_incoming_event(connection, incoming)? {
                        self.close_later(connection, why);
                        return Ok(());
                    }
                }
            }
        }
        self.connections_with_input.insert(connection);
        Ok(())
    }

    /// Decodes a connection's next message. The session rules have already checked its kind, sender and length.
    fn next_message(&mut self, connection: ConnectionId) -> Result<Option<IncomingEvent>, String> {
        let Some(it) = self.connections.get_mut(connection) else { return Ok(None) };
        if it.parked.is_some() {
            return Ok(None);
        }
        let incoming = match it.conn.next_event().map_err(|error| error.to_string())? {
            None => return Ok(None),
            Some(LinkEvent::Up(identity)) => IncomingEvent::Authenticated(identity.clone()),
            Some(LinkEvent::Frame { kind, body }) if kind < FIRST_CLIENT_MESSAGE_KIND => IncomingEvent::Node(
                FromNode::decode(kind, body)
                    .map_err(|error| malformed_message_text(kind, &error.to_string()))?,
            ),
            Some(LinkEvent::Frame { kind, body }) => IncomingEvent::Client(
                FromClient::decode(kind, body)
                    .map_err(|error| malformed_message_text(kind, &error.to_string()))?,
            ),
            Some(LinkEvent::Join(request)) => IncomingEvent::Join(request),
            Some(LinkEvent::Joined(_)) => return Err("it sent an unexpected reply".to_owned()),
            Some(LinkEvent::Ended { text }) => IncomingEvent::Ended(text),
        };
        Ok(Some(incoming))
    }

    fn on_incoming_event(
        &mut self,
        connection: ConnectionId,
        incoming: IncomingEvent,
    ) -> Result<Result<(), String>, DaemonError> {
        match incoming {
            IncomingEvent::Authenticated(identity) => Ok(self.on_authenticated(connection, &identity)),
            IncomingEvent::Node(message) => self.on_node_message(connection, message),
            IncomingEvent::Client(message) => self.on_client_message(connection, message),
            IncomingEvent::Join(request) => {
                self.on_join_request(connection, &request)?;
                Ok(Ok(()))
            }
            IncomingEvent::Ended(text) => {
                debug!(connection, "it has ended the connection: {text}");
                self.connections_to_close.push((connection, None));
                Ok(Ok(()))
            }
        }
    }

    /// Registers the journal, the signals, the helper threads and the listeners with the poller.
    pub(super) fn register_descriptors(&mut self) -> Result<(), DaemonError> {
        let system = |errno: nix::errno::Errno| DaemonError::System(format!("epoll: {}", errno.desc()));
        self.poller.add(self.journal.ready_fd(), JOURNAL_POLL_TOKEN, PollInterest::READ).map_err(system)?;
        self.poller.add(&self.signals, SIGNALS_POLL_TOKEN, PollInterest::READ).map_err(system)?;
        self.poller
            .add(self.validator.ready_fd(), VALIDATOR_POLL_TOKEN, PollInterest::READ)
            .map_err(system)?;
        self.poller
            .add(self.submit_filter.ready_fd(), SUBMIT_FILTER_POLL_TOKEN, PollInterest::READ)
            .map_err(system)?;
        self.poller
            .add(self.accounting.ready_fd(), ACCOUNTING_POLL_TOKEN, PollInterest::READ)
            .map_err(system)?;
        self.poller.add(self.groups.ready_fd(), GROUPS_POLL_TOKEN, PollInterest::READ).map_err(system)?;
        if let Some(fd) = self.metrics.ready_fd() {
            self.poller.add(fd, METRICS_POLL_TOKEN, PollInterest::READ).map_err(system)?;
        }
        self.listeners.register_with(&self.poller).map_err(system)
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
    pub(crate) fn shut_down(mut self) -> Result<(), DaemonError> {
        let hands_over = self.leadership.as_ref().is_some_and(super::DaemonLeadership::is_handing_over);
        if !hands_over {
            info!("dcsched exits: ranks keep running, nodes wait for the next dcsched");
        }
        // A leader's record would count only once etcd has it.
        if self.leadership.is_none() {
            self.step_core(ClusterEvent::ShuttingDown)?;
        }
        for connection in self.connections.ids() {
            if let Some(mut it) = self.connections.remove(connection) {
                it.conn.session().close("the scheduler is shutting down; it may come back");
                let _ = it.conn.on_writable(clock::now());
            }
        }
        drop(self.listeners);
        self.journal.close()?;
        self.leadership.map_or(Ok(()), super::DaemonLeadership::release_leadership)
    }
}

fn malformed_message_text(kind: u8, why: &str) -> String {
    format!("its message of kind {kind:#04x} cannot be read: {why}")
}
