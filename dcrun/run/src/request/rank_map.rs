//! How many ranks an mpiexec starts, and on which hosts. Both can be told only when the nodes and their cores are known.

use crate::process_env::local_host_name;
use crate::request::{COUNT_MAX, NewJobRequest};
use dc_model::args;
use dc_model::cluster::{NodeRequest, NodeRow};
use dc_model::job::JobRecord;
use dc_model::task_layout::{self, TaskRuns};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct HostSlots {
    /// The node's name, without a user.
    pub name: String,
    /// `None`: one for each core.
    pub slots: Option<u32>,
}

impl HostSlots {
    pub(crate) fn has_name(&self, name: &str) -> bool {
        short_name(&self.name) == short_name(name)
    }
}

/// The hosts that the command line names.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct ListedHosts {
    /// The hosts of programs that name none.
    pub all: Vec<HostSlots>,
    pub of_programs: Vec<Vec<HostSlots>>,
    /// Whether the lists are read as MPICH's Hydra does, and not as Open MPI does.
    pub is_hydras: bool,
}

impl ListedHosts {
    pub(crate) fn is_empty(&self) -> bool {
        self.all.is_empty() && self.of_programs.iter().all(Vec::is_empty)
    }
}

fn short_name(name: &str) -> &str {
    name.split('.').next().filter(|_| name.parse::<std::net::IpAddr>().is_err()).unwrap_or(name)
}

pub(crate) fn is_this_host(name: &str) -> bool {
    matches!(name, "localhost" | "127.0.0.1") || short_name(name) == short_name(&local_host_name())
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RankOrder {
    /// One host is filled after another. Ranks beyond the slots are divided evenly, as by Open MPI.
    BySlot,
    /// Likewise, but after the last host the first is filled again, as by Hydra.
    InTurn,
    /// Each host in turn gets one rank.
    ByNode,
}

/// A number of ranks that replaces the slots of each host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RanksPerHost {
    Fixed(u32),
    EachCore(u32),
    /// Counted by the sockets or NUMA domains of this machine, which has so many cores. Those of nodes are unknown.
    LikeThisMachine {
        ranks: u32,
        cores: u32,
    },
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RankMap {
    pub listed: ListedHosts,
    /// The hosts of the enclosing batch job, which count if none are listed.
    pub allocated: Vec<HostSlots>,
    /// Whether each program has a number of ranks.
    pub has_count: Vec<bool>,
    pub per_host: Option<RanksPerHost>,
    pub order: RankOrder,
    /// Whether a program without a number of ranks takes all cores of this machine, and not just one.
    pub fills_slots: bool,
    /// Whether a rank takes a listed slot for each of its cores, as with dc's `-c`.
    pub slots_are_cores: bool,
    /// Whether a host keeps all of its slots, even if it lacks the cores of `PE` for them.
    pub slots_may_exceed_cores: bool,
    pub spreads_over_sockets: bool,
    pub forbids_oversubscription: bool,
    /// Whether the ranks are a gang that can span nodes. Otherwise they are only counted.
    pub places_ranks: bool,
}

/// The nodes that a job may use.
#[derive(Clone, Copy)]
struct Site<'a> {
    nodes: &'a [NodeRow],
    request: &'a NodeRequest,
    is_local: bool,
}

/// A program's ranks, and the cores of each.
type ProgramSize = (u32, u32);
/// A node's index in the [`Site`], and its slots.
type NodeSlots = (usize, u32);

impl Site<'_> {
    fn find(&self, name: &str) -> Option<usize> {
        let position = |is_it: &dyn Fn(&str) -> bool| self.nodes.iter().position(|node| is_it(&node.name));
        let by_name =
            position(&|node| node == name).or_else(|| position(&|node| short_name(node) == short_name(name)));
        match by_name {
            None if is_this_host(name) => position(&is_this_host),
            found => found,
        }
    }
}

