//! Lists of peers, as the scheduler sends them to nodes: all trusted keys, or the changes.

use crate::fingerprint::{Fingerprint, sha256};
use crate::names::Role;
use crate::peers::{Peer, Peers, peer_line};
use crate::text::words;

/// The difference between two sets of peers. A changed line is in both lists.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct PeersChange {
    /// Fingerprints of removed or changed peers.
    pub gone: Vec<String>,
    /// Lines of new or changed peers, in the format of the peers file.
    pub lines: Vec<String>,
}

impl Peers {
    /// The peers with one of these roles.
    #[must_use]
    pub fn with_roles(&self, roles: &[Role]) -> Self {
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
    pub fn change_to(&self, new: &Self) -> PeersChange {
        let missing_in = |other: &Self, peer: &Peer| other.get(peer.fingerprint) != Some(peer);
        let gone = self.iter().filter(|peer| missing_in(new, peer)).map(|peer| peer.fingerprint.to_string());
        let lines = new.iter().filter(|peer| missing_in(self, peer)).map(ToString::to_string);
        PeersChange { gone: gone.collect(), lines: lines.collect() }
    }

    pub fn changed(&self, change: &PeersChange) -> Result<Self, String> {
        let mut new = self.clone();
        for text in &change.gone {
            new.by_key.remove(&Fingerprint::parse(text).map_err(|error| error.to_string())?);
        }
        for line in &change.lines {
            let peer = peer_line(&words(line)).map_err(|(_, what)| what)?;
            new.by_key.insert(peer.fingerprint, peer);
        }
        Ok(new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::{ClusterId, Name};

    fn peer(number: u8, role: Role, owner: Option<&str>) -> Peer {
        let name = |text: &str| Name::parse(text).unwrap();
        Peer {
            fingerprint: Fingerprint([number; 32]),
            role,
            name: name(&format!("x{number}")),
            not_after: None,
            owner: owner.map(name),
        }
    }

    fn peers(all: &[Peer]) -> Peers {
        let mut peers = Peers::new(ClusterId([1; 16]));
        all.iter().for_each(|peer| peers.add(peer.clone()).unwrap());
        peers
    }

    #[test]
    fn a_change_leads_from_one_to_the_other() {
        let (node, ann) = (peer(1, Role::Node, None), peer(2, Role::Client, Some("ann")));
        let (bob, scheduler) = (peer(2, Role::Client, Some("bob")), peer(3, Role::Scheduler, None));
        let (old, new) = (peers(&[node.clone(), ann.clone()]), peers(&[bob.clone(), scheduler.clone()]));
        let change = old.change_to(&new);
        assert_eq!(change.gone, [node.fingerprint.to_string(), ann.fingerprint.to_string()]);
        assert_eq!(change.lines, [bob.to_string(), scheduler.to_string()]);
        assert_eq!(old.changed(&change).unwrap(), new);
        assert_eq!(old.changed(&change).unwrap().digest(), new.digest());
        assert_ne!(old.digest(), new.digest());
        assert_eq!(new.change_to(&new), PeersChange::default());
        assert_eq!(new.with_roles(&[Role::Client]), peers(&[bob]));
    }

    #[test]
    fn what_cannot_be_read_changes_nothing() {
        let old = peers(&[peer(1, Role::Node, None)]);
        for line in ["", "client ann", "king ann dc:x", "client ann dc:x"] {
            let change = PeersChange { lines: vec![line.to_owned()], gone: Vec::new() };
            assert!(old.changed(&change).is_err(), "{line:?}");
        }
        let change = PeersChange { gone: vec!["dc:x".to_owned()], lines: Vec::new() };
        assert!(old.changed(&change).is_err());
    }
}
