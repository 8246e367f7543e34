//! Converts partitions into `[[queues]]`.

use super::accounts::AccountTree;
use super::daemons::{DAY_S, GRACE_S};
use super::nodes::{SlurmNode, SlurmNodes, usual_cpus_per_core};
use super::priority::PriorityWeights;
use super::qos::QosDefinitions;
use super::resources::ResourceRules;
use super::setting::{SettingList, SlurmSetting};
use super::slurm_conf::SlurmConf;
use super::toml_table::TomlTable;
use dc_config::policy::format_memory_rule;
use dc_model::cluster::MemoryRequest::{All, PerCpu, PerGpu, PerNode};
use dc_model::syntax::hostlist;
use dc_model::syntax::size::format_size;
use std::collections::BTreeSet;

const PRICE_MAX: f64 = 10_000.0;
/// The most cores of a node that dc.toml takes.
const CORES_MAX: u64 = 10_000;

pub struct SlurmPartition<'a> {
    name: &'a SlurmSetting,
    pub settings: &'a SettingList,
    pub node_indices: BTreeSet<usize>,
    nodes: Vec<&'a SlurmNode<'a>>,
    has_all_nodes: bool,
    pub tier: u64,
}

impl SlurmPartition<'_> {
    pub fn name(&self) -> &str {
        &self.name.value
    }

    fn cpus_per_core(&self) -> u64 {
        usual_cpus_per_core(self.nodes.iter().copied())
    }
}

/// The partitions that have nodes, the default first.
pub fn read_partitions<'a>(conf: &'a SlurmConf<'_>, nodes: &'a SlurmNodes<'a>) -> Vec<SlurmPartition<'a>> {
    let mut all = Vec::new();
    let mut default = None;
    for line in conf.lines("PartitionName") {
        let name = &*line.name;
        let settings = &line.settings;
        let node_indices = settings.get("Nodes").map(|it| nodes.select(it)).unwrap_or_default();
        let has_all_nodes = settings.has("Nodes", "ALL");
        if node_indices.is_empty() && !has_all_nodes {
            settings.mark_read();
            name.lost("This partition has no nodes, so it is left out with all its settings.");
            continue;
        }
        if settings.is_yes("Default") {
            default = Some(all.len());
        }
        let tier = settings.number("PriorityTier Priority").unwrap_or(1);
        let own = node_indices.iter().map(|at| &nodes.all[*at]).collect();
        all.push(SlurmPartition { name, settings, node_indices, nodes: own, has_all_nodes, tier });
    }
    match (default, all.first()) {
        (Some(default), _) => all[..=default].rotate_right(1),
        (None, Some(first)) => first.name.lost(
            "No partition has Default=YES, so Slurm refuses jobs that name none. dc gives them the first queue that admits \
             them: check the order of [[queues]].",
        ),
        (None, None) => {}
    }
    all
}

/// Parses a weight of TRESBillingWeights, in which a letter makes it one for that many bytes.
fn parse_billing_weight(item: &str) -> Option<(String, f64)> {
    let (name, weight) = item.to_lowercase().split_once('=').map(|it| (it.0.to_owned(), it.1.to_owned()))?;
    let digits = weight.trim_end_matches(['k', 'm', 'g', 't']);
    let units_per_gib = match &weight[digits.len()..] {
        _ if name != "mem" => 1.0,
        "k" => 1024.0 * 1024.0,
        "g" => 1.0,
        "t" => 1.0 / 1024.0,
        _ => 1024.0,
    };
    Some((name, digits.parse::<f64>().ok().filter(|it| it.is_finite())? * units_per_gib))
}

/// Slurm keeps cores for the GPUs of a node, and dc for those of a queue's nodes.
fn add_cores_kept_per_gpu(partition: &SlurmPartition<'_>, table: &mut TomlTable) {
    const KEY: &str = "RestrictedCoresPerGPU";
    let lines = || partition.nodes.iter().filter(|node| node.gres.has_gpus()).map(|node| &node.line.settings);
    let counts: BTreeSet<Option<u64>> = lines().map(|line| line.positive(KEY)).collect();
    table.count("cores_kept_per_gpu", counts.last().copied().flatten().map(|cores| cores.min(CORES_MAX)));
    for setting in lines().filter_map(|line| line.get(KEY)).filter(|_| counts.len() > 1) {
        setting.lost("A queue keeps the same number of cores for each GPU of its nodes: the largest.");
    }
}

/// Holds what the conversion of every partition needs.
pub struct QueueConverter<'a> {
    pub conf: &'a SlurmConf<'a>,
    pub resources: ResourceRules,
    pub accounts: AccountTree<'a>,
    pub qos: QosDefinitions<'a>,
    pub weights: &'a PriorityWeights,
}

