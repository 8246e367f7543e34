//! Whether a pending job could start if some cores were free. The cores are released temporarily and the placement code
//! is asked, so the answer obeys every rule that a scheduling pass does.

use crate::cluster::planning::demand::features::constraint_choices;
use crate::cluster::planning::demand::held_resources::is_scheduled_per_task;
use crate::cluster::planning::demand::node_fit::{is_node_eligible, nodes_needed};
use crate::cluster::planning::demand::shape::shape_demand;
use crate::cluster::planning::placement::free_nodes::{NodeOfferMode, offered_nodes};
use crate::cluster::planning::placement::gang::{distribute_ranks, oversubscribed_layout, slots_of};
use crate::cluster::planning::placement::node_fit::available_cores;
use crate::cluster::planning::placement::shape::{pick_holdings, shape_on_free_nodes};
use crate::cluster::planning::placement::unequal_nodes::LayoutSearch;
use crate::cluster::planning::rules::eligibility::free_cores_for;
use crate::cluster::planning::rules::turn_limits::{exceeded_resource, fit_count_in_limits, takes_of_ranks};
use dc_job::cost::mul_div;
use dc_job::job::{CoreDemand, Job};
use dc_model::cluster::NodeRequest;
use dc_model::{JobId, NodeId};
use dcsched_fit::ResourceAmount;
use dcsched_state::Tables;
use std::collections::BTreeMap;

/// Cores of one node that a running job would release.
#[derive(Clone, Debug)]
pub(crate) struct ReleasableCores {
    pub job: JobId,
    pub node: NodeId,
    pub cores: Vec<u32>,
    /// The number of the node share or allocation that the cores belong to.
    pub share_number: u32,
    pub share_core_count: usize,
    /// The share's memory is free when all its cores are, unless each core has its part of it.
    pub share_mem_bytes: u64,
    pub has_memory_per_core: bool,
}

impl ReleasableCores {
    /// The memory of the share that is free once this many of its cores are. Differences of these totals add up to
    /// every byte.
    fn free_bytes_at(&self, free_cores: usize) -> u64 {
        mul_div(self.share_mem_bytes, free_cores as u64, self.share_core_count as u64)
    }
}

/// One node of a simulated placement of a pending job.
pub(crate) struct TrialSlot {
    pub takes: ResourceAmount,
    /// How many cores that the job may use would stay free.
    pub spare_cores: u32,
}

pub(crate) type TrialPlacement = BTreeMap<NodeId, TrialSlot>;

pub(crate) fn placed_cores(slots: &TrialPlacement) -> u64 {
    slots.values().map(|slot| u64::from(slot.takes.cores)).sum()
}

fn trial_resources_by_node(tables: &Tables, id: JobId) -> Option<Vec<(NodeId, ResourceAmount)>> {
    if let Some(mut fewest) = shape_demand(tables, id) {
        let mut by_node = Vec::new();
        fewest.request.prefers_most_nodes = false;
        let mut scan_budget = u32::MAX;
        let shape = shape_on_free_nodes(tables, id, &fewest, &mut scan_budget)?;
        for holding in pick_holdings(tables, id, &fewest, &shape) {
            let cores = match shape.iter().find(|part| part.node == holding.node) {
                Some(part) => part.cores,
                None => 0,
            };
            let takes = ResourceAmount::from_devices(cores, holding.share.mem_bytes, &holding.devices);
            by_node.push((holding.node, takes));
        }
        return Some(by_node);
    }
    let job = tables.decoded_job(id)?;
    let request = &tables.jobs[id].resource_request.nodes;
    let mem_bytes = trial_memory_bytes(tables, id, job, request);
    let slots = if job.spec().is_gang() {
        trial_gang_slots(tables, id, job, request)?
    } else {
        trial_subtask_slots(tables, id, job, request, mem_bytes)?
    };
    let mut takes = takes_of_ranks(tables, id, mem_bytes, &slots);
    if request.exclusive {
        for (node, take) in &mut takes {
            take.cores = tables.nodes[*node].cores.core_count();
        }
    }
    // No victim stops for cores that the job's limits would not let it take.
    if exceeded_resource(tables, id, &takes).is_some() {
        if job.spec().is_gang() {
            return None;
        }
        let counts: Vec<usize> = (1..=takes.len()).collect();
        let allowed =
            counts.partition_point(|count| exceeded_resource(tables, id, &takes[..*count]).is_none());
        takes.truncate(allowed);
    }
    Some(takes)
}

