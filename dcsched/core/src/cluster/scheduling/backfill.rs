//! Backfill reservations for the first jobs of each queue that need more cores, memory or devices at once than are
//! free. A reservation names nodes and the time at which they are expected to be free. Later jobs may use those nodes
//! if they end before that time. Each pass makes reservations anew, in priority order, and each one respects those
//! before it, so no two jobs block each other.

use super::backfill_candidate::{BackfillCandidate, capacity_of};
use super::eligibility::JobEligibility;
use super::releases::ExpectedReleases;
use crate::cluster::Placement;
use crate::cluster::Tables;
use crate::cluster::priority::predict::DurationEstimate;
use crate::cluster::shape::{NodeOffer, NodeShape, ShapeDemand, ShapeLimits, choose_shape};
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{JobId, LiveNode, NodeId};
use dc_job::job::GangShape;
use dc_model::Tick;
use dc_model::cluster::NodeRequest;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A backfill reservation is reused for [`RESERVATION_REUSE_NS`] per this many nodes and node shares that it was
/// computed from. That bounds the share of the scheduler's time that backfill takes.
const RESERVATION_REUSE_ITEMS: usize = 256;
const RESERVATION_REUSE_NS: u64 = 20_000_000;

#[derive(Clone, Debug)]
pub(crate) struct BackfillReservation {
    pub job: JobId,
    /// The class within which backfill reservations are limited: the queue, whether the job needs devices, and the
    /// operator's reservation that it names. A backlog for GPUs must not use up the reservations of other jobs.
    class: (usize, bool, Option<usize>),
    /// Expected start of the job; `Tick::MAX` if the end of a job that it waits for is unknown.
    pub start: Tick,
    end: Tick,
    is_overdue: bool,
    pub nodes: BTreeMap<NodeId, ReservedNodeShare>,
    /// `None` if it is cheap to compute.
    reused_until: Option<Tick>,
}

#[derive(Clone, Debug)]
pub(crate) struct ReservedNodeShare {
    reserved_amount: ResourceAmount,
    /// The resources of the node that other jobs may take and hold beyond the reserved start.
    pub spare: ResourceAmount,
}

impl BackfillReservation {
    /// Whether the job being scheduled must leave room for this reservation. An operator's reservation goes before all
    /// other jobs.
    pub fn applies_to(&self, now: Tick, eligibility: &JobEligibility) -> bool {
        self.job != eligibility.priority_key.id
            && (eligibility.reservation.is_none() || eligibility.reservation == self.class.2)
            && self.is_delayed_by(now, eligibility.duration)
    }

    /// Whether work that starts now may still run at the reservation's start. For an overdue job only time
    /// limits count: wrong predictions could delay it again and again.
    fn is_delayed_by(&self, now: Tick, length: DurationEstimate) -> bool {
        let length_ns = if self.is_overdue { length.limit_ns } else { length.expected_ns() };
        self.start == Tick::MAX || length_ns.is_none_or(|ns| now.saturating_add(ns) > self.start)
    }
}

/// The nodes and cores that a job needs at once in order to start.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct WholeJobRequest {
    /// Minimum number of nodes.
    pub nodes_min: usize,
    /// Minimum number of cores on each node.
    pub cores_per_node: u32,
    /// The ranks that must fit on all the nodes together.
    pub ranks: GangShape,
    /// No other job may have cores on the nodes.
    pub is_exclusive: bool,
}

/// What a pending job needs, as input for computing its backfill reservation.
pub(super) struct BackfillRequest<'a> {
    pub request: &'a NodeRequest,
    pub whole: WholeJobRequest,
    /// Memory and devices for each of [`WholeJobRequest::ranks`]; without ranks, for each node.
    pub per_rank: ResourceAmount,
    /// Takes the place of the two above for a script.
    pub shape: Option<ShapeDemand>,
}

/// Like [`slice::partition_point`], but tries early times first: few nodes have room then, so they are cheap to test.
fn early_partition_point(times: &[Tick], is_too_early: impl Fn(&Tick) -> bool) -> usize {
    let (mut from, mut until) = (0, 7);
    while times.get(until).is_some_and(&is_too_early) {
        (from, until) = (until + 1, 8 * until);
    }
    from + times[from..until.min(times.len())].partition_point(is_too_early)
}

