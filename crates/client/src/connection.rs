//! A connection to the scheduler: dialled and authenticated first, then non-blocking messages both ways.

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

/// The time between two looks at the search for a new leader.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// An established connection.
pub struct Connection {
    conn: Conn,
    at: Place,
    place: String,
    /// The allocation whose nodes are asked for.
    pub(super) allocation: Option<u64>,
    /// See [`Target::own_job`].
    pub(super) own_job: Option<(u64, Option<u32>)>,
    /// Set if it is dialled again after a loss: another scheduler may take over, or an outage is waited out.
    pub(super) redials: Option<Arc<Target>>,
    /// Whether it has asked to follow a job, which a new connection would not do.
    pub(super) is_following: bool,
    /// Since when an answer is awaited, and nothing has come.
    awaited: Option<Instant>,
    lookout: Option<Lookout>,
    last_request: u64,
    /// Messages that came while an answer was waited for.
    pub(super) early: Vec<ToClient>,
    /// A loss that came together with an answer. The session reports a goodbye only once, so it is kept for the next turn.
    pub(super) early_loss: Option<ClusterError>,
}

impl Connection {
    /// Connects, and waits until the scheduler is authenticated and has greeted. With several schedulers it waits up to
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

    /// Continues on a new connection to the leader.
    pub(super) fn redial(&mut self, target: &Target, signals: &impl Interrupt) -> Result<(), ClusterError> {
        *self = Self { last_request: self.last_request, ..Self::dial_unless(target, signals)? };
        Ok(())
    }

    /// Notes that an answer is due. If nothing comes and another scheduler leads, [`Connection::turn`] fails.
    pub(super) fn await_answer(&mut self) {
        if self.redials.as_ref().is_some_and(|target| target.has_several()) {
            self.awaited.get_or_insert_with(Instant::now);
        }
    }

    pub(super) fn on_answered(&mut self) {
        (self.awaited, self.lookout) = (None, None);
    }

    /// The longest time until the next [`Connection::turn`].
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

    /// Rises with each start of a scheduler, and each change of the leader.
    pub(super) fn epoch(&mut self) -> u32 {
        self.conn.session().their_epoch()
    }

    /// The events to poll the connection for.
    #[must_use]
    pub fn flags(&self) -> PollFlags {
        let read = if self.conn.want_read() { PollFlags::POLLIN } else { PollFlags::empty() };
        if self.conn.want_write() { read | PollFlags::POLLOUT } else { read }
    }

    /// The scheduler's address, for people.
    #[must_use]
    pub fn place(&self) -> &str {
        &self.place
    }

    /// The newest version of messages that the scheduler reads.
    pub fn version(&mut self) -> u16 {
        self.conn.session().theirs().map_or(0, |versions| versions.newest)
    }

    /// Refuses a scheduler without batch scripts, queues and books.
    pub fn check_release(&mut self) -> Result<(), ClusterError> {
        let is_recent = self.version() >= ALLOCATIONS_SINCE;
        if is_recent { Ok(()) } else { Err(ClusterError::TooOld { place: self.place.clone() }) }
    }

    /// Refuses a scheduler that would ignore a job's [`dc_model::cluster::PolicyWants`].
    pub fn check_policy(&mut self, is_wanted: bool) -> Result<(), ClusterError> {
        let is_ignored = is_wanted && self.version() < dc_model::VERSION_6;
        if is_ignored { Err(ClusterError::NoPolicy { place: self.place.clone() }) } else { Ok(()) }
    }

    pub(crate) fn next_request(&mut self) -> u64 {
        self.last_request += 1;
        self.last_request
    }

    /// Whether it is a Unix socket of this host.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.at.tcp().is_none()
    }

    /// Queues a message.
    pub fn send(&mut self, message: &FromClient) -> Result<(), ClusterError> {
        let body = message
            .checked_body()
            .map_err(|source| ClusterError::Unsendable { place: self.place.clone(), source })?;
        let sent = self.conn.send(message.kind(), &body);
        sent.map_err(|source| ClusterError::Send { place: self.place.clone(), source })
    }

    /// Sends and receives as much as possible without blocking; appends what came.
    ///
    /// # Errors
    /// When nothing more will come; earlier messages are in `messages`.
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

    /// Says goodbye, and sends queued messages as far as possible.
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
