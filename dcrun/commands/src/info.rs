//! `dcinfo`: lists the cluster's nodes.

use super::labels::LabelFilter;
use super::list::ColumnPresets;
use super::states::StateNames;
use super::usage::{UsageJson, format_busy, format_bytes, format_memory_use};
use super::{CliError, CommandPrinter, EXIT_PARTIAL_FAILURE, ListOutputArgs, SchedulerArgs, filter, watch};
use clap::Parser;
use dc_cli::columns::{TableColumn, names_of};
use dc_cli::table;
use dc_cli::times::{fixed_point_to_f64, format_optional_clock};
use dc_model::cluster::{NodeRow, NodeState};
use dc_model::format::{count_with_noun, format_short_memory, plural};
use dc_model::node::gres::{GPU_KIND, GresCounts};
use dc_model::usage::CurrentUsage;
use dc_model::wire::EnforcedLimits;
use dc_sys::files::escaped;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

const EXAMPLES: &str = "Examples:
  dcinfo                           # all nodes
  dcinfo -p gpu -o name,resources  # a queue's nodes, and their GPUs
  dcinfo -t drain,lost             # what is out of service, and why
  dcinfo -n 'n[1-4]' -l            # more about four nodes

See dcinfo(1).";

#[derive(Parser, Debug)]
#[command(
    name = "dcinfo",
    version,
    about = "Lists the nodes of a cluster",
    disable_help_flag = true,
    after_help = EXAMPLES
)]
pub(crate) struct DcinfoCli {
    /// Only these nodes, such as n[1-4],n9 [also: -w, --nodelist]
    #[arg(short, long, short_alias = 'w', alias = "nodelist", value_name = "NODES")]
    nodes: Option<String>,
    /// Only the nodes of these queues [also: --partition]
    #[arg(short = 'p', long, aliases = ["partition", "queues"], value_name = "QUEUES", value_delimiter = ',')]
    queue: Vec<String>,
    /// Only nodes in these states: up, draining, drained, down, rebooting, suspect, lost, requested, on-demand
    #[arg(short = 't', long, alias = "state", value_name = "STATES")]
    states: Option<String>,
    /// One line for each node (always on)
    #[arg(short = 'N', long = "Node")]
    each: bool,
    #[command(flatten)]
    list: ListOutputArgs,
    #[command(flatten)]
    sched: SchedulerArgs,
    /// Print help
    #[arg(long, action = clap::ArgAction::Help)]
    help: Option<bool>,
}

/// A node as the scheduler lists it, with the features that dc.toml gives it, and what its jobs use.
struct ListedNode {
    row: NodeRow,
    features: Vec<String>,
    usage: Option<CurrentUsage>,
}

impl std::ops::Deref for ListedNode {
    type Target = NodeRow;

    fn deref(&self) -> &NodeRow {
        &self.row
    }
}

