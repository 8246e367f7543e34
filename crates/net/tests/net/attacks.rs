//! Tests against hostile peers: wrong keys, wrong protocols, slow and many connections, and replayed bytes.

use crate::harness::*;
use dc_net::*;
use dc_test_support::wait::DEADLINE;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

/// Runs two sessions against each other; returns each side's error, if any.
fn run_handshake(
    mut a: LinkSession,
    mut b: LinkSession,
) -> (Option<LinkError>, Option<LinkError>, LinkSession) {
    for _ in 0..20 {
        let _ = b.on_bytes(&take_output(&mut a, 0), 0);
        let _ = a.on_bytes(&take_output(&mut b, 0), 0);
    }
    let error = |session: &mut LinkSession| loop {
        match session.next_event() {
            Ok(Some(_)) => {}
            Ok(None) => break None,
            Err(error) => break Some(error),
        }
    };
    (error(&mut a), error(&mut b), b)
}

#[test]
fn untrusted_key_gets_alert_and_nothing_is_decoded() {
    let cluster = TestKeyCluster::new();
    for endpoint in [&cluster.stranger, &cluster.expired] {
        let (theirs, ours, server) = run_handshake(cluster.dialled_by(endpoint), cluster.server());
        match ours.unwrap() {
            LinkError::Refused(KeyRejection::Unknown(key)) => assert_eq!(key, cluster.stranger.fingerprint()),
            LinkError::Refused(KeyRejection::Expired { name, .. }) => assert_eq!(name.as_str(), "old"),
            other => panic!("{other}"),
        }
        let error_seen = theirs.unwrap().to_string();
        let key = endpoint.fingerprint();
        assert!(error_seen.contains(&format!("does not accept this side's key {key}")), "{error_seen}");
        assert!(server.identity().is_none() && !server.is_up());
    }
    // The scheduler's own key, as if its messages were reflected.
    let (theirs, _, server) = run_handshake(cluster.dialled_by(&cluster.scheduler), cluster.server());
    assert_eq!(theirs, Some(KeyRejection::OwnKey(cluster.scheduler.fingerprint()).into()));
    assert!(server.identity().is_none());
    let (theirs, ours, server) = run_handshake(cluster.dialled_by(&cluster.node), cluster.server());
    assert_eq!((theirs, ours), (None, None));
    assert!(server.is_up());
}

#[test]
fn a_known_key_in_another_role_is_refused_both_ways() {
    let mut cluster = TestKeyCluster::new();
    let submit = endpoint();
    cluster.peers.try_add(peer(PeerRole::Submit, "login", &submit)).unwrap();
    // The scheduler's port accepts only nodes and clients.
    let (_, ours, server) = run_handshake(cluster.dialled_by(&submit), cluster.server());
    assert!(
        matches!(ours, Some(LinkError::Refused(KeyRejection::Role { role: PeerRole::Submit, .. }))),
        "{ours:?}"
    );
    assert!(server.identity().is_none());
    // A known key is not accepted as a joiner either, nor is an expired one.
    for (endpoint, joiners) in [(&submit, true), (&cluster.expired, true)] {
        let admission = cluster.scheduler_admission().or_joiners(joiners);
        let server = LinkSession::accept(&cluster.scheduler, admission, settings(), 0, TODAY).unwrap();
        let (_, ours, _) = run_handshake(cluster.dialled_by(endpoint), server);
        assert!(matches!(ours, Some(LinkError::Refused(_))), "{ours:?}");
    }
    // A node that poses as the scheduler: its key is known, but has another role.
    let admission = KeyAdmission::from_peers(cluster.peers.peers(), &PeerRole::ALL);
    let false_scheduler = LinkSession::accept(&cluster.node, admission, settings(), 0, TODAY).unwrap();
    let (theirs, ..) = run_handshake(cluster.dialled_by(&cluster.client), false_scheduler);
    assert!(
        matches!(theirs, Some(LinkError::Refused(KeyRejection::Role { role: PeerRole::Node, .. }))),
        "{theirs:?}"
    );
    // The right role, but not the key that was dialled.
    let admission = KeyAdmission::only_key(PeerRole::Scheduler, cluster.node.fingerprint());
    let dialler = LinkSession::dial(&cluster.client, admission, settings(), 0, TODAY).unwrap();
    let (theirs, ..) = run_handshake(dialler, cluster.server());
    assert!(matches!(theirs, Some(LinkError::Refused(KeyRejection::Pinned { .. }))), "{theirs:?}");
}

