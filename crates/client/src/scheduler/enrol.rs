//! Enrols this user's key, by which nodes and schedulers on other hosts identify the user. A scheduler on this host
//! records the key directly, because the operating system reports whose process asks. On a login host the enrolment
//! proxy has it recorded, and inside a job the node's dcd. The user need not do anything.

use crate::{ClusterError, SchedulerConnection, SchedulerTarget};
use dc_config::ServiceEndpoint;
use dc_model::cluster::{EnrolRequest, FromClient, NodeRow, ToClient};
use dc_net::{
    ClusterId, EnrolError, KeyFingerprint, KeyOwnershipClaim, KeyPair, LocalSocketError, PeerName, PeersFile,
    read_or_create_key, trust_scheduler,
};
use nix::unistd::{User, geteuid};

/// Enrols the user's key before any request to nodes, if one of them is on another host or has a TLS port, and this
/// process reaches the scheduler by its Unix socket. Does nothing if the key is already enrolled.
///
/// # Errors
/// Fails if there is no key and none can be created or enrolled.
pub fn enrol_for_nodes(
    nodes: &[NodeRow],
    connection: &mut SchedulerConnection,
    target: &SchedulerTarget,
) -> Result<(), ClusterError> {
    let needs_key = |node: &NodeRow| {
        node.state.is_placeholder() || !node.address.is_empty() && !node.address.starts_with('/')
    };
    if connection.is_local() && nodes.iter().any(needs_key) {
        return enrol(connection, target);
    }
    // A node that is off may come with any address. A scheduler that cannot enrol has only nodes on its own host.
    if connection.is_local()
        && nodes.iter().any(|node| node.address.is_empty() && node.shown_state().is_placeholder())
    {
        let _ = enrol(connection, target);
    }
    Ok(())
}

/// Enrols a user who has no key, if the leader is on this host, so that a leader on another host can be reached after a
/// fail-over.
pub(crate) fn enrol_for_failover(connection: &mut SchedulerConnection, target: &SchedulerTarget) {
    let has_key = || target.key.exists() && target.peers.exists();
    let has_addresses = target.addresses.iter().any(|place| place.tcp().is_some());
    if connection.is_local() && has_addresses && target.key_of_job.is_none() && !has_key() {
        // Ignore errors: this leader needs no key, and a command that does need one reports why it is missing.
        let _ = enrol(connection, target);
    }
}

/// Loads the key and the peers file for TLS. If one is missing, enrols through the enrolment proxy.
pub(crate) fn load_tls_files(target: &SchedulerTarget) -> Result<(KeyPair, PeersFile), ClusterError> {
    let read = || Ok::<_, ClusterError>((KeyPair::read(&target.key)?, PeersFile::open(&target.peers)?));
    if target.has_node_key {
        return super::node_key::as_owner_of(&target.key, read);
    }
    let missing = match read() {
        Err(error) if error.is_missing_credentials() => error,
        // Another command of the job has created the peers file, and is about to add the scheduler.
        Ok((_, file)) if target.key_of_job.is_some() && file.peers().iter().next().is_none() => {
            ClusterError::NoAnswer { place: target.display_address() }
        }
        other => return other,
    };
    match SchedulerConnection::connect_to_address(
        target,
        ServiceEndpoint::Unix(target.enrolment_socket.clone()),
    ) {
        Ok(mut connection) => {
            enrol(&mut connection, target)?;
            connection.close();
            read()
        }
        // The node's dcd may be restarting.
        Err(error) if target.key_of_job.is_some() => Err(error),
        Err(ClusterError::Local(LocalSocketError::NotListening(_) | LocalSocketError::Guard(_))) => {
            Err(missing)
        }
        Err(error) => Err(error),
    }
}

fn enrol(connection: &mut SchedulerConnection, target: &SchedulerTarget) -> Result<(), ClusterError> {
    let no_name = || ClusterError::Enrol("the user of this process has no name on this host".to_owned());
    let user = User::from_uid(geteuid()).ok().flatten().ok_or_else(no_name)?.name;
    let user = PeerName::parse(&user)
        .map_err(|bad| ClusterError::Enrol(format!("the user's name {} is {bad}", user.escape_debug())))?;
    let failed = |error: EnrolError| ClusterError::Enrol(error.to_string());
    let key = read_or_create_key(&target.key).map_err(failed)?;
    let known_cluster = match PeersFile::open(&target.peers) {
        Ok(file) => file.peers().cluster().0,
        Err(_) => [0; 16],
    };
    let KeyOwnershipClaim { public: public_key, signature } = KeyOwnershipClaim::sign(&key, &user);
    let asked = |request| EnrolRequest {
        request,
        user: String::new(),
        known_cluster,
        public_key,
        signature,
        job: target.key_of_job,
    };
    match connection.round_trip(|request| FromClient::Enrol(Box::new(asked(request))), &())? {
        // The peers file belongs to another cluster: leave it unchanged. Only hosts without the scheduler need one.
        ToClient::Enrolled { cluster, .. } if known_cluster != [0; 16] && known_cluster != cluster => Ok(()),
        ToClient::Enrolled { cluster, scheduler, .. } => {
            trust_scheduler(&target.peers, ClusterId(cluster), KeyFingerprint(scheduler)).map_err(failed)
        }
        _ => connection.unexpected_answer(),
    }
}
