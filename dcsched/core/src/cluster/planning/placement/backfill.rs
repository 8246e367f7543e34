//! Backfill reservations for the first jobs of each queue that need more cores, memory or devices at once than are
//! free. A reservation names nodes and the time at which time limits free them. Later jobs may use those nodes
//! if their own limits end before that time. Each pass makes reservations anew, in priority order, and each one respects those
//! before it, so no two jobs block each other.

use super::backfill_candidate::BackfillCandidate;
use super::backfill_request::{BackfillRequest, backfill_candidates, backfill_request};
use crate::cluster::planning::demand::held_resources::min_amounts_to_start;
use crate::cluster::planning::demand::predict::update_releases;
use crate::cluster::planning::rules::core_caps::reserved_cores;
use crate::cluster::planning::rules::eligibility::limits_in_the_way;
use crate::cluster::planning::rules::site_rules::{fits_before_windows, maintenance_blocks_until};
use crate::cluster::planning::rules::turn_limits::amounts_of_take;
use crate::cluster::planning::rules::turn_limits::{
    exceeded_resource, is_turn_limited, limits_allow_node, shape_limits,
};
use dc_job::job::{CoreDemand, GangShape};
use dc_model::cluster::NodeRequest;
use dc_model::{JobId, NodeId, Tick};
use dcsched_fit::{HeldAmounts, HeldResource, ResourceAmount, ShapeDemand, ShapeLimits};
use dcsched_policy::EndBasis;
use dcsched_state::{
    BackfillClass, BackfillReservation, ExpectedReleases, JobEligibility, ReservedNodeShare, Tables,
};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A backfill reservation is reused for [`RESERVATION_REUSE_NS`] per this many nodes and node shares that it was
/// computed from. That bounds the share of the scheduler's time that backfill takes.
const RESERVATION_REUSE_ITEMS: usize = 256;
const RESERVATION_REUSE_NS: u64 = 20_000_000;

/// The nodes and cores that a job needs at once in order to start.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct WholeJobRequest {
    pub nodes_min: usize,
    /// Minimum number of cores on each node.
    pub cores_per_node: u32,
    /// The ranks that must fit on all the nodes together.
    pub ranks: GangShape,
    /// No other job may have cores on the nodes.
    pub is_exclusive: bool,
}

impl WholeJobRequest {
    pub(crate) fn for_shape(demand: &ShapeDemand) -> Self {
        Self {
            nodes_min: demand.request.nodes_min as usize,
            is_exclusive: demand.request.is_exclusive,
            ..Self::default()
        }
    }

    /// One piece of a job's demand on each of so many nodes.
    pub(crate) fn for_pieces(nodes_min: usize, request: &NodeRequest, demand: CoreDemand) -> Self {
        let cores_per_node = if request.exclusive { 1 } else { demand.piece };
        Self { nodes_min, cores_per_node, ranks: GangShape::default(), is_exclusive: request.exclusive }
    }
}

/// Like `slice::partition_point`, but tries early times first: few nodes have room then, so they are cheap to test.
fn early_partition_point(times: &[Tick], is_too_early: impl Fn(&Tick) -> bool) -> usize {
    let mut from = 0;
    let mut until = 7;
    while let Some(at) = times.get(until)
        && is_too_early(at)
    {
        from = until + 1;
        until *= 8;
    }
    from + times[from..until.min(times.len())].partition_point(is_too_early)
}

