//! `dcsched run`, and dcsched without a command: the daemon.

use super::CliError;
use dc_config::log::parse_log_filter;
use dc_model::exit;
use dcsched::daemon::{self, DaemonOptions};
use std::path::PathBuf;
use tracing_subscriber::prelude::*;

/// The environment variable with the log filter.
const LOG_FILTER_ENV_VAR: &str = "DC_LOG";

#[derive(clap::Args, Debug, Default)]
pub struct DaemonArgs {
    /// The configuration file, instead of the default dc.toml
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
}

/// Runs the scheduler daemon until a signal ends it.
pub fn run(args: DaemonArgs) -> Result<u8, CliError> {
    // The daemon reports a configuration's mistakes.
    if let Ok(config) = super::state_paths::load_config(args.config.as_deref()) {
        dc_net::switch_to_owner_of(&config.scheduler.state)?;
    }
    let options = DaemonOptions { config: args.config };
    init_logging();
    let failed = |failed: daemon::DaemonError| CliError::WithStatus(failed.status(), failed.to_string());
    daemon::run(options).map_err(failed)?;
    Ok(exit::OK)
}

/// Logs to standard error, one line per event.
pub(super) fn init_logging() {
    let filter = std::env::var(LOG_FILTER_ENV_VAR).unwrap_or_else(|_| "info".to_owned());
    let lines =
        tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(false).with_target(false);
    let subscriber = tracing_subscriber::registry().with(parse_log_filter(&filter));
    // A closed standard error is ignored. The call only fails if there is a subscriber already.
    let _ = subscriber.with(lines.log_internal_errors(false)).try_init();
}
