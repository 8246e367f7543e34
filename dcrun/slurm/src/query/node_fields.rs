//! The fields of sinfo, in the order of `%all`. A row is a group of nodes of one partition.

use super::format::{SlurmFormatField, field};
use super::values::{NULL_TEXT, format_host_list, text_or};
use dc_cli::CliError;
use dc_client::SchedulerConnection;
use dc_model::GresCounts;
use dc_model::cluster::control::QueueState;
use dc_model::cluster::query::detail::ClusterInfo;
use dc_model::cluster::{NodeRow, NodeState, QueueRow, QueueRulesRow};
use dc_model::format::format_clock;
use dc_model::syntax::hostlist::natural_sort_key;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The sinfo fields by which nodes are grouped: nodes that differ in one of them get separate lines.
pub(crate) const GROUPING_FIELDS: &[&str] = &[
    "AllocMem",
    "Available",
    "DefaultTime",
    "Features",
    "features_act",
    "Gres",
    "GresUsed",
    "Groups",
    "NodeAddr",
    "NodeHost",
    "OverSubscribe",
    "Partition",
    "PartitionName",
    "PriorityJobFactor",
    "Reason",
    "Root",
    "Size",
    "StateCompact",
    "StateComplete",
    "StateLong",
    "Time",
];
/// The sinfo fields by which nodes are grouped only with `--exact`. Otherwise a line shows their range.
pub(crate) const EXACT_GROUPING_FIELDS: &[&str] =
    &["Cores", "CPUs", "CPUsLoad", "Disk", "FreeMem", "Memory", "SocketCoreThread", "Threads", "Weight"];

pub(crate) struct SinfoNode {
    pub row: NodeRow,
    pub features: String,
    pub tmp_bytes: u64,
}

#[derive(Clone)]
pub(crate) struct SinfoNodeGroup {
    pub queue: Rc<QueueRow>,
    pub rules: Rc<QueueRulesRow>,
    /// The queue's position in dc.toml.
    pub position: usize,
    pub setup: Rc<ClusterInfo>,
    pub nodes: Vec<Rc<SinfoNode>>,
}

/// Fetches each partition with its nodes, and the list of all nodes.
pub(crate) fn fetch_partitions(
    connection: &mut SchedulerConnection,
    setup: ClusterInfo,
) -> Result<(Vec<SinfoNodeGroup>, Vec<Rc<SinfoNode>>), CliError> {
    let mut rows = connection.listed_nodes()?;
    rows.sort_by(|a, b| natural_sort_key(&a.name).cmp(&natural_sort_key(&b.name)));
    let site = connection.site_policy()?;
    let node = |row: NodeRow| {
        Rc::new(SinfoNode {
            features: site.features_of(&row.name).join(","),
            tmp_bytes: site.tmp_bytes_of(&row.name),
            row,
        })
    };
    let nodes: Vec<_> = rows.into_iter().map(node).collect();
    let index_by_name: BTreeMap<&str, usize> =
        nodes.iter().zip(0..).map(|(node, at)| (&*node.row.name, at)).collect();
    let (setup, queues) = (Rc::new(setup), connection.queues_and_shares()?.0);
    let group = |(position, queue): (usize, QueueRow)| {
        let mut own: Vec<usize> =
            queue.nodes.iter().filter_map(|name| index_by_name.get(&**name).copied()).collect();
        // The nodes that Slurm may lend belong to the queues that have all nodes.
        if own.len() == nodes.iter().filter(|node| node.row.number != 0).count() {
            own = (0..nodes.len()).collect();
        }
        own.sort_unstable();
        let nodes = own.into_iter().map(|at| nodes[at].clone()).collect();
        let rules = Rc::new(site.queue_rules.get(position).cloned().unwrap_or_default());
        SinfoNodeGroup { queue: Rc::new(queue), rules, position, setup: setup.clone(), nodes }
    };
    Ok((queues.into_iter().enumerate().map(group).collect(), nodes))
}

/// Slurm's node states as short and long names, in the order of sinfo's lines.
pub(crate) const SLURM_NODE_STATES: [(&str, &str); 7] = [
    ("down", "down"),
    ("boot", "reboot"),
    ("drng", "draining"),
    ("drain", "drained"),
    ("mix", "mixed"),
    ("alloc", "allocated"),
    ("idle", "idle"),
];

