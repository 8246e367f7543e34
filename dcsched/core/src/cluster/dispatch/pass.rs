//! The scheduling pass over the pending jobs: first those in allocations, then those of the cluster in priority order,
//! for as long as a core is free or could be freed by preemption.

use crate::cluster::Cluster;
use crate::cluster::planning::demand::held_resources::min_amounts_to_start;
use crate::cluster::planning::demand::predict::core_holding_duration;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::moves::gaps;
use crate::cluster::planning::moves::record::record_arrivals;
use crate::cluster::planning::placement::forecast::is_still_pending;
use crate::cluster::planning::placement::subtasks::PlacementResult;
use crate::cluster::planning::preemption::claims::{self, VictimStage, cores_on_claimed_nodes};
use crate::cluster::planning::preemption::preemptor::PreemptionScope;
use crate::cluster::planning::preemption::victims::{self, could_preempt};
use crate::cluster::planning::priority::multifactor::{PriorityWalk, cores_due_after_move, priority_key};
use crate::cluster::planning::priority::refresh::{SKIPPED_JOBS_MAX, refresh_priorities};
use crate::cluster::planning::priority::reindex::update_queue_index;
use crate::cluster::planning::rules::eligibility::{self, BlockedScope, PromisedUse};
use crate::cluster::planning::rules::licenses;
use crate::cluster::planning::rules::site_rules::open_attracting_reservations;
use crate::cluster::planning::rules::turn_limits::amounts_of_take;
use crate::cluster::runs::jobs::{replacement, step};
use dc_model::{JobId, Tick};
use dcsched_fit::HeldAmounts;
use dcsched_policy::{PreemptionClass, PriorityKey};
use dcsched_state::{AwaitedLimits, ClusterAction, JobEligibility, Tables};
use std::collections::{BTreeMap, BTreeSet};

/// After examining this many nodes, a scheduling pass leaves each subqueue at its first job that gets no cores, as
/// after [`SKIPPED_JOBS_MAX`] such jobs.
const NODE_SCANS_PER_PASS_MAX: u32 = 50_000;
/// A pass stops preempting after this many failed victim searches, or after examining [`EXAMINED_WORK_MAX`] items of
/// running work.
const FAILED_VICTIM_SEARCHES_MAX: usize = 16;
const EXAMINED_WORK_MAX: usize = 100_000;
/// The next search for preemption victims waits [`VICTIM_SEARCH_DELAY_NS`] per this many items of running work that the last
/// one examined. That bounds the share of the scheduler's time that searches take.
const VICTIM_SEARCH_DELAY_ITEMS: usize = 256;
const VICTIM_SEARCH_DELAY_NS: u64 = 10_000_000;

/// State of the search for preemption victims within one pass.
#[derive(Default)]
struct VictimSearch {
    /// The classes whose jobs may preempt now.
    classes: BTreeSet<PreemptionClass>,
    failed_searches: usize,
    examined: usize,
}

/// Checks a job's eligibility and makes it the job being scheduled. Other jobs' preemption claims count against
/// shared limits.
fn set_eligibility(
    tables: &mut Tables,
    priority_key: PriorityKey,
    awaited: &mut AwaitedLimits,
) -> Result<(), BlockedScope> {
    let mut eligibility = eligibility::check_eligibility(tables, priority_key, awaited)?;
    subtract_earlier_claims(tables, &mut eligibility)?;
    if !priority_key.is_regular_turn {
        let cores_due = cores_due_after_move(tables, priority_key.id);
        eligibility.left.cores = eligibility.left.cores.min(cores_due);
        eligibility.is_limited = true;
    }
    tables.pass.begin_turn(eligibility);
    Ok(())
}

/// Lowers what a job's limits and budgets allow by the older claims of preemptors that share them.
fn subtract_earlier_claims(tables: &Tables, eligibility: &mut JobEligibility) -> Result<(), BlockedScope> {
    let index = &tables.queue_index;
    let priority_key = eligibility.priority_key;
    let claims = tables.pass.claims();
    let own = claims.iter().position(|claim| claim.priority_key.id == priority_key.id);
    let earlier = &claims[..own.unwrap_or(claims.len())];
    if earlier.is_empty() || !eligibility.is_limited {
        return Ok(());
    }
    let mut claimed_by_limit = BTreeMap::new();
    let mut promised = Vec::new();
    for claim in earlier {
        let mut claimed = HeldAmounts { runs: claim.runs, ..HeldAmounts::NONE };
        for (node, amount) in &claim.claimed {
            claimed.add(&amounts_of_take(tables, claim.priority_key.id, *node, amount));
        }
        let subqueue = index.subqueue(claim.priority_key.subqueue);
        let length_ns = core_holding_duration(tables, claim.priority_key.id).limit_ns.unwrap_or(0);
        promised.push(PromisedUse { subqueue, amounts: claimed, length_ns });
        let counters = &subqueue.rules.counters;
        for (at, (limit, resource)) in index.subqueue(priority_key.subqueue).held_limits().enumerate() {
            if matches!(limit.group, Some(group) if index.limits().is_among(group, counters)) {
                let sum: &mut u64 = claimed_by_limit.entry(at).or_default();
                *sum += claimed.get(resource);
                let room = index.room_under(limit, resource, &HeldAmounts::NONE);
                eligibility.left.lower(resource, room.saturating_sub(*sum));
            }
        }
    }
    eligibility::leave_room_in_budgets(tables, eligibility, &promised);
    let least = min_amounts_to_start(tables, priority_key.id);
    if least.first_above(&eligibility.left).is_some() { Err(BlockedScope::Job) } else { Ok(()) }
}

