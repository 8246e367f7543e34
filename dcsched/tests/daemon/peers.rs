//! Peers of all kinds: with TLS, tokens, other versions, invalid messages, in floods, or never reading.

use crate::harness::*;
use dc_model::PROTOCOL;
use dc_model::cluster::SHORT_BODY_BYTES_MAX;
use dc_model::cluster::client::JobRef;
use dc_model::cluster::client::LIST_NODES_KIND;
use dc_model::cluster::{FromClient, FromNode, ToClient};
use dc_net::{
    JoinToken, KeyAdmission, KeyFingerprint, KeyPair, LinkConn, LinkEvent, LinkSession, PeerName, PeerRole,
    PeersFile, StreamSocket, TlsEndpoint, TokensFile, TrustedPeer, UnixSeconds, connect_tcp,
};
use std::io::Read;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt;
use std::time::{Duration, Instant};

/// A free port; the tests fail if another process takes it first.
fn free_port() -> SocketAddr {
    std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap()
}

struct TlsTestDaemon {
    daemon: TestScheduler,
    at: SocketAddr,
    peers: PeersFile,
}

impl TlsTestDaemon {
    fn started(more: &str) -> Self {
        let at = free_port();
        let daemon = TestScheduler::started(&format!("listen = \"{at}\"\n{more}"));
        let peers = PeersFile::open(&daemon.dir.join("state/peers")).unwrap();
        Self { daemon, at, peers }
    }

    fn scheduler(&self) -> KeyFingerprint {
        KeyPair::read(&self.daemon.dir.join("state/key")).unwrap().fingerprint()
    }

    fn trust(&mut self, role: PeerRole, name: &str) -> TlsEndpoint {
        let endpoint = TlsEndpoint::new(&KeyPair::generate().unwrap()).unwrap();
        let fingerprint = endpoint.fingerprint();
        let name = PeerName::parse(name).unwrap();
        self.peers.try_add(TrustedPeer { fingerprint, role, name, not_after: None, owner: None }).unwrap();
        endpoint
    }

    /// The keys that a peer of the scheduler accepts.
    fn admission(&self) -> KeyAdmission {
        KeyAdmission::from_peers(self.peers.peers(), &[PeerRole::Scheduler])
    }

    fn dial(&self, endpoint: &TlsEndpoint) -> Result<BlockingTestConnection, String> {
        let settings = BlockingTestConnection::settings(PROTOCOL);
        let session = LinkSession::dial(endpoint, self.admission(), settings, 0, UnixSeconds::now()).unwrap();
        BlockingTestConnection::after_handshake(LinkConn::new(
            StreamSocket::Tcp(connect_tcp(self.at).unwrap()),
            session,
        ))
    }
}

#[test]
fn remote_nodes_and_clients_need_key_of_their_role() {
    let mut tls = TlsTestDaemon::started("");
    let (node_key, client_key) = (tls.trust(PeerRole::Node, "n1"), tls.trust(PeerRole::Client, "ann"));
    let stranger = TlsEndpoint::new(&KeyPair::generate().unwrap()).unwrap();
    tls.daemon.signal(nix::sys::signal::Signal::SIGHUP);
    tls.daemon.wait_log("the peers file has 3 keys");
    let mut client = TestSchedulerClient::over(tls.dial(&client_key).unwrap());
    let id = client.submit_ok(&record(1, 2));
    let other = FakeClusterNode::try_over(tls.dial(&node_key).unwrap(), registration("n2", 1, 2), &[]);
    let error = other.err().unwrap();
    assert!(error.contains("n2") && error.contains("n1"), "{error}");
    let mut node =
        FakeClusterNode::try_over(tls.dial(&node_key).unwrap(), registration("n1", 1, 2), &[]).unwrap();
    node.run_subtasks(2).unwrap();
    let request = client.next_request_id();
    client.send(&FromClient::ListNodes { request }).unwrap();
    let ToClient::Nodes { nodes, .. } = client.next_reply().unwrap() else { panic!() };
    assert_eq!(nodes[0].fingerprint, node_key.fingerprint().to_string());
    let request = client.next_request_id();
    client.send(&FromClient::ListJobs { request, ids: vec![id], ended: true }).unwrap();
    let ToClient::Jobs { jobs, .. } = client.next_reply().unwrap() else { panic!() };
    assert_eq!(jobs[0].uid, nix::unistd::geteuid().as_raw());
    // A command's key is not accepted for a node, nor a node's for a command, nor an unknown one for
    // anything.
    let as_node = FakeClusterNode::try_over(tls.dial(&client_key).unwrap(), registration("n1", 1, 2), &[]);
    assert!(as_node.is_err());
    let mut as_client = TestSchedulerClient::over(tls.dial(&node_key).unwrap());
    assert!(as_client.submit([3; 16], &record(3, 1)).is_err());
    let error =
        TestSchedulerClient::over(tls.dial(&stranger).unwrap()).submit([4; 16], &record(4, 1)).unwrap_err();
    assert!(error.contains(NOT_ACCEPTED), "{error}");
    // A connection ends as soon as its key is removed.
    tls.peers.try_remove(client_key.fingerprint()).unwrap();
    tls.daemon.signal(nix::sys::signal::Signal::SIGHUP);
    assert!(client.receive().is_err());
    assert!(client_key.fingerprint() != node_key.fingerprint());
    node.send_heartbeat().unwrap();
}

