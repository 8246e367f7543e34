//! The local socket: which users may connect, and which existing files at its path are replaced.

use super::*;
use std::os::unix::fs::{PermissionsExt, symlink};

fn mode_of(path: &Path) -> u32 {
    std::fs::symlink_metadata(path).unwrap().permissions().mode() & 0o7777
}

#[test]
fn both_ends_get_peer_credentials_from_kernel() {
    let tmp = tempfile::tempdir().unwrap();
    let path = tmp.path().join("s");
    let listener = LocalListener::bind(&path, LocalSocketPolicy::Own).unwrap();
    assert_eq!(mode_of(&path), 0o600);
    assert!(listener.accept().unwrap().is_none());
    let (_stream, server) = dial_local(&path, &LocalSocketPolicy::Own).unwrap();
    let (_other, client) = listener.accept().unwrap().unwrap();
    let me = UnixPeerCredentials {
        uid: geteuid().as_raw(),
        gid: nix::unistd::getegid().as_raw(),
        pid: nix::unistd::getpid().as_raw(),
    };
    assert_eq!((server, client), (me, me));
    drop(listener);
    assert!(!path.exists(), "its name goes with it");
    assert_eq!(
        dial_local(&path, &LocalSocketPolicy::Own).unwrap_err(),
        LocalSocketError::NotListening(path.clone())
    );
    let open = LocalListener::bind(&path, LocalSocketPolicy::Everyone).unwrap();
    assert_eq!(mode_of(&path), 0o666);
    assert!(!tmp.path().join("s.new").exists());
    drop(open);
}

#[test]
fn bind_replaces_stale_socket_but_not_live_one() {
    let tmp = tempfile::tempdir().unwrap();
    let path = tmp.path().join("s");
    // The state after kill -9: both names exist, and no lock is held.
    drop(UnixListener::bind(&path).unwrap());
    drop(UnixListener::bind(tmp.path().join("s.new")).unwrap());
    assert!(path.exists());
    let listener = LocalListener::bind(&path, LocalSocketPolicy::Own).unwrap();
    let error = LocalListener::bind(&path, LocalSocketPolicy::Own).unwrap_err();
    assert_eq!(error, LocalSocketError::InUse(path.clone()));
    dial_local(&path, &LocalSocketPolicy::Own).unwrap();
    assert!(listener.accept().unwrap().is_some());
    // A socket of another process at the same path is not removed.
    std::fs::remove_file(&path).unwrap();
    let other = UnixListener::bind(&path).unwrap();
    drop(listener);
    assert!(path.exists());
    drop(other);
}

#[test]
fn bind_refuses_to_replace_file_or_symlink() {
    let tmp = tempfile::tempdir().unwrap();
    let path = tmp.path().join("s");
    std::fs::write(&path, "precious").unwrap();
    assert_eq!(
        LocalListener::bind(&path, LocalSocketPolicy::Own).unwrap_err(),
        LocalSocketError::NotSocket(path.clone())
    );
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "precious");
    std::fs::remove_file(&path).unwrap();
    symlink("elsewhere", &path).unwrap();
    assert_eq!(
        LocalListener::bind(&path, LocalSocketPolicy::Own).unwrap_err(),
        LocalSocketError::NotSocket(path)
    );
}

#[test]
fn bind_refuses_writable_or_symlinked_directory() {
    let tmp = tempfile::tempdir().unwrap();
    let dir = tmp.path().join("d");
    std::fs::create_dir(&dir).unwrap();
    symlink("d", tmp.path().join("l")).unwrap();
    let error = LocalListener::bind(&tmp.path().join("l/s"), LocalSocketPolicy::Own).unwrap_err();
    assert_eq!(error, LocalSocketError::Symlink(tmp.path().join("l")));
    for mode in [0o777, 0o1777, 0o770] {
        std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(mode)).unwrap();
        let error = LocalListener::bind(&dir.join("s"), LocalSocketPolicy::Own).unwrap_err();
        assert!(matches!(&error, LocalSocketError::Guard(UntrustedFileError::Mode { .. })), "{error}");
    }
    std::fs::set_permissions(&dir, std::fs::Permissions::from_mode(0o755)).unwrap();
    std::fs::set_permissions(tmp.path(), std::fs::Permissions::from_mode(0o777)).unwrap();
    let error = LocalListener::bind(&dir.join("s"), LocalSocketPolicy::Own).unwrap_err();
    assert!(error.to_string().contains("other users can create sockets in it"), "{error}");
    std::fs::set_permissions(tmp.path(), std::fs::Permissions::from_mode(0o700)).unwrap();
    LocalListener::bind(&dir.join("s"), LocalSocketPolicy::Own).unwrap();
}

