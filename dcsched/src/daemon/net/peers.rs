//! The keys that nodes accept at their ports, so that data passes directly between nodes.

use super::listeners::SchedulerListeners;
use dc_model::cluster::ToNode;
use dc_net::{PeerRole, PeersChange, TrustedPeers};

/// How often the peers file is checked for changes by other processes, in ns.
const PEERS_FILE_POLL_NS: u64 = 1_000_000_000;
/// Roles accepted at a node's port. The scheduler's key is in the node's own peers file.
const NODE_PORT_ROLES: [PeerRole; 3] = [PeerRole::Node, PeerRole::Client, PeerRole::Submit];

/// The keys sent to nodes, and when the peers file is checked next.
#[derive(Default)]
pub(crate) struct KeyDistribution {
    sent: Option<SentKeySet>,
    next_check_ns: u64,
}

/// The keys last sent to nodes. The message is built once for all nodes.
struct SentKeySet {
    peers: TrustedPeers,
    digest: [u8; 32],
    full_message: ToNode,
}

impl SentKeySet {
    fn new(peers: &TrustedPeers) -> Self {
        let peers = peers.with_roles(&NODE_PORT_ROLES);
        let lines = peers.iter().map(ToString::to_string).collect();
        let full_message = ToNode::Keys { all: true, revoked: Vec::new(), lines };
        Self { digest: peers.digest(), full_message, peers }
    }
}

impl KeyDistribution {
    /// When the peers file is to be checked again.
    pub fn check_due(&self, listeners: &SchedulerListeners) -> Option<u64> {
        listeners.tls.as_ref().map(|_| self.next_check_ns)
    }

    /// Returns whether the peers file is to be checked now, and if so schedules the next check.
    pub fn take_due_check(&mut self, listeners: &SchedulerListeners, now: u64) -> bool {
        if listeners.tls.is_none() || now < self.next_check_ns {
            return false;
        }
        self.next_check_ns = now.saturating_add(PEERS_FILE_POLL_NS);
        true
    }

    pub fn schedule_immediate_check(&mut self) {
        self.next_check_ns = 0;
    }

    /// Returns the message that tells all nodes how the trusted keys have changed, if that concerns them.
    pub fn on_keys_changed(&mut self, peers: &TrustedPeers) -> Option<ToNode> {
        let sent = self.sent.as_mut()?;
        let old = std::mem::replace(sent, SentKeySet::new(peers));
        let change = old.peers.diff(&sent.peers);
        if change == PeersChange::default() {
            return None;
        }
        Some(ToNode::Keys { all: false, revoked: change.removed, lines: change.lines })
    }

    /// Returns the trusted keys for a node that has registered, unless `digest` shows that it has them.
    pub fn keys_for_new_node(&mut self, listeners: &SchedulerListeners, digest: [u8; 32]) -> Option<&ToNode> {
        let tls = listeners.tls.as_ref()?;
        let sent = self.sent.get_or_insert_with(|| SentKeySet::new(&tls.peers.peers()));
        if sent.digest == digest { None } else { Some(&sent.full_message) }
    }
}
