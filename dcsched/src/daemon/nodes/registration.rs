//! Checks the registration of a node, and links its connection to the id that the core gives it.

use super::journal_position::OLD_COPY_MESSAGE;
use super::self_drain::MissingHardware;
use super::{NodeLinks, NodeRuntimeInfo};
use crate::daemon::net::authorization::{Permission, Principal, is_authorized};
use crate::daemon::net::connections::{ConnectionId, Connections, PeerConnection, PeerKind};
use crate::daemon::settings::DaemonSettings;
use dc_model::cluster::ToNode;
use dc_model::cluster::node::{KillMode, NodeRegisterMessage};
use dc_model::wire::EnforcedLimits;
use dc_net::PeerName;
use dc_sys::files::escaped;
use dcsched_core::cluster::{Cluster, DuplicateNode, NodeId, NodeRegistration};
use tracing::{info, warn};

/// Checks that a peer may be a node of this name. An error says why the registration is refused.
pub fn check_identity(peer: &PeerConnection, own_uid: u32, name: &str) -> Result<(), String> {
    if peer.peer_kind != PeerKind::Unknown {
        return Err("a node may register only once on a connection".to_owned());
    }
    if !matches!(peer.principal, Some(principal) if is_authorized(own_uid, principal, Permission::Register, None))
    {
        return Err(format!(
            "{} may not {}: only root's and the scheduler's own processes may, by the socket",
            peer.from,
            Permission::Register.action_phrase()
        ));
    }
    if PeerName::parse(name).is_err() {
        return Err(format!("{} is not a valid node name", escaped(name)));
    }
    match &peer.key_name {
        Some(of_key) if of_key != name => {
            Err(format!("a node calls itself {name}, and has the key of {of_key}: one of them is wrong"))
        }
        None if peer.principal == Some(Principal::Node) => {
            Err("a node without a name in the peers file".to_owned())
        }
        _ => Ok(()),
    }
}

pub fn check_epoch_seen_by_node(register: &NodeRegisterMessage, epoch: u32) -> Result<(), String> {
    if register.epoch_seen > epoch {
        return Err(format!(
            "node {} has seen epoch {} of this cluster's scheduler, and this is epoch {epoch}: {OLD_COPY_MESSAGE}",
            register.name, register.epoch_seen,
        ));
    }
    Ok(())
}

/// The part of a registration that the core gets.
pub fn registration_for_core(register: &NodeRegisterMessage) -> Box<NodeRegistration> {
    Box::new(NodeRegistration {
        name: register.name.clone(),
        incarnation: register.incarnation,
        uptime_ns: register.up_ns,
        topology: register.topology.clone(),
        speed_permille: register.speed_permille,
        memory_max_bytes: register.memory_max_bytes,
        devices: register.devices.clone(),
    })
}

impl NodeLinks {
    /// Refuses a dcd whose node name is in use. Logs that once, and returns the reason.
    pub fn refuse_duplicate_node(
        &mut self,
        connections: &Connections,
        core: &Cluster,
        connection: ConnectionId,
        registration: &NodeRegistration,
        duplicate: DuplicateNode,
    ) -> String {
        let name = &registration.name;
        let Some(node) = core.tables().node_by_name(name) else { return String::new() };
        let first = match self.node_connections.get(&node).and_then(|first| connections.get(*first)) {
            Some(peer) => &peer.from,
            None => "a dcd that is not connected",
        };
        // Each key belongs to one name.
        let rename = match connections.key_name(connection) {
            Some(_) => "join with a name and a key of its own",
            None => "have a --name of its own",
        };
        let facts = self.node_facts.entry(node).or_default();
        if facts.logged_duplicates.insert(registration.incarnation.state_dir_id) {
            warn!(
                node = name,
                from = connections.origin(connection),
                "refused a node: another dcd has this name, {first}; if both are to run, one must {rename}"
            );
        }
        match duplicate {
            DuplicateNode::IsConnected => format!(
                "node name {name} is in use by another dcd ({first}): this one must {rename}, or the \
                 other must be stopped"
            ),
            DuplicateNode::HasLease => format!(
                "node {name} had another state directory or boot, and its old ranks may run until its \
                 lease ends: this dcd is accepted then; if there are two nodes, one must {rename}"
            ),
        }
    }

    pub fn existing_node_connection(&self, core: &Cluster, name: &str) -> Option<ConnectionId> {
        if let Some(node) = core.tables().node_by_name(name)
            && let Some(connection) = self.node_connections.get(&node)
        {
            return Some(*connection);
        }
        self.registering.get(name).copied()
    }

    /// Notes that a connection waits for its node's id. Call before the core gets the registration.
    pub fn begin_registration(
        &mut self,
        connections: &Connections,
        connection: ConnectionId,
        register: &NodeRegisterMessage,
    ) {
        self.registering.insert(register.name.clone(), connection);
        info!(
            node = register.name,
            from = connections.origin(connection),
            cores = register.topology.cores.len(),
            start = register.incarnation.start_count,
            kill = ?register.kill,
            synthetic = register.synthetic,
            dcd = %escaped(&register.version),
            "a node registers"
        );
        if register.kill == KillMode::Subreaper {
            warn!(
                node = register.name,
                "the node has no control groups: a process that forks fast may survive its job"
            );
        }
    }

    /// Sends a newly accepted node its id and the lease terms. Returns the digest of the keys that it knows.
    pub fn send_welcome(
        &mut self,
        connections: &mut Connections,
        settings: &DaemonSettings,
        epoch: u32,
        name: &str,
        node: NodeId,
    ) -> Option<[u8; 32]> {
        let connection = *self.registering.get(name)?;
        let keys_digest = connections.mark_registered(connection, node)?;
        self.node_connections.insert(node, connection);
        let welcome = ToNode::Welcome {
            epoch,
            node: node.0,
            lease_ms: settings.lease_ms(),
            heartbeat_ms: settings.heartbeat_ms(),
        };
        connections.send_to_node(connection, &welcome);
        connections.send_to_node(connection, &ToNode::Terms(settings.core.lease_terms));
        Some(keys_digest)
    }

    /// Keeps what a node has said about itself, after the core has got its registration. Returns its id if it was
    /// accepted.
    pub fn finish_registration(
        &mut self,
        connections: &mut Connections,
        connection: ConnectionId,
        register: NodeRegisterMessage,
    ) -> Option<NodeId> {
        self.registering.remove(&register.name);
        let node = connections.node(connection)?;
        let state_dir_id = register.incarnation.state_dir_id;
        let limits = register.limits;
        let facts = NodeRuntimeInfo {
            enforced: Some(EnforcedLimits { cores: limits.cpuset, memory: limits.memory }),
            address: register.address,
            fingerprint: connections.key_fingerprint(connection),
            load_centi: register.load_centi,
            threads: register.topology.cores.iter().map(|core| core.cpus.len() as u32).sum(),
            state_dir_id,
            missing_hardware: MissingHardware::from_report(&register.missing_hardware),
            ..NodeRuntimeInfo::default()
        };
        if let Some(old) = self.node_facts.insert(node, facts)
            && old.state_dir_id != state_dir_id
        {
            // A new state directory numbers its starters anew, and their reports would look like repeats.
            self.last_forwarded_reports.retain(|(_, sender, _), _| *sender != node);
        }
        self.schedule_address_broadcast();
        Some(node)
    }
}
