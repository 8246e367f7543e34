//! The connection to the scheduler while a job is followed. While it is lost, messages are queued, and the
//! scheduler is dialled with growing pauses.

use super::{FollowError, Update};
use crate::mailbox::{LOOK_AGAIN, Mailbox};
use crate::{ClusterError, Connection, PATIENCE, Target};
use dc_model::cluster::{FromClient, ToClient};
use nix::poll::{PollFd, PollFlags};
use std::collections::VecDeque;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Pause between two tries: the first, and the longest.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Shorter losses are not reported: the scheduler may just be restarting.
const REPORT_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct Outage {
    since: Instant,
    why: String,
    /// When the scheduler is dialled next; `None` while it is being dialled.
    next_dial: Option<Instant>,
    pause: Duration,
    is_reported: bool,
}

/// The connection, or the state of its loss.
pub(super) struct Link {
    pub target: Arc<Target>,
    /// Whether an outage may last for [`PATIENCE`] only.
    pub gives_up: bool,
    connection: Option<Connection>,
    outage: Option<Outage>,
    dialled: Mailbox<Result<Connection, ClusterError>>,
    unsent: VecDeque<FromClient>,
    /// Counts over all connections, because queued messages outlive theirs.
    last_request: u64,
}

impl Link {
    pub fn new(mut connection: Connection, target: Arc<Target>) -> Result<Self, ClusterError> {
        let system = |source| ClusterError::System { what: "create an event queue", source };
        Ok(Self {
            gives_up: target.is_private,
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

    /// Queues a message before all others; gives its number.
    pub fn send_first(&mut self, message: impl FnOnce(u64) -> FromClient) -> u64 {
        self.last_request += 1;
        self.unsent.push_front(message(self.last_request));
        self.last_request
    }

    /// Moves queued messages into the connection's outbox, until that is full.
    fn fill_outbox(&mut self) -> Option<&mut Connection> {
        let connection = self.connection.as_mut()?;
        while self.unsent.front().is_some_and(|message| connection.send(message).is_ok()) {
            self.unsent.pop_front();
        }
        Some(connection)
    }

    pub fn flush(&mut self) -> Option<FollowError> {
        let error = self.fill_outbox()?.flush().err()?;
        self.on_lost(error)
    }

    pub fn receive(&mut self, messages: &mut Vec<ToClient>) -> Option<FollowError> {
        let error = self.fill_outbox()?.turn(messages).err()?;
        self.on_lost(error)
    }

    fn on_lost(&mut self, error: ClusterError) -> Option<FollowError> {
        self.connection = None;
        if !error.is_transient() {
            return Some(FollowError::Connection(error));
        }
        let (since, why) = (Instant::now(), error.to_string());
        self.outage =
            Some(Outage { since, why, next_dial: Some(since), pause: PAUSE_MIN, is_reported: false });
        None
    }

    /// Does what is due in an outage; gives whether there is a new connection.
    pub fn redial(&mut self, updates: &mut Vec<Update>) -> bool {
        let mut dialled = Vec::new();
        self.dialled.drain(&mut dialled);
        let Some(mut outage) = self.outage.take() else { return false };
        let failure = match dialled.pop() {
            Some(Ok(connection)) => {
                self.connection = Some(connection);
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
                outage.pause = (outage.pause * 2).min(PAUSE_MAX);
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
        if lasted >= REPORT_AFTER && !std::mem::replace(&mut outage.is_reported, true) {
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

    /// Time until the next deadline.
    pub fn timeout(&self) -> Duration {
        let dues = self.outage.iter().flat_map(|outage| {
            [outage.next_dial, (!outage.is_reported).then_some(outage.since + REPORT_AFTER)]
        });
        dues.flatten()
            .map(|due| due.saturating_duration_since(Instant::now()))
            .fold(LOOK_AGAIN, Duration::min)
    }

    pub fn close(&mut self) {
        self.fill_outbox();
        self.connection.take().into_iter().for_each(Connection::close);
        self.outage = None;
    }
}
