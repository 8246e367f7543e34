//! Submits a job exactly once, however often the request has to be sent.

use crate::follow::Attached;
use crate::{ClusterError, Connection, Interrupt, PATIENCE, Target};
use dc_model::JobUuid;
use dc_model::cluster::client::{WARNING, WhichJob};
use dc_model::cluster::{FromClient, Inquiry, SUBMIT_BYTES_MAX, ToClient, Wants};
use dc_model::job::{Array, JobRecord, Subtasks};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::cell::Cell;
use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

/// How long a signal is held back while a submitted job awaits its answer.
const SIGNAL_DELAY: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct Submission {
    job: JobUuid,
    key: [u8; 16],
    wants: Wants,
    record: Vec<u8>,
}

/// A job that the scheduler has accepted and stored on disk.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Accepted {
    pub id: u64,
    pub warning: Option<String>,
}

impl Submission {
    /// # Errors
    /// Fails if the record is too large for any scheduler.
    pub fn new(record: &JobRecord, wants: Wants) -> Result<Self, ClusterError> {
        let (job, record) = (record.uuid, dc_spool::job::encode(record));
        if record.len() > SUBMIT_BYTES_MAX {
            return Err(ClusterError::TooLong { bytes: record.len(), max: SUBMIT_BYTES_MAX });
        }
        let key =
            crate::new_uuid().map_err(|source| ClusterError::System { what: "generate a key", source })?;
        Ok(Self { job, key: key.0, wants, record })
    }

    /// Sets an idempotency key: this user's submissions with the same name are one job.
    #[must_use]
    pub fn once(self, name: &str) -> Self {
        Self { key: dc_sys::hash::identify_bytes("".as_ref(), name.as_bytes()).hash.0.to_le_bytes(), ..self }
    }

    /// Sends the submission until it is answered, on this connection or a new one.
    pub fn send(
        &self,
        connection: Connection,
        target: &Target,
        signals: &impl Interrupt,
    ) -> Result<(Connection, Accepted), ClusterError> {
        let signals = &DelayedSignals::new(signals)?;
        until_accepted(connection, target, signals, |connection| {
            let request = self.put(connection)?;
            connection.accepted(request, signals)
        })
    }

    /// Sends the submission and subscribes to the job. Both requests travel together, so that even the shortest job is
    /// followed from its first launch.
    pub fn send_and_attach(
        &self,
        connection: Connection,
        target: &Target,
        signals: &impl Interrupt,
    ) -> Result<(Connection, Accepted, Attached), ClusterError> {
        let signals = &DelayedSignals::new(signals)?;
        let both = |connection: &mut Connection| {
            let (submit, request) = (self.put(connection)?, connection.next_request());
            connection.send(&FromClient::Attach { request, job: WhichJob::Uuid(self.job), after: 0 })?;
            let accepted = connection.accepted(submit, signals)?;
            Ok((accepted, connection.answer(request, signals).ok().and_then(Attached::of)))
        };
        let (connection, (accepted, attached)) = until_accepted(connection, target, signals, both)?;
        if let Some(attached) = attached.filter(|attached| attached.id == accepted.id) {
            return Ok((connection, accepted, attached));
        }
        // The scheduler decodes a large job in the background, so the attach request found no job, or an earlier run
        // of it.
        connection.close();
        let attach = |connection: &mut Connection| connection.attach(WhichJob::Id(accepted.id), signals);
        let (connection, attached) =
            Connection::until_answered(None, target, PATIENCE, signals, attach).map_err(after_sending)?;
        Ok((connection, accepted, attached))
    }

    /// Queues the submit request, and returns its id.
    fn put(&self, connection: &mut Connection) -> Result<u64, ClusterError> {
        connection.check_wants(&self.wants)?;
        let (Self { key, wants, record, .. }, request) = (self.clone(), connection.next_request());
        connection
            .send(&FromClient::Submit { request, key, wants: Box::new(wants), record })
            .map(|()| request)
    }
}

/// Holds signals back until a submitted job is answered. The command then knows its job, and can stop it.
struct DelayedSignals<'a, S> {
    signals: &'a S,
    pending_since: Cell<Option<Instant>>,
}