const NODE_COLUMNS: &[TableColumn<ListedNode>] = &[
    TableColumn::left_aligned("name", |n| n.name.clone()),
    TableColumn::left_aligned("state", |n| n.state.as_str().to_owned()),
    TableColumn::left_aligned("address", |n| n.address.clone()),
    TableColumn::numeric("cores", |n| format!("{}/{}", n.cores_used, n.cores)),
    TableColumn::numeric("ranks", |n| n.ranks.to_string()),
    TableColumn::numeric("done", |n| n.done.to_string()),
    TableColumn::numeric("heartbeats", |n| n.heartbeats.to_string()),
    TableColumn::numeric("load", |n| format!("{:.2}", fixed_point_to_f64(n.load_centi, 100))),
    TableColumn::numeric("memory", |n| format_short_memory(n.memory_bytes)),
    TableColumn::numeric("allocmem", |n| format_short_memory(n.memory_used_bytes)),
    TableColumn::numeric("cpu", |n| format_busy(n.usage.map(|it| it.cores_milli), n.cores_used.into())),
    TableColumn::numeric("mem", |n| {
        let given = Some(n.memory_used_bytes).filter(|bytes| *bytes > 0);
        format_memory_use(n.usage.map(|it| it.mem_bytes).filter(|_| n.cores_used > 0), given)
    }),
    TableColumn::numeric("read", |n| format_bytes(n.usage.map(|it| it.read_bytes_per_s))),
    TableColumn::numeric("written", |n| format_bytes(n.usage.map(|it| it.written_bytes_per_s))),
    TableColumn::numeric("gpu", |n| {
        format_busy(
            n.usage.and_then(|it| it.known_gpus_milli()),
            n.resources_used.get(GPU_KIND).unwrap_or(0).into(),
        )
    }),
    TableColumn::numeric("gpumem", |n| format_bytes(n.usage.map(|it| it.gpu_bytes).filter(|it| *it > 0))),
    TableColumn::numeric("speed", |n| format!("{:.2}", fixed_point_to_f64(n.speed_permille, 1000))),
    TableColumn::numeric("silent", |n| format_optional_clock(Some(n.silent_ms))),
    TableColumn::numeric("number", |n| n.number.to_string()),
    TableColumn::left_aligned("enforced", |n| n.enforced.map_or("", EnforcedLimits::keyword).to_owned()),
    TableColumn::left_aligned("resources", |n| {
        let used =
            |kind| n.resources_used.iter().find(|(name, _)| *name == kind).map_or(0, |(_, count)| count);
        n.resources
            .iter()
            .map(|(kind, all)| format!("{kind}:{}/{all}", used(kind)))
            .collect::<Vec<_>>()
            .join(",")
    }),
    TableColumn::left_aligned("features", |n| n.features.join(",")),
    TableColumn::left_aligned("reason", |n| n.reason.clone()),
    TableColumn::left_aligned("fingerprint", |n| n.fingerprint.clone()),
];
const DEFAULT_COLUMNS: &str = "name,state,address,cores,ranks,done,heartbeats,load";
const LONG_COLUMNS: &str = "name,state,address,cores,ranks,done,heartbeats,load,memory,speed,silent,reason";
const PRESETS: ColumnPresets = ColumnPresets {
    piped: DEFAULT_COLUMNS,
    long: LONG_COLUMNS,
    terminal: "name,state,address,cores,cpu,mem,gpu,ranks,done,heartbeats,load,reason",
    optional: &["reason", "cpu", "mem", "gpu", "load", "ranks", "address", "done", "heartbeats"],
};

const USAGE_COLUMNS: [&str; 6] = ["cpu", "mem", "read", "written", "gpu", "gpumem"];

pub(super) fn column_names() -> Vec<&'static str> {
    names_of(NODE_COLUMNS)
}

/// The output of `dcinfo --json`, as dcinfo(1) documents it.
#[derive(Serialize)]
struct DcinfoJson<'a> {
    v: u32,
    nodes: Vec<DcinfoNodeJson<'a>>,
}

#[derive(Serialize)]
struct DcinfoNodeJson<'a> {
    name: &'a str,
    number: u32,
    state: &'static str,
    reason: &'a str,
    address: &'a str,
    fingerprint: &'a str,
    cores: u32,
    cores_used: u32,
    memory_bytes: u64,
    memory_used_bytes: u64,
    ranks: u32,
    subtasks_done: u64,
    heartbeats: u64,
    silent_ms: u64,
    load: f64,
    speed: f64,
    enforced: Option<&'static str>,
    resources: BTreeMap<&'a str, u32>,
    resources_used: BTreeMap<&'a str, u32>,
    features: &'a [String],
    used: Option<UsageJson>,
}