/// The error for a key that is not trusted.
const NOT_ACCEPTED: &str = "does not accept this side's key";

/// The next list of keys that a node is sent; sends heartbeats meanwhile.
fn next_key_update(node: &mut FakeClusterNode) -> (bool, Vec<String>, Vec<String>) {
    let until = Instant::now() + DEADLINE;
    while Instant::now() < until {
        let Ok((kind, body)) = node.connection.receive(Instant::now() + Duration::from_millis(300)) else {
            node.send_heartbeat().unwrap();
            continue;
        };
        for message in node.decode_messages(kind, &body) {
            if let FakeNodeMessage::Keys { all, gone, lines } = message {
                return (all, gone, lines);
            }
        }
    }
    panic!("the node is told of no keys");
}

#[test]
fn key_changes_are_pushed_to_nodes() {
    let mut tls = TlsTestDaemon::started("");
    let (node_key, ann) = (tls.trust(PeerRole::Node, "n1"), tls.trust(PeerRole::Client, "ann"));
    let mut node =
        FakeClusterNode::try_over(tls.dial(&node_key).unwrap(), registration("n1", 1, 2), &[]).unwrap();
    let (all, gone, lines) = next_key_update(&mut node);
    assert!(all && gone.is_empty() && lines.len() == 2, "not the scheduler: {lines:?}");
    // Added and removed keys are sent alone, without a signal or a new connection.
    let bob = tls.trust(PeerRole::Client, "bob");
    let (all, gone, lines) = next_key_update(&mut node);
    assert!(!all && gone.is_empty(), "{gone:?}");
    assert_eq!(lines, [format!("client bob {}", bob.fingerprint())]);
    tls.peers.try_remove(ann.fingerprint()).unwrap();
    assert_eq!(next_key_update(&mut node), (false, vec![ann.fingerprint().to_string()], vec![]));
    // A node that registers again with the current keys is sent only the next change.
    let mut register = registration("n1", 2, 2);
    register.keys_digest = tls.peers.peers().with_roles(&[PeerRole::Node, PeerRole::Client]).digest();
    let mut node = FakeClusterNode::try_over(tls.dial(&node_key).unwrap(), register, &[]).unwrap();
    tls.peers.try_remove(bob.fingerprint()).unwrap();
    assert_eq!(next_key_update(&mut node), (false, vec![bob.fingerprint().to_string()], vec![]));
}

