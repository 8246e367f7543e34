//! Starts a daemon from a configuration: the state directory is opened and replayed, then connections are
//! accepted.

use crate::daemon::accounting::Accounting;
use crate::daemon::alarms::AlarmMonitor;
use crate::daemon::clock;
use crate::daemon::dispatch::Daemon;
use crate::daemon::error::DaemonError;
use crate::daemon::full_disk::open_store_when_there_is_room;
use crate::daemon::groups::GroupLookups;
use crate::daemon::heap::HugePageCollapser;
use crate::daemon::journal::SchedulerJournal;
use crate::daemon::journal::open::open_journal_store;
use crate::daemon::journal::replay::JournalReplay;
use crate::daemon::leadership::DaemonLeadership;
use crate::daemon::net::connections::Connections;
use crate::daemon::net::listeners::SchedulerListeners;
use crate::daemon::providers::NodeProviders;
use crate::daemon::providers::commands::add_command_providers;
use crate::daemon::requests::submit::Submissions;
use crate::daemon::services::metrics::MetricsServer;
use crate::daemon::services::statistics::StatisticsCounter;
use crate::daemon::services::time_limit_warnings::TimeLimitWarnings;
use crate::daemon::settings::{self, DaemonOptions, DaemonSettings, load_config};
use crate::daemon::settings_reader::{NewSettings, SettingsChange, SettingsReader};
use crate::daemon::signals::DaemonSignals;
use crate::daemon::submit_filter::SubmitFilter;
use dc_config::SiteConfig;
use dcsched_core::cluster::ClusterEvent;
use dcsched_store::{JournalStore, RecoveredState};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use std::path::PathBuf;
use std::time::Instant;
use tracing::{info, warn};

/// Checks the configuration and returns its path, if there is a file.
pub fn check_config(options: &DaemonOptions) -> Result<Option<PathBuf>, DaemonError> {
    let config = load_config(options)?;
    DaemonSettings::from_config(&config).map_err(DaemonError::Startup)?;
    Ok(config.file)
}

/// Raises the limit on open files, since each connection takes a descriptor.
fn raise_open_file_limit(settings: &DaemonSettings) {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return };
    if soft < hard {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
    // For the journal, listeners and files that are read.
    let wanted = (settings.connection_limits.connections_max as u64).saturating_add(100);
    if hard < wanted {
        warn!(
            "the limit on open files is {hard}: fewer than {} connections can be open (ulimit -n)",
            settings.connection_limits.connections_max
        );
    }
}

fn system_error(error: impl Into<std::io::Error>) -> DaemonError {
    DaemonError::System(error.into().to_string())
}

/// Runs a scheduler without fail-over until a signal ends it.
pub(crate) fn run_alone(mut start: DaemonStartup) -> Result<(), DaemonError> {
    let Some(opened) = open_store_when_there_is_room(&start.settings, &mut start.signals)? else {
        return Ok(());
    };
    let mut daemon = start.into_standalone(opened)?;
    daemon.serve()?;
    daemon.shut_down()
}

/// A dcsched process that has read its configuration but not opened its state.
pub(crate) struct DaemonStartup {
    pub options: DaemonOptions,
    pub config: SiteConfig,
    pub settings: DaemonSettings,
    pub signals: DaemonSignals,
    huge_pages: HugePageCollapser,
    started: Instant,
}

/// The replayed state and its store, once the new epoch is durable.
pub(crate) struct OpenedSchedulerState {
    pub store: JournalStore,
    pub replay: JournalReplay,
    pub snapshot_bytes: u64,
    pub read_ms: u64,
    /// The boot ID and the offset in ns of the scheduler's time axis.
    pub axis: ([u8; 16], u64),
    pub metrics: MetricsServer,
    pub leadership: Option<DaemonLeadership>,
}

impl DaemonStartup {
    pub fn new(options: DaemonOptions) -> Result<Self, DaemonError> {
        let signals = DaemonSignals::install().map_err(system_error)?;
        let config = load_config(&options)?;
        let settings = DaemonSettings::from_config(&config).map_err(DaemonError::Startup)?;
        raise_open_file_limit(&settings);
        let huge_pages = HugePageCollapser::from_current_heap_end();
        let started = Instant::now();
        Ok(Self { options, config, settings, signals, huge_pages, started })
    }