impl RankMap {
    /// Sets the number of ranks of each program that has none. `nodes`: those that the job may use.
    pub(crate) fn count_ranks(
        &self,
        job: &mut NewJobRequest,
        nodes: &[NodeRow],
        is_local: bool,
    ) -> Result<(), String> {
        let site = Site { nodes, request: &job.nodes.node_request, is_local };
        let others = job.other_programs.iter().map(|part| (part.ranks, part.cores));
        let first = job.ranks.unwrap_or(1) - others.clone().map(|(ranks, _)| ranks).sum::<u32>();
        let mut sizes: Vec<ProgramSize> = std::iter::once((first, job.options.cores)).chain(others).collect();
        let has_slots = !self.listed.is_empty()
            || self.per_host.is_some()
            || self.fills_slots
            || sizes.len() == 1 && !self.allocated.is_empty() && (!is_local || self.allocated.len() == 1);
        for (number, (ranks, cores)) in sizes.iter_mut().enumerate() {
            if has_slots && self.has_count.get(number) == Some(&false) {
                let slots = self.slots_of_program(number, *cores, site)?;
                if slots.is_empty() && self.fixed_per_host().is_some() && nodes.len() != 1 {
                    return Err(
                        "a number of ranks for each node needs the nodes: give -n, --nodes, -w or --host"
                            .to_owned(),
                    );
                }
                *ranks =
                    if slots.is_empty() { self.fixed_per_host().unwrap_or(1) } else { sum_slots(&slots) };
            }
        }
        let all = sizes.iter().fold(0u32, |sum, (ranks, _)| sum.saturating_add(*ranks));
        if all > COUNT_MAX {
            return Err(format!("the hosts have slots for more than {COUNT_MAX} ranks: give -n"));
        }
        // What cannot be placed is refused before anything is made.
        self.assign_nodes(&sizes, site)?;
        job.ranks = Some(all);
        job.other_programs.iter_mut().zip(&sizes[1..]).for_each(|(part, (ranks, _))| part.ranks = *ranks);
        Ok(())
    }

    /// Restricts a job's request to the nodes of its ranks, and returns their layout. Without one the scheduler places
    /// them: where there are no hosts, or where the job takes only a part of an allocation that others may be using.
    pub(crate) fn place_ranks(
        &self,
        record: &JobRecord,
        nodes: &[NodeRow],
        request: &mut NodeRequest,
    ) -> Result<Option<TaskRuns>, String> {
        let mut sizes: Vec<ProgramSize> = Vec::new();
        for subtask in record.subtasks.iter() {
            let number = args::program(subtask.args.iter()).0 as usize;
            sizes.resize(sizes.len().max(number + 1), (0, subtask.cores));
            sizes[number].0 += 1;
        }
        let (site, ranks) = (Site { nodes, request, is_local: false }, record.options.ranks);
        let slots = self.slots_of_program(0, record.options.cores, site)?;
        let is_exact = self.names_nodes() || ranks >= sum_slots(&slots);
        let node_of_rank = self.assign_nodes(&sizes, site)?;
        // Cores are taken one socket after another, unless the job gets all to choose from.
        request.exclusive |= self.spreads_over_sockets && !slots.is_empty();
        if !is_exact || !self.places_ranks || node_of_rank.len() != ranks as usize {
            let most = slots.iter().map(|(_, slots)| *slots).max().filter(|_| ranks <= sum_slots(&slots));
            request.ranks_per_node =
                self.fixed_per_host().or(most.filter(|_| self.places_ranks)).unwrap_or(0);
            return Ok(None);
        }
        check_nodes_suffice(record, &node_of_rank, nodes)?;
        // The layout counts nodes in the order of their first ranks. The other hosts follow as spares.
        let mut seen = BTreeSet::new();
        let used = node_of_rank.iter().map(|node| *node as usize).chain(slots.iter().map(|(node, _)| *node));
        request.only = used.filter(|node| seen.insert(*node)).map(|node| nodes[node].name.clone()).collect();
        Ok(Some(task_layout::runs_on_nodes(&node_of_rank)))
    }

    /// Whether the command line itself says which rank is on which node.
    #[must_use]
    pub(crate) fn names_nodes(&self) -> bool {
        !self.listed.is_empty() || self.order == RankOrder::ByNode
    }

    #[must_use]
    pub(crate) fn fixed_per_host(&self) -> Option<u32> {
        if let Some(RanksPerHost::Fixed(ranks)) = self.per_host { Some(ranks) } else { None }
    }