#[test]
fn removed_or_expired_key_closes_its_connections() {
    let mut tls = TlsTestDaemon::started("");
    let (node_key, client_key) = (tls.trust(PeerRole::Node, "n1"), tls.trust(PeerRole::Client, "ann"));
    let mut client = TestSchedulerClient::over(tls.dial(&client_key).unwrap());
    client.submit_ok(&record(1, 1));
    let mut node =
        FakeClusterNode::try_over(tls.dial(&node_key).unwrap(), registration("n1", 1, 1), &[]).unwrap();
    let ann = tls.peers.try_remove(client_key.fingerprint()).unwrap();
    let end_of = |client: &mut TestSchedulerClient| loop {
        if let Err(error) = client.receive() {
            break error;
        }
    };
    let error = end_of(&mut client);
    assert!(error.contains(NOT_ACCEPTED), "{error}");
    tls.peers.try_remove(node_key.fingerprint()).unwrap();
    let error = loop {
        let Err(error) = node.connection.receive(Instant::now() + Duration::from_millis(300)) else {
            continue;
        };
        if node.send_heartbeat().is_err() {
            break error;
        }
    };
    assert!(error.contains(NOT_ACCEPTED), "{error}");
    tls.daemon.wait_log("disconnected");
    // A key counts until it expires.
    let end = UnixSeconds::now().plus_seconds(3);
    tls.peers.try_add(TrustedPeer { not_after: Some(end), ..ann }).unwrap();
    let mut client = TestSchedulerClient::over(tls.dial(&client_key).unwrap());
    client.submit_ok(&record(2, 1));
    end_of(&mut client);
    assert!(UnixSeconds::now() >= end);
    assert!(tls.dial(&client_key).and_then(|mut talk| talk.receive(Instant::now() + DEADLINE)).is_err());
}

#[test]
fn connection_limit_is_reported_and_raised_by_reload() {
    let mut tls = TlsTestDaemon::started("connections_from_one_max = 2\n");
    let (key, node_key) = (tls.trust(PeerRole::Client, "ann"), tls.trust(PeerRole::Node, "n1"));
    let open: Vec<_> = (0..2).map(|_| tls.dial(&key).unwrap()).collect();
    let over = |tls: &TlsTestDaemon| {
        TestSchedulerClient::over(tls.dial(&key).unwrap()).submit([1; 16], &record(1, 1))
    };
    let error = over(&tls).unwrap_err();
    assert!(error.contains("has 2 connections from 127.0.0.1 already"), "{error}");
    // Other peers at the same address have a limit of their own.
    let mut node =
        FakeClusterNode::try_over(tls.dial(&node_key).unwrap(), registration("n1", 1, 1), &[]).unwrap();
    node.send_heartbeat().unwrap();
    let config = tls.daemon.dir.join("dc.toml");
    let text = std::fs::read_to_string(&config).unwrap().replace("one_max = 2", "one_max = 3");
    std::fs::write(&config, text).unwrap();
    tls.daemon.signal(nix::sys::signal::Signal::SIGHUP);
    tls.daemon.wait_log("changed: scheduler.connections_from_one_max");
    over(&tls).unwrap();
    drop(open);
}

#[test]
fn join_token_admits_only_one_node() {
    let tls = TlsTestDaemon::started("");
    // A token counts at once, even if a stranger has just connected.
    let _stranger = tls.dial(&TlsEndpoint::new(&KeyPair::generate().unwrap()).unwrap()).unwrap();
    let tokens = TokensFile::open(&tls.daemon.dir.join("state/tokens"), &tls.peers).unwrap();
    let token = tokens
        .issue_token(
            tls.scheduler(),
            PeerRole::Node,
            None,
            UnixSeconds::now().plus_seconds(60),
            None,
            UnixSeconds::now(),
        )
        .unwrap();
    let join = |key: &TlsEndpoint, token: JoinToken, name: &str| -> Result<String, String> {
        let settings = BlockingTestConnection::settings(PROTOCOL);
        let name = PeerName::parse(name).unwrap();
        let session = LinkSession::join(key, token, name, settings, 0, UnixSeconds::now()).unwrap();
        let mut talk = BlockingTestConnection::after_handshake(LinkConn::new(
            StreamSocket::Tcp(connect_tcp(tls.at).unwrap()),
            session,
        ))?;
        loop {
            match talk.conn.next_event().map_err(|error| error.to_string())? {
                Some(LinkEvent::Joined(joined)) => return Ok(joined.name.to_string()),
                Some(_) => {}
                None => talk.poll_once(Instant::now() + DEADLINE)?,
            }
        }
    };
    let text = token.reveal().to_string();
    let key = TlsEndpoint::new(&KeyPair::generate().unwrap()).unwrap();
    assert_eq!(join(&key, JoinToken::parse(&text).unwrap(), "n7").unwrap(), "n7");
    let mut node = FakeClusterNode::try_over(tls.dial(&key).unwrap(), registration("n7", 1, 1), &[]).unwrap();
    node.send_heartbeat().unwrap();
    let other = TlsEndpoint::new(&KeyPair::generate().unwrap()).unwrap();
    assert!(join(&other, JoinToken::parse(&text).unwrap(), "n8").is_err());
}

