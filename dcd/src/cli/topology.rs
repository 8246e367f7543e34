//! `dcd --print-topology`: prints the cores of this node or of a described machine, drawn or as JSON.

use super::CliError;
use super::node::NodeArgs;
use dc_config::TopologySetting;
use dc_host::draw::canvas::TextCanvas;
use dc_host::draw::machine;
use dc_host::topology::{
    DiscoveredTopology, TopologyError, TopologySource, discover_topology, prepare_hwloc_environment,
    prepare_synthetic_topology,
};
use dc_model::{CpuSet, exit};
use serde_json::{Value, json};
use std::io::Write;

const SYNTHETIC_PREFIX: &str = "synthetic:";

/// Prints the topology. Must be called while the process has only one thread.
pub fn run(args: &NodeArgs, typed: Option<&str>, is_json: bool, out: &mut dyn Write) -> Result<u8, CliError> {
    let mut cpus = None;
    let source = match typed {
        Some(text) => {
            match text.strip_prefix(SYNTHETIC_PREFIX).map(str::trim).filter(|text| !text.is_empty()) {
                Some(line) => prepare_synthetic_topology(line, "--topology synthetic"),
                None if text == "auto" => prepare_hwloc_environment(),
                None => {
                    return Err(CliError::message(format!(
                        "--topology {}: wanted \"auto\", or \"synthetic:\" and hwloc's description of a machine",
                        dc_sys::files::escaped(text)
                    )));
                }
            }
        }
        None => {
            let node = args.node_config(&args.load_site_config()?)?;
            cpus = node.cpus;
            prepare_topology_source(&node.topology)
        }
    };
    let discovered = discover_usable_cores(&source, cpus.as_ref())?;
    if is_json {
        writeln!(out, "{}", topology_json(&discovered))?;
        return Ok(exit::OK);
    }
    let environment: Vec<_> = std::env::vars_os().collect();
    let var = |name: &str| environment.iter().find(|(n, _)| n == name).map(|(_, value)| value.as_os_str());
    for line in machine::draw_machine(&discovered, TextCanvas::for_terminal(var)) {
        writeln!(out, "{line}")?;
    }
    Ok(exit::OK)
}

/// Selects where the hardware topology comes from: this host, or the synthetic machine that dc.toml describes. Must be
/// called while the process has only one thread.
pub fn prepare_topology_source(topology: &TopologySetting) -> TopologySource {
    match topology {
        TopologySetting::Auto => prepare_hwloc_environment(),
        TopologySetting::Synthetic(line) => prepare_synthetic_topology(line, "topology of dc.toml"),
    }
}

/// Discovers the cores for jobs, restricted to `cpus` if dc.toml names any.
pub fn discover_usable_cores(
    source: &TopologySource,
    cpus: Option<&CpuSet>,
) -> Result<DiscoveredTopology, TopologyError> {
    let discovered = discover_topology(source)?;
    match cpus {
        Some(cpus) => discovered.restricted_to(cpus),
        None => Ok(discovered),
    }
}

/// The topology as JSON; dcd(8) lists the fields.
fn topology_json(discovered: &DiscoveredTopology) -> Value {
    let topology = &discovered.topology;
    let cpus = |set: &CpuSet| set.iter().collect::<Vec<u32>>();
    let os_index = |index: u32| topology.numa.get(index as usize).map(|numa| numa.os_index);
    let domains: Vec<Value> = topology
        .numa
        .iter()
        .map(|numa| json!({ "numa": numa.os_index, "memory_bytes": numa.memory_bytes }))
        .collect();
    let cores: Vec<Value> = topology
        .cores
        .iter()
        .map(|core| {
            json!({
                "core": core.logical,
                "cpus": cpus(&core.cpus),
                "cache": core.l3,
                "numa": os_index(core.numa),
                "package": core.package,
            })
        })
        .collect();
    let memory_only: Vec<Value> = discovered
        .memory_only
        .iter()
        .map(|node| {
            let near: Vec<u32> = node.local_domains.iter().filter_map(|index| os_index(*index)).collect();
            json!({ "numa": node.os_index, "memory_bytes": node.memory_bytes, "kind": node.kind, "near": near })
        })
        .collect();
    json!({
        "host": topology.host,
        "described_by": discovered.described_by,
        "cache_kind": discovered.cache_level,
        "allowed": cpus(&topology.cpus()),
        "left_out": cpus(&discovered.unused_cpus),
        "domains": domains,
        "cores": cores,
        "memory_only": memory_only,
    })
}
