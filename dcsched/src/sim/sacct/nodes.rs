//! The nodes of a replay: their sizes from dc.toml, and from a list by sinfo, scontrol or dcinfo.

use crate::site_policy::SitePolicy;
use dc_config::{NODES_MAX, SiteConfig, TopologySetting};
use dc_model::cluster::NodeSize;
use dc_model::node::gres::{GPU_KIND, SHARD_KIND, divide_into_shards, split_gres_name};
use dc_model::syntax::hostlist;
use dc_model::{GresCounts, GresDevice};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

const CPUS_PER_NODE_MAX: u32 = 8192;
/// The memory of a node for which none is given: enough for any job.
const UNLIMITED_MEMORY_BYTES: u64 = 1 << 47;
const LIST_HINT: &str =
    "wanted the output of scontrol show nodes, sinfo -N -o '%N|%c|%z|%m|%G' or dcinfo --json";

/// Nodes by name. Memory of 0 is not known.
pub type NodeSizes = BTreeMap<String, NodeSize>;

#[derive(Debug)]
pub struct SiteNodes {
    /// In the natural order of their names.
    pub(super) sizes: Vec<(String, NodeSize)>,
    /// What the user should know about the nodes, a line each.
    pub(super) notes: Vec<String>,
}

fn devices_of(resources: &GresCounts) -> Vec<GresDevice> {
    let mut devices: Vec<GresDevice> = Vec::new();
    let add = |devices: &mut Vec<GresDevice>, (name, count): (&str, u32)| {
        let (kind, model) = split_gres_name(name);
        let first = devices.iter().filter(|it| it.kind == kind).count() as u32;
        let device = |index| GresDevice { kind: kind.to_owned(), index, numa: None, model: model.to_owned() };
        devices.extend((first..first + count).map(device));
    };
    let is_of = |kind: &str, name: &str| split_gres_name(name).0 == kind;
    resources.iter().filter(|it| is_of(GPU_KIND, it.0)).for_each(|it| add(&mut devices, it));
    let shards = divide_into_shards(resources, &devices);
    let others = resources
        .iter()
        .filter(|it| !is_of(GPU_KIND, it.0) && (shards.is_empty() || !is_of(SHARD_KIND, it.0)));
    others.for_each(|it| add(&mut devices, it));
    [devices, shards].concat()
}

/// Parses Slurm's `gpu:a100:4(S:0-1),fpga:1`. What dc cannot count, such as `tmp:800G`, is left out.
fn parse_slurm_gres(text: &str) -> GresCounts {
    let mut outside = String::new();
    for part in text.split('(') {
        outside += match part.split_once(')') {
            Some((_, behind)) => behind,
            None => part,
        };
    }
    let is_countable = |item: &&str| item.rsplit(':').next().unwrap_or_default().parse::<u32>().is_ok();
    let items = outside.split(',').filter(is_countable).filter_map(GresCounts::parse);
    items.fold(GresCounts::NONE, |all, item| all.plus(&item))
}

/// Builds a node's size from the values of scontrol's keys or of sinfo's columns.
fn size_from_slurm<'a>(value: impl Fn(&str) -> Option<&'a str>) -> Result<NodeSize, String> {
    let number = |keys: &[&str]| {
        let Some((key, text)) = keys.iter().find_map(|key| Some((key, value(key)?))) else { return Ok(None) };
        let wrong = |_| {
            format!(
                "{key} {:.40}: wanted a number, with one line for each node",
                text.escape_debug().to_string()
            )
        };
        text.parse::<u32>().map(Some).map_err(wrong)
    };
    let cpus =
        number(&["CPUEfctv", "CPUTot", "CPUS"])?.ok_or(format!("it has no number of CPUs: {LIST_HINT}"))?;
    let layout: Vec<u32> =
        value("S:C:T").into_iter().flat_map(|it| it.split(':')).filter_map(|it| it.parse().ok()).collect();
    let [sockets, per_socket, threads] = match layout[..] {
        [sockets, per_socket, threads] => [sockets, per_socket, threads].map(Some),
        _ => [
            number(&["Sockets"])?,
            number(&["CoresPerSocket", "CORES"])?,
            number(&["ThreadsPerCore", "THREADS"])?,
        ],
    };
    // Slurm's CPUs are the cores at a site that has given their number for a node with threads.
    let all_cpus = number(&["CPUTot"])?.unwrap_or(cpus);
    let counts_cores = match (sockets, per_socket) {
        (Some(sockets), Some(per_socket)) => sockets.saturating_mul(per_socket) >= all_cpus,
        _ => false,
    };
    let threads_per_core = threads.filter(|_| !counts_cores).unwrap_or(1).clamp(1, cpus.max(1));
    let mebibytes = number(&["RealMemory", "MEMORY"])?
        .unwrap_or(0)
        .saturating_sub(number(&["MemSpecLimit"])?.unwrap_or(0));
    Ok(NodeSize {
        cores: cpus / threads_per_core,
        threads_per_core,
        mem_bytes: u64::from(mebibytes) << 20,
        devices: devices_of(&parse_slurm_gres(value("Gres").unwrap_or_default())),
    })
}

