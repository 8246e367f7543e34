//! Converts Slurm's power saving into `[[provider]]`: one table for the nodes with equal times and sizes.

use super::daemons::{DAY_S, RUNS_AS_DC};
use super::nodes::{SlurmNodes, group_by_table};
use super::partitions::SlurmPartition;
use super::setting::{SlurmSetting, is_among};
use super::slurm_conf::SlurmConf;
use super::toml_table::TomlTable;
use dc_model::syntax::size::format_size;
use std::collections::BTreeSet;

const POWER_KEYS: &str = "SuspendProgram ResumeProgram ResumeFailProgram SuspendTime SuspendTimeout SuspendExcNodes SuspendExcParts";
const MEMORY_BYTES_MIN: u64 = 16 << 20;
/// Slurm's defaults.
const RESUME_TIMEOUT_S: u64 = 60;
const SUSPEND_TIMEOUT_S: u64 = 30;

/// The indices of the nodes that are never stopped.
fn exempt_nodes(
    conf: &SlurmConf<'_>,
    nodes: &SlurmNodes<'_>,
    partitions: &[SlurmPartition<'_>],
) -> BTreeSet<usize> {
    let names: Vec<_> =
        conf.global.get("SuspendExcParts").into_iter().flat_map(SlurmSetting::items).collect();
    let of_partitions = partitions.iter().filter(|it| names.contains(&it.name()));
    let mut exempt: BTreeSet<_> = of_partitions.flat_map(|it| it.node_indices.iter().copied()).collect();
    // Nodes for the future need not exist.
    exempt.extend((0..nodes.all.len()).filter(|at| nodes.all[*at].line.settings.has("State", "FUTURE")));
    let Some(setting) = conf.global.get("SuspendExcNodes") else { return exempt };
    let mut rest = &*setting.value;
    while let Some((list, after)) = rest.split_once(':') {
        let (count, after) = after.split_once(',').unwrap_or((after, ""));
        exempt.extend(nodes.select_in(setting, list).into_iter().take(count.parse().unwrap_or(usize::MAX)));
        setting
            .lost("Slurm keeps that many idle nodes on. Here the first ones of the list are never stopped.");
        rest = after;
    }
    exempt.extend(nodes.select_in(setting, rest));
    exempt
}

pub fn power_tables(
    conf: &SlurmConf<'_>,
    nodes: &SlurmNodes<'_>,
    partitions: &[SlurmPartition<'_>],
) -> Vec<TomlTable> {
    let [start, stop, start_failed] =
        ["ResumeProgram", "SuspendProgram", "ResumeFailProgram"].map(|it| conf.global.get(it));
    let exempt = exempt_nodes(conf, nodes, partitions);
    let table_of = |at: usize| {
        // The longest time of a node's partitions counts, and one that is unlimited.
        let seconds = |key| {
            let own = partitions
                .iter()
                .filter(|it| it.node_indices.contains(&at))
                .filter_map(|it| it.settings.get(key));
            let value = |it: &SlurmSetting| if is_among(&it.value, "none") { None } else { it.number() };
            let longest = own.map(value).max_by_key(|it| it.unwrap_or(u64::MAX));
            longest.or(conf.global.get(key).map(value)).flatten()
        };
        let node = &nodes.all[at];
        let mut table = TomlTable::new("[[provider]]");
        table.text("start", Some(&start?.value));
        table.text("stop", Some(&stop?.value));
        table.text("start_failed", start_failed.map(|it| &it.value));
        table.time("idle", Some(seconds("SuspendTime").filter(|it| *it > 0)?.min(DAY_S)));
        table.time(
            "start_timeout",
            Some(seconds("ResumeTimeout").unwrap_or(RESUME_TIMEOUT_S).clamp(1, DAY_S)),
        );
        table.time(
            "stop_timeout",
            Some(seconds("SuspendTimeout").unwrap_or(SUSPEND_TIMEOUT_S).clamp(1, DAY_S)),
        );
        // Without a size, a node is started only after it has registered once.
        if let Some(bytes) = node.memory_bytes.filter(|it| *it >= MEMORY_BYTES_MIN) {
            table.count("cores", Some(node.cores));
            table.count("threads_per_core", Some(node.cpus_per_core.min(8)).filter(|it| *it > 1));
            table.text("memory", Some(format_size(bytes)));
            table.text("resources", node.gres.text());
        }
        Some((&*node.name, table))
    };
    let groups = group_by_table((0..nodes.all.len()).filter(|at| !exempt.contains(at)).filter_map(table_of));
    if groups.is_empty() {
        conf.global.needless(POWER_KEYS);
        return Vec::new();
    }
    for program in [start, stop, start_failed].into_iter().flatten() {
        program.to_do(RUNS_AS_DC);
        program.to_do(
            "A node that these programs start must run dcd in place of slurmd, and have joined the cluster.",
        );
    }
    let named = |(number, (names, keys)): (u32, (String, TomlTable))| {
        let mut table = TomlTable::named("[[provider]]", &format!("power{number}"));
        table.text("kind", Some("command"));
        table.text("nodes", Some(names));
        table.append(keys);
        table
    };
    (1..).zip(groups).map(named).collect()
}
