//! Lists of peers, as the scheduler sends them to nodes: all trusted keys, or the changes.

use crate::fingerprint::{BadFingerprint, KeyFingerprint, sha256};
use crate::names::PeerRole;
use crate::peers::{TrustedPeer, TrustedPeers, parse_peer_line};
use crate::text::split_words;
use thiserror::Error;

/// The difference between two sets of peers. A changed line is in both lists.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PeersChange {
    /// Fingerprints of removed or changed peers.
    pub removed: Vec<String>,
    /// Lines of new or changed peers, in the format of the peers file.
    pub lines: Vec<String>,
}

/// Why a [`PeersChange`] cannot be applied.
#[derive(Debug, Error)]
pub enum PeersChangeError {
    #[error(transparent)]
    Fingerprint(#[from] BadFingerprint),
    /// What is wrong with a peer's line.
    #[error("{0}")]
    Line(String),
}

impl TrustedPeers {
    /// The peers with one of these roles.
    #[must_use]
    pub fn with_roles(&self, roles: &[PeerRole]) -> Self {
        let by_key = self.by_key.iter().filter(|(_, peer)| roles.contains(&peer.role));
        Self { cluster: self.cluster, by_key: by_key.map(|(key, peer)| (*key, peer.clone())).collect() }
    }

    /// A digest that two sides compare to check that they have the same peers.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        let lines: String = self.iter().map(|peer| format!("{peer}\n")).collect();
        sha256(&[lines.as_bytes()])
    }

    /// The changes from these peers to `new`.
    #[must_use]
    pub fn diff(&self, new: &Self) -> PeersChange {
        let missing_in = |other: &Self, peer: &TrustedPeer| other.get(peer.fingerprint) != Some(peer);
        let removed =
            self.iter().filter(|peer| missing_in(new, peer)).map(|peer| peer.fingerprint.to_string());
        let lines = new.iter().filter(|peer| missing_in(self, peer)).map(ToString::to_string);
        PeersChange { removed: removed.collect(), lines: lines.collect() }
    }

    pub fn with_change(&self, change: &PeersChange) -> Result<Self, PeersChangeError> {
        let mut new = self.clone();
        for text in &change.removed {
            new.by_key.remove(&KeyFingerprint::parse(text)?);
        }
        for line in &change.lines {
            let peer =
                parse_peer_line(&split_words(line)).map_err(|(_, what)| PeersChangeError::Line(what))?;
            new.by_key.insert(peer.fingerprint, peer);
        }
        Ok(new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::{ClusterId, PeerName};

    fn peer(number: u8, role: PeerRole, owner: Option<&str>) -> TrustedPeer {
        let name = |text: &str| PeerName::parse(text).unwrap();
        TrustedPeer {
            fingerprint: KeyFingerprint([number; 32]),
            role,
            name: name(&format!("x{number}")),
            not_after: None,
            owner: owner.map(name),
        }
    }

    fn peers(all: &[TrustedPeer]) -> TrustedPeers {
        let mut peers = TrustedPeers::new(ClusterId([1; 16]));
        all.iter().for_each(|peer| peers.add(peer.clone()).unwrap());
        peers
    }

    #[test]
    fn applying_peers_diff_yields_new_peers() {
        let (node, ann) = (peer(1, PeerRole::Node, None), peer(2, PeerRole::Client, Some("ann")));
        let (bob, scheduler) = (peer(2, PeerRole::Client, Some("bob")), peer(3, PeerRole::Scheduler, None));
        let (old, new) = (peers(&[node.clone(), ann.clone()]), peers(&[bob.clone(), scheduler.clone()]));
        let change = old.diff(&new);
        assert_eq!(change.removed, [node.fingerprint.to_string(), ann.fingerprint.to_string()]);
        assert_eq!(change.lines, [bob.to_string(), scheduler.to_string()]);
        assert_eq!(old.with_change(&change).unwrap(), new);
        assert_eq!(old.with_change(&change).unwrap().digest(), new.digest());
        assert_ne!(old.digest(), new.digest());
        assert_eq!(new.diff(&new), PeersChange::default());
        assert_eq!(new.with_roles(&[PeerRole::Client]), peers(&[bob]));
    }

    #[test]
    fn malformed_peers_change_is_rejected() {
        let old = peers(&[peer(1, PeerRole::Node, None)]);
        for line in ["", "client ann", "king ann dc:x", "client ann dc:x"] {
            let change = PeersChange { lines: vec![line.to_owned()], removed: Vec::new() };
            assert!(old.with_change(&change).is_err(), "{line:?}");
        }
        let change = PeersChange { removed: vec!["dc:x".to_owned()], lines: Vec::new() };
        assert!(old.with_change(&change).is_err());
    }
}
