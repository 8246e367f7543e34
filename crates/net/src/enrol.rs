//! Creates the key and peers files together: for a new cluster, for a member that joined, and at once for a
//! single-user cluster, whose scheduler, nodes and client all belong to that user.

use crate::fingerprint::KeyFingerprint;
use crate::guarded::UntrustedFileError;
use crate::keys::{KeyFileError, KeyPair};
use crate::names::{ClusterId, PeerName, PeerRole};
use crate::peers::{PeersFile, PeersFileError, TrustedPeer};
use dc_sys::files::{FileError, FileOp, OpenDir, escaped};
use nix::sys::stat::stat;
use nix::unistd::{Gid, Uid, User, geteuid, initgroups, setgid, setgroups, setuid};
use std::ffi::CString;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Why the key or peers file could not be created.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum EnrolError {
    #[error(transparent)]
    Key(#[from] KeyFileError),
    #[error(transparent)]
    Peers(#[from] PeersFileError),
    #[error(transparent)]
    File(#[from] FileError),
    /// The existing peers file belongs to another cluster.
    #[error("{} belongs to cluster {found}, not to {expected}: move it away, or name another file", escaped(.path))]
    Cluster { path: PathBuf, found: ClusterId, expected: ClusterId },
}

/// Creates a directory and its missing parents, with mode 0700, durably; existing ones are left as they are.
pub fn make_dirs(path: &Path) -> Result<(), FileError> {
    let missing: Vec<&Path> =
        path.ancestors().take_while(|dir| !dir.as_os_str().is_empty() && !dir.exists()).collect();
    for dir in missing.into_iter().rev() {
        match OpenDir::create_new(dir, 0o700) {
            // Another process made it meanwhile.
            Err(error) if error.is_already_exists() => {}
            other => drop(other?),
        }
    }
    Ok(())
}

/// If root works on another user's state, switches to that user permanently: the user's daemon could neither
/// read nor replace files owned by root. Call it while the process has a single thread. If `path` does not
/// exist, the nearest existing directory above it determines the user.
pub fn switch_to_owner_of(path: &Path) -> Result<(), FileError> {
    if !geteuid().is_root() {
        return Ok(());
    }
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let Some(found) = path.ancestors().find_map(|path| stat(path).ok()) else { return Ok(()) };
    if found.st_uid == 0 {
        return Ok(());
    }
    let uid = Uid::from_raw(found.st_uid);
    let user = User::from_uid(uid).ok().flatten();
    let gid = user.as_ref().map_or(Gid::from_raw(found.st_gid), |user| user.gid);
    let name = user.and_then(|user| CString::new(user.name).ok());
    let groups = name.map_or_else(|| setgroups(&[gid]), |name| initgroups(&name, gid));
    let all = groups.and_then(|()| setgid(gid)).and_then(|()| setuid(uid));
    all.map_err(|errno| FileError::os(FileOp::Open, &path, errno))
}

/// Reads a member's key, or creates it and its directory.
pub fn read_or_create_key(path: &Path) -> Result<KeyPair, EnrolError> {
    if let Some(dir) = path.parent() {
        make_dirs(dir)?;
    }
    Ok(KeyPair::read_or_create(path)?)
}

/// Opens a cluster's peers file, or creates it and its directory.
///
/// # Errors
/// When it can be neither opened nor created, or belongs to another cluster.
pub fn open_or_create_peers(path: &Path, cluster: ClusterId) -> Result<PeersFile, EnrolError> {
    if let Some(dir) = path.parent() {
        make_dirs(dir)?;
    }
    let file = match PeersFile::open(path) {
        Err(PeersFileError::Missing(_)) => match PeersFile::create(path, cluster) {
            // Another process made it meanwhile.
            Err(PeersFileError::Guard(UntrustedFileError::File(error))) if error.is_already_exists() => {
                PeersFile::open(path)?
            }
            other => other?,
        },
        other => other?,
    };
    check_cluster(path, &file, cluster)?;
    Ok(file)
}

fn check_cluster(path: &Path, file: &PeersFile, expected: ClusterId) -> Result<(), EnrolError> {
    let found = file.peers().cluster();
    if found == expected {
        Ok(())
    } else {
        Err(EnrolError::Cluster { path: path.to_owned(), found, expected })
    }
}

/// Checks that the peers file, if it exists, is readable and belongs to `cluster`, so that [`trust_scheduler`] will not
/// fail on it. Nothing is written.
pub fn check_peers_file_cluster(path: &Path, cluster: ClusterId) -> Result<(), EnrolError> {
    match PeersFile::open(path) {
        Err(PeersFileError::Missing(_)) => Ok(()),
        file => check_cluster(path, &file?, cluster),
    }
}

/// Adds a key to the peers file, unless it is already listed with this role and name.
///
/// # Errors
/// When the key or the name is taken, or the file cannot be replaced.
pub fn trust_if_absent(
    peers: &mut PeersFile,
    role: PeerRole,
    name: &PeerName,
    fingerprint: KeyFingerprint,
) -> Result<(), PeersFileError> {
    let is_there = peers.peers().get(fingerprint).is_some_and(|peer| (peer.role, &peer.name) == (role, name));
    if is_there {
        return Ok(());
    }
    match peers.try_add(TrustedPeer { fingerprint, role, name: name.clone(), not_after: None, owner: None }) {
        // Another process wrote it meanwhile.
        Err(PeersFileError::KeyTaken { role: found, name: of, .. }) if (found, &of) == (role, name) => Ok(()),
        other => other,
    }
}

/// Records in a member's peers file its cluster and the scheduler's key. Keys of other schedulers are kept.
pub fn trust_scheduler(path: &Path, cluster: ClusterId, scheduler: KeyFingerprint) -> Result<(), EnrolError> {
    let mut peers = open_or_create_peers(path, cluster)?;
    if peers.peers().get(scheduler).is_some_and(|peer| peer.role == PeerRole::Scheduler) {
        return Ok(());
    }
    // If the scheduler's key was replaced, the old key still has the name.
    let names = (1..).map(|n| if n == 1 { "scheduler".to_owned() } else { format!("scheduler-{n}") });
    let names = names.filter_map(|name| PeerName::parse(&name).ok());
    let free = names.into_iter().find(|name| peers.peers().find_by_name(PeerRole::Scheduler, name).is_none());
    free.map_or(Ok(()), |name| Ok(trust_if_absent(&mut peers, PeerRole::Scheduler, &name, scheduler)?))
}

/// Creates the files of a new cluster's scheduler: its key, and the peers file with its own line. Existing
/// files are kept, so that an interrupted run can be repeated.
pub fn create_cluster_files(
    cluster: ClusterId,
    name: &PeerName,
    key: &Path,
    peers: &Path,
) -> Result<(KeyFingerprint, PeersFile), EnrolError> {
    let fingerprint = read_or_create_key(key)?.fingerprint();
    let mut peers = open_or_create_peers(peers, cluster)?;
    trust_if_absent(&mut peers, PeerRole::Scheduler, name, fingerprint)?;
    Ok((fingerprint, peers))
}

/// Paths of a single-user cluster's keys, below its state directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SingleUserKeyPaths {
    pub scheduler: PathBuf,
    /// Each node's key, in the order of the names: `DIR/nodes/NAME/key`.
    pub nodes: Vec<PathBuf>,
    pub client: PathBuf,
    /// The peers file that all of them share: `DIR/peers`.
    pub peers: PathBuf,
}

impl SingleUserKeyPaths {
    /// Creates the keys of a scheduler, of nodes and of a client, and one peers file that lists them all,
    /// below a directory of mode 0700. Existing keys and lines are kept.
    pub fn create_keys(
        dir: &Path,
        cluster: ClusterId,
        scheduler: &PeerName,
        nodes: &[PeerName],
        client: &PeerName,
    ) -> Result<Self, EnrolError> {
        let this = Self {
            scheduler: dir.join("key"),
            nodes: nodes.iter().map(|name| dir.join("nodes").join(name.as_str()).join("key")).collect(),
            client: dir.join("client").join("key"),
            peers: dir.join("peers"),
        };
        let (_, mut peers) = create_cluster_files(cluster, scheduler, &this.scheduler, &this.peers)?;
        trust_if_absent(
            &mut peers,
            PeerRole::Client,
            client,
            read_or_create_key(&this.client)?.fingerprint(),
        )?;
        for (name, key) in nodes.iter().zip(&this.nodes) {
            trust_if_absent(&mut peers, PeerRole::Node, name, read_or_create_key(key)?.fingerprint())?;
        }
        Ok(this)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    fn name(text: &str) -> PeerName {
        PeerName::parse(text).unwrap()
    }

    #[test]
    fn single_user_key_creation_is_idempotent() {
        let tmp = tempfile::tempdir().unwrap();
        let dir = tmp.path().join("a/b");
        let cluster = ClusterId([7; 16]);
        let nodes = [name("n1"), name("n2")];
        let made =
            SingleUserKeyPaths::create_keys(&dir, cluster, &name("s"), &nodes[..1], &name("ann")).unwrap();
        assert_eq!(std::fs::metadata(&dir).unwrap().permissions().mode() & 0o777, 0o700);
        let first = std::fs::read_to_string(&made.peers).unwrap();
        assert_eq!(first.lines().count(), 4, "{first}");
        assert_eq!(
            SingleUserKeyPaths::create_keys(&dir, cluster, &name("s"), &nodes[..1], &name("ann")).unwrap(),
            made
        );
        assert_eq!(std::fs::read_to_string(&made.peers).unwrap(), first, "and nothing is written twice");
        let more = SingleUserKeyPaths::create_keys(&dir, cluster, &name("s"), &nodes, &name("ann")).unwrap();
        let peers = PeersFile::open(&more.peers).unwrap().peers();
        for (path, role) in [
            (&more.scheduler, PeerRole::Scheduler),
            (&more.nodes[1], PeerRole::Node),
            (&more.client, PeerRole::Client),
        ] {
            let key = KeyPair::read(path).unwrap().fingerprint();
            assert_eq!(peers.get(key).map(|peer| peer.role), Some(role), "{}", path.display());
        }
    }

    #[test]
    fn files_of_other_cluster_or_name_are_refused() {
        let tmp = tempfile::tempdir().unwrap();
        let path = tmp.path().join("peers");
        let (one, other) = (ClusterId([1; 16]), ClusterId([2; 16]));
        PeersFile::create(&path, one).unwrap();
        let error = open_or_create_peers(&path, other).unwrap_err();
        assert!(matches!(error, EnrolError::Cluster { .. }), "{error}");
        let (key, names) = (tmp.path().join("key"), [name("s"), name("t")]);
        create_cluster_files(one, &names[0], &key, &path).unwrap();
        let error = create_cluster_files(one, &names[1], &key, &path).unwrap_err();
        assert!(matches!(error, EnrolError::Peers(PeersFileError::KeyTaken { .. })), "{error}");
        assert!(make_dirs(&key.join("below")).is_err(), "a file is no directory");
    }
}