/// Fits a shape onto the candidate nodes at time `at`, like [`BackfillRequest::fit_on_nodes_at`].
fn fit_shape_at<'a>(
    demand: &ShapeDemand,
    candidates: &'a [BackfillCandidate<'a>],
    at: Tick,
) -> Option<Vec<(&'a BackfillCandidate<'a>, ResourceAmount)>> {
    let offer = |(index, it): (NodeId, &BackfillCandidate<'_>)| {
        Some(NodeOffer { node: index, ..it.useful_offer_at(demand, at)? })
    };
    let offers: Vec<_> = (0..).zip(candidates).filter_map(offer).collect();
    let reserved = |it: NodeShape| {
        let candidate = &candidates[it.node as usize];
        match demand.request.is_exclusive {
            true => (candidate, candidate.capacity()),
            // A job without a request needs some memory too.
            false => (candidate, ResourceAmount::new(it.cores, it.mem_bytes.max(1), &it.gres)),
        }
    };
    Some(choose_shape(demand, &offers, ShapeLimits::NONE)?.into_iter().map(reserved).collect())
}

impl BackfillRequest<'_> {
    /// Fits the job onto the first candidate nodes that have capacity at time `at`. Returns what it would take of each,
    /// or `None` if they are not enough.
    pub fn fit_on_nodes_at<'a>(
        &self,
        candidates: &'a [BackfillCandidate<'a>],
        at: Tick,
    ) -> Option<Vec<(&'a BackfillCandidate<'a>, ResourceAmount)>> {
        let Self { request, whole, per_rank, shape } = self;
        if let Some(demand) = shape {
            return fit_shape_at(demand, candidates, at);
        }
        let (mut left, mut slots) = (whole.ranks.clone(), Vec::new());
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
            if candidate.free_cores_and_bytes_at(at).0 < least {
                continue;
            }
            let free = candidate.free_resources_at(at);
            let fitting = per_rank.fit_count(&free);
            if fitting < ranks_min.min(per_rank.fit_count(&candidate.capacity())) {
                continue;
            }
            let (ranks, cores) = left.place_ranks(free.cores, ranks_max.min(fitting));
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
}

