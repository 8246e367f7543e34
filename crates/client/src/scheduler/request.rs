//! Blocking requests to the scheduler, and their retry after a lost connection.

use crate::{ClusterError, SchedulerConnection, SchedulerTarget};
use dc_model::cluster::control::OperatorOrder;
use dc_model::cluster::query::members::FailoverRequest;
use dc_model::cluster::{FromClient, ToClient, cron};
use dc_model::codec::DecodeError;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

/// The longest wait for an answer. A scheduler that has just started may be waiting for its disk.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);

/// The delay between two tries to reach the scheduler.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The maximum number of new leaders to which a request is repeated.
const REQUEST_REPEATS_MAX: u32 = 3;

/// How long a request is retried after its answer was lost.
pub const REQUEST_RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// How long to retry requests to the scheduler before a job is submitted. This is short, so that the user soon learns
/// that no scheduler answers; a restarting one answers within it.
pub const PRE_SUBMIT_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

/// A source of signals that can end the wait for an answer.
pub trait InterruptSource {
    /// Returns the signal that has arrived, if any.
    fn interrupted(&self) -> Option<u8>;

    /// Returns a descriptor that becomes readable when a signal arrives.
    fn wake_fd(&self) -> Option<BorrowedFd<'_>>;
}

/// Never interrupts: for callers that leave signals their default effect.
impl InterruptSource for () {
    fn interrupted(&self) -> Option<u8> {
        None
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        None
    }
}

impl SchedulerConnection {
    /// Sends a request with a new id, and waits for its answer. Other messages are buffered.
    ///
    /// # Errors
    /// Fails if there is no answer, the request is refused, or a signal ends the wait.
    pub(crate) fn round_trip(
        &mut self,
        question: impl FnOnce(u64) -> FromClient,
        signals: &impl InterruptSource,
    ) -> Result<ToClient, ClusterError> {
        self.send_with_retry(question, signals, |connection, request| {
            connection.wait_for_answer(request, signals)
        })
    }

    /// Sends a request with a new id; `read` collects its answers. If the scheduler is lost meanwhile, a request that
    /// is safe to repeat goes to the next leader, or waits for [`SchedulerTarget::outage_wait`].
    pub(crate) fn send_with_retry<T>(
        &mut self,
        question: impl FnOnce(u64) -> FromClient,
        signals: &impl InterruptSource,
        read: impl Fn(&mut Self, u64) -> Result<T, ClusterError>,
    ) -> Result<T, ClusterError> {
        let (request, mut repeats) = (self.next_request_id(), 0);
        let question = question(request);
        loop {
            let sent = self.send_own_job(&question).and_then(|()| self.send(&question));
            let answer = sent.and_then(|()| read(self, request));
            match (answer, self.reconnect_target.clone()) {
                (Err(error), Some(_)) if error.is_transient() && !is_repeatable(&question) => {
                    return Err(ClusterError::OutcomeUnknown(Box::new(error)));
                }
                // There is no other scheduler, and this one has timed out.
                (Err(error @ ClusterError::NoAnswer { .. }), Some(target)) if !target.has_failover() => {
                    return Err(error);
                }
                (Err(error), Some(target))
                    if error.is_transient() && !self.is_subscribed && repeats < REQUEST_REPEATS_MAX =>
                {
                    self.reconnect(&target, signals)?;
                    repeats += 1;
                }
                (answer, _) => {
                    self.is_subscribed |= answer.is_ok()
                        && matches!(question, FromClient::Attach { .. } | FromClient::Watch { .. });
                    return answer;
                }
            }
        }
    }

    /// Tells the scheduler which job and array task this process runs in. Sent only before a request that may stop that
    /// job, or whose answer depends on the task.
    fn send_own_job(&mut self, question: &FromClient) -> Result<(), ClusterError> {
        use FromClient::{Cancel, CancelTasks, Change, InJob, ListAllocationNodes};
        let is_needed = matches!(
            question,
            Cancel { .. } | CancelTasks { .. } | Change { .. } | ListAllocationNodes { .. }
        );
        if let Some((job, task)) = self.own_job
            && is_needed
        {
            self.send(&InJob { job, task })?;
        }
        Ok(())
    }

    /// Sends an operator's order, and returns the scheduler's account of it.
    ///
    /// # Errors
    /// Fails if the scheduler refuses the order or does not answer.
    pub fn send_order(&mut self, order: OperatorOrder) -> Result<String, ClusterError> {
        self.request_text(|request| FromClient::Operate { request, order })
    }

    /// Returns the error for an answer of the wrong kind.
    pub(crate) fn unexpected_answer<T>(&self) -> Result<T, ClusterError> {
        Err(self.invalid_answer(DecodeError::Unknown("answer")))
    }

    /// Returns the error for a part of an answer that cannot be decoded.
    #[must_use]
    pub fn invalid_answer(&self, source: DecodeError) -> ClusterError {
        ClusterError::InvalidMessage { place: self.place().to_owned(), source }
    }

