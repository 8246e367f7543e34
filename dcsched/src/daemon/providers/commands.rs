//! Providers of the kind "command": runs the site's programs that start and stop nodes.

use crate::daemon::node_names::node_name;
use crate::daemon::settings::duration_ns;
use crate::daemon::site_command::SiteCommand;
use dc_config::CommandProviderSettings;
use dc_model::syntax::hostlist;
use dcsched_core::cluster::{Cluster, NodeId, PowerRules, ProviderCommand};
use tracing::{info, warn};

pub fn add_command_providers(all: &[CommandProviderSettings], core: &mut Cluster) {
    for provider in all {
        core.add_command_provider(PowerRules {
            name: provider.name.clone(),
            nodes: provider.nodes.clone(),
            wait_ns: duration_ns(provider.wait),
            idle_ns: duration_ns(provider.idle),
            start_timeout_ns: duration_ns(provider.start_timeout),
            stop_timeout_ns: duration_ns(provider.stop_timeout),
            size: provider.size.clone(),
        });
    }
}

/// Runs a provider's program on a thread of its own. Only the nodes' connections decide whether it has worked: it may
/// fail for some nodes of its list.
pub fn run_provider_command(
    core: &Cluster,
    cluster_name: &str,
    settings: &CommandProviderSettings,
    command: ProviderCommand,
    nodes: &[NodeId],
) {
    let (key, program, timeout) = match command {
        ProviderCommand::Start => ("start", Some(&settings.start), settings.start_timeout),
        ProviderCommand::StartFailed => {
            ("start_failed", settings.start_failed.as_ref(), settings.start_timeout)
        }
        ProviderCommand::Stop => ("stop", Some(&settings.stop), settings.stop_timeout),
    };
    let Some(program) = program else { return };
    let mut names: Vec<_> = nodes.iter().map(|node| node_name(core, *node)).collect();
    names.sort_by(|a, b| hostlist::natural_sort_key(a).cmp(&hostlist::natural_sort_key(b)));
    let name = settings.name.clone();
    let list = hostlist::compress(&names);
    info!(provider = name, nodes = list, "{key}");
    let call = SiteCommand {
        argv: vec![program.into(), (&list).into()],
        env: vec![
            ("DC_NODELIST", list),
            ("DC_PROVIDER", name.clone()),
            ("SLURM_CLUSTER_NAME", cluster_name.to_owned()),
        ],
        input: names.join("\n") + "\n",
    };
    let run =
        move || call.run_with_timeout(timeout).unwrap_or_else(|why| warn!(provider = name, "{key}: {why}"));
    if let Err(error) = std::thread::Builder::new().name("provider".to_owned()).spawn(run) {
        warn!(provider = settings.name, "{key}: no thread can be started: {error}");
    }
}
