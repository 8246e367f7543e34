//! Subscribes to a job at a scheduler, even across outages. Delivers the job's records once they are durable, each once
//! and in order.

mod clock;
mod reconnect;

use crate::{ClusterError, InterruptSource, SchedulerConnection, SchedulerTarget};
use clock::JobClock;
use dc_model::cluster::client::{EncodedRecord, FromClient, JobRef, ToClient};
use dc_model::cluster::{JobRow, NodeRow, RankProgress, ResourceRequest, SubtaskRow};
use dc_model::codec::DecodeError;
use dc_model::job::JobRecord;
use dc_model::wire::{FrameBuffer, FromStarter};
use dc_model::{JobUuid, Record};
use nix::poll::{PollFd, PollTimeout, poll};
use reconnect::ReconnectingLink;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use thiserror::Error;

/// The scheduler's answer to a request to subscribe to a job.
#[derive(Debug)]
pub struct JobAttachment {
    pub id: u64,
    pub resource_request: ResourceRequest,
    /// The job's encoded durable state after journal record `seq`; empty if the job's records are sent from the first
    /// one.
    pub state: Vec<u8>,
    seq: u64,
    record: Vec<u8>,
    is_passive: bool,
    keeps_scheduler_times: bool,
}

impl JobAttachment {
    pub(crate) fn from_answer(answer: ToClient) -> Option<Self> {
        let ToClient::Attached { id, resource_request, record, seq, state, .. } = answer else { return None };
        Some(Self {
            id,
            resource_request: *resource_request,
            state,
            seq,
            record,
            is_passive: false,
            keeps_scheduler_times: false,
        })
    }

    pub fn record(&self) -> Result<JobRecord, DecodeError> {
        dc_spool::job::decode(&self.record).map_err(|_| DecodeError::Invalid("job record"))
    }
}

impl SchedulerConnection {
    /// Subscribes to a job. A [`JobSubscription`] then takes over the connection.
    pub fn attach(
        &mut self,
        job: JobRef,
        signals: &impl InterruptSource,
    ) -> Result<JobAttachment, ClusterError> {
        let answer = self.round_trip(|request| FromClient::Attach { request, job, after: 0 }, signals)?;
        match JobAttachment::from_answer(answer) {
            Some(attachment) => Ok(attachment),
            None => self.unexpected_answer(),
        }
    }

    /// Subscribes to a job as an observer: like [`SchedulerConnection::attach`], but without any effect on the job.
    /// Times in the records stay on the scheduler's time axis.
    pub fn watch(&mut self, job: JobRef) -> Result<JobAttachment, ClusterError> {
        let answer = self.round_trip(|request| FromClient::Watch { request, job, after: 0 }, &())?;
        match JobAttachment::from_answer(answer) {
            Some(attachment) => {
                Ok(JobAttachment { is_passive: true, keeps_scheduler_times: true, ..attachment })
            }
            None => self.unexpected_answer(),
        }
    }

    /// Subscribes to a job like [`SchedulerConnection::attach`], but the scheduler does not count this client as
    /// attached, nor ask it to merge, until [`JobSubscription::offer_merge`].
    pub fn attach_passively(
        &mut self,
        job: JobRef,
        signals: &impl InterruptSource,
    ) -> Result<JobAttachment, ClusterError> {
        let answer = self.round_trip(|request| FromClient::Watch { request, job, after: 0 }, signals)?;
        match JobAttachment::from_answer(answer) {
            Some(attachment) => Ok(JobAttachment { is_passive: true, ..attachment }),
            None => self.unexpected_answer(),
        }
    }
}

