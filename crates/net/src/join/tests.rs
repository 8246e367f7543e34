//! Joining: a token is valid once, for one key, on one connection, for a limited time. Includes replays.

use super::*;
use crate::frames::FrameRules;
use crate::instant::UnixSeconds;
use crate::peers::{PeersFile, PeersFileError, TrustedPeer};
use crate::session::{LinkError, LinkEvent, LinkSession, LinkSettings};
use crate::tls::{KeyAdmission, TlsEndpoint};
use std::sync::Arc;

const TODAY: UnixSeconds = UnixSeconds(1_800_000_000);
const LATER: UnixSeconds = UnixSeconds(1_800_003_600);

struct JoinTestScheduler {
    tmp: tempfile::TempDir,
    endpoint: TlsEndpoint,
    peers: PeersFile,
    tokens: TokensFile,
}

fn endpoint() -> TlsEndpoint {
    TlsEndpoint::new(&KeyPair::generate().unwrap()).unwrap()
}

fn settings() -> LinkSettings {
    LinkSettings::new(Arc::new(FrameRules::new(&[]).unwrap()))
}

fn name(text: &str) -> PeerName {
    PeerName::parse(text).unwrap()
}

impl JoinTestScheduler {
    fn new(cluster: u8) -> Self {
        let tmp = tempfile::tempdir().unwrap();
        let peers = PeersFile::create(&tmp.path().join("peers"), ClusterId([cluster; 16])).unwrap();
        let tokens = TokensFile::open(&tmp.path().join("tokens"), &peers).unwrap();
        Self { tmp, endpoint: endpoint(), peers, tokens }
    }

    /// Simulates kill -9: reads all state from disk again.
    fn restart(&mut self) {
        self.peers = PeersFile::open(&self.tmp.path().join("peers")).unwrap();
        self.tokens = TokensFile::open(&self.tmp.path().join("tokens"), &self.peers).unwrap();
    }

    fn token(&self) -> JoinToken {
        let owner = Some(name("ann"));
        self.tokens
            .issue_token(self.endpoint.fingerprint(), PeerRole::Node, owner, LATER, None, TODAY)
            .unwrap()
    }

    fn session(&self) -> LinkSession {
        let admission = KeyAdmission::from_peers(self.peers.peers(), &[PeerRole::Node]).or_joiners(true);
        LinkSession::accept(&self.endpoint, admission, settings(), 0, TODAY).unwrap()
    }

    fn join(&mut self, request: &JoinRequest) -> Result<JoinGrant, JoinRefusal> {
        self.tokens.try_join(request, &mut self.peers, TODAY).map_err(|error| error.to_refusal())
    }
}

fn copy(token: &JoinToken) -> JoinToken {
    JoinToken::parse(&token.reveal()).unwrap()
}

fn exchange_bytes(a: &mut LinkSession, b: &mut LinkSession) -> Result<(), LinkError> {
    loop {
        let mut bytes = [Vec::new(), Vec::new()];
        let _ = (a.on_writable(&mut bytes[0], 0), b.on_writable(&mut bytes[1], 0));
        if bytes.iter().all(Vec::is_empty) {
            return Ok(());
        }
        let (to_b, to_a) = (b.on_bytes(&bytes[0], 0), a.on_bytes(&bytes[1], 0));
        to_b.and(to_a)?;
    }
}

/// The request of a joiner, as the scheduler receives it over a session.
fn send_join_request(
    s: &JoinTestScheduler,
    joiner: &TlsEndpoint,
    token: &JoinToken,
    who: &str,
) -> (JoinRequest, LinkSession, LinkSession) {
    let mut a = LinkSession::join(joiner, copy(token), name(who), settings(), 0, TODAY).unwrap();
    let mut b = s.session();
    exchange_bytes(&mut a, &mut b).unwrap();
    assert!(
        matches!(b.next_event(), Ok(Some(LinkEvent::Up(found))) if found.frame_sender() == crate::FrameSender::Joiner)
    );
    let Ok(Some(LinkEvent::Join(request))) = b.next_event() else { panic!("no request") };
    assert_eq!(request.fingerprint(), joiner.fingerprint());
    assert!(matches!(a.next_event(), Ok(Some(LinkEvent::Up(_)))));
    (request, a, b)
}

#[test]
fn token_parses_only_when_complete_and_secret_is_not_stored() {
    let s = JoinTestScheduler::new(1);
    let token = s.token();
    let text = token.reveal();
    assert_eq!(text.len(), 7 + 1 + 26 + 1 + 52 + 1 + 52);
    assert_eq!(copy(&token).id(), token.id());
    for len in 0..text.len() {
        assert!(JoinToken::parse(&text[..len]).is_err());
    }
    for bad in [format!("{}\n", *text), format!(" {}", *text), text.to_uppercase(), format!("{}.a", *text)] {
        assert!(JoinToken::parse(&bad).is_err());
    }
    let secret = text.rsplit('.').next().unwrap();
    assert!(!format!("{token:?}").contains(secret));
    let kept = std::fs::read_to_string(s.tmp.path().join("tokens")).unwrap();
    assert!(!kept.contains(secret), "the scheduler keeps a hash alone");
    let mut public = String::new();
    crate::base32::BASE32.encode_append(&token.key().public_key(), &mut public);
    assert!(!kept.contains(&public));
}

