//! Whether a pending job could start if some cores were free. The cores are released temporarily and the placement code
//! is asked, so the answer obeys every rule that a scheduling pass does.

use crate::cluster::Placement;
use crate::cluster::Tables;
use crate::cluster::scheduling::free_nodes::NodeOfferMode;
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{JobId, NodeId};
use dc_job::cost::mul_div;
use dc_job::job::{CoreDemand, Job};
use dc_model::cluster::{NodeHolding, NodeRequest};
use std::collections::BTreeMap;

/// Cores of one node that a running job would release.
#[derive(Clone, Debug)]
pub(crate) struct ReleasableCores {
    pub job: JobId,
    pub node: NodeId,
    pub cores: Vec<u32>,
    /// Number, core count and memory of the node share that the cores belong to. The memory is free when all its cores
    /// are, unless each core has its part of it.
    pub node_share: (u32, usize, u64),
    pub has_memory_per_core: bool,
}

/// A simulated placement of a pending job: for each node, what the job would take, and how many cores that it may use
/// would stay free.
pub(crate) type TrialPlacement = BTreeMap<NodeId, (ResourceAmount, u32)>;

pub(crate) fn placed_cores(slots: &TrialPlacement) -> u64 {
    slots.values().map(|(takes, _)| u64::from(takes.cores)).sum()
}

impl Placement<'_> {
    fn trial_resources_by_node(self, id: JobId) -> Option<Vec<(NodeId, ResourceAmount)>> {
        let all_of =
            |node: NodeId| self.tables.nodes.live.get(&node).map_or(0, |live| live.cores.core_count());
        let take = |node: NodeId, cores: u32, mem_bytes: u64, ranks: u32| {
            let mut takes = self.needed_resources(id, mem_bytes, ranks);
            takes.cores = cores;
            (node, takes)
        };
        if let Some(mut fewest) = self.shape_demand(id) {
            fewest.request.prefers_most_nodes = false;
            let shape = self.shape_on_free_nodes(id, &fewest, &mut { u32::MAX })?;
            let takes = |it: NodeHolding| {
                let cores = shape.iter().find(|shape| shape.node == it.node).map_or(0, |shape| shape.cores);
                (it.node, ResourceAmount::from_devices(cores, it.share.mem_bytes, &it.devices))
            };
            return Some(self.pick_holdings(id, &fewest, &shape).into_iter().map(takes).collect());
        }
        let (job, request) = (
            self.tables.jobs.live.get(&id)?.job.as_deref()?,
            &self.tables.durable.jobs.get(&id)?.resource_request.nodes,
        );
        let slots = if job.spec().is_gang() {
            self.trial_gang_slots(id, job, request)?
        } else {
            self.trial_subtask_slots(id, job, request)?
        };
        let slot = |(node, ranks, cores): (NodeId, u32, u32)| {
            let cores = if request.exclusive { all_of(node) } else { cores };
            take(node, cores, job.max_need().mem_bytes.saturating_mul(ranks.into()), ranks)
        };
        Some(slots.into_iter().map(slot).collect())
    }

    /// Simulates placing an MPI job with the fewest ranks that it can start with. Returns each node with its rank and
    /// core counts.
    fn trial_gang_slots(
        self,
        id: JobId,
        job: &Job,
        request: &NodeRequest,
    ) -> Option<Vec<(NodeId, u32, u32)>> {
        let (scan_budget, shared) = (&mut { u32::MAX }, self.oversubscribed_layout(id, request));
        let (request, spread) = match &shared {
            Some((spread, request)) => (request, Some(spread.clone())),
            None => (request, job.min_shape()),
        };
        let Some(spread) = spread else {
            let node = *self
                .offered_nodes(id, request, job.core_demand(), NodeOfferMode::BestFit, scan_budget)
                .first()?;
            return Some(vec![(node, job.gang_size()?, job.core_demand().piece)]);
        };
        let ranks = spread.rank_count();
        let slots = self.distribute_ranks(id, request, spread, scan_budget);
        (slots.iter().map(|(_, ranks, _)| ranks).sum::<u32>() == ranks).then_some(slots)
    }

    /// Simulates placing as many of a job's independent subtasks as fit. Returns each node with its rank and core
    /// counts.
    fn trial_subtask_slots(
        self,
        id: JobId,
        job: &Job,
        request: &NodeRequest,
    ) -> Option<Vec<(NodeId, u32, u32)>> {
        let (node_shares, demand) = (&self.tables.jobs.live.get(&id)?.node_shares, job.core_demand());
        let demand = CoreDemand { piece_mem_bytes: job.max_need().mem_bytes, ..demand };
        let mut nodes = self.offered_nodes(id, request, demand, NodeOfferMode::All, &mut { u32::MAX });
        if request.nodes_max > 0 {
            let (known, new): (Vec<_>, Vec<_>) =
                nodes.into_iter().partition(|node| node_shares.cores_on(*node) > 0);
            nodes = known
                .into_iter()
                .chain(
                    new.into_iter().take(request.nodes_max.saturating_sub(node_shares.node_count()) as usize),
                )
                .collect();
        }
        let nodes_min =
            if node_shares.is_empty() { request.nodes_min.min(self.nodes_needed(id)) as usize } else { 0 };
        let (piece, eligibility, mut slots) =
            (demand.piece.max(1), self.tables.pass.eligibility?, Vec::new());
        let runs_left =
            if self.tables.queues().is_scheduled_per_task(id) { eligibility.runs_left } else { u64::MAX };
        let allowed = runs_left.min(self.tables.queues().fit_count_in_gpu_limit(id, 1).into());
        let mut left =
            demand.cores.div_ceil(piece.into()).min(eligibility.cores_left / u64::from(piece)).min(allowed);
        for (at, node) in nodes.iter().enumerate() {
            let for_others = nodes_min.saturating_sub(at + 1) as u64;
            let ranks = left.saturating_sub(for_others).max(left.min(1));
            let ranks = ranks.min((self.available_cores(id, request, *node, demand) / piece).into()) as u32;
            slots.extend((ranks > 0).then_some((*node, ranks, ranks * piece)));
            left -= u64::from(ranks);
        }
        (nodes.len() >= nodes_min).then_some(slots)
    }
}

