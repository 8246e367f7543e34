//! `dcd ephemeral`: a node of a private cluster, which its scheduler has started through srun, ssh or PBS.

use super::CliError;
use dc_model::exit;
use std::path::PathBuf;

#[derive(clap::Args, Debug)]
pub struct DcdEphemeralArgs {
    /// Read the scheduler's message from this file instead of standard input, and end when it is removed
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
}

pub(super) fn run(args: &DcdEphemeralArgs) -> Result<u8, CliError> {
    if std::env::var_os("DC_LOG").is_some() {
        dc_config::log::init_logging();
    }
    Ok(if dcd::daemon::ephemeral::run(args.from.as_deref()) { exit::OK } else { exit::DC_ERROR })
}
