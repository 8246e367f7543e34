//! `dcd join`: adds this node, a user's commands or a submit host to a cluster.

use super::member::{Member, MemberArgs};
use super::{Failed, say};
use dc_config::{HostPort, Place};
use dc_link::{
    ClusterWord, Conn, Endpoint, Event, Fingerprint, JoinRefused, Joined, LinkError, Refused, Rules, Session,
    Settings, Socket, Token, UnixSeconds, connect_tcp, key_or_make, know_scheduler, may_know,
};
use dc_model::exit;
use dc_spool::files::shown;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::io::{BufRead, Write};
use std::net::{SocketAddr, ToSocketAddrs};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Instant;

/// Length limit of a token, in bytes.
const TOKEN_BYTES_MAX: u64 = 1024;

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    member: MemberArgs,
    /// Where the scheduler is [default: as dc.toml says]
    #[arg(long, value_name = "HOST:PORT")]
    scheduler: Option<String>,
    /// The token, as dcsched token has printed it, or the word of dcsched trust; - reads it from standard input, where no
    /// other user sees it
    #[arg(value_name = "TOKEN")]
    token: String,
}

struct Given {
    token: Token,
    /// Not a secret token but the public word of `dcsched trust`: the key is already trusted.
    is_word: bool,
}

/// Joins, and writes the peers file.
pub fn run(args: &Args, out: &mut dyn Write) -> Result<u8, Failed> {
    let given = read_token(&args.token)?;
    let member = args.member.member()?;
    let address = address(args, &member)?;
    let key = key_or_make(&member.key)?;
    let endpoint =
        Endpoint::new(&key).map_err(|error| Failed::own(format!("the key cannot be used: {error}")))?;
    let token = given.token;
    let cluster = token.cluster();
    // Checked before the token is used up. A failure leaves nothing behind that would prevent joining with
    // the right token.
    may_know(&member.peers, cluster)?;

    let ask = || {
        dial(&address, |today| {
            // A session consumes its token, but there may be several addresses to try.
            let token = Token::parse(&token.reveal())?;
            Session::join(&endpoint, token, member.name.clone(), settings()?, 0, today).map_err(Ended::Link)
        })
    };
    let mut joined = ask();
    if matches!(&joined, Err(Ended::Link(LinkError::Lost { .. }))) {
        // Perhaps only the answer was lost: the same key may ask again.
        joined = ask();
    }
    let joined = match joined {
        Ok(joined) => Some(joined),
        Err(Ended::Link(LinkError::JoinRefused(JoinRefused::KeyTaken))) => None,
        Err(error) => {
            let by_hand = given.is_word.then(|| member.trusted_by(key.fingerprint()));
            return Err(Failed::own(format!("{address}: {}", error.told(by_hand))));
        }
    };
    know_scheduler(&member.peers, cluster, token.scheduler())?;
    match &joined {
        Some(joined) => writeln!(out, "joined cluster {cluster} as {} {}", joined.role, joined.name)?,
        None => writeln!(out, "this key is in cluster {cluster} already")?,
    }
    out.flush()?;
    say(&format!("the scheduler's key is in {}", shown(&member.peers)));
    if let Some(joined) = joined.filter(|joined| joined.role != member.role) {
        return Err(Failed::own(wrong_role(&joined, &member, key.fingerprint())));
    }
    Ok(exit::OK)
}

fn wrong_role(joined: &Joined, member: &Member, key: Fingerprint) -> String {
    let (is, wanted) = (joined.role, member.role);
    format!(
        "the token was for a {is}, so the key {} cannot be used for a {wanted}; on the scheduler's host: \
         dcsched untrust {key}, then dcsched token --role {wanted} for another token",
        shown(&member.key)
    )
}

fn address(args: &Args, member: &Member) -> Result<HostPort, Failed> {
    if let Some(text) = &args.scheduler {
        return HostPort::parse(text)
            .map_err(|_| Failed::own(format!("--scheduler {}: wanted HOST:PORT", shown(text))));
    }
    match &member.scheduler {
        Some(Place::Tcp(address)) => Ok(address.clone()),
        _ => Err(Failed::own(
            "the scheduler's network address is not configured: give --scheduler HOST:PORT".to_owned(),
        )),
    }
}

