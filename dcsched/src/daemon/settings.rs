//! The daemon's settings from dc.toml.

use super::mail::MailTransport;
use crate::rules::Rules;
use dc_config::{Config, Users};
use dc_net::{Caps, LocalPolicy, PeersFile};
use dcsched_core::cluster;
use dcsched_core::failover::Timing;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

/// Upper bound for the configurable submission size: the capacity of one message.
pub const SUBMIT_BYTES_MAX: usize = dc_model::cluster::SUBMIT_BYTES_MAX;

const HEARTBEAT_MAX_MS: u64 = 2000;

#[derive(Clone, PartialEq, Debug)]
pub struct Settings {
    /// The cluster's display name.
    pub name: String,
    /// Addresses to listen at with TLS; may be empty.
    pub listen: Vec<SocketAddr>,
    pub socket: PathBuf,
    /// One user runs all of the cluster, and all jobs are of that user.
    pub one_user: bool,
    pub state: PathBuf,
    pub key: PathBuf,
    pub peers: PathBuf,
    pub tokens: PathBuf,
    pub books: PathBuf,
    pub metrics: Option<dc_config::Place>,
    pub mailer: Option<MailTransport>,
    pub alarms: Option<dc_config::Alarms>,
    pub job_tmp_dir: Option<PathBuf>,
    /// How long squeue and scontrol know an ended job.
    pub min_job_age: Duration,
    /// The longest grace period of a job.
    pub grace_max_ms: u64,
    /// Times and limits of the core.
    pub core: cluster::Config,
    pub rules: Rules,
    pub submit_bytes_max: usize,
    /// Limit on the subtasks of all jobs that have not ended.
    pub subtasks_max: u64,
    pub caps: Caps,
    /// The longest interval of nodes' heartbeats, in ms.
    pub heartbeat_max_ms: u64,
}

pub(super) fn ns(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

fn count(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

impl Settings {
    /// Reads the settings from dc.toml. Names of hosts to listen at are resolved here.
    pub fn of(config: &Config) -> Result<Self, String> {
        let it = &config.scheduler;
        let listen = match &it.listen {
            None => Vec::new(),
            Some(at) => {
                let numeric = at.addresses();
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
        let usual = Caps::default();
        Ok(Self {
            name: config.cluster.name.clone(),
            listen,
            socket: it.socket.clone(),
            one_user: it.users == Users::Own,
            state: it.state.clone(),
            key: it.key.clone(),
            peers: it.peers.clone(),
            tokens: it.tokens.clone(),
            books: it.books.clone(),
            metrics: it.metrics.clone(),
            mailer: MailTransport::of(it),
            alarms: config.alarms.clone(),
            job_tmp_dir: it.job_tmp_dir.clone(),
            min_job_age: it.min_job_age.min(it.ended_jobs_keep),
            grace_max_ms: ns(it.grace_max) / 1_000_000,
            rules: Rules::of(config),
            core: cluster::Config {
                lease_ns: ns(it.lease),
                // Three heartbeats.
                silence_ns: (ns(it.lease) / 2).min(3 * HEARTBEAT_MAX_MS * 1_000_000),
                is_suspendable: std::env::var_os(dc_model::cluster::SUSPENDABLE_VARIABLE).is_some(),
                terms: dc_model::lease::LeaseTerms {
                    on_end: it.on_lease_end,
                    outage_max_ns: ns(it.outage_max),
                },
                client_lost_ns: ns(it.client_lost),
                ended_max: count(it.ended_jobs_max),
                ended_bytes_max: it.ended_jobs_bytes_max,
                ended_ns: ns(it.ended_jobs_keep),
                jobs_max: count(it.jobs_max),
                ..cluster::Config::default()
            },
            submit_bytes_max: count(it.submit_bytes_max).min(SUBMIT_BYTES_MAX),
            subtasks_max: it.subtasks_max,
            heartbeat_max_ms: config.failover.as_ref().map_or(HEARTBEAT_MAX_MS, |it| {
                (Timing { takeover_ns: ns(it.takeover) }.beat_ns() / 1_000_000).min(HEARTBEAT_MAX_MS)
            }),
            caps: Caps {
                connections_max: count(it.connections_max),
                per_user_max: count(it.connections_from_one_max),
                unproved_max: usual.unproved_max.min(count(it.connections_max)),
                unproved_per_address_max: usual
                    .unproved_per_address_max
                    .min(count(it.connections_from_one_max)),
            },
        })
    }

    /// Who may connect to the socket.
    #[must_use]
    pub fn policy(&self) -> LocalPolicy {
        if self.one_user { LocalPolicy::Own } else { LocalPolicy::Everyone }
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
    pub fn reload(&mut self, new: &Self) {
        self.core = new.core;
        self.rules.clone_from(&new.rules);
        self.submit_bytes_max = new.submit_bytes_max;
        self.subtasks_max = new.subtasks_max;
        self.caps = new.caps;
        self.mailer.clone_from(&new.mailer);
        self.alarms.clone_from(&new.alarms);
        self.job_tmp_dir.clone_from(&new.job_tmp_dir);
        self.min_job_age = new.min_job_age;
        self.grace_max_ms = new.grace_max_ms;
    }
}

/// The cluster's ID in keys and tokens: that of the state directory.
#[must_use]
pub fn cluster_id(uuid: dcsched_store::ClusterUuid) -> dc_net::ClusterId {
    dc_net::ClusterId(uuid.0)
}

/// Checks that a peers file belongs to this cluster.
pub fn check_cluster(
    file: &PeersFile,
    settings: &Settings,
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