    /// The hosts of a program whose ranks have so many cores; empty in a cluster whose scheduler chooses them.
    fn slots_of_program(&self, number: usize, cores: u32, site: Site<'_>) -> Result<Vec<NodeSlots>, String> {
        let listed =
            self.listed.of_programs.get(number).filter(|own| !own.is_empty()).unwrap_or(&self.listed.all);
        let mut hosts: Vec<(usize, Option<u32>)> = Vec::new();
        let is_only_host = site.is_local && self.allocated.len() == 1;
        for HostSlots { name, slots } in listed.iter().filter(|host| site.request.allows_node(&host.name)) {
            let allocated = self.allocated.iter().find(|host| host.has_name(name));
            let only_host = allocated.filter(|_| is_only_host).map(|_| 0);
            let node = only_host.or(site.find(name)).ok_or_else(|| match site.is_local {
                true => format!(
                    "--host {name}: the job runs on this machine alone; --agent ssh starts other hosts"
                ),
                false => {
                    format!("--host {name}: the job has no such node in service; dcinfo lists the nodes")
                }
            })?;
            let slots = slots.map(|slots| if self.slots_are_cores { (slots / cores).max(1) } else { slots });
            hosts.push((node, slots.or(allocated.and_then(|host| host.slots).filter(|tasks| *tasks > 0))));
        }
        if hosts.is_empty() && !listed.is_empty() {
            return Err("-w or --exclude leaves a program none of its hosts: name others".to_owned());
        }
        if hosts.is_empty() {
            let find = |host: &HostSlots| {
                let node = if is_only_host { 0 } else { site.find(&host.name)? };
                Some((node, host.slots))
            };
            hosts.extend(self.allocated.iter().filter_map(find).filter(|(_, slots)| *slots != Some(0)));
        }
        if hosts.is_empty() && (site.is_local || self.per_host.is_some() && !site.request.only.is_empty()) {
            hosts.extend((0..site.nodes.len()).map(|node| (node, None)));
        }
        let slots_of = |(at, slots): (usize, Option<u32>)| {
            let node = &site.nodes[at];
            let fitting = (node.cores / cores).max(1);
            let slots = match self.per_host {
                Some(RanksPerHost::Fixed(ranks)) => ranks,
                Some(RanksPerHost::EachCore(ranks)) => ranks.saturating_mul(node.cores.max(1)),
                Some(RanksPerHost::LikeThisMachine { ranks, cores }) if cores == node.cores => ranks,
                Some(RanksPerHost::LikeThisMachine { .. }) => {
                    return Err(format!(
                        "--map-by: sockets are counted on this machine, and {} has other cores: give ppr:N:node",
                        node.name
                    ));
                }
                None if cores == 1 || self.slots_may_exceed_cores => slots.unwrap_or(fitting),
                None => slots.unwrap_or(fitting).min(fitting),
            };
            Ok((at, slots))
        };
        hosts.into_iter().map(slots_of).collect()
    }

    /// Obeys `--nooversubscribe` where the scheduler chooses the nodes, each of which has a slot for each core.
    fn check_cluster_suffices(&self, sizes: &[ProgramSize], site: Site<'_>) -> Result<(), String> {
        let needed: u64 = sizes.iter().map(|(ranks, cores)| u64::from(*ranks) * u64::from(*cores)).sum();
        let cores: u64 = site.nodes.iter().map(|node| u64::from(node.cores)).sum();
        if self.forbids_oversubscription && needed > cores {
            return Err(format!(
                "--nooversubscribe: the ranks need {needed} cores, and the nodes have {cores}: lower -n"
            ));
        }
        Ok(())
    }