impl<'a> DcinfoNodeJson<'a> {
    fn from_node(ListedNode { row, features, usage }: &'a ListedNode) -> Self {
        Self {
            name: &row.name,
            number: row.number,
            state: row.state.as_str(),
            reason: &row.reason,
            address: &row.address,
            fingerprint: &row.fingerprint,
            cores: row.cores,
            cores_used: row.cores_used,
            memory_bytes: row.memory_bytes,
            memory_used_bytes: row.memory_used_bytes,
            ranks: row.ranks,
            subtasks_done: row.done,
            heartbeats: row.heartbeats,
            silent_ms: row.silent_ms,
            load: fixed_point_to_f64(row.load_centi, 100),
            speed: fixed_point_to_f64(row.speed_permille, 1000),
            enforced: row.enforced.map(EnforcedLimits::keyword),
            resources: row.resources.iter().collect(),
            resources_used: row.resources_used.iter().collect(),
            features,
            used: usage.map(|it| UsageJson::new(it, None)),
        }
    }
}

/// Runs `dcinfo` and returns its exit status.
///
/// # Errors
/// Fails if the nodes cannot be listed.
pub(crate) fn run(cli: DcinfoCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    let layout = cli.list.layout(NODE_COLUMNS, &PRESETS)?;
    let wanted = filter::expand_hosts(&cli.nodes)?;
    let states = cli.states.as_deref().map(|given| StateNames::of_nodes().parse(given)).transpose()?;
    watch::show(&cli.list, printer, |printer| {
        let mut connection = cli.sched.connect()?;
        let (mut nodes, site) = (connection.listed_nodes()?, connection.site_policy()?);
        let absent = unknown_node_names(&wanted, &nodes);
        absent.iter().try_for_each(|name| {
            printer.print_error(&format!("no node is called {}: dcinfo lists them", escaped(name)))
        })?;
        let is_wanted = |node: &NodeRow| {
            (cli.nodes.is_none() || wanted.contains(&node.name))
                && states.as_ref().is_none_or(|states| states.contains(node.state.as_str()))
        };
        nodes.retain(is_wanted);
        if !cli.queue.is_empty() {
            let labels = LabelFilter { queue: cli.queue.clone(), account: Vec::new() };
            labels.warn_about_unknown(&mut connection, std::iter::empty(), printer)?;
            let queues =
                connection.queues_and_shares()?.0.into_iter().filter(|it| cli.queue.contains(&it.name));
            let members: BTreeSet<_> = queues.flat_map(|queue| queue.nodes).collect();
            nodes.retain(|node| members.contains(&node.name));
        }
        nodes.sort_by_cached_key(|node| filter::natural_sort_key(&node.name));
        let mut usages = BTreeMap::new();
        if cli.list.form.json || layout.has_any(&USAGE_COLUMNS) {
            usages.extend(
                connection.node_usage(Vec::new(), false)?.into_iter().map(|it| (it.name, it.current)),
            );
        }
        let listed = |row: NodeRow| ListedNode {
            features: site.features_of(&row.name).to_vec(),
            usage: usages.get(&row.name).copied(),
            row,
        };
        let nodes: Vec<_> = nodes.into_iter().map(listed).collect();
        let status = if absent.is_empty() { 0 } else { EXIT_PARTIAL_FAILURE };
        if cli.list.form.json {
            return Ok((nodes_to_json(&nodes)?, status));
        }
        let mut text = layout.render(&nodes)?;
        if layout.has_summary() {
            text += &format_node_summary(&nodes);
        }
        Ok((text, status))
    })
}

fn unknown_node_names<'a>(wanted: &'a [String], nodes: &[NodeRow]) -> Vec<&'a String> {
    let known: BTreeSet<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
    wanted.iter().filter(|name| !known.contains(name.as_str())).collect()
}

fn nodes_to_json(nodes: &[ListedNode]) -> Result<String, CliError> {
    super::to_json_line(&DcinfoJson { v: 1, nodes: nodes.iter().map(DcinfoNodeJson::from_node).collect() })
}