fn compute_backfill_reservation(
    tables: &Tables,
    eligibility: &JobEligibility,
    class: BackfillClass,
    backfill_request: &BackfillRequest<'_>,
    mut candidates: Vec<BackfillCandidate<'_>>,
) -> Option<BackfillReservation> {
    let now = tables.queue_index.now();
    let is_overdue = eligibility.priority_key.is_overdue();
    let is_exclusive = backfill_request.whole.is_exclusive;
    // Busy nodes first: free ones stay open for long jobs. A whole node is safest with few cores to wait for.
    candidates.sort_by_cached_key(|candidate| {
        let BackfillCandidate { tier, cores, free_cores, was_reserved, .. } = *candidate;
        if is_exclusive {
            (tier, u32::from(free_cores == cores), !was_reserved, cores - free_cores)
        } else {
            (tier, free_cores, !was_reserved, 0)
        }
    });
    let mut start = earliest_backfill_start(tables, eligibility, backfill_request, &mut candidates)?;
    // There is capacity, but not in a shape that the job can use. Only emptying nodes helps.
    let is_fragmented = start == now && is_overdue;
    if is_fragmented {
        start = Tick::MAX;
    }
    if start == Tick::MAX {
        sort_for_unknown_start(tables, eligibility, backfill_request, &mut candidates);
    }
    // Behind a job without a limit, only resources that are free already are spare.
    let counted_at = if start == Tick::MAX { now } else { start };
    let slots = backfill_request.fit_on_nodes_at(&candidates, start)?;
    let mut nodes = Vec::with_capacity(slots.len());
    for (candidate, reserved_amount) in slots {
        let mut spare =
            if is_fragmented { ResourceAmount::default() } else { candidate.free_resources_at(counted_at) };
        if !is_overdue && !is_exclusive && spare.gpus() < reserved_amount.gpus() {
            // The job starts only after another has freed a GPU, and with it some cores.
            spare.cores += candidate.cores_freed_with_gpu(counted_at);
        }
        let mut spare_under_caps = candidate.room_under_caps_at(counted_at);
        // What the job needs beyond the room under a cap comes from the jobs that fill the cap.
        let mut kept = reserved_amount.clone();
        for (_, room) in &spare_under_caps {
            kept.cores = kept.cores.min(*room);
        }
        spare.subtract(&kept);
        for (_, cores) in &mut spare_under_caps {
            *cores = cores.saturating_sub(reserved_amount.cores);
        }
        nodes.push((candidate.node, ReservedNodeShare { reserved_amount, spare, spare_under_caps }));
    }
    let nodes = BTreeMap::from_iter(nodes);
    let length = eligibility.duration.by(EndBasis::Limits);
    let id = eligibility.priority_key.id;
    let mut will_hold = HeldAmounts::NONE;
    if eligibility.is_limited {
        for (node, share) in &nodes {
            let mem_bytes = if is_exclusive { 0 } else { share.reserved_amount.mem_bytes };
            will_hold.add(&HeldAmounts {
                mem_bytes,
                ..amounts_of_take(tables, id, *node, &share.reserved_amount)
            });
        }
        let least = min_amounts_to_start(tables, id);
        will_hold.mem_bytes = will_hold.mem_bytes.max(least.mem_bytes);
        will_hold.runs = least.runs;
        will_hold.nodes = nodes.len() as u64;
    }
    let is_closed = |node: &NodeId| maintenance_blocks_until(tables, eligibility, *node, now).is_some();
    Some(BackfillReservation {
        is_behind_window: nodes.keys().any(is_closed),
        will_hold,
        job: id,
        class,
        start,
        end: length.end_if_started_at(start),
        nodes,
        reused_until: reservation_reused_until(tables, &candidates),
    })
}

/// The resource of which a job would hold more than its limits allow now, if it had these nodes.
fn exceeded_by_reservation(
    tables: &Tables,
    backfill_request: &BackfillRequest<'_>,
    reservation: &BackfillReservation,
) -> Option<HeldResource> {
    if !is_turn_limited(tables) {
        return None;
    }
    let mut takes = Vec::with_capacity(reservation.nodes.len());
    for (node, share) in &reservation.nodes {
        let mut take = share.reserved_amount.clone();
        if backfill_request.whole.is_exclusive {
            // All memory of a whole node is reserved, but the job holds only what it asks for.
            take.mem_bytes = 0;
        }
        takes.push((*node, take));
    }
    exceeded_resource(tables, reservation.job, &takes)
}