/// Offers the groups in the order of dc 0.4.0. A server that prefers P-384 would ask for another hello.
#[expect(deprecated, reason = "dc uses ring too")]
fn ring_provider() -> std::sync::Arc<rustls::crypto::CryptoProvider> {
    use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups = vec![X25519, SECP256R1, SECP384R1];
    std::sync::Arc::new(provider)
}

/// A TLS client built with the library, with options that dc never uses.
fn foreign_client_hello(versions: &[&'static rustls::SupportedProtocolVersion], alpn: &[u8]) -> Vec<u8> {
    let provider = ring_provider();
    let builder = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .unwrap()
        .with_root_certificates(rustls::RootCertStore::empty());
    let mut config = builder.with_no_client_auth();
    config.alpn_protocols = vec![alpn.to_vec()];
    let name = rustls::pki_types::ServerName::try_from("x.invalid").unwrap();
    let mut client = rustls::ClientConnection::new(std::sync::Arc::new(config), name).unwrap();
    let mut out = Vec::new();
    client.write_tls(&mut out).unwrap();
    out
}

#[test]
fn foreign_protocols_fail_without_leaking_server_key() {
    let cluster = TestKeyCluster::new();
    let tls13 = foreign_client_hello(&[&rustls::version::TLS13], b"dc-link/1");
    let cases: [(&str, Vec<u8>); 7] = [
        ("TLS 1.3 without raw keys", tls13.clone()),
        ("TLS 1.3 for something else", foreign_client_hello(&[&rustls::version::TLS13], b"h2")),
        ("HTTP", b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".to_vec()),
        ("SSH", b"SSH-2.0-OpenSSH_9.2\r\n".to_vec()),
        ("a frame of ours in the clear", [&10_u32.to_le_bytes()[..], b"\xf0dc\0\x01\x07\0"].concat()),
        ("zeros", vec![0; 4096]),
        ("a record of 64 KiB", [&[22, 3, 1, 0xff, 0xff][..], &[1; 4096]].concat()),
    ];
    for (what, bytes) in cases {
        let mut server = cluster.server();
        let error = server.on_bytes(&bytes, 0).unwrap_err();
        assert!(matches!(error, LinkError::Tls(_)), "{what}: {error}");
        assert!(server.identity().is_none());
        // An alert, after at most the server's random numbers. The server's key is never sent, because it
        // goes only to clients that it can authenticate.
        let answer = take_output(&mut server, 0);
        assert!(answer.len() < 200, "{what}: {} bytes", answer.len());
        assert!(answer.first().is_none_or(|record| (20..24).contains(record)), "{what}");
        assert!(server.is_finished());
    }
}

/// Accepts every server, and has no key of its own.
#[derive(Debug)]
struct AcceptAnyServerVerifier(rustls::crypto::WebPkiSupportedAlgorithms);

impl rustls::client::danger::ServerCertVerifier for AcceptAnyServerVerifier {
    fn verify_server_cert(
        &self,
        _: &rustls::pki_types::CertificateDer<'_>,
        _: &[rustls::pki_types::CertificateDer<'_>],
        _: &rustls::pki_types::ServerName<'_>,
        _: &[u8],
        _: rustls::pki_types::UnixTime,
    ) -> Result<rustls::client::danger::ServerCertVerified, rustls::Error> {
        Ok(rustls::client::danger::ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &rustls::pki_types::CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        Ok(rustls::client::danger::HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &rustls::pki_types::CertificateDer<'_>,
        _: &rustls::DigitallySignedStruct,
    ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
        Ok(rustls::client::danger::HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
        self.0.supported_schemes()
    }

    fn requires_raw_public_keys(&self) -> bool {
        true
    }
}

/// Offers raw public keys, but then sends none.
#[derive(Debug)]
struct NoKeyResolver;

impl rustls::client::ResolvesClientCert for NoKeyResolver {
    fn resolve(
        &self,
        _: &[&[u8]],
        _: &[rustls::SignatureScheme],
    ) -> Option<std::sync::Arc<rustls::sign::CertifiedKey>> {
        None
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[test]
fn client_without_key_is_refused() {
    let cluster = TestKeyCluster::new();
    let provider = ring_provider();
    let keyless = AcceptAnyServerVerifier(provider.signature_verification_algorithms);
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(std::sync::Arc::new(keyless))
        .with_client_cert_resolver(std::sync::Arc::new(NoKeyResolver));
    config.alpn_protocols = vec![b"dc-link/1".to_vec()];
    let name = rustls::pki_types::ServerName::try_from("x.invalid").unwrap();
    for joiners in [false, true] {
        let mut client =
            rustls::ClientConnection::new(std::sync::Arc::new(config.clone()), name.clone()).unwrap();
        let admission = cluster.scheduler_admission().or_joiners(joiners);
        let mut server = LinkSession::accept(&cluster.scheduler, admission, settings(), 0, TODAY).unwrap();
        let mut result = Ok(());
        for _ in 0..4 {
            let mut bytes = Vec::new();
            while client.wants_write() {
                client.write_tls(&mut bytes).unwrap();
            }
            result = result.and(server.on_bytes(&bytes, 0));
            client.read_tls(&mut &take_output(&mut server, 0)[..]).unwrap();
            let _ = client.process_new_packets();
        }
        assert_eq!(result, Err(LinkError::NoKey));
        assert!(server.identity().is_none() && !server.is_up());
    }
}

/// The library is built without TLS 1.2, so its first message is written by hand, without supported_versions.
#[test]
fn tls_12_is_refused() {
    let cluster = TestKeyCluster::new();
    let mut hello = vec![3, 3];
    hello.extend_from_slice(&[7; 32]);
    hello.extend_from_slice(&[0, 0, 4, 0xc0, 0x2f, 0xc0, 0x2b, 1, 0]);
    let extensions: &[u8] = &[
        0, 10, 0, 4, 0, 2, 0, 29, // groups: X25519
        0, 11, 0, 2, 1, 0, // point formats
        0, 13, 0, 6, 0, 4, 8, 7, 4, 3, // signatures: Ed25519, ECDSA
    ];
    hello.extend_from_slice(&(extensions.len() as u16).to_be_bytes());
    hello.extend_from_slice(extensions);
    let mut message = vec![1, 0, 0, hello.len() as u8];
    message.extend_from_slice(&hello);
    let mut record = vec![22, 3, 1, 0, message.len() as u8];
    record.extend_from_slice(&message);
    let mut server = cluster.server();
    let error = server.on_bytes(&record, 0).unwrap_err();
    assert!(
        matches!(&error, LinkError::Tls(text) if text.contains("Tls13Required") || text.contains("TLS 1.3") || text.contains("SupportedVersions")),
        "{error}"
    );
    // The alert protocol_version, fatal.
    assert_eq!(take_output(&mut server, 0), [21, 3, 3, 0, 2, 2, 70]);
}

#[test]
fn replayed_bytes_are_rejected() {
    let cluster = TestKeyCluster::new();
    let (mut node, mut scheduler) = (cluster.dialled_by(&cluster.node), cluster.server());
    let mut flights = Vec::new();
    for round in 0..4_u8 {
        if node.is_up() {
            node.send(PING, &[round]).unwrap();
        }
        let bytes = take_output(&mut node, 0);
        scheduler.on_bytes(&bytes, 0).unwrap();
        flights.push(bytes);
        node.on_bytes(&take_output(&mut scheduler, 0), 0).unwrap();
    }
    assert!(scheduler.is_up());
    // Replays everything; the first flight, then the rest after the new server's answer; only the rest.
    let all: Vec<u8> = flights.concat();
    let (first, rest) = all.split_at(flights[0].len());
    for pieces in [&[&all[..]][..], &[first, rest], &[rest]] {
        let mut other = cluster.server();
        for piece in pieces {
            let _ = other.on_bytes(piece, 0);
            let _ = take_output(&mut other, 0);
        }
        assert!(!other.is_up() && other.identity().is_none());
    }
    // On the same connection: a repeated record, and a record from the opposite direction.
    for (echo, late) in [(false, flights[3].clone()), (true, Vec::new())] {
        let (mut node, mut scheduler) = cluster.connected_pair();
        node.send(PING, b"once").unwrap();
        let bytes = if late.is_empty() { take_output(&mut node, 0) } else { late };
        if echo {
            assert!(node.on_bytes(&bytes, 0).is_err(), "reflected");
        } else {
            assert!(scheduler.on_bytes(&bytes, 0).is_err(), "of another connection");
        }
        let (mut node, mut scheduler) = cluster.connected_pair();
        node.send(PING, b"once").unwrap();
        let bytes = take_output(&mut node, 0);
        scheduler.on_bytes(&bytes, 0).unwrap();
        assert!(scheduler.on_bytes(&bytes, 0).is_err(), "twice");
    }
}

/// A scheduler's event loop on real sockets, like a daemon's; ends when `until` says so.
struct TestAcceptLoop {
    acceptor: TlsAcceptor,
    limiter: ConnectionLimiter,
    conns: Vec<LinkConn>,
    errors: Vec<String>,
    frames: usize,
    started: Instant,
    most: usize,
}

impl TestAcceptLoop {
    fn new(caps: ConnectionLimits) -> Self {
        let limiter = ConnectionLimiter::new(caps);
        let acceptor = TlsAcceptor::new(TcpListener::bind("127.0.0.1:0").unwrap(), limiter.clone()).unwrap();
        let started = Instant::now();
        Self { acceptor, limiter, conns: Vec::new(), errors: Vec::new(), frames: 0, started, most: 0 }
    }

    /// Polls until `done` is true; the settings are short enough for a test.
    fn run(
        &mut self,
        cluster: &TestKeyCluster,
        settings: &LinkSettings,
        mut done: impl FnMut(&mut Self) -> bool,
    ) {
        while !done(self) {
            assert!(self.started.elapsed() < DEADLINE, "{:?}", self.errors);
            let now_ns = self.started.elapsed().as_nanos() as u64;
            let wait = self
                .conns
                .iter()
                .filter_map(LinkConn::deadline_ns)
                .min()
                .map_or(20, |at| (at.saturating_sub(now_ns) / 1_000_000).min(20));
            let mut fds: Vec<PollFd<'_>> = self
                .conns
                .iter()
                .map(|conn| {
                    let mut flags = PollFlags::empty();
                    flags.set(PollFlags::POLLIN, conn.want_read());
                    flags.set(PollFlags::POLLOUT, conn.want_write());
                    PollFd::new(conn.as_fd(), flags)
                })
                .collect();
            if self.acceptor.want_accept(now_ns) {
                fds.push(PollFd::new(self.acceptor.as_fd(), PollFlags::POLLIN));
            }
            poll(&mut fds, PollTimeout::from(wait as u8)).unwrap();
            let ready: Vec<PollFlags> = fds.iter().map(|fd| fd.revents().unwrap()).collect();
            drop(fds);
            let now_ns = self.started.elapsed().as_nanos() as u64;
            for i in (0..self.conns.len()).rev() {
                let (conn, ready) = (&mut self.conns[i], ready[i]);
                let mut result = Ok(());
                if ready.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR) {
                    result = conn.on_readable(now_ns);
                }
                let mut events = |conn: &mut LinkConn| -> Result<(), LinkError> {
                    while let Some(event) = conn.next_event()? {
                        self.frames += usize::from(matches!(event, LinkEvent::Frame { .. }));
                    }
                    Ok(())
                };
                let result = result
                    .and_then(|()| events(conn))
                    .and_then(|()| conn.on_writable(now_ns))
                    .and_then(|()| conn.on_tick(now_ns));
                if let Err(error) = result {
                    self.errors.push(error.to_string());
                    self.conns.swap_remove(i);
                }
            }
            loop {
                match self.acceptor.accept(
                    &cluster.scheduler,
                    &cluster.scheduler_admission(),
                    settings,
                    now_ns,
                    TODAY,
                ) {
                    Ok(Some((conn, _))) => self.conns.push(conn),
                    Ok(None) => break,
                    Err(error) => self.errors.push(error.to_string()),
                }
            }
            self.most = self.most.max(self.conns.len());
        }
    }

    fn address(&self) -> std::net::SocketAddr {
        self.acceptor.local_addr().unwrap()
    }
}

/// A node with a blocking loop of its own: connects, greets, sends a ping.
fn node_conn(cluster: &TestKeyCluster, to: std::net::SocketAddr) -> LinkConn {
    let session = LinkSession::dial(&cluster.node, cluster.client_admission(), settings(), 0, TODAY).unwrap();
    LinkConn::new(StreamSocket::Tcp(connect_tcp(to).unwrap()), session)
}

fn step(conn: &mut LinkConn) -> Result<(), LinkError> {
    conn.on_readable(0)?;
    if conn.want_write() {
        conn.on_writable(0)?;
    }
    Ok(())
}

#[test]
fn half_open_flood_is_bounded_and_node_still_works() {
    let cluster = TestKeyCluster::new();
    let caps = ConnectionLimits {
        connections_max: 100,
        unauthenticated_max: 40,
        per_user_max: 60,
        unauthenticated_per_address_max: 30,
    };
    let mut daemon = TestAcceptLoop::new(caps);
    let to = daemon.address();
    let mut short = settings();
    short.handshake_timeout_ns = 2 * SECOND_NS;
    // A node that connected before the attack.
    let mut node = node_conn(&cluster, to);
    daemon.run(&cluster, &short, |_| {
        step(&mut node).unwrap();
        node.session().is_up()
    });
    assert_eq!(daemon.limiter.connection_counts(), (1, 0), "no longer counted among those to be proved");
    node.next_event().unwrap();

    let mut open: Vec<TcpStream> = Vec::new();
    let mut pings = 0;
    daemon.run(&cluster, &short, |daemon| {
        for _ in 0..20 {
            if open.len() < 1000 {
                let stream = TcpStream::connect(to).unwrap();
                stream.set_nonblocking(true).unwrap();
                open.push(stream);
            }
        }
        if pings < 100 {
            node.send(PING, b"alive").unwrap();
            pings += 1;
        }
        step(&mut node).unwrap();
        assert!(daemon.conns.len() <= 31, "{}", daemon.conns.len());
        open.len() == 1000 && daemon.frames == 100
    });
    assert!(daemon.most <= 31);
    assert!(daemon.errors.iter().any(|error| error.contains("are not authenticated yet")));
    // The deadline closes all remaining ones, and then a new node is accepted.
    daemon.run(&cluster, &short, |daemon| daemon.limiter.connection_counts() == (1, 0));
    assert!(daemon.errors.iter().any(|error| error.contains("did not authenticate in time")));
    let mut second = node_conn(&cluster, to);
    daemon.run(&cluster, &short, |_| {
        step(&mut second).unwrap();
        second.session().is_up()
    });
    assert_eq!(daemon.limiter.connection_counts().0, 2);
}

#[test]
fn slow_handshake_times_out() {
    let cluster = TestKeyCluster::new();
    let mut daemon = TestAcceptLoop::new(ConnectionLimits::default());
    let mut short = settings();
    short.handshake_timeout_ns = SECOND_NS;
    let hello = take_output(&mut cluster.dialled_by(&cluster.node), 0);
    let mut slow = TcpStream::connect(daemon.address()).unwrap();
    slow.set_nonblocking(true).unwrap();
    let mut at = 0;
    daemon.run(&cluster, &short, |daemon| {
        // One more byte in each turn of the loop, but never the last.
        if at + 1 < hello.len() && slow.write(&hello[at..=at]).is_ok() {
            at += 1;
        }
        !daemon.errors.is_empty()
    });
    assert!(at > 1);
    assert_eq!(daemon.errors, ["the other side did not authenticate in time"]);
    assert!(daemon.started.elapsed() >= Duration::from_secs(1));
    assert!(daemon.conns.is_empty() && daemon.limiter.connection_counts() == (0, 0));
    slow.set_nonblocking(false).unwrap();
    slow.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut rest = Vec::new();
    assert!(matches!(slow.read_to_end(&mut rest), Ok(0) | Err(_)), "closed, and nothing was said");
}

#[test]
fn unknown_key_gets_alert_over_real_socket() {
    let cluster = TestKeyCluster::new();
    let mut daemon = TestAcceptLoop::new(ConnectionLimits::default());
    let session =
        LinkSession::dial(&cluster.stranger, cluster.client_admission(), settings(), 0, TODAY).unwrap();
    let mut stranger = LinkConn::new(StreamSocket::Tcp(connect_tcp(daemon.address()).unwrap()), session);
    let mut error_seen = None;
    daemon.run(&cluster, &settings(), |_| {
        error_seen = step(&mut stranger).and_then(|()| stranger.next_event().map(|_| ())).err();
        error_seen.is_some()
    });
    assert!(matches!(error_seen, Some(LinkError::Alert { .. })), "{error_seen:?}");
    assert!(daemon.errors[0].contains("is not trusted here"), "{:?}", daemon.errors);
    assert!(daemon.conns.is_empty());
}

#[test]
fn closed_port_fails_without_waiting() {
    let cluster = TestKeyCluster::new();
    let to = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let mut conn = match connect_tcp(to) {
        Ok(stream) => {
            let session =
                LinkSession::dial(&cluster.node, cluster.client_admission(), settings(), 0, TODAY).unwrap();
            LinkConn::new(StreamSocket::Tcp(stream), session)
        }
        Err(error) => {
            assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
            return;
        }
    };
    let started = Instant::now();
    let error = loop {
        assert!(started.elapsed() < DEADLINE);
        let mut fds = [PollFd::new(conn.as_fd(), PollFlags::POLLIN | PollFlags::POLLOUT)];
        poll(&mut fds, PollTimeout::from(100_u8)).unwrap();
        if let Err(error) = step(&mut conn) {
            break error;
        }
    };
    assert_eq!(error, LinkError::Io(std::io::ErrorKind::ConnectionRefused));
}
