//! A session between two authenticated sides: greeting, frames, queues, deadlines, goodbyes; and the limits
//! for each side.

use crate::harness::*;
use dc_net::*;
use proptest::prelude::*;
use std::os::unix::net::UnixStream;

fn next_frame(session: &mut LinkSession) -> Option<(u8, Vec<u8>)> {
    match session.next_event().unwrap()? {
        LinkEvent::Frame { kind, body } => Some((kind, body.to_vec())),
        other => panic!("{other:?}"),
    }
}

fn local_pair() -> (LinkSession, LinkSession) {
    let me = UnixPeerCredentials { uid: 1, gid: 1, pid: 1 };
    (LinkSession::local(me, settings(), 0), LinkSession::local(me, settings(), 0))
}

#[test]
fn both_sides_authenticate_and_frames_arrive_in_order() {
    let cluster = TestKeyCluster::new();
    let (mut node, mut scheduler) = (cluster.dialled_by(&cluster.node), cluster.server());
    assert_eq!(node.send(PING, b"early"), Err(FrameSendError::NotUp));
    assert!(node.next_event().unwrap().is_none() && node.identity().is_none() && node.is_unauthenticated());
    exchange_bytes(&mut node, &mut scheduler, 0).unwrap();
    let found = cluster.peers.peers();
    let expected = PeerIdentity::Peer(found.get(cluster.scheduler.fingerprint()).unwrap().clone());
    assert_eq!(node.next_event(), Ok(Some(LinkEvent::Up(&expected))));
    let expected = PeerIdentity::Peer(found.get(cluster.node.fingerprint()).unwrap().clone());
    assert_eq!(scheduler.next_event(), Ok(Some(LinkEvent::Up(&expected))));
    assert!(node.is_up() && scheduler.is_up() && !node.is_unauthenticated());

    for i in 0..100_u32 {
        node.send(PING, &i.to_le_bytes()).unwrap();
        node.send_with(DATA, |out| out.resize(out.len() + 10_000, i as u8)).unwrap();
        scheduler.send(LAUNCH, &[i as u8; 1024]).unwrap();
    }

    assert!(matches!(node.send(0xf0, b""), Err(FrameSendError::BadFrame(_))));
    exchange_bytes(&mut node, &mut scheduler, 0).unwrap();
    for i in 0..100_u32 {
        assert_eq!(next_frame(&mut scheduler), Some((PING, i.to_le_bytes().to_vec())));
        assert_eq!(next_frame(&mut scheduler), Some((DATA, vec![i as u8; 10_000])));
        assert_eq!(next_frame(&mut node), Some((LAUNCH, vec![i as u8; 1024])));
    }
    assert_eq!((next_frame(&mut scheduler), next_frame(&mut node)), (None, None));
}

#[test]
fn version_mismatch_error_names_both_versions() {
    let cluster = TestKeyCluster::new();
    let mut newer = settings();
    newer.protocol = 10;
    let mut node = LinkSession::dial(&cluster.node, cluster.client_admission(), newer, 0, TODAY).unwrap();
    let mut scheduler = cluster.server();
    let _ = exchange_bytes(&mut node, &mut scheduler, 0);
    let error = scheduler.next_event().unwrap_err();
    assert_eq!(error, LinkError::Version { ours: 9, theirs: 10 });
    assert!(error.to_string().contains("version 9 of dc's protocol, and the other side version 10"));
    assert_eq!(node.next_event().unwrap_err(), LinkError::Version { ours: 10, theirs: 9 });
}

