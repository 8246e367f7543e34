//! Tracks the clients that subscribe to jobs. Only durable decisions are sent, so that a crash cannot revoke what a
//! subscriber has seen. A subscriber that does not read costs bounded memory: its backlog is dropped, and it gets the
//! job's whole state when it reads again.

use super::subscriber::{JobSubscriber, RECORD_OVERHEAD_BYTES};
use crate::daemon::net::connections::ConnectionId;
use dc_model::cluster::client::EncodedRecord;
use dc_model::{JobUuid, Record};
use dcsched_core::cluster::JobId;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Number of a job's newest decisions kept for subscribers that reconnect.
const DECISION_HISTORY_MAX: usize = 1024;
const HISTORY_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
struct JobSubscriptions {
    subscribers: BTreeMap<ConnectionId, JobSubscriber>,
    /// The newest decisions, ending with number `last_seq`.
    history: VecDeque<EncodedRecord>,
    history_bytes: usize,
    last_seq: u64,
    durable_seq: u64,
    /// `Some` while the job needs a merge; holds the connection that was asked to do it, if any.
    merge: Option<Option<ConnectionId>>,
}

#[derive(Debug, Default)]
pub struct SubscriberRegistry {
    jobs: BTreeMap<JobId, JobSubscriptions>,
    jobs_by_connection: BTreeMap<ConnectionId, BTreeSet<JobId>>,
    dirty: BTreeSet<(ConnectionId, JobId)>,
}

/// How a reconnecting subscriber is brought up to date.
#[derive(Debug, PartialEq, Eq)]
pub enum SubscriberCatchUp {
    /// Send the missing decisions, if any.
    Records,
    State,
}

impl SubscriberRegistry {
    /// Whether the job's decisions are being kept, because it has, had or expects a subscriber.
    #[must_use]
    pub fn is_tracking(&self, job: JobId) -> bool {
        self.jobs.contains_key(&job)
    }

    /// Queues a job's new decision for its subscribers, and adds it to the history.
    pub fn on_record(&mut self, job: JobId, seq: u64, record: &Record) {
        let (kind, payload) = dc_spool::journal::to_payload(record);
        let bytes = EncodedRecord { kind, payload };
        let subscriptions = self.jobs.entry(job).or_default();
        for (connection, subscriber) in &mut subscriptions.subscribers {
            subscriber.push(&bytes);
            self.dirty.insert((*connection, job));
        }
        if subscriptions.last_seq + 1 != seq {
            // A gap after a restart: earlier decisions are only in the state.
            subscriptions.history = VecDeque::new();
            subscriptions.history_bytes = 0;
        }
        subscriptions.last_seq = seq;
        subscriptions.history_bytes += bytes.payload.len() + RECORD_OVERHEAD_BYTES;
        subscriptions.history.push_back(bytes);
        while subscriptions.history.len() > DECISION_HISTORY_MAX
            || subscriptions.history_bytes > HISTORY_BYTES_MAX
        {
            let Some(old) = subscriptions.history.pop_front() else { break };
            subscriptions.history_bytes -= old.payload.len() + RECORD_OVERHEAD_BYTES;
        }
    }

    /// Marks a job's decisions up to `seq` as durable.
    pub fn on_durable(&mut self, job: JobId, seq: u64) {
        let Some(subscriptions) = self.jobs.get_mut(&job) else { return };
        subscriptions.durable_seq = subscriptions.durable_seq.max(seq);
        for (connection, subscriber) in &mut subscriptions.subscribers {
            subscriber.durable_seq = subscriber.durable_seq.max(seq);
            self.dirty.insert((*connection, job));
        }
    }

    /// Records a job's end. Subscribers are notified after all its decisions.
    pub fn on_ended(&mut self, job: JobId, status: u8) {
        let Some(subscriptions) = self.jobs.get_mut(&job) else { return };
        subscriptions.merge = None;
        subscriptions.history = VecDeque::new();
        subscriptions.history_bytes = 0;
        for (connection, subscriber) in &mut subscriptions.subscribers {
            subscriber.exit_status = Some(status);
            self.dirty.insert((*connection, job));
        }
        if subscriptions.subscribers.is_empty() {
            self.jobs.remove(&job);
        }
    }

