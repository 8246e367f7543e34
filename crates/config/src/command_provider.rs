//! `[[provider]]` tables of the kind "command": nodes that a site's programs start and stop.

use crate::reader::ConfigSection;
use crate::{EffectiveSetting, NODES_MAX, keys};
use dc_model::cluster::NodeSize;
use dc_model::node::gres::split_gres_name;
use dc_model::syntax::hostlist;
use dc_model::{GresCounts, GresDevice};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, PartialEq, Debug)]
pub struct CommandProviderSettings {
    pub name: String,
    pub nodes: Vec<String>,
    pub start: PathBuf,
    pub stop: PathBuf,
    pub start_failed: Option<PathBuf>,
    pub wait: Duration,
    pub idle: Duration,
    pub start_timeout: Duration,
    pub stop_timeout: Duration,
    /// The size of the nodes that have never registered; `None` without `cores`.
    pub size: Option<NodeSize>,
    pub(crate) entries: Vec<EffectiveSetting>,
}

/// The tables that have been read, and the nodes that they name.
#[derive(Default)]
pub(crate) struct CommandProviders {
    pub all: Vec<CommandProviderSettings>,
    nodes: BTreeSet<String>,
}

impl CommandProviders {
    pub fn read_table(
        &mut self,
        section: &mut ConfigSection<'_, '_>,
    ) -> Result<CommandProviderSettings, String> {
        let name = section.value_or(&keys::PROVIDER_NAME, "power".to_owned());
        let nodes = section.value(&keys::PROVIDER_NODES);
        let [start, stop, start_failed] =
            [&keys::PROVIDER_START, &keys::PROVIDER_STOP, &keys::PROVIDER_START_FAILED]
                .map(|key| section.value(key));
        let wait = Duration::from_millis(section.value_or(&keys::PROVIDER_WAIT_TIME, 0));
        let [idle, start_timeout, stop_timeout] =
            [&keys::PROVIDER_IDLE_TIME, &keys::PROVIDER_START_TIMEOUT, &keys::PROVIDER_STOP_TIMEOUT]
                .map(|key| Duration::from_millis(section.value(key)));
        let size = read_size(section)?;
        let (Some(nodes), Some(start), Some(stop)) = (nodes, start, stop) else {
            return Err("a provider of the kind \"command\" needs `nodes`, `start` and `stop`".to_owned());
        };
        if self.all.iter().any(|other| other.name == name) {
            return Err(format!("there is a provider {name} already: give this one another `name`"));
        }
        let nodes = BTreeSet::from_iter(hostlist::parse(&nodes, NODES_MAX).unwrap_or_default());
        if let Some(node) = nodes.iter().find(|node| dc_net::PeerName::parse(node).is_err()) {
            return Err(format!("{} is not a valid name of a node", crate::error::quote_for_message(node)));
        }
        if let Some(node) = nodes.intersection(&self.nodes).next() {
            return Err(format!("node {node} has another provider already: name it in only one"));
        }
        if self.nodes.len() + nodes.len() > NODES_MAX {
            return Err(format!("the providers have more than {NODES_MAX} nodes"));
        }
        self.nodes.extend(nodes.iter().cloned());
        let (nodes, entries) = (nodes.into_iter().collect(), Vec::new());
        Ok(CommandProviderSettings {
            name,
            nodes,
            start,
            stop,
            start_failed,
            wait,
            idle,
            start_timeout,
            stop_timeout,
            size,
            entries,
        })
    }
}

fn read_size(section: &mut ConfigSection<'_, '_>) -> Result<Option<NodeSize>, String> {
    let (has_cores, has_memory) =
        (section.has_key(&keys::PROVIDER_CORES), section.has_key(&keys::PROVIDER_MEMORY));
    let has_more = section.has_key(&keys::PROVIDER_THREADS) || section.has_key(&keys::PROVIDER_RESOURCES);
    if !has_cores && !has_memory && !has_more {
        return Ok(None);
    }
    let size = NodeSize {
        cores: section.value(&keys::PROVIDER_CORES) as u32,
        threads_per_core: section.value(&keys::PROVIDER_THREADS) as u32,
        mem_bytes: section.value(&keys::PROVIDER_MEMORY),
        devices: devices_of(&section.value(&keys::PROVIDER_RESOURCES)),
    };
    match has_cores && has_memory {
        true => Ok(Some(size)),
        false => Err("the size of a provider's nodes needs both `cores` and `memory`".to_owned()),
    }
}

fn devices_of(resources: &GresCounts) -> Vec<GresDevice> {
    let mut devices: Vec<GresDevice> = Vec::new();
    for (name, count) in resources.iter() {
        let (kind, model) = split_gres_name(name);
        let first = devices.iter().filter(|it| it.kind == kind).count() as u32;
        let device = |index| GresDevice { kind: kind.into(), index, numa: None, model: model.into() };
        devices.extend((first..first + count).map(device));
    }
    devices
}