    pub fn elapsed_ms(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Opens the state and builds the daemon, without fail-over.
    pub fn open_standalone(self) -> Result<Daemon, DaemonError> {
        let opened =
            open_journal_store(&self.settings).map_err(|error| DaemonError::Startup(error.to_string()))?;
        self.into_standalone(opened)
    }

    fn into_standalone(
        self,
        (store, recovered): (JournalStore, RecoveredState),
    ) -> Result<Daemon, DaemonError> {
        let settings = &self.settings;
        recovered.warnings.iter().for_each(|note| warn!("{note}"));
        // The store's epoch record of this run is not among the recovered ones.
        let replay = JournalReplay::from_snapshot(
            settings.core,
            &settings.state,
            &recovered.state,
            &recovered.records,
        )?;
        let snapshot_bytes = recovered.state.len() as u64;
        let axis =
            clock::init_time_axis(replay.core.tables().time_axis(), replay.aux_state.ledger.clock(), 0);
        drop(recovered);
        let metrics = MetricsServer::start(settings).map_err(DaemonError::Startup)?;
        let read_ms = self.elapsed_ms();
        self.into_daemon(OpenedSchedulerState {
            store,
            replay,
            snapshot_bytes,
            read_ms,
            axis,
            metrics,
            leadership: None,
        })
    }

    pub fn into_daemon(self, opened: OpenedSchedulerState) -> Result<Daemon, DaemonError> {
        let Self { options, mut config, mut settings, signals, huge_pages, .. } = self;
        config.policy.forget_effective_settings();
        let OpenedSchedulerState {
            mut store,
            replay,
            snapshot_bytes,
            read_ms,
            axis: (boot, offset_ns),
            metrics,
            leadership,
        } = opened;
        let JournalReplay { mut core, aux_state, .. } = replay;
        let cluster = store.cluster();
        let epoch = store.epoch();
        // Only this run's epoch record is on disk beyond the replayed ones.
        let last_record = store.progress().durable_seq;
        core.set_last_seq(last_record);
        let journal = SchedulerJournal::new(store, aux_state, last_record, snapshot_bytes);
        let listeners = SchedulerListeners::open(&settings, settings::cluster_id(cluster))
            .map_err(DaemonError::Startup)?;
        add_command_providers(&config.command_providers, &mut core);
        let providers = NodeProviders::new(&config.providers, &cluster.to_string(), &mut core);
        let connections = Connections::new().map_err(system_error)?;
        let groups = GroupLookups::new(config.policy.group_names()).map_err(system_error)?;
        let warnings = TimeLimitWarnings::new(&journal.aux_state().sent_signals);
        let settings_reader = SettingsReader::new(options, config.clone()).map_err(system_error)?;
        let of_commands = journal.aux_state().definitions.definitions().clone();
        if !of_commands.is_empty()
            && let NewSettings::Definitions(policy) =
                settings_reader.read_now(SettingsChange::Definitions, &of_commands)
        {
            settings.site_policy = *policy;
        }
        let mut daemon = Daemon {
            config,
            settings_reader,
            statistics: StatisticsCounter::new(),
            core,
            actions: Vec::new(),
            calendar_due: 0,
            journal,
            leadership,
            signals,
            listeners,
            keys: Default::default(),
            connections,
            links: Default::default(),
            subscriptions: Default::default(),
            job_cache: Default::default(),
            attempts: Default::default(),
            start_forecast: Default::default(),
            groups,
            silences: Default::default(),
            providers,
            warnings,
            mails: Default::default(),
            node_merges: Default::default(),
            alarms: AlarmMonitor::new(&settings),
            clocks: Default::default(),
            cron_lateness: Default::default(),
            submit_filter: SubmitFilter::new().map_err(system_error)?,
            submissions: Submissions::start().map_err(system_error)?,
            accounting: Accounting::start(settings.accounting_db.clone()).map_err(system_error)?,
            metrics,
            needs_heap_trim: false,
            huge_pages,
            settings,
        };
        for line in &daemon.settings.site_policy.warnings {
            warn!("{line}");
        }
        daemon.refresh_policy_if_due()?;
        let is_guessed = matches!(daemon.core.tables().time_axis(), Some((known, _)) if known != boot);
        let last = daemon.journal.aux_state().ledger.clock().tick;
        daemon.step_core(ClusterEvent::Resumed { last, is_guessed })?;
        daemon.step_core(ClusterEvent::Start)?;
        daemon.step_core(ClusterEvent::TimeAxis { boot, offset_ns })?;
        daemon.accounting.reprice_running_jobs(&daemon.core, &daemon.job_cache, &mut daemon.journal)?;
        // Finds out whether the disk is full already.
        daemon.on_journal_progress()?;
        daemon.update_cluster_date()?;
        daemon.job_cache.rebuild(&daemon.core);
        daemon.signal_delivery().on_scheduler_start();
        if daemon.leadership.is_some() {
            // dc.toml may have changed while this member was a standby.
            let mut changes = Vec::new();
            if let NewSettings::File(read) =
                daemon.settings_reader.read_now(SettingsChange::File, &of_commands)
            {
                daemon.apply_configuration(read, &mut changes);
            }
            for line in changes {
                info!("reload: {line}");
            }
            daemon.journal_key_changes()?;
        }
        info!(
            %cluster,
            epoch,
            jobs = daemon.core.tables().unfinished_job_count(),
            nodes = daemon.core.tables().all_nodes().count(),
            read_ms,
            "dcsched {} runs: state {}",
            env!("CARGO_PKG_VERSION"),
            daemon.settings.state.display()
        );
        daemon.register_descriptors()?;
        daemon.listeners.log_addresses();
        Ok(daemon)
    }
}
