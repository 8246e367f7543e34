//! Subscribes to a job at a scheduler, even across outages. Delivers the job's records once they are durable, each once
//! and in order.

mod clock;
mod reconnect;

use crate::{ClusterError, Connection, Interrupt, Target};
use clock::JobClock;
use dc_model::cluster::client::{FromClient, RecordBytes, ToClient, WhichJob};
use dc_model::cluster::{JobRow, NodeRow, RankProgress, SubtaskRow, Wants};
use dc_model::codec::DecodeError;
use dc_model::job::JobRecord;
use dc_model::wire::{FrameBuffer, FromStarter};
use dc_model::{JobUuid, Record};
use nix::poll::{PollFd, PollTimeout, poll};
use reconnect::Link;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};
use thiserror::Error;

/// The scheduler's answer to a request to subscribe to a job.
#[derive(Debug)]
pub struct Attached {
    pub id: u64,
    pub wants: Wants,
    /// The encoded state after record `seq`; empty if the job's records are sent from the first one.
    pub state: Vec<u8>,
    seq: u64,
    record: Vec<u8>,
    is_passive: bool,
    keeps_times: bool,
}

impl Attached {
    pub(crate) fn of(answer: ToClient) -> Option<Self> {
        let ToClient::Attached { id, wants, record, seq, state, .. } = answer else { return None };
        Some(Self { id, wants: *wants, state, seq, record, is_passive: false, keeps_times: false })
    }

    pub fn record(&self) -> Result<JobRecord, DecodeError> {
        dc_spool::job::decode(&self.record).map_err(|_| DecodeError::Impossible("job record"))
    }
}

impl Connection {
    /// Subscribes to a job. A [`JobSubscription`] then takes over the connection.
    pub fn attach(&mut self, job: WhichJob, signals: &impl Interrupt) -> Result<Attached, ClusterError> {
        let answer = self.ask(|request| FromClient::Attach { request, job, after: 0 }, signals)?;
        Attached::of(answer).map_or_else(|| self.unexpected(), Ok)
    }

    /// Like [`SchedulerConnection::attach`], but without any effect on the job. Times in the records stay on the
    /// scheduler's axis.
    pub fn watch(&mut self, job: WhichJob) -> Result<Attached, ClusterError> {
        if self.version() < dc_model::VERSION_6 {
            let text = "the scheduler is of a release that cannot show a job live: it must be upgraded first";
            return Err(ClusterError::Refused { status: dc_model::exit::DC_ERROR, text: text.to_owned() });
        }
        let answer = self.ask(|request| FromClient::Watch { request, job, after: 0 }, &())?;
        Attached::of(answer).map_or_else(
            || self.unexpected(),
            |it| Ok(Attached { is_passive: true, keeps_times: true, ..it }),
        )
    }

    /// Like [`SchedulerConnection::attach`], but the scheduler does not count this client until
    /// [`JobSubscription::offer_merge`].
    pub fn attach_passively(
        &mut self,
        job: WhichJob,
        signals: &impl Interrupt,
    ) -> Result<Attached, ClusterError> {
        if self.version() < dc_model::VERSION_6 {
            return self.attach(job, signals);
        }
        let answer = self.ask(|request| FromClient::Watch { request, job, after: 0 }, signals)?;
        Attached::of(answer).map_or_else(|| self.unexpected(), |it| Ok(Attached { is_passive: true, ..it }))
    }
}

/// An update about a subscribed job.
#[derive(Debug)]
pub enum Update {
    /// A record, with its sequence number. Its times count from the start of the first attempt that was seen.
    Record(u64, Record),
    /// The encoded state after the record with this sequence number. It replaces records that the scheduler no longer
    /// has.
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
    Failed(FollowError),
}

