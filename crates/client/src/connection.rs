//! A connection to the scheduler: blocking connect and authentication, then non-blocking messages in both directions.

use crate::leader::{self, Lookout};
use crate::{ClusterError, Interrupt, Target};
use dc_config::Place;
use dc_leader::{Found, SILENCE, now_ns};
use dc_model::cluster::client::ALLOCATIONS_SINCE;
use dc_model::cluster::{FromClient, ToClient};
use dc_net::{Conn, Event};
use nix::poll::PollFlags;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The interval at which the search for a new leader is checked.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// An established, authenticated connection to the scheduler.
pub struct Connection {
    conn: Conn,
    at: Place,
    place: String,
    /// The allocation to which node queries are limited.
    pub(super) allocation: Option<u64>,
    /// See [`SchedulerTarget::own_job`].
    pub(super) own_job: Option<(u64, Option<u32>)>,
    /// Where to reconnect after a loss. Set if another scheduler may take over, or if outages are waited out.
    pub(super) redials: Option<Arc<Target>>,
    /// Whether this connection is subscribed to a job. A new connection would not be.
    pub(super) is_following: bool,
    /// Since when an answer has been awaited without any message arriving.
    awaited: Option<Instant>,
    lookout: Option<Lookout>,
    last_request: u64,
    /// Messages that arrived while an answer was awaited.
    pub(super) early: Vec<ToClient>,
    /// A connection loss that arrived together with an answer. The session reports a goodbye only once, so it is kept
    /// for the next call of `pump`.
    pub(super) early_loss: Option<ClusterError>,
}

impl Connection {
    /// Connects, and waits until the scheduler is authenticated and has greeted. With several schedulers, waits up to
    /// [`dc_leader::PATIENCE`] for one to lead.
    pub fn dial(target: &Target) -> Result<Self, ClusterError> {
        Self::dial_unless(target, &())
    }

    pub(super) fn dial_unless(target: &Target, signals: &impl Interrupt) -> Result<Self, ClusterError> {
        let mut connection = Self::of(
            target,
            leader::find(target, &target.places, target.outage_wait, || signals.interrupted())?,
        );
        if target.has_several() {
            super::enrol::for_other_leaders(&mut connection, target);
        }
        if target.has_several() || target.outage_wait.is_some() {
            connection.redials = Some(Arc::new(target.clone()));
        }
        Ok(connection)
    }

    pub(super) fn dial_one(target: &Target, place: Place) -> Result<Self, ClusterError> {
        Ok(Self::of(target, leader::find(target, &[place], None, || None)?))
    }

    fn of(target: &Target, Found { conn, place }: Found) -> Self {
        Self {
            conn,
            place: place.to_string(),
            at: place,
            allocation: target.allocation,
            own_job: target.own_job,
            redials: None,
            is_following: false,
            awaited: None,
            lookout: None,
            last_request: 0,
            early: Vec::new(),
            early_loss: None,
        }
    }

    /// Replaces this connection with a new one to the leader.
    pub(super) fn redial(&mut self, target: &Target, signals: &impl Interrupt) -> Result<(), ClusterError> {
        *self = Self { last_request: self.last_request, ..Self::dial_unless(target, signals)? };
        Ok(())
    }

    /// Records that an answer is due. If nothing arrives and another scheduler leads, [`SchedulerConnection::pump`]
    /// fails.
    pub(super) fn await_answer(&mut self) {
        if self.redials.as_ref().is_some_and(|target| target.has_several()) {
            self.awaited.get_or_insert_with(Instant::now);
        }
    }

    pub(super) fn on_answered(&mut self) {
        (self.awaited, self.lookout) = (None, None);
    }

    /// The longest time that may pass until the next [`SchedulerConnection::pump`].
    pub(super) fn timeout(&self) -> Duration {
        let left = |since: Instant| SILENCE.saturating_sub(since.elapsed()).max(LOOK_AGAIN);
        self.awaited.map_or(Duration::MAX, left).min(Duration::from_secs(1))
    }

    fn check_leader(&mut self) -> Result<(), ClusterError> {
        if self.lookout.as_ref().is_some_and(Lookout::has_found) {
            return Err(ClusterError::Silent { place: self.place.clone() });
        }
        if self.lookout.is_none() && self.awaited.is_some_and(|since| since.elapsed() >= SILENCE) {
            let epoch = self.epoch();
            self.lookout =
                self.redials.clone().and_then(|target| Lookout::start(target, self.at.clone(), epoch));
        }
        Ok(())
    }