#[test]
fn malformed_message_closes_only_its_connection() {
    let daemon = TestScheduler::started("");
    let mut good = daemon.client();
    let id = good.submit_ok(&record(1, 1));
    let ended = |mut talk: BlockingTestConnection, kind: u8, body: &[u8]| {
        talk.send(kind, body).unwrap();
        // A node may be sent the waiting job first.
        let deadline = Instant::now() + DEADLINE;
        std::iter::repeat_with(|| talk.receive(deadline)).find_map(Result::err).unwrap()
    };
    let talk = || BlockingTestConnection::connect(&daemon.socket()).unwrap();
    // Unknown kinds, and truncated or too long bodies.
    assert!(ended(talk(), 0x3f, b"").len() > 3);
    assert!(ended(talk(), LIST_NODES_KIND, b"1").contains("cannot be read"));
    ended(talk(), LIST_NODES_KIND, &[0; SHORT_BODY_BYTES_MAX + 1]);
    assert!(ended(talk(), 0x40, &[7; 3000]).contains("cannot be read"));
    let inventory = FromNode::InventoryComplete;
    assert!(
        ended(talk(), inventory.kind(), &inventory.body())
            .contains("must register before it sends other messages")
    );
    // A node cannot send a command's messages.
    let node = daemon.node("a", 1);
    let list = FromClient::ListNodes { request: 1 };
    assert!(ended(node.connection, list.kind(), &list.body()).contains("only clients"));
    // An invalid starter's report.
    let mut node = daemon.node("a", 1);
    let frame = vec![1, 0, 0, 0, 99];
    let report = dc_model::cluster::FromNode::Report { job: uuid(1), starter: 1, seq: 1, frame };
    node.send(&report).unwrap();
    while let Ok(message) = node.receive_messages() {
        drop(message);
    }
    let mut other = daemon.client();
    assert_eq!(other.submit_ok(&record(1, 1)), id);
    assert_eq!(good.submit_ok(&record(1, 1)), id);
}

#[test]
fn incompatible_version_is_refused_without_affecting_others() {
    let daemon = TestScheduler::started("");
    let error = BlockingTestConnection::connect_as(&daemon.socket(), PROTOCOL - 1)
        .and_then(|mut talk| talk.receive(Instant::now() + DEADLINE))
        .unwrap_err();
    assert!(error.contains("version"), "{error}");
    daemon.wait_log("version");
    daemon.client().submit_ok(&record(1, 1));
}

#[test]
fn invalid_node_registrations_are_refused() {
    let daemon = TestScheduler::started("");
    let register = |name: &str, start: u64, epoch_seen: u32| {
        let mut it = registration(name, start, 2);
        it.epoch_seen = epoch_seen;
        FakeClusterNode::try_connect(&daemon.socket(), it, &[])
    };
    assert!(register("a/b", 1, 0).err().unwrap().contains("not a valid node name"));
    assert!(register("a", 1, 9).err().unwrap().contains("older copy"));
    let mut first = register("a", 5, 1).unwrap();
    assert!(register("a", 4, 1).err().unwrap().contains("another dcd"));
    first.send_heartbeat().unwrap();
    // A newer start of the same node: the older connection is closed.
    let mut second = register("a", 6, 1).unwrap();
    assert_eq!(second.number, first.number);
    while let Ok(message) = first.receive_messages() {
        drop(message);
    }
    second.send_heartbeat().unwrap();
    while !second
        .receive_messages()
        .unwrap()
        .iter()
        .any(|message| matches!(message, FakeNodeMessage::Lease(1)))
    {}
    daemon.wait_log("registered again");
}