#[derive(Debug, Error)]
pub enum FollowError {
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

/// An update that is held back until it and all earlier records are durable.
#[derive(Debug)]
enum Pending {
    Record(u64, RecordBytes),
    Report(u32, Box<FromStarter>),
}

/// A subscription to one job's records. Never blocks, except in [`JobSubscription::wait`].
pub struct Follower {
    job: JobUuid,
    /// If true, the scheduler does not count this client as one of the job's commands, and does not ask it to merge.
    is_passive: bool,
    /// If true, times in records stay on the scheduler's axis.
    keeps_times: bool,
    link: Link,
    /// The id of the last request to subscribe again.
    attach_request: Option<u64>,
    pending: VecDeque<Pending>,
    /// The sequence numbers of the last record received, the last durable one, and the last one delivered.
    received_seq: u64,
    durable_seq: u64,
    given_seq: u64,
    clock: JobClock,
    began: Instant,
    updates: Vec<Update>,
}

impl Follower {
    pub fn new(
        connection: Connection,
        target: Arc<Target>,
        job: JobUuid,
        attached: Attached,
    ) -> Result<Self, ClusterError> {
        let mut follower = Self {
            job,
            is_passive: attached.is_passive,
            keeps_times: attached.keeps_times,
            link: Link::new(connection, target)?,
            attach_request: None,
            pending: VecDeque::new(),
            received_seq: 0,
            durable_seq: 0,
            given_seq: 0,
            clock: JobClock::default(),
            began: Instant::now(),
            updates: Vec::new(),
        };
        follower.on_state(attached.seq, attached.state);
        Ok(follower)
    }

    /// Sends and receives without blocking, reconnects when that is due, and returns the new updates.
    pub fn turn(&mut self) -> Vec<Update> {
        if self.link.redial(&mut self.updates) {
            self.clock.on_connected();
            self.pending.clear();
            self.received_seq = self.given_seq;
            self.attach_again();
        }
        let mut messages = Vec::new();
        let failure = self.link.receive(&mut messages);
        messages.into_iter().for_each(|message| self.on_message(message));
        self.give_durable();
        self.updates.extend(failure.map(Update::Failed));
        std::mem::take(&mut self.updates)
    }

    fn attach_again(&mut self) {
        let (job, after, is_passive) = (WhichJob::Uuid(self.job), self.given_seq, self.is_passive);
        self.attach_request = Some(self.link.send_first(|request| match is_passive {
            true => FromClient::Watch { request, job, after },
            false => FromClient::Attach { request, job, after },
        }));
    }

    /// Makes the scheduler count this client as one of the job's commands, so that it may be asked to merge.
    pub fn offer_merge(&mut self) {
        if std::mem::take(&mut self.is_passive) && self.link.is_connected() {
            self.attach_again();
        }
    }

    /// Queues a message with a new request id. If this connection is lost, it is sent on the next.
    pub fn send(&mut self, message: impl FnOnce(u64) -> FromClient) {
        self.link.send(message);
    }

    /// Queues a signal for all ranks of the job; [`FromClient::Signal`] explains the flags.
    pub fn signal(&mut self, signal: u8, leaders_only: bool, wants_checkpoint: bool) {
        let (job, subtask) = (WhichJob::Uuid(self.job), None);
        self.send(|request| FromClient::Signal {
            request,
            job,
            signal,
            subtask,
            leaders_only,
            wants_checkpoint,
        });
    }

    /// Sends queued messages, as far as possible without blocking.
    pub fn flush(&mut self) {
        self.updates.extend(self.link.flush().map(Update::Failed));
    }

    /// Returns the descriptor to poll, and the longest time until the next [`JobSubscription::pump`].
    #[must_use]
    pub fn interest(&self) -> (PollFd<'_>, Duration) {
        (self.link.descriptor(), if self.updates.is_empty() { self.link.timeout() } else { Duration::ZERO })
    }

    /// Blocks until [`JobSubscription::pump`] has work to do.
    pub fn wait(&mut self) {
        self.flush();
        let (descriptor, timeout) = self.interest();
        // Errors such as EINTR are ignored: the next `pump` checks what has arrived.
        let _ = poll(&mut [descriptor], PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX));
    }

