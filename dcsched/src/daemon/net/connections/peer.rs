//! Who is at the other end of a connection: its authenticated identity, whether it is a node or a client, and the limits
//! on each user's connections.

use super::{ConnectionId, Connections, NodeConnectionInfo, PeerKind};
use crate::daemon::net::authorization::Principal;
use crate::daemon::settings::DaemonSettings;
use dc_model::format::plural;
use dc_net::{PeerIdentity, PeerRole, TrustedPeer, TrustedPeers, UnixSeconds};
use dcsched_core::cluster::{JobId, NodeId};
use tracing::info;

/// Returns the principal that a key of the peers file stands for, or why the key has no rights here.
fn principal_of_key(key: &TrustedPeer, settings: &DaemonSettings) -> Result<Principal, String> {
    match key.role {
        PeerRole::Node if key.owner.is_some() && !settings.is_single_user => Err(format!(
            "node {} is restricted to one user (owner= in the peers file), and this scheduler \
             gives every node to all users",
            key.name
        )),
        PeerRole::Node => Ok(Principal::Node),
        PeerRole::Submit if settings.is_single_user => {
            Err(format!("{} vouches for users, and this cluster is one user's", key.name))
        }
        PeerRole::Submit => Ok(Principal::SubmitHost),
        _ if settings.is_single_user => Ok(Principal::Remote(settings.own_uid)),
        _ => uid_of_key_owner(key).map(Principal::Remote),
    }
}

fn uid_of_key_owner(key: &TrustedPeer) -> Result<u32, String> {
    let Some(owner) = &key.owner else {
        return Err(format!(
            "the key of {} has no owner= in the peers file, so it has no rights: an operator must trust it again with --owner USER",
            key.name
        ));
    };
    match nix::unistd::User::from_name(owner.as_str()) {
        Ok(Some(user)) => Ok(user.uid.as_raw()),
        Ok(None) => Err(format!(
            "the key of {} belongs to user {owner}, whom this host does not know: the account must exist on the scheduler's host",
            key.name
        )),
        Err(errno) => Err(format!("user {owner} cannot be looked up: {}", errno.desc())),
    }
}

fn connection_limit_text(max: u64, setting: &str) -> String {
    let noun = plural(max, "connection", "connections");
    format!("a user may have {max} {noun} ({setting} in dc.toml): end other commands first")
}

impl Connections {
    /// Records the identity of a peer that has authenticated, and applies the connection limits. An error is the reason
    /// to close the connection.
    pub fn on_authenticated(
        &mut self,
        connection: ConnectionId,
        identity: &PeerIdentity,
        settings: &DaemonSettings,
    ) -> Result<(), String> {
        let principal = match identity {
            PeerIdentity::Local(credentials) => Principal::Local(credentials.uid),
            PeerIdentity::Peer(key) => principal_of_key(key, settings)?,
            PeerIdentity::Joiner(_) => return Ok(()),
        };
        if let Some(peer) = self.table.get_mut(connection) {
            peer.principal = Some(principal);
            if let PeerIdentity::Peer(key) = identity {
                let holder = match principal {
                    Principal::Remote(uid) => format!("user {uid}"),
                    _ => format!("{} {}", key.role, key.name),
                };
                let counted = peer.conn.count_for_user(&holder);
                counted.map_err(|why| format!("{why} (connections_from_one_max of dc.toml)"))?;
                peer.key_name = Some(key.name.as_str().to_owned());
                peer.from = format!("{} ({} {})", peer.from, key.role, key.name);
            }
        }
        self.count_user_connection(connection, principal, settings)
    }

    fn count_user_connection(
        &mut self,
        connection: ConnectionId,
        principal: Principal,
        settings: &DaemonSettings,
    ) -> Result<(), String> {
        let Some(uid) = principal.uid() else { return Ok(()) };
        let of_user = self.by_user.entry(uid).or_default();
        if let Some(max) = settings.site_policy.connections_per_user_max
            && of_user.len() as u64 >= max
        {
            return Err(connection_limit_text(max, "limits.connections"));
        }
        let local_max = settings.connection_limits.per_user_max;
        if principal == Principal::Local(uid) && self.table.local_count_of(uid) > local_max {
            return Err(connection_limit_text(local_max as u64, "connections_from_one_max"));
        }
        of_user.insert(connection);
        Ok(())
    }

