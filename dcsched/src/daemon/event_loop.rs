//! The event loop. Each iteration reads what is ready, lets the core decide, writes the decisions to the journal, and
//! sends the messages whose decisions are durable.
//!
//! The decisions of one iteration share one sync, and its orders for a node are sent together.

use crate::daemon::clock;
use crate::daemon::dispatch::Daemon;
use crate::daemon::error::DaemonError;
use crate::daemon::heap::trim_heap;
use crate::daemon::leadership::DaemonLeadership;
use crate::daemon::net::caller::HandlerError;
use crate::daemon::net::connections::{ConnectionId, FIRST_CONNECTION_POLL_TOKEN, IncomingEvent};
use crate::daemon::net::listeners::{FIRST_TLS_PORT_POLL_TOKEN, LOCAL_SOCKET_POLL_TOKEN};
use crate::daemon::net::poller::{PollEvent, PollInterest};
use crate::daemon::services::cron;
use crate::daemon::settings_reader::SettingsChange;
use crate::daemon::signals::SignalAction;
use crate::daemon::subscriptions::SubscriptionSource;
use dc_model::cluster::FromClient;
use dcsched_core::cluster::ClusterEvent;
use nix::errno::Errno;
use std::os::fd::AsFd;
use tracing::{debug, info};

const JOURNAL_POLL_TOKEN: u64 = 0;
const SIGNALS_POLL_TOKEN: u64 = 1;
/// Poll tokens of helper threads lie above those of the listeners.
const VALIDATOR_POLL_TOKEN: u64 = FIRST_CONNECTION_POLL_TOKEN - 1;
const SUBMIT_FILTER_POLL_TOKEN: u64 = FIRST_CONNECTION_POLL_TOKEN - 8;
const GROUPS_POLL_TOKEN: u64 = FIRST_CONNECTION_POLL_TOKEN - 11;
const SETTINGS_POLL_TOKEN: u64 = FIRST_CONNECTION_POLL_TOKEN - 5;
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
pub(super) enum LoopControl {
    Continue,
    Exit,
}

fn epoll_error(errno: Errno) -> DaemonError {
    DaemonError::System(format!("epoll: {}", errno.desc()))
}

impl Daemon {
    /// Runs the event loop until a signal or a hand-over of the leadership ends it.
    pub(crate) fn serve(&mut self) -> Result<(), DaemonError> {
        let mut ready = Vec::new();
        let mut last_iteration = clock::now();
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
        let has_pieces = self.links.send_fence_pieces(&mut self.connections);
        let has_work = has_pieces || self.connections.has_unread_input();
        let wait_ns = if has_work { 0 } else { self.time_to_next_deadline().min(wait_ns_max) };
        self.connections.wait(wait_ns, ready).map_err(epoll_error)?;
        self.ensure_leader_lease()?;
        let last = std::mem::replace(last_iteration, clock::now());
        self.check_for_stall(last_iteration.saturating_sub(last))?;
        self.run_iteration(ready)
    }

    /// With fail-over, blocks until the leader's lease is valid. Called before anything leaves the process.
    fn ensure_leader_lease(&mut self) -> Result<(), DaemonError> {
        match &mut self.leadership {
            Some(leadership) => leadership.ensure_lease(&mut self.journal),
            None => Ok(()),
        }
    }

