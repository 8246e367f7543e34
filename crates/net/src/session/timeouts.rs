//! The deadlines of a session: for the handshake, for silence, and for a socket that accepts nothing.

use super::{LinkError, LinkSession, SessionStage};

impl LinkSession {
    /// The latest time at which to call [`LinkSession::on_tick`], in ns of the caller's clock.
    #[must_use]
    pub fn deadline_ns(&self) -> Option<u64> {
        if matches!(self.stage, SessionStage::Failed(_)) {
            return None;
        }
        let mut at = u64::MAX;
        if self.is_unauthenticated() {
            at = self.started_ns.saturating_add(self.settings.handshake_timeout_ns);
        } else if self.is_waiting_for_peer() {
            at = self.last_received_ns.saturating_add(self.settings.idle_timeout_ns);
        }
        if let Some(since) = self.stalled_ns {
            at = at.min(since.saturating_add(self.settings.idle_timeout_ns));
        }
        (at < u64::MAX).then_some(at)
    }

    /// Whether this side is waiting for the peer, so that the idle timeout applies: the session has not ended, and no
    /// complete frame waits to be taken.
    fn is_waiting_for_peer(&self) -> bool {
        self.stage != SessionStage::Ended
            && !matches!(self.inbox.peek_header(), Ok(Some(head)) if head.is_complete)
    }

    /// Ends the session if a deadline has passed.
    pub fn on_tick(&mut self, now_ns: u64) -> Result<(), LinkError> {
        self.check_failed()?;
        self.now_ns = self.now_ns.max(now_ns);
        let over = |since: u64, ns: u64| now_ns >= since.saturating_add(ns);
        let idle_ns = self.settings.idle_timeout_ns;
        if self.is_unauthenticated() {
            if over(self.started_ns, self.settings.handshake_timeout_ns) {
                return self.fail(LinkError::HandshakeTimeout);
            }
        } else if self.is_waiting_for_peer() && over(self.last_received_ns, idle_ns) {
            return self.fail(LinkError::Idle(idle_ns));
        }
        if self.stalled_ns.is_some_and(|since| over(since, idle_ns)) {
            return self.fail(LinkError::Stalled(idle_ns));
        }
        Ok(())
    }

    pub(super) fn record_activity(&mut self) {
        self.last_received_ns = self.now_ns;
        self.bytes_since_activity = 0;
    }
}