#[test]
fn session_requires_exactly_one_valid_greeting() {
    let hello = |body: &[u8]| {
        let mut out = Vec::new();
        assert!(put_frame(&mut out, 0xf0, body));
        out
    };
    let good = hello(b"dc\0\x01\x09\0\x09\0");
    // The greeting of a later release, with more fields.
    let (mut a, _) = local_pair();
    a.on_bytes(&hello(b"dc\0\x01\x09\0\x09\0 and more"), 0).unwrap();
    assert!(a.is_up());
    let (mut a, _) = local_pair();
    a.on_bytes(&good, 0).unwrap();
    assert!(a.is_up());
    // A repeated greeting.
    a.on_bytes(&good, 0).unwrap();
    assert!(matches!(a.next_event(), Ok(Some(LinkEvent::Up(_)))));
    assert_eq!(a.next_event(), Err(LinkError::Hello));
    for (bytes, expected) in [
        (hello(b"dc\0\x01\x07"), LinkError::Hello),
        (hello(b"dc\0\x02\x07\0"), LinkError::Hello),
        (hello(b""), LinkError::Hello),
        (hello(b"dc\0\x01\x08\0\x07\0"), LinkError::Version { ours: 9, theirs: 8 }),
        // The greeting of the first release.
        (hello(b"dc\0\x01\x01\0"), LinkError::Version { ours: 9, theirs: 1 }),
        (hello(&[0; 65]), FrameError::TooLong { kind: 0xf0, bytes: 65, bytes_max: 64 }.into()),
        (b"GET / HTTP/1.1\r\n\r\n".to_vec(), FrameError::Length(u32::from_le_bytes(*b"GET ")).into()),
        (vec![0; 5], FrameError::Length(0).into()),
    ] {
        let (mut a, _) = local_pair();
        assert_eq!(a.on_bytes(&bytes, 0), Err(expected.clone()));
        assert_eq!(a.next_event(), Err(expected.clone()), "and it stays so");
        assert_eq!(a.on_bytes(&good, 0), Err(expected));
    }
    // A frame before the greeting.
    let (mut a, _) = local_pair();
    let mut early = Vec::new();
    assert!(put_frame(&mut early, PING, b""));
    assert_eq!(a.on_bytes(&early, 0), Err(LinkError::Hello));
}

#[test]
fn forbidden_frame_ends_session_before_its_body() {
    let cluster = TestKeyCluster::new();
    let cases: [(u8, usize, FrameError); 5] = [
        (LAUNCH, 1, FrameError::FrameSender { kind: LAUNCH, party: FrameSender::Node }),
        (PING, 65, FrameError::TooLong { kind: PING, bytes: 65, bytes_max: 64 }),
        (
            DATA,
            DATA_MAX + 1,
            FrameError::TooLong { kind: DATA, bytes: DATA_MAX as u32 + 1, bytes_max: DATA_MAX as u32 },
        ),
        (9, 0, FrameError::Kind(9)),
        (0, 10, FrameError::Kind(0)),
    ];
    for (kind, bytes, expected) in cases {
        let (mut node, mut scheduler) = cluster.connected_pair();
        // No byte of the body is needed to refuse the frame.
        node.send(kind, &vec![0; bytes]).unwrap();
        let mut wire = ThrottledSocket::new(Vec::new(), 60_000);
        node.on_writable(&mut wire, 0).unwrap();
        let result = scheduler.on_bytes(&wire.output, 0);
        assert_eq!(result, Err(expected.into()));
        assert!(!scheduler.want_read() && scheduler.identity().is_some());
        assert_eq!(scheduler.send(PING, b""), Err(FrameSendError::NotUp));
    }
    // A client may not send what a node may.
    let (mut client, mut scheduler) = (cluster.dialled_by(&cluster.client), cluster.server());
    exchange_bytes(&mut client, &mut scheduler, 0).unwrap();
    client.send(DATA, b"x").unwrap();
    let error = exchange_bytes(&mut client, &mut scheduler, 0)
        .and(scheduler.next_event().map(|_| ()))
        .and(scheduler.next_event().map(|_| ()));
    assert_eq!(error, Err(FrameError::FrameSender { kind: DATA, party: FrameSender::Client }.into()));
}

#[test]
fn unexpected_control_frames_are_rejected() {
    for kind in 0xf0..=0xff_u8 {
        let (mut a, mut b) = local_pair();
        exchange_bytes(&mut a, &mut b, 0).unwrap();
        assert!(matches!(a.next_event(), Ok(Some(LinkEvent::Up(_)))));
        let mut bytes = Vec::new();
        assert!(put_frame(&mut bytes, kind, b"x"));
        let result = a
            .on_bytes(&bytes, 0)
            .and_then(|()| a.next_event().map(|event| assert_eq!(kind, 0xf4, "{event:?}")));
        assert_eq!(result.is_ok(), kind == 0xf4, "{kind:#x}: only a farewell");
    }
}