fn start_victim_search(tables: &mut Tables, now: Tick, next_search: Tick) -> VictimSearch {
    // After a restart it is unknown which cores are in use until all nodes have reported.
    if !tables.queue_index.has_preemption() || !tables.nodes.have_all_reported() {
        return VictimSearch::default();
    }
    let index = &tables.queue_index;
    let mut classes: BTreeSet<_> =
        index.heads().iter().map(|head| index.subqueue(head.subqueue).preemption_class()).collect();
    classes.retain(|class| could_preempt(tables, *class));
    if !classes.is_empty() && now < next_search {
        tables.pass.schedule_pass_at(next_search);
        classes.clear();
    }
    VictimSearch { classes, ..VictimSearch::default() }
}

impl Cluster {
    /// Gives free cores to the jobs that can use them, if capacity or demand has changed.
    pub(crate) fn run_scheduling_pass(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        update_queue_index(&mut self.tables, out);
        refresh_priorities(&mut self.tables);
        self.tables.pass.check_deadline(now);
        if self.tables.pass.is_due() && self.tables.journal.has_disk_space() {
            self.move_jobs_at_gap_ends(now, out);
            let leaving = self.moves.move_jobs_off_drained_nodes(
                &mut Effects::new(&mut self.tables, out),
                now,
                self.preemption.victims(),
            );
            for victim in leaving {
                self.add_victim(now, victim, out);
            }
            self.check_early_gathers(now, out);
        }
        self.advance_preemption_victims(now, out);
        // A second pass for cores that jobs released during the first.
        for _ in 0..2 {
            if !self.tables.pass.is_due() || !self.tables.journal.has_disk_space() {
                return;
            }
            self.decode_jobs_ahead(now, out);
            update_queue_index(&mut self.tables, out);
            self.tables.pass.clear_request();
            self.schedule_in_allocations(now, out);
            self.schedule_subqueues(now, out);
            record_arrivals(&mut self.tables, self.preemption.victims(), out);
            // A job that this pass has launched in a gap needs a deadline for its checkpoint.
            self.move_jobs_at_gap_ends(now, out);
            self.advance_preemption_victims(now, out);
        }
    }

    fn move_jobs_at_gap_ends(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        for key in gaps::work_in_gaps(&self.tables) {
            // A task that is being stopped already is skipped. Only its entry among the victims shows that.
            if matches!(self.preemption.victims().get(&key), Some(victim) if key.subtask.is_some() && victim.stage != VictimStage::Checkpointing)
            {
                continue;
            }
            if let Some(victim) = gaps::check_gap_end(&mut self.tables, now, key, out) {
                self.add_victim(now, victim, out);
            }
        }
    }

    fn schedule_in_allocations(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        let mut last_allocation = JobId::MIN;
        let mut next_job = JobId::MIN;
        let mut skipped = 0;
        let mut scan_budget = u32::MAX;
        while let Some(&(allocation, id)) =
            self.tables.queue_index.pending_in_allocations().range((last_allocation, next_job)..).next()
        {
            if allocation != last_allocation {
                skipped = 0;
            }
            step::create_step_pools(&mut self.tables, id);
            let has_room = match self.tables.allocation_pools(id, allocation) {
                Some(pools) => pools.values().any(|pool| pool.free_count() > 0),
                None => false,
            };
            // A step may have no pools because its nodes are lost, and then has to fail.
            let is_served = has_room || self.tables.pool_copy_of_step(id).is_some();
            if is_served && self.schedule_job(now, id, &mut scan_budget, out) != PlacementResult::Placed {
                skipped += 1;
            }
            // A script has pools of its own; so have some steps. All other jobs of an allocation share theirs.
            let has_others = id == allocation || self.tables.has_steps_with_pools(allocation);
            let continues = (has_room || has_others) && skipped <= SKIPPED_JOBS_MAX;
            last_allocation = allocation;
            next_job = if continues { id.next() } else { JobId::MAX };
        }
        update_queue_index(&mut self.tables, out);
    }

