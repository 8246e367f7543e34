//! Sends nodes the addresses of the other nodes and the keys to accept at their ports, so that data passes directly
//! between nodes.

use super::nodes::NodeFacts;
use super::{Daemon, Failed, clock};
use dc_model::Attempt;
use dc_model::cluster::ToNode;
use dc_model::cluster::data::NodeAddress;
use dc_net::{Fingerprint, Name, Peers, PeersChange, Role, UnixSeconds};
use dcsched_core::cluster::NodeId;
use tracing::{info, warn};

/// Delay after a change, so that a thousand nodes that register together cause one broadcast.
const SOON_NS: u64 = 200_000_000;
/// How often the peers file is checked for changes by other processes, in ns.
const LOOK_NS: u64 = 1_000_000_000;
/// Roles accepted at a node's port. The scheduler's key is in the node's own peers file.
const AT_NODES: [Role; 3] = [Role::Node, Role::Client, Role::Submit];

/// The keys sent to nodes, and when the peers file is checked next.
#[derive(Default)]
pub(super) struct Keys {
    told: Option<Told>,
    look_ns: u64,
}

/// The keys last sent to nodes. The message is built once for all nodes.
struct Told {
    peers: Peers,
    digest: [u8; 32],
    all: ToNode,
}

impl Told {
    fn new(peers: &Peers) -> Self {
        let peers = peers.with_roles(&AT_NODES);
        let lines = peers.iter().map(ToString::to_string).collect();
        let all = ToNode::Keys { all: true, gone: Vec::new(), lines };
        Self { digest: peers.digest(), all, peers }
    }
}

impl Daemon {
    /// Schedules an address broadcast after a node has connected or disconnected.
    pub(super) fn on_nodes_changed(&mut self) {
        self.peers_due.get_or_insert(clock::now().saturating_add(SOON_NS));
    }

    /// Skips the delay, because a job needs checkpoints from nodes that may have just registered.
    pub(super) fn tell_peers_at_once(&mut self) {
        self.peers_due = self.peers_due.map(|_| 0);
        self.maybe_tell_peers();
    }

    /// Sends all nodes each other's addresses, if that is due.
    pub(super) fn maybe_tell_peers(&mut self) {
        if self.peers_due.is_none_or(|due| due > clock::now()) {
            return;
        }
        self.peers_due = None;
        let (all, message): (Vec<_>, _) = (self.by_node.keys().copied().collect(), self.peer_list());
        all.into_iter().for_each(|node| self.send_node(node, &message));
    }

    /// Call before a launch. A node that has just come back needs the other nodes' addresses to find its checkpoints.
    pub(super) fn send_peers_for_restart(&mut self, node: NodeId, attempt: Attempt) {
        let Some(due) = self.peers_due.filter(|_| attempt > Attempt(1)) else { return };
        if self.facts.get_mut(&node).is_some_and(|facts| facts.early_peers.replace(due) != Some(due)) {
            self.send_node(node, &self.peer_list());
        }
    }

    fn peer_list(&self) -> ToNode {
        let mut nodes: Vec<NodeAddress> = self
            .by_node
            .keys()
            .filter_map(|node| {
                let (facts, name) = (self.facts.get(node)?, self.node_name(*node));
                let fingerprint = self.key_of_node(&name, facts);
                Some(NodeAddress { name, address: facts.address.clone(), fingerprint })
            })
            .collect();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        ToNode::Peers { nodes }
    }

    /// When the peers file is to be checked again.
    pub(super) fn keys_due(&self) -> Option<u64> {
        self.listeners.tls.as_ref().map(|_| self.keys.look_ns)
    }

    /// Reloads the peers file if it has changed.
    pub(super) fn look_at_peers_file(&mut self) {
        if let Some(Err(why)) = self.listeners.tls.as_mut().map(super::listeners::TlsListener::look_at_file) {
            warn!("{why}");
        }
    }

    /// Acts on a change of the peers, whoever made it, and on the expiry of a key.
    pub(super) fn look_at_keys(&mut self) -> Result<(), Failed> {
        let now = clock::now();
        if self.keys_due().is_some_and(|due| due <= now) {
            self.keys.look_ns = now.saturating_add(LOOK_NS);
            self.look_at_peers_file();
            self.remove_job_keys();
            self.share_keys()?;
        }
        self.on_keys_changed();
        Ok(())
    }

    /// Closes connections whose keys are no longer accepted or belong to another peer, and sends the change to the
    /// nodes.
    pub(super) fn on_keys_changed(&mut self) {
        let Some(peers) = self.listeners.tls.as_mut().and_then(super::listeners::TlsListener::news) else {
            return;
        };
        if self.leading.is_some() {
            // The standbys get the change in the next turn.
            self.keys.look_ns = 0;
        }
        info!("the peers file has {} keys", peers.iter().count());
        let today = UnixSeconds::now();
        for id in self.links.ids() {
            let checked = self.links.get_mut(id).map(|link| link.conn.session().recheck(&peers, today));
            if let Some(Err(error)) = checked {
                let from = self.links.get(id).map_or("", |link| link.from.as_str());
                info!(from, "closing the connection: {error}");
                self.doom(id, error.to_string());
            }
        }
        let Some(old) = self.keys.told.take() else { return };
        let new = Told::new(&peers);
        let change = old.peers.change_to(&new.peers);
        self.keys.told = Some(new);
        if change != PeersChange::default() {
            let PeersChange { gone, lines } = change;
            let message = ToNode::Keys { all: false, gone, lines };
            let nodes: Vec<NodeId> = self.by_node.keys().copied().collect();
            nodes.into_iter().for_each(|node| self.send_node(node, &message));
        }
    }

    /// Sends a registered node the trusted keys, unless `digest` shows that it has them.
    pub(super) fn tell_keys(&mut self, node: NodeId, digest: [u8; 32]) {
        let Some(tls) = &self.listeners.tls else { return };
        let told = self.keys.told.take().unwrap_or_else(|| Told::new(&tls.peers.peers()));
        if told.digest != digest {
            self.send_node(node, &told.all);
        }
        self.keys.told = Some(told);
    }

    /// The fingerprint that identifies a node's port to others: its authenticated key or, for a node on the Unix
    /// socket, the key for its name in the peers file. Empty if that key is no longer trusted.
    pub(super) fn key_of_node(&self, name: &str, facts: &NodeFacts) -> String {
        let find = || {
            let peers = self.listeners.tls.as_ref()?.peers.peers();
            let key = match facts.fingerprint.as_str() {
                "" => peers.named(Role::Node, &Name::parse(name).ok()?)?.fingerprint,
                proved => Fingerprint::parse(proved).ok()?,
            };
            peers.check(key, &[Role::Node], UnixSeconds::now()).ok()?;
            Some(if facts.fingerprint.is_empty() { key.to_string() } else { facts.fingerprint.clone() })
        };
        find().unwrap_or_default()
    }
}
