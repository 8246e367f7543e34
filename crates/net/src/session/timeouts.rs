//! The deadlines of a session: for the handshake, for silence, and for a socket that accepts nothing.

use super::{LinkError, Session, Stage};

impl Session {
    /// The latest time at which to call [`LinkSession::on_tick`], in ns of the caller's clock.
    #[must_use]
    pub fn deadline_ns(&self) -> Option<u64> {
        if matches!(self.stage, Stage::Failed(_)) {
            return None;
        }
        let mut at = u64::MAX;
        if self.is_unproved() {
            at = self.began_ns.saturating_add(self.settings.handshake_ns);
        } else if self.is_waiting_for_more() {
            at = self.heard_ns.saturating_add(self.settings.idle_ns);
        }
        if let Some(since) = self.stalled_ns {
            at = at.min(since.saturating_add(self.settings.idle_ns));
        }
        (at < u64::MAX).then_some(at)
    }

    /// Whether silence is the other side's fault: no whole frame waits for this side.
    fn is_waiting_for_more(&self) -> bool {
        self.stage != Stage::Over && !matches!(self.inbox.head(), Ok(Some(head)) if head.is_whole)
    }

    /// Ends the session if a deadline has passed.
    pub fn on_tick(&mut self, now_ns: u64) -> Result<(), LinkError> {
        self.check_failed()?;
        self.now_ns = self.now_ns.max(now_ns);
        let over = |since: u64, ns: u64| now_ns >= since.saturating_add(ns);
        let idle_ns = self.settings.idle_ns;
        if self.is_unproved() {
            if over(self.began_ns, self.settings.handshake_ns) {
                return self.fail(LinkError::HandshakeTimeout);
            }
        } else if self.is_waiting_for_more() && over(self.heard_ns, idle_ns) {
            return self.fail(LinkError::Idle(idle_ns));
        }
        if self.stalled_ns.is_some_and(|since| over(since, idle_ns)) {
            return self.fail(LinkError::Stalled(idle_ns));
        }
        Ok(())
    }

    pub(super) fn heard(&mut self) {
        self.heard_ns = self.now_ns;
        self.unheard_bytes = 0;
    }
}
