//! Which user a connection belongs to, and what it may access: the single rule for streams, results and
//! files. The kernel identifies local processes; a remote command belongs to its key's owner (`owner=` in the
//! peers file), whatever the key's name. If all jobs belong to one user, so does every key.

use dc_net::{PeerIdentity, PeerRole, TrustedPeer};
use nix::unistd::{User, geteuid};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The uid of the user behind a connection; `None` for a node, and for a key without an owner.
fn uid_of_peer(who: &PeerIdentity) -> Option<u32> {
    match who {
        PeerIdentity::Local(who) => Some(who.uid),
        PeerIdentity::Peer(peer) if peer.role == PeerRole::Client => {
            let owner = User::from_name(peer.owner.as_ref()?.as_str()).ok().flatten()?;
            Some(owner.uid.as_raw())
        }
        PeerIdentity::Peer(_) | PeerIdentity::Joiner(_) => None,
    }
}

/// Whether the peer may access a job's directory: only the job's user and root may. `is_multi_user`: jobs belong to
/// several users.
pub(super) fn may_access_job(who: &PeerIdentity, dir: &Path, is_multi_user: bool) -> bool {
    std::fs::symlink_metadata(dir).is_ok_and(|stat| may_access_files_of(who, stat.uid(), is_multi_user))
}

/// Whether the peer may access the files of a job that belongs to `owner`, wherever they are.
pub(super) fn may_access_files_of(who: &PeerIdentity, owner: u32, is_multi_user: bool) -> bool {
    match who {
        PeerIdentity::Peer(_) if !is_multi_user => true,
        _ => uid_of_peer(who).is_some_and(|uid| uid == owner || uid == 0),
    }
}

/// Whether the peer may open an exec session in a job: like [`may_access_job`], but no node may. Only the job's user
/// may run a command there.
pub(super) fn may_open_exec_session(
    who: &PeerIdentity,
    dir: &Path,
    is_multi_user: bool,
    runs_command: bool,
) -> bool {
    let is_owner = || std::fs::symlink_metadata(dir).is_ok_and(|stat| Some(stat.uid()) == uid_of_peer(who));
    match who {
        PeerIdentity::Peer(peer) if peer.role != PeerRole::Client => false,
        PeerIdentity::Peer(_) if !is_multi_user => true,
        _ if runs_command => is_owner(),
        _ => may_access_job(who, dir, is_multi_user),
    }
}

/// Whether the peer may read the output of a job that belongs to `owner`: like [`may_access_files_of`], but no node
/// may.
pub(super) fn may_read_output_of(who: &PeerIdentity, owner: u32, is_multi_user: bool) -> bool {
    let is_command = !matches!(who, PeerIdentity::Peer(peer) if peer.role != PeerRole::Client);
    is_command && may_access_files_of(who, owner, is_multi_user)
}

/// Determines the uid that owns a broadcast file being sent or requested. `claimed_uid`, the owner named by the peer,
/// is trusted from nodes, and from everyone if all jobs belong to one user.
pub(super) fn owner_of_file(who: &PeerIdentity, claimed_uid: u32, is_multi_user: bool) -> Option<u32> {
    if is_node(who) || !is_multi_user { Some(claimed_uid) } else { uid_of_peer(who) }
}

/// Whether the peer is another node's dcd. On the same host: any process that can read all of this dcd's
/// files.
pub(super) fn is_node(who: &PeerIdentity) -> bool {
    match who {
        PeerIdentity::Peer(peer) => peer.role == PeerRole::Node,
        PeerIdentity::Local(who) => who.uid == 0 || who.uid == geteuid().as_raw(),
        PeerIdentity::Joiner(_) => false,
    }
}

