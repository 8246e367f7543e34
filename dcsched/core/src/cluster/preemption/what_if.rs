//! Whether a pending job could start if some cores were free. The cores are released temporarily and the placement code
//! is asked, so the answer obeys every rule that a scheduling pass does.

use crate::cluster::scheduling::free_nodes::NodeOfferMode;
use crate::cluster::scheduling::gang::slots_of;
use crate::cluster::scheduling::unequal_nodes::LayoutSearch;
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{JobId, NodeId, Tables};
use dc_job::cost::mul_div;
use dc_job::job::{CoreDemand, Job};
use dc_model::cluster::NodeRequest;
use std::collections::BTreeMap;

/// Cores of one node that a running job would release.
#[derive(Clone, Debug)]
pub(super) struct ReleasableCores {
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
pub(super) struct TrialSlot {
    pub takes: ResourceAmount,
    /// How many cores that the job may use would stay free.
    pub spare_cores: u32,
}

pub(super) type TrialPlacement = BTreeMap<NodeId, TrialSlot>;

pub(super) fn placed_cores(slots: &TrialPlacement) -> u64 {
    slots.values().map(|slot| u64::from(slot.takes.cores)).sum()
}

impl Tables {
    fn trial_resources_by_node(&self, id: JobId) -> Option<Vec<(NodeId, ResourceAmount)>> {
        if let Some(mut fewest) = self.shape_demand(id) {
            let mut by_node = Vec::new();
            fewest.request.prefers_most_nodes = false;
            let mut scan_budget = u32::MAX;
            let shape = self.shape_on_free_nodes(id, &fewest, &mut scan_budget)?;
            for holding in self.pick_holdings(id, &fewest, &shape) {
                let cores = match shape.iter().find(|part| part.node == holding.node) {
                    Some(part) => part.cores,
                    None => 0,
                };
                let takes = ResourceAmount::from_devices(cores, holding.share.mem_bytes, &holding.devices);
                by_node.push((holding.node, takes));
            }
            return Some(by_node);
        }
        let job = self.decoded_job(id)?;
        let request = &self.jobs[id].resource_request.nodes;
        let mem_bytes = self.trial_memory_bytes(id, job, request);
        let slots = if job.spec().is_gang() {
            self.trial_gang_slots(id, job, request)?
        } else {
            self.trial_subtask_slots(id, job, request, mem_bytes)?
        };
        let mut takes = self.takes_of_ranks(id, mem_bytes, &slots);
        if request.exclusive {
            for (node, take) in &mut takes {
                take.cores = self.nodes[*node].cores.core_count();
            }
        }
        // No victim stops for cores that the job's limits would not let it take.
        if self.exceeded_resource(id, &takes).is_some() {
            if job.spec().is_gang() {
                return None;
            }
            let counts: Vec<usize> = (1..=takes.len()).collect();
            let allowed =
                counts.partition_point(|count| self.exceeded_resource(id, &takes[..*count]).is_none());
            takes.truncate(allowed);
        }
        Some(takes)
    }