/// An update about a subscribed job.
#[derive(Debug)]
pub enum SubscriptionUpdate {
    /// A journal record of the job, with its sequence number. Its times count from the start of the first attempt that
    /// was seen.
    Record(u64, Record),
    /// A snapshot of the job's encoded state after the record with this sequence number. It replaces records that the
    /// scheduler no longer has.
    State(u64, Vec<u8>),
    /// A report from the starter on this node.
    Report(u32, Box<FromStarter>),
    Progress(Vec<RankProgress>),
    /// All subtasks are computed, and this client must merge the results.
    Merge,
    /// The job has ended with this status. May be delivered twice.
    Ended(u8),
    /// Node rows that have changed or were requested.
    Nodes(Vec<NodeRow>),
    /// The job's row, in answer to a request.
    Job(JobRow),
    Subtasks(Vec<SubtaskRow>),
    Refused(String),
    /// The connection has been lost for a while, for this reason.
    Disconnected(String),
    /// The subscription has resumed on a new connection. `was_reported` is true if `Disconnected` was delivered before.
    Reconnected {
        was_reported: bool,
    },
    /// The job cannot be followed any further.
    Failed(SubscriptionError),
}

#[derive(Debug, Error)]
pub enum SubscriptionError {
    /// The connection failed for good. The job may still be running.
    #[error(transparent)]
    Connection(ClusterError),
    /// The scheduler was unreachable for this long; `why` is the last error. The job may still be running.
    #[error("{why}, for {} s now", lasted.as_secs())]
    Unreachable { lasted: Duration, why: String },
    #[error("the job's scheduler has ended, and the job with it: it was killed, or the allocation is over")]
    SchedulerEnded,
    /// The scheduler refused the subscription, or its records contradict each other.
    #[error("{0}")]
    Refused(String),
}

/// A record or a starter's report that is held back until it and all earlier records are durable.
#[derive(Debug)]
enum UndeliveredUpdate {
    Record(u64, EncodedRecord),
    Report(u32, Box<FromStarter>),
}

/// A subscription to one job's records. Never blocks, except in [`JobSubscription::wait`].
pub struct JobSubscription {
    job: JobUuid,
    /// If true, the scheduler does not count this client as attached to the job, and does not ask it to merge the
    /// results.
    is_passive: bool,
    /// If true, times in records are left as the scheduler gives them, instead of counting from the job's first
    /// attempt.
    keeps_scheduler_times: bool,
    link: ReconnectingLink,
    /// The id of the last request to subscribe again.
    attach_request: Option<u64>,
    pending: VecDeque<UndeliveredUpdate>,
    /// The sequence numbers of the last record received, the last durable one, and the last one delivered.
    received_seq: u64,
    durable_seq: u64,
    delivered_seq: u64,
    clock: JobClock,
    started_at: Instant,
    updates: Vec<SubscriptionUpdate>,
}

impl JobSubscription {
    pub fn new(
        connection: SchedulerConnection,
        target: Arc<SchedulerTarget>,
        job: JobUuid,
        attached: JobAttachment,
    ) -> Result<Self, ClusterError> {
        let mut subscription = Self {
            job,
            is_passive: attached.is_passive,
            keeps_scheduler_times: attached.keeps_scheduler_times,
            link: ReconnectingLink::new(connection, target)?,
            attach_request: None,
            pending: VecDeque::new(),
            received_seq: 0,
            durable_seq: 0,
            delivered_seq: 0,
            clock: JobClock::default(),
            started_at: Instant::now(),
            updates: Vec::new(),
        };
        subscription.on_snapshot(attached.seq, attached.state);
        Ok(subscription)
    }

    /// Sends and receives without blocking, reconnects when that is due, and returns the new updates.
    pub fn pump(&mut self) -> Vec<SubscriptionUpdate> {
        if self.link.drive_reconnect(&mut self.updates) {
            self.clock.on_connected();
            self.pending.clear();
            self.received_seq = self.delivered_seq;
            self.resubscribe();
        }
        let mut messages = Vec::new();
        let failure = self.link.receive(&mut messages);
        messages.into_iter().for_each(|message| self.on_message(message));
        self.deliver_durable();
        self.updates.extend(failure.map(SubscriptionUpdate::Failed));
        std::mem::take(&mut self.updates)
    }