/// The memory that victims must free for each rank. It is that of the largest subtask, which the placement tries
/// first, unless too few nodes have that beside the cores of the next subtask.
fn trial_memory_bytes(tables: &Tables, id: JobId, job: &Job, request: &NodeRequest) -> u64 {
    let largest_bytes = job.max_need().mem_bytes;
    let Some(next) = tables.jobs.live(id).and_then(|live| live.demand_with_less_memory()) else {
        return largest_bytes;
    };
    let mut missing_nodes = nodes_needed(tables, id);
    for (&node, live) in tables.nodes.all_live() {
        if live.cores.core_count() >= next.piece
            && live.cores.memory_bytes() >= largest_bytes
            && tables.is_node_usable(node)
            && is_node_eligible(tables, id, request, node)
        {
            missing_nodes -= 1;
        }
        if missing_nodes == 0 {
            return largest_bytes;
        }
    }
    next.piece_mem_bytes
}

/// Simulates placing an MPI job with the fewest ranks that it can start with. Returns each node with its rank and
/// core counts.
fn trial_gang_slots(
    tables: &Tables,
    id: JobId,
    job: &Job,
    request: &NodeRequest,
) -> Option<Vec<(NodeId, u32, u32)>> {
    if job.spec().cpu_map().is_none()
        && let Some(slots) = trial_on_first_nodes(tables, id, job, request)
    {
        return Some(slots);
    }
    let mut scan_budget = u32::MAX;
    let fewest = LayoutSearch::new(tables).shape_to_wait_for(id, request).or_else(|| job.gang_shape())?;
    let (_, nodes) = LayoutSearch::new(tables).search_gang_layout(id, request, fewest, &mut scan_budget)?;
    Some(slots_of(&nodes))
}

fn trial_on_first_nodes(
    tables: &Tables,
    id: JobId,
    job: &Job,
    request: &NodeRequest,
) -> Option<Vec<(NodeId, u32, u32)>> {
    let mut scan_budget = u32::MAX;
    let shared = oversubscribed_layout(tables, id, request);
    let (request, spread) = match &shared {
        Some((spread, request)) => (request, Some(spread.clone())),
        None => (request, LayoutSearch::new(tables).shape_to_wait_for(id, request)),
    };
    let Some(spread) = spread else {
        let demand = job.core_demand();
        let nodes = offered_nodes(tables, id, request, demand, NodeOfferMode::BestFit, &mut scan_budget);
        return Some(vec![(*nodes.first()?, job.gang_size()?, demand.piece)]);
    };
    let wanted = spread.rank_count();
    let slots = distribute_ranks(tables, id, request, spread, &mut scan_budget);
    let placed: u32 = slots.iter().map(|(_, ranks, _)| ranks).sum();
    if placed == wanted { Some(slots) } else { None }
}

