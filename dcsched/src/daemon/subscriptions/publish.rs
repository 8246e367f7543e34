//! Updates subscribers at the end of each loop iteration: decisions in batches, the whole state for one that fell too
//! far behind, changed node rows, and keep-alives.

use super::attach::send_attached_reply;
use super::registry::SubscriberCatchUp;
use super::subscriber::DecisionBatch;
use super::{SubscriptionSource, Subscriptions};
use crate::daemon::clock;
use crate::daemon::net::connections::{ConnectionId, Connections, WaitingClient};
use dc_model::cluster::{NodeRow, ToClient};
use dc_model::{JobUuid, Tick};
use dcsched_core::cluster::{JobId, NodeId};
use std::collections::BTreeSet;
use tracing::debug;

/// A subscriber is sent a keep-alive after this much silence.
const KEEP_ALIVE_NS: u64 = 15_000_000_000;

fn send_batch(connections: &mut Connections, connection: ConnectionId, job: JobUuid, batch: DecisionBatch) {
    let DecisionBatch { first_seq, records, durable_seq } = batch;
    connections.send_to_client(connection, &ToClient::Records { job, first_seq, records, durable_seq });
}

impl Subscriptions {
    fn has_subscribers(&self) -> bool {
        self.subscribers.connections().next().is_some()
    }

    pub fn keep_alive_due(&self) -> Option<Tick> {
        if self.has_subscribers() { Some(self.keep_alive_due) } else { None }
    }

    /// Takes the new and changed nodes whose rows [`Self::publish`] needs; none while there is no subscriber.
    pub fn take_changed_nodes(&mut self) -> BTreeSet<NodeId> {
        if !self.has_subscribers() {
            self.changed_nodes.clear();
        }
        std::mem::take(&mut self.changed_nodes)
    }

    /// Sends subscribers their pending updates, as far as their connections take them.
    pub fn publish(
        &mut self,
        connections: &mut Connections,
        source: SubscriptionSource<'_>,
        changed_nodes: Vec<NodeRow>,
    ) {
        if !changed_nodes.is_empty() {
            let message = ToClient::Nodes { request: 0, nodes: changed_nodes };
            for connection in self.subscribers.connections() {
                // The older rows in the answer to an attach may still wait for the journal.
                connections.send_after_deferred_replies(connection, &message);
            }
        }
        self.subscribers.mark_dirty(std::mem::take(&mut self.congested));
        for (connection, job) in self.subscribers.take_subscribers_to_update() {
            self.update_subscriber(connections, source, connection, job);
        }
        self.send_merge_requests(connections, source.journal.last_durable_record());
        self.send_keep_alives(connections);
    }

    fn update_subscriber(
        &mut self,
        connections: &mut Connections,
        source: SubscriptionSource<'_>,
        connection: ConnectionId,
        job: JobId,
    ) {
        loop {
            if connections.is_congested(connection) {
                // The update is tried again when the connection has room.
                self.congested.insert((connection, job));
                return;
            }
            let Some(subscriber) = self.subscribers.get_mut(connection, job) else { return };
            let uuid = subscriber.uuid;
            if !source.journal.is_durable(subscriber.ready_at) {
                self.congested.insert((connection, job));
                return;
            }
            if subscriber.needs_full_state {
                if !subscriber.has_credit() {
                    return;
                }
                debug!(
                    %job,
                    connection, "an attached client is too far behind: sending it the job's full state"
                );
                let Some(view) = source.core.tables().job(job) else { return };
                let client = WaitingClient { connection, request: 0 };
                if !send_attached_reply(
                    connections,
                    source,
                    client,
                    &view,
                    view.seq(),
                    SubscriberCatchUp::State,
                ) {
                    let why = "it is too far behind in a job whose state is too long to be sent again";
                    connections.close_later(connection, why);
                    return;
                }
                subscriber.on_state_sent(view.seq(), source.journal.last_appended_record());
                continue;
            }
            let Some(batch) = subscriber.next_batch() else {
                if let Some(status) = subscriber.take_exit_status() {
                    self.subscribers.remove_subscriber(connection, job);
                    connections.send_to_client(connection, &ToClient::Ended { job: uuid, status });
                }
                return;
            };
            send_batch(connections, connection, uuid, batch);
        }
    }

    /// Asks the chosen subscribers to merge their jobs' results. Each request follows all earlier decisions, so that
    /// the subscriber's copy of the job state shows everything as computed.
    fn send_merge_requests(&mut self, connections: &mut Connections, last_durable_record: u64) {
        for (connection, job, uuid) in std::mem::take(&mut self.pending_merge_requests) {
            if self.subscribers.is_behind(connection, job, last_durable_record) {
                self.pending_merge_requests.insert((connection, job, uuid));
            } else {
                connections.send_to_client(connection, &ToClient::Merge { job: uuid });
            }
        }
    }

    /// Sends keep-alives to subscribers that have been sent nothing for a while.
    fn send_keep_alives(&mut self, connections: &mut Connections) {
        let now = clock::now();
        if now < self.keep_alive_due {
            return;
        }
        self.keep_alive_due = now.saturating_add(KEEP_ALIVE_NS / 3);
        let subscribed: Vec<_> = self.subscribers.connections().collect();
        for connection in subscribed {
            if let Some(peer) = connections.get(connection)
                && now.saturating_sub(peer.sent_ns) >= KEEP_ALIVE_NS
                && let Some(&job) = self.subscribers.jobs_of(connection).first()
                && let Some(subscriber) = self.subscribers.get_mut(connection, job)
            {
                send_batch(connections, connection, subscriber.uuid, subscriber.keep_alive_batch());
            }
        }
    }
}
