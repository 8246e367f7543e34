//! Which user a connection belongs to, and what it may access: the single rule for streams, results and
//! files. The kernel identifies local processes; a remote command belongs to its key's owner (`owner=` in the
//! peers file), whatever the key's name. If all jobs belong to one user, so does every key.

use dc_net::{Identity, Peer, Role};
use nix::unistd::{User, geteuid};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// The user of a connection; `None` for a node, and for a key without an owner.
fn user_of(who: &Identity) -> Option<u32> {
    match who {
        Identity::Local(who) => Some(who.uid),
        Identity::Peer(peer) if peer.role == Role::Client => {
            let owner = User::from_name(peer.owner.as_ref()?.as_str()).ok().flatten()?;
            Some(owner.uid.as_raw())
        }
        Identity::Peer(_) | Identity::Joiner(_) => None,
    }
}

/// Whether the peer may access a job's directory: only the job's user and root may. `is_multi_user`: jobs belong to
/// several users.
pub(super) fn may_have(who: &Identity, dir: &Path, is_by_user: bool) -> bool {
    std::fs::symlink_metadata(dir).is_ok_and(|stat| may_have_files_of(who, stat.uid(), is_by_user))
}

/// Whether the peer may access the files of a job that belongs to `owner`, wherever they are.
pub(super) fn may_have_files_of(who: &Identity, owner: u32, is_by_user: bool) -> bool {
    match who {
        Identity::Peer(_) if !is_by_user => true,
        _ => user_of(who).is_some_and(|uid| uid == owner || uid == 0),
    }
}

/// Whether the peer may open an exec session in a job: like [`may_access_job`], but no node may. Only the job's user
/// may run a command there.
pub(super) fn may_visit(who: &Identity, dir: &Path, is_by_user: bool, runs_command: bool) -> bool {
    let is_owner = || std::fs::symlink_metadata(dir).is_ok_and(|stat| Some(stat.uid()) == user_of(who));
    match who {
        Identity::Peer(peer) if peer.role != Role::Client => false,
        Identity::Peer(_) if !is_by_user => true,
        _ if runs_command => is_owner(),
        _ => may_have(who, dir, is_by_user),
    }
}

/// The owner of a file that is sent or requested; `claimed_uid` is the owner named by the peer. The claim is trusted
/// from nodes, and from everyone if all jobs belong to one user.
pub(super) fn owner_of_file(who: &Identity, said: u32, is_by_user: bool) -> Option<u32> {
    if is_node(who) || !is_by_user { Some(said) } else { user_of(who) }
}

/// Whether the peer is another node's dcd. On the same host: any process that can read all of this dcd's
/// files.
pub(super) fn is_node(who: &Identity) -> bool {
    match who {
        Identity::Peer(peer) => peer.role == Role::Node,
        Identity::Local(who) => who.uid == 0 || who.uid == geteuid().as_raw(),
        Identity::Joiner(_) => false,
    }
}

/// The name under which a TLS connection counts towards the limit for each user.
pub(super) fn counted_for(peer: &Peer) -> String {
    match &peer.owner {
        Some(owner) => format!("user {owner}"),
        None => format!("{} {}", peer.role, peer.name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_net::{Credentials, Fingerprint, Name};

    fn key(role: Role, name: &str, owner: Option<&str>) -> Identity {
        let name_of = |text: &str| Name::parse(text).unwrap();
        let (fingerprint, owner) = (Fingerprint([1; 32]), owner.map(name_of));
        Identity::Peer(Peer { fingerprint, role, name: name_of(name), not_after: None, owner })
    }

    fn local(uid: u32) -> Identity {
        Identity::Local(Credentials { uid, gid: 0, pid: 1 })
    }

    /// Uses root and daemon, which exist on every system: each key is named after one and owned by the other.
    #[test]
    fn a_key_is_its_owners_and_not_whom_it_is_called_after() {
        let daemon = User::from_name("daemon").unwrap().unwrap().uid.as_raw();
        let dir = Path::new("/");
        let of_daemon = key(Role::Client, "root", Some("daemon"));
        let of_root = key(Role::Client, "daemon", Some("root"));
        // Streams and results of a job that belongs to root.
        assert!(!may_have(&of_daemon, dir, true) && may_have(&of_root, dir, true));
        assert!(may_have(&of_daemon, dir, false), "all is one user's");
        // Files: the owner named by the peer is ignored.
        assert_eq!(owner_of_file(&of_daemon, 0, true), Some(daemon));
        assert_eq!(owner_of_file(&of_root, daemon, true), Some(0));
        assert_eq!(owner_of_file(&of_daemon, 7, false), Some(7));
        // Only nodes may exchange checkpoints.
        assert!(!is_node(&of_root) && is_node(&key(Role::Node, "n1", None)));
        // A key without an owner, or with an unknown one, belongs to no user.
        for nobody in [key(Role::Client, "root", None), key(Role::Client, "root", Some("no.such.user"))] {
            assert!(!may_have(&nobody, dir, true));
            assert_eq!(owner_of_file(&nobody, 0, true), None);
        }
        // A node may not access a user's streams and results.
        assert!(!may_have(&key(Role::Node, "root", Some("root")), dir, true));
        assert!(!may_have(&of_root, Path::new("/no/such/job"), false));
    }

    #[test]
    fn only_the_owner_runs_commands_and_no_node_visits() {
        let dir = tempfile::tempdir().unwrap();
        if geteuid().is_root() {
            std::os::unix::fs::chown(dir.path(), Some(4201), None).unwrap();
        }
        let owner = dir.path().metadata().unwrap().uid();
        let may = |who, is_by_user| [false, true].map(|runs| may_visit(&who, dir.path(), is_by_user, runs));
        for is_by_user in [true, false] {
            assert_eq!(may(local(owner), is_by_user), [true, true]);
            assert_eq!(may(local(0), is_by_user), [true, false]);
            assert_eq!(may(local(owner + 1), is_by_user), [false, false]);
            assert_eq!(may(key(Role::Node, "n1", None), is_by_user), [false, false]);
            assert_eq!(may(key(Role::Client, "c", Some("daemon")), is_by_user), [!is_by_user; 2]);
        }
    }

    #[test]
    fn a_process_of_this_host_is_whose_the_kernel_says() {
        assert_eq!(owner_of_file(&local(4202), 4201, true), Some(4202));
        assert_eq!(owner_of_file(&local(geteuid().as_raw()), 4201, true), Some(4201), "a node tells whose");
        assert_eq!(owner_of_file(&local(4202), 4201, false), Some(4201), "all is one user's");
        for is_by_user in [true, false] {
            assert!(!may_have(&local(4202), Path::new("/"), is_by_user));
            assert!(may_have(&local(0), Path::new("/"), is_by_user));
        }
    }
}