/// Two dcds with one name and different state directories: the second is told what to do, and the log says it
/// once.
#[test]
fn duplicate_node_is_refused_until_first_lease_ends() {
    let daemon = TestScheduler::started("");
    let twin = || {
        let mut it = registration("a", 1, 2);
        it.incarnation.state_dir_id = [2; 16];
        FakeClusterNode::try_connect(&daemon.socket(), it, &[])
    };
    let mut first = daemon.node("a", 2);
    for _ in 0..3 {
        let why = twin().err().unwrap();
        assert!(why.contains("in use by another dcd") && why.contains("a --name of its own"), "{why}");
    }
    first.send_heartbeat().unwrap();
    while !first
        .receive_messages()
        .unwrap()
        .iter()
        .any(|message| matches!(message, FakeNodeMessage::Lease(1)))
    {}
    drop(first);
    daemon.wait_log("disconnected");
    let why = twin().err().unwrap();
    assert!(why.contains("until its lease ends"), "{why}");
    daemon.wait_log("lost: its lease has ended");
    twin().unwrap().send_heartbeat().unwrap();
    daemon.wait_logs("a node registers", 2);
    let log = daemon.log();
    let message = |text: &str| log.iter().filter(|line| line.contains(text)).count();
    assert_eq!((message("refused a node"), message("a node registers")), (1, 2), "{log:#?}");
    assert!(daemon.dump().contains("node-home node=1"));
}

#[test]
fn connection_flood_does_not_lock_out_known_peers() {
    let mut tls = TlsTestDaemon::started("connections_from_one_max = 100\n");
    let key = tls.trust(PeerRole::Node, "n1");
    let flood: Vec<_> = (0..400).filter_map(|_| connect_tcp(tls.at).ok()).collect();
    // The flood at the port does not affect the Unix socket.
    let mut client = tls.daemon.client();
    let started = Instant::now();
    client.submit_ok(&record(1, 1));
    assert!(started.elapsed() < Duration::from_secs(5));
    tls.daemon.wait_log("refused a connection");
    // Local connections are limited too: four above the limit get a handshake and the reason; the rest are closed.
    let local: Vec<_> =
        (0..150).filter_map(|_| std::os::unix::net::UnixStream::connect(tls.daemon.socket()).ok()).collect();
    let closed = |mut stream: &std::os::unix::net::UnixStream| {
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        stream.read(&mut [0; 1]).is_ok_and(|n| n == 0)
    };
    let turned_away = local.iter().filter(|stream| closed(stream)).count();
    assert!((47..=56).contains(&turned_away), "{turned_away}");
    drop(local);
    client.submit_ok(&record(2, 1));
    drop(flood);
    // When the flood is gone there is room again.
    let until = Instant::now() + DEADLINE;
    let mut node = loop {
        match tls.dial(&key).and_then(|talk| FakeClusterNode::try_over(talk, registration("n1", 1, 1), &[])) {
            Ok(node) => break node,
            Err(error) => assert!(Instant::now() < until, "{error}"),
        }
    };
    node.run_subtasks(2).unwrap();
}

fn rss_bytes(daemon: &TestScheduler) -> u64 {
    dc_test_support::process::resident_kib(daemon.pid().as_raw()).unwrap() * 1024
}

#[test]
#[ignore = "slow; a part of tools/trust"]
fn stalled_subscriber_uses_little_memory_and_catches_up() {
    const SUBTASKS: u32 = 40_000;
    let daemon = TestScheduler::started("");
    let mut job = record(1, SUBTASKS);
    job.options.ranks = 64;
    let mut slow = daemon.client();
    let id = slow.submit_ok(&job);
    let request = slow.next_request_id();
    slow.send(&FromClient::Attach { request, job: JobRef::Id(id), after: 0 }).unwrap();
    let mut node = daemon.node("a", 64);
    let before = rss_bytes(&daemon);
    node.run_subtasks(SUBTASKS as usize).unwrap();
    let grown = rss_bytes(&daemon).saturating_sub(before);
    assert!(grown < 80 << 20, "{grown} bytes");
    // The subscriber got everything in order, or the whole state and what follows it.
    let (mut seq, mut states, mut records_seen) = (0, 0, 0);
    loop {
        match slow.receive().unwrap() {
            ToClient::Attached { seq: at, state, .. } => {
                assert!(at >= seq);
                states += u32::from(!state.is_empty());
                seq = at;
            }
            ToClient::Records { job, first_seq, records, durable_seq } => {
                assert_eq!(first_seq, seq + 1);
                seq += records.len() as u64;
                records_seen += records.len();
                assert_eq!(durable_seq, seq, "what is told is on disk");
                slow.send(&FromClient::AckRecords { job, seq }).unwrap();
            }
            ToClient::Ended { status, .. } => {
                assert_eq!(status, 0);
                break;
            }
            _ => {}
        }
    }
    assert!(states > 0 && records_seen > 0, "{states} {records_seen}");
}