/// Orders the candidates of a reservation whose start is unknown, so that it leaves few cores idle.
fn sort_for_unknown_start(
    tables: &Tables,
    eligibility: &JobEligibility,
    backfill_request: &BackfillRequest<'_>,
    candidates: &mut [BackfillCandidate<'_>],
) {
    let now = tables.queue_index.now();
    let is_overdue = eligibility.priority_key.is_overdue();
    candidates.sort_by_cached_key(|candidate| {
        let BackfillCandidate { node, name, tier, free_cores, was_reserved, .. } = *candidate;
        let idles_cores = match &backfill_request.shape {
            Some(demand) => is_overdue || !candidate.has_room_after_any_end(demand),
            None => true,
        };
        let is_blocked = maintenance_blocks_until(tables, eligibility, node, now).is_some();
        (is_blocked, tier, !was_reserved, idles_cores, Reverse(free_cores), name, node)
    });
}

/// Until when a reservation that was computed from these candidates is reused; `None` if it is cheap to compute.
fn reservation_reused_until(tables: &Tables, candidates: &[BackfillCandidate<'_>]) -> Option<Tick> {
    let index = &tables.queue_index;
    let examined: usize = candidates.iter().map(|candidate| 1 + candidate.ends().count()).sum();
    let items = examined.max(index.jobs_with_cores().len());
    if items < RESERVATION_REUSE_ITEMS {
        return None;
    }
    Some(index.now().saturating_add((items / RESERVATION_REUSE_ITEMS) as u64 * RESERVATION_REUSE_NS))
}

/// The first time at which the job fits, its queue is open and no maintenance is in the way.
pub(crate) fn earliest_backfill_start(
    tables: &Tables,
    eligibility: &JobEligibility,
    backfill_request: &BackfillRequest<'_>,
    candidates: &mut [BackfillCandidate<'_>],
) -> Option<Tick> {
    loop {
        let ends = candidates.iter().flat_map(BackfillCandidate::ends);
        let mut times: Vec<Tick> = ends.chain([tables.queue_index.now()]).collect();
        times.extend(backfill_request.shape.as_ref().and_then(ShapeDemand::switch_wait_end));
        times.sort_unstable();
        times.dedup();
        let first = times.get(early_partition_point(&times, |at| {
            backfill_request.fit_on_nodes_at(candidates, *at).is_none()
        }))?;
        let start = tables.queue_index.calendar().queue_opens_at(eligibility.queue, *first);
        let mut is_clear = true;
        for candidate in candidates.iter_mut() {
            let until = maintenance_blocks_until(tables, eligibility, candidate.node, start);
            if let Some(until) = until
                && candidate.free_cores_at(start) > 0
            {
                candidate.close_until(until);
                is_clear = false;
            }
            for (reservation, reserved) in reserved_cores(tables, eligibility, candidate.node, start) {
                is_clear &= !candidate.keep_reserved_cores(reservation, reserved);
            }
        }
        if is_clear {
            return Some(start);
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
    let Some(request) = tables.node_request_of(id).cloned() else { return };
    if let Some(end) = demand.switch_wait_end() {
        tables.pass.schedule_pass_at(end);
    }
    demand.request.prefers_most_nodes = false;
    reserve_nodes(tables, id, &request, WholeJobRequest::for_shape(&demand), Some(demand));
}

fn reserve_nodes(
    tables: &mut Tables,
    id: JobId,
    request: &NodeRequest,
    whole: WholeJobRequest,
    shape: Option<ShapeDemand>,
) {
    let Some(&eligibility) = tables.pass.eligibility() else { return };
    if tables.pass.backfill_of(id).is_some() {
        return;
    }
    let has_gres =
        tables.gres_request(id).is_some() || matches!(&shape, Some(demand) if demand.request.has_gres());
    let class = BackfillClass { queue: eligibility.queue, has_gres, reservation: eligibility.reservation };
    let fits_before_windows = fits_before_windows(tables, &eligibility);
    // Jobs that wait for the end of a window must not use up the reservations of those that can run before it.
    let counts = |other: &&BackfillReservation| {
        other.class == class && !(other.is_behind_window && fits_before_windows)
    };
    let mut of_class = tables.pass.backfill_reservations().iter().filter(counts);
    // Nodes that are reserved for an unknown time stay idle, so a queue has one such reservation.
    if of_class.clone().count() >= tables.queue_index.policy().backfill_depth
        || of_class.any(|other| other.start == Tick::MAX)
    {
        return;
    }
    // All expire together. Else each pass that renews one would reuse another, and so ask for a further pass.
    let until = tables
        .pass
        .previous_backfill()
        .iter()
        .filter_map(|previous| previous.reused_until)
        .min()
        .unwrap_or(0);
    if let Some(previous) = tables.pass.previous_backfill_of(id)
        && previous.reused_until.is_some()
        && tables.queue_index.now() < until
    {
        let reused = previous.clone();
        tables.queue_index.request_pass_by(until);
        tables.pass.add_backfill_reservation(reused);
        return;
    }

    let kept = tables.pass.take_expected_releases();
    let mut releases = kept.unwrap_or_else(|| ExpectedReleases::new(&tables.queue_index, EndBasis::Limits));
    // An array may just have started some tasks.
    releases.mark_changed(id);
    update_releases(tables, &mut releases);
    let mut backfill_request = backfill_request(tables, id, request, whole, shape);
    let earlier = tables.pass.backfill_reservations();
    let reserve_after = |before: &[&BackfillReservation],
                         backfill_request: &BackfillRequest<'_>,
                         is_within_limits: bool| {
        let mut candidates = backfill_candidates(tables, &eligibility, backfill_request, &releases, |node| {
            before.iter().filter_map(move |other| Some((other.end, &other.nodes.get(&node)?.reserved_amount)))
        });
        if is_within_limits {
            let shape = backfill_request.shape.as_ref();
            candidates.retain(|candidate| limits_allow_node(tables, id, candidate.node, shape));
        }
        compute_backfill_reservation(tables, &eligibility, class, backfill_request, candidates)
    };
    let reserve = |backfill_request: &BackfillRequest<'_>, is_within_limits: bool| {
        let (behind, before): (Vec<_>, Vec<_>) = earlier.iter().partition(|other| other.is_behind_window);
        if fits_before_windows
            && let Some(first_start) = behind.iter().map(|other| other.start).min()
            && let Some(found) = reserve_after(&before, backfill_request, is_within_limits)
            && !found.is_behind_window
            && found.end < first_start
        {
            return Some(found);
        }
        reserve_after(&Vec::from_iter(earlier), backfill_request, is_within_limits)
    };
    backfill_request.limits = shape_limits(tables);
    let mut reservation = reserve(&backfill_request, true);
    let mut exceeded = None;
    if reservation.is_none() && eligibility.is_limited {
        // Some limit is in the way. The check below finds any but that of the memory which a script holds on whole nodes.
        let has_whole_nodes = matches!(&backfill_request.shape, Some(demand) if demand.request.is_exclusive);
        if has_whole_nodes && backfill_request.limits.allowed().mem_bytes < u64::MAX {
            exceeded = Some(HeldResource::Memory);
        }
        // Nodes that exceed a limit show which limit the job waits at.
        backfill_request.limits = ShapeLimits::NONE;
        reservation = reserve(&backfill_request, false);
    }
    if let Some(found) = &reservation {
        exceeded = exceeded_by_reservation(tables, &backfill_request, found).or(exceeded);
    }
    tables.pass.keep_expected_releases(releases);
    let Some(reservation) = reservation else { return };
    // A job that waits at a limit keeps no core from later jobs.
    if let Some(resource) = exceeded {
        tables.pass.add_limit_wait(id, resource);
        if eligibility.priority_key.is_overdue() {
            let limits = limits_in_the_way(tables, eligibility.priority_key, &reservation.will_hold);
            tables.pass.await_limits(limits);
        }
    } else {
        tables.pass.add_backfill_reservation(reservation);
    }
}
