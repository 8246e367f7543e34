//! What a job of an sacct export asked for, and the requests to dc that stand for it.

use super::columns::SacctColumn::{self, *};
use super::columns::SacctFields;
use super::times::parse_duration;
use dc_model::GresCounts;
use dc_model::cluster::{MemoryRequest, PolicyRequest, RequiredNode, ShapeRequest};
use dc_model::node::gres::{normalize_device_type, split_gres_name};
use std::collections::BTreeMap;

/// The most CPUs, nodes or devices of a job, as in sbatch.
const COUNT_MAX: u32 = 1 << 20;

/// Many jobs of an export share one request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ExportedRequest {
    pub user: String,
    pub uid: Option<u32>,
    pub queue: String,
    pub account: String,
    pub qos: String,
    pub reservation: String,
    pub constraint: String,
    pub licenses: String,
    pub time_limit_s: Option<u64>,
    pub cpus: u32,
    nodes_min: u32,
    /// The nodes that the job got.
    nodes: u32,
    /// On all nodes together; 0: none was accounted.
    mem_bytes: u64,
    /// `KIND[:TYPE]` and the count on all nodes together.
    pub gres: Vec<(String, u32)>,
}

/// A list of trackable resources, such as `cpu=8,mem=4G,node=2,gres/gpu:a100=1`. A count of 0 is not in the list.
#[derive(Default)]
struct TresList {
    cpus: u32,
    nodes: u32,
    mem_bytes: u64,
    gres: BTreeMap<String, u32>,
    licenses: Vec<String>,
}

/// Parses a number with an optional binary unit. sacct rounds a number with decimals, so the least value that it may
/// stand for is taken: a job that had all memory of a node must still fit there.
fn parse_amount(text: &str, default_unit: u64) -> Option<u64> {
    let number = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let unit = match &text[number.len()..] {
        "" => default_unit,
        letter => {
            1 << (10
                * (1 + ["K", "M", "G", "T", "P"].iter().position(|it| it.eq_ignore_ascii_case(letter))?))
        }
    };
    let rounding = if number.contains('.') && unit > 1 << 20 { 0.005 } else { 0.0 };
    let value = number.parse::<f64>().ok().filter(|it| (0.0..1e15).contains(it))?;
    Some(((value - rounding) * unit as f64).round() as u64)
}

fn parse_count(text: &str) -> Result<u32, &'static str> {
    let count = if text.is_empty() { Some(0) } else { parse_amount(text, 1) };
    count.filter(|it| *it <= COUNT_MAX.into()).map(|it| it as u32).ok_or("wanted a number up to 1048576")
}

impl TresList {
    fn parse(text: &str) -> Result<Self, &'static str> {
        const WANTED: &str = "wanted a list such as cpu=4,mem=8G,node=1";
        let mut list = Self::default();
        for item in text.split(',').filter(|_| !text.is_empty()) {
            match item.split_once('=').ok_or(WANTED)? {
                ("cpu", count) => list.cpus = parse_count(count)?,
                ("node", count) => list.nodes = parse_count(count)?,
                ("mem", amount) => list.mem_bytes = parse_amount(amount, 1 << 20).ok_or(WANTED)?,
                // Measurements, which Slurm lists as devices.
                ("gres/gpumem" | "gres/gpuutil", _) => {}
                (name, count) => {
                    list.licenses.extend(name.strip_prefix("license/").map(|name| format!("{name}:{count}")));
                    let Some((kind, model)) = name.strip_prefix("gres/").map(split_gres_name) else {
                        continue;
                    };
                    let name = format!("{}:{}", kind.to_ascii_lowercase(), normalize_device_type(model));
                    let count = parse_amount(count, 1).ok_or(WANTED)?.min(COUNT_MAX.into()) as u32;
                    if count > 0 {
                        list.gres.insert(name.trim_end_matches(':').to_owned(), count);
                    }
                }
            }
        }
        Ok(list)
    }

    fn typed_count(&self, kind: &str) -> u32 {
        let typed = self.gres.iter().filter(|(name, _)| *name != kind && split_gres_name(name).0 == kind);
        typed.fold(0, |sum, it| it.1.saturating_add(sum))
    }

    /// Slurm lists devices with their type, and again in the sum of their kind.
    fn count_of_kind(&self, kind: &str) -> u32 {
        self.gres.get(kind).copied().unwrap_or(0).max(self.typed_count(kind))
    }
}

/// The devices of the types that were requested, and as many of any type as the job had besides.
fn combined_gres(asked: &TresList, had: &TresList) -> Vec<(String, u32)> {
    let mut all = asked.gres.clone();
    for kind in asked.gres.keys().chain(had.gres.keys()).map(|name| split_gres_name(name).0) {
        let total = asked.count_of_kind(kind).max(had.count_of_kind(kind));
        let typed: Vec<_> =
            asked.gres.keys().filter(|it| *it != kind && split_gres_name(it).0 == kind).collect();
        if let [only] = typed[..] {
            all.remove(kind);
            all.insert(only.clone(), total);
        } else {
            all.insert(kind.to_owned(), total - asked.typed_count(kind));
        }
    }
    all.into_iter().filter(|it| it.1 > 0).collect()
}

/// Parses `ReqMem`, which is for each CPU or node up to Slurm 20.11, and a total after it.
fn parse_requested_memory(text: &str, cpus: u32, nodes: u32) -> Result<u64, &'static str> {
    let each = [('c', cpus), ('n', nodes)]
        .into_iter()
        .find_map(|(mark, count)| Some((text.strip_suffix(mark)?, count)));
    match each.unwrap_or((text.trim_end_matches('?'), 1)) {
        ("", _) => Ok(0),
        (amount, count) => Ok(parse_amount(amount, 1 << 20)
            .ok_or("wanted an amount such as 4G")?
            .saturating_mul(count.into())),
    }
}

