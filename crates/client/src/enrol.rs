//! Enrols this user's key, by which nodes and schedulers on other hosts identify the user. A scheduler on this host
//! records the key directly, because the operating system reports whose process asks. On a login host the enrolment
//! proxy has it recorded, and inside a job the node's dcd. The user need not do anything.

use crate::{ClusterError, Connection, Target};
use dc_config::Place;
use dc_model::cluster::{Enrol, FromClient, NodeRow, ToClient};
use dc_net::{
    Claim, ClusterId, EnrolError, Fingerprint, KeyPair, LocalError, Name, PeersFile, key_or_make,
    know_scheduler,
};
use nix::unistd::{User, geteuid};

/// Enrols the user's key before any request to nodes, if one of them is on another host or has a TLS port, and this
/// process reaches the scheduler by its Unix socket. Does nothing if the key is already enrolled.
///
/// # Errors
/// Fails if there is no key and none can be created or enrolled.
pub fn enrol_for(
    nodes: &[NodeRow],
    connection: &mut Connection,
    target: &Target,
) -> Result<(), ClusterError> {
    let wants_key =
        |node: &NodeRow| node.state.is_future() || !node.address.is_empty() && !node.address.starts_with('/');
    if connection.is_local() && nodes.iter().any(wants_key) { enrol(connection, target) } else { Ok(()) }
}

/// On the leader's host, enrols a user who has no key, so that the next leader can be reached too.
pub(super) fn for_other_leaders(connection: &mut Connection, target: &Target) {
    let has_key = || target.key.exists() && target.peers.exists();
    let has_addresses = target.places.iter().any(|place| place.tcp().is_some());
    if connection.is_local() && has_addresses && target.key_of_job.is_none() && !has_key() {
        // Ignore errors: this leader needs no key, and a command that does need one reports why it is missing.
        let _ = enrol(connection, target);
    }
}

/// Loads the key and the peers file for TLS. If one is missing, enrols through the enrolment proxy.
pub(super) fn files(target: &Target) -> Result<(KeyPair, PeersFile), ClusterError> {
    let read = || Ok::<_, ClusterError>((KeyPair::read(&target.key)?, PeersFile::open(&target.peers)?));
    let missing = match read() {
        Err(error) if error.is_without_files() => error,
        // Another command of the job has created the peers file, and is about to add the scheduler.
        Ok((_, file)) if target.key_of_job.is_some() && file.peers().iter().next().is_none() => {
            ClusterError::Silent { place: target.shown() }
        }
        other => return other,
    };
    match Connection::dial_one(target, Place::Unix(target.vouches.clone())) {
        Ok(mut connection) => {
            enrol(&mut connection, target)?;
            connection.close();
            read()
        }
        // The node's dcd may be restarting.
        Err(error) if target.key_of_job.is_some() => Err(error),
        Err(ClusterError::Local(LocalError::Nobody(_) | LocalError::Guard(_))) => Err(missing),
        Err(error) => Err(error),
    }
}

fn enrol(connection: &mut Connection, target: &Target) -> Result<(), ClusterError> {
    let no_name = || ClusterError::Enrol("the user of this process has no name on this host".to_owned());
    let user = User::from_uid(geteuid()).ok().flatten().ok_or_else(no_name)?.name;
    let user = Name::parse(&user)
        .map_err(|bad| ClusterError::Enrol(format!("the user's name {} is {bad}", user.escape_debug())))?;
    let failed = |error: EnrolError| ClusterError::Enrol(error.to_string());
    let key = key_or_make(&target.key).map_err(failed)?;
    let knows = PeersFile::open(&target.peers).map_or([0; 16], |file| file.peers().cluster().0);
    let Claim { public, signature } = Claim::sign(&key, &user);
    let asked =
        |request| Enrol { request, user: String::new(), knows, public, signature, job: target.key_of_job };
    match connection.ask(|request| FromClient::Enrol(Box::new(asked(request))), &())? {
        // The peers file belongs to another cluster: leave it unchanged. Only hosts without the scheduler need one.
        ToClient::Enrolled { cluster, .. } if knows != [0; 16] && knows != cluster => Ok(()),
        ToClient::Enrolled { cluster, scheduler, .. } => {
            know_scheduler(&target.peers, ClusterId(cluster), Fingerprint(scheduler)).map_err(failed)
        }
        _ => connection.unexpected(),
    }
}
