//! The I/O around the scheduler's pure core: the daemon, fail-over and relay, and the simulator of a site.

mod cron;
pub mod daemon;
pub mod failover;
pub mod host_status;
pub mod import;
pub mod relay;
pub mod sim;
pub mod site_policy;
pub mod smtp;
pub mod vouch;

/// Runs the scheduler until a signal ends it.
pub fn run(options: daemon::DaemonOptions) -> Result<(), daemon::DaemonError> {
    let start = daemon::DaemonStartup::new(options)?;
    match start.config.failover.clone() {
        Some(settings) => failover::run(start, &settings),
        None => daemon::run_alone(start),
    }
}
