//! Converts NodeName and NodeSet lines into `[[nodes]]`. dc counts a node's cores itself, so the numbers of CPUs only
//! tell what Slurm's CPU is.

use super::gres::{self, NodeGres};
use super::setting::{NamedSettings, SettingList, SlurmSetting, is_among};
use super::slurm_conf::SlurmConf;
use super::toml_table::TomlTable;
use dc_config::NODES_MAX;
use dc_model::cluster::Constraint;
use dc_model::syntax::{hostlist, size::format_size};
use std::collections::{BTreeMap, BTreeSet};

const MEMORY_MIN_MB: u64 = 16;
const TMP_DISK_MAX_MB: u64 = 1 << 30;
const WEIGHT_MAX: u64 = 1_000_000;
const DRAIN_REMARK: &str = "dc.toml has no states of nodes: type dcctl drain NODES once they have joined.";
const NODE_NAME_REMARK: &str = "A node has its host's name, up to the first dot. Write these names into dc.toml, or give dcd --name NODE.";

/// What Slurm counts as a CPU on a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlurmCpuUnit {
    Thread,
    /// A core that has several threads.
    Core,
    /// A core that has one thread.
    Either,
    /// The line has only a number of CPUs.
    Unknown,
}

#[derive(Clone, Debug)]
pub struct SlurmNode<'a> {
    pub name: String,
    pub line: &'a NamedSettings,
    address: Option<String>,
    pub cpu_unit: SlurmCpuUnit,
    pub cpus_per_core: u64,
    pub cores: u64,
    /// The memory for jobs.
    pub memory_bytes: Option<u64>,
    features: Vec<&'a str>,
    weight: u64,
    tmp_disk_bytes: Option<u64>,
    pub gres: NodeGres,
    gpus_excluded: Vec<u32>,
}

/// Returns a node's unit of CPUs, its CPUs for each core, and its cores.
fn read_cpus(settings: &SettingList) -> (SlurmCpuUnit, u64, u64) {
    let number = |keys| settings.positive(keys).map(|it| it.min(1 << 15));
    let cpus = number("CPUs Procs");
    let cores_per_socket = number("CoresPerSocket");
    let threads = number("ThreadsPerCore");
    let boards = number("Boards").unwrap_or(1);
    let sockets =
        [number("Sockets"), number("SocketsPerBoard").map(|it| it * boards)].into_iter().flatten().last();
    let cores = sockets.unwrap_or(1) * cores_per_socket.unwrap_or(1);
    match threads.unwrap_or(1) {
        1 if threads.or(cores_per_socket).is_none() && cpus > Some(1) => {
            (SlurmCpuUnit::Unknown, 1, cpus.unwrap_or(1))
        }
        1 => (SlurmCpuUnit::Either, 1, cpus.unwrap_or(cores)),
        _ if sockets.is_some() && cpus == Some(cores) => (SlurmCpuUnit::Core, 1, cores),
        threads => match cpus {
            Some(cpus) => (SlurmCpuUnit::Thread, threads, cpus.div_ceil(threads)),
            None => (SlurmCpuUnit::Thread, threads, cores),
        },
    }
}

fn read_features(settings: &SettingList) -> Vec<&str> {
    let Some(setting) = settings.get("Features Feature") else { return Vec::new() };
    let (valid, invalid): (Vec<_>, Vec<_>) = setting.items().partition(|it| Constraint::is_valid_feature(it));
    if !invalid.is_empty() {
        setting.lost(&format!("{}: dc takes {}. Rename it.", invalid.join(", "), Constraint::FEATURE_SYNTAX));
    }
    valid
}

fn remark_on_state(settings: &SettingList) {
    match settings.get("State") {
        Some(state) if state.is("down drain fail failing") => {
            state.to_do(DRAIN_REMARK);
        }
        Some(state) if state.is("future") => {
            state.to_do("These nodes are used as soon as their dcd runs, and no provider starts them.");
        }
        Some(state) => state.needless(),
        None => {}
    }
}