fn parse_scontrol(text: &str) -> Result<Vec<(String, NodeSize)>, String> {
    let node = |entry: &str| {
        let name = entry.split_whitespace().next().unwrap_or_default();
        let pairs: Vec<_> = entry.split_whitespace().filter_map(|word| word.split_once('=')).collect();
        let size = size_from_slurm(|key| pairs.iter().find(|it| it.0 == key).map(|it| it.1));
        Ok((name.to_owned(), size.map_err(|why| format!("node {}: {why}", name.escape_debug()))?))
    };
    text.split("NodeName=").skip(1).map(node).collect()
}

fn parse_sinfo(text: &str) -> Result<Vec<(String, NodeSize)>, String> {
    fn words(line: &str) -> Vec<&str> {
        if line.contains('|') {
            line.split('|').map(str::trim).collect()
        } else {
            line.split_whitespace().collect()
        }
    }
    let position = |header: &[&str], name: &str| header.iter().position(|it| it.eq_ignore_ascii_case(name));
    // `sinfo -l` prints the date first.
    let lines = (1..).zip(text.lines().map(words)).filter(|(_, words)| !words.is_empty());
    let mut lines = lines.skip_while(|(_, words)| position(words, "NODELIST").is_none());
    let (_, header) = lines.next().ok_or(LIST_HINT)?;
    let node = |(number, words): (u32, Vec<&str>)| {
        let value = |name: &str| words.get(position(&header, name)?).copied();
        let size = if words.len() < header.len() {
            Err("it has too few columns".to_owned())
        } else {
            size_from_slurm(value)
        };
        Ok((
            value("NODELIST").unwrap_or_default().to_owned(),
            size.map_err(|why| format!("line {number}: {why}"))?,
        ))
    };
    lines.map(node).collect()
}

fn parse_dcinfo(text: &str) -> Result<Vec<(String, NodeSize)>, String> {
    let document: Value = serde_json::from_str(text).map_err(|error| format!("{error}: {LIST_HINT}"))?;
    let node = |node: &Value| {
        let resources = node["resources"].as_object()?.iter().map(|(name, count)| format!("{name}:{count}"));
        let size = NodeSize {
            cores: node["cores"].as_u64()?.try_into().ok()?,
            threads_per_core: 1,
            mem_bytes: node["memory_bytes"].as_u64()?,
            devices: devices_of(&parse_slurm_gres(&resources.collect::<Vec<_>>().join(","))),
        };
        Some((node["name"].as_str()?.to_owned(), size))
    };
    document["nodes"]
        .as_array()
        .and_then(|all| all.iter().map(node).collect())
        .ok_or_else(|| LIST_HINT.to_owned())
}

/// Parses a list of nodes in any of the three formats.
pub fn parse_node_list(text: &str) -> Result<NodeSizes, String> {
    let entries = match text {
        text if text.trim_start().starts_with('{') => parse_dcinfo(text),
        text if text.contains("NodeName=") => parse_scontrol(text),
        text => parse_sinfo(text),
    };
    let mut sizes = NodeSizes::new();
    for (list, size) in entries? {
        let names =
            hostlist::parse(&list, NODES_MAX).map_err(|why| format!("{}: {why}", list.escape_debug()))?;
        sizes.extend(names.into_iter().map(|name| (name, size.clone())));
        if sizes.len() > NODES_MAX {
            return Err(format!("it has more than {NODES_MAX} nodes"));
        }
    }
    if sizes.is_empty() { Err(format!("it has no node: {LIST_HINT}")) } else { Ok(sizes) }
}