    fn is_handing_over(&self) -> bool {
        matches!(&self.leadership, Some(leadership) if leadership.is_handing_over())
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
            let why = "the scheduler was stalled for a whole lease: register again";
            self.links.force_nodes_to_reregister(&mut self.connections, why);
            self.close_marked_connections()?;
        }
        Ok(())
    }

    fn time_to_next_deadline(&self) -> u64 {
        let now = clock::now();
        let deadlines = [
            self.core.next_deadline(),
            Some(self.calendar_due),
            self.groups.next_due(now),
            self.warnings.due(),
            self.connections.next_deadline(),
            self.providers.next_poll_due(),
            self.accounting.next_write_due(),
            self.alarms.next_check_due(&self.settings),
            cron::next_internal_submission_due(&self.journal, self.are_cron_runs_paused()),
            self.node_merges.next_check_due().filter(|_| self.journal.can_accept_jobs()),
            self.listeners.resume_due(),
            self.subscriptions.keep_alive_due(),
            self.keys.check_due(&self.listeners),
            self.links.address_broadcast_due(),
            self.links.output_clocks.next_due(),
            self.node_reconnect_deadline(),
            self.leadership.as_ref().map(DaemonLeadership::lease_check_due),
        ];
        // A longer wait would look like a stall.
        let latest = now + self.settings.core.lease_ns / 4;
        let due = deadlines.into_iter().flatten().fold(latest, u64::min);
        due.saturating_sub(now)
    }

    fn run_iteration(&mut self, ready: &[PollEvent]) -> Result<LoopControl, DaemonError> {
        let mut is_told_to_exit = false;
        self.update_cluster_date()?;
        for event in ready {
            match event.token {
                JOURNAL_POLL_TOKEN => self.on_journal_progress()?,
                VALIDATOR_POLL_TOKEN => self.on_validation_results()?,
                SUBMIT_FILTER_POLL_TOKEN => self.on_filter_outcomes()?,
                ACCOUNTING_POLL_TOKEN => {
                    self.accounting.on_results(&mut self.journal, &mut self.connections)?
                }
                GROUPS_POLL_TOKEN => self.on_group_answers()?,
                SETTINGS_POLL_TOKEN => self.on_settings_read()?,
                METRICS_POLL_TOKEN => self.serve_monitoring_requests(),
                PRIVATE_SCHEDULER_POLL_TOKEN => {}
                SIGNALS_POLL_TOKEN => is_told_to_exit |= self.handle_signals(),
                LOCAL_SOCKET_POLL_TOKEN => {
                    let limits = self.settings.connection_limits;
                    self.listeners.accept_local(&mut self.connections, self.journal.epoch(), limits);
                }
                token if token < FIRST_CONNECTION_POLL_TOKEN => {
                    let port = (token - FIRST_TLS_PORT_POLL_TOKEN) as usize;
                    self.listeners.accept_tls(&mut self.connections, self.journal.epoch(), port);
                }
                connection => {
                    if self.connections.on_ready(*event, self.journal.backpressure()) {
                        self.process_messages(connection)?;
                    }
                }
            }
        }
        for connection in self.connections.take_with_unread_input() {
            self.process_messages(connection)?;
        }
        let now = clock::now();
        self.connections.run_due_timers(now);
        self.refresh_policy_if_due()?;
        self.groups.refresh_if_due(&self.core, &self.journal.aux_state().cron, now);
        if matches!(self.core.next_deadline(), Some(due) if due <= now) {
            self.step_core(ClusterEvent::Deadline)?;
        }
        self.send_due_warnings()?;
        self.retry_parked_requests()?;
        self.ensure_leader_lease()?;
        self.serve_providers()?;
        self.submit_due_cron_runs()?;
        self.submit_node_merges()?;
        self.submit_notifications()?;
        self.serve_alarms()?;
        self.finish_iteration()?;
        if is_told_to_exit {
            return Ok(LoopControl::Exit);
        }
        if let Some(leadership) = &mut self.leadership {
            leadership.hand_over_if_unfit(&self.core, &self.journal, |node| self.links.is_connected(node));
        }
        Ok(if self.is_handing_over() { LoopControl::Exit } else { LoopControl::Continue })
    }

    /// Handles the pending signals. Returns whether one of them ends the daemon.
    fn handle_signals(&mut self) -> bool {
        let mut is_told_to_exit = false;
        while let Some(signal_action) = self.signals.next_action() {
            match signal_action {
                SignalAction::Shutdown => {
                    if let Some(leadership) = &self.leadership {
                        leadership.on_shutdown_requested();
                    }
                    is_told_to_exit = true;
                }
                SignalAction::Reload => self.start_reading_settings(SettingsChange::File, None),
            }
        }
        is_told_to_exit
    }

    /// Ends a loop iteration: syncs all its decisions together, then sends what is due.
    pub(super) fn finish_iteration(&mut self) -> Result<(), DaemonError> {
        self.journal.sync();
        self.ensure_leader_lease()?;
        self.poll_key_changes()?;
        self.close_marked_connections()?;
        self.links.flush_all_starter_outboxes(&mut self.connections, &self.journal);
        self.mails.send_durable_mails(&self.journal);
        let changed_nodes = self.subscriptions.take_changed_nodes();
        let rows = self.node_listing().rows_of(changed_nodes);
        let source =
            SubscriptionSource { core: &self.core, job_cache: &self.job_cache, journal: &self.journal };
        self.subscriptions.publish(&mut self.connections, source, rows);
        self.links.broadcast_addresses_if_due(&mut self.connections, &self.core, &self.listeners);
        let now = clock::now();
        self.connections.flush(self.journal.backpressure(), now);
        self.close_marked_connections()?;
        self.journal.sync();
        self.accounting.record_interims_if_due(&self.core, &self.job_cache, &mut self.journal)?;
        self.accounting.write_if_due(&self.journal, self.settings.history_bytes_max);
        self.listeners.resume_if_due(self.connections.poller(), now);
        if std::mem::take(&mut self.needs_heap_trim) {
            trim_heap();
        }
        self.huge_pages.collapse_new_pages();
        Ok(self.journal.snapshot_if_due(&self.core)?)
    }

    fn close_marked_connections(&mut self) -> Result<(), DaemonError> {
        while let Some((connection, why)) = self.connections.take_next_to_close() {
            self.close_connection(connection, why.as_deref())?;
        }
        Ok(())
    }

    pub(super) fn on_journal_progress(&mut self) -> Result<(), DaemonError> {
        let earlier_backpressure = self.journal.backpressure();
        let update = self.journal.on_progress()?;
        if let Some(has_space) = update.has_space {
            self.step_core(ClusterEvent::DiskSpace { has_space })?;
        }
        if let Some(seq) = update.durable_decision {
            self.step_core(ClusterEvent::Durable { seq })?;
        }
        self.connections.send_durable_replies(&self.journal);
        if let Some(leadership) = &mut self.leadership {
            leadership.send_durable_join_replies(&mut self.connections, &self.journal);
        }
        if self.journal.backpressure() < earlier_backpressure {
            self.connections.resume_reading();
        }
        Ok(())
    }

    /// Retries requests that waited for room in the journal, for nodes or for their user's groups.
    fn retry_parked_requests(&mut self) -> Result<(), DaemonError> {
        let is_alone = self.connections.has_one_connected_user();
        for connection in self.connections.take_parked() {
            let Some(peer) = self.connections.get(connection) else { continue };
            let lacks_room = matches!(peer.uid(), Some(uid) if !self.journal.has_capacity_for(uid, is_alone));
            if lacks_room
                || matches!(peer.parked_request(), Some(request) if self.must_wait_for_nodes(connection, request))
            {
                self.connections.keep_parked(connection);
            } else if let Some(message) = self.connections.unpark(connection) {
                self.handle_incoming_event(connection, IncomingEvent::Client(message))?;
                self.connections.mark_unread_input(connection);
            }
        }
        Ok(())
    }

    /// Processes a bounded number of a connection's messages.
    fn process_messages(&mut self, connection: ConnectionId) -> Result<(), DaemonError> {
        let mut submissions = 0;
        let submissions_max = if self.connections.has_one_connected_user() {
            SOLE_USER_SUBMISSIONS_PER_ITERATION_MAX
        } else {
            SUBMISSIONS_PER_ITERATION_MAX
        };
        for _ in 0..MESSAGES_PER_ITERATION_MAX {
            if submissions == submissions_max {
                break;
            }
            let Some(incoming) = self.connections.next_event(connection, self.journal.backpressure()) else {
                return Ok(());
            };
            if matches!(incoming, IncomingEvent::Client(FromClient::Submit { .. })) {
                submissions += 1;
            }
            if !self.handle_incoming_event(connection, incoming)? {
                return Ok(());
            }
        }
        self.connections.mark_unread_input(connection);
        Ok(())
    }

    /// Handles one event of a connection. Returns false if the event is refused, which closes the connection.
    fn handle_incoming_event(
        &mut self,
        connection: ConnectionId,
        incoming: IncomingEvent,
    ) -> Result<bool, DaemonError> {
        let handled = match incoming {
            IncomingEvent::Authenticated(identity) => self
                .connections
                .on_authenticated(connection, &identity, &self.settings)
                .map_err(HandlerError::Refused),
            IncomingEvent::Node(message) => self.on_node_message(connection, message),
            IncomingEvent::Client(message) => self.on_client_message(connection, message),
            IncomingEvent::Join(request) => {
                self.on_join_request(connection, &request).map_err(HandlerError::Fatal)
            }
            IncomingEvent::Ended(text) => {
                debug!(connection, "it has ended the connection: {text}");
                self.connections.on_ended_by_peer(connection);
                Ok(())
            }
        };
        match handled {
            Ok(()) => Ok(true),
            Err(HandlerError::Refused(why)) => {
                self.connections.close_later(connection, why);
                Ok(false)
            }
            Err(HandlerError::Fatal(error)) => Err(error),
        }
    }

    /// Registers the journal, the signals, the helper threads and the listeners with the poller.
    pub(super) fn register_descriptors(&self) -> Result<(), DaemonError> {
        let poller = self.connections.poller();
        let mut descriptors = vec![
            (self.journal.ready_fd(), JOURNAL_POLL_TOKEN),
            (self.signals.as_fd(), SIGNALS_POLL_TOKEN),
            (self.submissions.ready_fd(), VALIDATOR_POLL_TOKEN),
            (self.submit_filter.ready_fd(), SUBMIT_FILTER_POLL_TOKEN),
            (self.accounting.ready_fd(), ACCOUNTING_POLL_TOKEN),
            (self.groups.ready_fd(), GROUPS_POLL_TOKEN),
            (self.settings_reader.ready_fd(), SETTINGS_POLL_TOKEN),
        ];
        if let Some(fd) = self.metrics.ready_fd() {
            descriptors.push((fd, METRICS_POLL_TOKEN));
        }
        for (fd, token) in descriptors {
            poller.add(fd, token, PollInterest::READ).map_err(epoll_error)?;
        }
        self.listeners.register_with(poller).map_err(epoll_error)
    }

    /// Shuts down cleanly: all decisions go to disk; ranks continue, and nodes reconnect to the next
    /// scheduler.
    pub(crate) fn shut_down(mut self) -> Result<(), DaemonError> {
        if !self.is_handing_over() {
            info!("dcsched exits: ranks keep running, nodes wait for the next dcsched");
        }
        // A leader's record would count only once etcd has it.
        if self.leadership.is_none() {
            self.step_core(ClusterEvent::ShuttingDown)?;
        }
        self.connections.close_all("the scheduler is shutting down; it may come back");
        drop(self.listeners);
        self.journal.close()?;
        match self.leadership {
            Some(leadership) => leadership.release_leadership(),
            None => Ok(()),
        }
    }
}
