//! Finds the scheduler for a connection, and watches for a new leader while it is silent.

use crate::{ClusterError, SchedulerTarget};
use dc_config::ServiceEndpoint;
use dc_leader::{
    LEADER_SILENCE_TIMEOUT, LeaderConnection, LeaderSearch, LeaderSearchError, SchedulerDialError,
    TlsSessionFactory,
};
use dc_model::cluster::SUBMIT_BYTES_MAX;
use dc_model::cluster::client::TO_CLIENT_KINDS;
use dc_net::{FrameRule, FrameRules, FrameSender, FrameSenderSet, LinkError, LinkSettings, TlsEndpoint};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The limit on queued outgoing bytes: one submission, plus room for other messages.
const OUTBOX_BYTES_MAX: usize = SUBMIT_BYTES_MAX + (1 << 20);
/// The delay before retrying a scheduler or an enrolment proxy that is down.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Connects to the scheduler at one of these addresses, waiting up to `outage_wait` if it is down. `interrupted`
/// returns a signal that ends the search.
pub(crate) fn connect_to_leader(
    target: &SchedulerTarget,
    places: &[ServiceEndpoint],
    outage_wait: Option<Duration>,
    interrupted: impl Fn() -> Option<u8>,
) -> Result<LeaderConnection, ClusterError> {
    let started_at = Instant::now();
    let is_several = dc_config::are_several_schedulers(places);
    let signal = std::cell::Cell::new(None);
    let is_stopped = || {
        signal.set(interrupted());
        signal.get().is_some()
    };
    loop {
        let longest = outage_wait.unwrap_or_default().max(if is_several {
            dc_leader::LEADER_SEARCH_TIMEOUT
        } else {
            Duration::ZERO
        });
        let left = || longest.saturating_sub(started_at.elapsed());
        let timeout = match outage_wait {
            Some(_) => target.connect_timeout.min(left().max(LEADER_SILENCE_TIMEOUT)),
            None => target.connect_timeout,
        };
        let search = LeaderSearch {
            search_timeout: left(),
            timeout,
            is_stopped: &is_stopped,
            ..build_leader_search(target, places)?
        };
        return Err(match search.run(|| load_tls(target)) {
            Ok(found) => return Ok(found),
            Err(missed) if is_transient_search_error(&missed) && left() > RETRY_DELAY && !is_stopped() => {
                std::thread::sleep(RETRY_DELAY);
                continue;
            }
            Err(_) if signal.get().is_some() => ClusterError::Signal(signal.get().unwrap_or_default()),
            Err(LeaderSearchError::NoTls(error, None)) => error,
            Err(LeaderSearchError::NoTls(error, Some(here))) => {
                ClusterError::LeadsElsewhere { here, source: Box::new(error) }
            }
            Err(LeaderSearchError::Stopped) => ClusterError::Signal(signal.get().unwrap_or_default()),
            Err(LeaderSearchError::At(place, failure)) if is_several && failure.is_transient() => {
                ClusterError::NoLeader { why: LeaderSearchError::<String>::At(place, failure).to_string() }
            }
            Err(LeaderSearchError::At(place, failure)) => to_cluster_error(&place, failure),
        });
    }
}

fn is_transient_search_error(missed: &LeaderSearchError<ClusterError>) -> bool {
    match missed {
        LeaderSearchError::At(_, failure) => failure.is_transient(),
        LeaderSearchError::NoTls(error, _) => error.is_transient(),
        LeaderSearchError::Stopped => false,
    }
}

fn to_cluster_error(endpoint: &ServiceEndpoint, failure: SchedulerDialError) -> ClusterError {
    let place = endpoint.to_string();
    match failure {
        SchedulerDialError::Local(error) => error.into(),
        SchedulerDialError::Connect(source) => ClusterError::Dial { place, source },
        SchedulerDialError::Link(LinkError::Lost { .. } | LinkError::Io(_)) => {
            ClusterError::TurnedAway { place, is_local: endpoint.tcp().is_none() }
        }
        SchedulerDialError::Link(source) => ClusterError::Link { place, source },
        SchedulerDialError::Silent | SchedulerDialError::StaleEpoch { .. } => {
            ClusterError::NoAnswer { place }
        }
    }
}

fn build_leader_search<'a>(
    target: &SchedulerTarget,
    places: &'a [ServiceEndpoint],
) -> Result<LeaderSearch<'a>, ClusterError> {
    let from = FrameSenderSet::new(&[FrameSender::Scheduler, FrameSender::Local]);
    let rules: Vec<FrameRule> = TO_CLIENT_KINDS
        .iter()
        .map(|(kind, bytes)| FrameRule { kind: *kind, from, body_bytes_max: *bytes })
        .collect();
    let rules = FrameRules::new(&rules).map_err(|bad| ClusterError::System {
        what: "set the table of messages up",
        source: io::Error::other(bad),
    })?;
    let settings = LinkSettings { outbox_bytes_max: OUTBOX_BYTES_MAX, ..LinkSettings::new(Arc::new(rules)) };
    Ok(LeaderSearch { timeout: target.connect_timeout, ..LeaderSearch::new(places, settings) })
}

fn load_tls(target: &SchedulerTarget) -> Result<impl TlsSessionFactory + use<>, ClusterError> {
    let (pair, peers) = super::enrol::load_tls_files(target)?;
    let endpoint = TlsEndpoint::new(&pair).map_err(|error| ClusterError::Link {
        place: target.display_address(),
        source: LinkError::Tls(error.to_string()),
    })?;
    Ok(dc_leader::tls_as_member(endpoint, peers.peers()))
}

/// A thread that tries the other scheduler addresses while one is silent. It stops when this handle is dropped.
pub(crate) struct BackgroundLeaderSearch(Arc<LeaderSearchFlags>);

#[derive(Default)]
struct LeaderSearchFlags {
    has_found: AtomicBool,
    is_dropped: AtomicBool,
}

impl BackgroundLeaderSearch {
    /// Starts a thread that looks for a leader with a later epoch than `epoch`, at all addresses except `silent`.
    /// Returns `None` if the thread cannot be spawned.
    pub fn start(target: Arc<SchedulerTarget>, silent: ServiceEndpoint, epoch: u32) -> Option<Self> {
        let flags = Arc::new(LeaderSearchFlags::default());
        let handle = Self(Arc::clone(&flags));
        let look = move || {
            let Ok(defaults) = build_leader_search(&target, &target.addresses) else { return };
            let search = LeaderSearch {
                search_timeout: Duration::MAX,
                excluded_address: Some(&silent),
                epoch_min: epoch.saturating_add(1),
                is_stopped: &|| flags.is_dropped.load(Ordering::Relaxed),
                ..defaults
            };
            if let Ok(LeaderConnection { mut conn, .. }) = search.run(|| load_tls(&target)) {
                flags.has_found.store(true, Ordering::Relaxed);
                conn.session().close("");
                let _ = conn.on_writable(dc_leader::now_ns()); // It goes either way.
            }
        };
        dc_leader::spawn_without_signals("lookout", look).ok().map(|_| handle)
    }

    pub fn has_found(&self) -> bool {
        self.0.has_found.load(Ordering::Relaxed)
    }
}

impl Drop for BackgroundLeaderSearch {
    fn drop(&mut self) {
        self.0.is_dropped.store(true, Ordering::Relaxed);
    }
}