#[test]
fn send_queue_is_bounded_and_signals_congestion() {
    let (mut a, mut b) = local_pair();
    exchange_bytes(&mut a, &mut b, 0).unwrap();
    let max = settings().outbox_bytes_max;
    assert!(matches!(a.send(DATA, &vec![0; max]), Err(FrameSendError::TooLong { .. })));
    let body = vec![1; 100_000];
    let mut sent = 0;
    let error = loop {
        match a.send(DATA, &body) {
            Ok(()) => sent += 1,
            Err(error) => break error,
        }
        assert_eq!(a.is_congested(), a.queued_bytes() > max / 2);
    };
    assert!(
        matches!(error, FrameSendError::Full { queued_bytes } if queued_bytes <= max && queued_bytes + 100_005 > max)
    );
    assert_eq!(sent, max / 100_005);
    // The queue stays congested until a quarter is left.
    let mut wire = ThrottledSocket::new(Vec::new(), 0);
    while a.is_congested() {
        assert!(a.queued_bytes() > max / 4);
        wire.room += 10_000;
        a.on_writable(&mut wire, 0).unwrap();
    }
    wire.room = usize::MAX;
    a.on_writable(&mut wire, 0).unwrap();
    assert!(!a.want_write());
    // The other side reads only as much as its limit allows.
    let mut from = ThrottledSocket::new(wire.output, 0);
    let (mut got, mut rounds) = (0, 0);
    while got < sent {
        rounds += 1;
        assert!(rounds < 1000);
        let before = from.input.position();
        b.on_readable(&mut from, 0).unwrap();
        b.on_readable(&mut from, 0).unwrap();
        assert!(from.input.position() - before < 700_000, "bounded reading while nobody takes");
        while let Some(event) = b.next_event().unwrap() {
            if let LinkEvent::Frame { kind, body: found } = event {
                assert!(kind == DATA && found == body);
                got += 1;
            }
        }
    }
}

#[test]
fn eof_without_goodbye_is_a_lost_connection() {
    let cluster = TestKeyCluster::new();
    let (mut node, mut scheduler) = cluster.connected_pair();
    scheduler.send(PING, b"last").unwrap();
    scheduler.close("going down \x1b[31m");
    assert_eq!(scheduler.send(PING, b"later"), Err(FrameSendError::NotUp));
    let bytes = take_output(&mut scheduler, 0);
    assert!(scheduler.is_finished());
    node.on_bytes(&bytes, 0).unwrap();
    node.on_eof(0).unwrap();
    assert_eq!(next_frame(&mut node), Some((PING, b"last".to_vec())), "what came before can be taken");
    assert_eq!(node.next_event(), Ok(Some(LinkEvent::Ended { text: "going down \\u{1b}[31m".to_owned() })));
    assert_eq!(node.next_event(), Ok(None));

    // A TLS close alone is not enough: anyone who can cut the connection could cause a truncation.
    for (cut, partial) in [(0, false), (30, true)] {
        let (mut node, mut scheduler) = cluster.connected_pair();
        scheduler.send(PING, b"whole").unwrap();
        let mut bytes = take_output(&mut scheduler, 0);
        scheduler.send(PING, &[0; 64]).unwrap();
        bytes.extend_from_slice(&take_output(&mut scheduler, 0)[..cut]);
        node.on_bytes(&bytes, 0).unwrap();
        node.on_eof(0).unwrap();
        assert_eq!(next_frame(&mut node), Some((PING, b"whole".to_vec())));
        // A truncated TLS record reveals nothing of its frame.
        assert_eq!(node.next_event(), Err(LinkError::Lost { partial: false }), "{partial}");
    }
    let (mut a, mut b) = local_pair();
    exchange_bytes(&mut a, &mut b, 0).unwrap();
    a.send(PING, b"12345").unwrap();
    let bytes = take_output(&mut a, 0);
    b.on_bytes(&bytes[..7], 0).unwrap();
    b.on_eof(0).unwrap();
    assert!(matches!(b.next_event(), Ok(Some(LinkEvent::Up(_)))));
    assert_eq!(b.next_event(), Err(LinkError::Lost { partial: true }));
    // Before the session is up.
    let mut early = cluster.server();
    assert_eq!(early.on_eof(0), Err(LinkError::Lost { partial: false }));
}

