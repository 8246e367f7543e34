//! Sends nodes the addresses of the other nodes and the keys to accept at their ports, so that data passes directly
//! between nodes.

use crate::daemon::nodes::NodeRuntimeInfo;
use crate::daemon::{Daemon, DaemonError, clock};
use dc_model::Attempt;
use dc_model::cluster::ToNode;
use dc_model::cluster::data::NodeAddress;
use dc_net::{KeyFingerprint, PeerName, PeerRole, PeersChange, TrustedPeers, UnixSeconds};
use dcsched_core::cluster::NodeId;
use tracing::{info, warn};

/// Delay between a node connecting or disconnecting and the broadcast of node addresses, so that a thousand nodes that
/// register together cause one broadcast.
const ADDRESS_BROADCAST_DELAY_NS: u64 = 200_000_000;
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

impl Daemon {
    /// Schedules an address broadcast after a node has connected or disconnected.
    pub(crate) fn on_nodes_changed(&mut self) {
        self.address_broadcast_due.get_or_insert(clock::now().saturating_add(ADDRESS_BROADCAST_DELAY_NS));
    }

    /// Sends a pending broadcast of node addresses without the usual delay, because a job needs checkpoints from nodes
    /// that may have just registered.
    pub(crate) fn broadcast_addresses_now(&mut self) {
        self.address_broadcast_due = self.address_broadcast_due.map(|_| 0);
        self.broadcast_addresses_if_due();
    }

    /// Sends all nodes each other's addresses, if that is due.
    pub(crate) fn broadcast_addresses_if_due(&mut self) {
        if self.address_broadcast_due.is_none_or(|due| due > clock::now()) {
            return;
        }
        self.address_broadcast_due = None;
        let (all, message): (Vec<_>, _) =
            (self.node_connections.keys().copied().collect(), self.node_address_list());
        all.into_iter().for_each(|node| self.send_to_node(node, &message));
    }

    /// Sends a node the other nodes' addresses ahead of a pending broadcast, if it is about to restart a subtask: a
    /// node that has just come back needs them to find the checkpoints. Call before a launch.
    pub(crate) fn send_addresses_before_restart(&mut self, node: NodeId, attempt: Attempt) {
        let Some(due) = self.address_broadcast_due.filter(|_| attempt > Attempt(1)) else { return };
        if self.node_facts.get_mut(&node).is_some_and(|facts| facts.early_peers.replace(due) != Some(due)) {
            self.send_to_node(node, &self.node_address_list());
        }
    }

    fn node_address_list(&self) -> ToNode {
        let mut nodes: Vec<NodeAddress> = self
            .node_connections
            .keys()
            .filter_map(|node| {
                let (facts, name) = (self.node_facts.get(node)?, self.node_name(*node));
                let fingerprint = self.node_fingerprint(&name, facts);
                Some(NodeAddress { name, address: facts.address.clone(), fingerprint })
            })
            .collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        ToNode::Peers { nodes }
    }

    /// When the peers file is to be checked again.
    pub(crate) fn key_check_due(&self) -> Option<u64> {
        self.listeners.tls.as_ref().map(|_| self.keys.next_check_ns)
    }

    /// Reloads the peers file if it has changed.
    pub(crate) fn reload_peers_file(&mut self) {
        if let Some(Err(why)) =
            self.listeners.tls.as_mut().map(super::listeners::TlsListener::reload_peers_if_changed)
        {
            warn!("{why}");
        }
    }

    /// Checks for changes of the peers file, whoever made them, and for expired keys, and applies both.
    pub(crate) fn poll_key_changes(&mut self) -> Result<(), DaemonError> {
        let now = clock::now();
        if self.key_check_due().is_some_and(|due| due <= now) {
            self.keys.next_check_ns = now.saturating_add(PEERS_FILE_POLL_NS);
            self.reload_peers_file();
            self.remove_job_keys();
            self.journal_key_changes()?;
        }
        self.on_keys_changed();
        Ok(())
    }

    /// Closes connections whose keys are no longer accepted or belong to another peer, and sends the change to the
    /// nodes.
    pub(crate) fn on_keys_changed(&mut self) {
        let Some(peers) =
            self.listeners.tls.as_mut().and_then(super::listeners::TlsListener::take_changed_peers)
        else {
            return;
        };
        if self.leadership.is_some() {
            // The standbys get the change in the next turn.
            self.keys.next_check_ns = 0;
        }
        info!("the peers file has {} keys", peers.iter().count());
        let today = UnixSeconds::now();
        for id in self.connections.ids() {
            let checked = self
                .connections
                .get_mut(id)
                .map(|connection| connection.conn.session().recheck(&peers, today));
            if let Some(Err(error)) = checked {
                let from = self.connections.get(id).map_or("", |connection| connection.from.as_str());
                info!(from, "closing the connection: {error}");
                self.close_later(id, error.to_string());
            }
        }
        let Some(old) = self.keys.sent.take() else { return };
        let new = SentKeySet::new(&peers);
        let change = old.peers.diff(&new.peers);
        self.keys.sent = Some(new);
        if change != PeersChange::default() {
            let PeersChange { removed: gone, lines } = change;
            let message = ToNode::Keys { all: false, revoked: gone, lines };
            let nodes: Vec<NodeId> = self.node_connections.keys().copied().collect();
            nodes.into_iter().for_each(|node| self.send_to_node(node, &message));
        }
    }

    /// Sends a registered node the trusted keys, unless `digest` shows that it has them.
    pub(crate) fn send_keys(&mut self, node: NodeId, digest: [u8; 32]) {
        let Some(tls) = &self.listeners.tls else { return };
        let sent = self.keys.sent.take().unwrap_or_else(|| SentKeySet::new(&tls.peers.peers()));
        if sent.digest != digest {
            self.send_to_node(node, &sent.full_message);
        }
        self.keys.sent = Some(sent);
    }

    /// The fingerprint that identifies a node's port to others: its authenticated key or, for a node on the Unix
    /// socket, the key for its name in the peers file. Empty if that key is no longer trusted.
    pub(crate) fn node_fingerprint(&self, name: &str, facts: &NodeRuntimeInfo) -> String {
        let find = || {
            let peers = self.listeners.tls.as_ref()?.peers.peers();
            let key = match facts.fingerprint.as_str() {
                "" => peers.find_by_name(PeerRole::Node, &PeerName::parse(name).ok()?)?.fingerprint,
                authenticated => KeyFingerprint::parse(authenticated).ok()?,
            };
            peers.check_key(key, &[PeerRole::Node], UnixSeconds::now()).ok()?;
            Some(if facts.fingerprint.is_empty() { key.to_string() } else { facts.fingerprint.clone() })
        };
        find().unwrap_or_default()
    }
}
