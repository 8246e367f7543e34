//! Finds the scheduler that leads, for nodes, commands and services alike. Only the leader greets a connection; another
//! member refuses it, turns it away, or is silent. The states are in docs/design/cluster-states.md.
//!
//! The addresses of a single scheduler are tried once, one after the other. Those of several are all dialled at the same
//! time, and again after each failure, until one greets or the time is over.

mod attempt;
mod failure;

pub use attempt::spawn_without_signals;
pub use failure::SchedulerDialError;

use attempt::SchedulerDialAttempt;
use dc_config::{ServiceEndpoint, are_several_schedulers};
use dc_net::{
    KeyAdmission, LinkConn, LinkError, LinkSession, LinkSettings, LocalSocketError, LocalSocketPolicy,
    NotLeaderReason, PeerRole, TlsEndpoint, TrustedPeers, UnixSeconds, has_had_listener,
};
use nix::errno::Errno;
use nix::poll::{PollTimeout, poll};

use std::fmt;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// How long a client command searches for the leading scheduler.
pub const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(15);
/// After this time without an answer from the connected scheduler, a node or client dials the other schedulers'
/// addresses.
pub const LEADER_SILENCE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long the scheduler's Unix socket, which needs no key, is tried before the TCP addresses are dialled too.
const UNIX_SOCKET_HEAD_START: Duration = Duration::from_millis(50);
/// The longest wait between two checks of [`LeaderSearch::is_stopped`].
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A monotonic clock, in ns.
#[must_use]
pub fn now_ns() -> u64 {
    static ZERO: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(ZERO.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// A function that starts a TLS session, given its settings and the current time in ns.
pub trait TlsSessionFactory: Fn(LinkSettings, u64) -> Result<LinkSession, LinkError> {}

impl<T: Fn(LinkSettings, u64) -> Result<LinkSession, LinkError>> TlsSessionFactory for T {}

/// Returns a factory of TLS sessions for a member of the cluster, which accept only a scheduler listed in `peers`.
pub fn tls_as_member(endpoint: TlsEndpoint, peers: Arc<TrustedPeers>) -> impl TlsSessionFactory {
    move |settings, now_ns| {
        let admission = KeyAdmission::from_peers(Arc::clone(&peers), &[PeerRole::Scheduler]);
        LinkSession::dial(&endpoint, admission, settings, now_ns, UnixSeconds::now())
    }
}

/// Where and how long to look for the leading scheduler.
pub struct LeaderSearch<'a> {
    pub addresses: &'a [ServiceEndpoint],
    pub settings: LinkSettings,
    /// The users that a scheduler at a Unix socket may run as.
    pub policy: LocalSocketPolicy,
    /// The monotonic clock for the connection's session, in ns.
    pub clock: fn() -> u64,
    /// How long one address may take to connect and greet.
    pub timeout: Duration,
    /// How long the addresses of several schedulers are dialled.
    pub search_timeout: Duration,
    /// The address of a silent scheduler, which is left out.
    pub excluded_address: Option<&'a ServiceEndpoint>,
    /// With several schedulers, one that greets with an epoch below this is ignored.
    pub epoch_min: u32,
    /// Ends the search early.
    pub is_stopped: &'a dyn Fn() -> bool,
}

/// A scheduler connection after the handshake. The caller must read its first event.
pub struct LeaderConnection {
    pub conn: LinkConn,
    pub place: ServiceEndpoint,
}

/// Why no scheduler was found.
#[derive(Debug)]
pub enum LeaderSearchError<E> {
    /// The failure at the last address of a single scheduler, or the most informative one of several.
    At(ServiceEndpoint, SchedulerDialError),
    /// This side cannot start TLS. Includes the message of a local standby, if one answered.
    NoTls(E, Option<String>),
    Stopped,
}

impl<E: fmt::Display> fmt::Display for LeaderSearchError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Local errors already name their socket.
            Self::At(_, SchedulerDialError::Local(error)) => error.fmt(f),
            Self::At(place, failure) => write!(f, "{place}: {failure}"),
            Self::NoTls(error, None) => error.fmt(f),
            Self::NoTls(error, Some(here)) => write!(f, "{here}; other hosts cannot be asked: {error}"),
            Self::Stopped => f.write_str("the search for the scheduler was stopped"),
        }
    }
}

impl<'a> LeaderSearch<'a> {
    /// Creates a search for the leading scheduler, with the defaults for client commands.
    #[must_use]
    pub fn new(addresses: &'a [ServiceEndpoint], settings: LinkSettings) -> Self {
        Self {
            addresses,
            timeout: Duration::from_nanos(settings.handshake_timeout_ns),
            settings,
            policy: LocalSocketPolicy::Daemons,
            clock: now_ns,
            search_timeout: LEADER_SEARCH_TIMEOUT,
            excluded_address: None,
            epoch_min: 0,
            is_stopped: &|| false,
        }
    }