#[test]
fn cluster_locator_is_not_a_join_token() {
    let word = ClusterLocator { cluster: ClusterId([1; 16]), scheduler: KeyFingerprint([2; 32]) };
    let text = word.to_string();
    assert_eq!(ClusterLocator::parse(&text), Some(word));
    assert!(JoinToken::parse(&text).is_err());
    for bad in [&text[..text.len() - 1], &format!("{text}."), &text.replace("know", "join"), "dcknow1", ""] {
        assert_eq!(ClusterLocator::parse(bad), None, "{bad}");
    }
}

/// A member uses the public cluster locator to ask whether its key is trusted.
#[test]
fn probe_reveals_that_key_is_already_trusted() {
    let mut s = JoinTestScheduler::new(1);
    let word = ClusterLocator { cluster: ClusterId([1; 16]), scheduler: s.endpoint.fingerprint() };
    let login = endpoint();
    let (request, ..) = send_join_request(&s, &login, &word.probe_token().unwrap(), "login1");
    assert_eq!(s.join(&request), Err(JoinRefusal::NotAccepted));
    let fingerprint = login.fingerprint();
    let line = TrustedPeer {
        fingerprint,
        role: PeerRole::Submit,
        name: name("login1"),
        not_after: None,
        owner: None,
    };
    PeersFile::open(&s.tmp.path().join("peers")).unwrap().try_add(line).unwrap();
    assert_eq!(s.join(&request), Err(JoinRefusal::KeyTaken));
}

#[test]
fn a_node_joins_once_and_is_a_peer_from_then_on() {
    let mut s = JoinTestScheduler::new(1);
    let (token, node) = (s.token(), endpoint());
    let (request, mut a, mut b) = send_join_request(&s, &node, &token, "n1");
    let joined = s.join(&request).unwrap();
    assert_eq!(joined, JoinGrant { role: PeerRole::Node, name: name("n1") });
    b.answer_join(Ok(&joined));
    exchange_bytes(&mut a, &mut b).unwrap();
    assert_eq!(a.next_event(), Ok(Some(LinkEvent::Joined(joined))));
    assert!(b.is_finished());
    let expected = TrustedPeer {
        fingerprint: node.fingerprint(),
        role: PeerRole::Node,
        name: name("n1"),
        not_after: None,
        owner: Some(name("ann")),
    };
    for _ in 0..2 {
        assert_eq!(s.peers.peers().get(node.fingerprint()), Some(&expected));
        assert_eq!(s.tokens.list().unwrap()[0].state, JoinTokenState::Joined(node.fingerprint()));
        s.restart();
    }
    // The key is a peer's by then: even with a token it gets that answer, and the scheduler gets no request.
    let mut again = LinkSession::join(&node, copy(&token), name("n1"), settings(), 0, TODAY).unwrap();
    let mut b = s.session();
    exchange_bytes(&mut again, &mut b).unwrap();
    assert!(matches!(b.next_event(), Ok(Some(LinkEvent::Up(crate::PeerIdentity::Peer(_))))));
    assert_eq!(b.next_event(), Ok(None), "a peer has nothing to join");
    assert!(matches!(again.next_event(), Ok(Some(LinkEvent::Up(_)))));
    exchange_bytes(&mut again, &mut b).unwrap();
    assert_eq!(again.next_event(), Err(JoinRefusal::KeyTaken.into()));
    assert!(b.is_finished() && b.send(1, b"").is_err());
}