    /// The scheduler's epoch, which increases with each scheduler start and each change of leader.
    pub(super) fn epoch(&mut self) -> u32 {
        self.conn.session().their_epoch()
    }

    /// The events to poll the connection for.
    #[must_use]
    pub fn flags(&self) -> PollFlags {
        let read = if self.conn.want_read() { PollFlags::POLLIN } else { PollFlags::empty() };
        if self.conn.want_write() { read | PollFlags::POLLOUT } else { read }
    }

    /// The scheduler's address, formatted for messages.
    #[must_use]
    pub fn place(&self) -> &str {
        &self.place
    }

    /// The newest protocol version that the scheduler understands.
    pub fn version(&mut self) -> u16 {
        self.conn.session().theirs().map_or(0, |versions| versions.newest)
    }

    /// Fails if the scheduler is too old to have batch scripts, queues and accounting.
    pub fn check_release(&mut self) -> Result<(), ClusterError> {
        let is_recent = self.version() >= ALLOCATIONS_SINCE;
        if is_recent { Ok(()) } else { Err(ClusterError::TooOld { place: self.place.clone() }) }
    }

    /// Fails if the scheduler is so old that it would ignore a job's [`dc_model::cluster::PolicyRequest`].
    pub fn check_policy(&mut self, is_wanted: bool) -> Result<(), ClusterError> {
        let is_ignored = is_wanted && self.version() < dc_model::VERSION_6;
        if is_ignored { Err(ClusterError::NoPolicy { place: self.place.clone() }) } else { Ok(()) }
    }

    pub(crate) fn next_request(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }

    /// Whether the connection uses a Unix socket of this host.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.at.tcp().is_none()
    }

    /// Queues a message for sending.
    pub fn send(&mut self, message: &FromClient) -> Result<(), ClusterError> {
        let body = message
            .checked_body()
            .map_err(|source| ClusterError::Unsendable { place: self.place.clone(), source })?;
        let sent = self.conn.send(message.kind(), &body);
        sent.map_err(|source| ClusterError::Send { place: self.place.clone(), source })
    }

    /// Sends and receives as much as possible without blocking, and appends received messages to `messages`.
    ///
    /// # Errors
    /// Fails when the connection has ended. Messages received before that are in `messages`.
    pub fn turn(&mut self, messages: &mut Vec<ToClient>) -> Result<(), ClusterError> {
        messages.append(&mut self.early);
        self.early_loss.take().map_or(Ok(()), Err)?;
        let now_ns = now_ns();
        let read = self.conn.on_readable(now_ns);
        let taken = self.take(messages);
        read.map_err(|source| self.lost(source))?;
        taken?;
        let written = self.conn.on_writable(now_ns).and_then(|()| self.conn.on_tick(now_ns));
        written.map_err(|source| self.lost(source))?;
        self.check_leader()
    }

    /// Sends as much as possible without blocking.
    pub fn flush(&mut self) -> Result<(), ClusterError> {
        let now_ns = now_ns();
        self.conn.on_writable(now_ns).map_err(|source| self.lost(source))
    }

    fn take(&mut self, messages: &mut Vec<ToClient>) -> Result<(), ClusterError> {
        loop {
            match self.conn.next_event() {
                Ok(None) => return Ok(()),
                Ok(Some(Event::Frame { kind, body })) => {
                    let message = ToClient::decode(kind, body)
                        .map_err(|source| ClusterError::Foreign { place: self.place.clone(), source })?;
                    messages.push(message);
                    self.on_answered();
                }
                Ok(Some(Event::Ended { text })) => {
                    return Err(ClusterError::Ended { place: self.place.clone(), text });
                }
                Ok(Some(_)) => {}
                Err(source) => return Err(self.lost(source)),
            }
        }
    }

    /// Closes the session, and sends queued messages as far as possible without blocking.
    pub fn close(mut self) {
        self.conn.session().close("");
        let now_ns = now_ns();
        let _ = self.conn.on_writable(now_ns); // It goes either way.
    }

    fn lost(&self, source: dc_net::LinkError) -> ClusterError {
        ClusterError::Link { place: self.place.clone(), source }
    }
}

impl AsFd for Connection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.conn.as_fd()
    }
}
