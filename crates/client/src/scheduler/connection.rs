//! A connection to the scheduler: blocking connect and authentication, then non-blocking messages in both directions.

use super::leader;
use super::leader::BackgroundLeaderSearch;
use crate::{ClusterError, InterruptSource, SchedulerTarget};
use dc_config::ServiceEndpoint;
use dc_leader::{LEADER_SILENCE_TIMEOUT, LeaderConnection, now_ns};
use dc_model::cluster::client::NODE_COMMAND_KINDS;
use dc_model::cluster::{FromClient, ToClient};
use dc_net::{LinkConn, LinkEvent};
use nix::poll::PollFlags;
use std::os::fd::{AsFd, BorrowedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often a waiting request checks whether the background search has found a new leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// An established, authenticated connection to the scheduler.
pub struct SchedulerConnection {
    conn: LinkConn,
    endpoint: ServiceEndpoint,
    place: String,
    has_node_key: bool,
    /// The allocation to which node queries are limited.
    pub(crate) allocation: Option<u64>,
    /// The job that this process runs in, and its array task index: see [`SchedulerTarget::own_job`].
    pub(crate) own_job: Option<(u64, Option<u32>)>,
    /// Where to reconnect after a loss. Set if another scheduler may take over, or if outages are waited out.
    pub(crate) reconnect_target: Option<Arc<SchedulerTarget>>,
    /// Whether this connection is subscribed to a job. A new connection would not be.
    pub(crate) is_subscribed: bool,
    /// Since when an answer has been awaited without any message arriving.
    awaiting_since: Option<Instant>,
    leader_search: Option<BackgroundLeaderSearch>,
    last_request_id: u64,
    /// Messages that arrived while an answer was awaited.
    pub(crate) buffered_messages: Vec<ToClient>,
    /// The error of a connection that was lost just as an answer arrived. The session reports the peer's goodbye only
    /// once, so the error is kept for the next call of `pump`.
    pub(crate) buffered_loss: Option<ClusterError>,
}

impl SchedulerConnection {
    /// Connects, and waits until the scheduler is authenticated and has greeted. With several schedulers, waits up to
    /// [`dc_leader::PATIENCE`] for one to lead.
    pub fn connect(target: &SchedulerTarget) -> Result<Self, ClusterError> {
        Self::connect_interruptible(target, &())
    }

    pub(crate) fn connect_interruptible(
        target: &SchedulerTarget,
        signals: &impl InterruptSource,
    ) -> Result<Self, ClusterError> {
        let mut connection = Self::new(
            target,
            leader::connect_to_leader(target, &target.addresses, target.outage_wait, || {
                signals.interrupted()
            })?,
        );
        if target.has_failover() {
            super::enrol::enrol_for_failover(&mut connection, target);
        }
        if target.has_failover() || target.outage_wait.is_some() {
            connection.reconnect_target = Some(Arc::new(target.clone()));
        }
        Ok(connection)
    }

    pub(crate) fn connect_to_address(
        target: &SchedulerTarget,
        place: ServiceEndpoint,
    ) -> Result<Self, ClusterError> {
        Ok(Self::new(target, leader::connect_to_leader(target, &[place], None, || None)?))
    }

    fn new(target: &SchedulerTarget, LeaderConnection { conn, place }: LeaderConnection) -> Self {
        Self {
            conn,
            place: place.to_string(),
            has_node_key: target.has_node_key && !matches!(place, ServiceEndpoint::Unix(_)),
            endpoint: place,
            allocation: target.allocation,
            own_job: target.own_job,
            reconnect_target: None,
            is_subscribed: false,
            awaiting_since: None,
            leader_search: None,
            last_request_id: 0,
            buffered_messages: Vec::new(),
            buffered_loss: None,
        }
    }

    /// Replaces this connection with a new one to the leader.
    pub(crate) fn reconnect(
        &mut self,
        target: &SchedulerTarget,
        signals: &impl InterruptSource,
    ) -> Result<(), ClusterError> {
        *self =
            Self { last_request_id: self.last_request_id, ..Self::connect_interruptible(target, signals)? };
        Ok(())
    }

    /// Notes that an answer from the scheduler is awaited. If nothing arrives and another scheduler leads,
    /// [`SchedulerConnection::pump`] fails.
    pub(crate) fn expect_answer(&mut self) {
        if self.reconnect_target.as_ref().is_some_and(|target| target.has_failover()) {
            self.awaiting_since.get_or_insert_with(Instant::now);
        }
    }

    pub(crate) fn on_answered(&mut self) {
        (self.awaiting_since, self.leader_search) = (None, None);
    }

    /// The longest time that may pass until the next [`SchedulerConnection::pump`].
    pub(crate) fn timeout(&self) -> Duration {
        let longest = Duration::from_secs(1);
        let Some(since) = self.awaiting_since else { return longest };
        let left = LEADER_SILENCE_TIMEOUT.saturating_sub(since.elapsed());
        left.max(LEADER_CHECK_INTERVAL).min(longest)
    }

    fn check_for_new_leader(&mut self) -> Result<(), ClusterError> {
        if self.leader_search.as_ref().is_some_and(BackgroundLeaderSearch::has_found) {
            return Err(ClusterError::NoAnswer { place: self.place.clone() });
        }
        if self.leader_search.is_none()
            && self.awaiting_since.is_some_and(|since| since.elapsed() >= LEADER_SILENCE_TIMEOUT)
        {
            let epoch = self.epoch();
            self.leader_search = self
                .reconnect_target
                .clone()
                .and_then(|target| BackgroundLeaderSearch::start(target, self.endpoint.clone(), epoch));
        }
        Ok(())
    }

    /// The scheduler's epoch, which increases with each scheduler start and each change of leader.
    pub(crate) fn epoch(&mut self) -> u32 {
        self.conn.session().peer_epoch()
    }

    /// The events to poll the connection for.
    #[must_use]
    pub fn poll_flags(&self) -> PollFlags {
        let read = if self.conn.want_read() { PollFlags::POLLIN } else { PollFlags::empty() };
        if self.conn.want_write() { read | PollFlags::POLLOUT } else { read }
    }

    /// The scheduler's address, formatted for messages.
    #[must_use]
    pub fn place(&self) -> &str {
        &self.place
    }

    pub(crate) fn next_request_id(&mut self) -> u64 {
        self.last_request_id += 1;
        self.last_request_id
    }

    /// Whether the connection uses a Unix socket of this host.
    #[must_use]
    pub fn is_local(&self) -> bool {
        self.endpoint.tcp().is_none()
    }

    /// Queues a message for sending.
    pub fn send(&mut self, message: &FromClient) -> Result<(), ClusterError> {
        if self.has_node_key && !NODE_COMMAND_KINDS.contains(&message.kind()) {
            return Err(ClusterError::NotWithNodeKey);
        }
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
    pub fn pump(&mut self, messages: &mut Vec<ToClient>) -> Result<(), ClusterError> {
        messages.append(&mut self.buffered_messages);
        if let Some(loss) = self.buffered_loss.take() {
            return Err(loss);
        }
        let now_ns = now_ns();
        let read = self.conn.on_readable(now_ns);
        let taken = self.decode_received(messages);
        read.map_err(|source| self.link_error(source))?;
        taken?;
        let written = self.conn.on_writable(now_ns).and_then(|()| self.conn.on_tick(now_ns));
        written.map_err(|source| self.link_error(source))?;
        self.check_for_new_leader()
    }

    /// Sends as much as possible without blocking.
    pub fn flush(&mut self) -> Result<(), ClusterError> {
        let now_ns = now_ns();
        self.conn.on_writable(now_ns).map_err(|source| self.link_error(source))
    }

    fn decode_received(&mut self, messages: &mut Vec<ToClient>) -> Result<(), ClusterError> {
        loop {
            match self.conn.next_event() {
                Ok(None) => return Ok(()),
                Ok(Some(LinkEvent::Frame { kind, body })) => {
                    let message = ToClient::decode(kind, body).map_err(|source| {
                        ClusterError::InvalidMessage { place: self.place.clone(), source }
                    })?;
                    messages.push(message);
                    self.on_answered();
                }
                Ok(Some(LinkEvent::Ended { text })) => {
                    return Err(ClusterError::Ended { place: self.place.clone(), text });
                }
                Ok(Some(_)) => {}
                Err(source) => return Err(self.link_error(source)),
            }
        }
    }

    /// Closes the session, and sends queued messages as far as possible without blocking.
    pub fn close(mut self) {
        self.conn.session().close("");
        let now_ns = now_ns();
        let _ = self.conn.on_writable(now_ns); // It goes either way.
    }

    fn link_error(&self, source: dc_net::LinkError) -> ClusterError {
        ClusterError::Link { place: self.place.clone(), source }
    }
}

impl AsFd for SchedulerConnection {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.conn.as_fd()
    }
}
