//! Which free cores a job may take, given the rules of its queue, limits, maintenance, and the backfill reservations of
//! jobs before it. The placement code sees all these rules through `free_cores_for` and
//! `ranks_fitting_spare`.

use super::claimed::{override_preemption_claims, unclaimed_node_resources};
use super::core_caps::{cores_within_caps, is_in_group};
use super::licenses;
use super::memory::check_array_memory;
use super::site_rules::{exceeded_time_limit, has_own_time_limit, maintenance_blocks_until};
use super::turn_limits::{amounts_of_take, fit_count_in_limits, has_whole_node};
use crate::cluster::planning::demand::held_resources::{
    gets_gpus_of_node, held_by_itself, min_amounts_to_start, needs_gpus,
};
use crate::cluster::planning::demand::predict::duration_in_subqueue;
use dc_job::cost::mul_div;
use dc_model::cluster::JobKind;
use dc_model::{GresCounts, JobId, NodeId, Tick};
use dcsched_fit::{HeldAmounts, HeldResource, ResourceAmount, SECOND_NS};
use dcsched_policy::{DurationEstimate, PriorityKey, Subqueue};
use dcsched_state::{AwaitedLimits, JobEligibility, Tables};

/// The eligibility of a job that no limit bounds.
pub(crate) fn unlimited_eligibility(
    tables: &Tables,
    priority_key: PriorityKey,
    duration: DurationEstimate,
) -> JobEligibility {
    let index = &tables.queue_index;
    let subqueue = index.subqueue(priority_key.subqueue);
    JobEligibility {
        priority_key,
        uid: subqueue.rules.membership.uid,
        queue: subqueue.queue,
        reservation: subqueue.class.reservation,
        can_start_now: false,
        left: HeldAmounts::UNLIMITED,
        is_limited: false,
        uses_gpus: index.site().counts_nodes() && gets_gpus_of_node(tables, priority_key.id),
        duration,
    }
}

/// Whether a rule blocks one job, or its whole subqueue.
pub(crate) enum BlockedScope {
    Job,
    Subqueue,
}

/// The free cores of a node that the job being scheduled may take.
pub(crate) fn free_cores_for(tables: &Tables, id: JobId, node: NodeId) -> u32 {
    let Some(eligibility) = tables.pass.eligibility() else {
        let Some(pool) = tables.core_pool_for_job(id, node) else { return 0 };
        return pool.free_count();
    };
    if !eligibility.can_start_now
        || maintenance_blocks_until(tables, eligibility, node, tables.queue_index.now()).is_some()
    {
        return 0;
    }
    let mut free = match tables.nodes.live(node) {
        Some(live) => live.cores.free_count(),
        None => 0,
    };
    if let Some(unclaimed) = unclaimed_node_resources(tables, id, node) {
        free = unclaimed.cores;
    }
    for spare in backfill_spare_resources(tables, node) {
        free = free.min(spare.cores);
    }
    if tables.queue_index.site().counts_nodes() {
        free = cores_within_caps(tables, eligibility, node, free);
        free = free.min(spare_under_caps(tables, eligibility, node));
    }
    if !eligibility.is_limited || has_whole_node(tables, id, node) {
        return free;
    }
    u64::from(free).min(eligibility.left.cores) as u32
}

/// The cores that a job may take of a node without using up a cap that a reserved job is under too.
fn spare_under_caps(tables: &Tables, eligibility: &JobEligibility, node: NodeId) -> u32 {
    let now = tables.queue_index.now();
    let mut spare = u32::MAX;
    for reservation in tables.pass.backfill_reservations() {
        let Some(share) = reservation.nodes.get(&node) else { continue };
        for (group, cores) in &share.spare_under_caps {
            if reservation.applies_to(now, eligibility) && is_in_group(tables, eligibility, *group) {
                spare = spare.min(*cores);
            }
        }
    }
    spare
}

/// The spare resources of a node under each backfill reservation that the job being scheduled could delay.
pub(crate) fn backfill_spare_resources(
    tables: &Tables,
    node: NodeId,
) -> impl Iterator<Item = &ResourceAmount> {
    let now = tables.queue_index.now();
    let pass = &tables.pass;
    pass.backfill_reservations().iter().filter_map(move |reservation| {
        if !reservation.applies_to(now, pass.eligibility()?) {
            return None;
        }
        Some(&reservation.nodes.get(&node)?.spare)
    })
}