/// Formats the summary line with the totals of all nodes.
fn format_node_summary(nodes: &[ListedNode]) -> String {
    let count = |state: NodeState| nodes.iter().filter(|node| node.state == state).count();
    let states = NodeState::ALL.map(|state| (count(state), state.as_str()));
    let (cores, used): (u64, u64) =
        nodes.iter().filter(|node| !node.state.is_placeholder()).fold((0, 0), |(cores, used), node| {
            (cores + u64::from(node.cores), used + u64::from(node.cores_used))
        });
    let ranks: u64 = nodes.iter().map(|node| u64::from(node.ranks)).sum();
    let mut line = format!(
        "{}; {used} of {cores} {} used, {}",
        super::format_state_summary("node", nodes.len(), &states),
        plural(cores, "core", "cores"),
        format_args!("{ranks} {}", plural(ranks, "rank runs", "ranks run"))
    );
    let gpus = |of: fn(&NodeRow) -> &GresCounts| {
        nodes.iter().filter_map(|node| of(node).get(GPU_KIND)).map(u64::from).sum::<u64>()
    };
    if let all @ 1.. = gpus(|node| &node.resources) {
        line += &format!(
            "; {} of {} used",
            gpus(|node| &node.resources_used),
            count_with_noun(all, "GPU", "GPUs")
        );
    }
    if let loose @ 1.. =
        nodes.iter().filter(|node| node.enforced.is_some_and(|it| it != EnforcedLimits::ALL)).count()
    {
        line += &format!("; cores or memory not enforced on {loose} (-o name,enforced)");
    }
    table::render_note(&line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dc_cli::columns::select_columns;

    fn nodes() -> Vec<ListedNode> {
        let node = |name: &str, state, cores_used| NodeRow {
            name: name.to_owned(),
            state,
            cores: 8,
            cores_used,
            ranks: cores_used,
            load_centi: 125,
            memory_bytes: 64 << 30,
            speed_permille: 1050,
            ..NodeRow::default()
        };
        let rows =
            [node("n1", NodeState::Up, 8), node("n2", NodeState::Up, 1), node("n3", NodeState::Lost, 0)];
        rows.map(|row| ListedNode { row, features: Vec::new(), usage: None }).into()
    }

    #[test]
    fn dcinfo_prints_default_columns_and_summary() {
        let columns = select_columns(NODE_COLUMNS, DEFAULT_COLUMNS).ok().unwrap();
        assert_eq!(
            table::render_table(&columns, &nodes()[..1], true, &[]) + &format_node_summary(&nodes()),
            "NAME  STATE  ADDRESS  CORES  RANKS  DONE  HEARTBEATS  LOAD\n\
             n1    up     -          8/8      8     0           0  1.25\n\
             3 nodes: 2 up, 1 lost; 9 of 24 cores used, 9 ranks run\n"
        );
        assert_eq!(format_node_summary(&[]), "0 nodes; 0 of 0 cores used, 0 ranks run\n");
    }

    #[test]
    fn column_presets_are_valid_and_unknown_names_rejected() {
        assert!(
            select_columns(NODE_COLUMNS, DEFAULT_COLUMNS).is_ok()
                && select_columns(NODE_COLUMNS, LONG_COLUMNS).is_ok()
        );
        let refused = select_columns(NODE_COLUMNS, "name,\u{1b}[1m").err().unwrap();
        let text = if let CliError::Other(text) = refused { text.to_string() } else { String::new() };
        assert!(text.contains("\\u{1b}") && text.contains("heartbeats"), "{text}");
    }

    #[test]
    fn dcinfo_json_is_one_versioned_document() {
        let text = nodes_to_json(&nodes()).ok().unwrap();
        let value: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!((&value["v"], value["nodes"].as_array().unwrap().len()), (&1.into(), 3));
        assert_eq!(value["nodes"][0]["load"], 1.25);
        assert_eq!(value["nodes"][2]["state"], "lost");
    }
}
