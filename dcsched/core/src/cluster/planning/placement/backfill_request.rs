//! What a pending job needs of the nodes that backfill could reserve, and how it fits on them at a given time.

use super::backfill::WholeJobRequest;
use super::backfill_candidate::BackfillCandidate;
use super::gres::ranks_per_piece;
use crate::cluster::planning::demand::node_fit::node_eligibility;
use crate::cluster::planning::rules::core_caps::core_caps;
use crate::cluster::planning::rules::eligibility::needed_resources;
use crate::cluster::planning::rules::site_rules::is_always_closed;
use crate::cluster::planning::rules::turn_limits::capacity_of;
use dc_job::node_pool::NodeCorePool;
use dc_model::cluster::NodeRequest;
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::{ResourceAmount, ShapeDemand, ShapeLimits, choose_shape};
use dcsched_state::{ExpectedReleases, JobEligibility, Tables};

/// What a pending job needs, as input for computing its backfill reservation.
pub(crate) struct BackfillRequest<'a> {
    pub request: &'a NodeRequest,
    pub whole: WholeJobRequest,
    /// Memory and devices for each of [`WholeJobRequest::ranks`]; without ranks, for each node.
    pub per_rank: ResourceAmount,
    /// Takes the place of the two above for a script.
    pub shape: Option<ShapeDemand>,
    pub limits: ShapeLimits<'a>,
}

/// Fits a shape onto the candidate nodes at time `at`, like [`BackfillRequest::fit_on_nodes_at`].
fn fit_shape_at<'a>(
    demand: &ShapeDemand,
    limits: &ShapeLimits<'_>,
    candidates: &'a [BackfillCandidate<'a>],
    at: Tick,
) -> Option<Vec<(&'a BackfillCandidate<'a>, ResourceAmount)>> {
    let offers: Vec<_> =
        candidates.iter().filter_map(|candidate| candidate.useful_offer_at(demand, at)).collect();
    let shape = choose_shape(&demand.as_of(at), &offers, limits)?;
    let mut slots = Vec::with_capacity(shape.len());
    let mut later = candidates.iter();
    for part in shape {
        let candidate = later.find(|candidate| candidate.node == part.node)?;
        let amount = if demand.request.is_exclusive {
            candidate.capacity()
        } else {
            // A job without a request needs some memory too.
            ResourceAmount::new(part.cores, part.mem_bytes.max(1), &part.gres)
        };
        slots.push((candidate, amount));
    }
    Some(slots)
}

impl BackfillRequest<'_> {
    /// Fits the job onto the first candidate nodes that have capacity at time `at`. Returns what it would take of each,
    /// or `None` if they are not enough.
    pub fn fit_on_nodes_at<'a>(
        &self,
        candidates: &'a [BackfillCandidate<'a>],
        at: Tick,
    ) -> Option<Vec<(&'a BackfillCandidate<'a>, ResourceAmount)>> {
        let Self { request, whole, per_rank, shape, limits } = self;
        if let Some(demand) = shape {
            return fit_shape_at(demand, limits, candidates, at);
        }
        let mut left = whole.ranks.clone();
        let mut slots = Vec::new();
        let per_node = if request.ranks_per_node > 0 { request.ranks_per_node } else { u32::MAX };
        let ranks_max = per_node.min(left.rank_count().div_ceil(whole.nodes_min.max(1) as u32));
        let ranks_min = left.rank_count().checked_div(request.nodes_max).unwrap_or(1).max(1);
        for candidate in candidates {
            let all = candidate.cores;
            let least = if whole.is_exclusive {
                all
            } else {
                whole.cores_per_node.saturating_mul(ranks_min).clamp(1, all)
            };
            let free_cores = candidate.free_cores_at(at);
            if free_cores < least {
                continue;
            }
            let free = candidate.free_resources_at(at);
            let fitting = per_rank.fit_count(&free);
            if fitting < ranks_min.min(per_rank.fit_count(&candidate.capacity())) {
                continue;
            }
            let (ranks, cores) = left.place_ranks(free_cores, ranks_max.min(fitting));
            let reserved_amount = if whole.is_exclusive {
                free
            } else {
                per_rank.for_ranks(ranks.max(1), cores.max(whole.cores_per_node))
            };
            slots.push((candidate, reserved_amount));
            if slots.len() >= whole.nodes_min && left.ranks.is_empty() {
                return Some(slots);
            }
        }
        None
    }

    /// Whether a node would be of use to the job if it were idle.
    fn suits(&self, pool: &NodeCorePool) -> bool {
        if pool.core_count() < self.whole.cores_per_node.max(1) {
            return false;
        }
        match &self.shape {
            Some(demand) if demand.request.has_gres() && pool.device_pool.all.is_empty() => false,
            Some(demand) => demand.may_fit(pool.core_count(), pool.memory_bytes(), pool),
            None => self.per_rank.fit_count(&capacity_of(pool)) > 0,
        }
    }
}

