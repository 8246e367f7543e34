//! `dcsched vouch`: enrols the keys of a login host's users, so that they need no join tokens.

use super::CliError;
use dc_model::exit;
use dcsched::vouch;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct VouchArgs {
    /// The configuration file, instead of the default dc.toml
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// Runs the enrolment proxy until a signal ends it.
pub fn run(args: VouchArgs) -> Result<u8, CliError> {
    if let Ok(config) = super::state_paths::load_config(args.config.as_deref()) {
        dc_net::switch_to_owner_of(&config.submit.key)?;
    }
    dc_config::log::init_logging();
    let failed = |failed: vouch::EnrolmentProxyError| CliError::message(failed.to_string());
    vouch::open(args.config).map_err(failed)?.run().map_err(failed)?;
    Ok(exit::OK)
}