    /// Waits for the next answer to the request with this id.
    pub(crate) fn wait_for_answer(
        &mut self,
        request: u64,
        signals: &impl InterruptSource,
    ) -> Result<ToClient, ClusterError> {
        let mut started_at = Instant::now();
        let mut messages = Vec::new();
        loop {
            self.expect_answer();
            let turned = self.pump(&mut messages);
            if let Some(at) =
                messages.iter().position(|message| answered_request_id(message) == Some(request))
            {
                self.on_answered();
                let answer = messages.remove(at);
                (self.buffered_messages, self.buffered_loss) = (messages, turned.err());
                return match answer {
                    ToClient::Refused { status: exit_status, text, .. } => {
                        Err(ClusterError::Refused { exit_status, text })
                    }
                    answer => Ok(answer),
                };
            }
            turned?;
            if let Some(signal) = signals.interrupted() {
                return Err(ClusterError::Signal(signal));
            }
            if self.poll_flags().contains(PollFlags::POLLOUT) {
                // Restart the timeout while a long request is still being sent.
                started_at = Instant::now();
            }
            if started_at.elapsed() >= ANSWER_TIMEOUT {
                return Err(ClusterError::NoAnswer { place: self.place().to_owned() });
            }
            let mut fds = vec![PollFd::new(self.as_fd(), self.poll_flags())];
            fds.extend(signals.wake_fd().map(|wake_fd| PollFd::new(wake_fd, PollFlags::POLLIN)));
            // Errors such as EINTR are ignored: the loop checks what has arrived.
            let _ = poll(&mut fds, PollTimeout::try_from(self.timeout()).unwrap_or(PollTimeout::MAX));
        }
    }

    /// Retries a request until it is answered, on this connection or a new one, since a restarting scheduler is back
    /// soon.
    pub fn retry_until_answered<T>(
        mut connection: Option<Self>,
        target: &SchedulerTarget,
        retry_timeout: Duration,
        signals: &impl InterruptSource,
        ask: impl Fn(&mut Self) -> Result<T, ClusterError>,
    ) -> Result<(Self, T), ClusterError> {
        let started_at = Instant::now();
        let mut first = None;
        let retry_timeout =
            if target.is_in_job && !target.is_private { Duration::MAX } else { retry_timeout };
        loop {
            let dialled = match connection.take() {
                Some(open) => Ok(open),
                None => Self::connect_interruptible(target, signals),
            };
            match dialled.and_then(|mut connection| ask(&mut connection).map(|answer| (connection, answer))) {
                Ok(all) => return Ok(all),
                Err(error) if error.is_transient() && started_at.elapsed() < retry_timeout => {
                    first = first.or(Some(error))
                }
                Err(error @ ClusterError::NoLeader { .. }) => return Err(error),
                // The first error is the more informative one.
                Err(error) => return Err(first.filter(|_| error.is_transient()).unwrap_or(error)),
            }
            if let Some(signal) = signals.interrupted() {
                return Err(ClusterError::Signal(signal));
            }
            std::thread::park_timeout(RETRY_DELAY);
        }
    }
}

/// Whether sending a request twice has the effect of sending it once.
fn is_repeatable(question: &FromClient) -> bool {
    use FromClient as It;
    if let It::Operate { order, .. } = question {
        return !matches!(order, OperatorOrder::Reboot { .. });
    }
    matches!(
        question,
        It::Attach { .. }
            | It::Watch { .. }
            | It::ListNodes { .. }
            | It::ListAllocationNodes { .. }
            | It::ListJobs { .. }
            | It::ListSubtasks { .. }
            | It::Query { .. }
            | It::Explain { .. }
            | It::ScriptRun { .. }
            | It::StepDone { .. }
            | It::Accounting { .. }
            | It::Cron { action: cron::CronRequest::Show { .. } | cron::CronRequest::NextRuns { .. }, .. }
            | It::Stop { .. }
            | It::Cancel { .. }
            | It::CancelTasks { .. }
            | It::Drain { .. }
            | It::Reload { .. }
            | It::Failover { order: FailoverRequest::List, .. }
            | It::Enrol(_)
    )
}

/// Returns the id of the request that a message answers.
pub(crate) fn answered_request_id(message: &ToClient) -> Option<u64> {
    match message {
        ToClient::Accepted { request, .. }
        | ToClient::Refused { request, .. }
        | ToClient::Attached { request, .. }
        | ToClient::Nodes { request, .. }
        | ToClient::Labels { request, .. }
        | ToClient::JobRequests { request, .. }
        | ToClient::QueueStatus { request, .. }
        | ToClient::Site { request, .. }
        | ToClient::Alarms { request, .. }
        | ToClient::Details { request, .. }
        | ToClient::Task { request, .. }
        | ToClient::Definitions { request, .. }
        | ToClient::Statistics { request, .. }
        | ToClient::Priorities { request, .. }
        | ToClient::Starts { request, .. }
        | ToClient::Members { request, .. }
        | ToClient::Cores { request, .. }
        | ToClient::ScriptRun { request, .. }
        | ToClient::JobUsage { request, .. }
        | ToClient::NodeUsage { request, .. }
        | ToClient::History { request, .. }
        | ToClient::ClusterInfo { request, .. }
        | ToClient::Jobs { request, .. }
        | ToClient::Subtasks { request, .. }
        | ToClient::AccountingEntries { request, .. }
        | ToClient::AccountingTotals { request, .. }
        | ToClient::NextRuns { request, .. }
        | ToClient::Cancelled { request, .. }
        | ToClient::Text { request, .. }
        | ToClient::Enrolled { request, .. } => Some(*request),
        ToClient::Records { .. }
        | ToClient::Report { .. }
        | ToClient::Merge { .. }
        | ToClient::Progress { .. }
        | ToClient::Ended { .. } => None,
    }
}
