//! Two sessions connected through memory, and a small cluster for them.
#![allow(dead_code, clippy::unwrap_used)]

use dc_net::*;
use std::io::{Cursor, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;

/// A small frame, allowed from everyone except joiners.
pub const PING: u8 = 1;
/// A long frame, allowed from nodes, schedulers and local processes.
pub const DATA: u8 = 2;
pub const LAUNCH: u8 = 3;
pub const DATA_MAX: usize = 1 << 20;
pub const TODAY: UnixSeconds = UnixSeconds(1_800_000_000);
pub const SECOND_NS: u64 = 1_000_000_000;

pub fn settings() -> LinkSettings {
    let all = FrameSenderSet::new(&[
        FrameSender::Scheduler,
        FrameSender::Node,
        FrameSender::Client,
        FrameSender::Submit,
        FrameSender::Local,
    ]);
    let data = FrameSenderSet::new(&[FrameSender::Scheduler, FrameSender::Node, FrameSender::Local]);
    let rules = FrameRules::new(&[
        FrameRule { kind: PING, from: all, body_bytes_max: 64 },
        FrameRule { kind: DATA, from: data, body_bytes_max: DATA_MAX },
        FrameRule {
            kind: LAUNCH,
            from: FrameSenderSet::new(&[FrameSender::Scheduler]),
            body_bytes_max: 1024,
        },
    ]);
    LinkSettings::new(Arc::new(rules.unwrap()))
}

pub fn name(text: &str) -> PeerName {
    PeerName::parse(text).unwrap()
}

/// A scheduler with its files, and the keys it knows.
pub struct TestKeyCluster {
    pub tmp: tempfile::TempDir,
    pub scheduler: TlsEndpoint,
    pub node: TlsEndpoint,
    pub client: TlsEndpoint,
    pub expired: TlsEndpoint,
    pub stranger: TlsEndpoint,
    pub peers: PeersFile,
}

pub fn endpoint() -> TlsEndpoint {
    TlsEndpoint::new(&KeyPair::generate().unwrap()).unwrap()
}

pub fn peer(role: PeerRole, text: &str, endpoint: &TlsEndpoint) -> TrustedPeer {
    TrustedPeer { fingerprint: endpoint.fingerprint(), role, name: name(text), not_after: None, owner: None }
}

impl TestKeyCluster {
    pub fn new() -> Self {
        let tmp = tempfile::tempdir().unwrap();
        let [scheduler, node, client, expired, stranger] = std::array::from_fn(|_| endpoint());
        let mut peers = PeersFile::create(&tmp.path().join("peers"), ClusterId::random().unwrap()).unwrap();
        peers.try_add(peer(PeerRole::Scheduler, "sched", &scheduler)).unwrap();
        peers.try_add(peer(PeerRole::Node, "n1", &node)).unwrap();
        peers.try_add(peer(PeerRole::Client, "ann", &client)).unwrap();
        peers
            .try_add(TrustedPeer { not_after: Some(TODAY), ..peer(PeerRole::Node, "old", &expired) })
            .unwrap();
        Self { tmp, scheduler, node, client, expired, stranger, peers }
    }

    pub fn tokens_path(&self) -> PathBuf {
        self.tmp.path().join("tokens")
    }

    pub fn tokens(&self) -> TokensFile {
        TokensFile::open(&self.tokens_path(), &self.peers).unwrap()
    }

    pub fn scheduler_admission(&self) -> KeyAdmission {
        KeyAdmission::from_peers(self.peers.peers(), &[PeerRole::Node, PeerRole::Client])
    }

    pub fn client_admission(&self) -> KeyAdmission {
        KeyAdmission::from_peers(self.peers.peers(), &[PeerRole::Scheduler])
    }

    pub fn server(&self) -> LinkSession {
        LinkSession::accept(&self.scheduler, self.scheduler_admission(), settings(), 0, TODAY).unwrap()
    }

    pub fn server_for_joiners(&self) -> LinkSession {
        LinkSession::accept(
            &self.scheduler,
            self.scheduler_admission().or_joiners(true),
            settings(),
            0,
            TODAY,
        )
        .unwrap()
    }

    pub fn dialled_by(&self, endpoint: &TlsEndpoint) -> LinkSession {
        LinkSession::dial(endpoint, self.client_admission(), settings(), 0, TODAY).unwrap()
    }

    /// A node and the scheduler, both up.
    pub fn connected_pair(&self) -> (LinkSession, LinkSession) {
        let (mut a, mut b) = (self.dialled_by(&self.node), self.server());
        exchange_bytes(&mut a, &mut b, 0).unwrap();
        assert!(matches!(a.next_event(), Ok(Some(LinkEvent::Up(_)))));
        assert!(matches!(b.next_event(), Ok(Some(LinkEvent::Up(_)))));
        (a, b)
    }
}

/// All bytes that a session has to write.
pub fn take_output(session: &mut LinkSession, now_ns: u64) -> Vec<u8> {
    let mut out = Vec::new();
    let _ = session.on_writable(&mut out, now_ns);
    out
}

/// Transfers bytes both ways until there are none; returns the first error and the side where it occurred.
pub fn exchange_bytes(a: &mut LinkSession, b: &mut LinkSession, now_ns: u64) -> Result<(), LinkError> {
    let mut first = Ok(());
    loop {
        let (from_a, from_b) = (take_output(a, now_ns), take_output(b, now_ns));
        if from_a.is_empty() && from_b.is_empty() {
            return first;
        }
        let got = b.on_bytes(&from_a, now_ns);
        first = first.and(got);
        let got = a.on_bytes(&from_b, now_ns);
        first = first.and(got);
    }
}

/// A socket that provides a limited number of bytes, and accepts a limited number; then it would block.
pub struct ThrottledSocket {
    pub input: Cursor<Vec<u8>>,
    pub output: Vec<u8>,
    pub room: usize,
    pub ended: bool,
}

impl ThrottledSocket {
    pub fn new(input: Vec<u8>, room: usize) -> Self {
        Self { input: Cursor::new(input), output: Vec::new(), room, ended: false }
    }
}

impl Read for ThrottledSocket {
    fn read(&mut self, buf: &mut [u8]) -> std::io::Result<usize> {
        match self.input.read(buf)? {
            0 if !self.ended => Err(std::io::ErrorKind::WouldBlock.into()),
            n => Ok(n),
        }
    }
}

impl Write for ThrottledSocket {
    fn write(&mut self, buf: &[u8]) -> std::io::Result<usize> {
        let n = buf.len().min(self.room - self.output.len());
        if n == 0 {
            return Err(std::io::ErrorKind::WouldBlock.into());
        }
        self.output.extend_from_slice(&buf[..n]);
        Ok(n)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
