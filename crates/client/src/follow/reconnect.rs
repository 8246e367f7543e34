//! A subscription's connection to the scheduler. While it is lost, messages are queued, and reconnects are tried with
//! growing delays.

use super::{FollowError, Update};
use crate::mailbox::{LOOK_AGAIN, Mailbox};
use crate::request::number;
use crate::{ClusterError, Connection, PATIENCE, Target};
use dc_model::JobUuid;
use dc_model::cluster::{FromClient, ToClient};
use nix::poll::{PollFd, PollFlags};
use std::collections::VecDeque;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The first and the longest delay between two reconnect tries.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Shorter outages are not reported: the scheduler may just be restarting.
const REPORT_AFTER: Duration = Duration::from_secs(2);
/// With several schedulers, the leader is pinged after this time without a message.
const QUIET_MAX: Duration = Duration::from_secs(1);

#[derive(Debug)]
struct Outage {
    since: Instant,
    why: String,
    /// When to try connecting next; `None` while a try is under way.
    next_dial: Option<Instant>,
    pause: Duration,
    /// When to report the outage; `None` until a search among several schedulers has found the reason.
    report_at: Option<Instant>,
    is_reported: bool,
}

/// A connection to the scheduler that reconnects by itself, with the state of the current outage.
pub(super) struct Link {
    pub target: Arc<Target>,
    /// Whether reconnecting is abandoned after [`REQUEST_RETRY_TIMEOUT`].
    pub gives_up: bool,
    connection: Option<Connection>,
    outage: Option<Outage>,
    dialled: Mailbox<Result<Connection, ClusterError>>,
    unsent: VecDeque<FromClient>,
    /// Stop and signal requests that were sent but not answered, with their ids.
    unanswered: Vec<(u64, FromClient)>,
    /// The job and the deadline of the last `Horizon` message sent.
    horizon: Option<(JobUuid, Instant)>,
    /// When to ping the scheduler; `None` with a single scheduler, and while a ping is unanswered.
    ping_at: Option<Instant>,
    /// The last request id. It counts across connections, because queued messages outlive them.
    last_request: u64,
}

fn next_ping(target: &Target) -> Option<Instant> {
    target.has_several().then(|| Instant::now() + QUIET_MAX)
}

impl Link {
    pub fn new(mut connection: Connection, target: Arc<Target>) -> Result<Self, ClusterError> {
        let system = |source| ClusterError::System { what: "create an event queue", source };
        Ok(Self {
            gives_up: target.is_private,
            ping_at: next_ping(&target),
            unanswered: Vec::new(),
            horizon: None,
            target,
            last_request: connection.next_request(),
            connection: Some(connection),
            outage: None,
            dialled: Mailbox::new().map_err(system)?,
            unsent: VecDeque::new(),
        })
    }

    pub fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    pub fn version(&mut self) -> Option<u16> {
        self.connection.as_mut().map(Connection::version)
    }

    pub fn send(&mut self, message: impl FnOnce(u64) -> FromClient) {
        self.last_request += 1;
        self.unsent.push_back(message(self.last_request));
    }

    /// Queues a message ahead of all others, and returns its request id.
    pub fn send_first(&mut self, message: impl FnOnce(u64) -> FromClient) -> u64 {
        self.last_request += 1;
        self.unsent.push_front(message(self.last_request));
        self.last_request
    }

    /// Moves queued messages into the connection's outbox, until that is full.
    fn fill_outbox(&mut self) -> Option<&mut Connection> {
        let connection = self.connection.as_mut()?;
        while self.unsent.front().is_some_and(|message| connection.send(message).is_ok()) {
            match self.unsent.pop_front() {
                Some(order @ (FromClient::Stop { request, .. } | FromClient::Signal { request, .. })) => {
                    self.unanswered.push((request, order));
                }
                Some(FromClient::Horizon { job, left_ns }) => {
                    self.horizon =
                        Instant::now().checked_add(Duration::from_nanos(left_ns)).map(|at| (job, at));
                }
                _ => {}
            }
        }
        Some(connection)
    }

    pub fn flush(&mut self) -> Option<FollowError> {
        let error = self.fill_outbox()?.flush().err()?;
        self.on_lost(error)
    }

    pub fn receive(&mut self, messages: &mut Vec<ToClient>) -> Option<FollowError> {
        let turned = self.fill_outbox()?.turn(messages);
        if !messages.is_empty() {
            self.ping_at = next_ping(&self.target);
            self.unanswered.retain(|(request, _)| messages.iter().all(|it| number(it) != Some(*request)));
        }
        if let Err(error) = turned {
            return self.on_lost(error);
        }
        self.ping_at.take_if(|due| *due <= Instant::now())?;
        // The ping: no job has this number, so the answer is empty.
        self.send(|request| FromClient::ListJobs { request, ids: vec![u64::MAX], ended: false });
        self.connection.as_mut()?.await_answer();
        self.flush()
    }

