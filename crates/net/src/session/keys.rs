//! Changes of the accepted keys during a session.

use super::{Identity, LinkError, Session, Stage, own};
use crate::instant::UnixSeconds;
use crate::names::Role;
use crate::peers::{Peers, Refused};

impl Session {
    /// Checks whether the peer is still accepted: for use after a change of the peers file, and when a key
    /// has expired. On an error the session has failed, and its last message tells the other side.
    pub fn recheck(&mut self, peers: &Peers, today: UnixSeconds) -> Result<(), LinkError> {
        let Some(Identity::Peer(peer)) = &self.identity else { return Ok(()) };
        let refused = match peers.check(peer.fingerprint, &[peer.role], today) {
            Ok(found) if found == peer => return Ok(()),
            // The peer's name, owner or expiry has changed: it must reconnect to be treated accordingly.
            Ok(_) => Refused::Unknown(peer.fingerprint),
            Err(refused) => refused,
        };
        self.fail(refused.into())
    }

    /// Makes a joiner a peer if its key was listed after the handshake, or else refuses it. Call it before the
    /// first event is taken.
    pub fn admit_joiner(
        &mut self,
        peers: &Peers,
        roles: &[Role],
        today: UnixSeconds,
    ) -> Result<(), LinkError> {
        let Some(Identity::Joiner(key)) = self.identity else { return Ok(()) };
        match peers.check(key, roles, today) {
            Ok(peer) => {
                self.identity = Some(Identity::Peer(peer.clone()));
                Ok(())
            }
            Err(refused) => {
                // A joiner's queue has at most the greeting, which the notice must follow.
                self.says_refused = self.outbox.put(own::REFUSED, |_| {}).is_ok();
                self.stage = Stage::Failed(refused.into());
                self.check_failed()
            }
        }
    }
}