#[test]
fn client_with_unread_replies_is_throttled() {
    const ASKED: u64 = 3_000;
    let daemon = TestScheduler::started("");
    let mut client = daemon.client();
    for n in 1..=200 {
        client.submit_ok(&record(n, 1));
    }
    let before = rss_bytes(&daemon);
    let socket = daemon.socket();
    // 200 rows each: some 100 MB of answers.
    let mut greedy = TestSchedulerClient::connect(&socket).unwrap();
    let mut asked = 0;
    while asked < ASKED {
        asked += 1;
        let message = FromClient::ListJobs { request: asked, ids: vec![], ended: true };
        greedy.connection.conn.send(message.kind(), &message.body()).unwrap();
        let _ = greedy.connection.conn.on_writable(0);
    }
    // Other commands are served, and memory does not grow.
    for n in 201..=220 {
        client.submit_ok(&record(n, 1));
    }
    let grown = rss_bytes(&daemon).saturating_sub(before);
    assert!(grown < 30 << 20, "{grown} bytes");
    // The client gets all replies once it reads.
    for request in 1..=ASKED {
        match greedy.next_reply().unwrap() {
            ToClient::Jobs { request: of, last: true, .. } => assert_eq!(of, request),
            other => panic!("{other:?}"),
        }
    }
}

/// Run by the next test as another user; does nothing by itself.
#[test]
fn as_another_user() {
    let Some(socket) = std::env::var_os("DC_TEST_SOCKET") else { return };
    let mut client = TestSchedulerClient::over({
        let (stream, credentials) =
            dc_net::dial_local(socket.as_ref(), &dc_net::LocalSocketPolicy::Everyone).unwrap();
        BlockingTestConnection::after_handshake(LinkConn::new(
            StreamSocket::Unix(stream),
            LinkSession::local(credentials, BlockingTestConnection::settings(PROTOCOL), 0),
        ))
        .unwrap()
    });
    let root = JobRef::Uuid(uuid(1));
    let ask: Vec<Box<dyn Fn(u64) -> FromClient>> = vec![
        Box::new(move |request| FromClient::Attach { request, job: root, after: 0 }),
        Box::new(move |request| FromClient::Stop { request, job: root, reason: 6, signal: 0 }),
        Box::new(move |request| FromClient::Signal {
            request,
            job: root,
            signal: 9,
            subtask: None,
            leaders_only: false,
            wants_checkpoint: false,
            command_outcome: None,
        }),
        Box::new(|request| FromClient::Drain {
            request,
            nodes: vec![],
            drain: true,
            reason: String::new(),
            moves_jobs: false,
        }),
        Box::new(|request| FromClient::Reload { request }),
    ];
    for make in ask {
        let request = client.next_request_id();
        client.send(&make(request)).unwrap();
        match client.next_reply().unwrap() {
            ToClient::Refused { text, .. } => assert!(text.contains("may not"), "{text}"),
            other => panic!("{other:?}"),
        }
    }
    let own = client.submit_ok(&record(2, 1));
    let request = client.next_request_id();
    client.send(&FromClient::Stop { request, job: JobRef::Id(own), reason: 6, signal: 0 }).unwrap();
    assert!(matches!(client.next_reply().unwrap(), ToClient::Text { .. }));
    let talk = client.connection;
    let register = FakeClusterNode::try_over(talk, registration("mine", 1, 1), &[]);
    assert!(register.is_err());
    println!("all was refused");
}

