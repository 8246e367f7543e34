//! `sinfo`: lists partitions and their nodes.

use super::format::{Format, Sort};
use super::node_fields::{self, FIELDS, Group, Node, RANGED, SPLITTING, STATES};
use super::{Common, accepts, default_from, items, repeat, show, values};
use crate::commands::{Said, filter};
use clap::Parser;
use dc_cli::Failed;
use dc_model::shown::shown;
use std::collections::{BTreeMap, BTreeSet};

/// State names that filters accept besides [`SLURM_NODE_STATES`].
const OTHER_STATES: &[&str] = &[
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
    "reboot",
    "reserved",
    "resv",
    "unk",
    "unknown",
];

#[derive(Parser, Debug)]
#[command(name = "sinfo", about = "Lists the partitions and nodes of a dc cluster, as Slurm's sinfo does")]
pub struct Cli {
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
    common: Common,
}

pub fn run(mut cli: Cli, said: &mut Said<'_>) -> Result<u8, Failed> {
    if cli.fields.is_none() && !(cli.long || cli.summarize || cli.list_reasons) {
        default_from(&mut cli.format, "SINFO_FORMAT");
    }
    default_from(&mut cli.partition, "SINFO_PARTITION");
    default_from(&mut cli.sort, "SINFO_SORT");
    cli.states = cli.states.map(|states| states.to_lowercase()).filter(|states| states != "all");
    let is_known =
        |word: &&str| OTHER_STATES.contains(word) || STATES.iter().any(|it| [it.0, it.1].contains(word));
    if let Some(word) = items(cli.states.as_deref()).find(|word| !is_known(word)) {
        return Err(Failed::own(format!("Bad state string: \"{}\"", shown(word))));
    }
    let call = if cli.reservation { "slurm_load_reservations" } else { "slurm_load_partitions" };
    repeat(cli.iterate, call, said, |said| cli.show(said))
}

fn is_in(node: &Node, state: &str) -> bool {
    let (short, long) = STATES[node.state()];
    let base = STATES.iter().find(|it| it.1 == node.base()).map_or("", |it| it.0);
    let flag = node.flag().1.map_or("", |flag| if flag == "not_responding" { "no_respond" } else { flag });
    [short, long, base, node.base(), flag].contains(&state)
        || node.base() == "mixed" && state.starts_with("alloc")
}

impl Cli {
    fn usual_format(&self) -> &'static str {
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

    fn show(&self, said: &mut Said<'_>) -> Result<u8, Failed> {
        let (mut connection, setup) = self.common.dial()?;
        if self.reservation {
            return show::reservation_table(&connection.site()?.reservations, !self.noheader, said);
        }
        let (mut partitions, nodes) = node_fields::partitions(&mut connection, setup)?;
        // A # stands for the width of the longest name.
        let node_width = nodes.iter().map(|node| node.row.name.len()).fold(9, usize::max);
        let queue_width = partitions.iter().map(|it| it.name().len() + 1).fold(9, usize::max);
        let format = match (&self.format, &self.fields) {
            (None, Some(given)) => Format::long(given, FIELDS, "node")?,
            (given, _) => {
                let given = given.as_deref().unwrap_or(self.usual_format());
                let given =
                    given.replace("#N", &format!("{node_width}N")).replace("#P", &format!("{queue_width}P"));
                Format::short(&given.replace("#R", &format!("{queue_width}R")), FIELDS, "node")?
            }
        };
        let usual_sort = if self.each_node {
            "N"
        } else if self.list_reasons {
            "E"
        } else {
            "#P,-t"
        };
        let sort = self.sort.as_deref().unwrap_or(usual_sort);
        let (in_file_order, sort) = (sort.contains("#P"), Sort::parse(&sort.replace('#', ""), FIELDS)?);
        let named: BTreeSet<String> = filter::hosts(&self.nodes)?.into_iter().collect();
        partitions.retain(|it| accepts(self.partition.as_deref(), it.name()));
        for partition in &mut partitions {
            partition.nodes.retain(|node| {
                let is_silent = node.flag().0 == "*";
                (self.nodes.is_none() || named.contains(&node.row.name))
                    && (self.states.is_none()
                        || items(self.states.as_deref()).any(|state| is_in(node, state)))
                    && (!self.list_reasons || node.is_out_of_service())
                    && (if is_silent { !self.responding } else { !self.dead })
            });
        }
        let groups = sort.apply(self.groups(partitions, &format), |letter, group| match letter {
            'P' if in_file_order => Some(group.position as u64),
            't' | 'T' => Some(group.nodes.first().map_or(0, |node| (STATES.len() - node.state()) as u64)),
            'l' => Some(group.queue.time_max_ms.unwrap_or(u64::MAX)),
            _ => None,
        });
        if !self.noheader {
            if self.long || self.iterate.is_some() {
                said.line(&values::heading())?;
            }
            if self.common.clusters.is_some() {
                said.line(&format!("CLUSTER: {}", groups.first().map_or("", |group| &group.setup.name)))?;
            }
            format.header(said.out)?;
        }
        groups.iter().try_for_each(|group| format.row(said.out, group))?;
        Ok(0)
    }

    /// Groups the nodes whose lines would be identical.
    fn groups(&self, partitions: Vec<Group>, format: &Format<Group>) -> Vec<Group> {
        let splits = |name| SPLITTING.contains(&name) || self.exact && RANGED.contains(&name);
        let keys: Vec<_> =
            format.columns.iter().map(|it| it.field).filter(|field| splits(field.name)).collect();
        let (mut groups, mut places, mut seen) = (Vec::new(), BTreeMap::new(), BTreeSet::new());
        for mut partition in partitions {
            let nodes = std::mem::take(&mut partition.nodes);
            if nodes.is_empty() && !self.each_node && format.has(&["Partition", "PartitionName"]) {
                groups.push(partition.clone());
            }
            for node in nodes {
                let alone = Group { nodes: vec![node.clone()], ..partition.clone() };
                let key: Vec<String> = keys.iter().map(|field| (field.text)(&alone)).collect();
                let at =
                    if self.each_node { groups.len() } else { *places.entry(key).or_insert(groups.len()) };
                let is_new = seen.insert((at, node.row.name.clone()));
                match groups.get_mut(at) {
                    Some(group) => group.nodes.extend(is_new.then_some(node)),
                    None => groups.push(alone),
                }
            }
        }
        groups
    }
}
