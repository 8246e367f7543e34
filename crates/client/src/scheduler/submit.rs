//! Submits a job exactly once, however often the request has to be sent.

use crate::follow::JobAttachment;
use crate::{ClusterError, InterruptSource, REQUEST_RETRY_TIMEOUT, SchedulerConnection, SchedulerTarget};
use dc_model::JobUuid;
use dc_model::cluster::client::{JobRef, WARNING_REQUEST_ID};
use dc_model::cluster::{FromClient, ResourceRequest, SUBMIT_BYTES_MAX, SchedulerQuery, ToClient};
use dc_model::job::{Array, JobRecord, JobSubtasks};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::cell::Cell;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

/// How long a signal such as Ctrl-C is held back while a job submission awaits the scheduler's answer.
const SIGNAL_HOLD_TIME: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct PreparedSubmission {
    job: JobUuid,
    idempotency_key: [u8; 16],
    resource_request: ResourceRequest,
    record: Vec<u8>,
}

/// A job that the scheduler has accepted and stored on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AcceptedSubmission {
    pub id: u64,
    pub warning: Option<String>,
}

impl PreparedSubmission {
    /// # Errors
    /// Fails if the record is too large for any scheduler.
    pub fn new(record: &JobRecord, resource_request: ResourceRequest) -> Result<Self, ClusterError> {
        let (job, record) = (record.uuid, dc_spool::job::encode(record));
        if record.len() > SUBMIT_BYTES_MAX {
            return Err(ClusterError::JobTooLarge { bytes: record.len(), max: SUBMIT_BYTES_MAX });
        }
        let key =
            crate::new_uuid().map_err(|source| ClusterError::System { what: "generate a key", source })?;
        Ok(Self { job, idempotency_key: key.0, resource_request, record })
    }

    /// Sets an idempotency key: this user's submissions with the same name are one job.
    #[must_use]
    pub fn with_idempotency_key(self, name: &str) -> Self {
        Self {
            idempotency_key: dc_sys::hash::identify_bytes("".as_ref(), name.as_bytes()).hash.0.to_le_bytes(),
            ..self
        }
    }

    /// Sends the submission until it is answered, on this connection or a new one.
    pub fn send(
        &self,
        connection: SchedulerConnection,
        target: &SchedulerTarget,
        signals: &impl InterruptSource,
    ) -> Result<(SchedulerConnection, AcceptedSubmission), ClusterError> {
        let signals = &DelayedSignals::new(signals)?;
        retry_until_accepted(connection, target, signals, |connection| {
            let request = self.enqueue_request(connection)?;
            self.wait_for_acceptance(connection, request, signals)
        })
    }

    /// Sends the submission and subscribes to the job. Both requests travel together, so that even the shortest job is
    /// followed from its first launch.
    pub fn send_and_attach(
        &self,
        connection: SchedulerConnection,
        target: &SchedulerTarget,
        signals: &impl InterruptSource,
    ) -> Result<(SchedulerConnection, AcceptedSubmission, JobAttachment), ClusterError> {
        let signals = &DelayedSignals::new(signals)?;
        let both = |connection: &mut SchedulerConnection| {
            let (submit, request) = (self.enqueue_request(connection)?, connection.next_request_id());
            connection.send(&FromClient::Attach { request, job: JobRef::Uuid(self.job), after: 0 })?;
            let accepted = self.wait_for_acceptance(connection, submit, signals)?;
            match connection.wait_for_answer(request, signals) {
                Ok(answer) => Ok((accepted, JobAttachment::from_answer(answer))),
                Err(signal @ ClusterError::Signal(_)) => Err(signal),
                Err(_) => Ok((accepted, None)),
            }
        };
        let (connection, (accepted, attached)) = retry_until_accepted(connection, target, signals, both)?;
        if let Some(attached) = attached.filter(|attached| attached.id == accepted.id) {
            return Ok((connection, accepted, attached));
        }
        // The scheduler decodes a large job in the background, so the attach request found no job, or an earlier run
        // of it.
        connection.close();
        let attach =
            |connection: &mut SchedulerConnection| connection.attach(JobRef::Id(accepted.id), signals);
        let (connection, attached) =
            SchedulerConnection::retry_until_answered(None, target, REQUEST_RETRY_TIMEOUT, signals, attach)
                .map_err(mark_signal_as_after_sending)?;
        Ok((connection, accepted, attached))
    }

    /// Queues the submit request, and returns its id.
    fn enqueue_request(&self, connection: &mut SchedulerConnection) -> Result<u64, ClusterError> {
        let Self { idempotency_key: key, resource_request, record, .. } = self.clone();
        let request = connection.next_request_id();
        let resource_request = Box::new(resource_request);
        connection.send(&FromClient::Submit { request, key, resource_request, record })?;
        Ok(request)
    }