impl SinfoNode {
    /// The node's Slurm state, ignoring a drain.
    pub(crate) fn base_state(&self) -> &'static str {
        match self.row.cores_used {
            _ if matches!(self.row.state, NodeState::Lost | NodeState::Down | NodeState::Rebooting) => "down",
            0 => "idle",
            used if used < self.row.cores => "mixed",
            _ => "allocated",
        }
    }

    /// The index of the node's state in [`SLURM_NODE_STATES`].
    pub(crate) fn state_index(&self) -> usize {
        let long = match self.row.state {
            NodeState::Draining => "draining",
            NodeState::Drained => "drained",
            NodeState::Rebooting => "reboot",
            _ => self.base_state(),
        };
        SLURM_NODE_STATES.iter().position(|state| state.1 == long).unwrap_or(0)
    }

    /// The suffix of the node's state, such as `*`, and the name of that flag.
    pub(crate) fn state_flag(&self) -> (&'static str, Option<&'static str>) {
        let suffix = if self.row.is_reboot_pending { "@" } else { "" };
        match self.row.state {
            NodeState::Up | NodeState::Down => (suffix, None),
            NodeState::Rebooting => ("^", Some("reboot_issued")),
            NodeState::Draining | NodeState::Drained => (suffix, Some("drain")),
            NodeState::Suspect | NodeState::Lost => ("*", Some("not_responding")),
            NodeState::Requested => ("#", Some("powering_up")),
            NodeState::OnDemand => ("~", Some("powered_down")),
        }
    }

    /// Formats the state with its flag, such as `mixed+drain`.
    pub(crate) fn complete_state(&self) -> String {
        let mut parts = vec![self.base_state()];
        parts.extend(self.state_flag().1);
        if self.row.is_reboot_pending {
            parts.push("reboot_requested");
        }
        parts.join("+")
    }

    pub(crate) fn is_out_of_service(&self) -> bool {
        matches!(self.row.state, NodeState::Draining | NodeState::Drained) || self.base_state() == "down"
    }

    pub(crate) fn reason(&self) -> String {
        text_or(&self.row.reason, if self.row.state == NodeState::Lost { "Not responding" } else { "none" })
    }

    pub(crate) fn address(&self) -> String {
        match self.row.address.rsplit_once(':') {
            Some((host, _)) => text_or(host.trim_matches(['[', ']']), &self.row.name),
            None => self.row.name.clone(),
        }
    }

    /// `None` until the node has reported it, and while it is away.
    pub(crate) fn free_megabytes(&self) -> Option<u64> {
        match self.row.memory_free_bytes {
            0 => None,
            bytes => Some(bytes >> 20),
        }
    }

    pub(crate) fn gres_used(&self) -> String {
        let used = |name| match self.row.resources_used.iter().find(|(kind, _)| *kind == name) {
            Some((_, count)) => count,
            None => 0,
        };
        let all = self.row.resources.iter().map(|(name, _)| format!("{name}:{}", used(name)));
        text_or(&all.collect::<Vec<_>>().join(","), NULL_TEXT)
    }
}

pub(crate) fn format_gres(counts: &GresCounts) -> String {
    text_or(
        &counts.iter().map(|(name, count)| format!("{name}:{count}")).collect::<Vec<_>>().join(","),
        NULL_TEXT,
    )
}

pub(crate) fn format_load(centi: u64) -> String {
    format!("{}.{:02}", centi / 100, centi % 100)
}

pub(crate) fn format_free_memory(megabytes: Option<u64>) -> String {
    match megabytes {
        Some(megabytes) => megabytes.to_string(),
        None => "N/A".to_owned(),
    }
}

impl SinfoNodeGroup {
    /// The least and the most free memory of the nodes that have reported theirs, in megabytes.
    pub(crate) fn free_memory_range(&self) -> (Option<u64>, Option<u64>) {
        let known = || self.nodes.iter().filter_map(|node| node.free_megabytes());
        (known().min(), known().max())
    }

    pub(crate) fn partition_name(&self) -> &str {
        super::partition_name(&self.queue.name)
    }

    /// A queue outside its hours is down.
    pub(crate) fn state(&self) -> QueueState {
        match self.rules.state {
            QueueState::Up if self.queue.opens_ms > 0 => QueueState::Down,
            state => state,
        }
    }