    /// Adds a subscriber that has all decisions up to `after`, to a job whose last decision is `seq`. If the result is
    /// `SubscriberCatchUp::State`, the caller must send it the job's whole state.
    pub fn attach(
        &mut self,
        connection: ConnectionId,
        job: JobId,
        mut subscriber: JobSubscriber,
        seq: u64,
        after: u64,
    ) -> SubscriberCatchUp {
        let subscriptions = self.jobs.entry(job).or_default();
        let first = (subscriptions.last_seq + 1).saturating_sub(subscriptions.history.len() as u64);
        let missing = seq.saturating_sub(after);
        let by_records =
            after <= seq && (missing == 0 || (subscriptions.last_seq == seq && after + 1 >= first));
        if by_records {
            subscriber.sent_seq = after;
            subscriber.acked_seq = after;
            let skip =
                subscriptions.history.len().saturating_sub(usize::try_from(missing).unwrap_or(usize::MAX));
            for record in subscriptions.history.iter().skip(skip) {
                subscriber.push(record);
            }
        } else {
            let ready_at = subscriber.ready_at;
            subscriber.on_state_sent(seq, ready_at);
        }
        // Decisions from before this scheduler's start are on disk.
        let is_all_durable = subscriptions.last_seq == 0;
        subscriber.durable_seq = if is_all_durable { seq } else { subscriptions.durable_seq };
        subscriptions.subscribers.insert(connection, subscriber);
        self.jobs_by_connection.entry(connection).or_default().insert(job);
        self.dirty.insert((connection, job));
        if by_records { SubscriberCatchUp::Records } else { SubscriberCatchUp::State }
    }

    /// Sets the exit status for a subscriber that attached after the job had ended.
    pub fn set_exit_status(&mut self, connection: ConnectionId, job: JobId, status: u8) {
        if let Some(subscriber) = self.get_mut(connection, job) {
            subscriber.exit_status = Some(status);
        }
    }

    /// Records a subscriber's acknowledgement of all decisions up to `seq`.
    pub fn on_ack(&mut self, connection: ConnectionId, job: JobId, seq: u64) {
        if let Some(subscriber) = self.get_mut(connection, job) {
            subscriber.on_ack(seq);
            self.dirty.insert((connection, job));
        }
    }

    pub fn get_mut(&mut self, connection: ConnectionId, job: JobId) -> Option<&mut JobSubscriber> {
        self.jobs.get_mut(&job)?.subscribers.get_mut(&connection)
    }

    /// Whether the subscriber still lacks a decision, or its initial state is not durable. `durable` is the last
    /// durable journal record.
    #[must_use]
    pub fn is_behind(&self, connection: ConnectionId, job: JobId, durable: u64) -> bool {
        let Some(subscriptions) = self.jobs.get(&job) else { return false };
        let Some(subscriber) = subscriptions.subscribers.get(&connection) else { return false };
        subscriber.needs_full_state || !subscriber.backlog.is_empty() || subscriber.ready_at > durable
    }

    /// Number of clients attached to a job, not counting watchers.
    #[must_use]
    pub fn attached_count(&self, job: JobId) -> u32 {
        let subscribers =
            self.jobs.get(&job).into_iter().flat_map(|subscriptions| subscriptions.subscribers.values());
        subscribers.filter(|subscriber| subscriber.may_merge).count() as u32
    }

