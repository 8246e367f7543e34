//! Which free cores a job may take, given the rules of its queue, limits, maintenance, and the backfill reservations of
//! jobs before it. The placement code sees all these rules through [`Placement::free_cores_for`] and
//! [`Placement::ranks_fitting_spare`].

use super::licenses;
use crate::cluster::preemption::claims;
use crate::cluster::priority::limits::LimitedResource;
use crate::cluster::priority::multifactor::PriorityKey;
use crate::cluster::priority::pending_queues::Subqueue;
use crate::cluster::priority::predict::DurationEstimate;
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{JobId, NodeId, Placement, Tables};
use dc_model::GresCounts;
use std::collections::BTreeSet;

/// What the site's rules and limits allow the job that a scheduling pass is placing.
#[derive(Clone, Copy, Debug)]
pub(crate) struct JobEligibility {
    pub priority_key: PriorityKey,
    pub uid: u32,
    pub queue: usize,
    /// The operator's reservation that the job names.
    pub reservation: Option<usize>,
    /// Whether the job may take cores now. If not, backfill can still reserve nodes for it.
    pub can_start_now: bool,
    /// Cores that the job's limits still allow.
    pub cores_left: u64,
    pub gpus_left: u64,
    pub runs_left: u64,
    /// How long the job would hold the cores that it gets.
    pub duration: DurationEstimate,
}

impl JobEligibility {
    /// The job's duration that must fit before a maintenance, in ns: its time limit, or else its predicted time.
    pub fn duration_bound_ns(&self) -> Option<u64> {
        self.duration.limit_ns.or(self.duration.predicted_ns)
    }
}

/// Whether a rule blocks one job, or its whole subqueue.
pub(crate) enum BlockedScope {
    Job,
    Subqueue,
}

impl<'a> Placement<'a> {
    /// The free cores of a node that the job being scheduled may take.
    pub(crate) fn free_cores_for(self, id: JobId, node: NodeId) -> u32 {
        let tables = self.tables;
        let Some(eligibility) = tables.pass.eligibility() else {
            let Some(pool) = tables.allocations().core_pool_for_job(id, node) else { return 0 };
            return pool.free_count();
        };
        if !eligibility.can_start_now
            || tables.rules().maintenance_blocks_until(eligibility, node, tables.queue_index.now()).is_some()
        {
            return 0;
        }
        let mut free = match tables.nodes.live(node) {
            Some(live) => live.cores.free_count(),
            None => 0,
        };
        if let Some(unclaimed) = self.unclaimed_node_resources(id, node) {
            free = unclaimed.cores;
        }
        for spare in self.backfill_spare_resources(node) {
            free = free.min(spare.cores);
        }
        u64::from(free).min(eligibility.cores_left) as u32
    }

    /// The spare resources of a node under each backfill reservation that the job being scheduled could delay.
    pub(crate) fn backfill_spare_resources(self, node: NodeId) -> impl Iterator<Item = &'a ResourceAmount> {
        let now = self.tables.queue_index.now();
        let pass = &self.tables.pass;
        pass.backfill_reservations().iter().filter_map(move |reservation| {
            if !reservation.applies_to(now, pass.eligibility()?) {
                return None;
            }
            Some(&reservation.nodes.get(&node)?.spare)
        })
    }

    /// What the claims of preemptors leave of a node. They bind only a job that has its turn in a pass.
    fn unclaimed_in_turn(self, id: JobId, node: NodeId) -> Option<ResourceAmount> {
        self.tables.pass.eligibility()?;
        self.unclaimed_node_resources(id, node)
    }

    /// What backfill reservations and claims of preemptors leave of a node to the job being scheduled.
    pub(crate) fn resources_left_by_others(self, id: JobId, node: NodeId) -> Vec<ResourceAmount> {
        self.backfill_spare_resources(node).cloned().chain(self.unclaimed_in_turn(id, node)).collect()
    }

    /// Builds a resource amount of `mem_bytes` of memory and the devices that a job needs for this many ranks.
    pub(crate) fn needed_resources(self, id: JobId, mem_bytes: u64, ranks: u32) -> ResourceAmount {
        let none = GresCounts::NONE;
        let per_rank = self.tables.jobs().gres_request(id).unwrap_or(&none);
        let mut need = ResourceAmount::new(0, 0, per_rank).for_ranks(ranks, 0);
        need.mem_bytes = mem_bytes;
        need
    }

    /// How many times [`Placement::needed_resources`] fits beside a node's backfill reservations and within the GPU limits.
    pub(super) fn ranks_fitting_spare(self, id: JobId, node: NodeId, mem_bytes: u64, ranks: u32) -> u32 {
        let unclaimed = self.unclaimed_in_turn(id, node);
        let mut fitting = self.tables.queues().fit_count_in_gpu_limit(id, ranks);
        for spare in self.backfill_spare_resources(node).chain(&unclaimed) {
            fitting = fitting.min(self.needed_resources(id, mem_bytes, ranks).guaranteed_fit_count(spare));
        }
        fitting
    }
}

