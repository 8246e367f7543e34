//! This scheduler as a fail-over member: its name, its etcd client, and the report that it publishes.

use super::log::{Log, LogError};
use crate::daemon::{self, Options, clock};
use dc_config::{Config, Failover};
use dc_model::Tick;
use dc_model::cluster::members::HostFacts;
use dc_sys::files::Sampler;
use dcsched_core::failover::{Point, Report, Timing};
use dcsched_etcd::{Credentials, Etcd};
use xxhash_rust::xxh3::xxh3_64;

const REREAD_NS: u64 = 5_000_000_000;

#[derive(Clone, Debug)]
pub struct Member {
    pub name: String,
    pub timing: Timing,
    pub log: Log,
    pub host: Sampler<HostFacts>,
    options: Options,
    settings: u64,
    reread_due: Tick,
}

impl Member {
    /// Reads the certificates; an error is one line.
    pub fn of(options: &Options, config: &Config, failover: &Failover) -> Result<Self, String> {
        let name = failover.name.clone().map_or_else(host_name, Ok)?;
        let credentials =
            Credentials { ca: &failover.ca, certificate: &failover.certificate, key: &failover.key };
        let etcd = Etcd::new(endpoints(failover, &name), &credentials)
            .map_err(|error| format!("[failover] of dc.toml: {error}"))?;
        Ok(Self {
            name,
            timing: Timing { takeover_ns: failover.takeover.as_nanos() as u64 },
            // A dead endpoint must leave time to ask another one within the lease.
            log: Log::new(etcd, &config.cluster.name, failover.takeover / 4),
            host: crate::own_host::watch(&config.scheduler.state, &config.scheduler.books),
            options: options.clone(),
            settings: digest(config),
            reread_due: 0,
        })
    }

    /// Publishes the member's journal position, and the time of the newest head that it has seen.
    pub fn report(&mut self, has: Point, seen: Tick, clock_ahead_s: i64) -> Result<(), LogError> {
        let (member, version) = (self.name.clone(), env!("CARGO_PKG_VERSION").to_owned());
        let host = HostFacts { clock_ahead_s, ..self.host.get().unwrap_or_default() };
        self.log.publish(&Report { member, has, seen, version, settings: self.settings, host })
    }

    /// Follows changes of dc.toml: a standby is never told to reload, and etcd's members come and go.
    pub fn maybe_reread(&mut self) {
        let now = clock::since_boot();
        if now < self.reread_due {
            return;
        }
        self.reread_due = now + REREAD_NS;
        let Ok(config) = daemon::configuration(&self.options) else { return };
        self.settings = digest(&config);
        if let Some(failover) = &config.failover {
            self.log.etcd.set_endpoints(endpoints(failover, &self.name));
        }
    }
}

fn host_name() -> Result<String, String> {
    let host = nix::unistd::gethostname().unwrap_or_default();
    let name = host.to_string_lossy().split('.').next().unwrap_or_default().to_owned();
    dc_net::Name::parse(&name)
        .map_err(|bad| format!("this host's name is {bad}: set name in [failover] of dc.toml"))?;
    Ok(name)
}

/// Lists etcd's endpoints, with the member's own host first because it is the nearest.
fn endpoints(failover: &Failover, name: &str) -> Vec<String> {
    let mut all = failover.etcd.clone();
    all.sort_by_key(|at| at.host.split('.').next() != Some(name));
    all.iter().map(ToString::to_string).collect()
}

fn digest(config: &Config) -> u64 {
    // Cron tables and queues' hours are in local time.
    let offset = jiff::Zoned::now().offset();
    xxh3_64(format!("{}{offset}", config.shared_settings()).as_bytes())
}
