//! The peers file: every malformed line is reported with its position; valid files survive parsing and
//! writing.

use super::*;
use proptest::prelude::*;
use std::os::unix::fs::PermissionsExt;

fn key(n: u8) -> KeyFingerprint {
    KeyFingerprint([n; 32])
}

fn peer(role: PeerRole, name: &str, n: u8) -> TrustedPeer {
    TrustedPeer {
        fingerprint: key(n),
        role,
        name: PeerName::parse(name).unwrap(),
        not_after: None,
        owner: None,
    }
}

fn parse(text: &str) -> Result<TrustedPeers, TextParseError> {
    TrustedPeers::parse(Path::new("/c/peers"), text.as_bytes())
}

const CLUSTER: &str = "cluster 000102030405060708090a0b0c0d0e0f\n";

#[test]
fn malformed_peers_line_reports_its_position() {
    let k = key(1);
    for (text, expected) in [
        (String::new(), "1:1: the line `cluster …` is missing"),
        ("# only this\n".to_owned(), "1:1: the line `cluster …` is missing"),
        (format!("node a {k}\n"), "1:1: the first line must be `cluster`"),
        ("cluster 0001\n".to_owned(), "1:9: `0001` is not 32 hexadecimal digits"),
        (format!("{CLUSTER}nodes a {k}\n"), "2:1: `nodes` is not a role"),
        (format!("{CLUSTER}\n  node /a {k}\n"), "3:8: `/a` is not a name"),
        (format!("{CLUSTER}node a dc:aaaa\n"), "2:8: `dc:aaaa` is not a fingerprint"),
        (format!("{CLUSTER}node a\n"), "2:7: a line is a role, a name and a fingerprint"),
        (format!("{CLUSTER}node a {k} never\n"), "2:76: `never` is not known here: not-after=…, owner=…"),
        (
            format!("{CLUSTER}node a {k} not-after=2027-02-29T00:00:00Z\n"),
            "2:86: `2027-02-29T00:00:00Z` is not a time",
        ),
        (
            format!("{CLUSTER}node a {k} owner=a not-after=2027-02-28T00:00:00Z\n"),
            "2:84: `not-after=` appears twice or out of order",
        ),
        (format!("{CLUSTER}node a {k} owner=a owner=b\n"), "2:84: `owner=` appears twice"),
        (format!("{CLUSTER}node a {k} owner=\n"), "2:82: `` is not a name"),
        (format!("{CLUSTER}node a {k}\nclient b {k}\n"), "3:10: the key dc:aeaq"),
        (format!("{CLUSTER}node a {k}\nnode a {}\n", key(2)), "3:6: node a is trusted already"),
        (format!("{CLUSTER}node a {k}"), "2:75: the last line has no newline"),
        (format!("{CLUSTER}node\ta {k}\n"), "2:5: a control character"),
        (format!("{CLUSTER}node a {k}\r\n"), "2:75: a control character"),
        (format!("{CLUSTER}node a\u{202e}b {k}\n"), "2:6: `a\\u{202e}b` is not a name"),
    ] {
        let error = parse(&text).unwrap_err().to_string();
        assert!(error.starts_with(&format!("/c/peers:{expected}")), "{text:?}\n{error}");
    }
    let error = TrustedPeers::parse(Path::new("p\n"), b"clus\xff").unwrap_err();
    assert_eq!(error.to_string(), "p\\n:1:5: this is not UTF-8 text");
}

#[test]
fn key_must_be_listed_in_its_role_and_unexpired() {
    let mut peers = TrustedPeers::new(ClusterId([0; 16]));
    let end = UnixSeconds(1_000);
    peers.add(peer(PeerRole::Node, "n1", 1)).unwrap();
    peers.add(TrustedPeer { not_after: Some(end), ..peer(PeerRole::Scheduler, "s", 2) }).unwrap();
    peers.add(peer(PeerRole::Client, "n1", 3)).unwrap();
    let now = UnixSeconds(999);
    for (n, role) in [(1, PeerRole::Node), (2, PeerRole::Scheduler), (3, PeerRole::Client)] {
        for wanted in PeerRole::ALL {
            let found = peers.check_key(key(n), &[wanted], now);
            if wanted == role {
                assert_eq!(found.unwrap().fingerprint, key(n));
            } else {
                assert!(matches!(found, Err(KeyRejection::Role { role: has, .. }) if has == role));
            }
        }
        peers.check_key(key(n), &PeerRole::ALL, now).unwrap();
        assert!(peers.check_key(key(n), &[], now).is_err());
    }
    assert!(matches!(peers.check_key(key(2), &PeerRole::ALL, end), Err(KeyRejection::Expired { .. })));
    assert_eq!(peers.check_key(key(9), &PeerRole::ALL, now), Err(KeyRejection::Unknown(key(9))));
}

