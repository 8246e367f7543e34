//! Updates subscribers at the end of each loop iteration: decisions in batches, the whole state for one that fell too
//! far behind, changed node rows, and keep-alives.

use super::subscriber::DecisionBatch;
use crate::daemon::net::connections::ConnectionId;
use crate::daemon::{Daemon, clock};
use dc_model::JobUuid;
use dc_model::cluster::{NodeRow, ToClient};
use dcsched_core::cluster::JobId;
use tracing::debug;

/// A subscriber is sent a keep-alive after this much silence.
pub const KEEP_ALIVE_NS: u64 = 15_000_000_000;

impl Daemon {
    /// Sends subscribers their pending updates, as far as their connections take them.
    pub(crate) fn update_subscribers(&mut self) {
        self.publish_changed_nodes();
        let congested = std::mem::take(&mut self.congested_subscribers);
        self.subscribers.mark_dirty(congested);
        for (connection, job) in self.subscribers.take_subscribers_to_update() {
            self.update_subscriber(connection, job);
        }
    }

    fn update_subscriber(&mut self, connection: ConnectionId, job: JobId) {
        loop {
            if self
                .connections
                .get_mut(connection)
                .is_none_or(crate::daemon::net::connections::PeerConnection::is_congested)
            {
                // Tried again when the connection has room.
                self.congested_subscribers.insert((connection, job));
                return;
            }
            let Some(subscriber) = self.subscribers.get_mut(connection, job) else { return };
            let uuid = subscriber.uuid;
            if !self.journal.is_durable(subscriber.ready_at) {
                self.congested_subscribers.insert((connection, job));
                return;
            }
            if subscriber.needs_full_state {
                if !subscriber.has_credit() {
                    return;
                }
                debug!(
                    job,
                    connection, "an attached client is too far behind: sending it the job's full state"
                );
                let Some(seq) = self.core.jobs().get(job).map(|view| view.seq()) else { return };
                if !self.send_attached_reply(connection, job, 0, seq, true) {
                    self.close_later(
                        connection,
                        "it is too far behind in a job whose state is too long to be sent again",
                    );
                    return;
                }
                let ready_at = self.journal.last_appended_record();
                if let Some(subscriber) = self.subscribers.get_mut(connection, job) {
                    subscriber.on_state_sent(seq, ready_at);
                }
                continue;
            }
            let Some(batch) = subscriber.next_batch() else {
                if let Some(status) = subscriber.take_exit_status() {
                    self.subscribers.remove_subscriber(connection, job);
                    self.send_to_client(connection, &ToClient::Ended { job: uuid, status });
                }
                return;
            };
            self.send_batch(connection, uuid, batch);
        }
    }

    fn send_batch(&mut self, connection: ConnectionId, job: JobUuid, batch: DecisionBatch) {
        let DecisionBatch { first_seq, records, durable_seq } = batch;
        self.send_to_client(connection, &ToClient::Records { job, first_seq, records, durable_seq });
    }

    /// Sends the rows of new and changed nodes to all subscribers.
    fn publish_changed_nodes(&mut self) {
        let nodes = std::mem::take(&mut self.subscribers.changed_nodes);
        let links: Vec<_> = self.subscribers.connections().collect();
        if nodes.is_empty() || links.is_empty() {
            return;
        }
        let rows: Vec<NodeRow> = nodes.iter().filter_map(|node| self.node_row(*node)).collect();
        if rows.is_empty() {
            return;
        }
        let message = ToClient::Nodes { request: 0, nodes: rows };
        links.into_iter().for_each(|connection| self.send_to_client(connection, &message));
    }

    /// Sends keep-alives to subscribers that have been sent nothing for a while.
    pub(crate) fn send_keep_alives(&mut self) {
        let now = clock::now();
        if now < self.keep_alive_due {
            return;
        }
        self.keep_alive_due = now.saturating_add(KEEP_ALIVE_NS / 3);
        let links: Vec<_> = self.subscribers.connections().collect();
        for connection in links {
            let is_silent = self
                .connections
                .get(connection)
                .is_some_and(|it| now.saturating_sub(it.sent_ns) >= KEEP_ALIVE_NS);
            let Some(job) = self.subscribers.jobs_of(connection).first().copied().filter(|_| is_silent)
            else {
                continue;
            };
            if let Some(subscriber) = self.subscribers.get_mut(connection, job) {
                let (uuid, batch) = (subscriber.uuid, subscriber.keep_alive_batch());
                self.send_batch(connection, uuid, batch);
            }
        }
    }

    /// Picks a subscriber to merge the job, if it needs a merge.
    pub(crate) fn assign_merge(&mut self, job: JobId) {
        if let Some((connection, uuid)) = self.subscribers.assign_merger(job) {
            self.pending_merge_requests.insert((connection, job, uuid));
        }
    }

    /// Asks the chosen subscribers to merge their jobs' results. Each request follows all earlier decisions, so that
    /// the subscriber's copy of the job state shows everything as computed.
    pub(crate) fn send_merge_requests(&mut self) {
        for (connection, job, uuid) in std::mem::take(&mut self.pending_merge_requests) {
            let is_behind = self.subscribers.is_behind(connection, job, self.journal.last_durable_record());
            if is_behind {
                self.pending_merge_requests.insert((connection, job, uuid));
            } else {
                self.send_to_client(connection, &ToClient::Merge { job: uuid });
            }
        }
    }
}
