//! This scheduler as a fail-over member: its name, its etcd client, and the report that it publishes.

use super::log::{EtcdLog, EtcdLogError};
use crate::daemon::clock;
use crate::daemon::settings::{DaemonOptions, load_config};
use dc_cli::zone::local_now;
use dc_config::{FailoverSettings, SiteConfig};
use dc_model::Tick;
use dc_model::cluster::query::members::HeadHostStatus;
use dc_sys::files::BackgroundSampler;
use dcsched_core::failover::{FailoverMemberReport, FailoverTiming, LogPoint};
use dcsched_etcd::{EtcdClient, EtcdCredentials};
use xxhash_rust::xxh3::xxh3_64;

const CONFIG_RELOAD_INTERVAL_NS: u64 = 5_000_000_000;

#[derive(Clone, Debug)]
pub struct FailoverMember {
    pub name: String,
    pub timing: FailoverTiming,
    pub log: EtcdLog,
    pub host: BackgroundSampler<HeadHostStatus>,
    options: DaemonOptions,
    settings_digest: u64,
    reread_due: Tick,
}

impl FailoverMember {
    /// Sets up this head as a fail-over member from dc.toml, and reads its etcd certificates. An error is one line.
    pub fn from_config(
        options: &DaemonOptions,
        config: &SiteConfig,
        failover: &FailoverSettings,
    ) -> Result<Self, String> {
        let name = match &failover.name {
            Some(name) => name.clone(),
            None => host_name()?,
        };
        let credentials =
            EtcdCredentials { ca: &failover.ca, certificate: &failover.certificate, key: &failover.key };
        let etcd = EtcdClient::new(etcd_endpoints_nearest_first(failover, &name), &credentials)
            .map_err(|error| format!("[failover] of dc.toml: {error}"))?;
        Ok(Self {
            name,
            timing: FailoverTiming { takeover_ns: failover.takeover.as_nanos() as u64 },
            // A dead endpoint must leave time to ask another one within the lease.
            log: EtcdLog::new(etcd, &config.cluster.name, failover.takeover / 4),
            host: crate::host_status::start_host_sampler(
                &config.scheduler.state,
                &config.scheduler.accounting_db,
            ),
            options: options.clone(),
            settings_digest: shared_settings_digest(config),
            reread_due: 0,
        })
    }

    /// Writes this member's report to etcd: its journal position, and the time of the newest log head that it has seen.
    pub fn publish_report(
        &mut self,
        journal_end: LogPoint,
        last_seen_tick: Tick,
        clock_ahead_s: i64,
    ) -> Result<(), EtcdLogError> {
        let member = self.name.clone();
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let host = HeadHostStatus { clock_ahead_s, ..self.host.latest().unwrap_or_default() };
        self.log.publish_report(&FailoverMemberReport {
            member,
            journal_end,
            last_seen_tick,
            version,
            settings_digest: self.settings_digest,
            host,
        })
    }

    /// Rereads dc.toml at intervals, because a standby is never told to reload, and etcd's members come and go.
    pub fn reload_config_if_due(&mut self) {
        let now = clock::ns_since_boot();
        if now < self.reread_due {
            return;
        }
        self.reread_due = now + CONFIG_RELOAD_INTERVAL_NS;
        let Ok(config) = load_config(&self.options) else { return };
        self.settings_digest = shared_settings_digest(&config);
        if let Some(failover) = &config.failover {
            self.log.etcd.set_endpoints(etcd_endpoints_nearest_first(failover, &self.name));
        }
    }
}

fn host_name() -> Result<String, String> {
    let host = nix::unistd::gethostname().unwrap_or_default();
    let name = host.to_string_lossy().split('.').next().unwrap_or_default().to_owned();
    dc_net::PeerName::parse(&name)
        .map_err(|bad| format!("this host's name is {bad}: set name in [failover] of dc.toml"))?;
    Ok(name)
}

/// Lists etcd's endpoints, with the member's own host first because it is the nearest.
fn etcd_endpoints_nearest_first(failover: &FailoverSettings, name: &str) -> Vec<String> {
    let mut all = failover.etcd.clone();
    all.sort_by_key(|at| at.host.split('.').next() != Some(name));
    all.iter().map(ToString::to_string).collect()
}

fn shared_settings_digest(config: &SiteConfig) -> u64 {
    // Cron tables and queues' hours are in local time.
    let offset = local_now().offset();
    xxh3_64(format!("{}{offset}", config.shared_settings()).as_bytes())
}