/// Works out what a pending job may take under the rules that do not depend on the node. `awaited` holds the limits
/// at which an earlier job of this pass waits; later jobs must not use up the cores that it needs.
pub(super) fn check_eligibility(
    tables: &mut Tables,
    priority_key: PriorityKey,
    awaited: &mut BTreeSet<(usize, LimitedResource)>,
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
        && !index.calendar().reservation_window(at).contains(&index.now())
    {
        return Err(BlockedScope::Subqueue);
    }
    let duration = tables.rules().duration_in_subqueue(id, subqueue).ok_or(BlockedScope::Job)?;
    if tables.admission().check_array_memory(id, subqueue.queue).is_err() {
        return Err(BlockedScope::Job);
    }
    let [cores_left, gpus_left, runs_left] = amounts_left(tables, id, subqueue, awaited)?;
    let mut eligibility = JobEligibility {
        priority_key,
        uid: index.association(subqueue.association).uid,
        queue: subqueue.queue,
        reservation,
        can_start_now,
        cores_left,
        gpus_left,
        runs_left,
        duration,
    };
    eligibility.runs_left = runs_left.min(licenses::runs_allowed_by_licenses(tables, &eligibility)?);
    Ok(eligibility)
}

/// How much of each [`LimitedResource`] a job's budgets and limits still allow.
fn amounts_left(
    tables: &Tables,
    id: JobId,
    subqueue: &Subqueue,
    awaited: &mut BTreeSet<(usize, LimitedResource)>,
) -> Result<[u64; 3], BlockedScope> {
    let index = &tables.queue_index;
    let mut amounts = [u64::MAX; 3];
    if index.exhausted_budget(subqueue, || true).is_some() {
        if tables.queues().needs_gpus(id) {
            return Err(BlockedScope::Job);
        }
        // Whole nodes would come with their GPUs.
        amounts[LimitedResource::Gpus as usize] = 0;
    }
    for &at in &subqueue.limit_counters {
        for kind in LimitedResource::ALL {
            let Some((max, used)) = index.limit_counter(at).limit_and_usage(kind) else { continue };
            let least = tables.queues().min_amount_to_start(id, kind);
            if least > max {
                return Err(BlockedScope::Job);
            }
            let left = max.saturating_sub(used).min(amounts[kind as usize]);
            if least > left || least > 0 && awaited.contains(&(at, kind)) {
                awaited.insert((at, kind));
                return Err(match kind {
                    // Later jobs of the subqueue may need no GPUs.
                    LimitedResource::Gpus => BlockedScope::Job,
                    LimitedResource::Cores | LimitedResource::Runs => BlockedScope::Subqueue,
                });
            }
            amounts[kind as usize] = left;
        }
    }
    Ok(amounts)
}

/// Subtracts resources that the job being scheduled has taken on a node from its limits and from the spare part of
/// backfill reservations.
pub(crate) fn track_taken_resources(tables: &mut Tables, node: NodeId, taken: &ResourceAmount) {
    claims::override_preemption_claims(tables, node);
    tables.pass.subtract_taken(tables.queue_index.now(), node, taken);
}