#[test]
fn only_the_name_of_a_socket_is_limited() {
    let tmp = tempfile::tempdir().unwrap();
    let long = tmp.path().join("x".repeat(100));
    let error = LocalListener::bind(&long, LocalSocketPolicy::Own).unwrap_err();
    assert!(matches!(error, LocalSocketError::TooLong(_)));
    assert!(matches!(dial_local(&long, &LocalSocketPolicy::Own), Err(LocalSocketError::TooLong(_))));
    let deep = long.join("x".repeat(NAME_BYTES_MAX));
    assert!(matches!(dial_local(&deep, &LocalSocketPolicy::Own), Err(LocalSocketError::NotListening(_))));
    nix::unistd::mkdir(&long, Mode::S_IRWXU).unwrap();
    let listener = LocalListener::bind(&deep, LocalSocketPolicy::Own).unwrap();
    dial_local(&deep, &LocalSocketPolicy::Own).unwrap();
    assert!(listener.accept().unwrap().is_some());
}

#[test]
fn local_policy_allows_expected_users() {
    let me = geteuid().as_raw();
    for (policy, uid, allowed) in [
        (LocalSocketPolicy::Own, 0, true),
        (LocalSocketPolicy::Own, me, true),
        (LocalSocketPolicy::Own, me + 1, false),
        (LocalSocketPolicy::Daemons, 54_321, false),
        (LocalSocketPolicy::Daemons, 0, true),
        (LocalSocketPolicy::Everyone, me + 7, true),
        (LocalSocketPolicy::Everyone, OVERFLOW_UID, me == OVERFLOW_UID),
        (LocalSocketPolicy::Everyone, u32::MAX, false),
    ] {
        assert_eq!(policy.allows(uid), allowed, "{policy:?} {uid}");
    }
}

/// Uses a real process of another user, which only root can start.
#[test]
fn unknown_user_is_refused() {
    if !geteuid().is_root() {
        dc_test_support::skip!("needs root: a client of another user");
        return;
    }
    let tmp = tempfile::tempdir().unwrap();
    std::fs::set_permissions(tmp.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
    let path = tmp.path().join("s");
    let listener = LocalListener::bind(&path, LocalSocketPolicy::Everyone).unwrap();
    let connect_as = |uid: u32| {
        use std::os::unix::process::CommandExt as _;
        let script = "import socket,sys; s=socket.socket(socket.AF_UNIX); s.connect(sys.argv[1]); s.recv(1)";
        std::process::Command::new("python3")
            .args(["-c", script])
            .arg(&path)
            .uid(uid)
            .gid(uid)
            .stderr(std::process::Stdio::null())
            .spawn()
    };
    for (uid, allowed) in [(54_321, true), (OVERFLOW_UID, false)] {
        let Ok(mut child) = connect_as(uid) else {
            dc_test_support::skip!("needs python3: a client of another user");
            return;
        };
        let mut ready = [nix::poll::PollFd::new(listener.as_fd(), nix::poll::PollFlags::POLLIN)];
        let polled = nix::poll::poll(&mut ready, nix::poll::PollTimeout::from(30_000_u16)).unwrap();
        assert_eq!(polled, 1, "nobody connected");
        match listener.accept() {
            Ok(Some((_, found))) => assert!(allowed && found.uid == uid && found.pid == child.id() as i32),
            Err(LocalSocketError::User { uid: found, .. }) => assert!(!allowed && found == uid),
            other => panic!("{other:?}"),
        }
        child.wait().unwrap();
    }
}