    fn resubscribe(&mut self) {
        let (job, after, is_passive) = (JobRef::Uuid(self.job), self.delivered_seq, self.is_passive);
        self.attach_request = Some(self.link.send_first(|request| match is_passive {
            true => FromClient::Watch { request, job, after },
            false => FromClient::Attach { request, job, after },
        }));
    }

    /// Makes a passive subscription active: the scheduler counts this client as attached to the job, and may ask it to
    /// merge the results.
    pub fn offer_merge(&mut self) {
        if std::mem::take(&mut self.is_passive) && self.link.is_connected() {
            self.resubscribe();
        }
    }

    /// Queues a message to the scheduler, with a new request id. If the current connection is lost, it is sent on the
    /// next.
    pub fn send(&mut self, message: impl FnOnce(u64) -> FromClient) {
        self.link.send(message);
    }

    /// Queues a signal for all ranks of the job; [`FromClient::Signal`] explains the flags.
    pub fn signal(&mut self, signal: u8, leaders_only: bool, wants_checkpoint: bool) {
        let (job, subtask) = (JobRef::Uuid(self.job), None);
        self.send(|request| FromClient::Signal {
            request,
            job,
            signal,
            subtask,
            leaders_only,
            wants_checkpoint,
            command_outcome: None,
        });
    }

    /// Queues the `signal` that ends the placeholder of an interactive job, with the outcome of its command if that has
    /// failed.
    pub fn end_placeholder(&mut self, signal: u8, failure: Option<dc_model::Outcome>) {
        let job = JobRef::Uuid(self.job);
        self.send(|request| FromClient::Signal {
            request,
            job,
            signal,
            subtask: None,
            leaders_only: true,
            wants_checkpoint: false,
            command_outcome: failure,
        });
    }

    /// Sends queued messages, as far as possible without blocking.
    pub fn flush(&mut self) {
        self.updates.extend(self.link.flush().map(SubscriptionUpdate::Failed));
    }

    /// Returns the descriptor to poll, and the longest time until the next [`JobSubscription::pump`].
    #[must_use]
    pub fn poll_interest(&self) -> (PollFd<'_>, Duration) {
        (self.link.poll_fd(), if self.updates.is_empty() { self.link.timeout() } else { Duration::ZERO })
    }