#[test]
fn every_replay_of_a_request_is_refused() {
    let mut s = JoinTestScheduler::new(1);
    let (token, node, thief) = (s.token(), endpoint(), endpoint());
    let (request, _a, _b) = send_join_request(&s, &node, &token, "n1");

    // A request intercepted before the scheduler has answered: replayed on another connection, with the
    // thief's key and with the node's; under another name; with another scheduler's key.
    let (other, ..) = send_join_request(&s, &thief, &s.token(), "n2");
    let (later, ..) = send_join_request(&s, &node, &token, "n1");
    let stolen = |change: &dyn Fn(&mut JoinRequest)| {
        let mut stolen = request.clone();
        change(&mut stolen);
        stolen
    };
    let before = std::fs::read_to_string(s.tmp.path().join("tokens")).unwrap();
    for stolen in [
        stolen(&|r| r.channel = other.channel.clone()),
        stolen(&|r| r.channel = later.channel.clone()),
        stolen(&|r| r.channel.joiner = thief.fingerprint()),
        stolen(&|r| r.channel.server = thief.fingerprint()),
        stolen(&|r| r.channel.exporter[31] ^= 1),
        stolen(&|r| r.name = name("n2")),
        stolen(&|r| r.public = other.public),
        stolen(&|r| r.signature = other.signature),
        stolen(&|r| (r.public, r.signature) = (other.public, other.signature)),
    ] {
        assert_eq!(s.join(&stolen), Err(JoinRefusal::NotAccepted));
    }
    assert_eq!(std::fs::read_to_string(s.tmp.path().join("tokens")).unwrap(), before, "nothing was marked");

    // The original request still works, and no request after it.
    s.join(&request).unwrap();
    for _ in 0..2 {
        assert_eq!(s.join(&request), Err(JoinRefusal::Used), "the same on the same connection");
        assert_eq!(s.join(&later), Err(JoinRefusal::Used), "the same key on another connection");
        s.peers.try_remove(node.fingerprint()).unwrap();
        assert_eq!(s.join(&request), Err(JoinRefusal::Used), "not even when the node was removed meanwhile");
        let (mine, ..) = send_join_request(&s, &thief, &token, "n3");
        assert_eq!(s.join(&mine), Err(JoinRefusal::Used), "a token that was copied, after its use");
        s.restart();
        s.peers
            .try_add(TrustedPeer {
                fingerprint: node.fingerprint(),
                role: PeerRole::Node,
                name: name("n1"),
                not_after: None,
                owner: None,
            })
            .unwrap();
    }
}

#[test]
fn expired_foreign_and_unknown_tokens_are_refused() {
    let mut s = JoinTestScheduler::new(1);
    let (token, node) = (s.token(), endpoint());
    let (request, ..) = send_join_request(&s, &node, &token, "n1");
    let refused = s.tokens.try_join(&request, &mut s.peers, LATER).unwrap_err();
    assert_eq!(refused.to_refusal(), JoinRefusal::Expired);

    // Another cluster with the same scheduler's key, and a scheduler with another key.
    let mut other = JoinTestScheduler::new(2);
    assert_eq!(other.join(&request), Err(JoinRefusal::WrongCluster));
    let mut a = LinkSession::join(&node, copy(&token), name("n1"), settings(), 0, TODAY).unwrap();
    let error = exchange_bytes(&mut a, &mut other.session()).unwrap_err();
    assert!(
        matches!(error, LinkError::Refused(crate::KeyRejection::Pinned { .. })),
        "it shows nothing to a stranger"
    );

    // A token that this scheduler did not make.
    std::fs::remove_file(s.tmp.path().join("tokens")).unwrap();
    assert_eq!(s.join(&request), Err(JoinRefusal::NotAccepted));
    assert!(s.peers.peers().iter().next().is_none());
}

#[test]
fn joiner_cannot_take_used_name_or_privileged_role() {
    let mut s = JoinTestScheduler::new(1);
    let (first, second) = (endpoint(), endpoint());
    let (token, other) = (s.token(), s.token());
    let (request, ..) = send_join_request(&s, &first, &token, "n1");
    s.join(&request).unwrap();
    let (request, mut a, mut b) = send_join_request(&s, &second, &other, "n1");
    assert_eq!(s.join(&request), Err(JoinRefusal::NameTaken));
    b.answer_join(Err(JoinRefusal::NameTaken));
    exchange_bytes(&mut a, &mut b).unwrap();
    assert_eq!(a.next_event(), Err(LinkError::JoinRefused(JoinRefusal::NameTaken)));
    let (request, ..) = send_join_request(&s, &second, &other, "n2");
    s.join(&request).unwrap();
    for role in [PeerRole::Scheduler, PeerRole::Submit] {
        let made = s.tokens.issue_token(s.endpoint.fingerprint(), role, None, LATER, None, TODAY);
        assert_eq!(made.unwrap_err(), TokensFileError::Role(role));
    }
}

#[test]
fn interrupted_join_can_be_finished_only_by_same_key() {
    for has_line in [false, true] {
        let mut s = JoinTestScheduler::new(1);
        let (token, node, thief) = (s.token(), endpoint(), endpoint());
        let (request, ..) = send_join_request(&s, &node, &token, "n1");
        let (other, ..) = send_join_request(&s, &thief, &token, "n9");
        s.join(&request).unwrap();
        // Restores the files as they were after the first, or the second, of the three steps.
        let path = s.tmp.path().join("tokens");
        let text = std::fs::read_to_string(&path).unwrap();
        assert!(text.contains(" joined="));
        std::fs::write(&path, text.replace(" joined=", " taken=")).unwrap();
        if !has_line {
            s.peers.try_remove(node.fingerprint()).unwrap();
        }
        s.restart();
        assert_eq!(s.join(&other), Err(JoinRefusal::Used));
        let (again, expected) = if has_line {
            (request.clone(), Err(JoinRefusal::Used))
        } else {
            let (again, ..) = send_join_request(&s, &node, &token, "n1");
            (again, Ok(JoinGrant { role: PeerRole::Node, name: name("n1") }))
        };
        assert_eq!(s.join(&again), expected);
        assert!(s.peers.peers().get(node.fingerprint()).is_some());
        assert_eq!(s.join(&again), Err(JoinRefusal::Used));
    }
}