    /// Dials the addresses, and blocks until the leading scheduler has completed its handshake or the search fails.
    /// `keys` is called when the first TCP address is due, if at all.
    pub fn run<T: TlsSessionFactory, E>(
        &self,
        keys: impl FnOnce() -> Result<T, E>,
    ) -> Result<LeaderConnection, LeaderSearchError<E>> {
        let (is_several, started) = (are_several_schedulers(self.addresses), Instant::now());
        let places = self.addresses.iter().filter(|place| Some(*place) != self.excluded_address);
        let mut attempts: Vec<SchedulerDialAttempt<'_>> =
            places.map(|place| SchedulerDialAttempt::new(place, is_several)).collect();
        let (mut keys, mut tls) = (Some(keys), None);
        loop {
            // Attempts before this index are under way or have failed.
            let mut started_count = 0;
            for attempt in &mut attempts {
                started_count += 1;
                if attempt.is_tcp() {
                    tls = tls.or_else(|| keys.take().map(|keys| keys()));
                }
                let usable = tls.as_ref().and_then(|tls| tls.as_ref().ok());
                if let Some(conn) = attempt.advance_dialling(self, usable) {
                    return Ok(LeaderConnection { conn, place: attempt.place.clone() });
                }
                let has_head_start = !attempt.is_tcp() && started.elapsed() < UNIX_SOCKET_HEAD_START;
                if attempt.failure.is_none() && attempt.is_busy() && (!is_several || has_head_start) {
                    break;
                }
            }
            if (self.is_stopped)() {
                return Err(LeaderSearchError::Stopped);
            }
            let has_no_tls = matches!(tls, Some(Err(_)));
            let is_over = match is_several {
                true => {
                    started.elapsed() >= self.search_timeout
                        || has_no_tls && !attempts.iter().any(is_possible_local_leader)
                }
                false => !attempts.iter().any(SchedulerDialAttempt::is_busy),
            };
            if is_over {
                return Err(to_search_error(attempts, is_several, tls.and_then(Result::err)));
            }
            let longest = if is_several && started_count < attempts.len() {
                UNIX_SOCKET_HEAD_START
            } else {
                STOP_POLL_INTERVAL
            };
            let waiting = attempts.iter().take(started_count);
            let timeout =
                waiting.clone().filter_map(SchedulerDialAttempt::timeout).fold(longest, Duration::min);
            let timeout = u16::try_from(timeout.as_micros().div_ceil(1000)).unwrap_or(u16::MAX);
            // Errors such as EINTR are ignored: the next turn checks what has come.
            let _ = poll(
                &mut waiting.filter_map(SchedulerDialAttempt::poll_fd).collect::<Vec<_>>(),
                PollTimeout::from(timeout),
            );
        }
    }
}

/// Whether this dial attempt is at the Unix socket of a local scheduler that may become the leader soon.
fn is_possible_local_leader(attempt: &SchedulerDialAttempt<'_>) -> bool {
    !attempt.is_tcp()
        && match &attempt.failure {
            Some(SchedulerDialError::Local(LocalSocketError::NotListening(path))) => path.exists(),
            Some(SchedulerDialError::Link(LinkError::NotLeader { why, .. })) => {
                *why != NotLeaderReason::Standby
            }
            _ => true,
        }
}

/// Whether this dial attempt is at the Unix socket of a scheduler that has ended, is ending or does not answer.
fn is_down_here(attempt: &SchedulerDialAttempt<'_>) -> bool {
    let (ServiceEndpoint::Unix(path), Some(failure)) = (attempt.place, &attempt.failure) else {
        return false;
    };
    match failure {
        SchedulerDialError::Local(LocalSocketError::NotListening(_)) => has_had_listener(path),
        SchedulerDialError::Local(LocalSocketError::Os { errno, .. }) => *errno != Errno::EACCES,
        SchedulerDialError::Link(LinkError::NotLeader { .. }) => false,
        other => other.is_transient(),
    }
}

fn to_search_error<E>(
    attempts: Vec<SchedulerDialAttempt<'_>>,
    is_several: bool,
    no_tls: Option<E>,
) -> LeaderSearchError<E> {
    // A user on the host of the only scheduler needs no key: that scheduler is down.
    if no_tls.is_some() && !is_several && attempts.iter().any(is_down_here) {
        return to_search_error(attempts.into_iter().filter(is_down_here).collect(), false, None);
    }
    let failures =
        attempts.into_iter().map(|it| (it.place, it.failure.unwrap_or(SchedulerDialError::Silent)));
    let best_failure = match is_several || no_tls.is_some() {
        // The first of the most informative failures.
        true => failures.rev().max_by_key(|(_, failure)| failure.informativeness()),
        false => failures.into_iter().next_back(),
    };
    match (no_tls, best_failure) {
        (Some(error), Some((_, SchedulerDialError::Link(LinkError::NotLeader { text, .. })))) => {
            LeaderSearchError::NoTls(error, Some(text))
        }
        (Some(error), _) => LeaderSearchError::NoTls(error, None),
        (None, Some((place, failure))) => LeaderSearchError::At(place.clone(), failure),
        (None, None) => LeaderSearchError::Stopped,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::ErrorKind;

    #[test]
    fn a_local_scheduler_that_dies_in_the_greeting_is_no_lack_of_a_key() {
        let socket = ServiceEndpoint::Unix("/run/dc/sched.sock".into());
        for failure in [
            SchedulerDialError::Connect(ErrorKind::ConnectionReset.into()),
            SchedulerDialError::Link(LinkError::HandshakeTimeout),
            SchedulerDialError::Silent,
        ] {
            let mut attempt = SchedulerDialAttempt::new(&socket, false);
            attempt.failure = Some(failure);
            let error = to_search_error(vec![attempt], false, Some("no key"));
            assert!(matches!(&error, LeaderSearchError::At(_, cause) if cause.is_transient()), "{error}");
        }
    }
}
