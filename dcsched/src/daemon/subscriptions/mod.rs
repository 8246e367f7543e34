//! Clients that subscribe to a job's decisions. [`Subscriptions`] knows what each has been sent, and which of them
//! merges the results. Of a job's subscribers, the first that may merge is asked to.

mod attach;
mod publish;
mod registry;
mod subscriber;

pub use attach::{AttachRequest, job_failure_report};

use crate::daemon::jobs::job_cache::JobCache;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::net::connections::{ConnectionId, Connections};
use dc_model::cluster::ToClient;
use dc_model::wire::FromStarter;
use dc_model::{JobUuid, Record, Tick};
use dcsched_core::cluster::{Cluster, JobId, NodeId};
use registry::SubscriberRegistry;
use std::collections::BTreeSet;

/// What a job's record and state are read from when a subscriber needs them.
#[derive(Clone, Copy)]
pub struct SubscriptionSource<'a> {
    pub core: &'a Cluster,
    pub job_cache: &'a JobCache,
    pub journal: &'a SchedulerJournal,
}

#[derive(Default, Debug)]
pub struct Subscriptions {
    subscribers: SubscriberRegistry,
    /// Subscribers whose update waits for room on their connection, or for the journal.
    congested: BTreeSet<(ConnectionId, JobId)>,
    /// Subscribers that will be asked to merge a job's results once they have been sent all earlier decisions.
    pending_merge_requests: BTreeSet<(ConnectionId, JobId, JobUuid)>,
    /// Nodes whose rows are to be sent to subscribers.
    changed_nodes: BTreeSet<NodeId>,
    keep_alive_due: Tick,
}

impl Subscriptions {
    /// Queues a job's new decision for its subscribers.
    pub fn on_record(&mut self, core: &Cluster, job: JobId, seq: u64, record: &Record) {
        // A detached job may never have a subscriber, so its decisions are not kept. A late subscriber gets the state.
        if self.subscribers.is_tracking(job)
            || !matches!(core.tables().job(job), Some(view) if view.resource_request().detached)
        {
            self.subscribers.on_record(job, seq, record);
        }
    }

    pub fn on_durable(&mut self, job: JobId, seq: u64) {
        self.subscribers.on_durable(job, seq);
    }

    pub fn on_ack(&mut self, connection: ConnectionId, job: JobId, seq: u64) {
        self.subscribers.on_ack(connection, job, seq);
    }

    pub fn on_job_ended(&mut self, job: JobId, status: u8) {
        self.subscribers.on_ended(job, status);
    }

    pub fn on_job_forgotten(&mut self, job: JobId) {
        self.subscribers.forget_job(job);
    }

    pub fn on_node_changed(&mut self, node: NodeId) {
        self.changed_nodes.insert(node);
    }

    /// Number of clients attached to a job, not counting watchers.
    pub fn attached_count(&self, job: JobId) -> u32 {
        self.subscribers.attached_count(job)
    }

    /// Removes a connection. Returns the jobs that it was attached to, each with whether it had been asked to merge.
    pub fn on_connection_closed(&mut self, connection: ConnectionId) -> Vec<(JobId, bool)> {
        self.pending_merge_requests.retain(|(merger, ..)| *merger != connection);
        self.congested.retain(|(subscriber, _)| *subscriber != connection);
        self.subscribers.remove_connection(connection)
    }

    /// Marks a job as needing a merge, and picks a subscriber for it.
    pub fn request_merge(&mut self, job: JobId) {
        self.subscribers.request_merge(job);
        self.assign_merge(job);
    }

    /// Picks a subscriber to merge the job, if it needs a merge.
    pub fn assign_merge(&mut self, job: JobId) {
        if let Some((connection, uuid)) = self.subscribers.assign_merger(job) {
            self.pending_merge_requests.insert((connection, job, uuid));
        }
    }

    /// Clears a job's merge request if it was assigned to this connection, and returns whether it was.
    pub fn finish_merge(&mut self, connection: ConnectionId, job: JobId) -> bool {
        self.subscribers.finish_merge(connection, job)
    }

    /// Sends an informational message to the job's subscribers, skipping congested ones.
    pub fn forward(&self, connections: &mut Connections, job: JobId, message: &ToClient) {
        for (connection, _) in self.subscribers.subscribers_of(job) {
            if !connections.is_congested(connection) {
                connections.send_to_client(connection, message);
            }
        }
    }

    /// Sends a line of text to a job's subscribers, as if it came from the job's starter on `node`.
    pub fn send_notice(
        &self,
        connections: &mut Connections,
        core: &Cluster,
        node: NodeId,
        job: JobUuid,
        text: String,
    ) {
        let Some(id) = core.tables().job_by_uuid(job) else { return };
        let mut frame = Vec::new();
        FromStarter::Notice { text }.encode(&mut frame);
        self.forward(connections, id, &ToClient::Report { job, node: node.0, frame });
    }
}