#[test]
fn join_fails_if_peers_file_is_unusable() {
    let mut s = JoinTestScheduler::new(1);
    let (token, node) = (s.token(), endpoint());
    let (request, ..) = send_join_request(&s, &node, &token, "n1");
    // The peers file is no longer trustworthy: no token is marked, and no key joins.
    let peers = s.tmp.path().join("peers");
    let good = std::fs::read(&peers).unwrap();
    std::fs::write(&peers, "rubbish\n").unwrap();
    assert_eq!(s.join(&request), Err(JoinRefusal::NotRecorded));
    assert_eq!(s.tokens.list().unwrap()[0].state, JoinTokenState::Fresh);
    std::fs::write(&peers, good).unwrap();
    s.join(&request).unwrap();
}

#[test]
fn a_joiner_may_send_one_request_and_nothing_else() {
    let s = JoinTestScheduler::new(1);
    let (token, node) = (s.token(), endpoint());
    let (_, mut a, mut b) = send_join_request(&s, &node, &token, "n1");
    // A second request on the same connection, from a misbehaving joiner.
    let joiner = a.channel_binding().unwrap();
    let body = JoinRequest::encode(&token, &name("n1"), &joiner);
    a.queue(0xf1, |out| out.extend_from_slice(&body)).unwrap();
    exchange_bytes(&mut a, &mut b).unwrap();
    assert_eq!(b.next_event(), Err(LinkError::NoJoin));
    // Malformed requests.
    for body in [&body[..body.len() - 1], &[&body[..], b"x"].concat(), &[], &body[..113]] {
        assert!(JoinRequest::decode(body, joiner.clone()).is_none());
    }
    assert!(JoinRequest::decode(&body, joiner).is_some());
}

#[test]
fn the_file_of_tokens_is_read_strictly() {
    let s = JoinTestScheduler::new(1);
    s.token();
    let text = std::fs::read_to_string(s.tmp.path().join("tokens")).unwrap();
    let (cluster, tokens) = file::parse("t".as_ref(), text.as_bytes()).unwrap();
    assert_eq!((cluster, tokens.len()), (ClusterId([1; 16]), 1));
    let line = text.lines().nth(1).unwrap();
    let key = KeyFingerprint([1; 32]);
    for bad in [
        text.replace(" node ", " scheduler "),
        text.replace("Z\n", "\n"),
        format!("{text}{line}\n"),
        format!("{} x\n", text.trim_end()),
        format!("{} taken={key} joined={key}\n", text.trim_end()),
        format!("{} joined={key} taken={key}\n", text.trim_end()),
        text[..text.len() - 1].to_owned(),
        line.to_owned() + "\n",
        String::new(),
    ] {
        assert!(file::parse("t".as_ref(), bad.as_bytes()).is_err(), "{bad}");
    }
    // The tokens file belongs to another cluster than the peers file.
    let other = JoinTestScheduler::new(2);
    let path = other.tmp.path().join("tokens");
    other.token();
    std::fs::write(&path, text).unwrap();
    assert!(matches!(TokensFile::open(&path, &other.peers), Err(TokensFileError::Cluster { .. })));
}

#[test]
fn expired_tokens_are_forgotten_after_a_day() {
    let s = JoinTestScheduler::new(1);
    s.token();
    let make = |now| {
        s.tokens.issue_token(s.endpoint.fingerprint(), PeerRole::Node, None, now, None, now).unwrap();
        s.tokens.list().unwrap().len()
    };
    assert_eq!(make(LATER), 2);
    assert_eq!(make(LATER.plus_seconds(86_399)), 3);
    assert_eq!(make(LATER.plus_seconds(86_400)), 2);
}

#[test]
fn peers_file_errors_map_to_join_refusals() {
    let taken = PeersFileError::KeyTaken {
        fingerprint: KeyFingerprint([0; 32]),
        role: PeerRole::Node,
        name: name("a"),
    };
    assert_eq!(JoinError::from(taken).to_refusal(), JoinRefusal::KeyTaken);
    for number in 0..=255 {
        let code = JoinRefusal::from_number(number);
        assert_eq!(code.is_some(), (1..=7).contains(&number));
        assert!(code.is_none_or(|code| code as u8 == number));
    }
}
