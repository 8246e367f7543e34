//! Finds the scheduler for a connection, and watches for a new leader while it is silent.

use crate::{ClusterError, Target};
use dc_config::Place;
use dc_leader::{Failure, Found, Missed, SILENCE, Search, Tls};
use dc_model::cluster::SUBMIT_BYTES_MAX;
use dc_model::cluster::client::TO_CLIENT;
use dc_net::{Endpoint, LinkError, Parties, Party, Rule, Rules, Settings};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The limit on queued outgoing bytes: one submission, plus room for other messages.
const OUTBOX_BYTES_MAX: usize = SUBMIT_BYTES_MAX + (1 << 20);
/// The delay before retrying a scheduler or an enrolment proxy that is down.
const PAUSE: Duration = Duration::from_millis(250);

/// Connects to the scheduler at one of these addresses, waiting up to `outage_wait` if it is down. `interrupted`
/// returns a signal that ends the search.
pub(crate) fn find(
    target: &Target,
    places: &[Place],
    outage_wait: Option<Duration>,
    interrupted: impl Fn() -> Option<u8>,
) -> Result<Found, ClusterError> {
    let (began, is_several) = (Instant::now(), dc_config::are_several(places));
    let signal = std::cell::Cell::new(None);
    let is_stopped = || {
        signal.set(interrupted());
        signal.get().is_some()
    };
    loop {
        let longest = outage_wait.unwrap_or_default().max(if is_several {
            dc_leader::PATIENCE
        } else {
            Duration::ZERO
        });
        let left = || longest.saturating_sub(began.elapsed());
        let timeout = outage_wait.map_or(target.timeout, |_| target.timeout.min(left().max(SILENCE)));
        let search = Search { patience: left(), timeout, is_stopped: &is_stopped, ..search(target, places)? };
        return Err(match search.run(|| keys(target)) {
            Ok(found) => return Ok(found),
            Err(missed) if may_pass(&missed) && left() > PAUSE && !is_stopped() => {
                std::thread::sleep(PAUSE);
                continue;
            }
            Err(_) if signal.get().is_some() => ClusterError::Signal(signal.get().unwrap_or_default()),
            Err(Missed::NoTls(error, None)) => error,
            Err(Missed::NoTls(error, Some(here))) => {
                ClusterError::LeadsElsewhere { here, source: Box::new(error) }
            }
            Err(Missed::Stopped) => ClusterError::Signal(signal.get().unwrap_or_default()),
            Err(Missed::At(place, failure)) if is_several && failure.is_transient() => {
                ClusterError::NoLeader { why: Missed::<String>::At(place, failure).to_string() }
            }
            Err(Missed::At(place, failure)) => error_of(place.to_string(), failure),
        });
    }
}

fn may_pass(missed: &Missed<ClusterError>) -> bool {
    match missed {
        Missed::At(_, failure) => failure.is_transient(),
        Missed::NoTls(error, _) => error.is_transient(),
        Missed::Stopped => false,
    }
}

fn error_of(place: String, failure: Failure) -> ClusterError {
    match failure {
        Failure::Local(error) => error.into(),
        Failure::Connect(source) => ClusterError::Dial { place, source },
        Failure::Link(source) => ClusterError::Link { place, source },
        Failure::Silent | Failure::Older { .. } => ClusterError::Silent { place },
    }
}

fn search<'a>(target: &Target, places: &'a [Place]) -> Result<Search<'a>, ClusterError> {
    let from = Parties::of(&[Party::Scheduler, Party::Local]);
    let rules: Vec<Rule> =
        TO_CLIENT.iter().map(|(kind, _, bytes)| Rule { kind: *kind, from, body_bytes_max: *bytes }).collect();
    let rules = Rules::new(&rules).map_err(|bad| ClusterError::System {
        what: "set the table of messages up",
        source: io::Error::other(bad),
    })?;
    let settings =
        Settings { outbox_bytes_max: OUTBOX_BYTES_MAX, ..Settings::new(dc_model::VERSIONS, Arc::new(rules)) };
    Ok(Search { timeout: target.timeout, ..Search::new(places, settings) })
}

fn keys(target: &Target) -> Result<impl Tls + use<>, ClusterError> {
    let (pair, peers) = super::enrol::files(target)?;
    let endpoint = Endpoint::new(&pair).map_err(|error| ClusterError::Link {
        place: target.shown(),
        source: LinkError::Tls(error.to_string()),
    })?;
    Ok(dc_leader::as_member(endpoint, peers.peers()))
}

/// A thread that tries the other scheduler addresses while one is silent. It stops when this handle is dropped.
pub(crate) struct Lookout(Arc<Flags>);

#[derive(Default)]
struct Flags {
    has_found: AtomicBool,
    is_dropped: AtomicBool,
}

impl Lookout {
    /// Starts searching for a scheduler newer than the one of this epoch at `silent`. Returns `None` if the thread
    /// cannot be spawned.
    pub fn start(target: Arc<Target>, silent: Place, epoch: u32) -> Option<Self> {
        let flags = Arc::new(Flags::default());
        let lookout = Self(Arc::clone(&flags));
        let look = move || {
            let Ok(usual) = search(&target, &target.places) else { return };
            let search = Search {
                patience: Duration::MAX,
                except: Some(&silent),
                epoch_min: epoch.saturating_add(1),
                is_stopped: &|| flags.is_dropped.load(Ordering::Relaxed),
                ..usual
            };
            if let Ok(Found { mut conn, .. }) = search.run(|| keys(&target)) {
                flags.has_found.store(true, Ordering::Relaxed);
                conn.session().close("");
                let _ = conn.on_writable(dc_leader::now_ns()); // It goes either way.
            }
        };
        dc_leader::spawn_without_signals("lookout", look).ok().map(|_| lookout)
    }

    pub fn has_found(&self) -> bool {
        self.0.has_found.load(Ordering::Relaxed)
    }
}

impl Drop for Lookout {
    fn drop(&mut self) {
        self.0.is_dropped.store(true, Ordering::Relaxed);
    }
}
