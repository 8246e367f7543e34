//! `dcsched vouch`: enrols the keys of a login host's users, so that they need no join tokens.

use super::Failed;
use dc_model::exit;
use dcsched::vouch;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct Args {
    /// The configuration file, instead of the default dc.toml
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
}

/// Runs until a signal ends it.
pub fn run(args: Args) -> Result<u8, Failed> {
    if let Ok(config) = super::place::load(args.config.as_deref()) {
        dc_net::become_owner(&config.submit.key)?;
    }
    super::run::log();
    let failed = |failed: vouch::Failed| Failed::own(failed.to_string());
    vouch::open(args.config).map_err(failed)?.run().map_err(failed)?;
    Ok(exit::OK)
}
