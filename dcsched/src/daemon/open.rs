//! Starts a daemon from a configuration: the state directory is opened and replayed, then connections are
//! accepted.

use super::aside::Aside;
use super::followers::Followers;
use super::journal::Journal;
use super::known::Known;
use super::links::Links;
use super::listeners::Listeners;
use super::noted::Noted;
use super::poller::Poller;
use super::records::Assembler;
use super::signals::Signals;
use super::submission::spec_of_bytes;
use super::{Daemon, Failed, Options, Settings, settings};
use dc_config::{Config, Surroundings};
use dcsched_core::cluster::{self, Cluster, Event};
use dcsched_store::{ClusterUuid, Options as StoreOptions, Records, Recovered, Store, StoreError};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;
use tracing::{info, warn};

/// Limit on bytes in memory that wait for the disk: the longest submission fits beside others.
const PENDING_BYTES: u64 = 24 << 20;
/// A start and each snapshot read a whole segment into memory.
const SEGMENT_BYTES: u64 = 8 << 20;

pub fn configuration(options: &Options) -> Result<Config, Failed> {
    let surroundings = Surroundings::of_environment();
    let config = match &options.config {
        Some(path) => dc_config::read(path, &surroundings),
        None => dc_config::load(&surroundings),
    };
    config.map_err(|error| Failed::Begin(error.to_string()))
}

/// Checks the configuration; gives its file, if there is one.
pub fn check_config(options: &Options) -> Result<Option<PathBuf>, Failed> {
    let config = configuration(options)?;
    Settings::of(&config).map_err(Failed::Begin)?;
    Ok(config.file)
}

/// Opens the state directory; for a cluster of one user it is made if missing.
fn store(settings: &Settings) -> Result<(Store, Recovered), Failed> {
    let options = StoreOptions {
        pending_bytes: PENDING_BYTES,
        segment_bytes: SEGMENT_BYTES,
        ..StoreOptions::default()
    };
    let open = || Store::open_on(Arc::new(dc_spool::files::Linux), &settings.state, options);
    let opened = match open() {
        Err(StoreError::NotMade { dir }) if settings.one_user => {
            if let Some(above) = dir.parent() {
                let _ = std::fs::create_dir_all(above);
            }
            let cluster = dcsched_store::init(&dir).map_err(|error| Failed::Begin(error.to_string()))?;
            info!(%cluster, "created {} for a new cluster", dir.display());
            open()
        }
        other => other,
    };
    opened.map_err(|error| Failed::Begin(error.to_string()))
}

/// Replays a snapshot's state and the records after it. `dir` is named in errors.
pub fn replayed(
    config: cluster::Config,
    dir: &Path,
    state: &[u8],
    records: &Records,
) -> Result<(Cluster, Noted), Failed> {
    let broken = |what: String| Failed::Begin(format!("{}: {what}", dir.display()));
    let unreadable = |error| broken(format!("the snapshot cannot be decoded: {error}"));
    let (state, mut noted) = Noted::split(state).map_err(unreadable)?;
    let mut core = if state.is_empty() {
        Cluster::new(config)
    } else {
        Cluster::state_from_bytes(config, state, &mut spec_of_bytes).map_err(unreadable)?
    }
    .with_specs(spec_of_bytes)
    .with_names(dc_spool::job::name_of)
    .with_rename(dc_spool::job::renamed)
    .with_short_records(dc_spool::job::shorten);
    let mut assembler = Assembler::default();
    for record in records.iter() {
        let decision = noted
            .on_record(record.kind, record.payload)
            .and_then(|()| assembler.push(record))
            .map_err(|error| broken(format!("record {} cannot be decoded: {error}", record.seq)))?;
        let Some(decision) = decision else { continue };
        noted.on_decision(&decision);
        core.replay(&decision, spec_of_bytes)
            .map_err(|error| broken(format!("record {}: {error}", record.seq)))?;
    }
    Ok((core, noted))
}

/// Raises the limit on descriptors: each connection takes one.
fn raise_descriptors(settings: &Settings) {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return };
    if soft < hard {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
    // For the journal, listeners and files that are read.
    let wanted = (settings.caps.connections_max as u64).saturating_add(100);
    if hard < wanted {
        warn!(
            "the limit on open files is {hard}: fewer than {} connections can be open (ulimit -n)",
            settings.caps.connections_max
        );
    }
}