/// Where the job being scheduled would run if these cores were free; empty if nowhere.
pub(crate) fn simulate_placement<'a>(
    tables: &mut Tables,
    id: JobId,
    pieces: impl Iterator<Item = &'a ReleasableCores>,
) -> TrialPlacement {
    let (mut saved, mut of_parts, mut of_jobs) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
    for ReleasableCores { job, node, cores, node_share, has_memory_per_core } in pieces {
        let (node_share, part_cores, memory_bytes) = node_share;
        let all = match tables.allocations().allocation_cores_on(*job, *node) {
            0 => tables.jobs().cores_on(*job, *node),
            cores => cores,
        } as usize;
        let Some(live) = tables.nodes.live.get_mut(node) else { continue };
        saved.entry(*node).or_insert_with(|| (live.cores.clone(), live.jobs.clone()));
        let [of_part, of_job] =
            [of_parts.entry((job, node, node_share)).or_insert(0), of_jobs.entry((job, node)).or_insert(0)];
        (*of_part, *of_job) = (*of_part + cores.len(), *of_job + cores.len());
        let freed_bytes = match has_memory_per_core {
            // A difference of totals, so that all cores together free every byte.
            true => {
                let freed_by = |cores: usize| mul_div(*memory_bytes, cores as u64, *part_cores as u64);
                freed_by(*of_part) - freed_by(*of_part - cores.len())
            }
            false => *memory_bytes * u64::from(of_part == part_cores),
        };
        live.cores.release(cores, freed_bytes);
        if *of_job == all {
            live.jobs.remove(job);
        }
    }
    saved.keys().for_each(|node| tables.update_free_node(*node));
    let (mut choices, mut slots) = (tables.rules().constraint_choices(id).into_iter(), TrialPlacement::new());
    loop {
        tables.pass.constraint_choice = choices.next().map(|choice| (id, choice));
        for (node, takes) in tables.placement().trial_resources_by_node(id).unwrap_or_default() {
            let spare = tables.placement().free_cores_for(id, node).saturating_sub(takes.cores);
            slots.insert(node, (takes, spare));
        }
        if !slots.is_empty() || choices.len() == 0 {
            break;
        }
    }
    tables.pass.constraint_choice = None;
    for (node, (cores, jobs)) in saved {
        tables.nodes.live.entry(node).and_modify(|live| (live.cores, live.jobs) = (cores, jobs));
        tables.update_free_node(node);
    }
    slots
}
