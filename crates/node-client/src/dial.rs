//! Starts connections to a node's peer port, for all kinds of data transfer.

use crate::client::NodeAt;
use crate::relay::Unreachable;
use crate::{DIALLED, clock, settings};
use dc_model::cluster::Kind;
use dc_model::cluster::data::TO_DATA;
use dc_model::cluster::peer::TO_PEER;
use dc_net::{
    Admission, BadRule, Conn, LinkError, LocalError, LocalPolicy, Role, Session, Socket, UnixSeconds,
    connect_tcp, dial_local,
};
use std::net::SocketAddr;
use thiserror::Error;

/// Why a node cannot be dialled.
#[derive(Debug, Error)]
pub enum DialError {
    #[error(transparent)]
    Link(#[from] LinkError),
    /// The Unix socket failed.
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error("the node cannot be reached at {to}: {source}")]
    Connect { to: SocketAddr, source: std::io::Error },
    /// Neither the direct connection nor the relay works.
    #[error(transparent)]
    Unreachable(#[from] Unreachable),
    /// A bug: the message table is inconsistent.
    #[error("internal error: inconsistent message table: {0}")]
    Rules(#[from] BadRule),
}

/// Starts connecting; blocks only for a relay.
pub fn dial(node: &NodeAt) -> Result<Conn, DialError> {
    let kinds: Vec<Kind> = TO_PEER.iter().chain(TO_DATA).copied().collect();
    dial_for(node, &kinds)
}

/// Like [`dial`], but accepts only these kinds of messages from the node.
pub(crate) fn dial_for(node: &NodeAt, kinds: &[Kind]) -> Result<Conn, DialError> {
    let settings = settings(DIALLED, kinds)?;
    let now = clock::boottime_ns();
    Ok(match node {
        NodeAt::Relayed { to, by, endpoint, key } => {
            let socket = by.socket(to)?;
            // The handshake timeout starts only once the relay is connected.
            let now = clock::boottime_ns();
            let session = Session::dial(
                endpoint,
                Admission::only(Role::Node, *key),
                settings,
                now,
                UnixSeconds::now(),
            )?;
            Conn::new(Socket::Tcp(socket), session)
        }
        NodeAt::Tls { to, endpoint, key } => {
            let session = Session::dial(
                endpoint,
                Admission::only(Role::Node, *key),
                settings,
                now,
                UnixSeconds::now(),
            )?;
            let socket = connect_tcp(*to).map_err(|source| DialError::Connect { to: *to, source })?;
            Conn::new(Socket::Tcp(socket), session)
        }
        NodeAt::Local(path, users) => {
            let (socket, who) = dial_local(path, &LocalPolicy::Listed(users.clone()))?;
            Conn::new(Socket::Unix(socket), Session::local(who, settings, now))
        }
    })
}