    /// The memory that victims must free for each rank. It is that of the largest subtask, which the placement tries
    /// first, unless too few nodes have that beside the cores of the next subtask.
    fn trial_memory_bytes(&self, id: JobId, job: &Job, request: &NodeRequest) -> u64 {
        let largest_bytes = job.max_need().mem_bytes;
        let Some(next) = self.jobs.live(id).and_then(|live| live.demand_with_less_memory()) else {
            return largest_bytes;
        };
        let mut missing_nodes = self.nodes_needed(id);
        for (&node, live) in self.nodes.all_live() {
            if live.cores.core_count() >= next.piece
                && live.cores.memory_bytes() >= largest_bytes
                && self.is_node_usable(node)
                && self.is_node_eligible(id, request, node)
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
        &self,
        id: JobId,
        job: &Job,
        request: &NodeRequest,
    ) -> Option<Vec<(NodeId, u32, u32)>> {
        if job.spec().cpu_map().is_none()
            && let Some(slots) = self.trial_on_first_nodes(id, job, request)
        {
            return Some(slots);
        }
        let mut scan_budget = u32::MAX;
        let fewest = LayoutSearch::new(self).shape_to_wait_for(id, request).or_else(|| job.gang_shape())?;
        let (_, nodes) = LayoutSearch::new(self).search_gang_layout(id, request, fewest, &mut scan_budget)?;
        Some(slots_of(&nodes))
    }

    fn trial_on_first_nodes(
        &self,
        id: JobId,
        job: &Job,
        request: &NodeRequest,
    ) -> Option<Vec<(NodeId, u32, u32)>> {
        let mut scan_budget = u32::MAX;
        let shared = self.oversubscribed_layout(id, request);
        let (request, spread) = match &shared {
            Some((spread, request)) => (request, Some(spread.clone())),
            None => (request, LayoutSearch::new(self).shape_to_wait_for(id, request)),
        };
        let Some(spread) = spread else {
            let demand = job.core_demand();
            let nodes = self.offered_nodes(id, request, demand, NodeOfferMode::BestFit, &mut scan_budget);
            return Some(vec![(*nodes.first()?, job.gang_size()?, demand.piece)]);
        };
        let wanted = spread.rank_count();
        let slots = self.distribute_ranks(id, request, spread, &mut scan_budget);
        let placed: u32 = slots.iter().map(|(_, ranks, _)| ranks).sum();
        if placed == wanted { Some(slots) } else { None }
    }

    /// Simulates placing as many of a job's independent subtasks as fit. Returns each node with its rank and core
    /// counts.
    fn trial_subtask_slots(
        &self,
        id: JobId,
        job: &Job,
        request: &NodeRequest,
        mem_bytes: u64,
    ) -> Option<Vec<(NodeId, u32, u32)>> {
        let node_shares = &self.jobs[id].live.node_shares;
        let demand = CoreDemand { piece_mem_bytes: mem_bytes, ..job.core_demand() };
        let mut scan_budget = u32::MAX;
        let mut nodes = self.offered_nodes(id, request, demand, NodeOfferMode::All, &mut scan_budget);
        if request.nodes_max > 0 {
            let (known, mut new): (Vec<_>, Vec<_>) =
                nodes.into_iter().partition(|node| node_shares.cores_on(*node) > 0);
            new.truncate(request.nodes_max.saturating_sub(node_shares.node_count()) as usize);
            nodes = known;
            nodes.extend(new);
        }
        let nodes_min =
            if node_shares.is_empty() { request.nodes_min.min(self.nodes_needed(id)) as usize } else { 0 };
        if nodes.len() < nodes_min {
            return None;
        }
        let piece = demand.piece.max(1);
        let eligibility = self.pass.eligibility()?;
        let runs_left = if self.is_scheduled_per_task(id) { eligibility.left.runs } else { u64::MAX };
        let allowed =
            runs_left.min(self.fit_count_in_limits(id, *nodes.first()?, demand.piece_mem_bytes, 1).into());
        let mut left =
            demand.cores.div_ceil(piece.into()).min(eligibility.left.cores / u64::from(piece)).min(allowed);
        let mut slots = Vec::new();
        for (at, &node) in nodes.iter().enumerate() {
            let for_others = nodes_min.saturating_sub(at + 1) as u64;
            let wanted = left.saturating_sub(for_others).max(left.min(1));
            let fitting = self.available_cores(id, request, node, demand) / piece;
            let ranks = wanted.min(fitting.into()) as u32;
            if ranks > 0 {
                let cores = match LayoutSearch::new(self).mapped_subtasks_on(id, request, node, demand, ranks)
                {
                    Some(placed) => placed.cores,
                    None => ranks * piece,
                };
                slots.push((node, ranks, cores));
            }
            left -= u64::from(ranks);
        }
        Some(slots)
    }
}

/// Where the job being scheduled would run if these cores were free; empty if nowhere.
pub(super) fn simulate_placement<'a>(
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
    let mut choices = tables.constraint_choices(id).into_iter();
    let mut slots = TrialPlacement::new();
    loop {
        tables.pass.try_constraint_choice(id, choices.next());
        for (node, takes) in tables.trial_resources_by_node(id).unwrap_or_default() {
            let spare_cores = tables.free_cores_for(id, node).saturating_sub(takes.cores);
            slots.insert(node, TrialSlot { takes, spare_cores });
        }
        if !slots.is_empty() || choices.len() == 0 {
            break;
        }
    }
    tables.pass.clear_constraint_choice();
    slots
}