impl<'a> Placement<'a> {
    pub(super) fn backfill_request(
        self,
        id: JobId,
        request: &'a NodeRequest,
        whole: WholeJobRequest,
        shape: Option<ShapeDemand>,
    ) -> BackfillRequest<'a> {
        let per_rank = match self.tables.jobs.live.get(&id).and_then(|live| live.job.as_ref()) {
            _ if shape.is_some() => ResourceAmount::default(),
            _ if whole.ranks.rank_count() > 0 => self.needed_resources(id, whole.ranks.mem_bytes, 1),
            Some(job) if job.spec().is_gang() => self.needed_resources(
                id,
                job.core_demand().piece_mem_bytes,
                self.ranks_per_piece(id, job.core_demand()),
            ),
            _ => self.needed_resources(id, self.tables.jobs().requested_memory_bytes(id), 1),
        };
        BackfillRequest { request, whole, per_rank, shape }
    }

    /// The nodes that a job could use. `reserved_on` gives what jobs before it will hold of a node, and until when.
    pub(super) fn backfill_candidates<R: Iterator<Item = (Tick, &'a ResourceAmount)>>(
        self,
        id: JobId,
        backfill_request: &BackfillRequest<'_>,
        releases: &'a ExpectedReleases,
        reserved_on: impl Fn(NodeId) -> R,
    ) -> Vec<BackfillCandidate<'a>> {
        let (BackfillRequest { request, whole, per_rank, shape }, order) =
            (backfill_request, &self.tables.queue_index);
        let is_eligible = self.node_eligibility(id, request);
        let could = |(node, LiveNode { cores: pool, .. }): &(&NodeId, &LiveNode)| {
            pool.core_count() >= whole.cores_per_node.max(1)
                && match shape {
                    Some(demand) if demand.request.has_gres() && pool.device_pool.all.is_empty() => false,
                    Some(demand) => demand.may_fit(pool.core_count(), pool.memory_bytes(), pool),
                    None => per_rank.fit_count(&capacity_of(pool)) > 0,
                }
                && self.tables.nodes().is_node_usable(**node)
                && is_eligible(**node)
        };
        let nodes: Vec<_> = self.tables.nodes.live.iter().filter(could).collect();
        if nodes.len() < whole.nodes_min {
            return Vec::new();
        }
        let before = self.tables.pass.previous_backfill.iter().find(|it| it.job == id);
        let candidate = |(&node, live): (&NodeId, &'a LiveNode)| {
            let running = releases.on_node(node).iter().map(|it| {
                let has_whole_node = it.is_exclusive && self.tables.nodes().sole_job_on(node).is_some();
                (it.end.max(order.now + 1), (!has_whole_node).then_some(&it.amount))
            });
            let reserved = reserved_on(node).map(|(end, amount)| (end, Some(amount)));
            let was_reserved = before.is_some_and(|it| it.nodes.contains_key(&node));
            let mut busy = Vec::with_capacity(running.len() + self.tables.pass.backfill_reservations.len());
            busy.extend(running.chain(reserved));
            BackfillCandidate::new(self.tables, (node, live), was_reserved, busy)
        };
        nodes.into_iter().map(candidate).collect()
    }

    fn compute_backfill_reservation(
        self,
        eligibility: &JobEligibility,
        backfill_request: &BackfillRequest<'_>,
        mut candidates: Vec<BackfillCandidate<'_>>,
    ) -> Option<BackfillReservation> {
        let (now, is_overdue) = (self.tables.queue_index.now, eligibility.priority_key.is_overdue());
        // Busy nodes first: free ones stay open for long jobs. A whole node is safest with few cores to wait for.
        candidates.sort_by_cached_key(|it| {
            if backfill_request.whole.is_exclusive {
                (it.tier, u32::from(it.free_cores == it.cores), !it.was_reserved, it.cores - it.free_cores)
            } else {
                (it.tier, it.free_cores, !it.was_reserved, 0)
            }
        });
        let mut start = self.earliest_backfill_start(eligibility, backfill_request, &mut candidates)?;
        // There is capacity, but not in a shape that the job can use. Only emptying nodes helps.
        let is_fragmented = start == now && is_overdue;
        if is_fragmented {
            start = Tick::MAX;
        }
        if start == Tick::MAX {
            let is_blocked =
                |node| self.tables.rules().maintenance_blocks_until(eligibility, node, now).is_some();
            candidates.sort_by_cached_key(|it| {
                let idles_cores = is_overdue
                    || backfill_request
                        .shape
                        .as_ref()
                        .is_none_or(|demand| !it.has_room_after_any_end(demand));
                (is_blocked(it.node), it.tier, !it.was_reserved, idles_cores, Reverse(it.free_cores), it.node)
            });
        }
        // Where the ends of running jobs cannot be relied on, only resources that are free already are spare.
        let counted_at = if start == Tick::MAX || is_overdue { now } else { start };
        let slot = |(candidate, reserved_amount): (&BackfillCandidate<'_>, ResourceAmount)| {
            let mut spare = if is_fragmented {
                ResourceAmount::default()
            } else {
                candidate.free_resources_at(counted_at)
            };
            if !is_overdue && !backfill_request.whole.is_exclusive && spare.gpus() < reserved_amount.gpus() {
                // The job starts only after another has freed a GPU, and with it some cores.
                spare.cores += candidate.cores_freed_with_gpu(counted_at);
            }
            spare.subtract(&reserved_amount);
            (candidate.node, ReservedNodeShare { reserved_amount, spare })
        };
        let nodes = backfill_request.fit_on_nodes_at(&candidates, start)?.into_iter().map(slot).collect();
        let items = candidates
            .iter()
            .map(|it| 1 + it.ends().count())
            .sum::<usize>()
            .max(self.tables.queue_index.jobs_with_cores.len());
        Some(BackfillReservation {
            job: eligibility.priority_key.id,
            class: Default::default(),
            start,
            end: eligibility.duration.expected_ns().map_or(Tick::MAX, |ns| start.saturating_add(ns)),
            is_overdue,
            nodes,
            reused_until: (items >= RESERVATION_REUSE_ITEMS)
                .then(|| now.saturating_add((items / RESERVATION_REUSE_ITEMS) as u64 * RESERVATION_REUSE_NS)),
        })
    }

    /// The first time at which the job fits, its queue is open and no maintenance is in the way.
    pub(super) fn earliest_backfill_start(
        self,
        eligibility: &JobEligibility,
        backfill_request: &BackfillRequest<'_>,
        candidates: &mut [BackfillCandidate<'_>],
    ) -> Option<Tick> {
        loop {
            let ends = candidates.iter().flat_map(BackfillCandidate::ends);
            let mut times: Vec<Tick> = ends.chain([self.tables.queue_index.now]).collect();
            times.sort_unstable();
            times.dedup();
            let first = times.get(early_partition_point(&times, |at| {
                backfill_request.fit_on_nodes_at(candidates, *at).is_none()
            }))?;
            let start = self.tables.queue_index.calendar.queue_opens_at(eligibility.queue, *first);
            let mut is_clear = true;
            for candidate in candidates.iter_mut() {
                let until = self.tables.rules().maintenance_blocks_until(eligibility, candidate.node, start);
                if let Some(until) = until.filter(|_| candidate.free_cores_and_bytes_at(start).0 > 0) {
                    candidate.close_until(until);
                    is_clear = false;
                }
            }
            if is_clear {
                return Some(start);
            }
        }
    }
}