    /// Slurm has no list of users for a partition, so users are listed like groups.
    pub(crate) fn allowed_groups(&self) -> Option<String> {
        let names = self.rules.access.users.as_ref().filter(|_| !self.is_root_only())?;
        Some(names.iter().map(|it| it.trim_start_matches('@')).collect::<Vec<_>>().join(","))
    }

    pub(crate) fn is_root_only(&self) -> bool {
        self.rules.access.users.as_ref().is_some_and(Vec::is_empty)
    }

    pub(crate) fn nodes_max(&self) -> Option<u32> {
        Some(self.rules.nodes_max).filter(|most| *most > 0)
    }

    pub(crate) fn oversubscribe(&self) -> &'static str {
        if self.rules.has_whole_nodes { "EXCLUSIVE" } else { "NO" }
    }

    pub(crate) fn is_default(&self) -> bool {
        self.setup.queue.as_ref() == Some(&self.queue.name)
    }

    pub(crate) fn node_list(&self) -> String {
        format_host_list(self.nodes.iter().map(|node| &*node.row.name))
    }

    /// Formats a value that all nodes of the group share.
    fn common_value(&self, text: fn(&SinfoNode) -> String) -> String {
        match self.nodes.first() {
            Some(node) => text(node),
            None => "n/a".to_owned(),
        }
    }

    pub(crate) fn min_and_max(&self, value: fn(&NodeRow) -> u64) -> (u64, u64) {
        let values = || self.nodes.iter().map(|node| value(&node.row));
        (values().min().unwrap_or(0), values().max().unwrap_or(0))
    }

    /// Formats the minimum of `value` over the group's nodes: `4`, or `4+` if some nodes have more.
    fn format_minimum(&self, value: fn(&NodeRow) -> u64) -> String {
        let (min, max) = self.min_and_max(value);
        format!("{min}{}", if min < max { "+" } else { "" })
    }

    fn format_cores(&self) -> String {
        self.format_minimum(|row| row.cores.into())
    }

    fn format_threads(&self) -> String {
        self.format_minimum(|row| row.cpus_per_core().into())
    }

    fn format_counts(&self, of_cpus: bool) -> [String; 4] {
        self.counts_by_state(of_cpus).map(|count| count.to_string())
    }

    /// Counts the group's CPUs (with `of_cpus`) or nodes as sinfo does: allocated, idle, other and total.
    pub(crate) fn counts_by_state(&self, of_cpus: bool) -> [u64; 4] {
        let mut counts = [0u64; 4];
        for node in &self.nodes {
            let row = &node.row;
            let (all, used) =
                if of_cpus { (row.cpus(), row.cpus_used()) } else { (1, row.cores_used.min(1)) };
            counts[0] += u64::from(used);
            counts[if node.is_out_of_service() { 2 } else { 1 }] += u64::from(all.saturating_sub(used));
            counts[3] += u64::from(all);
        }
        counts
    }
}

fn format_load_range(group: &SinfoNodeGroup) -> String {
    let (min, max) = group.min_and_max(|row| row.load_centi.into());
    if min == max { format_load(min) } else { format!("{}-{}", format_load(min), format_load(max)) }
}

fn format_tmp_disk(group: &SinfoNodeGroup) -> String {
    let megabytes = || group.nodes.iter().map(|node| node.tmp_bytes >> 20);
    let min = megabytes().min().unwrap_or(0);
    if megabytes().any(|size| size > min) { format!("{min}+") } else { min.to_string() }
}

fn format_features(group: &SinfoNodeGroup) -> String {
    group.common_value(|node| text_or(&node.features, NULL_TEXT))
}

