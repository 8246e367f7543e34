//! The other nodes of the cluster, as announced by dcsched, and how to dial them.

use super::trust::TrustedKeys;
use dc_model::cluster::data::NodeAddress;
use dc_net::{KeyFingerprint, PeerRole, TlsEndpoint, UnixSeconds};
use dc_node_client::client::NodeDialTarget;
use std::net::ToSocketAddrs;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How long to wait for dcsched to announce an unknown node: a client may hear of a new node slightly earlier than this
/// node does.
const NODE_ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);

/// The other nodes of the cluster, shared by everything that dials them.
#[derive(Clone, Debug)]
pub(crate) struct KnownNodes(Arc<KnownNodesInner>);

struct KnownNodesInner {
    name: String,
    /// This node's key, and the accepted keys.
    tls: Option<(TlsEndpoint, TrustedKeys)>,
    nodes: Mutex<Vec<NodeAddress>>,
    updated: Condvar,
}

impl std::fmt::Debug for KnownNodesInner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reach").field("name", &self.name).finish_non_exhaustive()
    }
}

impl KnownNodes {
    /// Creates an empty list of nodes. `name` is this node's name; without `tls` only Unix sockets are dialled.
    pub fn new(name: &str, tls: Option<(TlsEndpoint, TrustedKeys)>) -> Self {
        Self(Arc::new(KnownNodesInner {
            name: name.to_owned(),
            tls,
            nodes: Mutex::default(),
            updated: Condvar::new(),
        }))
    }

    pub fn own_name(&self) -> &str {
        &self.0.name
    }

    fn nodes(&self) -> MutexGuard<'_, Vec<NodeAddress>> {
        // The list is only replaced as a whole, so a panic cannot leave it inconsistent.
        self.0.nodes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the nodes announced by dcsched.
    pub fn set(&self, mut nodes: Vec<NodeAddress>) {
        nodes.retain(|node| !node.address.is_empty());
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        *self.nodes() = nodes;
        self.0.updated.notify_all();
    }

    /// All other nodes, in a ring sorted by name that starts after this node.
    pub fn other_nodes_in_ring_order(&self) -> Vec<NodeAddress> {
        let (before, after): (Vec<_>, Vec<_>) = self
            .nodes()
            .iter()
            .filter(|node| node.name != self.0.name)
            .cloned()
            .partition(|node| node.name < self.0.name);
        after.into_iter().chain(before).collect()
    }

    pub fn find_by_address(&self, address: &str) -> Option<NodeAddress> {
        self.nodes().iter().find(|node| node.address == address).cloned()
    }

    /// Looks up a node by name, waiting briefly for dcsched to announce it.
    fn await_announced(&self, name: &str) -> Option<NodeAddress> {
        let is_missing = |nodes: &mut Vec<NodeAddress>| !nodes.iter().any(|node| node.name == name);
        let waited = self.0.updated.wait_timeout_while(self.nodes(), NODE_ANNOUNCE_TIMEOUT, is_missing);
        let (nodes, _) = waited.unwrap_or_else(PoisonError::into_inner);
        nodes.iter().find(|node| node.name == name).cloned()
    }

    /// How to dial a node; `None` if it is unknown or its key is not accepted. Only the name is used from
    /// `node`: addresses come from dcsched, so a command cannot make this node connect to anything else.
    pub fn dial_target(&self, node: &NodeAddress) -> Option<NodeDialTarget> {
        let node = self.await_announced(&node.name)?;
        if node.address.starts_with('/') {
            return Some(NodeDialTarget::Local(node.address.into()));
        }
        let (endpoint, trust) = self.0.tls.as_ref()?;
        let key = KeyFingerprint::parse(&node.fingerprint).ok()?;
        trust.peers().check_key(key, &[PeerRole::Node], UnixSeconds::now()).ok()?;
        let to = node.address.to_socket_addrs().ok()?.next()?;
        Some(NodeDialTarget::Tls { to, endpoint: endpoint.clone(), key })
    }
}
