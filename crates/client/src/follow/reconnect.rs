//! A subscription's connection to the scheduler. While it is lost, messages are queued, and reconnects are tried with
//! growing delays.

use super::{SubscriptionError, SubscriptionUpdate};
use crate::scheduler::request::answered_request_id;
use crate::{ClusterError, REQUEST_RETRY_TIMEOUT, SchedulerConnection, SchedulerTarget};
use dc_model::JobUuid;
use dc_model::cluster::{FromClient, ToClient};
use dc_sys::mailbox::{MAILBOX_RECHECK_INTERVAL, Mailbox};
use nix::poll::{PollFd, PollFlags};
use std::collections::VecDeque;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The first delay between two tries to reconnect to the scheduler.
const RECONNECT_DELAY_MIN: Duration = Duration::from_millis(100);
const RECONNECT_DELAY_MAX: Duration = Duration::from_secs(5);
/// How long the scheduler must be unreachable before the outage is reported. During a shorter one it may just be
/// restarting.
const OUTAGE_REPORT_DELAY: Duration = Duration::from_secs(2);
/// With several schedulers, the leader is pinged after this time without a message.
const PING_AFTER_SILENCE: Duration = Duration::from_secs(1);
/// The signals that are sent again if their answer is lost. Twice does the same as once.
const REPEATABLE_SIGNALS: [i32; 3] = [nix::libc::SIGKILL, nix::libc::SIGSTOP, nix::libc::SIGCONT];

#[derive(Debug)]
struct SubscriptionOutage {
    since: Instant,
    last_error: String,
    /// When to try connecting next; `None` while a try is under way.
    next_dial: Option<Instant>,
    retry_delay: Duration,
    /// When to report the outage; `None` until a search among several schedulers has found the reason.
    report_at: Option<Instant>,
    is_reported: bool,
}

/// A connection to the scheduler that reconnects by itself, with the state of the current outage.
pub(super) struct ReconnectingLink {
    pub target: Arc<SchedulerTarget>,
    /// Whether reconnecting is abandoned after [`REQUEST_RETRY_TIMEOUT`].
    pub has_reconnect_limit: bool,
    connection: Option<SchedulerConnection>,
    outage: Option<SubscriptionOutage>,
    connect_results: Mailbox<Result<SchedulerConnection, ClusterError>>,
    unsent: VecDeque<FromClient>,
    /// Stop and signal requests that were sent but not answered, with their ids.
    unanswered: Vec<(u64, FromClient)>,
    /// The job and the deadline of the last `TimeHorizon` message, kept so that it can be sent again after a reconnect.
    horizon: Option<(JobUuid, Instant)>,
    /// When to ping the scheduler; `None` with a single scheduler, and while a ping is unanswered.
    ping_at: Option<Instant>,
    /// The last request id. It counts across connections, because queued messages outlive them.
    last_request_id: u64,
}

fn next_ping_time(target: &SchedulerTarget) -> Option<Instant> {
    if target.has_failover() { Some(Instant::now() + PING_AFTER_SILENCE) } else { None }
}

impl ReconnectingLink {
    pub fn new(
        mut connection: SchedulerConnection,
        target: Arc<SchedulerTarget>,
    ) -> Result<Self, ClusterError> {
        let system = |source| ClusterError::System { what: "create an event queue", source };
        Ok(Self {
            has_reconnect_limit: target.is_private,
            ping_at: next_ping_time(&target),
            unanswered: Vec::new(),
            horizon: None,
            target,
            last_request_id: connection.next_request_id(),
            connection: Some(connection),
            outage: None,
            connect_results: Mailbox::new().map_err(system)?,
            unsent: VecDeque::new(),
        })
    }

    pub fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    pub fn send(&mut self, message: impl FnOnce(u64) -> FromClient) {
        self.last_request_id += 1;
        self.unsent.push_back(message(self.last_request_id));
    }

    /// Queues a message ahead of all others, and returns its request id.
    pub fn send_first(&mut self, message: impl FnOnce(u64) -> FromClient) -> u64 {
        self.last_request_id += 1;
        self.unsent.push_front(message(self.last_request_id));
        self.last_request_id
    }

    /// Moves queued messages into the connection's outbox, until that is full.
    fn fill_outbox(&mut self) -> Option<&mut SchedulerConnection> {
        let connection = self.connection.as_mut()?;
        while self.unsent.front().is_some_and(|message| connection.send(message).is_ok()) {
            match self.unsent.pop_front() {
                Some(order @ (FromClient::Stop { request, .. } | FromClient::Signal { request, .. })) => {
                    self.unanswered.push((request, order));
                }
                Some(FromClient::TimeHorizon { job, left_ns }) => {
                    self.horizon =
                        Instant::now().checked_add(Duration::from_nanos(left_ns)).map(|at| (job, at));
                }
                _ => {}
            }
        }
        Some(connection)
    }

    pub fn flush(&mut self) -> Option<SubscriptionError> {
        let error = self.fill_outbox()?.flush().err()?;
        self.on_connection_lost(error)
    }

    pub fn receive(&mut self, messages: &mut Vec<ToClient>) -> Option<SubscriptionError> {
        let turned = self.fill_outbox()?.pump(messages);
        if !messages.is_empty() {
            self.ping_at = next_ping_time(&self.target);
            self.unanswered
                .retain(|(request, _)| messages.iter().all(|it| answered_request_id(it) != Some(*request)));
        }
        if let Err(error) = turned {
            return self.on_connection_lost(error);
        }
        self.ping_at.take_if(|due| *due <= Instant::now())?;
        // The ping: no job has this number, so the answer is empty.
        self.send(|request| FromClient::ListJobs { request, ids: vec![u64::MAX], ended: false });
        self.connection.as_mut()?.expect_answer();
        self.flush()
    }