fn read_node_line(line: &NamedSettings) -> Vec<SlurmNode<'_>> {
    let settings = &line.settings;
    let names = line.name.hosts();
    let (cpu_unit, cpus_per_core, cores) = read_cpus(settings);
    let reserved_mb = settings.number("MemSpecLimit").unwrap_or(0);
    let memory_mb = settings.number("RealMemory").map(|it| it.saturating_sub(reserved_mb));
    remark_on_state(settings);
    let alike = SlurmNode {
        name: String::new(),
        line,
        address: None,
        cpu_unit,
        cpus_per_core,
        cores,
        memory_bytes: memory_mb.filter(|it| *it >= MEMORY_MIN_MB).map(|it| it << 20),
        features: read_features(settings),
        weight: settings.number("Weight").unwrap_or(1),
        tmp_disk_bytes: settings.positive("TmpDisk").map(|it| it.min(TMP_DISK_MAX_MB) << 20),
        gres: settings.get("Gres").map(NodeGres::read).unwrap_or_default(),
        gpus_excluded: Vec::new(),
    };
    let host_name = settings.get("NodeHostname");
    if let Some(hosts) = host_name
        .filter(|it| !it.hosts().iter().map(|it| it.split('.').next()).eq(names.iter().map(|it| Some(&**it))))
    {
        hosts.to_do(NODE_NAME_REMARK);
    }
    if names.iter().any(|it| it == "localhost" || it.contains('.')) {
        line.name.to_do(NODE_NAME_REMARK);
    }
    let listed = settings.get("NodeAddr").or(host_name);
    let addresses = match listed {
        Some(it) if it.value.parse::<std::net::Ipv6Addr>().is_ok() => vec![format!("[{}]", it.value)],
        _ => listed.map(SlurmSetting::hosts).unwrap_or_default(),
    };
    if let Some(listed) = listed.filter(|_| addresses.len() > 1 && addresses.len() < names.len()) {
        listed.invalid("there are fewer addresses than nodes");
    }
    let node = |(at, name): (usize, String)| {
        let address = addresses.get(at).or(addresses.first()).filter(|it| **it != name);
        let address = address.map(|address| match address.strip_prefix(&name) {
            Some(rest) => format!("%n{rest}"),
            None => address.clone(),
        });
        SlurmNode { name, address, ..alike.clone() }
    };
    names.into_iter().enumerate().map(node).collect()
}

/// The number of Slurm's CPUs in a core of most of these nodes.
pub fn usual_cpus_per_core<'a>(nodes: impl IntoIterator<Item = &'a SlurmNode<'a>>) -> u64 {
    let mut counts = BTreeMap::new();
    nodes.into_iter().for_each(|node| *counts.entry(node.cpus_per_core).or_insert(0) += 1);
    match counts.into_iter().max_by_key(|(_, count)| *count) {
        Some((most_common, _)) => most_common,
        None => 1,
    }
}

/// Groups names by their tables, in the order in which the tables first occur, and returns each group's host list.
pub fn group_by_table<'a>(tables: impl Iterator<Item = (&'a str, TomlTable)>) -> Vec<(String, TomlTable)> {
    let mut groups: BTreeMap<TomlTable, (usize, Vec<&str>)> = BTreeMap::new();
    for (at, (name, table)) in tables.enumerate() {
        groups.entry(table).or_insert((at, Vec::new())).1.push(name);
    }
    let mut groups: Vec<_> = groups.into_iter().collect();
    groups.sort_by_key(|(_, (first, _))| *first);
    groups.into_iter().map(|(table, (_, names))| (hostlist::compress(names), table)).collect()
}

pub struct SlurmNodes<'a> {
    pub all: Vec<SlurmNode<'a>>,
    index_by_name: BTreeMap<String, usize>,
    sets: BTreeMap<&'a str, BTreeSet<usize>>,
}