impl QueueConverter<'_> {
    pub fn tables(&self, all: &[SlurmPartition<'_>]) -> Vec<TomlTable> {
        all.iter().map(|partition| self.table(partition, all)).collect()
    }

    fn table(&self, partition: &SlurmPartition<'_>, all: &[SlurmPartition<'_>]) -> TomlTable {
        let settings = partition.settings;
        let mut table = TomlTable::named("[[queues]]", partition.name());
        let names = partition.nodes.iter().map(|it| &it.name);
        if !partition.has_all_nodes {
            table.text("nodes", Some(hostlist::compress(names)));
        }
        match settings.get("State").filter(|it| !it.is("up")) {
            Some(state) if !state.is("down drain inactive") => {
                state.invalid("wanted UP, DOWN, DRAIN or INACTIVE")
            }
            state => table.text("state", state.map(|it| it.value.to_lowercase())),
        }
        let groups = settings.get("AllowGroups").filter(|it| !it.is("ALL"));
        let users = groups.map(|it| it.items().map(|group| format!("@{group}")).collect::<Vec<_>>());
        table.list("users", if settings.is_yes("RootOnly") { Some(Vec::new()) } else { users });
        table.list("accounts", self.accounts.admitted_by(settings));
        table.count("priority", self.weights.of_partition(partition));

        let lower_tiers: BTreeSet<u64> =
            all.iter().map(|other| other.tier).filter(|tier| *tier < partition.tier).collect();
        table.count("tier", Some(lower_tiers.len() as u64).filter(|rank| *rank > 0));
        table.text("qos", self.qos.of_partition(settings));
        let time_max_s = settings.time_s("MaxTime");
        table.time(
            "time_default",
            settings
                .time_s("DefaultTime")
                .filter(|default_s| !matches!(time_max_s, Some(max_s) if max_s <= *default_s)),
        );
        table.time("time_max", time_max_s);
        self.add_nodes_and_cores(partition, &mut table);
        self.add_memory(partition, &mut table);
        self.add_prices(partition, &mut table);
        self.add_preemption(partition, all, &mut table);
        table
    }

    /// A partition's setting, or else the cluster's.
    fn inherited<'s>(&'s self, partition: &'s SlurmPartition<'_>, keys: &str) -> Option<&'s SlurmSetting> {
        partition.settings.get(keys).or(self.conf.global.get(keys))
    }

    fn add_nodes_and_cores(&self, partition: &SlurmPartition<'_>, table: &mut TomlTable) {
        let sharing = partition.settings.get("OverSubscribe Shared");
        if let Some(sharing) = sharing.filter(|it| !it.is("no exclusive yes:1 force:1")) {
            sharing.lost("dc gives no core to two jobs.");
        }
        let has_whole_nodes =
            self.resources.has_whole_nodes || matches!(sharing, Some(sharing) if sharing.is("exclusive"));
        if has_whole_nodes {
            table.text("allocate", Some("nodes"));
        }
        table.count("nodes_max", partition.settings.positive("MaxNodes"));
        let cpus_per_node = partition.settings.positive("MaxCPUsPerNode");
        table.count(
            "cores_per_node",
            cpus_per_node.map(|cpus| (cpus / partition.cpus_per_core()).clamp(1, CORES_MAX)),
        );
        add_cores_kept_per_gpu(partition, table);
        let per_gpu = self.inherited(partition, "DefCpuPerGPU");
        let Some((setting, cpus)) = per_gpu.and_then(|it| Some((it, it.positive()?))) else { return };
        if partition.nodes.iter().any(|it| it.gres.has_gpus()) {
            table.count("cores_per_gpu", Some(cpus.div_ceil(partition.cpus_per_core())));
            if !cpus.is_multiple_of(partition.cpus_per_core()) {
                setting.lost("This is rounded up to whole cores for each GPU.");
            }
        }
    }

    fn add_memory(&self, partition: &SlurmPartition<'_>, table: &mut TomlTable) {
        let rule = |keys| {
            // A partition's 0 for a node leaves the cluster's setting in force.
            let is_unset = |it: &SlurmSetting| it.is("0") && it.key.to_lowercase().ends_with("node");
            let own = partition.settings.get(keys).filter(|it| !is_unset(it));
            let setting = own.or(self.conf.global.get(keys))?;
            let bytes = setting.positive()? << 20;
            let key = setting.key.to_lowercase();
            let kinds = [("cpu", PerCpu(bytes)), ("gpu", PerGpu(bytes)), ("node", PerNode(bytes))];
            kinds.into_iter().find(|it| key.ends_with(it.0)).map(|it| (setting, it.1))
        };
        let default = rule("DefMemPerCPU DefMemPerNode");
        let has_gpus = partition.nodes.iter().any(|node| node.gres.has_gpus());
        match rule("DefMemPerGPU").filter(|_| has_gpus) {
            Some((setting, _)) if !self.resources.counts_memory && !self.resources.confines_memory => {
                setting.needless()
            }
            Some((_, PerGpu(bytes))) => table.text("memory_per_gpu", Some(format_size(bytes))),
            _ => {}
        }
        let max = rule("MaxMemPerCPU MaxMemPerNode").map(|it| it.1);
        let default = match (default, max) {
            (Some((setting, _)), _) if !self.resources.counts_memory && !self.resources.confines_memory => {
                setting.needless();
                None
            }
            (Some((_, PerCpu(bytes))), Some(PerCpu(most))) => Some(PerCpu(bytes.min(most))),
            (Some((_, PerNode(bytes))), Some(PerNode(most))) => Some(PerNode(bytes.min(most))),
            (Some((_, rule)), _) => Some(rule),
            (None, max) if self.resources.counts_memory => Some(max.unwrap_or(All)),
            (None, _) => None,
        };
        if default == Some(All) && !self.resources.has_whole_nodes {
            partition.name.to_do(
                "As in Slurm without DefMemPerCPU, a script that names no memory takes all of its nodes' memory. Remove \
                 memory_default = \"all\" to let such scripts share nodes.",
            );
        }
        table.text("memory_default", default.and_then(format_memory_rule));
        table.text("memory_max", max.and_then(format_memory_rule));
    }

    /// Charges count Slurm's CPUs, so that budgets keep their numbers.
    fn add_prices(&self, partition: &SlurmPartition<'_>, table: &mut TomlTable) {
        let mut per_cpu = 1.0;
        let mut per_gib = None;
        let mut per_gpu = None;
        if let Some(weights) = partition.settings.get("TRESBillingWeights") {
            per_cpu = 0.0;
            for item in weights.items() {
                match parse_billing_weight(item) {
                    Some((name, weight)) if name == "cpu" => per_cpu = weight,
                    Some((name, weight)) if name == "mem" => per_gib = Some(weight),
                    Some((name, weight)) if name == "gres/gpu" => per_gpu = Some(weight),
                    Some((name, _)) => weights
                        .lost(&format!("{name}: only cores, memory and GPUs of any type have a price.")),
                    None => weights.invalid("wanted weights such as CPU=1.0,Mem=0.25G,GRES/gpu=8"),
                }
            }
            let priced = [Some(per_cpu), per_gib, per_gpu].into_iter().filter(|it| *it > Some(0.0)).count();
            if priced > 1 && !self.conf.global.mentions("PriorityFlags", "MAX_TRES") {
                weights.lost("The weights are kept, but dc charges the largest product, and not their sum.");
            }
        }
        let price = |weight: f64| (weight.clamp(0.0, PRICE_MAX) * 1000.0).round() / 1000.0;
        table.plain(
            "charge_per_core",
            Some(price(per_cpu * partition.cpus_per_core() as f64)).filter(|it| *it != 1.0),
        );
        table.plain("charge_per_gib", per_gib.map(price));
        table.plain("charge_per_gpu", per_gpu.map(price));
    }

    fn add_preemption(
        &self,
        partition: &SlurmPartition<'_>,
        all: &[SlurmPartition<'_>],
        table: &mut TomlTable,
    ) {
        let global = &self.conf.global;
        if !global.mentions("PreemptType", "preempt/partition_prio") {
            return;
        }
        global.get("PreemptType");
        let preempts = |high: &SlurmPartition<'_>, low: &SlurmPartition<'_>| {
            high.tier > low.tier
                && !high.node_indices.is_disjoint(&low.node_indices)
                && matches!(self.inherited(low, "PreemptMode"), Some(mode) if mode.has("cancel requeue suspend"))
        };
        let victims: Vec<_> =
            all.iter().filter(|it| preempts(partition, it)).map(SlurmPartition::name).collect();
        table.list_if_any("preempts", &victims);
        let mode = self.inherited(partition, "PreemptMode");
        let Some(mode) = mode.filter(|_| all.iter().any(|it| preempts(it, partition))) else { return };
        mode.lose_items_except("requeue", "dc stops a preempted job and requeues it; see dc-preemption(7).");
        let grace_s = partition.settings.number("GraceTime").unwrap_or(0)
            + global.number("KillWait").unwrap_or(GRACE_S);
        table.time("preempt_grace", Some(grace_s.min(DAY_S)));
        table.time("preempt_after", global.time_s("PreemptExemptTime"));
        // Slurm before 23.02 has the setting among those of its controller.
        let mut sends_signal = global.mentions("SlurmctldParameters", "preempt_send_user_signal");
        if let Some(parameters) = global.get("PreemptParameters") {
            sends_signal |= parameters.has("send_user_signal");
            parameters
                .lose_items_except("send_user_signal", "dc chooses victims by the work that they lose.");
        }
        if sends_signal {
            table.plain("preempt_signal", Some(true));
        }
    }
}