pub fn open(options: Options) -> Result<Daemon, Failed> {
    open_with(options, false)
}

/// `is_suspendable`: scheduler and nodes may be suspended together.
pub(super) fn open_with(options: Options, is_suspendable: bool) -> Result<Daemon, Failed> {
    let system = |errno: nix::errno::Errno| Failed::System(errno.desc().to_owned());
    let signals = Signals::take().map_err(system)?;
    let config = configuration(&options)?;
    let mut settings = Settings::of(&config).map_err(Failed::Begin)?;
    settings.core.is_suspendable |= is_suspendable;
    raise_descriptors(&settings);
    let began = Instant::now();
    let huge_pages = super::HugePages::from_here();
    let (mut store, recovered) = store(&settings)?;
    recovered.notes.iter().for_each(|note| warn!("{note}"));
    let cluster: ClusterUuid = store.cluster();
    // The store's epoch record of this run is not among the recovered ones.
    let (mut core, noted) = replayed(settings.core, &settings.state, &recovered.state, &recovered.records)?;
    // Only this run's epoch record is on disk beyond them.
    let last_record = store.progress().durable_seq;
    core.set_last_seq(last_record);
    let (boot, offset_ns) = super::clock::set_axis(core.axis());
    let read_ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
    let snapshot_bytes = recovered.state.len() as u64;
    let epoch = recovered.epoch;
    drop(recovered);
    let journal = Journal::new(store, last_record, snapshot_bytes);
    let listeners = Listeners::open(&settings, settings::cluster_id(cluster)).map_err(Failed::Begin)?;
    let providers = super::providers::Providers::new(&config.providers, &cluster.to_string(), &mut core);
    let poller = Poller::new().map_err(system)?;
    let mut daemon = Daemon {
        options,
        config,
        core,
        journal,
        poller,
        signals,
        listeners,
        links: Links::default(),
        by_node: BTreeMap::new(),
        peers_due: None,
        keys: super::peers::Keys::default(),
        registering: BTreeMap::new(),
        facts: BTreeMap::new(),
        passed_on: BTreeMap::new(),
        known: Known::default(),
        queues: super::queues::Queues::default(),
        followers: Followers::default(),
        congested: BTreeSet::new(),
        mergers: BTreeSet::new(),
        requests: BTreeMap::new(),
        last_request: 0,
        answers: VecDeque::new(),
        orders: BTreeMap::new(),
        opened: BTreeMap::new(),
        places: super::places::Places::default(),
        providers,
        fences: super::fences::Fences::default(),
        progress: super::progress::Progress::default(),
        warnings: super::warnings::Warnings::default(),
        mails: super::mail::Mails::default(),
        alarms: super::alarms::Watch::new(&settings),
        outdated: Vec::new(),
        started: BTreeMap::new(),
        continued: Default::default(),
        held: BTreeSet::new(),
        again: BTreeSet::new(),
        doomed: Vec::new(),
        parked: VecDeque::new(),
        aside: Aside::start().map_err(system)?,
        noted,
        books: super::books::Books::start(settings.books.clone()).map_err(system)?,
        metrics: super::metrics::Metrics::start(&settings).map_err(Failed::Begin)?,
        own_refusal: None,
        actions: Vec::new(),
        lines: super::arrivals::Lines::default(),
        life_due: 0,
        has_freed: false,
        huge_pages,
        own_uid: nix::unistd::geteuid().as_raw(),
        settings,
    };
    daemon.unknown_users().iter().for_each(|line| warn!("{line}"));
    daemon.renew_rules()?;
    daemon.step(Event::Begin)?;
    daemon.step(Event::Axis { boot, offset_ns })?;
    // Finds out whether the disk is full already.
    daemon.on_journal()?;
    daemon.known.count(&daemon.core);
    info!(
        %cluster,
        epoch,
        jobs = daemon.core.jobs_unended(),
        nodes = daemon.core.nodes().count(),
        read_ms,
        "dcsched {} runs: state {}",
        env!("CARGO_PKG_VERSION"),
        daemon.settings.state.display()
    );
    daemon.begin_waiting()?;
    daemon.log_listeners();
    Ok(daemon)
}
