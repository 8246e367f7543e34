//! Measures what TLS costs: frames and bytes per second over loopback, with and without TLS, using the same
//! sessions. `cargo run --release -p dc-net --example throughput`
#![allow(clippy::unwrap_used)]

use dc_net::*;
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Instant;

const FRAME_KIND: u8 = 1;
const BODY_BYTES_MAX: usize = 1 << 20;

fn settings() -> LinkSettings {
    let from = FrameSenderSet::new(&[FrameSender::Node, FrameSender::Scheduler, FrameSender::Local]);
    let rules =
        FrameRules::new(&[FrameRule { kind: FRAME_KIND, from, body_bytes_max: BODY_BYTES_MAX }]).unwrap();
    LinkSettings::new(Arc::new(rules))
}

fn tls_session_pair() -> (LinkSession, LinkSession) {
    let (a, b) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let mut peers = TrustedPeers::new(ClusterId::random().unwrap());
    for (pair, role) in [(&a, PeerRole::Node), (&b, PeerRole::Scheduler)] {
        let (fingerprint, name) = (pair.fingerprint(), PeerName::parse("x").unwrap());
        peers.add(TrustedPeer { fingerprint, role, name, not_after: None, owner: None }).unwrap();
    }
    let peers = Arc::new(peers);
    let (wall_time, [a, b]) = (UnixSeconds::now(), [a, b].map(|pair| TlsEndpoint::new(&pair).unwrap()));
    let to = KeyAdmission::from_peers(Arc::clone(&peers), &[PeerRole::Scheduler]);
    let from = KeyAdmission::from_peers(peers, &[PeerRole::Node]);
    (
        LinkSession::dial(&a, to, settings(), 0, wall_time).unwrap(),
        LinkSession::accept(&b, from, settings(), 0, wall_time).unwrap(),
    )
}

fn plain_session_pair() -> (LinkSession, LinkSession) {
    let nobody = UnixPeerCredentials { uid: 0, gid: 0, pid: 0 };
    (LinkSession::local(nobody, settings(), 0), LinkSession::local(nobody, settings(), 0))
}

/// Sends `frames` frames with `bytes` each from one thread to another; returns the seconds it took.
fn time_transfer(sessions: (LinkSession, LinkSession), bytes: usize, frames: usize) -> f64 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let near = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    let (far, _) = listener.accept().unwrap();
    // Blocking sockets and one thread for each side, so that only the cost of the sessions is measured.
    near.set_nodelay(true).unwrap();
    let (mut a, mut b) = sessions;
    let reader = std::thread::spawn(move || {
        let (mut got, mut far) = (0, far);
        loop {
            if b.want_write() {
                b.on_writable(&mut far, 0).unwrap();
            }
            b.on_readable(&mut far, 0).unwrap();
            while let Some(event) = b.next_event().unwrap() {
                got += usize::from(matches!(event, LinkEvent::Frame { .. }));
            }
            if got == frames {
                return;
            }
        }
    });
    let mut near = near;
    while !a.is_up() {
        a.on_writable(&mut near, 0).unwrap();
        a.on_readable(&mut near, 0).unwrap();
    }
    let body = vec![7; bytes];
    let started = Instant::now();
    for _ in 0..frames {
        a.send(FRAME_KIND, &body).unwrap();
        if a.queued_bytes() > 256 << 10 {
            a.on_writable(&mut near, 0).unwrap();
        }
    }
    a.on_writable(&mut near, 0).unwrap();
    reader.join().unwrap();
    started.elapsed().as_secs_f64()
}

fn main() {
    println!(
        "{:>10} {:>8} {:>14} {:>10} {:>14} {:>10}",
        "bytes", "frames", "TLS frames/s", "MB/s", "plain frames/s", "MB/s"
    );
    for (bytes, frames) in [(64, 1_000_000), (4 << 10, 200_000), (64 << 10, 20_000), (1 << 20, 1_000)] {
        let seconds = [
            time_transfer(tls_session_pair(), bytes, frames),
            time_transfer(plain_session_pair(), bytes, frames),
        ];
        let [t, p] = seconds.map(|s| (frames as f64 / s, (bytes * frames) as f64 / s / 1e6));
        println!("{bytes:>10} {frames:>8} {:>14.0} {:>10.0} {:>14.0} {:>10.0}", t.0, t.1, p.0, p.1);
    }
    let (started, rounds) = (Instant::now(), 500);
    for _ in 0..rounds {
        let (mut a, mut b) = tls_session_pair();
        while !(a.is_up() && b.is_up()) {
            let mut bytes = Vec::new();
            a.on_writable(&mut bytes, 0).unwrap();
            b.on_bytes(&bytes, 0).unwrap();
            bytes.clear();
            b.on_writable(&mut bytes, 0).unwrap();
            a.on_bytes(&bytes, 0).unwrap();
        }
    }
    println!(
        "handshakes/s, both sides on one core: {:.0}",
        f64::from(rounds) / started.elapsed().as_secs_f64()
    );
}
