//! Changes of the accepted keys during a session.

use super::{LinkError, LinkSession, PeerIdentity, SessionStage, control_frames};
use crate::instant::UnixSeconds;
use crate::names::PeerRole;
use crate::peers::{KeyRejection, TrustedPeers};

impl LinkSession {
    /// Checks whether the peer is still accepted: for use after a change of the peers file, and when a key
    /// has expired. On an error the session has failed, and its last message tells the other side.
    pub fn recheck(&mut self, peers: &TrustedPeers, wall_time: UnixSeconds) -> Result<(), LinkError> {
        let Some(PeerIdentity::Peer(peer)) = &self.identity else { return Ok(()) };
        let refused = match peers.check_key(peer.fingerprint, &[peer.role], wall_time) {
            Ok(found) if found == peer => return Ok(()),
            // The peer's name, owner or expiry has changed: it must reconnect to be treated accordingly.
            Ok(_) => KeyRejection::Unknown(peer.fingerprint),
            Err(refused) => refused,
        };
        self.fail(refused.into())
    }

    /// Accepts a peer whose key was unknown at the handshake if `peers` now lists that key, or else refuses it. Call it
    /// before the first event is taken.
    pub fn admit_joiner(
        &mut self,
        peers: &TrustedPeers,
        roles: &[PeerRole],
        wall_time: UnixSeconds,
    ) -> Result<(), LinkError> {
        let Some(PeerIdentity::Joiner(key)) = self.identity else { return Ok(()) };
        match peers.check_key(key, roles, wall_time) {
            Ok(peer) => {
                self.identity = Some(PeerIdentity::Peer(peer.clone()));
                Ok(())
            }
            Err(refused) => {
                // A joiner's queue has at most the greeting, which the notice must follow.
                self.must_send_refusal =
                    self.outbox.push_frame(control_frames::REFUSED_FRAME, |_| {}).is_ok();
                self.stage = SessionStage::Failed(refused.into());
                self.check_failed()
            }
        }
    }
}
