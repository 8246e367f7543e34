//! Direct connections to nodes, through their peer ports.

use crate::{ClusterError, Target};
use dc_config::{HostPort, Place};
use dc_model::JobUuid;
use dc_model::cluster::NodeRow;
use dc_model::wire::OutputAt;
use dc_net::{Endpoint, Fingerprint, KeyPair, LinkError};
use dc_node_client::client::{NodeAt, Stream};
use dc_node_client::relay::Relay;
use nix::unistd::User;
use std::net::ToSocketAddrs;
use std::path::Path;
use std::sync::Arc;
use thiserror::Error;

/// Why a node cannot be connected to, in one line.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
#[error("{0}")]
pub struct Unreached(pub String);

/// Opens connections to nodes. Calls may block while connecting.
pub trait Reach: Send + Sync {
    /// Connects to the output and input streams of a job's ranks on a node. Output resumes after the position `have`.
    fn streams(&self, node: &NodeRow, job: JobUuid, have: Option<OutputAt>) -> Result<Stream, Unreached>;

    /// Resolves a node's address, and how to connect to it.
    fn at(&self, node: &NodeRow) -> Result<NodeAt, Unreached>;
}

fn own(target: &Target) -> Result<Endpoint, ClusterError> {
    let pair = KeyPair::read(&target.key)?;
    Endpoint::new(&pair).map_err(|error| ClusterError::Link {
        place: target.shown(),
        source: LinkError::Tls(error.to_string()),
    })
}

/// The [`NodeConnector`] for real nodes: connects by Unix socket, by TLS, or through a relay.
pub struct Nodes {
    own: Option<Endpoint>,
    relay: Option<Arc<Relay>>,
    users: Vec<u32>,
}

impl Nodes {
    /// Creates a connector, with this user's key if there is one. `on_relayed` is called once, with the relay's
    /// address, when a node can be reached only through the relay.
    ///
    /// # Errors
    /// Fails if the scheduler is reached by TLS and there is no key.
    pub fn of(target: &Target, told: impl Fn(&str) + Send + Sync + 'static) -> Result<Self, ClusterError> {
        let needs_key = target.places.iter().any(|place| matches!(place, Place::Tcp(_)));
        let own = match own(target) {
            Ok(own) => Some(own),
            Err(error) if needs_key => return Err(error),
            // Without a key, nodes of this host are still reached by their sockets.
            Err(_) => None,
        };
        let users = User::from_name("dc").ok().flatten().map(|user| user.uid.as_raw());
        let relay = target.relay.as_ref().zip(own.as_ref());
        let relay = relay.map(|(at, own)| Arc::new(Relay::new(at.to_string(), own.clone(), told)));
        Ok(Self { own, relay, users: users.into_iter().collect() })
    }
}

impl Reach for Nodes {
    fn streams(&self, node: &NodeRow, job: JobUuid, have: Option<OutputAt>) -> Result<Stream, Unreached> {
        Stream::dial(&self.at(node)?, job, have).map_err(|error| Unreached(error.to_string()))
    }

    fn at(&self, node: &NodeRow) -> Result<NodeAt, Unreached> {
        let failed = |text: String| Unreached(text);
        if node.address.is_empty() {
            return Err(failed("it has no port for commands: the log of its dcd says why".to_owned()));
        }
        let place = Place::parse(&node.address, Path::new("/"));
        match place.map_err(|_| failed("it has no peer port".to_owned()))? {
            Place::Unix(path) => Ok(NodeAt::Local(path, self.users.clone())),
            Place::Tcp(HostPort { host, port }) => {
                let endpoint = self.own.clone();
                let endpoint = endpoint
                    .ok_or_else(|| failed("this command has no key to authenticate with".to_owned()))?;
                // The node's fingerprint comes from the scheduler, so the node need not be in this client's peers
                // file.
                let key = match node.fingerprint.as_str() {
                    "" => Err("the scheduler has no trusted key for the node: it has to join (dcsched \
                         token, dcd join)"
                        .to_owned()),
                    text => Fingerprint::parse(text).map_err(|error| error.to_string()),
                };
                let key = key.map_err(failed)?;
                if let Some(by) = self.relay.clone() {
                    return Ok(NodeAt::Relayed { to: node.address.clone(), by, endpoint, key });
                }
                let found =
                    (host.as_str(), port).to_socket_addrs().map_err(|error| failed(error.to_string()))?;
                let to = found.into_iter().next().ok_or_else(|| failed(format!("{host} has no address")))?;
                Ok(NodeAt::Tls { to, endpoint, key })
            }
        }
    }
}
