//! Finds the scheduler that leads, for nodes, commands and services alike. Only the leader greets a connection; another
//! member refuses it, turns it away, or is silent. The states are in docs/design/cluster-states.md.
//!
//! The addresses of a single scheduler are tried once, one after the other. Those of several are all dialled at the same
//! time, and again after each failure, until one greets or the time is over.

mod attempt;
mod failure;

pub use attempt::spawn_without_signals;
pub use failure::Failure;

use attempt::Attempt;
use dc_config::{Place, are_several};
use dc_net::{
    Admission, Away, Conn, Endpoint, LinkError, LocalError, LocalPolicy, Peers, Role, Session, Settings,
    UnixSeconds,
};
use nix::poll::{PollTimeout, poll};
use nix::unistd::User;
use std::fmt;
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

/// How long a command looks for a leader.
pub const PATIENCE: Duration = Duration::from_secs(15);
/// After this time without an answer, a connected side dials the other addresses.
pub const SILENCE: Duration = Duration::from_secs(2);

/// The head start of a Unix socket, which needs no key.
const HEAD_START: Duration = Duration::from_millis(50);
/// The longest wait between two checks of [`LeaderSearch::is_stopped`].
const LOOK_AGAIN: Duration = Duration::from_millis(100);
/// The user that a system's daemons run as.
const DAEMON_USER: &str = "dc";

/// A monotonic clock, in ns.
#[must_use]
pub fn now_ns() -> u64 {
    static ZERO: LazyLock<Instant> = LazyLock::new(Instant::now);
    u64::try_from(ZERO.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// Starts a TLS session with these settings, at this time.
pub trait Tls: Fn(Settings, u64) -> Result<Session, LinkError> {}

impl<T: Fn(Settings, u64) -> Result<Session, LinkError>> Tls for T {}

/// TLS for a member of the cluster: accepts the scheduler of its peers file.
#[must_use]
pub fn as_member(endpoint: Endpoint, peers: Arc<Peers>) -> impl Tls {
    move |settings, now_ns| {
        let admission = Admission::of(Arc::clone(&peers), &[Role::Scheduler]);
        Session::dial(&endpoint, admission, settings, now_ns, UnixSeconds::now())
    }
}

/// For commands: a scheduler of this host runs as this user, as root, or as the system's user for it.
#[must_use]
pub fn usual_policy() -> LocalPolicy {
    match User::from_name(DAEMON_USER) {
        Ok(Some(user)) => LocalPolicy::Listed(vec![user.uid.as_raw()]),
        _ => LocalPolicy::Own,
    }
}

/// Where and how long to look for the leading scheduler.
pub struct Search<'a> {
    pub places: &'a [Place],
    pub settings: Settings,
    /// The users that a scheduler at a Unix socket may run as.
    pub policy: fn() -> LocalPolicy,
    /// The time axis of the connection's session.
    pub clock: fn() -> u64,
    /// How long one address may take to connect and greet.
    pub timeout: Duration,
    /// How long the addresses of several schedulers are dialled.
    pub patience: Duration,
    /// The address of a silent scheduler, which is left out.
    pub except: Option<&'a Place>,
    /// With several schedulers, one that greets with an epoch below this is ignored.
    pub epoch_min: u32,
    /// Ends the search early.
    pub is_stopped: &'a dyn Fn() -> bool,
}

/// A scheduler connection after the handshake. The caller must read its first event.
pub struct Found {
    pub conn: Conn,
    pub place: Place,
}

/// Why no scheduler was found.
#[derive(Debug)]
pub enum Missed<E> {
    /// The failure at the last address of a single scheduler, or the most informative one of several.
    At(Place, Failure),
    /// This side cannot start TLS. Includes the message of a local standby, if one answered.
    NoTls(E, Option<String>),
    Stopped,
}

impl<E: fmt::Display> fmt::Display for Missed<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // Local errors already name their socket.
            Self::At(_, Failure::Local(error)) => error.fmt(f),
            Self::At(place, failure) => write!(f, "{place}: {failure}"),
            Self::NoTls(error, None) => error.fmt(f),
            Self::NoTls(error, Some(here)) => write!(f, "{here}; other hosts cannot be asked: {error}"),
            Self::Stopped => f.write_str("the search for the scheduler was stopped"),
        }
    }
}

