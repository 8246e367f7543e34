//! The daemon's settings from its command line and dc.toml.

use crate::daemon::error::DaemonError;
use crate::site_policy::SitePolicy;
use dc_config::{HostPort, SiteConfig, SocketUsers, UserDirs};
use dc_net::{ConnectionLimits, LocalSocketPolicy, PeersFile};
use dcsched_core::cluster;
use dcsched_core::failover::FailoverTiming;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

/// Upper bound for the configurable submission size: the capacity of one message.
pub const SUBMIT_BYTES_MAX: usize = dc_model::cluster::SUBMIT_BYTES_MAX;

const HEARTBEAT_MAX_MS: u64 = 2000;

/// Command-line options of the daemon.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DaemonOptions {
    /// The configuration file, where one was named.
    pub config: Option<PathBuf>,
}

pub fn load_config(options: &DaemonOptions) -> Result<SiteConfig, DaemonError> {
    let user_dirs = UserDirs::from_environment();
    let config = match &options.config {
        Some(path) => dc_config::read_config_file(path, &user_dirs),
        None => dc_config::load(&user_dirs),
    };
    config.map_err(|error| DaemonError::Startup(error.to_string()))
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MailTransport {
    Command(PathBuf),
    Server(HostPort),
}

impl MailTransport {
    pub fn from_config(config: &dc_config::SchedulerSettings) -> Option<Self> {
        config
            .mail_command
            .clone()
            .map(Self::Command)
            .or_else(|| config.mail_server.clone().map(Self::Server))
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SubmitFilterProgram {
    pub path: PathBuf,
    pub timeout: Duration,
}

#[derive(Clone, PartialEq, Debug)]
pub struct DaemonSettings {
    /// The cluster's display name.
    pub name: String,
    /// Addresses to listen at with TLS; may be empty.
    pub listen: Vec<SocketAddr>,
    pub socket: PathBuf,
    /// One user runs all of the cluster, and all jobs are of that user.
    pub is_single_user: bool,
    /// The user that dcsched runs as, who is an operator like root.
    pub own_uid: u32,
    pub state: PathBuf,
    pub key: PathBuf,
    pub peers: PathBuf,
    pub tokens: PathBuf,
    pub accounting_db: PathBuf,
    pub history_bytes_max: u64,
    pub metrics: Option<dc_config::ServiceEndpoint>,
    pub mailer: Option<MailTransport>,
    pub alarms: Option<dc_config::AlarmSettings>,
    pub(crate) submit_filter: Option<SubmitFilterProgram>,
    pub job_tmp_dir: Option<PathBuf>,
    /// How long squeue and scontrol know an ended job.
    pub min_job_age: Duration,
    /// The longest grace period of a job.
    pub grace_max_ms: u64,
    /// Times and limits of the core.
    pub core: cluster::ClusterConfig,
    pub site_policy: SitePolicy,
    pub submit_bytes_max: usize,
    /// Limit on the subtasks of all jobs that have not ended.
    pub subtasks_max: u64,
    pub connection_limits: ConnectionLimits,
    /// The longest interval of nodes' heartbeats, in ms.
    pub heartbeat_max_ms: u64,
}

pub(super) fn duration_ns(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

fn saturating_usize(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

impl DaemonSettings {
    /// Reads the settings from dc.toml alone.
    pub fn from_config(config: &SiteConfig) -> Result<Self, String> {
        Self::new(config, SitePolicy::from_config(config))
    }

    /// Names of hosts to listen at are resolved here.
    pub(super) fn new(config: &SiteConfig, site_policy: SitePolicy) -> Result<Self, String> {
        let scheduler = &config.scheduler;
        let listen = match &scheduler.listen {
            None => Vec::new(),
            Some(at) => {
                let numeric = at.socket_addresses();
                if numeric.is_empty() {
                    let found = (at.host.as_str(), at.port).to_socket_addrs();
                    let found = found.map_err(|error| {
                        format!("scheduler.listen of dc.toml: {} has no address: {error}", at.host)
                    })?;
                    found.collect()
                } else {
                    numeric
                }
            }
        };
        let mut heartbeat_max_ms = HEARTBEAT_MAX_MS;
        if let Some(failover) = &config.failover {
            let timing = FailoverTiming { takeover_ns: duration_ns(failover.takeover) };
            heartbeat_max_ms = heartbeat_max_ms.min(timing.heartbeat_ns() / 1_000_000);
        }
        let defaults = ConnectionLimits::default();
        Ok(Self {
            name: config.cluster.name.clone(),
            listen,
            socket: scheduler.socket.clone(),
            is_single_user: scheduler.users == SocketUsers::Own,
            own_uid: nix::unistd::geteuid().as_raw(),
            state: scheduler.state.clone(),
            key: scheduler.key.clone(),
            peers: scheduler.peers.clone(),
            tokens: scheduler.tokens.clone(),
            accounting_db: scheduler.accounting_db.clone(),
            history_bytes_max: scheduler.history_bytes_max,
            metrics: scheduler.metrics.clone(),
            mailer: MailTransport::from_config(scheduler),
            alarms: config.alarms.clone(),
            submit_filter: (scheduler.submit_filter.clone())
                .map(|path| SubmitFilterProgram { path, timeout: scheduler.submit_filter_timeout }),
            job_tmp_dir: scheduler.job_tmp_dir.clone(),
            min_job_age: scheduler.min_job_age.min(scheduler.ended_jobs_keep),
            grace_max_ms: duration_ns(scheduler.grace_max) / 1_000_000,
            site_policy,
            core: cluster::ClusterConfig {
                lease_ns: duration_ns(scheduler.lease),
                // Three heartbeats.
                silence_ns: (duration_ns(scheduler.lease) / 2).min(3 * HEARTBEAT_MAX_MS * 1_000_000),
                is_suspendable: std::env::var_os(dc_model::cluster::SUSPENDABLE_VARIABLE).is_some(),
                lease_terms: dc_model::lease::LeaseTerms {
                    on_expiry: scheduler.on_lease_end,
                    outage_max_ns: duration_ns(scheduler.outage_max),
                },
                client_lost_ns: duration_ns(scheduler.client_lost),
                grace_max_ns: duration_ns(scheduler.grace_max),
                ended_jobs_max: saturating_usize(scheduler.ended_jobs_max),
                ended_bytes_max: scheduler.ended_jobs_bytes_max,
                ended_retention_ns: duration_ns(scheduler.ended_jobs_keep),
                min_job_age_ns: duration_ns(scheduler.min_job_age.min(scheduler.ended_jobs_keep)),
                jobs_max: saturating_usize(scheduler.jobs_max),
                reboot_timeout_ns: duration_ns(scheduler.reboot_timeout),
                allows_mpi_gather: scheduler.allows_mpi_gather,
                ..cluster::ClusterConfig::default()
            },
            submit_bytes_max: saturating_usize(scheduler.submit_bytes_max).min(SUBMIT_BYTES_MAX),
            subtasks_max: scheduler.subtasks_max,
            heartbeat_max_ms,
            connection_limits: ConnectionLimits {
                connections_max: saturating_usize(scheduler.connections_max),
                per_user_max: saturating_usize(scheduler.connections_from_one_max),
                unauthenticated_max: defaults
                    .unauthenticated_max
                    .min(saturating_usize(scheduler.connections_max)),
                unauthenticated_per_address_max: defaults
                    .unauthenticated_per_address_max
                    .min(saturating_usize(scheduler.connections_from_one_max)),
            },
        })
    }

    /// Returns which users may connect to the scheduler's Unix socket.
    #[must_use]
    pub fn local_socket_policy(&self) -> LocalSocketPolicy {
        if self.is_single_user { LocalSocketPolicy::Own } else { LocalSocketPolicy::Everyone }
    }

    #[must_use]
    pub fn lease_ms(&self) -> u64 {
        self.core.lease_ns / 1_000_000
    }

    /// Interval of the nodes' heartbeats, which is also the maximum age of their data in listings and progress bars.
    #[must_use]
    pub fn heartbeat_ms(&self) -> u64 {
        (self.lease_ms() / 6).clamp(1, self.heartbeat_max_ms)
    }

    /// Applies the settings that may change by a reload.
    pub fn reload(&mut self, new: Self) {
        self.core = new.core;
        self.site_policy = new.site_policy;
        self.submit_bytes_max = new.submit_bytes_max;
        self.subtasks_max = new.subtasks_max;
        self.connection_limits = new.connection_limits;
        self.mailer = new.mailer;
        self.alarms = new.alarms;
        self.submit_filter = new.submit_filter;
        self.job_tmp_dir = new.job_tmp_dir;
        self.min_job_age = new.min_job_age;
        self.grace_max_ms = new.grace_max_ms;
    }
}

/// Converts the state directory's cluster UUID to the cluster ID used in keys and tokens.
#[must_use]
pub fn cluster_id(uuid: dcsched_store::ClusterUuid) -> dc_net::ClusterId {
    dc_net::ClusterId(uuid.0)
}

/// Checks that a peers file belongs to this cluster.
pub fn check_peers_belong_to_cluster(
    file: &PeersFile,
    settings: &DaemonSettings,
    cluster: dc_net::ClusterId,
) -> Result<(), String> {
    let found = file.peers().cluster();
    if found == cluster {
        return Ok(());
    }
    Err(format!(
        "{} belongs to cluster {found}, but {} to cluster {cluster}: use the files of one cluster",
        settings.peers.display(),
        settings.state.display()
    ))
}