/// What the claims of preemptors leave of a node. They bind only a job that has its turn in a pass.
fn unclaimed_in_turn(tables: &Tables, id: JobId, node: NodeId) -> Option<ResourceAmount> {
    tables.pass.eligibility()?;
    unclaimed_node_resources(tables, id, node)
}

/// What backfill reservations and claims of preemptors leave of a node to the job being scheduled.
pub(crate) fn resources_left_by_others(tables: &Tables, id: JobId, node: NodeId) -> Vec<ResourceAmount> {
    backfill_spare_resources(tables, node).cloned().chain(unclaimed_in_turn(tables, id, node)).collect()
}

/// Builds a resource amount of `mem_bytes` of memory and the devices that a job needs for this many ranks.
pub(crate) fn needed_resources(tables: &Tables, id: JobId, mem_bytes: u64, ranks: u32) -> ResourceAmount {
    let none = GresCounts::NONE;
    let per_rank = tables.gres_request(id).unwrap_or(&none);
    let mut need = ResourceAmount::new(0, 0, per_rank).for_ranks(ranks, 0);
    need.mem_bytes = mem_bytes;
    need
}

/// How many times [`needed_resources`] fits beside a node's backfill reservations and within the limits.
pub(crate) fn ranks_fitting_spare(
    tables: &Tables,
    id: JobId,
    node: NodeId,
    mem_bytes: u64,
    ranks: u32,
) -> u32 {
    let unclaimed = unclaimed_in_turn(tables, id, node);
    let mut fitting = fit_count_in_limits(tables, id, node, mem_bytes, ranks);
    for spare in backfill_spare_resources(tables, node).chain(&unclaimed) {
        fitting = fitting.min(needed_resources(tables, id, mem_bytes, ranks).guaranteed_fit_count(spare));
    }
    fitting
}

/// Works out what a pending job may take under the rules that do not depend on the node.
pub(crate) fn check_eligibility(
    tables: &mut Tables,
    priority_key: PriorityKey,
    awaited: &mut AwaitedLimits,
) -> Result<JobEligibility, BlockedScope> {
    let index = &tables.queue_index;
    let subqueue = index.subqueue(priority_key.subqueue);
    let id = priority_key.id;
    let can_start_now = index.calendar().queue_opens_at(subqueue.queue, index.now()) == index.now();
    let reservation = subqueue.class.reservation;
    // An overdue job of a closed queue gets no cores, but a reservation for the next window.
    if !(can_start_now || priority_key.is_overdue())
        || index.calendar().stopped_queues.contains(&subqueue.queue)
        || index.exhausted_budget(subqueue, || false).is_some()
    {
        return Err(BlockedScope::Subqueue);
    }
    if let Some(at) = reservation
        && !index.calendar().reservation_window(at, index.now()).contains(&index.now())
    {
        return Err(BlockedScope::Subqueue);
    }
    let duration = duration_in_subqueue(tables, id, subqueue).ok_or(BlockedScope::Job)?;
    if check_array_memory(tables, id, subqueue.queue).is_err()
        || exceeded_time_limit(tables, id, subqueue).is_some()
    {
        return Err(BlockedScope::Job);
    }
    let mut eligibility =
        JobEligibility { can_start_now, ..unlimited_eligibility(tables, priority_key, duration) };
    eligibility.is_limited =
        subqueue.held_limits().next().is_some() || index.budgets_of(subqueue).next().is_some();
    if eligibility.is_limited {
        if is_use_uncertain(tables, id, subqueue) {
            return Err(BlockedScope::Job);
        }
        let least = min_amounts_to_start(tables, id);
        eligibility.left = left_under_limits(tables, priority_key, subqueue, &least, awaited)?;
        let in_budgets = left_in_budgets(tables, &eligibility, subqueue, &least)?;
        eligibility.left.lower_to(&in_budgets);
        leave_room_for_reserved_jobs(tables, &mut eligibility, subqueue);
        if let Some(resource) = least.first_above(&eligibility.left) {
            tables.pass.add_limit_wait(id, resource);
            return Err(BlockedScope::Job);
        }
    }
    let runs = licenses::runs_allowed_by_licenses(tables, &eligibility)?;
    eligibility.left.lower(HeldResource::Runs, runs);
    Ok(eligibility)
}

