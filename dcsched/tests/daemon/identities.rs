//! dcsched's commands for keys, tokens and peers, run as a user would.

use dc_net::{ClusterId, JoinToken, JoinTokenState, KeyPair, PeerRole, PeersFile, TokensFile};
use dc_test_support::text;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output, Stdio};

fn run(home: &Path, args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_dcsched"))
        .args(args)
        .env_clear()
        .env("HOME", home)
        .current_dir(home)
        .stdin(Stdio::null())
        .output()
        .unwrap()
}

/// Runs a command that must succeed, and returns its stdout.
fn run_ok(home: &Path, args: &[&str]) -> String {
    let output = run(home, args);
    assert!(output.status.success(), "{args:?}: {}", text(&output.stderr));
    text(&output.stdout)
}

/// Runs a command that must fail, and returns its stderr.
fn run_failing(home: &Path, args: &[&str]) -> String {
    let output = run(home, args);
    assert_eq!(output.status.code(), Some(125), "{args:?}: {}", text(&output.stdout));
    text(&output.stderr)
}

const KEY: &str = "dc:4oym-iquy-7qob-jgx3-6tej-s35z-eqt2-4qpe-msnz-gtfe-swmr-w6cs-xbkq";

#[test]
fn init_creates_key_and_peers_file() {
    let tmp = tempfile::tempdir().unwrap();
    let home = tmp.path();
    let printed = run_ok(home, &["init", "a/st"]);
    let peers = PeersFile::open(&home.join("a/st/peers")).unwrap().peers();
    let key = KeyPair::read(&home.join("a/st/key")).unwrap().fingerprint();
    assert_eq!(peers.get(key).map(|peer| peer.role), Some(PeerRole::Scheduler));
    assert!(
        printed.contains(&key.to_string()) && printed.contains("dcsched token --state a/st"),
        "{printed}"
    );
    let uuid = peers.cluster().to_string();
    assert!(
        printed.replace('-', "").contains(&uuid),
        "the store and the peers file are of one cluster: {printed}"
    );
    // The store ignores these files.
    assert!(
        run_ok(home, &["fsck", "a/st"]).contains("good") || run(home, &["fsck", "a/st"]).status.success()
    );
    assert!(run_failing(home, &["init", "a/st"]).contains("already"));

    // The next init completes what a killed one has left out.
    fs::remove_file(home.join("a/st/peers")).unwrap();
    run_ok(home, &["init", "a/st"]);
    let again = PeersFile::open(&home.join("a/st/peers")).unwrap().peers();
    assert_eq!(again, peers);
}

#[test]
fn init_with_nodes_creates_all_keys() {
    let tmp = tempfile::tempdir().unwrap();
    let home = tmp.path();
    let printed = run_ok(home, &["init", "--nodes", "n[1-3]", "--name", "head", "st"]);
    let peers = PeersFile::open(&home.join("st/peers")).unwrap().peers();
    assert_eq!(peers.iter().count(), 5);
    for name in ["n1", "n2", "n3"] {
        let path = home.join("st/nodes").join(name).join("key");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let peer = peers.get(KeyPair::read(&path).unwrap().fingerprint()).cloned().unwrap();
        assert_eq!((peer.role, peer.name.as_str()), (PeerRole::Node, name));
    }
    // The printed lines are a valid dc.toml that finds the keys.
    let (_, toml) = printed.split_once("in dc.toml:\n").unwrap();
    fs::write(home.join("dc.toml"), toml).unwrap();
    let in_force = run_ok(home, &["--check-config"]);
    assert!(in_force.contains("/st/client/key\" # line"), "{in_force}");
    let user_dirs = dc_config::UserDirs::default();
    let config = dc_config::read_config_file(&home.join("dc.toml"), &user_dirs).unwrap();
    let node = config.node_settings(&dc_net::PeerName::parse("n2").unwrap(), "h").unwrap();
    assert!(peers.get(KeyPair::read(&node.key).unwrap().fingerprint()).is_some());
    // The other commands use it too.
    assert_eq!(run_ok(home, &["peers", "--json"]).lines().count(), 5);
    for (list, wanted) in
        [("n[1", "not a list of hosts"), ("n[1-5000]", "more than 4096"), ("-n", "is not a name")]
    {
        let printed = run_failing(home, &["init", &format!("--nodes={list}"), "other"]);
        assert!(printed.contains(wanted) && !home.join("other").exists(), "{printed}");
    }
}