    fn wait_for_acceptance(
        &self,
        connection: &mut SchedulerConnection,
        request: u64,
        signals: &impl InterruptSource,
    ) -> Result<AcceptedSubmission, ClusterError> {
        let ToClient::Accepted { id, .. } = connection.wait_for_answer(request, signals)? else {
            return connection.unexpected_answer();
        };
        Ok(AcceptedSubmission { id, warning: connection.submission_warning() })
    }
}

/// An interrupt source that holds signals back until the scheduler has answered a submission. The submitting command
/// then knows its job, and can stop it.
struct DelayedSignals<'a, S> {
    signals: &'a S,
    pending_since: Cell<Option<Instant>>,
}

impl<'a, S: InterruptSource> DelayedSignals<'a, S> {
    /// Wraps `signals`. Fails if a signal has already arrived, before the job is sent.
    fn new(signals: &'a S) -> Result<Self, ClusterError> {
        match signals.interrupted() {
            Some(signal) => Err(ClusterError::Signal(signal)),
            None => Ok(Self { signals, pending_since: Cell::new(None) }),
        }
    }
}

impl<S: InterruptSource> InterruptSource for DelayedSignals<'_, S> {
    fn interrupted(&self) -> Option<u8> {
        match (self.signals.wake_fd(), self.pending_since.get()) {
            (Some(wake_fd), None) => {
                let is_pending =
                    poll(&mut [PollFd::new(wake_fd, PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(1);
                if is_pending {
                    self.pending_since.set(Some(Instant::now()));
                }
                None
            }
            (_, Some(since)) if since.elapsed() < SIGNAL_HOLD_TIME => None,
            _ => {
                self.pending_since.set(None);
                self.signals.interrupted()
            }
        }
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        self.signals.wake_fd().filter(|_| self.pending_since.get().is_none())
    }
}

/// Rewords a signal error, so that it does not claim that a job which was sent is not submitted.
fn mark_signal_as_after_sending(error: ClusterError) -> ClusterError {
    match error {
        ClusterError::Signal(signal) => ClusterError::SignalAfterSending(signal),
        error => error,
    }
}

/// Retries a submission. With several schedulers or with [`SchedulerTarget::outage_wait`], the error says if the job
/// may exist anyway.
fn retry_until_accepted<T>(
    connection: SchedulerConnection,
    target: &SchedulerTarget,
    signals: &impl InterruptSource,
    submit: impl Fn(&mut SchedulerConnection) -> Result<T, ClusterError>,
) -> Result<(SchedulerConnection, T), ClusterError> {
    let was_lost = Cell::new(false);
    let submit = |connection: &mut SchedulerConnection| {
        submit(connection).inspect_err(|error| was_lost.set(was_lost.get() || error.is_transient()))
    };
    SchedulerConnection::retry_until_answered(
        Some(connection),
        target,
        REQUEST_RETRY_TIMEOUT,
        signals,
        submit,
    )
    .map_err(|error| match error {
        ClusterError::Refused { .. } | ClusterError::Signal(_) => mark_signal_as_after_sending(error),
        error if was_lost.get() && (target.has_failover() || target.outage_wait.is_some()) => {
            ClusterError::OutcomeUnknown(Box::new(error))
        }
        error => error,
    })
}

impl SchedulerConnection {
    /// Asks whether a job would be accepted, without submitting it. Returns the warning that it would get.
    pub fn test_submission(
        &mut self,
        mut resource_request: ResourceRequest,
        mut record: JobRecord,
    ) -> Result<Option<String>, ClusterError> {
        resource_request.scheduling.subtasks = record.subtasks.len();
        // The scheduler checks a trial in its main loop, so only an array's first task is sent.
        record.subtasks = JobSubtasks::from_list(record.subtasks.iter().take(1).cloned()).unwrap_or_default();
        record.options.array = record.options.array.and(Array::parse("0").ok());
        let query = SchedulerQuery::TestSubmit {
            resource_request: Box::new(resource_request),
            record: dc_spool::job::encode(&record),
        };
        let text = self.request_text(|request| FromClient::Query { request, query })?;
        Ok(Some(text).filter(|text| !text.is_empty()))
    }

    /// The scheduler's warning about the job that it has just accepted.
    fn submission_warning(&self) -> Option<String> {
        self.buffered_messages.iter().find_map(|message| match message {
            ToClient::Text { request: WARNING_REQUEST_ID, text } => {
                Some(dc_model::syntax::escape::escape_controls(text).to_string())
            }
            _ => None,
        })
    }
}
