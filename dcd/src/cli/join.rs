//! `dcd join`: adds this node, a user's commands or a submit host to a cluster.

use super::member::{JoiningMember, MemberArgs};
use super::{CliError, print_message};
use dc_config::{HostPort, ServiceEndpoint, are_several_schedulers};
use dc_leader::{LeaderConnection, LeaderSearch, LeaderSearchError, SchedulerDialError, now_ns};
use dc_model::exit;
use dc_net::{
    ClusterLocator, FrameRules, JoinGrant, JoinRefusal, JoinToken, KeyFingerprint, KeyRejection, LinkConn,
    LinkError, LinkEvent, LinkSession, LinkSettings, TlsEndpoint, UnixSeconds, check_peers_file_cluster,
    read_or_create_key, trust_scheduler,
};
use dc_sys::files::escaped;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use std::convert::Infallible;
use std::io::{BufRead, Write};
use std::os::fd::AsFd;
use std::sync::Arc;

/// Length limit of a join token read from standard input, in bytes.
const TOKEN_BYTES_MAX: u64 = 1024;

#[derive(clap::Args, Debug)]
pub struct DcdJoinArgs {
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

struct JoinCredential {
    token: JoinToken,
    /// True if the input was the public cluster locator that `dcsched trust` prints, not a secret token: the key is
    /// already trusted.
    is_word: bool,
}

/// Joins the cluster, and writes the peers file.
pub fn run(args: &DcdJoinArgs, out: &mut dyn Write) -> Result<u8, CliError> {
    let credential = read_join_credential(&args.token)?;
    let member = args.member.resolve_member()?;
    let addresses = scheduler_addresses(args, &member)?;
    let key = read_or_create_key(&member.key)?;
    let endpoint = TlsEndpoint::new(&key)
        .map_err(|error| CliError::message(format!("the key cannot be used: {error}")))?;
    let token = credential.token;
    let cluster = token.cluster();
    // Checked before the token is used up. A failure leaves nothing behind that would prevent joining with
    // the right token.
    check_peers_file_cluster(&member.peers, cluster)?;

    let session = |settings, now_ns| {
        // A session consumes its token, but there may be several addresses to try.
        let token = JoinToken::parse(&token.reveal()).map_err(|_| LinkError::NoJoin)?;
        LinkSession::join(&endpoint, token, member.name.clone(), settings, now_ns, UnixSeconds::now())
    };
    let settings = join_link_settings(are_several_schedulers(&addresses))?;
    let ask = || match LeaderSearch::new(&addresses, settings.clone()).run(|| Ok::<_, Infallible>(&session)) {
        Ok(LeaderConnection { conn, place }) => {
            await_join_reply(conn).map_err(|error| (place.to_string(), JoinFailure::Link(error)))
        }
        Err(LeaderSearchError::At(place, SchedulerDialError::Link(error))) if !error.is_transient() => {
            Err((place.to_string(), JoinFailure::Link(error)))
        }
        Err(LeaderSearchError::At(place, failure)) => {
            Err((place.to_string(), JoinFailure::Other(failure.to_string())))
        }
        Err(missed) => Err((dc_config::format_endpoints(&addresses), JoinFailure::Other(missed.to_string()))),
    };
    let mut joined = ask();
    let is_lost = |error: &LinkError| {
        matches!(error, LinkError::Lost { .. }) || are_several_schedulers(&addresses) && error.is_transient()
    };
    if matches!(&joined, Err((_, JoinFailure::Link(error))) if is_lost(error)) {
        // Perhaps only the answer was lost: the same key may ask again.
        joined = ask();
    }
    let joined = match joined {
        Ok(joined) => Some(joined),
        Err((_, JoinFailure::Link(LinkError::JoinRefused(JoinRefusal::KeyTaken)))) => None,
        Err((address, error)) => {
            let trust_command = credential.is_word.then(|| member.trust_command(key.fingerprint()));
            return Err(CliError::message(format!("{address}: {}", error.into_message(trust_command))));
        }
    };
    trust_scheduler(&member.peers, cluster, token.scheduler())?;
    match &joined {
        Some(joined) => writeln!(out, "joined cluster {cluster} as {} {}", joined.role, joined.name)?,
        None => writeln!(out, "this key is in cluster {cluster} already")?,
    }
    out.flush()?;
    print_message(&format!("the scheduler's key is in {}", escaped(&member.peers)));
    if let Some(joined) = joined.filter(|joined| joined.role != member.role) {
        return Err(CliError::message(wrong_role_message(&joined, &member, key.fingerprint())));
    }
    Ok(exit::OK)
}

fn wrong_role_message(joined: &JoinGrant, member: &JoiningMember, key: KeyFingerprint) -> String {
    let (is, wanted) = (joined.role, member.role);
    format!(
        "the token was for a {is}, so the key {} cannot be used for a {wanted}; on the scheduler's host: \
         dcsched untrust {key}, then dcsched token --role {wanted} for another token",
        escaped(&member.key)
    )
}

fn scheduler_addresses(args: &DcdJoinArgs, member: &JoiningMember) -> Result<Vec<ServiceEndpoint>, CliError> {
    if let Some(text) = &args.scheduler {
        let scheduler_addresses: Result<_, _> =
            text.split(',').map(|one| HostPort::parse(one).map(ServiceEndpoint::Tcp)).collect();
        return scheduler_addresses
            .map_err(|_| CliError::message(format!("--scheduler {}: wanted HOST:PORT", escaped(text))));
    }
    let scheduler_addresses: Vec<_> =
        member.schedulers.iter().filter(|place| place.tcp().is_some()).cloned().collect();
    if scheduler_addresses.is_empty() {
        return Err(CliError::message(
            "the scheduler's network address is not configured: give --scheduler HOST:PORT",
        ));
    }
    Ok(scheduler_addresses)
}

fn read_join_credential(text: &str) -> Result<JoinCredential, CliError> {
    let mut line = text.to_owned();
    if text == "-" {
        line.clear();
        let mut input = std::io::Read::take(std::io::stdin().lock(), TOKEN_BYTES_MAX);
        input.read_line(&mut line).map_err(|error| CliError::message(format!("standard input: {error}")))?;
    }
    let line = line.trim();
    if let Some(word) = ClusterLocator::parse(line) {
        return Ok(JoinCredential { token: word.probe_token()?, is_word: true });
    }
    let token = JoinToken::parse(line).map_err(|error| CliError::message(error.to_string()))?;
    Ok(JoinCredential { token, is_word: false })
}

/// Why joining failed.
enum JoinFailure {
    Link(LinkError),
    Other(String),
}

impl JoinFailure {
    /// Formats the error. `trust_command`: the command that makes the scheduler trust the key, if no token was given.
    fn into_message(self, trust_command: Option<String>) -> String {
        match (self, trust_command) {
            (Self::Link(LinkError::JoinRefused(JoinRefusal::NotAccepted)), Some(trust_command)) => {
                format!("the scheduler does not trust this key yet; on its host: {trust_command}")
            }
            (Self::Link(LinkError::Refused(KeyRejection::Pinned { .. })), _) => {
                "the scheduler there is not the one that the token names: the token is another cluster's, or this is the wrong \
                 address (--scheduler HOST:PORT)"
                    .to_owned()
            }
            (Self::Link(error), _) => error.to_string(),
            (Self::Other(text), _) => text,
        }
    }
}

fn join_link_settings(has_successor: bool) -> Result<LinkSettings, CliError> {
    let rules = FrameRules::new(&[]).map_err(|error| CliError::message(error.to_string()))?;
    let defaults = LinkSettings::new(Arc::new(rules));
    // A leader that falls silent after its handshake is soon replaced.
    Ok(if has_successor {
        LinkSettings { idle_timeout_ns: defaults.handshake_timeout_ns, ..defaults }
    } else {
        defaults
    })
}

fn await_join_reply(mut conn: LinkConn) -> Result<JoinGrant, LinkError> {
    loop {
        while let Some(event) = conn.next_event()? {
            match event {
                LinkEvent::Joined(joined) => return Ok(joined),
                LinkEvent::Ended { .. } => return Err(LinkError::Lost { partial: false }),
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