impl<'a> SlurmNodes<'a> {
    pub fn new(conf: &'a SlurmConf<'_>) -> Self {
        let mut nodes = Self { all: Vec::new(), index_by_name: BTreeMap::new(), sets: BTreeMap::new() };
        for node in conf.lines("NodeName").flat_map(read_node_line) {
            if nodes.all.len() == NODES_MAX {
                node.line.name.invalid(&format!("dc takes at most {NODES_MAX} nodes"));
                break;
            }
            if nodes.index_by_name.insert(node.name.clone(), nodes.all.len()).is_some() {
                node.line.name.invalid(&format!("{} is defined twice", node.name));
                break;
            }
            nodes.all.push(node);
        }
        for set in conf.lines("NodeSet") {
            let mut members = set.settings.get("Nodes").map(|it| nodes.select(it)).unwrap_or_default();
            let wanted: Vec<_> =
                set.settings.get("Feature Features").into_iter().flat_map(SlurmSetting::items).collect();
            members.extend(
                (0..nodes.all.len())
                    .filter(|at| wanted.iter().any(|it| nodes.all[*at].features.contains(it))),
            );
            nodes.sets.insert(&set.name.value, members);
        }
        for line in conf.lines("DownNodes") {
            line.settings.all("State Reason");
            line.name.to_do(DRAIN_REMARK);
        }
        for line in conf.lines("FrontendName") {
            line.name.lost("dc has no front ends: scripts run on their first node.");
        }
        for (at, numbers) in gres::compare_gres_conf(conf, &nodes).into_iter().enumerate() {
            nodes.all[at].gpus_excluded = numbers;
        }
        nodes
    }

    /// The indices of the nodes in a list of nodes and sets.
    pub fn select(&self, list: &SlurmSetting) -> BTreeSet<usize> {
        self.select_in(list, &list.value)
    }

    /// Like [`Self::select`], for a part of a value.
    pub fn select_in(&self, setting: &SlurmSetting, list: &str) -> BTreeSet<usize> {
        let mut found = BTreeSet::new();
        let mut unknown = Vec::new();
        for name in setting.hosts_in(list) {
            match (self.index_by_name.get(&name), self.sets.get(&*name)) {
                (Some(at), _) => found.extend([at]),
                (None, Some(set)) => found.extend(set),
                _ if is_among(&name, "ALL") => found.extend(0..self.all.len()),
                _ => unknown.push(name),
            }
        }
        if !unknown.is_empty() {
            setting
                .lost(&format!("No NodeName line has {}, so that is left out.", hostlist::compress(unknown)));
        }
        found
    }

    pub fn tables(&self) -> Vec<TomlTable> {
        let weights = Vec::from_iter(self.all.iter().map(|it| it.weight).collect::<BTreeSet<_>>());
        // Only the order of weights counts.
        let weight = |own: u64| match weights.last() > Some(&WEIGHT_MAX) {
            true => weights.partition_point(|it| *it < own) as u64,
            false => own,
        };
        let tables = self.all.iter().map(|node| {
            let mut table = TomlTable::new("[[nodes]]");
            table.text("address", node.address.as_ref());
            table.text("memory", node.memory_bytes.map(format_size));
            table.text("resources", node.gres.text());
            if !node.gpus_excluded.is_empty() {
                table.plain("gpus_excluded", Some(format!("{:?}", node.gpus_excluded)));
            }
            table.list_if_any("features", &node.features);
            if weights.len() > 1 {
                table.count("weight", Some(weight(node.weight)));
            }
            table.text("tmp_disk", node.tmp_disk_bytes.map(format_size));
            (&*node.name, table)
        });
        let named = |(names, keys): (String, TomlTable)| {
            let mut table = TomlTable::named("[[nodes]]", &names);
            table.append(keys);
            table
        };
        group_by_table(tables).into_iter().map(named).collect()
    }
}