#[test]
fn session_deadlines_use_callers_clock() {
    let cluster = TestKeyCluster::new();
    let mut scheduler = cluster.server();
    assert_eq!(scheduler.deadline_ns(), Some(5 * SECOND_NS));
    scheduler.on_tick(5 * SECOND_NS - 1).unwrap();
    assert_eq!(scheduler.on_tick(5 * SECOND_NS), Err(LinkError::HandshakeTimeout));
    assert_eq!(scheduler.deadline_ns(), None);

    let (mut node, mut scheduler) = cluster.connected_pair();
    assert_eq!(scheduler.deadline_ns(), Some(60 * SECOND_NS));
    node.send(PING, b"").unwrap();
    exchange_bytes(&mut node, &mut scheduler, 50 * SECOND_NS).unwrap();
    // A frame that waits for this side does not count as silence of the other.
    scheduler.on_tick(100 * SECOND_NS).unwrap();
    assert!(next_frame(&mut scheduler).is_some());
    scheduler.on_tick(159 * SECOND_NS).unwrap();
    assert_eq!(scheduler.on_tick(160 * SECOND_NS), Err(LinkError::Idle(60 * SECOND_NS)));

    // Bytes that do not complete a frame do not count as a sign of life, unless there are many.
    let (mut node, mut scheduler) = cluster.connected_pair();
    node.send(DATA, &vec![0; 300_000]).unwrap();
    let bytes = take_output(&mut node, 0);
    scheduler.on_bytes(&bytes[..20_000], 59 * SECOND_NS).unwrap();
    assert_eq!(scheduler.deadline_ns(), Some(60 * SECOND_NS));
    scheduler.on_bytes(&bytes[20_000..120_000], 59 * SECOND_NS).unwrap();
    assert_eq!(scheduler.deadline_ns(), Some(119 * SECOND_NS));

    // A peer that accepts no bytes times out, counted from when there was something to send.
    let (mut a, mut b) = local_pair();
    exchange_bytes(&mut a, &mut b, 0).unwrap();
    let mut full = ThrottledSocket::new(Vec::new(), 0);
    b.send(PING, b"").unwrap();
    let bytes = take_output(&mut b, 0);
    a.on_bytes(&bytes, 50 * SECOND_NS).unwrap();
    a.send(PING, b"").unwrap();
    a.on_writable(&mut full, 55 * SECOND_NS).unwrap();
    a.on_tick(114 * SECOND_NS).unwrap();
    assert_eq!(a.on_tick(115 * SECOND_NS), Err(LinkError::Stalled(60 * SECOND_NS)));
}

#[test]
fn a_peer_that_is_no_longer_trusted_is_dropped() {
    let mut cluster = TestKeyCluster::new();
    let (mut node, mut scheduler) = cluster.connected_pair();
    let (_node, mut other) = cluster.connected_pair();
    scheduler.recheck(&cluster.peers.peers(), TODAY).unwrap();
    let peer = cluster.peers.try_remove(cluster.node.fingerprint()).unwrap();
    let error = scheduler.recheck(&cluster.peers.peers(), TODAY).unwrap_err();
    assert_eq!(error, KeyRejection::Unknown(cluster.node.fingerprint()).into());
    assert_eq!(scheduler.next_event(), Err(error));
    // The session's last message notifies the other side, and queued frames are no longer sent.
    node.on_bytes(&take_output(&mut scheduler, 0), 0).unwrap();
    let peer_error = node.next_event().unwrap_err();
    assert!(
        matches!(&peer_error, LinkError::Alert { own, .. } if *own == cluster.node.fingerprint()),
        "{peer_error}"
    );
    other.send(PING, b"for a trusted key").unwrap();
    other.recheck(&cluster.peers.peers(), TODAY).unwrap_err();
    assert!(take_output(&mut other, 0).is_empty());
    let end = UnixSeconds(TODAY.0 + 10);
    cluster.peers.try_add(TrustedPeer { not_after: Some(end), ..peer }).unwrap();
    let (_node, mut scheduler) = cluster.connected_pair();
    scheduler.recheck(&cluster.peers.peers(), TODAY).unwrap();
    assert!(matches!(
        scheduler.recheck(&cluster.peers.peers(), end),
        Err(LinkError::Refused(KeyRejection::Expired { .. }))
    ));
}