/// Whether a job under the same limit or budget is unaccounted for since a restart. What it holds counts only once its
/// nodes have reported.
fn is_use_uncertain(tables: &Tables, id: JobId, subqueue: &Subqueue) -> bool {
    let index = &tables.queue_index;
    let shares_rule = |other: &JobId| {
        // The cores of an allocation are on disk, so they are counted.
        let Some(of_other) = index.subqueue_of(*other).filter(|_| !tables.allocations.has_own(*other)) else {
            return false;
        };
        let shares_limit = subqueue.held_limits().any(|(limit, _)| match limit.group {
            Some(group) => index.limits().is_among(group, &of_other.rules.counters),
            None => *other == id,
        });
        shares_limit
            || index.budgets_of(subqueue).any(|own| index.budgets_of(of_other).any(|budget| budget == own))
    };
    tables.jobs.unreconciled().iter().any(shares_rule)
}

/// Lowers what a job may take by what the jobs with backfill reservations will need of the same limits and budgets.
/// That holds for a short job too: it would put the other at a limit, where that loses its reservation.
fn leave_room_for_reserved_jobs(tables: &Tables, eligibility: &mut JobEligibility, subqueue: &Subqueue) {
    let index = &tables.queue_index;
    let mut reserved = Vec::new();
    for reservation in tables.pass.backfill_reservations() {
        // Nothing is promised to a job whose start is unknown.
        if reservation.job != eligibility.priority_key.id && reservation.start != Tick::MAX {
            let of_other =
                index.subqueues_of(reservation.job).find(|other| other.queue == reservation.queue());
            reserved.extend(of_other.map(|of_other| (reservation, of_other)));
        }
    }
    for (limit, resource) in subqueue.held_limits() {
        let Some(group) = limit.group else { continue };
        let mut needed = 0;
        for (reservation, of_other) in &reserved {
            if index.limits().is_among(group, &of_other.rules.counters) {
                needed += reservation.will_hold.get(resource);
            }
        }
        if needed > 0 {
            let room = limit.max.saturating_sub(index.used_of(limit, resource, &HeldAmounts::NONE));
            eligibility.left.lower(resource, room.saturating_sub(needed));
        }
    }
    let mut promised = Vec::new();
    for (reservation, subqueue) in reserved {
        let length_ns = reservation.length_ns().unwrap_or(0);
        promised.push(PromisedUse { subqueue, amounts: reservation.will_hold, length_ns });
    }
    leave_room_in_budgets(tables, eligibility, &promised);
}

/// What a job that has not started will hold, and for how long.
pub(crate) struct PromisedUse<'a> {
    pub subqueue: &'a Subqueue,
    pub amounts: HeldAmounts,
    pub length_ns: u64,
}