#[test]
fn edits_keep_comments_and_are_seen_by_others() {
    let tmp = tempfile::tempdir().unwrap();
    let path = tmp.path().join("peers");
    assert!(matches!(PeersFile::open(&path), Err(PeersFileError::Missing(_))));
    let mut one = PeersFile::create(&path, ClusterId([3; 16])).unwrap();
    assert!(PeersFile::create(&path, ClusterId([4; 16])).is_err(), "never over another");
    one.try_add(peer(PeerRole::Node, "n1", 1)).unwrap();
    let mut two = PeersFile::open(&path).unwrap();
    assert!(!two.reload_if_changed().unwrap());
    one.try_add(TrustedPeer {
        owner: Some(PeerName::parse("ann").unwrap()),
        ..peer(PeerRole::Node, "n2", 2)
    })
    .unwrap();
    // An edit by another process is kept, even if it was not read yet.
    two.try_add(peer(PeerRole::Client, "c", 3)).unwrap();
    assert_eq!(two.peers().iter().count(), 3);
    assert!(one.reload_if_changed().unwrap());
    assert_eq!(one.peers(), two.peers());

    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, format!("# ours\n{text}\n# the end\n")).unwrap();
    assert!(!one.reload_if_changed().unwrap(), "another stamp, the same peers");
    assert_eq!(one.try_remove(key(1)).unwrap().name.as_str(), "n1");
    assert!(matches!(one.try_remove(key(1)), Err(PeersFileError::NotFound { .. })));
    let text = std::fs::read_to_string(&path).unwrap();
    assert!(text.starts_with("# ours\ncluster 03") && text.ends_with("\n# the end\n"), "{text}");
    assert!(!text.contains("n1") && text.contains("n2") && text.contains("owner=ann"), "{text}");
    assert!(matches!(one.try_add(peer(PeerRole::Client, "c", 7)), Err(PeersFileError::NameTaken { .. })));
    assert!(matches!(one.try_add(peer(PeerRole::Client, "d", 3)), Err(PeersFileError::KeyTaken { .. })));
    assert_eq!(std::fs::read_to_string(&path).unwrap(), text, "what failed changed nothing");

    std::fs::write(&path, "rubbish\n").unwrap();
    let before = one.peers();
    assert!(matches!(one.reload_if_changed(), Err(PeersFileError::Text(_))));
    assert_eq!(one.peers(), before, "the old content stands");
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o666)).unwrap();
    assert!(matches!(one.reload_if_changed(), Err(PeersFileError::Guard(UntrustedFileError::Mode { .. }))));
}

#[test]
fn concurrent_peers_edits_are_all_kept() {
    let tmp = tempfile::tempdir().unwrap();
    let path = tmp.path().join("peers");
    PeersFile::create(&path, ClusterId([3; 16])).unwrap();
    std::thread::scope(|scope| {
        for n in 0..8 {
            let path = &path;
            scope.spawn(move || {
                let mut file = PeersFile::open(path).unwrap();
                for i in 0..4 {
                    file.try_add(peer(PeerRole::Node, &format!("n{n}-{i}"), n * 4 + i)).unwrap();
                }
            });
        }
    });
    assert_eq!(PeersFile::open(&path).unwrap().peers().iter().count(), 32);
}

fn any_peer() -> impl Strategy<Value = TrustedPeer> {
    let name = "[A-Za-z0-9_][A-Za-z0-9._-]{0,63}".prop_map(|text| PeerName::parse(&text).unwrap());
    let owner = prop::option::of("[a-z]{1,8}".prop_map(|text| PeerName::parse(&text).unwrap()));
    let end = prop::option::of((0..250_000_000_000_u64).prop_map(UnixSeconds));
    (any::<[u8; 32]>(), 0..4_usize, name, end, owner).prop_map(|(key, role, name, not_after, owner)| {
        TrustedPeer { fingerprint: KeyFingerprint(key), role: PeerRole::ALL[role], name, not_after, owner }
    })
}

proptest! {
    #[test]
    fn peers_file_round_trips(list in prop::collection::vec(any_peer(), 0..20)) {
        let mut peers = TrustedPeers::new(ClusterId([9; 16]));
        let mut text = format!("cluster {}\n", peers.cluster());
        for peer in list {
            let line = format!("{peer}\n");
            if peers.add(peer).is_ok() {
                text.push_str(&line);
            }
        }
        prop_assert_eq!(parse(&text).unwrap(), peers);
    }

    /// A change of any byte causes an error with a position in the file, or yields different contents; never
    /// a panic, or unescaped text in the message.
    #[test]
    fn peers_file_mutations_are_detected(at in 0..300_usize, byte in any::<u8>(), cut in 0..300_usize) {
        let text = format!("{CLUSTER}node a {}\nclient b {} not-after=2027-01-01T00:00:00Z\n", key(1), key(2));
        let whole = parse(&text).unwrap();
        let mut bytes = text.clone().into_bytes();
        let at = at % bytes.len();
        let changed = bytes[at] != byte;
        bytes[at] = byte;
        match TrustedPeers::parse(Path::new("p"), &bytes) {
            Ok(peers) => prop_assert!(!changed || peers != whole || byte == b'#' || byte == b' ' || byte == b'\n'),
            Err(error) => prop_assert!(!error.to_string().contains(|c: char| c.is_control())),
        }
        let cut = cut % text.len();
        if let Ok(peers) = parse(&text[..cut]) {
            prop_assert!(peers != whole);
            prop_assert!(text[..cut].ends_with('\n'));
        }
    }
}