#[test]
fn ordinary_user_controls_only_own_jobs() {
    use std::os::unix::fs::PermissionsExt;
    if !nix::unistd::geteuid().is_root() {
        dc_test_support::skip!("only root can be another user");
        return;
    }
    let daemon = TestScheduler::configured("users = \"everyone\"\n");
    let mut daemon = daemon;
    std::fs::set_permissions(&daemon.dir, std::fs::Permissions::from_mode(0o755)).unwrap();
    // A state directory for several users must be made by hand.
    let init = std::process::Command::new(env!("CARGO_BIN_EXE_dcsched"))
        .arg("init")
        .arg(daemon.dir.join("state"))
        .output()
        .unwrap();
    assert!(init.status.success());
    daemon.start();
    daemon.client().submit_ok(&record(1, 1));
    let exe = daemon.dir.join("test");
    std::fs::copy(std::env::current_exe().unwrap(), &exe).unwrap();
    let out = std::process::Command::new(&exe)
        .args(["--exact", "peers::as_another_user", "--nocapture"])
        .env("DC_TEST_SOCKET", daemon.socket())
        .current_dir("/")
        .uid(12_345)
        .gid(12_345)
        .output()
        .unwrap();
    let printed = String::from_utf8_lossy(&out.stdout).into_owned();
    assert!(
        out.status.success() && printed.contains("all was refused"),
        "{printed}{}",
        String::from_utf8_lossy(&out.stderr)
    );
}

#[test]
fn alarms_for_thousand_lost_nodes_are_batched() {
    let dir = tempfile::tempdir().unwrap();
    let (go, runs, page) = (dir.path().join("go"), dir.path().join("runs"), dir.path().join("metrics"));
    let command = format!(
        "until [ -e {} ] || [ ! -d {} ]; do sleep 0.05; done; echo $DC_ALARM_SUBJECTS >>{}",
        go.display(),
        dir.path().display(),
        runs.display()
    );
    let daemon = TestScheduler::started(&format!(
        "metrics = {page:?}\n[alarms]\ncommand = '{command}'\nhold = '0s'\ndisk_percent = 100"
    ));
    let names: Vec<_> = (0..1000).map(|n| format!("{n:064}")).collect();
    names.iter().for_each(|name| drop(daemon.node(name, 1)));
    let mut client = daemon.client();
    let mut until_listed = |is_reported: bool| {
        dc_test_support::wait::until("the alarms", || {
            let (request, query) = (client.next_request_id(), dc_model::cluster::SchedulerQuery::Alarms);
            client.send(&FromClient::Query { request, query }).unwrap();
            let Ok(ToClient::Alarms { alarms, .. }) = client.next_reply() else { panic!("no list") };
            (alarms.iter().filter(|it| it.is_reported == is_reported).count() == names.len()).then_some(())
        });
    };
    until_listed(false);
    std::fs::write(go, "").unwrap();
    until_listed(true);
    let runs = dc_test_support::wait::until("the output of the last command", || {
        let text = std::fs::read_to_string(&runs).ok()?;
        let is_whole = text.ends_with('\n') && text.split_whitespace().count() >= names.len();
        is_whole.then_some(text)
    });
    let mut reported: Vec<_> = runs.split_whitespace().collect();
    reported.sort_unstable();
    assert!(runs.lines().count() <= 2 && reported == names, "{} runs", runs.lines().count());

    let (mut scrape, mut text) = (std::os::unix::net::UnixStream::connect(page).unwrap(), String::new());
    std::io::Write::write_all(&mut scrape, b"GET /metrics HTTP/1.1\r\n\r\n").unwrap();
    scrape.read_to_string(&mut text).unwrap();
    assert!(text.matches("dc_node_lost{").count() == names.len() && text.ends_with("# EOF\n"));
}

#[test]
fn a_late_answer_to_a_close_drops_no_launch() {
    use nix::sys::signal::Signal;
    const SUBTASKS: u32 = 8;
    let scheduler = TestScheduler::started("");
    let mut node = scheduler.node("n1", 1);
    scheduler.client().submit_ok(&record(1, SUBTASKS));
    let mut launches = 0;
    while launches < SUBTASKS {
        for message in node.receive_messages().unwrap() {
            let FakeNodeMessage::Launch(job, launch) = message else { continue };
            launches += 1;
            node.send_heartbeat().unwrap();
            // The scheduler reads both messages at once, so the next launch is still queued at the second.
            scheduler.signal(Signal::SIGSTOP);
            node.complete_attempt(job, &launch).unwrap();
            node.send(&FromNode::Closed { job, asked: true, is_unused: false }).unwrap();
            scheduler.signal(Signal::SIGCONT);
        }
    }
}