/// The name under which a TLS connection counts towards the limit for each user.
pub(super) fn connection_limit_key(peer: &TrustedPeer) -> String {
    match &peer.owner {
        Some(owner) => format!("user {owner}"),
        None => format!("{} {}", peer.role, peer.name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_net::{KeyFingerprint, PeerName, UnixPeerCredentials};

    fn key(role: PeerRole, name: &str, owner: Option<&str>) -> PeerIdentity {
        let name_of = |text: &str| PeerName::parse(text).unwrap();
        let (fingerprint, owner) = (KeyFingerprint([1; 32]), owner.map(name_of));
        PeerIdentity::Peer(TrustedPeer { fingerprint, role, name: name_of(name), not_after: None, owner })
    }

    fn local(uid: u32) -> PeerIdentity {
        PeerIdentity::Local(UnixPeerCredentials { uid, gid: 0, pid: 1 })
    }

    /// Uses root and daemon, which exist on every system: each key is named after one and owned by the other.
    #[test]
    fn key_access_follows_its_owner_not_its_name() {
        let daemon = User::from_name("daemon").unwrap().unwrap().uid.as_raw();
        let dir = Path::new("/");
        let of_daemon = key(PeerRole::Client, "root", Some("daemon"));
        let of_root = key(PeerRole::Client, "daemon", Some("root"));
        // Streams and results of a job that belongs to root.
        assert!(!may_access_job(&of_daemon, dir, true) && may_access_job(&of_root, dir, true));
        assert!(may_access_job(&of_daemon, dir, false), "all is one user's");
        // Files: the owner named by the peer is ignored.
        assert_eq!(owner_of_file(&of_daemon, 0, true), Some(daemon));
        assert_eq!(owner_of_file(&of_root, daemon, true), Some(0));
        assert_eq!(owner_of_file(&of_daemon, 7, false), Some(7));
        // Only nodes may exchange checkpoints.
        assert!(!is_node(&of_root) && is_node(&key(PeerRole::Node, "n1", None)));
        // A key without an owner, or with an unknown one, belongs to no user.
        for nobody in
            [key(PeerRole::Client, "root", None), key(PeerRole::Client, "root", Some("no.such.user"))]
        {
            assert!(!may_access_job(&nobody, dir, true));
            assert_eq!(owner_of_file(&nobody, 0, true), None);
        }
        // A node may not access a user's streams and results.
        assert!(!may_access_job(&key(PeerRole::Node, "root", Some("root")), dir, true));
        assert!(!may_access_job(&of_root, Path::new("/no/such/job"), false));
    }

    #[test]
    fn exec_sessions_exclude_nodes_and_commands_need_the_owner() {
        let dir = tempfile::tempdir().unwrap();
        if geteuid().is_root() {
            std::os::unix::fs::chown(dir.path(), Some(4201), None).unwrap();
        }
        let owner = dir.path().metadata().unwrap().uid();
        let may = |who, is_multi_user| {
            [false, true].map(|runs| may_open_exec_session(&who, dir.path(), is_multi_user, runs))
        };
        for is_multi_user in [true, false] {
            assert_eq!(may(local(owner), is_multi_user), [true, true]);
            assert_eq!(may(local(0), is_multi_user), [true, false]);
            assert_eq!(may(local(owner + 1), is_multi_user), [false, false]);
            assert_eq!(may(key(PeerRole::Node, "n1", None), is_multi_user), [false, false]);
            assert_eq!(may(key(PeerRole::Client, "c", Some("daemon")), is_multi_user), [!is_multi_user; 2]);
        }
    }

    #[test]
    fn output_is_for_its_owner_and_root_and_never_for_nodes() {
        for is_multi_user in [true, false] {
            let may = |who| may_read_output_of(&who, 4201, is_multi_user);
            assert!(may(local(4201)) && may(local(0)) && !may(local(4202)));
            assert!(!may(key(PeerRole::Node, "n1", None)) && !may(key(PeerRole::Submit, "login", None)));
            assert_eq!(may(key(PeerRole::Client, "c", Some("daemon"))), !is_multi_user);
        }
    }

    #[test]
    fn local_peer_is_identified_by_its_socket_credentials() {
        assert_eq!(owner_of_file(&local(4202), 4201, true), Some(4202));
        assert_eq!(owner_of_file(&local(geteuid().as_raw()), 4201, true), Some(4201), "a node tells whose");
        assert_eq!(owner_of_file(&local(4202), 4201, false), Some(4201), "all is one user's");
        for is_multi_user in [true, false] {
            assert!(!may_access_job(&local(4202), Path::new("/"), is_multi_user));
            assert!(may_access_job(&local(0), Path::new("/"), is_multi_user));
        }
    }
}
