//! `dcd run`: runs the daemon with the settings of dc.toml.

use super::node::NodeArgs;
use super::{Failed, log, topology};
use dc_host::abilities::Abilities;
use dc_model::exit;
use dcd::daemon::{Daemon, Ending, Settings};

#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(flatten)]
    pub node: NodeArgs,
}

/// Runs the daemon until a signal stops it.
pub(super) fn run(args: &NodeArgs) -> Result<u8, Failed> {
    let config = args.load()?;
    let node = args.of(&config)?;
    dc_net::become_owner(&node.state)?;
    Abilities::detect().choose(node.kill).map_err(Failed::own)?;
    let source = topology::source(&node.topology);
    let found = topology::found(&source, node.cpus.as_ref())?;
    let settings = Settings::of_node(&node, !source.is_here()).with_checkpoints(&config.checkpoints);
    log::start();
    let again = args.clone();
    let read = move || {
        let config = again.load().and_then(|config| again.of(&config));
        config.map_err(|failed| failed.to_string().replace('\n', "; "))
    };
    match Daemon::begin(settings, found)?.reloading(node, read).serve() {
        Ending::Asked(_) => Ok(exit::OK),
        Ending::Broken(_) => Ok(exit::DC_ERROR),
    }
}