    /// Requeues the messages that the lost scheduler may have missed, where that is safe.
    fn requeue_unanswered(&mut self, updates: &mut Vec<SubscriptionUpdate>) {
        if let Some((job, at)) = self.horizon.take() {
            let left_ns =
                u64::try_from(at.saturating_duration_since(Instant::now()).as_nanos()).unwrap_or(u64::MAX);
            self.unsent.push_front(FromClient::TimeHorizon { job, left_ns });
        }
        for (_, order) in std::mem::take(&mut self.unanswered).into_iter().rev() {
            match order {
                FromClient::Signal { signal, .. } if !REPEATABLE_SIGNALS.contains(&signal.into()) => {
                    let text = format!(
                        "the scheduler was lost: it is unknown whether the ranks got signal {signal}"
                    );
                    updates.push(SubscriptionUpdate::Refused(text));
                }
                order => self.unsent.push_front(order),
            }
        }
    }

    fn on_connection_lost(&mut self, error: ClusterError) -> Option<SubscriptionError> {
        self.connection = None;
        if !error.is_transient() {
            return Some(SubscriptionError::Connection(error));
        }
        let since = Instant::now();
        let last_error = error.to_string();
        let report_at = if self.target.has_failover() { None } else { Some(since + OUTAGE_REPORT_DELAY) };
        self.outage = Some(SubscriptionOutage {
            since,
            last_error,
            next_dial: Some(since),
            retry_delay: RECONNECT_DELAY_MIN,
            report_at,
            is_reported: false,
        });
        None
    }

    /// Drives reconnecting during an outage: collects the result of a try, reports the outage, and starts the next try
    /// when due. Returns whether there is a new connection.
    pub fn drive_reconnect(&mut self, updates: &mut Vec<SubscriptionUpdate>) -> bool {
        let mut dialled = Vec::new();
        self.connect_results.drain(&mut dialled);
        let Some(mut outage) = self.outage.take() else { return false };
        let failure = match dialled.pop() {
            Some(Ok(connection)) => {
                (self.connection, self.ping_at) = (Some(connection), next_ping_time(&self.target));
                self.requeue_unanswered(updates);
                updates.push(SubscriptionUpdate::Reconnected { was_reported: outage.is_reported });
                return true;
            }
            // A private scheduler is never restarted.
            Some(Err(error)) if self.target.is_private && error.is_scheduler_absent() => {
                Some(SubscriptionError::SchedulerEnded)
            }
            Some(Err(error)) if !error.is_transient() => Some(SubscriptionError::Connection(error)),
            Some(Err(error)) => {
                (outage.last_error, outage.next_dial) =
                    (error.to_string(), Some(Instant::now() + outage.retry_delay));
                outage.report_at.get_or_insert_with(Instant::now);
                if !self.target.has_failover() {
                    outage.retry_delay = (outage.retry_delay * 2).min(RECONNECT_DELAY_MAX);
                }
                None
            }
            None => None,
        };
        if let Some(failure) = failure {
            updates.push(SubscriptionUpdate::Failed(failure));
            return false;
        }
        let lasted = outage.since.elapsed();
        if self.has_reconnect_limit && lasted >= REQUEST_RETRY_TIMEOUT {
            let failure = SubscriptionError::Unreachable { lasted, why: outage.last_error };
            updates.push(SubscriptionUpdate::Failed(failure));
            return false;
        }
        if let Some(report_at) = outage.report_at
            && report_at <= Instant::now()
            && !outage.is_reported
        {
            outage.is_reported = true;
            updates.push(SubscriptionUpdate::Disconnected(outage.last_error.clone()));
        }
        if let Some(dial_at) = outage.next_dial
            && dial_at <= Instant::now()
        {
            let target = Arc::clone(&self.target);
            let dialled = self.connect_results.clone();
            let thread = std::thread::Builder::new().name("dial".to_owned());
            let started = thread.spawn(move || dialled.push(SchedulerConnection::connect(&target)));
            outage.next_dial = match started {
                Ok(_) => None,
                Err(_) => Some(Instant::now() + outage.retry_delay),
            };
        }
        self.outage = Some(outage);
        false
    }

    pub fn poll_fd(&self) -> PollFd<'_> {
        match &self.connection {
            Some(connection) => PollFd::new(connection.as_fd(), connection.poll_flags()),
            None => PollFd::new(self.connect_results.as_fd(), PollFlags::POLLIN),
        }
    }

    /// Returns the time until the next reconnect try, outage report, ping or connection check is due.
    pub fn timeout(&self) -> Duration {
        let dues = self
            .outage
            .iter()
            .flat_map(|outage| [outage.next_dial, outage.report_at.filter(|_| !outage.is_reported)]);
        dues.chain([self.ping_at.filter(|_| self.is_connected())])
            .flatten()
            .map(|due| due.saturating_duration_since(Instant::now()))
            .chain(self.connection.as_ref().map(SchedulerConnection::timeout))
            .fold(MAILBOX_RECHECK_INTERVAL, Duration::min)
    }

    pub fn close(&mut self) {
        self.fill_outbox();
        self.connection.take().into_iter().for_each(SchedulerConnection::close);
        self.outage = None;
    }
}