impl ExportedRequest {
    pub fn from_fields(fields: &SacctFields<'_>) -> Result<Self, String> {
        let asked = fields.parse(ReqTres, TresList::parse)?;
        let had = fields.parse(AllocTres, TresList::parse)?;
        let first_count = |listed: u32, columns: &[SacctColumn]| {
            columns.iter().try_fold(listed, |found, it| {
                if found > 0 { Ok(found) } else { fields.parse(*it, parse_count) }
            })
        };
        let cpus =
            first_count(had.cpus, &[AllocCpus, NCpus])?.max(first_count(asked.cpus, &[ReqCpus])?).max(1);
        let nodes_min = first_count(asked.nodes, &[ReqNodes])?;
        let nodes =
            Some(first_count(had.nodes, &[AllocNodes, NNodes])?).filter(|it| *it > 0).unwrap_or(nodes_min);
        // Where Slurm does not allocate memory, a job's request shows all memory of its nodes.
        let mem_bytes = match (had.cpus, asked.cpus) {
            (1.., _) => had.mem_bytes,
            (0, 1..) => asked.mem_bytes,
            (0, 0) => fields.parse(ReqMem, |text| parse_requested_memory(text, cpus, nodes.max(1)))?,
        };
        let limit = |column| fields.parse(column, |text| parse_duration(text, 60));
        let text = |column| fields.get(column).to_owned();
        Ok(Self {
            user: text(User),
            uid: fields.get(Uid).parse().ok(),
            queue: text(Partition),
            account: text(Account),
            // Every job of Slurm has a QOS, also at a site that uses none.
            qos: Some(text(Qos)).filter(|it| it != PolicyRequest::DEFAULT_QOS).unwrap_or_default(),
            reservation: text(Reservation),
            constraint: text(Constraints),
            licenses: if asked.licenses.is_empty() { &had } else { &asked }.licenses.join(","),
            time_limit_s: limit(Timelimit)?.or(limit(TimelimitRaw)?).filter(|it| *it > 0),
            cpus,
            nodes_min: if nodes_min == 0 { nodes } else { nodes_min.min(nodes) },
            nodes,
            mem_bytes,
            gres: combined_gres(&asked, &had),
        })
    }

    pub fn gpus(&self) -> u32 {
        let gpus = self.gres.iter().filter(|it| split_gres_name(&it.0).0 == dc_model::node::gres::GPU_KIND);
        gpus.fold(0, |sum, it| it.1.saturating_add(sum))
    }

    /// The shapes to submit, until dc accepts one: sacct has only totals, so equal nodes are tried first. `on_nodes`
    /// are the nodes that the job should have if it can.
    pub fn shapes(&self, on_nodes: &[String]) -> Result<Vec<ShapeRequest>, String> {
        let nodes = self.nodes.max(1);
        let counts = |per: u32| {
            // A count is parsed as 1, since only that of one node has a limit.
            self.gres.iter().try_fold(GresCounts::NONE, |all, (name, count)| {
                let one = GresCounts::from_options(None, Some(&format!("{name}:1")))?;
                Ok::<_, String>(all.plus(&one.map_counts(|_| count.div_ceil(per))))
            })
        };
        let memory = |of: fn(u64) -> MemoryRequest, count: u32| {
            Some(self.mem_bytes / u64::from(count)).filter(|it| *it > 0).map(of).unwrap_or_default()
        };
        let base = ShapeRequest { counts_threads: true, ..ShapeRequest::default() };
        let has_node_count = self.nodes > 0 && self.nodes_min == self.nodes;
        let equal = ShapeRequest {
            nodes_min: nodes,
            nodes_max: nodes,
            spreads_tasks: true,
            cpus_per_task: self.cpus.div_ceil(nodes),
            memory: memory(MemoryRequest::PerNode, nodes),
            gres_per_node: counts(nodes)?,
            ..base.clone()
        };
        let has_gpu_total = self.gres.len() == 1 && self.gpus() >= nodes;
        let is_free = !has_node_count && (has_gpu_total || self.gres.is_empty());
        let unequal = ShapeRequest {
            nodes_min: if is_free { self.nodes_min.max(1) } else { nodes },
            nodes_max: if is_free { 0 } else { nodes },
            tasks: self.cpus.max(nodes),
            cpus_per_task: 1,
            memory: memory(MemoryRequest::PerCpu, self.cpus),
            gpus: if has_gpu_total { counts(1)? } else { GresCounts::NONE },
            gres_per_node: if has_gpu_total { GresCounts::NONE } else { counts(nodes)? },
            ..base
        };
        let is_equal =
            self.cpus.is_multiple_of(nodes) && self.gres.iter().all(|it| it.1.is_multiple_of(nodes));
        let mut shapes = match has_node_count && is_equal {
            true if nodes == 1 => vec![equal],
            true => vec![equal, unequal],
            false => vec![unequal, equal],
        };
        if on_nodes.len() == nodes as usize {
            let required_nodes =
                on_nodes.iter().map(|name| RequiredNode { name: name.clone(), tasks: 0 }).collect();
            let pinned = ShapeRequest {
                nodes_min: nodes,
                nodes_max: nodes,
                spreads_tasks: true,
                required_nodes,
                ..shapes[0].clone()
            };
            shapes.insert(0, pinned);
        }
        Ok(shapes)
    }
}