/// Simulates placing as many of a job's independent subtasks as fit. Returns each node with its rank and core
/// counts.
fn trial_subtask_slots(
    tables: &Tables,
    id: JobId,
    job: &Job,
    request: &NodeRequest,
    mem_bytes: u64,
) -> Option<Vec<(NodeId, u32, u32)>> {
    let node_shares = &tables.jobs[id].live.node_shares;
    let demand = CoreDemand { piece_mem_bytes: mem_bytes, ..job.core_demand() };
    let mut scan_budget = u32::MAX;
    let mut nodes = offered_nodes(tables, id, request, demand, NodeOfferMode::All, &mut scan_budget);
    if request.nodes_max > 0 {
        let (known, mut new): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| node_shares.cores_on(*node) > 0);
        new.truncate(request.nodes_max.saturating_sub(node_shares.node_count()) as usize);
        nodes = known;
        nodes.extend(new);
    }
    let nodes_min =
        if node_shares.is_empty() { request.nodes_min.min(nodes_needed(tables, id)) as usize } else { 0 };
    if nodes.len() < nodes_min {
        return None;
    }
    let piece = demand.piece.max(1);
    let eligibility = tables.pass.eligibility()?;
    let runs_left = if is_scheduled_per_task(tables, id) { eligibility.left.runs } else { u64::MAX };
    let allowed =
        runs_left.min(fit_count_in_limits(tables, id, *nodes.first()?, demand.piece_mem_bytes, 1).into());
    let mut left =
        demand.cores.div_ceil(piece.into()).min(eligibility.left.cores / u64::from(piece)).min(allowed);
    let mut slots = Vec::new();
    for (at, &node) in nodes.iter().enumerate() {
        let for_others = nodes_min.saturating_sub(at + 1) as u64;
        let wanted = left.saturating_sub(for_others).max(left.min(1));
        let fitting = available_cores(tables, id, request, node, demand) / piece;
        let ranks = wanted.min(fitting.into()) as u32;
        if ranks > 0 {
            let cores = match LayoutSearch::new(tables).mapped_subtasks_on(id, request, node, demand, ranks) {
                Some(placed) => placed.cores,
                None => ranks * piece,
            };
            slots.push((node, ranks, cores));
        }
        left -= u64::from(ranks);
    }
    Some(slots)
}

/// Where the job being scheduled would run if these cores were free; empty if nowhere.
pub(crate) fn simulate_placement<'a>(
    tables: &mut Tables,
    id: JobId,
    pieces: impl Iterator<Item = &'a ReleasableCores>,
) -> TrialPlacement {
    let mut saved = BTreeMap::new();
    let mut freed_of_shares = BTreeMap::new();
    let mut freed_of_jobs = BTreeMap::new();
    for piece in pieces {
        let ReleasableCores { job, node, .. } = *piece;
        let cores_of_job = match tables.allocation_cores_on(job, node) {
            0 => tables.cores_on(job, node),
            cores => cores,
        };
        let Some(live) = tables.nodes.live_mut(node) else { continue };
        saved.entry(node).or_insert_with(|| (live.cores.clone(), live.jobs.clone()));
        let freed_of_share = freed_of_shares.entry((job, node, piece.share_number)).or_insert(0);
        let freed_before = *freed_of_share;
        *freed_of_share += piece.cores.len();
        let freed_bytes = if piece.has_memory_per_core {
            piece.free_bytes_at(*freed_of_share) - piece.free_bytes_at(freed_before)
        } else if *freed_of_share == piece.share_core_count {
            piece.share_mem_bytes
        } else {
            0
        };
        live.cores.release(&piece.cores, freed_bytes);
        let freed_of_job = freed_of_jobs.entry((node, job)).or_insert(0);
        *freed_of_job += piece.cores.len() as u32;
        if *freed_of_job == cores_of_job {
            live.jobs.remove(&job);
        }
    }
    for &node in saved.keys() {
        tables.update_free_node(node);
    }
    tables.pass.set_cores_freed_in_trial(freed_of_jobs);
    let slots = place_on_free_cores(tables, id);
    tables.pass.set_cores_freed_in_trial(BTreeMap::new());
    for (node, (cores, jobs)) in saved {
        let live = &mut tables.nodes[node];
        live.cores = cores;
        live.jobs = jobs;
        tables.update_free_node(node);
    }
    slots
}

/// Simulates a job's placement with each choice of its constraint, until one succeeds.
fn place_on_free_cores(tables: &mut Tables, id: JobId) -> TrialPlacement {
    let mut choices = constraint_choices(tables, id).into_iter();
    let mut slots = TrialPlacement::new();
    loop {
        tables.pass.try_constraint_choice(id, choices.next());
        for (node, takes) in trial_resources_by_node(tables, id).unwrap_or_default() {
            let spare_cores = free_cores_for(tables, id, node).saturating_sub(takes.cores);
            slots.insert(node, TrialSlot { takes, spare_cores });
        }
        if !slots.is_empty() || choices.len() == 0 {
            break;
        }
    }
    tables.pass.clear_constraint_choice();
    slots
}
