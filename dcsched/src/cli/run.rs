//! `dcsched run`, and dcsched without a command: the daemon.

use super::CliError;
use dc_model::exit;
use dcsched::daemon::{self, DaemonOptions};
use std::path::PathBuf;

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
    dc_config::log::init_logging();
    let failed = |failed: daemon::DaemonError| CliError::WithStatus(failed.status(), failed.to_string());
    dcsched::run(options).map_err(failed)?;
    Ok(exit::OK)
}