fn read_token(text: &str) -> Result<Given, Failed> {
    let mut line = text.to_owned();
    if text == "-" {
        line.clear();
        let mut input = std::io::Read::take(std::io::stdin().lock(), TOKEN_BYTES_MAX);
        input.read_line(&mut line).map_err(|error| Failed::own(format!("standard input: {error}")))?;
    }
    let line = line.trim();
    if let Some(word) = ClusterWord::parse(line) {
        return Ok(Given { token: word.probe()?, is_word: true });
    }
    let token = Token::parse(line).map_err(|error| Failed::own(error.to_string()))?;
    Ok(Given { token, is_word: false })
}

/// Why joining failed.
enum Ended {
    Link(LinkError),
    Own(String),
}

impl Ended {
    /// The error text. `by_hand`: the command that makes the scheduler trust the key, if no token was given.
    fn told(self, by_hand: Option<String>) -> String {
        match (self, by_hand) {
            (Self::Link(LinkError::JoinRefused(JoinRefused::NotAccepted)), Some(by_hand)) => {
                format!("the scheduler does not trust this key yet; on its host: {by_hand}")
            }
            (Self::Link(LinkError::Refused(Refused::Pinned { .. })), _) => {
                "the scheduler there is not the one that the token names: the token is another cluster's, or this is the wrong \
                 address (--scheduler HOST:PORT)"
                    .to_owned()
            }
            (Self::Link(error), _) => error.to_string(),
            (Self::Own(text), _) => text,
        }
    }
}

impl From<dc_link::BadToken> for Ended {
    fn from(error: dc_link::BadToken) -> Self {
        Self::Own(error.to_string())
    }
}

fn settings() -> Result<Settings, Ended> {
    let rules = Rules::new(&[]).map_err(|error| Ended::Own(error.to_string()))?;
    Ok(Settings::new(dc_model::VERSIONS, Arc::new(rules)))
}

/// Connects to the addresses of a host, one after another, until one answers.
fn dial(
    address: &HostPort,
    session: impl Fn(UnixSeconds) -> Result<Session, Ended>,
) -> Result<Joined, Ended> {
    let found = (address.host.as_str(), address.port).to_socket_addrs();
    let found: Vec<SocketAddr> =
        found.map_err(|error| Ended::Own(format!("no such host: {error}")))?.collect();
    let mut last = Ended::Own("the host has no address".to_owned());
    for to in found {
        let stream = match connect_tcp(to) {
            Ok(stream) => stream,
            Err(error) => {
                last = Ended::Own(error.to_string());
                continue;
            }
        };
        let conn = Conn::new(Socket::Tcp(stream), session(UnixSeconds::now())?);
        match serve(conn) {
            // Nothing answers at this address; try the next one.
            Err(error @ (LinkError::Io(_) | LinkError::HandshakeTimeout)) => last = Ended::Link(error),
            Err(error) => return Err(Ended::Link(error)),
            Ok(joined) => return Ok(joined),
        }
    }
    Err(last)
}

fn serve(mut conn: Conn) -> Result<Joined, LinkError> {
    let begun = Instant::now();
    let now_ns = || u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX);
    loop {
        while let Some(event) = conn.next_event()? {
            match event {
                Event::Joined(joined) => return Ok(joined),
                Event::Ended { .. } => return Err(LinkError::Lost { partial: false }),
                _ => {}
            }
        }
        let mut flags = PollFlags::empty();
        flags.set(PollFlags::POLLIN, conn.want_read());
        flags.set(PollFlags::POLLOUT, conn.want_write());
        let deadline_ns = conn.deadline_ns().unwrap_or(u64::MAX);
        let left_ms = deadline_ns.saturating_sub(now_ns()).div_ceil(1_000_000).min(60_000);
        let timeout = PollTimeout::from(u16::try_from(left_ms).unwrap_or(u16::MAX));
        let mut fds = [PollFd::new(conn.as_fd(), flags)];
        let ready = poll(&mut fds, timeout);
        let events = fds[0].revents().unwrap_or(PollFlags::empty());
        match ready {
            Ok(0) | Err(nix::errno::Errno::EINTR) => {}
            Ok(_) => {
                if events.intersects(PollFlags::POLLIN | PollFlags::POLLHUP | PollFlags::POLLERR)
                    && conn.want_read()
                {
                    conn.on_readable(now_ns())?;
                }
                if events.contains(PollFlags::POLLOUT) && conn.want_write() {
                    conn.on_writable(now_ns())?;
                }
            }
            Err(errno) => return Err(LinkError::Io(std::io::Error::from(errno).kind())),
        }
        conn.on_tick(now_ns())?;
    }
}