#[test]
fn trust_and_untrust_edit_peers_file() {
    let tmp = tempfile::tempdir().unwrap();
    let home = tmp.path();
    run_ok(home, &["init", "st"]);
    let with = |args: &[&'static str]| [args, &["--state", "st"]].concat();
    run_ok(
        home,
        &with(&["trust", "node", "n1", KEY, "--not-after", "2027-01-31T12:00:00Z", "--owner", "ann"]),
    );
    let line = format!("node       n1         {KEY}  2027-01-31T12:00:00Z  ann");
    let listed = run_ok(home, &with(&["peers"]));
    assert!(listed.lines().any(|found| found.starts_with(&line)), "{listed}");
    for (args, wanted) in [
        (&["trust", "node", "n2", KEY][..], "a key has one line"),
        (&["trust", "nodes", "n2", KEY], "nodes is not a role"),
        (&["trust", "node", ".n", KEY], ".n is not a name"),
        (&["trust", "node", "n2", "dc:x"], "not a fingerprint"),
        (&["trust", "node", "n2", KEY, "--not-after", "tomorrow"], "not a time such as"),
        (&["untrust", "node", "n2"], "no node n2 is trusted"),
        (&["token", "--role", "scheduler"], "no token is made for the role scheduler"),
        (&["token", "--for", "0s"], "wanted a time"),
    ] {
        let printed = run_failing(home, &with(args));
        assert!(printed.contains(wanted), "{args:?}: {printed}");
    }
    run_ok(home, &with(&["untrust", "node", "n1"]));
    assert_eq!(run_ok(home, &with(&["peers", "--json"])).lines().count(), 1);
    run_ok(home, &with(&["trust", "client", "ann", KEY]));
    run_ok(home, &with(&["untrust", KEY]));
    // A file that others may write is refused.
    fs::set_permissions(home.join("st/peers"), fs::Permissions::from_mode(0o666)).unwrap();
    assert!(run_failing(home, &with(&["peers"])).contains("chmod"));
}

#[test]
fn token_is_printed_once_and_stored_as_hash() {
    let tmp = tempfile::tempdir().unwrap();
    let home = tmp.path();
    run_ok(home, &["init", "st"]);
    let output =
        run(home, &["token", "--state", "st", "--role", "client", "--for", "10m", "--key-for", "1d"]);
    let printed = text(&output.stdout);
    let token = JoinToken::parse(printed.trim_end()).unwrap();
    assert!(
        text(&output.stderr).contains("valid once") && text(&output.stderr).contains("dcd join --client")
    );
    assert!(!text(&output.stderr).contains(printed.trim_end()), "a secret is printed once");
    let peers = PeersFile::open(&home.join("st/peers")).unwrap();
    assert_eq!(token.cluster(), peers.peers().cluster());
    let ClusterId(_) = token.cluster();
    let kept = TokensFile::open(&home.join("st/tokens"), &peers).unwrap().list().unwrap();
    assert_eq!(
        (kept.len(), kept[0].id, kept[0].state, kept[0].role),
        (1, token.id(), JoinTokenState::Fresh, PeerRole::Client)
    );
    assert!(kept[0].not_after.is_some() && kept[0].not_after > Some(kept[0].expires));
    let file = fs::read_to_string(home.join("st/tokens")).unwrap();
    assert!(!file.contains(printed.trim_end().rsplit('.').next().unwrap()), "{file}");
}

/// Keys and tokens that the scheduler would never accept are refused when they are made.
#[test]
fn unusable_keys_and_tokens_are_refused() {
    let tmp = tempfile::tempdir().unwrap();
    let home = tmp.path();
    let config = |users: &str| {
        let text = format!("[scheduler]\nstate = \"st\"\nlisten = \"127.0.0.1:7700\"\nusers = \"{users}\"\n");
        fs::write(home.join("dc.toml"), text).unwrap();
    };
    config("everyone");
    run_ok(home, &["init"]);
    for (args, wanted) in [
        (&["token", "--owner", "root"][..], "leave --owner out"),
        (&["token", "--role", "client"], "give --owner USER"),
        (&["token", "--role", "client", "--owner", "no-such-user"], "knows no such user"),
        (&["token", "--role", "client", "--state", "st"], "give --owner USER"),
        (&["token", "--role", "submit"], "dcd keygen --submit"),
        (&["trust", "node", "n1", KEY, "--owner", "root"], "leave --owner out"),
        (&["trust", "client", "ann", KEY], "give --owner USER"),
        (&["trust", "submit", "login1", KEY, "--owner", "root"], "leave --owner out"),
    ] {
        let printed = run_failing(home, args);
        assert!(printed.contains(wanted) && printed.lines().count() == 1, "{args:?}: {printed}");
    }
    assert!(!home.join("st/tokens").exists() && !run_ok(home, &["peers"]).contains(KEY));
    run_ok(home, &["token"]);
    run_ok(home, &["token", "--role", "client", "--owner", "root"]);
    // The output tells what to type on the other host.
    let trusted = run(home, &["trust", "submit", "login1", KEY]);
    let printed = text(&trusted.stderr);
    let (_, word) = printed.trim_end().split_once("dcd join --submit ").unwrap();
    assert!(dc_net::ClusterLocator::parse(word).is_some(), "{printed}");
    config("own");
    run_ok(home, &["untrust", KEY]);
    assert!(run_failing(home, &["trust", "submit", "login1", KEY]).contains("this cluster is one user's"));
    run_ok(home, &["token", "--role", "client"]);
}

#[test]
fn check_config_prints_settings_or_all_errors() {
    let tmp = tempfile::tempdir().unwrap();
    let home = tmp.path();
    assert!(run_ok(home, &["--check-config"]).starts_with("# there is no dc.toml"));
    fs::write(home.join("dc.toml"), "[scheduler]\nlease = \"30s\"\n").unwrap();
    let good = run_ok(home, &["--check-config"]);
    assert!(good.contains("is good\n") && good.contains("lease = \"30s\" # line 2\n"), "{good}");
    fs::write(home.join("bad.toml"), "[scheduler]\nleese = 1\n[node]\nkill = 3\n").unwrap();
    let bad = run_failing(home, &["--check-config", "bad.toml"]);
    let lines: Vec<_> = bad.lines().collect();
    assert_eq!(lines.len(), 2, "{bad}");
    assert!(lines[0].starts_with("dcsched: ") && lines[0].contains("bad.toml:2:1: "), "{bad}");
    assert!(lines[1].contains("bad.toml:4:8: node.kill: wanted"), "{bad}");
}