impl<'a, S: Interrupt> DelayedSignals<'a, S> {
    /// Fails if a signal arrived before the job is sent.
    fn new(signals: &'a S) -> Result<Self, ClusterError> {
        match signals.interrupted() {
            Some(signal) => Err(ClusterError::Signal(signal)),
            None => Ok(Self { signals, pending_since: Cell::new(None) }),
        }
    }
}

impl<S: Interrupt> Interrupt for DelayedSignals<'_, S> {
    fn interrupted(&self) -> Option<u8> {
        match (self.signals.bell(), self.pending_since.get()) {
            (Some(bell), None) => {
                let is_pending =
                    poll(&mut [PollFd::new(bell, PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(1);
                self.pending_since.set(is_pending.then(Instant::now));
                None
            }
            (_, Some(since)) if since.elapsed() < SIGNAL_DELAY => None,
            _ => {
                self.pending_since.set(None);
                self.signals.interrupted()
            }
        }
    }

    fn bell(&self) -> Option<BorrowedFd<'_>> {
        self.signals.bell().filter(|_| self.pending_since.get().is_none())
    }
}

/// Rewords a signal error, so that it does not claim that a job which was sent is not submitted.
fn after_sending(error: ClusterError) -> ClusterError {
    match error {
        ClusterError::Signal(signal) => ClusterError::SignalAfterSending(signal),
        error => error,
    }
}

/// Retries a submission. With several schedulers or with [`SchedulerTarget::outage_wait`], the error says if the job
/// may exist anyway.
fn until_accepted<T>(
    connection: Connection,
    target: &Target,
    signals: &impl Interrupt,
    submit: impl Fn(&mut Connection) -> Result<T, ClusterError>,
) -> Result<(Connection, T), ClusterError> {
    let was_lost = Cell::new(false);
    let submit = |connection: &mut Connection| {
        submit(connection).inspect_err(|error| was_lost.set(was_lost.get() || error.is_transient()))
    };
    Connection::until_answered(Some(connection), target, PATIENCE, signals, submit).map_err(|error| {
        match error {
            ClusterError::Refused { .. } | ClusterError::Signal(_) => after_sending(error),
            error if was_lost.get() && (target.has_several() || target.outage_wait.is_some()) => {
                ClusterError::Unknown(Box::new(error))
            }
            error => error,
        }
    })
}

impl Connection {
    /// Asks whether a job would be accepted, without submitting it. Returns the warning that it would get.
    pub fn try_out(
        &mut self,
        mut wants: Wants,
        mut record: JobRecord,
    ) -> Result<Option<String>, ClusterError> {
        self.check_wants(&wants)?;
        wants.ticket.subtasks = record.subtasks.len();
        // The scheduler checks a trial in its main loop, so only an array's first task is sent.
        record.subtasks = Subtasks::from_list(record.subtasks.iter().take(1).cloned()).unwrap_or_default();
        record.options.array = record.options.array.and(Array::parse("0").ok());
        let inquiry = Inquiry::Trial { wants: Box::new(wants), record: dc_spool::job::encode(&record) };
        let text = self.order(|request| FromClient::Inquire { request, inquiry })?;
        Ok(Some(text).filter(|text| !text.is_empty()))
    }

    /// Fails if the scheduler is so old that it would misread the resource request.
    fn check_wants(&mut self, wants: &Wants) -> Result<(), ClusterError> {
        if wants.waits.needs_version_6() && self.version() < dc_model::VERSION_6 {
            return Err(ClusterError::NoDependency { place: self.place().to_owned() });
        }
        self.check_policy(wants.policy.is_some())
    }

    fn accepted(&mut self, request: u64, signals: &impl Interrupt) -> Result<Accepted, ClusterError> {
        match self.answer(request, signals)? {
            ToClient::Accepted { id, .. } => Ok(Accepted { id, warning: self.warning() }),
            _ => self.unexpected(),
        }
    }

    /// The scheduler's warning about the job that it has just accepted.
    fn warning(&self) -> Option<String> {
        self.early.iter().find_map(|message| match message {
            ToClient::Text { request: WARNING, text } => Some(dc_model::shown::plain(text).to_string()),
            _ => None,
        })
    }
}
