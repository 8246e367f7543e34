//! `sinfo`: lists partitions and their nodes.

use super::format::{SlurmOutputFormat, SlurmSortKeys};
use super::node_fields::{
    self, EXACT_GROUPING_FIELDS, GROUPING_FIELDS, SINFO_FIELDS, SLURM_NODE_STATES, SinfoNode, SinfoNodeGroup,
};
use super::{
    SlurmQueryArgs, comma_list_items, default_from_env, filter_accepts, json, show, show_once_or_repeat,
    values,
};
use clap::Parser;
use dc_cli::CliError;
use dc_model::syntax::escape::escaped;
use dcrun_commands::{CommandPrinter, filter};
use std::collections::{BTreeMap, BTreeSet};

/// The node state names that `sinfo --states` accepts besides [`SLURM_NODE_STATES`].
const EXTRA_FILTER_STATES: &[&str] = &[
    "cloud",
    "comp",
    "completing",
    "fail",
    "future",
    "maint",
    "no_respond",
    "planned",
    "power_down",
    "powered_down",
    "powering_down",
    "powering_up",
    "reboot_issued",
    "reserved",
    "resv",
    "unk",
    "unknown",
];

/// The fields in which the nodes of one entry of `--json` agree.
const JSON_GROUPING: &str = "Partition,StateComplete,Features,Gres,GresUsed,Reason,AllocMem,CPUs,Memory";

#[derive(Parser, Debug)]
#[command(name = "sinfo", about = "Lists the partitions and nodes of a dc cluster, as Slurm's sinfo does")]
pub(crate) struct SinfoCli {
    /// All partitions; dc hides none
    #[arg(short, long, alias = "hide")]
    all: bool,
    /// Nodes that do not respond
    #[arg(short, long)]
    dead: bool,
    /// Group only nodes with equal values
    #[arg(short, long)]
    exact: bool,
    /// Fields by letter, such as "%P %.5D"
    #[arg(short = 'o', long, value_name = "FORMAT", allow_hyphen_values = true)]
    format: Option<String>,
    /// Fields by name, such as NodeHost:12,StateLong
    #[arg(short = 'O', long = "Format", value_name = "FIELDS", conflicts_with = "format")]
    fields: Option<String>,
    /// Repeat every so many seconds
    #[arg(short, long, value_name = "SECONDS")]
    iterate: Option<u32>,
    #[command(flatten)]
    json: json::JsonOption,
    /// Nodes that are down or drained, with the reasons
    #[arg(short = 'R', long)]
    list_reasons: bool,
    /// More fields
    #[arg(short, long)]
    long: bool,
    #[arg(long, hide = true)]
    noconvert: bool,
    /// A line for each node and partition
    #[arg(short = 'N', long = "Node")]
    each_node: bool,
    /// These nodes
    #[arg(short, long, value_name = "NODES")]
    nodes: Option<String>,
    /// No header
    #[arg(short = 'h', long)]
    noheader: bool,
    /// These partitions
    #[arg(short, long, value_name = "PARTITIONS")]
    partition: Option<String>,
    /// Reservations instead
    #[arg(short = 'T', long)]
    reservation: bool,
    /// Nodes that respond
    #[arg(short, long)]
    responding: bool,
    /// Sort by these letters of --format; a - reverses one
    #[arg(short = 'S', long, value_name = "LETTERS", allow_hyphen_values = true)]
    sort: Option<String>,
    /// Nodes in these states
    #[arg(short = 't', long, value_name = "STATES")]
    states: Option<String>,
    /// A line for each partition
    #[arg(short, long)]
    summarize: bool,
    #[command(flatten)]
    common: SlurmQueryArgs,
}

pub(crate) fn run(mut cli: SinfoCli, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
    if cli.fields.is_none() && !(cli.long || cli.summarize || cli.list_reasons) {
        default_from_env(&mut cli.format, "SINFO_FORMAT");
    }
    default_from_env(&mut cli.partition, "SINFO_PARTITION");
    default_from_env(&mut cli.sort, "SINFO_SORT");
    cli.states = cli.states.map(|states| states.to_lowercase()).filter(|states| states != "all");
    let is_known = |word: &&str| {
        EXTRA_FILTER_STATES.contains(word) || SLURM_NODE_STATES.iter().any(|it| [it.0, it.1].contains(word))
    };
    if let Some(word) = comma_list_items(cli.states.as_deref()).find(|word| !is_known(word)) {
        return Err(CliError::message(format!("Bad state string: \"{}\"", escaped(word))));
    }
    let call = if cli.reservation { "slurm_load_reservations" } else { "slurm_load_partitions" };
    show_once_or_repeat(cli.iterate, call, printer, |printer| cli.print_listing(printer))
}

fn is_in_state(node: &SinfoNode, state: &str) -> bool {
    let (short, long) = SLURM_NODE_STATES[node.state_index()];
    let base = match SLURM_NODE_STATES.iter().find(|(_, long)| *long == node.base_state()) {
        Some((short, _)) => short,
        None => "",
    };
    let flag = match node.state_flag().1 {
        Some("not_responding") => "no_respond",
        Some(flag) => flag,
        None => "",
    };
    [short, long, base, node.base_state(), flag].contains(&state)
        || node.base_state() == "mixed" && state.starts_with("alloc")
}