    /// Whether all connected clients belong to the same user.
    pub fn has_one_connected_user(&self) -> bool {
        self.by_user.len() <= 1
    }

    /// Closes the connections whose keys are no longer accepted, or belong to another peer.
    pub fn recheck_keys(&mut self, trusted: &TrustedPeers) {
        let today = UnixSeconds::now();
        for connection in self.table.ids() {
            if let Some(peer) = self.table.get_mut(connection)
                && let Err(error) = peer.conn.session().recheck(trusted, today)
            {
                info!(from = peer.from.as_str(), "closing the connection: {error}");
                self.close_later(connection, error.to_string());
            }
        }
    }

    /// Describes a connection's peer for the log; empty if it is closed.
    pub fn origin(&self, connection: ConnectionId) -> &str {
        match self.table.get(connection) {
            Some(peer) => &peer.from,
            None => "",
        }
    }

    /// The name of a remote peer's key in the peers file.
    pub fn key_name(&self, connection: ConnectionId) -> Option<&str> {
        self.table.get(connection)?.key_name.as_deref()
    }

    /// The node with whose key a command has connected.
    pub fn name_of_node_key(&self, connection: ConnectionId) -> Option<&str> {
        match self.table.get(connection)?.principal {
            Some(Principal::Node) => self.key_name(connection),
            _ => None,
        }
    }

    /// The fingerprint of a peer's authenticated key; empty for a local process.
    pub fn key_fingerprint(&mut self, connection: ConnectionId) -> String {
        let Some(peer) = self.table.get_mut(connection) else { return String::new() };
        match peer.conn.session().identity() {
            Some(PeerIdentity::Peer(key)) => key.fingerprint.to_string(),
            _ => String::new(),
        }
    }

    /// Notes that a peer has sent a client's message, and returns its principal. An error is the reason to close the
    /// connection.
    pub fn identify_client(&mut self, connection: ConnectionId) -> Result<Principal, &'static str> {
        let peer = self.table.get_mut(connection).ok_or("the connection is closed")?;
        match peer.peer_kind {
            PeerKind::Unknown | PeerKind::Client => peer.peer_kind = PeerKind::Client,
            PeerKind::Registering(_) | PeerKind::Node(..) => {
                return Err("a node sent a message that only clients may send");
            }
        }
        peer.principal.ok_or("the user is unknown")
    }

    /// Records the job that a client claims to run in, and the index of its array task.
    pub fn set_enclosing_job(&mut self, connection: ConnectionId, job: JobId, task: Option<u32>) {
        if let Some(peer) = self.table.get_mut(connection) {
            peer.in_job = Some((job, task));
        }
    }

    pub fn enclosing_job(&self, connection: ConnectionId) -> Option<(JobId, Option<u32>)> {
        self.table.get(connection)?.in_job
    }

    /// The index of the array task that a client claims to run in.
    pub fn enclosing_task(&self, connection: ConnectionId) -> Option<u32> {
        let (_, task) = self.enclosing_job(connection)?;
        task
    }

    pub fn mark_registering(&mut self, connection: ConnectionId, info: NodeConnectionInfo) {
        if let Some(peer) = self.table.get_mut(connection) {
            peer.peer_kind = PeerKind::Registering(info);
        }
    }

    /// Gives a registering connection its node's id. Returns the digest of the keys that the node knows.
    pub fn mark_registered(&mut self, connection: ConnectionId, node: NodeId) -> Option<[u8; 32]> {
        let peer = self.table.get_mut(connection)?;
        let PeerKind::Registering(info) = peer.peer_kind.clone() else { return None };
        let keys_digest = info.keys_digest;
        peer.peer_kind = PeerKind::Node(node, info);
        Some(keys_digest)
    }

    /// The node that has registered on a connection.
    pub fn node(&self, connection: ConnectionId) -> Option<NodeId> {
        self.table.get(connection)?.node()
    }
}