/// Over real sockets, with a real listener.
#[test]
fn a_local_session_over_its_socket() {
    let tmp = tempfile::tempdir().unwrap();
    let listener = LocalListener::bind(&tmp.path().join("s"), LocalSocketPolicy::Own).unwrap();
    let (stream, found): (UnixStream, _) = dial_local(listener.path(), &LocalSocketPolicy::Own).unwrap();
    let mut a = LinkConn::new(StreamSocket::Unix(stream), LinkSession::local(found, settings(), 0));
    let (stream, found) = listener.accept().unwrap().unwrap();
    let mut b = LinkConn::new(StreamSocket::Unix(stream), LinkSession::local(found, settings(), 0));
    a.on_writable(0).unwrap();
    b.on_readable(0).unwrap();
    assert_eq!(b.next_event(), Ok(Some(LinkEvent::Up(&PeerIdentity::Local(found)))));
    b.send(PING, b"hello").unwrap();
    b.session().close("bye");
    b.on_writable(0).unwrap();
    assert!(b.is_finished());
    drop(b);
    a.on_readable(0).unwrap();
    assert!(matches!(a.next_event(), Ok(Some(LinkEvent::Up(_)))));
    assert_eq!(next_frame(a.session()), Some((PING, b"hello".to_vec())));
    assert_eq!(a.next_event(), Ok(Some(LinkEvent::Ended { text: "bye".to_owned() })));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    /// A flipped bit anywhere in a node's bytes, in the handshake or after it, never results in another
    /// frame.
    #[test]
    fn flipped_bit_never_yields_another_frame(at in any::<prop::sample::Index>(), bit in 0..8_u8, late in any::<bool>()) {
        thread_local!(static CLUSTER: TestKeyCluster = TestKeyCluster::new());
        CLUSTER.with(|cluster| {
            let (mut node, mut scheduler) = (cluster.dialled_by(&cluster.node), cluster.server());
            if late {
                exchange_bytes(&mut node, &mut scheduler, 0).unwrap();
                node.send(PING, b"the only frame").unwrap();
            }
            let mut broken = None;
            for _ in 0..4 {
                let mut bytes = take_output(&mut node, 0);
                if broken.is_none() && !bytes.is_empty() {
                    let at = at.index(bytes.len());
                    bytes[at] ^= 1 << bit;
                    broken = Some(at);
                }
                let _ = scheduler.on_bytes(&bytes, 0);
                let _ = node.on_bytes(&take_output(&mut scheduler, 0), 0);
            }
            while let Ok(Some(event)) = scheduler.next_event() {
                // The outer version of a TLS record is meaningless and ignored.
                let same = LinkEvent::Frame { kind: PING, body: b"the only frame" };
                assert!(matches!(event, LinkEvent::Up(_)) || event == same, "{event:?}");
            }
            let outer_version = matches!(broken, Some(1 | 2));
            assert!(late || outer_version || !scheduler.is_up(), "a changed handshake is none");
        });
    }

    /// Feeds arbitrary bytes to both kinds of session.
    #[test]
    fn arbitrary_bytes_never_panic_a_session(bytes in prop::collection::vec(any::<u8>(), 0..3000), cut in 1..500_usize) {
        thread_local!(static CLUSTER: TestKeyCluster = TestKeyCluster::new());
        CLUSTER.with(|cluster| {
            let (mut local, mut greeted) = local_pair();
            let hello = take_output(&mut local, 0);
            greeted.on_bytes(&hello, 0).unwrap();
            for mut session in [cluster.server(), cluster.dialled_by(&cluster.node), local, greeted] {
                for piece in bytes.chunks(cut) {
                    let _ = session.on_bytes(piece, 0);
                    while let Ok(Some(_)) = session.next_event() {}
                }
            }
        });
    }
}