    /// The newest protocol version that the scheduler understands; `None` while it is unreachable.
    pub fn version(&mut self) -> Option<u16> {
        self.link.version()
    }

    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.link.is_connected()
    }

    /// Limits reconnecting to a lost scheduler to one minute from here on.
    pub fn limit_patience(&mut self) {
        self.link.gives_up = true;
    }

    /// Closes the connection, and does not reconnect.
    pub fn close(&mut self) {
        self.link.close();
    }

    fn on_message(&mut self, message: ToClient) {
        let update = match message {
            ToClient::Attached { seq, state, .. } => return self.on_state(seq, state),
            ToClient::Records { job, first_seq, records, durable_seq, .. } if job == self.job => {
                for (seq, record) in (first_seq..).zip(records) {
                    if seq > self.received_seq {
                        self.received_seq = seq;
                        self.pending.push_back(Pending::Record(seq, record));
                    }
                }
                self.durable_seq = self.durable_seq.max(durable_seq);
                return;
            }
            ToClient::Report { job, node, frame, .. } if job == self.job => {
                return self.pending.extend(report(&frame).map(|report| Pending::Report(node, report)));
            }
            ToClient::Merge { job } if job == self.job => {
                self.give_durable();
                Update::Merge
            }
            ToClient::Ended { job, status, .. } if job == self.job => {
                self.give_durable();
                Update::Ended(status)
            }
            ToClient::Progress { job, said, .. } if job == self.job => Update::Progress(said),
            ToClient::Nodes { nodes, .. } => Update::Nodes(nodes),
            ToClient::Jobs { jobs, .. } => {
                return self
                    .updates
                    .extend(jobs.into_iter().find(|row| row.uuid == self.job).map(Update::Job));
            }
            ToClient::Subtasks { subtasks, .. } => Update::Subtasks(subtasks),
            ToClient::Refused { request, text, .. } if Some(request) == self.attach_request => {
                Update::Failed(FollowError::Refused(text))
            }
            ToClient::Refused { text, .. } => Update::Refused(text),
            _ => return,
        };
        self.updates.push(update);
    }

    fn on_state(&mut self, seq: u64, state: Vec<u8>) {
        if state.is_empty() || seq <= self.given_seq {
            return;
        }
        self.give_durable();
        self.pending.retain(|pending| !matches!(pending, Pending::Record(of, _) if *of <= seq));
        (self.received_seq, self.durable_seq, self.given_seq) = (seq, seq, seq);
        self.updates.push(Update::State(seq, state));
    }

    /// Delivers the durable records and the reports between them, and acknowledges them.
    fn give_durable(&mut self) {
        let before = self.given_seq;
        while let Some(next) = self.pending.front() {
            if matches!(next, Pending::Record(seq, _) if *seq > self.durable_seq) {
                break;
            }
            match self.pending.pop_front() {
                Some(Pending::Record(seq, bytes)) => self.give_record(seq, &bytes),
                Some(Pending::Report(node, report)) => self.updates.push(Update::Report(node, report)),
                None => {}
            }
        }
        let (job, seq) = (self.job, self.given_seq);
        if seq > before {
            self.send(|_| FromClient::Window { job, seq });
        }
    }

    fn give_record(&mut self, seq: u64, bytes: &RecordBytes) {
        let record = dc_spool::journal::from_payload(bytes.kind, &bytes.payload);
        let Some(mut record) = record.ok().filter(|_| seq == self.given_seq + 1) else {
            self.pending.clear();
            return self.updates.push(Update::Failed(self.contradiction(seq)));
        };
        self.given_seq = seq;
        let mut status = None;
        match &mut record {
            Record::Launched { .. } | Record::Measured { .. } if self.keeps_times => {}
            Record::Launched { subtask, rank, .. } => self.clock.on_launched(*subtask, *rank),
            Record::Measured { subtask, ended_ns, ran_ns, .. } => {
                let now_ns = u64::try_from(self.began.elapsed().as_nanos()).unwrap_or(u64::MAX);
                let rank_ns = self.clock.rank_ns(*subtask, *ran_ns);
                *ended_ns = self.clock.on_ended(*ended_ns, rank_ns, now_ns);
            }
            Record::Ended { status: ended } => status = Some(*ended),
            _ => {}
        }
        self.updates.push(Update::Record(seq, record));
        self.updates.extend(status.map(Update::Ended));
    }

    /// Returns the error for a record that contradicts the job's state.
    #[must_use]
    pub fn contradiction(&self, seq: u64) -> FollowError {
        FollowError::Refused(ClusterError::Contradiction { place: self.link.target.shown(), seq }.to_string())
    }
}

fn report(frame: &[u8]) -> Option<Box<FromStarter>> {
    let mut frames = FrameBuffer::default();
    frames.push(frame);
    let (kind, body) = frames.next_frame().ok()??;
    Some(match FromStarter::decode(kind, body).ok()? {
        FromStarter::Numbered { report, .. } => report,
        report => Box::new(report),
    })
}