    /// Blocks until [`JobSubscription::pump`] has work to do.
    pub fn wait(&mut self) {
        self.flush();
        let (descriptor, timeout) = self.poll_interest();
        // Errors such as EINTR are ignored: the next `pump` checks what has arrived.
        let _ = poll(&mut [descriptor], PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX));
    }

    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.link.is_connected()
    }

    /// Limits reconnecting to a lost scheduler to one minute from here on.
    pub fn limit_reconnect_time(&mut self) {
        self.link.has_reconnect_limit = true;
    }

    /// Closes the connection, and does not reconnect.
    pub fn close(&mut self) {
        self.link.close();
    }

    fn on_message(&mut self, message: ToClient) {
        let update = match message {
            ToClient::Attached { seq, state, .. } => return self.on_snapshot(seq, state),
            ToClient::Records { job, first_seq, records, durable_seq, .. } if job == self.job => {
                for (seq, record) in (first_seq..).zip(records) {
                    if seq > self.received_seq {
                        self.received_seq = seq;
                        self.pending.push_back(UndeliveredUpdate::Record(seq, record));
                    }
                }
                self.durable_seq = self.durable_seq.max(durable_seq);
                return;
            }
            ToClient::Report { job, node, frame, .. } if job == self.job => {
                return self.pending.extend(
                    decode_starter_report(&frame).map(|report| UndeliveredUpdate::Report(node, report)),
                );
            }
            ToClient::Merge { job } if job == self.job => {
                self.deliver_durable();
                SubscriptionUpdate::Merge
            }
            ToClient::Ended { job, status, .. } if job == self.job => {
                self.deliver_durable();
                SubscriptionUpdate::Ended(status)
            }
            ToClient::Progress { job, ranks, .. } if job == self.job => SubscriptionUpdate::Progress(ranks),
            ToClient::Nodes { nodes, .. } => SubscriptionUpdate::Nodes(nodes),
            ToClient::Jobs { jobs, .. } => {
                return self
                    .updates
                    .extend(jobs.into_iter().find(|row| row.uuid == self.job).map(SubscriptionUpdate::Job));
            }
            ToClient::Subtasks { subtasks, .. } => SubscriptionUpdate::Subtasks(subtasks),
            ToClient::Refused { request, text, .. } if Some(request) == self.attach_request => {
                SubscriptionUpdate::Failed(SubscriptionError::Refused(text))
            }
            ToClient::Refused { text, .. } => SubscriptionUpdate::Refused(text),
            _ => return,
        };
        self.updates.push(update);
    }

    fn on_snapshot(&mut self, seq: u64, state: Vec<u8>) {
        if state.is_empty() || seq <= self.delivered_seq {
            return;
        }
        self.deliver_durable();
        self.pending.retain(|pending| !matches!(pending, UndeliveredUpdate::Record(of, _) if *of <= seq));
        (self.received_seq, self.durable_seq, self.delivered_seq) = (seq, seq, seq);
        self.updates.push(SubscriptionUpdate::State(seq, state));
    }

    /// Moves the records that have become durable, and the starter reports between them, into the updates for the
    /// caller, and acknowledges them to the scheduler.
    fn deliver_durable(&mut self) {
        let before = self.delivered_seq;
        while let Some(next) = self.pending.front() {
            if matches!(next, UndeliveredUpdate::Record(seq, _) if *seq > self.durable_seq) {
                break;
            }
            match self.pending.pop_front() {
                Some(UndeliveredUpdate::Record(seq, bytes)) => self.deliver_record(seq, &bytes),
                Some(UndeliveredUpdate::Report(node, report)) => {
                    self.updates.push(SubscriptionUpdate::Report(node, report))
                }
                None => {}
            }
        }
        let (job, seq) = (self.job, self.delivered_seq);
        if seq > before {
            self.send(|_| FromClient::AckRecords { job, seq });
        }
    }

    fn deliver_record(&mut self, seq: u64, bytes: &EncodedRecord) {
        let record = dc_spool::journal::from_payload(bytes.kind, &bytes.payload);
        let Some(mut record) = record.ok().filter(|_| seq == self.delivered_seq + 1) else {
            self.pending.clear();
            return self.updates.push(SubscriptionUpdate::Failed(self.inconsistency_error(seq)));
        };
        self.delivered_seq = seq;
        let mut status = None;
        match &mut record {
            Record::Launched { .. } | Record::Measured { .. } if self.keeps_scheduler_times => {}
            Record::Launched { subtask, rank, .. } => self.clock.on_launched(*subtask, *rank),
            Record::Measured { subtask, ended_ns, ran_ns, .. } => {
                let now_ns = u64::try_from(self.started_at.elapsed().as_nanos()).unwrap_or(u64::MAX);
                let rank_ns = self.clock.add_rank_time(*subtask, *ran_ns);
                *ended_ns = self.clock.on_ended(*ended_ns, rank_ns, now_ns);
            }
            Record::Ended { status: ended } => status = Some(*ended),
            _ => {}
        }
        self.updates.push(SubscriptionUpdate::Record(seq, record));
        self.updates.extend(status.map(SubscriptionUpdate::Ended));
    }

    /// Returns the error for a record that contradicts the job's state.
    #[must_use]
    pub fn inconsistency_error(&self, seq: u64) -> SubscriptionError {
        SubscriptionError::Refused(
            ClusterError::InconsistentHistory { place: self.link.target.display_address(), seq }.to_string(),
        )
    }
}

fn decode_starter_report(frame: &[u8]) -> Option<Box<FromStarter>> {
    let mut frames = FrameBuffer::default();
    frames.push(frame);
    let (kind, body) = frames.next_frame().ok()??;
    Some(match FromStarter::decode(kind, body).ok()? {
        FromStarter::Numbered { report, .. } => report,
        report => Box::new(report),
    })
}