/// Makes a backfill reservation for the job being scheduled, unless its queue has enough of them.
pub(crate) fn reserve_for_backfill(
    tables: &mut Tables,
    id: JobId,
    request: &NodeRequest,
    whole: WholeJobRequest,
) {
    reserve_nodes(tables, id, request, whole, None);
}

/// Like [`reserve_for_backfill`], for the fewest nodes that a script can start on.
pub(crate) fn reserve_shape_for_backfill(tables: &mut Tables, id: JobId, mut demand: ShapeDemand) {
    let Some(request) = tables.jobs().node_request_of(id).cloned() else { return };
    demand.request.prefers_most_nodes = false;
    let (nodes_min, is_exclusive) = (demand.request.nodes_min as usize, demand.request.is_exclusive);
    reserve_nodes(
        tables,
        id,
        &request,
        WholeJobRequest { nodes_min, is_exclusive, ..Default::default() },
        Some(demand),
    );
}

fn reserve_nodes(
    tables: &mut Tables,
    id: JobId,
    request: &NodeRequest,
    whole: WholeJobRequest,
    shape: Option<ShapeDemand>,
) {
    let (order, Some(eligibility)) = (&tables.queue_index, tables.pass.eligibility) else { return };
    if tables.pass.backfill_reservations.iter().any(|it| it.job == id) {
        return;
    }
    let has_gres =
        tables.jobs().gres_request(id).is_some() || shape.as_ref().is_some_and(|it| it.request.has_gres());
    let class = (eligibility.queue, has_gres, eligibility.reservation);
    let mut of_queue = tables.pass.backfill_reservations.iter().filter(|it| it.class == class);
    // Nodes that are reserved for an unknown time stay idle, so a queue has one such reservation.
    if of_queue.clone().count() >= order.policy.backfill_depth || of_queue.any(|it| it.start == Tick::MAX) {
        return;
    }
    let before = tables.pass.previous_backfill.iter().find(|it| it.job == id);
    // All expire together. Else each pass that renews one would reuse another, and so ask for a further pass.
    let until = tables.pass.previous_backfill.iter().filter_map(|it| it.reused_until).min().unwrap_or(0);
    if let Some(reused) = before.filter(|it| it.reused_until.is_some() && order.now < until).cloned() {
        tables.queue_index.next_pass = tables.queue_index.next_pass.min(until);
        return tables.pass.backfill_reservations.push(reused);
    }

    let mut releases = tables.pass.expected_releases.take().unwrap_or_else(|| ExpectedReleases::new(tables));
    // An array may just have started some tasks.
    releases.mark_changed(id);
    releases.update(tables);
    let backfill_request = tables.placement().backfill_request(id, request, whole, shape);
    let earlier = &tables.pass.backfill_reservations;
    let candidates = tables.placement().backfill_candidates(id, &backfill_request, &releases, |node| {
        earlier.iter().filter_map(move |it| Some((it.end, &it.nodes.get(&node)?.reserved_amount)))
    });
    let reservation =
        tables.placement().compute_backfill_reservation(&eligibility, &backfill_request, candidates);
    tables.pass.expected_releases = Some(releases);
    tables.pass.backfill_reservations.extend(reservation.map(|it| BackfillReservation { class, ..it }));
}
