//! `dcsched relay`: moves bytes between commands and nodes that they cannot reach.

use super::CliError;
use dc_model::exit;
use dcsched::relay::{self, RelayOptions};
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct RelayArgs {
    /// The configuration file, instead of the default dc.toml
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Listen there instead of at streams.relay of dc.toml, which commands connect to; *:PORT is every address
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
}

/// Runs the relay until a signal ends it.
pub fn run(args: RelayArgs) -> Result<u8, CliError> {
    dc_config::log::init_logging();
    let options = RelayOptions { config: args.config, listen: args.listen };
    let failed = |failed: relay::RelayServerError| CliError::message(failed.to_string());
    relay::open(&options).map_err(failed)?.run().map_err(failed)?;
    Ok(exit::OK)
}
