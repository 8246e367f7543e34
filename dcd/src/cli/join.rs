//! `dcd join`: adds this node, a user's commands or a submit host to a cluster.

use super::member::{Member, MemberArgs};
use super::{Failed, say};
use dc_config::{HostPort, Place, are_several};
use dc_leader::{Failure, Found, Missed, Search, now_ns};
use dc_model::exit;
use dc_net::{
    ClusterWord, Conn, Endpoint, Event, Fingerprint, JoinRefused, Joined, LinkError, Refused, Rules, Session,
    Settings, Token, UnixSeconds, key_or_make, know_scheduler, may_know,
};
use dc_sys::files::shown;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::convert::Infallible;
use std::io::{BufRead, Write};
use std::os::fd::AsFd;
use std::sync::Arc;

/// Length limit of a token, in bytes.
const TOKEN_BYTES_MAX: u64 = 1024;

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    member: MemberArgs,
    /// Where the scheduler is; several with commas between them [default: as dc.toml says]
    #[arg(long, value_name = "HOST:PORT")]
    scheduler: Option<String>,
    /// The token, as dcsched token has printed it, or the word of dcsched trust; - reads it from standard input, where no
    /// other user sees it
    #[arg(value_name = "TOKEN")]
    token: String,
}

struct Given {
    token: Token,
    /// True if the input was the public word of `dcsched trust`, not a secret token: the key is already trusted.
    is_word: bool,
}

/// Joins the cluster, and writes the peers file.
pub fn run(args: &Args, out: &mut dyn Write) -> Result<u8, Failed> {
    let given = read_token(&args.token)?;
    let member = args.member.member()?;
    let places = places(args, &member)?;
    let key = key_or_make(&member.key)?;
    let endpoint =
        Endpoint::new(&key).map_err(|error| Failed::own(format!("the key cannot be used: {error}")))?;
    let token = given.token;
    let cluster = token.cluster();
    // Checked before the token is used up. A failure leaves nothing behind that would prevent joining with
    // the right token.
    may_know(&member.peers, cluster)?;

    let session = |settings, now_ns| {
        // A session consumes its token, but there may be several addresses to try.
        let token = Token::parse(&token.reveal()).map_err(|_| LinkError::NoJoin)?;
        Session::join(&endpoint, token, member.name.clone(), settings, now_ns, UnixSeconds::now())
    };
    let settings = settings(are_several(&places))?;
    let ask = || match Search::new(&places, settings.clone()).run(|| Ok::<_, Infallible>(&session)) {
        Ok(Found { conn, place }) => serve(conn).map_err(|error| (place.to_string(), Ended::Link(error))),
        Err(Missed::At(place, Failure::Link(error))) if !error.is_transient() => {
            Err((place.to_string(), Ended::Link(error)))
        }
        Err(Missed::At(place, failure)) => Err((place.to_string(), Ended::Own(failure.to_string()))),
        Err(missed) => Err((dc_config::joined(&places), Ended::Own(missed.to_string()))),
    };
    let mut joined = ask();
    let is_lost = |error: &LinkError| {
        matches!(error, LinkError::Lost { .. }) || are_several(&places) && error.is_transient()
    };
    if matches!(&joined, Err((_, Ended::Link(error))) if is_lost(error)) {
        // Perhaps only the answer was lost: the same key may ask again.
        joined = ask();
    }
    let joined = match joined {
        Ok(joined) => Some(joined),
        Err((_, Ended::Link(LinkError::JoinRefused(JoinRefused::KeyTaken)))) => None,
        Err((address, error)) => {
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

fn places(args: &Args, member: &Member) -> Result<Vec<Place>, Failed> {
    if let Some(text) = &args.scheduler {
        let places: Result<_, _> = text.split(',').map(|one| HostPort::parse(one).map(Place::Tcp)).collect();
        return places.map_err(|_| Failed::own(format!("--scheduler {}: wanted HOST:PORT", shown(text))));
    }
    let places: Vec<_> = member.schedulers.iter().filter(|place| place.tcp().is_some()).cloned().collect();
    if places.is_empty() {
        return Err(Failed::own(
            "the scheduler's network address is not configured: give --scheduler HOST:PORT",
        ));
    }
    Ok(places)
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
    /// Formats the error. `trust_command`: the command that makes the scheduler trust the key, if no token was given.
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

fn settings(has_successor: bool) -> Result<Settings, Failed> {
    let rules = Rules::new(&[]).map_err(|error| Failed::own(error.to_string()))?;
    let usual = Settings::new(dc_model::VERSIONS, Arc::new(rules));
    // A leader that falls silent after its handshake is soon replaced.
    Ok(if has_successor { Settings { idle_ns: usual.handshake_ns, ..usual } } else { usual })
}

fn serve(mut conn: Conn) -> Result<Joined, LinkError> {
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