    fn schedule_subqueues(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        self.tables.pass.begin_queue_walk();
        self.tables.queue_index.clear_license_claims();
        let mut skipped = 0;
        let mut scan_budget = NODE_SCANS_PER_PASS_MAX;
        let proving = self.preemption.take_classes_awaiting_proof();
        self.schedule_preemptors(now, out);
        self.schedule_replacement_nodes(now, out);
        let mut search = start_victim_search(&mut self.tables, now, self.preemption.next_search());
        let mut walk = PriorityWalk::new(&self.tables);
        let mut awaited = BTreeSet::new();
        while (!self.tables.nodes.free().is_empty() || !search.classes.is_empty())
            && let Some(priority_key) = walk.next(&self.tables)
        {
            let may_preempt = search
                .classes
                .contains(&self.tables.queue_index.subqueue(priority_key.subqueue).preemption_class());
            if self.tables.nodes.free().is_empty() && !may_preempt {
                continue;
            }
            // A moved job may have got its cores in its extra turn.
            if self.tables.pass.claim_of(priority_key.id).is_some()
                || !is_still_pending(&self.tables, priority_key)
            {
                walk.continue_subqueue(&self.tables, priority_key);
                continue;
            }
            if !self.tables.is_waiting_for_nodes(priority_key.id) {
                self.ensure_job_decoded(now, priority_key.id, out);
            }
            let mut is_served =
                match self.schedule_if_eligible(now, priority_key, &mut awaited, &mut scan_budget, out) {
                    Err(BlockedScope::Subqueue) => continue,
                    Err(BlockedScope::Job) => false,
                    Ok(served) => served == PlacementResult::Placed,
                };
            if may_preempt && priority_key.is_regular_turn && is_still_pending(&self.tables, priority_key) {
                is_served |= self.search_victims(now, priority_key, &mut search, out);
            }
            skipped += usize::from(!is_served);
            if is_served || (skipped <= SKIPPED_JOBS_MAX && scan_budget > 0) {
                walk.continue_subqueue(&self.tables, priority_key);
            }
        }
        // Victims may have waited for these jobs.
        if !self.preemption.do_all_await_proof(&proving) {
            self.tables.pass.request_pass();
        }
        update_queue_index(&mut self.tables, out);
    }

    fn schedule_if_eligible(
        &mut self,
        now: Tick,
        priority_key: PriorityKey,
        awaited: &mut AwaitedLimits,
        scan_budget: &mut u32,
        out: &mut Vec<ClusterAction>,
    ) -> Result<PlacementResult, BlockedScope> {
        for reservation in open_attracting_reservations(&self.tables, priority_key) {
            set_eligibility(&mut self.tables, priority_key, awaited)?;
            self.tables.pass.enter_reservation(reservation);
            let reserved = self.tables.pass.backfill_reservations().len();
            self.schedule_job(now, priority_key.id, scan_budget, out);
            // Nodes stay reserved for the job only if it would end within the operator's reservation.
            let index = &self.tables.queue_index;
            let window_end = index.calendar().reservation_window(reservation, index.now()).end;
            if matches!(self.tables.pass.backfill_of(priority_key.id), Some(own) if own.end > window_end) {
                self.tables.pass.roll_back_backfill(reserved);
            }
            self.tables.pass.end_turn();
            update_queue_index(&mut self.tables, out);
            if !is_still_pending(&self.tables, priority_key) {
                return Ok(PlacementResult::Placed);
            }
        }
        let had_cores = self.tables.queue_index.jobs_with_cores().contains(&priority_key.id);
        set_eligibility(&mut self.tables, priority_key, awaited)?;
        let eligibility = self.tables.pass.eligibility().copied();
        let mut served = self.schedule_job(now, priority_key.id, scan_budget, out);
        if served != PlacementResult::Placed
            && let Some(eligibility) = eligibility
            && self.try_start_in_gap(now, eligibility, scan_budget, out)
        {
            served = PlacementResult::Placed;
        }
        let in_the_way = self.tables.pass.take_awaited_limits();
        if served != PlacementResult::Placed {
            awaited.extend(in_the_way);
        }
        self.tables.pass.end_turn();
        update_queue_index(&mut self.tables, out);
        if !had_cores && self.tables.queue_index.jobs_with_cores().contains(&priority_key.id) {
            if !is_still_pending(&self.tables, priority_key) {
                self.tables.pass.drop_backfill_reservations(priority_key.id);
            }
            self.tables.pass.count_start();
        }
        Ok(served)
    }