/// The cores, and the threads of each, in hwloc's description of a machine, such as `package:2 core:32 pu:2`.
fn synthetic_cores(description: &str) -> Option<(u32, u32)> {
    let levels = description.split_whitespace().filter_map(|word| {
        let word = word.split('(').next()?;
        let (kind, count) = word.split_once(':').unwrap_or(("", word));
        Some((kind, count.parse::<u32>().ok()?))
    });
    let mut cores = None;
    let mut cpus = 1u32;
    for (kind, count) in levels {
        cpus = cpus.saturating_mul(count);
        if cores.is_none() && kind.eq_ignore_ascii_case("core") {
            cores = Some(cpus);
        }
    }
    let cores = cores.unwrap_or(cpus);
    Some((cores, cpus.checked_div(cores)?))
}

/// A node's size: what dc.toml says of it, and else what the list says.
fn configured_size(config: &SiteConfig, name: &str, listed: Option<&NodeSize>) -> Result<NodeSize, String> {
    let peer = dc_net::PeerName::parse(name).map_err(|why| format!("node {}: {why}", name.escape_debug()))?;
    let node = config.node_settings(&peer, name).map_err(|error| error.to_string())?;
    let mut size = listed.cloned().unwrap_or(NodeSize { threads_per_core: 1, ..NodeSize::default() });
    if let TopologySetting::Synthetic(description) = &node.topology {
        (size.cores, size.threads_per_core) = synthetic_cores(description).unwrap_or((0, 1));
    }
    if let Some(cpus) = &node.cpus {
        let cores = (cpus.len() as u32).div_ceil(size.threads_per_core.max(1));
        size.cores = if size.cores == 0 { cores } else { size.cores.min(cores) };
    }
    size.mem_bytes = node.memory_bytes.unwrap_or(size.mem_bytes).min(UNLIMITED_MEMORY_BYTES);
    // A node finds its GPUs unless dc.toml names them.
    let found =
        size.devices.iter().filter(|it| it.kind == GPU_KIND && node.resources.get(GPU_KIND).is_none());
    if !node.resources.is_empty() {
        size.devices = devices_of(&GresCounts::from_devices(found).plus(&node.resources));
    }
    if size.cores.saturating_mul(size.threads_per_core) > CPUS_PER_NODE_MAX {
        return Err(format!("node {name} has more than {CPUS_PER_NODE_MAX} CPUs"));
    }
    Ok(size)
}

impl SiteNodes {
    /// The nodes that dc.toml or the list names.
    pub fn new(config: &SiteConfig, listed: &NodeSizes) -> Result<Self, String> {
        let policy = SitePolicy::from_config(config);
        let names: BTreeSet<&str> = config
            .node_names()
            .map(|it| it.as_str())
            .chain(policy.node_names())
            .chain(listed.keys().map(|it| &**it))
            .collect();
        let mut names: Vec<_> = names.into_iter().collect();
        names.sort_by_key(|name| hostlist::natural_sort_key(name));
        let mut sizes = Vec::new();
        let mut without_cores = Vec::new();
        let mut without_memory = Vec::new();
        for name in names {
            match configured_size(config, name, listed.get(name))? {
                NodeSize { cores: 0, .. } => without_cores.push(name),
                size @ NodeSize { mem_bytes: 0, .. } => {
                    without_memory.push(name);
                    sizes.push((name.to_owned(), NodeSize { mem_bytes: UNLIMITED_MEMORY_BYTES, ..size }));
                }
                size => sizes.push((name.to_owned(), size)),
            }
        }
        let [without_cores, without_memory] = [without_cores, without_memory].map(hostlist::compress);
        if sizes.is_empty() || listed.is_empty() && !without_cores.is_empty() {
            let nodes = if without_cores.is_empty() { "the nodes" } else { &without_cores };
            return Err(format!(
                "the size of {nodes:.200} is not known: give the output of scontrol show nodes with --nodes, or set cpus and \
                 memory in [[nodes]]"
            ));
        }
        let notes = [
            (without_cores, "left out, as their size is not known"),
            (without_memory, "no limit on memory, as none is given"),
        ];
        let notes =
            notes.into_iter().filter(|it| !it.0.is_empty()).map(|(nodes, what)| format!("{what}: {nodes}"));
        Ok(Self { sizes, notes: notes.collect() })
    }
}