    pub fn subscribers_of(&self, job: JobId) -> impl Iterator<Item = (ConnectionId, JobUuid)> + '_ {
        let subscribers =
            self.jobs.get(&job).into_iter().flat_map(|subscriptions| &subscriptions.subscribers);
        subscribers.map(|(connection, subscriber)| (*connection, subscriber.uuid))
    }

    /// All connections with a subscription.
    pub fn connections(&self) -> impl Iterator<Item = ConnectionId> + '_ {
        self.jobs_by_connection.keys().copied()
    }

    #[must_use]
    pub fn jobs_of(&self, connection: ConnectionId) -> Vec<JobId> {
        match self.jobs_by_connection.get(&connection) {
            Some(jobs) => jobs.iter().copied().collect(),
            None => Vec::new(),
        }
    }

    /// Removes a connection. Returns the jobs that it was attached to, each with whether it had been asked to merge.
    pub fn remove_connection(&mut self, connection: ConnectionId) -> Vec<(JobId, bool)> {
        let mut attached = Vec::new();
        for job in self.jobs_by_connection.remove(&connection).unwrap_or_default() {
            let is_watcher =
                matches!(self.get_mut(connection, job), Some(subscriber) if !subscriber.may_merge);
            let was_merging = self.detach(connection, job);
            if !is_watcher {
                attached.push((job, was_merging));
            }
        }
        attached
    }

    fn detach(&mut self, connection: ConnectionId, job: JobId) -> bool {
        self.dirty.remove(&(connection, job));
        let Some(subscriptions) = self.jobs.get_mut(&job) else { return false };
        subscriptions.subscribers.remove(&connection);
        let was_merging = subscriptions.merge == Some(Some(connection));
        if was_merging {
            subscriptions.merge = Some(None);
        }
        was_merging
    }

    /// Removes a subscriber that has been sent the job's end.
    pub fn remove_subscriber(&mut self, connection: ConnectionId, job: JobId) {
        self.detach(connection, job);
        if let Some(jobs) = self.jobs_by_connection.get_mut(&connection) {
            jobs.remove(&job);
            if jobs.is_empty() {
                self.jobs_by_connection.remove(&connection);
            }
        }
        if let Some(subscriptions) = self.jobs.get(&job)
            && subscriptions.subscribers.is_empty()
            && subscriptions.history.is_empty()
        {
            self.jobs.remove(&job);
        }
    }

    /// Marks a job as needing a merge by an authorized subscriber.
    pub fn request_merge(&mut self, job: JobId) {
        self.jobs.entry(job).or_default().merge = Some(None);
    }

    /// Picks the earliest authorized subscriber to merge a job that needs it.
    pub fn assign_merger(&mut self, job: JobId) -> Option<(ConnectionId, JobUuid)> {
        let subscriptions = self.jobs.get_mut(&job)?;
        if subscriptions.merge != Some(None) {
            return None;
        }
        let (connection, subscriber) =
            subscriptions.subscribers.iter().find(|(_, subscriber)| subscriber.may_merge)?;
        subscriptions.merge = Some(Some(*connection));
        Some((*connection, subscriber.uuid))
    }

    /// Clears a job's merge request if it was assigned to this connection, and returns whether it was.
    pub fn finish_merge(&mut self, connection: ConnectionId, job: JobId) -> bool {
        let Some(subscriptions) = self.jobs.get_mut(&job) else { return false };
        if subscriptions.merge != Some(Some(connection)) {
            return false;
        }
        subscriptions.merge = None;
        true
    }

    /// Takes the subscriptions, as connection and job, that have updates waiting to be sent.
    pub fn take_subscribers_to_update(&mut self) -> BTreeSet<(ConnectionId, JobId)> {
        std::mem::take(&mut self.dirty)
    }

    /// Queues subscribers again for the next loop iteration.
    pub fn mark_dirty(&mut self, of: impl IntoIterator<Item = (ConnectionId, JobId)>) {
        self.dirty.extend(of);
    }

    pub fn forget_job(&mut self, job: JobId) {
        if matches!(self.jobs.get(&job), Some(subscriptions) if subscriptions.subscribers.is_empty()) {
            self.jobs.remove(&job);
        }
    }
}

#[cfg(test)]
#[path = "registry_tests.rs"]
mod tests;