pub(crate) fn backfill_request<'a>(
    tables: &'a Tables,
    id: JobId,
    request: &'a NodeRequest,
    whole: WholeJobRequest,
    shape: Option<ShapeDemand>,
) -> BackfillRequest<'a> {
    let per_rank = if shape.is_some() {
        ResourceAmount::default()
    } else if whole.ranks.rank_count() > 0 {
        needed_resources(tables, id, whole.ranks.mem_bytes, 1)
    } else if let Some(job) = tables.decoded_job(id)
        && job.spec().is_gang()
    {
        let demand = job.core_demand();
        needed_resources(tables, id, demand.piece_mem_bytes, ranks_per_piece(tables, id, demand))
    } else {
        needed_resources(tables, id, tables.requested_memory_bytes(id), 1)
    };
    BackfillRequest { request, whole, per_rank, shape, limits: ShapeLimits::NONE }
}

/// The nodes that a job could use. `reserved_on` gives what jobs before it will hold of a node, and until when.
pub(crate) fn backfill_candidates<'a, R: Iterator<Item = (Tick, &'a ResourceAmount)>>(
    tables: &'a Tables,
    eligibility: &JobEligibility,
    backfill_request: &BackfillRequest<'_>,
    releases: &'a ExpectedReleases,
    reserved_on: impl Fn(NodeId) -> R,
) -> Vec<BackfillCandidate<'a>> {
    let id = eligibility.priority_key.id;
    let is_eligible = node_eligibility(tables, id, backfill_request.request);
    let mut nodes = Vec::new();
    for (&node, live) in tables.nodes.all_live() {
        if backfill_request.suits(&live.cores)
            && tables.is_node_usable(node)
            && is_eligible(node)
            && !is_always_closed(tables, eligibility, node)
        {
            nodes.push((node, live));
        }
    }
    if nodes.len() < backfill_request.whole.nodes_min {
        return Vec::new();
    }
    // Among equally good nodes, neighbours are reserved.
    nodes.sort_by_key(|(_, live)| live.name_key);
    let previous = tables.pass.previous_backfill_of(id);
    let mut candidates = Vec::with_capacity(nodes.len());
    for (node, live) in nodes {
        let running = releases.on_node(node);
        let mut busy = Vec::with_capacity(running.len() + tables.pass.backfill_reservations().len());
        for release in running {
            let has_whole_node = release.is_exclusive && tables.sole_job_on(node).is_some();
            let amount = if has_whole_node { None } else { Some(&release.amount) };
            busy.push((release.end.max(tables.queue_index.now() + 1), amount));
        }
        for (end, amount) in reserved_on(node) {
            busy.push((end, Some(amount)));
        }
        let was_reserved = matches!(previous, Some(previous) if previous.nodes.contains_key(&node));
        let mut candidate = BackfillCandidate::new(tables, node, live, was_reserved, busy);
        for cap in core_caps(tables, eligibility, node) {
            let of_group = running
                .iter()
                .filter(|release| tables.queue_index.limits().has_nodes_in(release.job, cap.group));
            let mut held: Vec<_> = of_group
                .map(|release| (release.end.max(tables.queue_index.now() + 1), release.amount.cores))
                .collect();
            held.extend(reserved_on(node).map(|(end, amount)| (end, amount.cores)));
            candidate.add_cap(cap, held);
        }
        candidates.push(candidate);
    }
    candidates
}
