//! Starts a daemon from a configuration: the state directory is opened and replayed, then connections are
//! accepted.

use super::aside::Aside;
use super::followers::Followers;
use super::journal::Journal;
use super::known::Known;
use super::links::Links;
use super::listeners::Listeners;
use super::poller::Poller;
use super::signals::Signals;
use super::{Daemon, Failed, Leading, Metrics, Options, Replay, Settings, settings};
use dc_config::{Config, Surroundings};
use dcsched_core::cluster::Event;
use dcsched_store::{Options as StoreOptions, Recovered, Store, StoreError};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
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

/// Checks the configuration and returns its path, if there is a file.
pub fn check_config(options: &Options) -> Result<Option<PathBuf>, Failed> {
    let config = configuration(options)?;
    Settings::of(&config).map_err(Failed::Begin)?;
    Ok(config.file)
}

pub(crate) fn store_options() -> StoreOptions {
    StoreOptions { pending_bytes: PENDING_BYTES, segment_bytes: SEGMENT_BYTES, ..StoreOptions::default() }
}

/// Opens the state directory; for a cluster of one user it is made if missing.
fn store(settings: &Settings) -> Result<(Store, Recovered), Failed> {
    let open = || Store::open_on(Arc::new(dc_sys::files::Linux), &settings.state, store_options());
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

/// Raises the limit on open files, since each connection takes a descriptor.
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

fn system(errno: nix::errno::Errno) -> Failed {
    Failed::System(errno.desc().to_owned())
}

/// Runs the scheduler until a signal ends it.
pub fn run(options: Options) -> Result<(), Failed> {
    let start = Start::new(options)?;
    if let Some(failover) = start.config.failover.clone() {
        return crate::failover::run(start, &failover);
    }
    let mut daemon = start.open()?;
    daemon.serve()?;
    daemon.end()
}

/// A dcsched process that has read its configuration but not opened its state.
pub(crate) struct Start {
    pub options: Options,
    pub config: Config,
    pub settings: Settings,
    pub signals: Signals,
    huge_pages: super::HugePages,
    began: Instant,
}

/// The replayed state and its store, once the new epoch is durable.
pub(crate) struct Opened {
    pub store: Store,
    pub replay: Replay,
    pub snapshot_bytes: u64,
    pub read_ms: u64,
    /// The boot and the offset of the time axis.
    pub axis: ([u8; 16], u64),
    pub metrics: Metrics,
    pub leading: Option<Leading>,
}

impl Start {
    pub fn new(options: Options) -> Result<Self, Failed> {
        let signals = Signals::take().map_err(system)?;
        let config = configuration(&options)?;
        let settings = Settings::of(&config).map_err(Failed::Begin)?;
        raise_descriptors(&settings);
        let (huge_pages, began) = (super::HugePages::from_here(), Instant::now());
        Ok(Self { options, config, settings, signals, huge_pages, began })
    }

    pub fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Opens the state and builds the daemon, without fail-over.
    pub fn open(self) -> Result<Daemon, Failed> {
        let settings = &self.settings;
        let (store, recovered) = store(settings)?;
        recovered.notes.iter().for_each(|note| warn!("{note}"));
        // The store's epoch record of this run is not among the recovered ones.
        let replay = Replay::of(settings.core, &settings.state, &recovered.state, &recovered.records)?;
        let (snapshot_bytes, axis) = (
            recovered.state.len() as u64,
            super::clock::set_axis(replay.core.axis(), replay.noted.ledger.clock(), 0),
        );
        drop(recovered);
        let (metrics, read_ms) = (Metrics::start(settings).map_err(Failed::Begin)?, self.elapsed_ms());
        self.begin(Opened { store, replay, snapshot_bytes, read_ms, axis, metrics, leading: None })
    }

    pub fn begin(self, opened: Opened) -> Result<Daemon, Failed> {
        let Self { options, config, settings, signals, huge_pages, .. } = self;
        let Opened { mut store, replay, snapshot_bytes, read_ms, axis: (boot, offset_ns), metrics, leading } =
            opened;
        let Replay { mut core, noted, .. } = replay;
        let (cluster, epoch) = (store.cluster(), store.epoch());
        // Only this run's epoch record is on disk beyond the replayed ones.
        let last_record = store.progress().durable_seq;
        core.set_last_seq(last_record);
        let journal = Journal::new(store, last_record, snapshot_bytes);
        let listeners = Listeners::open(&settings, settings::cluster_id(cluster)).map_err(Failed::Begin)?;
        let providers = super::providers::Providers::new(&config.providers, &cluster.to_string(), &mut core);
        let poller = Poller::new().map_err(system)?;
        let mut daemon = Daemon {
            options,
            config,
            core,
            journal,
            leading,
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
            clocks: super::clocks::ClockWatch::default(),
            cron_lateness: super::cron::CronLateness::default(),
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
            metrics,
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
        let is_guessed = daemon.core.axis().is_some_and(|(known, _)| known != boot);
        daemon.step(Event::Resumed { last: daemon.noted.ledger.clock().tick, is_guessed })?;
        daemon.step(Event::Begin)?;
        daemon.step(Event::Axis { boot, offset_ns })?;
        // Finds out whether the disk is full already.
        daemon.on_journal()?;
        daemon.keep_date()?;
        daemon.known.count(&daemon.core);
        if daemon.leading.is_some() {
            // dc.toml may have changed while this member was a standby.
            daemon.reload_quietly();
            daemon.share_keys()?;
        }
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
}