pub(crate) const SINFO_FIELDS: &[SlurmFormatField<SinfoNodeGroup>] = &[
    field('a', "Available", "AVAIL", |it| match it.state() {
        QueueState::Inactive => "inact".to_owned(),
        state => state.as_str().to_owned(),
    }),
    field('b', "features_act", "ACTIVE_FEATURES", format_features),
    field('c', "CPUs", "CPUS", |it| it.format_minimum(|row| row.cpus().into())),
    field('d', "Disk", "TMP_DISK", format_tmp_disk),
    field('e', "FreeMem", "FREE_MEM", |it| match it.free_memory_range() {
        (Some(min), Some(max)) if min < max => format!("{min}-{max}"),
        (min, _) => format_free_memory(min),
    }),
    field('f', "Features", "AVAIL_FEATURES", format_features),
    field('g', "Groups", "GROUPS", |it| it.allowed_groups().unwrap_or("all".to_owned())),
    field('h', "OverSubscribe", "OVERSUBSCRIBE", |it| it.oversubscribe().to_owned()),
    field('l', "Time", "TIMELIMIT", |it| it.queue.time_max_ms.map_or("infinite".to_owned(), format_clock)),
    field('m', "Memory", "MEMORY", |it| it.format_minimum(|row| row.memory_bytes >> 20)),
    field('n', "NodeHost", "HOSTNAMES", |it| it.common_value(|node| node.row.name.clone())),
    field('o', "NodeAddr", "NODE_ADDR", |it| it.common_value(SinfoNode::address)),
    field('p', "PriorityTier", "PRIO_TIER", |_| "1".to_owned()),
    field('r', "Root", "ROOT", |it| if it.is_root_only() { "yes" } else { "no" }.to_owned()),
    field('s', "Size", "JOB_SIZE", |it| match it.nodes_max() {
        None => "1-infinite".to_owned(),
        Some(1) => "1".to_owned(),
        Some(most) => format!("1-{most}"),
    }),
    field('t', "StateCompact", "STATE", |it| {
        it.common_value(|node| [SLURM_NODE_STATES[node.state_index()].0, node.state_flag().0].concat())
    }),
    field('u', "User", "USER", |_| "Unknown".to_owned()),
    field('w', "Weight", "WEIGHT", |it| it.format_minimum(|row| row.weight.max(1).into())),
    field('z', "SocketCoreThread", "S:C:T", |it| format!("1:{}:{}", it.format_cores(), it.format_threads())),
    field('A', "NodeAI", "NODES(A/I)", |it| it.format_counts(false)[..2].join("/")),
    field('B', "MaxCPUsPerNode", "MAX_CPUS_PER_NODE", |_| "UNLIMITED".to_owned()),
    field('C', "CPUsState", "CPUS(A/I/O/T)", |it| it.format_counts(true).join("/")),
    field('D', "Nodes", "NODES", |it| it.nodes.len().to_string()),
    field('E', "Reason", "REASON", |it| it.common_value(SinfoNode::reason)),
    field('F', "NodeAIOT", "NODES(A/I/O/T)", |it| it.format_counts(false).join("/")),
    field('G', "Gres", "GRES", |it| it.common_value(|node| format_gres(&node.row.resources))),
    field('H', "TimeStamp", "TIMESTAMP", |_| "Unknown".to_owned()),
    field('I', "PriorityJobFactor", "PRIO_JOB_FACTOR", |it| it.queue.priority.to_string()),
    field('L', "DefaultTime", "DEFAULTTIME", |it| {
        it.queue.time_default_ms.map_or("n/a".to_owned(), format_clock)
    }),
    field('N', "NodeList", "NODELIST", SinfoNodeGroup::node_list),
    field('O', "CPUsLoad", "CPU_LOAD", format_load_range),
    field('P', "Partition", "PARTITION", |it| {
        [it.partition_name(), if it.is_default() { "*" } else { "" }].concat()
    }),
    field('R', "PartitionName", "PARTITION", |it| it.partition_name().to_owned()),
    field('S', "AllocNodes", "ALLOCNODES", |_| "all".to_owned()),
    field('T', "StateLong", "STATE", |it| {
        it.common_value(|node| [SLURM_NODE_STATES[node.state_index()].1, node.state_flag().0].concat())
    }),
    field('U', "UserLong", "USER", |_| "Unknown".to_owned()),
    field('V', "Cluster", "CLUSTER", |it| it.setup.name.clone()),
    field('X', "Sockets", "SOCKETS", |_| "1".to_owned()),
    field('Y', "Cores", "CORES", SinfoNodeGroup::format_cores),
    field('Z', "Threads", "THREADS", SinfoNodeGroup::format_threads),
    field(' ', "AllocMem", "ALLOCMEM", |it| it.format_minimum(|row| row.memory_used_bytes >> 20)),
    field(' ', "GresUsed", "GRES_USED", |it| it.common_value(SinfoNode::gres_used)),
    field(' ', "StateComplete", "STATECOMPLETE", |it| it.common_value(SinfoNode::complete_state)),
];