impl SinfoCli {
    fn default_format(&self) -> &'static str {
        match (self.summarize, self.each_node, self.list_reasons, self.long) {
            (true, ..) => "%#P %.5a %.10l %.16F %N",
            (_, true, _, false) => "%#N %.6D %.#P %6t",
            (_, true, _, true) => "%#N %.6D %.#P %.11T %4c %.8z %.6m %.8d %.6w %.8f %20E",
            (_, _, true, false) => "%20E %9u %19H %N",
            (_, _, true, true) => "%20E %12U %19H %6t %N",
            (.., false) => "%#P %.5a %.10l %.6D %.6t %N",
            (.., true) => "%#P %.5a %.10l %.10s %.4r %.8h %.10g %.6D %.11T %N",
        }
    }

    fn print_listing(&self, printer: &mut CommandPrinter<'_>) -> Result<u8, CliError> {
        let (mut connection, setup) = self.common.connect()?;
        let cluster = setup.name.clone();
        if self.reservation && self.json.is_given() {
            let all = connection.site_policy()?.reservations;
            return json::print_list(
                printer,
                &cluster,
                "reservations",
                all.iter().map(json::site::reservation),
            );
        }
        if self.reservation {
            return show::print_reservation_table(
                &connection.site_policy()?.reservations,
                !self.noheader,
                printer,
            );
        }
        let (mut partitions, nodes) = node_fields::fetch_partitions(&mut connection, setup)?;
        // A # stands for the width of the longest name.
        let node_width = nodes.iter().map(|node| node.row.name.len()).fold(9, usize::max);
        let queue_width = partitions.iter().map(|it| it.partition_name().len() + 1).fold(9, usize::max);
        let whole_partitions = if self.json.is_given() { partitions.clone() } else { Vec::new() };
        let format = match (&self.format, &self.fields) {
            _ if self.json.is_given() => {
                SlurmOutputFormat::parse_name_format(JSON_GROUPING, SINFO_FIELDS, "node")?
            }
            (None, Some(given)) => SlurmOutputFormat::parse_name_format(given, SINFO_FIELDS, "node")?,
            (given, _) => {
                let given = given.as_deref().unwrap_or(self.default_format());
                let given =
                    given.replace("#N", &format!("{node_width}N")).replace("#P", &format!("{queue_width}P"));
                SlurmOutputFormat::parse_letter_format(
                    &given.replace("#R", &format!("{queue_width}R")),
                    SINFO_FIELDS,
                    "node",
                )?
            }
        };
        let default_sort = if self.each_node {
            "N"
        } else if self.list_reasons {
            "E"
        } else {
            "#P,-t"
        };
        let sort = self.sort.as_deref().unwrap_or(default_sort);
        let in_file_order = sort.contains("#P");
        let sort = SlurmSortKeys::parse(&sort.replace('#', ""), SINFO_FIELDS)?;
        let named: BTreeSet<String> = filter::expand_hosts(&self.nodes)?.into_iter().collect();
        partitions.retain(|it| filter_accepts(self.partition.as_deref(), it.partition_name()));
        for partition in &mut partitions {
            partition.nodes.retain(|node| {
                let is_silent = node.state_flag().0 == "*";
                (self.nodes.is_none() || named.contains(&node.row.name))
                    && (self.states.is_none()
                        || comma_list_items(self.states.as_deref()).any(|state| is_in_state(node, state)))
                    && (!self.list_reasons || node.is_out_of_service())
                    && (if is_silent { !self.responding } else { !self.dead })
            });
        }
        let groups = sort.sort_rows(self.group_nodes(partitions, &format), |letter, group| match letter {
            'P' if in_file_order => Some(group.position as u64),
            't' | 'T' => match group.nodes.first() {
                Some(node) => Some((SLURM_NODE_STATES.len() - node.state_index()) as u64),
                None => Some(0),
            },
            'l' => Some(group.queue.time_max_ms.unwrap_or(u64::MAX)),
            _ => None,
        });
        if self.json.is_given() {
            let rows =
                groups.iter().map(|group| json::site::node_group(group, &whole_partitions[group.position]));
            return json::print_list(printer, &cluster, "sinfo", rows);
        }
        if !self.noheader {
            if self.long || self.iterate.is_some() {
                printer.print_line(&values::timestamp_heading())?;
            }
            if self.common.clusters.is_some() {
                let cluster = match groups.first() {
                    Some(group) => group.setup.name.as_str(),
                    None => "",
                };
                printer.print_line(&format!("CLUSTER: {cluster}"))?;
            }
            format.write_header(printer.out)?;
        }
        groups.iter().try_for_each(|group| format.write_row(printer.out, group))?;
        Ok(0)
    }

    /// Groups the nodes whose sinfo lines would be identical.
    fn group_nodes(
        &self,
        partitions: Vec<SinfoNodeGroup>,
        format: &SlurmOutputFormat<SinfoNodeGroup>,
    ) -> Vec<SinfoNodeGroup> {
        let splits =
            |name| GROUPING_FIELDS.contains(&name) || self.exact && EXACT_GROUPING_FIELDS.contains(&name);
        let keys: Vec<_> =
            format.columns.iter().map(|it| it.field).filter(|field| splits(field.name)).collect();
        let mut groups: Vec<SinfoNodeGroup> = Vec::new();
        let mut index_by_key = BTreeMap::new();
        let mut seen = BTreeSet::new();
        for mut partition in partitions {
            let nodes = std::mem::take(&mut partition.nodes);
            if nodes.is_empty() && !self.each_node && format.has_any_field(&["Partition", "PartitionName"]) {
                groups.push(partition.clone());
            }
            for node in nodes {
                let alone = SinfoNodeGroup { nodes: vec![node.clone()], ..partition.clone() };
                let key: Vec<String> = keys.iter().map(|field| (field.format_value)(&alone)).collect();
                let at = if self.each_node {
                    groups.len()
                } else {
                    *index_by_key.entry(key).or_insert(groups.len())
                };
                let is_new = seen.insert((at, node.row.name.clone()));
                match groups.get_mut(at) {
                    Some(group) if is_new => group.nodes.push(node),
                    Some(_) => {}
                    None => groups.push(alone),
                }
            }
        }
        groups
    }
}
