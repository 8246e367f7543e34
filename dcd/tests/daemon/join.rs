//! dcd's commands for keys and membership: keygen, and join against a fake scheduler.

use dc_net::{
    ClusterId, ConnectionLimiter, ConnectionLimits, FrameRules, KeyAdmission, KeyPair, LinkConn, LinkEvent,
    LinkSettings, PeerName, PeerRole, PeersFile, TlsAcceptor, TlsEndpoint, TokensFile, UnixSeconds,
    create_cluster_files,
};
use dc_test_support::text;
use dc_test_support::wait::DEADLINE;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::net::{SocketAddr, TcpListener};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Instant;

/// A fake scheduler that only handles joining.
struct FakeJoinScheduler {
    tmp: tempfile::TempDir,
}

impl FakeJoinScheduler {
    fn new() -> Self {
        let this = Self { tmp: tempfile::tempdir().unwrap() };
        create_cluster_files(
            ClusterId([5; 16]),
            &PeerName::parse("s").unwrap(),
            &this.at("s/key"),
            &this.at("s/peers"),
        )
        .unwrap();
        this
    }

    fn at(&self, name: &str) -> PathBuf {
        self.tmp.path().join(name)
    }

    fn peers(&self) -> PeersFile {
        PeersFile::open(&self.at("s/peers")).unwrap()
    }

    fn tokens(&self) -> TokensFile {
        TokensFile::open(&self.at("s/tokens"), &self.peers()).unwrap()
    }

    fn key(&self) -> KeyPair {
        KeyPair::read(&self.at("s/key")).unwrap()
    }

    fn token(&self, role: PeerRole) -> String {
        let now = UnixSeconds::now();
        let token =
            self.tokens().issue_token(self.key().fingerprint(), role, None, now.plus_seconds(600), None, now);
        token.unwrap().reveal().to_string()
    }

    /// Accepts this many connections; with `is_mute` it records the request, and closes without an answer.
    fn serve(&self, connections: usize, is_mute: bool) -> (SocketAddr, JoinHandle<()>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (endpoint, mut peers, tokens) =
            (TlsEndpoint::new(&self.key()).unwrap(), self.peers(), self.tokens());
        let mut acceptor =
            TlsAcceptor::new(listener, ConnectionLimiter::new(ConnectionLimits::default())).unwrap();
        let thread = std::thread::spawn(move || {
            let settings = LinkSettings::new(Arc::new(FrameRules::new(&[]).unwrap()));
            let started_at = Instant::now();
            for _ in 0..connections {
                let admission = KeyAdmission::from_peers(peers.peers(), &[PeerRole::Node, PeerRole::Client])
                    .or_joiners(true);
                wait(acceptor.as_fd(), PollFlags::POLLIN, started_at);
                let (mut conn, _) = acceptor
                    .accept(&endpoint, &admission, &settings, 0, UnixSeconds::now())
                    .unwrap()
                    .unwrap();
                let _ = serve(&mut conn, &mut peers, &tokens, is_mute, started_at);
            }
        });
        (address, thread)
    }
}

fn wait(fd: std::os::fd::BorrowedFd<'_>, flags: PollFlags, started_at: Instant) {
    let left = DEADLINE.saturating_sub(started_at.elapsed());
    let mut fds = [PollFd::new(fd, flags)];
    let ready = poll(&mut fds, PollTimeout::try_from(left.as_millis() as i32).unwrap()).unwrap();
    assert!(ready > 0, "nothing came in {DEADLINE:?}");
}

fn serve(
    conn: &mut LinkConn,
    peers: &mut PeersFile,
    tokens: &TokensFile,
    is_mute: bool,
    started_at: Instant,
) -> Result<(), dc_net::LinkError> {
    let mut request = None;
    loop {
        while let Some(event) = conn.next_event()? {
            match event {
                LinkEvent::Join(asked) => request = Some(asked),
                LinkEvent::Ended { .. } => return Ok(()),
                _ => {}
            }
        }
        if let Some(request) = request.take() {
            let answer = tokens.try_join(&request, peers, UnixSeconds::now());
            if is_mute {
                return Ok(());
            }
            let answer = answer.map_err(|error| error.to_refusal());
            conn.session().answer_join(answer.as_ref().map_err(|code| *code));
        }
        if conn.is_finished() {
            return Ok(());
        }
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, conn.want_read());
        flags.set(PollFlags::POLLOUT, conn.want_write());
        wait(conn.as_fd(), flags, started_at);
        if conn.want_write() {
            conn.on_writable(0)?;
        }
        conn.on_readable(0)?;
    }
}

fn dcd(home: &Path, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dcd"));
    command.args(args).env_clear().env("HOME", home).current_dir(home).stdin(Stdio::null());
    command
}

fn run(home: &Path, args: &[&str]) -> Output {
    dcd(home, args).output().unwrap()
}

