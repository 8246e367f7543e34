//! `dcd run`: runs the daemon with the settings of dc.toml.

use super::node::NodeArgs;
use super::{CliError, topology};
use dc_host::abilities::HostCapabilities;
use dc_model::exit;
use dcd::daemon::{NodeDaemon, NodeDaemonExit, NodeSettings};

#[derive(clap::Args, Debug)]
pub struct DcdRunArgs {
    #[command(flatten)]
    pub node: NodeArgs,
}

/// Runs the daemon until a signal stops it.
pub(super) fn run(args: &NodeArgs) -> Result<u8, CliError> {
    let config = args.load_site_config()?;
    let node = args.node_config(&config)?;
    dc_net::switch_to_owner_of(&node.state)?;
    HostCapabilities::detect().choose_kill_mode(node.kill)?;
    let source = topology::prepare_topology_source(&node.topology);
    let found = topology::discover_usable_cores(&source, node.cpus.as_ref())?;
    let mut settings =
        NodeSettings::from_config(&node, !source.is_local_machine()).with_checkpoints(&config.checkpoints);
    settings.config_file = config.file.as_deref().and_then(|file| std::path::absolute(file).ok());
    settings.tmp_dir = config.scheduler.job_tmp_dir.clone().unwrap_or(settings.tmp_dir);
    dc_config::log::init_logging();
    let again = args.clone();
    let read = move || {
        let config = again.load_site_config().and_then(|config| again.node_config(&config));
        config.map_err(|failed| failed.to_string().replace('\n', "; "))
    };
    match NodeDaemon::start(settings, found)?.with_reload(node, read).serve() {
        NodeDaemonExit::Signalled(_) => Ok(exit::OK),
        NodeDaemonExit::PollFailed(_) => Ok(exit::DC_ERROR),
    }
}