/// Lowers what a job may take by what other jobs will need of its budgets.
pub(crate) fn leave_room_in_budgets(
    tables: &Tables,
    eligibility: &mut JobEligibility,
    others: &[PromisedUse<'_>],
) {
    if others.is_empty() {
        return;
    }
    let index = &tables.queue_index;
    let subqueue = index.subqueue(eligibility.priority_key.subqueue);
    let Some(limit_ns) = budgeted_time_ns(tables, eligibility, subqueue) else { return };
    for budget in index.budgets_of(subqueue) {
        // These are the amounts that the budget allows for one second.
        let mut room = index.room_in_budget(subqueue, budget, SECOND_NS);
        for resource in HeldResource::all() {
            let left = room.get_mut(resource);
            if *left == u64::MAX {
                continue;
            }
            for other in others {
                if index.budgets_of(other.subqueue).any(|shared| shared == budget) {
                    *left =
                        left.saturating_sub(mul_div(other.amounts.get(resource), other.length_ns, SECOND_NS));
                }
            }
            *left = mul_div(*left, SECOND_NS, limit_ns.max(SECOND_NS));
        }
        eligibility.left.lower_to(&room);
    }
}

/// What a job's limits still allow. Later jobs may pass one that waits at a limit, unless that one is overdue: they
/// could keep the limit filled for ever.
fn left_under_limits(
    tables: &Tables,
    priority_key: PriorityKey,
    subqueue: &Subqueue,
    least: &HeldAmounts,
    awaited: &mut AwaitedLimits,
) -> Result<HeldAmounts, BlockedScope> {
    let id = priority_key.id;
    let own = held_by_itself(tables, id);
    let is_array = tables.job_kind(id) == Some(JobKind::Array);
    let mut left = HeldAmounts::UNLIMITED;
    for (limit, resource) in subqueue.held_limits() {
        let needed = least.get(resource);
        let room = tables.queue_index.room_under(limit, resource, &own);
        let Some(group) = limit.group.filter(|_| needed <= limit.max) else {
            if needed > room {
                return Err(BlockedScope::Job);
            }
            if !is_array {
                left.lower(resource, room);
            }
            continue;
        };
        if needed > room || needed > 0 && awaited.contains(&(group, resource)) {
            if priority_key.is_overdue() {
                awaited.insert((group, resource));
            }
            let blocks_all = room == 0 && matches!(resource, HeldResource::Cores | HeldResource::Runs);
            return Err(if blocks_all { BlockedScope::Subqueue } else { BlockedScope::Job });
        }
        // A job that asks for any GPU must not get one of an awaited type.
        let is_awaited = resource != HeldResource::Nodes && awaited.contains(&(group, resource));
        left.lower(resource, if is_awaited { 0 } else { room });
    }
    Ok(left)
}

/// The limits that other jobs keep from the job that has its turn, which would hold these amounts on the nodes that it
/// has found. There are none if it would exceed a limit even alone, since others would then wait for it in vain.
pub(crate) fn limits_in_the_way(
    tables: &Tables,
    priority_key: PriorityKey,
    wanted: &HeldAmounts,
) -> AwaitedLimits {
    let index = &tables.queue_index;
    let mut in_the_way = AwaitedLimits::new();
    for (limit, resource) in index.subqueue(priority_key.subqueue).held_limits() {
        let needed = wanted.get(resource);
        if needed > limit.max {
            return AwaitedLimits::new();
        }
        if let Some(group) = limit.group
            && needed > 0
            && index.used_of(limit, resource, &HeldAmounts::NONE) + needed > limit.max
        {
            in_the_way.insert((group, resource));
        }
    }
    in_the_way
}

/// The time that a job must be able to pay for. The end of a reservation says nothing about a job without a limit.
fn budgeted_time_ns(tables: &Tables, eligibility: &JobEligibility, subqueue: &Subqueue) -> Option<u64> {
    let is_in_reservation = subqueue.class.reservation.is_some();
    if is_in_reservation && !has_own_time_limit(tables, eligibility.priority_key.id) {
        return None;
    }
    eligibility.duration.limit_ns
}

/// What a job may hold until its time limit within its budgets.
fn left_in_budgets(
    tables: &Tables,
    eligibility: &JobEligibility,
    subqueue: &Subqueue,
    least: &HeldAmounts,
) -> Result<HeldAmounts, BlockedScope> {
    let index = &tables.queue_index;
    let mut left = HeldAmounts::UNLIMITED;
    if index.exhausted_budget(subqueue, || true).is_some() {
        if needs_gpus(tables, eligibility.priority_key.id) {
            return Err(BlockedScope::Job);
        }
        // Whole nodes would come with their GPUs.
        left.gpus = 0;
    }
    if let Some(limit_ns) = budgeted_time_ns(tables, eligibility, subqueue) {
        for budget in index.budgets_of(subqueue) {
            left.lower_to(&index.room_in_budget(subqueue, budget, limit_ns));
        }
    }
    if least.first_above(&left).is_some() { Err(BlockedScope::Job) } else { Ok(left) }
}

/// Subtracts what the job being scheduled is about to take on a node from its limits and from the spare part of
/// backfill reservations.
pub(crate) fn track_taken_resources(tables: &mut Tables, node: NodeId, taken: &ResourceAmount) {
    override_preemption_claims(tables, node);
    let Some(eligibility) = tables.pass.eligibility() else { return };
    if eligibility.is_limited {
        let amounts = amounts_of_take(tables, eligibility.priority_key.id, node, taken);
        tables.pass.subtract_from_limits(&amounts);
    }
    if tables.queue_index.site().counts_nodes() {
        tables.pass.add_cores_of_turn(node, taken.cores);
    }
    tables.pass.subtract_from_spare(tables.queue_index.now(), node, taken);
}
