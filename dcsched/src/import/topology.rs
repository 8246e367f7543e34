//! Converts the tree of topology.conf into `[[switches]]`. In dc a node has one switch and a switch one parent, so of
//! several the first counts.

use super::nodes::SlurmNodes;
use super::setting::{SettingList, SlurmSetting};
use super::slurm_conf::SlurmConf;
use super::toml_table::TomlTable;
use dc_model::syntax::hostlist;
use std::collections::{BTreeMap, BTreeSet};

const NAME_BYTES_MAX: usize = 64;

struct SlurmSwitch<'a> {
    name: &'a SlurmSetting,
    line: &'a SettingList,
    nodes: Vec<&'a str>,
    parent: Option<usize>,
}

/// The switch's own name if dc.toml takes it, else one made of its index.
fn name_in_dc(switches: &[SlurmSwitch<'_>], index: usize) -> String {
    let name = &switches[index].name.value;
    let is_valid = name.len() <= NAME_BYTES_MAX
        && !name.starts_with(['.', '-'])
        && name.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
    if is_valid { name.clone() } else { format!("switch_{index}") }
}

/// A switch and those above it.
fn ancestry<'a>(switches: &'a [SlurmSwitch<'_>], index: usize) -> impl Iterator<Item = usize> + 'a {
    std::iter::successors(Some(index), |at| switches[*at].parent)
}

fn read_switches<'a>(conf: &'a SlurmConf<'_>, nodes: &'a SlurmNodes<'_>) -> Vec<SlurmSwitch<'a>> {
    let mut switches = Vec::new();
    let mut index_by_name = BTreeMap::new();
    let mut placed_nodes = BTreeSet::new();
    for line in &conf.topology_lines {
        let Some(name) = line.get("SwitchName") else { continue };
        line.needless("LinkSpeed");
        if index_by_name.insert(&*name.value, switches.len()).is_some() {
            name.invalid("this switch is defined twice");
        }
        let mut own = Vec::new();
        if let Some(list) = line.get("Nodes") {
            for node in nodes.select(list) {
                if placed_nodes.insert(node) {
                    own.push(&*nodes.all[node].name);
                } else {
                    list.lost("In dc a node is on one switch: the first that lists it.");
                }
            }
        }
        switches.push(SlurmSwitch { name, line, nodes: own, parent: None });
    }
    for parent in 0..switches.len() {
        let line = switches[parent].line;
        let Some(list) = line.get("Switches") else { continue };
        for name in list.hosts() {
            let Some(&child) = index_by_name.get(&*name) else {
                list.invalid(&format!("no line has SwitchName={name}"));
                continue;
            };
            if ancestry(&switches, parent).any(|above| above == child) {
                list.invalid(&format!("{name} would be below itself"));
            } else {
                switches[child].parent.get_or_insert(parent);
            }
        }
    }
    switches
}

/// The switches that have nodes below them, each after its parent.
pub fn switch_tables(conf: &SlurmConf<'_>, nodes: &SlurmNodes<'_>) -> Vec<TomlTable> {
    let switches = read_switches(conf, nodes);
    let mut by_depth = BTreeSet::new();
    for index in (0..switches.len()).filter(|index| !switches[*index].nodes.is_empty()) {
        let path: Vec<usize> = ancestry(&switches, index).collect();
        by_depth.extend(path.into_iter().rev().enumerate());
    }
    if let Some((0, second_root)) = by_depth.iter().nth(1) {
        switches[*second_root]
            .name
            .lost("dc lets a job span switches that nothing connects. Give each network a queue of its own.");
    }
    let mut tables = Vec::new();
    for (_, index) in by_depth {
        let switch = &switches[index];
        let mut table = TomlTable::named("[[switches]]", &name_in_dc(&switches, index));
        if !switch.nodes.is_empty() {
            table.text("nodes", Some(hostlist::compress(&switch.nodes)));
        }
        table.text("parent", switch.parent.map(|parent| name_in_dc(&switches, parent)));
        tables.push(table);
    }
    tables
}

/// `max_switch_wait` of SchedulerParameters, in seconds.
pub fn switch_wait_max_s(conf: &SlurmConf<'_>) -> Option<u64> {
    let parameters = conf.global.peek("SchedulerParameters")?;
    let item = parameters.items().find(|item| item.to_ascii_lowercase().starts_with("max_switch_wait="))?;
    let (_, seconds) = item.split_once('=')?;
    let seconds = seconds.parse().ok()?;
    conf.global
        .get("SchedulerParameters")?
        .lose_items_except(item, super::unread::SCHEDULER_PARAMETERS_REMARK);
    Some(seconds)
}