#[test]
fn keygen_creates_the_key_once() {
    let tmp = tempfile::tempdir().unwrap();
    let first = run(tmp.path(), &["keygen", "--name", "n1"]);
    assert!(first.status.success(), "{}", text(&first.stderr));
    let again = run(tmp.path(), &["keygen", "--name", "n1"]);
    assert_eq!(text(&first.stdout), text(&again.stdout));
    assert!(text(&first.stdout).starts_with("dc:"), "{}", text(&first.stdout));
    assert!(text(&first.stderr).contains("is made") && text(&again.stderr).contains("is there already"));
    let key = tmp.path().join(".local/state/dc/node-n1/key");
    assert_eq!(KeyPair::read(&key).unwrap().fingerprint().to_string(), text(&first.stdout).trim());
    let other = run(tmp.path(), &["keygen", "--key", "k/other"]);
    assert!(other.status.success() && other.stdout != first.stdout);
    // A key file that others may read is refused.
    std::fs::set_permissions(&key, std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
    let open = run(tmp.path(), &["keygen", "--name", "n1"]);
    assert_eq!((open.status.code(), text(&open.stderr).contains("chmod 600")), (Some(125), true));
}

#[test]
fn a_node_joins_by_a_token() {
    let scheduler = FakeJoinScheduler::new();
    let home = tempfile::tempdir().unwrap();
    let token = scheduler.token(PeerRole::Node);
    let (address, thread) = scheduler.serve(1, false);
    let joined = run(home.path(), &["join", "--name", "n1", "--scheduler", &address.to_string(), &token]);
    thread.join().unwrap();
    assert!(joined.status.success(), "{}", text(&joined.stderr));
    assert!(text(&joined.stdout).ends_with("as node n1\n"), "{}", text(&joined.stdout));
    let state = home.path().join(".local/state/dc/node-n1");
    let key = KeyPair::read(&state.join("key")).unwrap().fingerprint();
    assert_eq!(scheduler.peers().peers().get(key).map(|peer| peer.name.to_string()).as_deref(), Some("n1"));
    let peers = PeersFile::open(&state.join("peers")).unwrap().peers();
    assert_eq!(peers.get(scheduler.key().fingerprint()).map(|peer| peer.role), Some(PeerRole::Scheduler));

    // The token is refused for another key; for the same key, the node is already a member.
    let (address, thread) = scheduler.serve(2, false);
    let thief = run(home.path(), &["join", "--name", "n2", "--scheduler", &address.to_string(), &token]);
    assert_eq!(thief.status.code(), Some(125));
    assert!(text(&thief.stderr).contains("has been used"), "{}", text(&thief.stderr));
    let again = run(home.path(), &["join", "--name", "n1", "--scheduler", &address.to_string(), &token]);
    assert!(again.status.success(), "{}", text(&again.stderr));
    assert!(text(&again.stdout).contains("already"), "{}", text(&again.stdout));
    thread.join().unwrap();
}

#[test]
fn join_survives_a_lost_answer_and_reads_the_token_from_stdin() {
    let scheduler = FakeJoinScheduler::new();
    let home = tempfile::tempdir().unwrap();
    let config = format!("[scheduler]\nlisten = \"{}\"\n", "127.0.0.1:9");
    std::fs::write(home.path().join("dc.toml"), config).unwrap();
    let (address, thread) = scheduler.serve(2, true);
    let at = address.to_string();
    let mut child = dcd(home.path(), &["join", "--client", "--name", "ann", "--scheduler", &at, "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let token = scheduler.token(PeerRole::Client) + "\n";
    std::io::Write::write_all(&mut child.stdin.take().unwrap(), token.as_bytes()).unwrap();
    let output = child.wait_with_output().unwrap();
    thread.join().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    assert!(text(&output.stdout).contains("already"), "{}", text(&output.stdout));
    let key = KeyPair::read(&home.path().join(".local/state/dc/client/key")).unwrap().fingerprint();
    assert_eq!(scheduler.peers().peers().get(key).map(|peer| peer.role), Some(PeerRole::Client));
}

#[test]
fn usage_errors_are_reported_before_dialling() {
    let home = tempfile::tempdir().unwrap();
    let token = FakeJoinScheduler::new().token(PeerRole::Node);
    for (args, wanted) in [
        (&["join", "dcjoin1.x"][..], "not a join token"),
        (&["join", &token], "give --scheduler HOST:PORT"),
        (&["join", "--scheduler", "head", &token], "wanted HOST:PORT"),
        (&["join", "--name=.n", &token], "--name .n is not a name"),
        (&["--print-topology", "--check-config"], "cannot be used with"),
        (&["--json"], "--print-topology"),
    ] {
        let output = run(home.path(), args);
        assert_eq!(output.status.code(), Some(125), "{args:?}");
        assert!(text(&output.stderr).contains(wanted), "{args:?}: {}", text(&output.stderr));
        assert!(!text(&output.stderr).contains(&token[40..]), "a token is a secret");
    }
}