    /// Requeues the messages that the lost scheduler may have missed, where that is safe.
    fn repeat_orders(&mut self, updates: &mut Vec<Update>) {
        if let Some((job, at)) = self.horizon.take() {
            let left_ns =
                u64::try_from(at.saturating_duration_since(Instant::now()).as_nanos()).unwrap_or(u64::MAX);
            self.unsent.push_front(FromClient::Horizon { job, left_ns });
        }
        for (_, order) in std::mem::take(&mut self.unanswered).into_iter().rev() {
            match order {
                FromClient::Signal { signal, .. } if i32::from(signal) != nix::libc::SIGKILL => {
                    let text = format!(
                        "the scheduler was lost: it is unknown whether the ranks got signal {signal}"
                    );
                    updates.push(Update::Refused(text));
                }
                order => self.unsent.push_front(order),
            }
        }
    }

    fn on_lost(&mut self, error: ClusterError) -> Option<FollowError> {
        self.connection = None;
        if !error.is_transient() {
            return Some(FollowError::Connection(error));
        }
        let (since, why) = (Instant::now(), error.to_string());
        let report_at = (!self.target.has_several()).then(|| since + REPORT_AFTER);
        self.outage = Some(Outage {
            since,
            why,
            next_dial: Some(since),
            pause: PAUSE_MIN,
            report_at,
            is_reported: false,
        });
        None
    }

    /// Does the work that is due during an outage. Returns whether there is a new connection.
    pub fn redial(&mut self, updates: &mut Vec<Update>) -> bool {
        let mut dialled = Vec::new();
        self.dialled.drain(&mut dialled);
        let Some(mut outage) = self.outage.take() else { return false };
        let failure = match dialled.pop() {
            Some(Ok(connection)) => {
                (self.connection, self.ping_at) = (Some(connection), next_ping(&self.target));
                self.repeat_orders(updates);
                updates.push(Update::Reconnected { was_reported: outage.is_reported });
                return true;
            }
            // A private scheduler is never restarted.
            Some(Err(error)) if self.target.is_private && error.is_absent() => {
                Some(FollowError::SchedulerEnded)
            }
            Some(Err(error)) if !error.is_transient() => Some(FollowError::Connection(error)),
            Some(Err(error)) => {
                (outage.why, outage.next_dial) = (error.to_string(), Some(Instant::now() + outage.pause));
                outage.report_at.get_or_insert_with(Instant::now);
                if !self.target.has_several() {
                    outage.pause = (outage.pause * 2).min(PAUSE_MAX);
                }
                None
            }
            None => None,
        };
        let lasted = outage.since.elapsed();
        let is_over = self.gives_up && lasted >= PATIENCE;
        if let Some(failure) =
            failure.or_else(|| is_over.then(|| FollowError::Unreachable { lasted, why: outage.why.clone() }))
        {
            updates.push(Update::Failed(failure));
            return false;
        }
        if outage.report_at.is_some_and(|due| due <= Instant::now())
            && !std::mem::replace(&mut outage.is_reported, true)
        {
            updates.push(Update::Disconnected(outage.why.clone()));
        }
        if outage.next_dial.is_some_and(|due| due <= Instant::now()) {
            let (target, dialled) = (Arc::clone(&self.target), self.dialled.clone());
            let thread = std::thread::Builder::new().name("dial".to_owned());
            let started = thread.spawn(move || dialled.push(Connection::dial(&target)));
            outage.next_dial = started.is_err().then(|| Instant::now() + outage.pause);
        }
        self.outage = Some(outage);
        false
    }

    pub fn descriptor(&self) -> PollFd<'_> {
        match &self.connection {
            Some(connection) => PollFd::new(connection.as_fd(), connection.flags()),
            None => PollFd::new(self.dialled.as_fd(), PollFlags::POLLIN),
        }
    }

    /// Returns the time until the next deadline.
    pub fn timeout(&self) -> Duration {
        let dues = self
            .outage
            .iter()
            .flat_map(|outage| [outage.next_dial, outage.report_at.filter(|_| !outage.is_reported)]);
        dues.chain([self.ping_at.filter(|_| self.is_connected())])
            .flatten()
            .map(|due| due.saturating_duration_since(Instant::now()))
            .chain(self.connection.as_ref().map(Connection::timeout))
            .fold(LOOK_AGAIN, Duration::min)
    }

    pub fn close(&mut self) {
        self.fill_outbox();
        self.connection.take().into_iter().for_each(Connection::close);
        self.outage = None;
    }
}