impl<'a> Search<'a> {
    /// Creates a search with the defaults for commands.
    #[must_use]
    pub fn new(places: &'a [Place], settings: Settings) -> Self {
        Self {
            places,
            timeout: Duration::from_nanos(settings.handshake_ns),
            settings,
            policy: usual_policy,
            clock: now_ns,
            patience: PATIENCE,
            except: None,
            epoch_min: 0,
            is_stopped: &|| false,
        }
    }

    /// Blocks until a scheduler has greeted. `keys` is called when the first TCP address is due, if at all.
    pub fn run<T: Tls, E>(&self, keys: impl FnOnce() -> Result<T, E>) -> Result<Found, Missed<E>> {
        let (is_several, began) = (are_several(self.places), Instant::now());
        let places = self.places.iter().filter(|place| Some(*place) != self.except);
        let mut attempts: Vec<Attempt<'_>> = places.map(|place| Attempt::new(place, is_several)).collect();
        let (mut keys, mut tls) = (Some(keys), None);
        loop {
            // Attempts before this index are under way or have failed.
            let mut begun = 0;
            for attempt in &mut attempts {
                begun += 1;
                if attempt.is_tcp() {
                    tls = tls.or_else(|| keys.take().map(|keys| keys()));
                }
                let usable = tls.as_ref().and_then(|tls| tls.as_ref().ok());
                if let Some(conn) = attempt.turn(self, usable) {
                    return Ok(Found { conn, place: attempt.place.clone() });
                }
                let has_head_start = !attempt.is_tcp() && began.elapsed() < HEAD_START;
                if attempt.failure.is_none() && attempt.is_busy() && (!is_several || has_head_start) {
                    break;
                }
            }
            if (self.is_stopped)() {
                return Err(Missed::Stopped);
            }
            let has_no_tls = matches!(tls, Some(Err(_)));
            let is_over = match is_several {
                true => began.elapsed() >= self.patience || has_no_tls && !attempts.iter().any(may_lead_here),
                false => !attempts.iter().any(Attempt::is_busy),
            };
            if is_over {
                return Err(missed(attempts, is_several, tls.and_then(Result::err)));
            }
            let longest = if is_several && begun < attempts.len() { HEAD_START } else { LOOK_AGAIN };
            let waiting = attempts.iter().take(begun);
            let timeout = waiting.clone().filter_map(Attempt::timeout).fold(longest, Duration::min);
            let timeout = u16::try_from(timeout.as_micros().div_ceil(1000)).unwrap_or(u16::MAX);
            // Errors such as EINTR are ignored: the next turn checks what has come.
            let _ = poll(
                &mut waiting.filter_map(Attempt::descriptor).collect::<Vec<_>>(),
                PollTimeout::from(timeout),
            );
        }
    }
}

/// Whether the attempt is at the socket of a local scheduler that may lead soon.
fn may_lead_here(attempt: &Attempt<'_>) -> bool {
    !attempt.is_tcp()
        && match &attempt.failure {
            Some(Failure::Local(LocalError::Nobody(path))) => path.exists(),
            Some(Failure::Link(LinkError::NotLeader { why, .. })) => *why != Away::Standby,
            _ => true,
        }
}

fn missed<E>(attempts: Vec<Attempt<'_>>, is_several: bool, no_tls: Option<E>) -> Missed<E> {
    let failures = attempts.into_iter().map(|it| (it.place, it.failure.unwrap_or(Failure::Silent)));
    let told = match is_several || no_tls.is_some() {
        // The first of the most informative failures.
        true => failures.rev().max_by_key(|(_, failure)| failure.weight()),
        false => failures.into_iter().next_back(),
    };
    match (no_tls, told) {
        (Some(error), Some((_, Failure::Link(LinkError::NotLeader { text, .. })))) => {
            Missed::NoTls(error, Some(text))
        }
        (Some(error), _) => Missed::NoTls(error, None),
        (None, Some((place, failure))) => Missed::At(place.clone(), failure),
        (None, None) => Missed::Stopped,
    }
}