    /// The index of each rank's node; empty if there are no hosts.
    fn assign_nodes(&self, sizes: &[ProgramSize], site: Site<'_>) -> Result<Vec<u32>, String> {
        let (mut node_of_rank, mut used_cores) = (Vec::new(), vec![0u32; site.nodes.len()]);
        for (number, &(ranks, cores)) in sizes.iter().enumerate() {
            let slots = self.slots_of_program(number, cores, site)?;
            if slots.is_empty() {
                self.check_cluster_suffices(sizes, site)?;
                let needs_hosts = self.order == RankOrder::ByNode
                    || self.per_host.is_some() && self.fixed_per_host().is_none();
                return match needs_hosts {
                    true => Err("--map-by needs hosts: give --host or --hostfile, or run it in a batch job"
                        .to_owned()),
                    false => Ok(Vec::new()),
                };
            }
            // As in Open MPI, a number of ranks for each host is that of each program.
            let is_for_each = self.per_host.is_some() && self.order != RankOrder::InTurn;
            let has_own = self.listed.of_programs.get(number).is_some_and(|own| !own.is_empty());
            let taken = |node: usize| if is_for_each { 0 } else { used_cores[node].div_ceil(cores) };
            let free: Vec<NodeSlots> =
                slots.iter().map(|(node, slots)| (*node, slots.saturating_sub(taken(*node)))).collect();
            if (self.forbids_oversubscription || is_for_each) && ranks > sum_slots(&free) {
                return Err(format!(
                    "{ranks} ranks, and the hosts have free slots for {}: lower -n, or allow more ranks on a host",
                    sum_slots(&free)
                ));
            }
            let (first, before) = (node_of_rank.len(), if has_own { 0 } else { node_of_rank.len() });
            match self.order {
                RankOrder::InTurn => {
                    node_of_rank.extend(each_slot(&slots).cycle().skip(before).take(ranks as usize))
                }
                RankOrder::BySlot => {
                    node_of_rank.extend(each_slot(&with_overflow(free, ranks)).take(ranks as usize))
                }
                RankOrder::ByNode => node_of_rank.extend(round_robin(free, ranks)),
            }
            for node in &node_of_rank[first..] {
                used_cores[*node as usize] = used_cores[*node as usize].saturating_add(cores);
            }
        }
        Ok(node_of_rank)
    }
}

fn sum_slots(slots: &[NodeSlots]) -> u32 {
    slots.iter().fold(0, |sum, (_, slots)| sum.saturating_add(*slots))
}

/// The node of each slot.
fn each_slot(slots: &[NodeSlots]) -> impl Iterator<Item = u32> + Clone {
    slots.iter().flat_map(|(node, slots)| std::iter::repeat_n(*node as u32, *slots as usize))
}

/// Adds the slots that are missing for these ranks, evenly and from the first host on.
fn with_overflow(mut slots: Vec<NodeSlots>, ranks: u32) -> Vec<NodeSlots> {
    let (missing, hosts) = (ranks.saturating_sub(sum_slots(&slots)), slots.len() as u32);
    (0..)
        .zip(&mut slots)
        .for_each(|(at, (_, slots))| *slots += missing / hosts + u32::from(at < missing % hosts));
    slots
}

/// Deals ranks to the hosts that have slots left. If the slots are too few, they do not count.
fn round_robin(mut slots: Vec<NodeSlots>, ranks: u32) -> Vec<u32> {
    if ranks > sum_slots(&slots) {
        slots.iter_mut().for_each(|(_, slots)| *slots = ranks);
    }
    let mut nodes = Vec::new();
    while nodes.len() < ranks as usize {
        slots.retain(|(_, slots)| *slots > 0);
        nodes.extend(slots.iter().map(|(node, _)| *node as u32));
        slots.iter_mut().for_each(|(_, slots)| *slots -= 1);
    }
    nodes.truncate(ranks as usize);
    nodes
}

/// Refuses a layout that a node can never hold: the job would wait for ever.
fn check_nodes_suffice(record: &JobRecord, node_of_rank: &[u32], nodes: &[NodeRow]) -> Result<(), String> {
    let mem_bytes = record.subtasks.iter().map(|subtask| subtask.mem_bytes).max().unwrap_or(0);
    let mut ranks_on: BTreeMap<u32, u32> = BTreeMap::new();
    for (subtask, at) in record.subtasks.iter().zip(node_of_rank) {
        let (node, ranks) = (&nodes[*at as usize], ranks_on.entry(*at).or_default());
        *ranks += 1;
        let lacks_devices =
            |(kind, each): (&str, u32)| each.saturating_mul(*ranks) > node.resources.get(kind).unwrap_or(0);
        let lacking = [
            (subtask.cores > node.cores, "cores (-c, PE)"),
            (mem_bytes.saturating_mul((*ranks).into()) > node.memory_bytes, "memory (--mem)"),
            (record.options.resources.iter().any(lacks_devices), "devices (--gpus, --gres)"),
        ];
        if let Some((_, what)) = lacking.iter().find(|(lacks, _)| *lacks) {
            return Err(format!(
                "{} has too few {what} for its ranks: ask for less, or give it fewer",
                node.name
            ));
        }
    }
    Ok(())
}
