//! Direct connections to nodes, through their peer ports.

use crate::{ClusterError, SchedulerTarget};
use dc_config::{HostPort, ServiceEndpoint};
use dc_model::JobUuid;
use dc_model::cluster::NodeRow;
use dc_model::wire::OutputPosition;
use dc_net::{KeyFingerprint, KeyPair, LinkError, TlsEndpoint};
use dc_node_client::client::{JobStreamClient, NodeDialTarget};
use dc_node_client::relay::RelayDialer;

use std::collections::BTreeMap;
use std::net::ToSocketAddrs;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use thiserror::Error;

/// Why a node cannot be connected to, in one line.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{0}")]
pub struct NodeUnreachable(pub String);

/// Opens connections to nodes. Calls may block while connecting.
pub trait NodeConnector: Send + Sync {
    /// Connects to the output and input streams of a job's ranks on a node. Output resumes after the position `have`.
    fn open_streams(
        &self,
        node: &NodeRow,
        job: JobUuid,
        have: Option<OutputPosition>,
    ) -> Result<JobStreamClient, NodeUnreachable>;

    /// Resolves a node's address, and how to connect to it.
    fn resolve_address(&self, node: &NodeRow) -> Result<NodeDialTarget, NodeUnreachable>;
}

/// The nodes as last reported by the scheduler. Clones share the list, so other threads see its updates.
#[derive(Clone, Default, Debug)]
pub struct SharedNodeList(Arc<Mutex<BTreeMap<u32, NodeRow>>>);

impl SharedNodeList {
    fn rows(&self) -> MutexGuard<'_, BTreeMap<u32, NodeRow>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn set<'a>(&self, rows: impl Iterator<Item = &'a NodeRow>) {
        *self.rows() = rows.map(|row| (row.number, row.clone())).collect();
    }

    #[must_use]
    pub fn get(&self) -> BTreeMap<u32, NodeRow> {
        self.rows().clone()
    }

    fn latest_row(&self, node: &NodeRow) -> NodeRow {
        self.rows().get(&node.number).unwrap_or(node).clone()
    }
}

/// Connects to each node at the address that the scheduler has reported last. A dcd without a fixed port has another
/// address after a restart.
pub struct LatestAddressConnector {
    connector: Arc<dyn NodeConnector>,
    nodes: SharedNodeList,
}

impl LatestAddressConnector {
    #[must_use]
    pub fn new(connector: Arc<dyn NodeConnector>, nodes: SharedNodeList) -> Self {
        Self { connector, nodes }
    }
}

impl NodeConnector for LatestAddressConnector {
    fn open_streams(
        &self,
        node: &NodeRow,
        job: JobUuid,
        have: Option<OutputPosition>,
    ) -> Result<JobStreamClient, NodeUnreachable> {
        self.connector.open_streams(&self.nodes.latest_row(node), job, have)
    }

    fn resolve_address(&self, node: &NodeRow) -> Result<NodeDialTarget, NodeUnreachable> {
        self.connector.resolve_address(&self.nodes.latest_row(node))
    }
}

fn own_endpoint(target: &SchedulerTarget) -> Result<TlsEndpoint, ClusterError> {
    let pair = KeyPair::read(&target.key)?;
    TlsEndpoint::new(&pair).map_err(|error| ClusterError::Link {
        place: target.display_address(),
        source: LinkError::Tls(error.to_string()),
    })
}

/// The [`NodeConnector`] for real nodes: connects by Unix socket, by TLS, or through a relay.
pub struct SocketNodeConnector {
    own_endpoint: Option<TlsEndpoint>,
    relay: Option<Arc<RelayDialer>>,
}

impl SocketNodeConnector {
    /// Creates a connector, with this user's key if there is one. `on_relayed` is called once, with the relay's
    /// address, when a node can be reached only through the relay.
    ///
    /// # Errors
    /// Fails if the scheduler is reached only by TLS and there is no key.
    pub fn new(
        target: &SchedulerTarget,
        on_relayed: impl Fn(&str) + Send + Sync + 'static,
    ) -> Result<Self, ClusterError> {
        let needs_key = target.addresses.iter().all(|place| matches!(place, ServiceEndpoint::Tcp(_)));
        let own = match own_endpoint(target) {
            Ok(own) => Some(own),
            Err(error) if needs_key => return Err(error),
            // Without a key, nodes of this host are still reached by their sockets.
            Err(_) => None,
        };
        let relay = target.relay.as_ref().zip(own.as_ref());
        let relay =
            relay.map(|(at, own)| Arc::new(RelayDialer::new(at.to_string(), own.clone(), on_relayed)));
        Ok(Self { own_endpoint: own, relay })
    }
}

impl NodeConnector for SocketNodeConnector {
    fn open_streams(
        &self,
        node: &NodeRow,
        job: JobUuid,
        have: Option<OutputPosition>,
    ) -> Result<JobStreamClient, NodeUnreachable> {
        JobStreamClient::dial(&self.resolve_address(node)?, job, have)
            .map_err(|error| NodeUnreachable(error.to_string()))
    }

    fn resolve_address(&self, node: &NodeRow) -> Result<NodeDialTarget, NodeUnreachable> {
        let failed = |text: String| NodeUnreachable(text);
        if node.address.is_empty() {
            return Err(failed("it has no port for commands: the log of its dcd says why".to_owned()));
        }
        let place = ServiceEndpoint::parse(&node.address, Path::new("/"));
        match place.map_err(|_| failed("it has no peer port".to_owned()))? {
            ServiceEndpoint::Unix(path) => Ok(NodeDialTarget::Local(path)),
            ServiceEndpoint::Tcp(HostPort { host, port }) => {
                let endpoint = self.own_endpoint.clone();
                let endpoint = endpoint
                    .ok_or_else(|| failed("this command has no key to authenticate with".to_owned()))?;
                // The node's fingerprint comes from the scheduler, so the node need not be in this client's peers
                // file.
                let key = match node.fingerprint.as_str() {
                    "" => Err("the scheduler has no trusted key for the node: it has to join (dcsched \
                         token, dcd join)"
                        .to_owned()),
                    text => KeyFingerprint::parse(text).map_err(|error| error.to_string()),
                };
                let key = key.map_err(failed)?;
                if let Some(by) = self.relay.clone() {
                    return Ok(NodeDialTarget::Relayed { to: node.address.clone(), by, endpoint, key });
                }
                let found =
                    (host.as_str(), port).to_socket_addrs().map_err(|error| failed(error.to_string()))?;
                let to = found.into_iter().next().ok_or_else(|| failed(format!("{host} has no address")))?;
                Ok(NodeDialTarget::Tls { to, endpoint, key })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SchedulerAddressSource;

    #[test]
    fn no_key_is_needed_beside_a_scheduler_that_also_has_a_port() {
        let var = |name: &str| (name == "HOME").then(|| "/nonexistent".into());
        let connects = |addresses| {
            let (named, dirs) =
                (SchedulerAddressSource::FromOption(addresses), dc_config::UserDirs::from_variables(var));
            let target = SchedulerTarget::find(named, &dirs, var, Path::new("/")).unwrap().unwrap();
            SocketNodeConnector::new(&target, |_| {}).is_ok()
        };
        assert!(connects("/socket,head:7700") && !connects("head:7700"));
    }
}
