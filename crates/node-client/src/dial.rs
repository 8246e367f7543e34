//! Starts connections to a node's peer port, for all kinds of data transfer.

use crate::client::NodeDialTarget;
use crate::relay::NodeUnreachableError;
use crate::{PEER_PORT_SERVERS, clock, peer_port_settings};
use dc_model::cluster::MessageKindSpec;
use dc_model::cluster::data::DATA_REPLY_KINDS;
use dc_model::cluster::peer::TO_PEER_KINDS;
use dc_net::{
    FrameRuleError, KeyAdmission, LinkConn, LinkError, LinkSession, LocalSocketError, LocalSocketPolicy,
    PeerRole, StreamSocket, UnixSeconds, connect_tcp, dial_local,
};
use std::net::SocketAddr;
use thiserror::Error;

/// Why a node cannot be dialled.
#[derive(Debug, Error)]
pub enum NodeDialError {
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The Unix socket failed.
    #[error(transparent)]
    Local(#[from] LocalSocketError),
    #[error("the node cannot be reached at {to}: {source}")]
    Connect { to: SocketAddr, source: std::io::Error },
    /// Neither the direct connection nor the relay works.
    #[error(transparent)]
    Unreachable(#[from] NodeUnreachableError),
    /// A bug: the message table is inconsistent.
    #[error("internal error: inconsistent message table: {0}")]
    Rules(#[from] FrameRuleError),
}

/// Starts connecting to a node's peer port; blocks only if a relay is used.
pub fn dial(node: &NodeDialTarget) -> Result<LinkConn, NodeDialError> {
    let kinds: Vec<MessageKindSpec> = TO_PEER_KINDS.iter().chain(DATA_REPLY_KINDS).copied().collect();
    dial_with_kinds(node, &kinds)
}

/// Like [`dial`], but accepts only these kinds of messages from the node.
pub(crate) fn dial_with_kinds(
    node: &NodeDialTarget,
    kinds: &[MessageKindSpec],
) -> Result<LinkConn, NodeDialError> {
    let settings = peer_port_settings(PEER_PORT_SERVERS, kinds)?;
    let now = clock::boottime_ns();
    Ok(match node {
        NodeDialTarget::Relayed { to, by, endpoint, key } => {
            let socket = by.connect_to_node(to)?;
            // The handshake timeout starts only once the relay is connected.
            let now = clock::boottime_ns();
            let session = LinkSession::dial(
                endpoint,
                KeyAdmission::only_key(PeerRole::Node, *key),
                settings,
                now,
                UnixSeconds::now(),
            )?;
            LinkConn::new(StreamSocket::Tcp(socket), session)
        }
        NodeDialTarget::Tls { to, endpoint, key } => {
            let session = LinkSession::dial(
                endpoint,
                KeyAdmission::only_key(PeerRole::Node, *key),
                settings,
                now,
                UnixSeconds::now(),
            )?;
            let socket = connect_tcp(*to).map_err(|source| NodeDialError::Connect { to: *to, source })?;
            LinkConn::new(StreamSocket::Tcp(socket), session)
        }
        NodeDialTarget::Local(path) => {
            let (socket, who) = dial_local(path, &LocalSocketPolicy::Daemons)?;
            LinkConn::new(StreamSocket::Unix(socket), LinkSession::local(who, settings, now))
        }
    })
}