    /// Schedules the jobs that have preempted before all others. Preempted MPI jobs that can continue with fewer ranks
    /// come next, and so keep the rest of their cores.
    fn schedule_preemptors(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        let mut turns: Vec<PriorityKey> =
            self.tables.pass.claims().iter().map(|claim| claim.priority_key).collect();
        for id in self.preemption.take_shrunk_gangs() {
            turns.extend(priority_key(&self.tables, id));
        }
        for priority_key in turns {
            let id = priority_key.id;
            let had = cores_on_claimed_nodes(&self.tables, id);
            let mut scan_budget = NODE_SCANS_PER_PASS_MAX;
            let was_eligible = is_still_pending(&self.tables, priority_key)
                && self
                    .schedule_if_eligible(now, priority_key, &mut BTreeSet::new(), &mut scan_budget, out)
                    .is_ok();
            // The job may have reached a limit with the cores that it just got.
            let may_start =
                was_eligible && set_eligibility(&mut self.tables, priority_key, &mut BTreeSet::new()).is_ok();
            self.tables.pass.end_turn();
            claims::reduce_preemption_claim(&mut self.tables, id, &had);
            self.tables.pass.drop_backfill_reservations(id);
            let mut is_unmet = false;
            let mut is_pending = false;
            if let Some(claim) = self.tables.pass.claim_of(id) {
                is_unmet = !claim.claimed.is_empty();
                is_pending = self.preemption.is_claim_pending(&self.tables, claim);
            }
            let continues = may_start && is_still_pending(&self.tables, priority_key);
            if continues && is_pending {
                licenses::claim_licenses(&mut self.tables, id, 0);
            } else {
                self.tables.pass.drop_claim(id);
                // Victims that are still checkpointing are spared.
                if is_pending {
                    self.tables.pass.request_pass();
                }
                // The job's victims have stopped in vain if another job reserves their nodes first.
                if continues && is_unmet {
                    self.search_victims(now, priority_key, &mut VictimSearch::default(), out);
                }
            }
        }
    }

    /// Offers free nodes to running scripts and tasks that have lost some, before waiting jobs reserve them. Such a job may wait
    /// for the end of the script, whose step waits for the node.
    fn schedule_replacement_nodes(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        let incomplete: Vec<JobId> = self.tables.queue_index.incomplete_allocations().collect();
        for id in incomplete {
            if !self.tables.needs_replacement_node(id) {
                self.tables.queue_index.mark_allocation_complete(id);
            } else if let Some(priority_key) = priority_key(&self.tables, id)
                && is_still_pending(&self.tables, priority_key)
            {
                let mut scan_budget = NODE_SCANS_PER_PASS_MAX;
                _ = self.schedule_if_eligible(now, priority_key, &mut BTreeSet::new(), &mut scan_budget, out);
                // The script makes backfill reservations only in its regular turn.
                self.tables.pass.drop_backfill_reservations(id);
            }
        }
        for array in replacement::arrays_with_lost_nodes(&mut self.tables) {
            if let Some(priority_key) = priority_key(&self.tables, array)
                && set_eligibility(&mut self.tables, priority_key, &mut BTreeSet::new()).is_ok()
            {
                replacement::replace_lost_nodes(&mut self.tables, array, out);
                self.tables.pass.end_turn();
                update_queue_index(&mut self.tables, out);
            }
        }
    }

    /// Searches preemption victims for a job. Returns whether it found some and claimed their cores.
    fn search_victims(
        &mut self,
        now: Tick,
        priority_key: PriorityKey,
        search: &mut VictimSearch,
        out: &mut Vec<ClusterAction>,
    ) -> bool {
        let scope =
            self.preemption.preemption_scope(&mut Effects::new(&mut self.tables, out), priority_key.id);
        if scope == PreemptionScope::Nothing || self.tables.is_client_absent(priority_key.id) {
            return false;
        }
        let mut added = None;
        let attracting = open_attracting_reservations(&self.tables, priority_key);
        for reservation in attracting.into_iter().map(Some).chain([None]) {
            if added.is_some()
                || set_eligibility(&mut self.tables, priority_key, &mut BTreeSet::new()).is_err()
            {
                break;
            }
            if let Some(reservation) = reservation {
                self.tables.pass.enter_reservation(reservation);
            }
            let known = self.preemption.victims();
            added =
                victims::preempt_for_job(&mut self.tables, known, priority_key, scope, &mut search.examined);
        }
        let has_claim = added.is_some();
        for victim in added.into_iter().flatten() {
            self.add_victim(now, victim, out);
        }
        self.tables.pass.end_turn();
        search.failed_searches += usize::from(!has_claim);
        let delay_ns = (search.examined / VICTIM_SEARCH_DELAY_ITEMS) as u64 * VICTIM_SEARCH_DELAY_NS;
        self.preemption.delay_next_search(now.saturating_add(delay_ns));
        if search.failed_searches >= FAILED_VICTIM_SEARCHES_MAX || search.examined >= EXAMINED_WORK_MAX {
            search.classes.clear();
        }
        has_claim
    }
}
