//! Chooses the victims of a waiting job: the cheapest running work whose cores let it start, and none that it could do
//! without. The cost of a victim is the core time that it would lose.

use super::claims::{
    NewVictim, SIGKILL_DELAY_NS, VictimCause, VictimStage, Victims, overrides_claim_on, preempt_grace_ns,
};
use super::preemptor::PreemptionScope;
use super::units::{PreemptibleUnit, preemptible_units_of_job};
use super::unsaved_work;
use super::what_if::{self, ReleasableCores, TrialPlacement, placed_cores};
use crate::cluster::planning::demand::held_resources::{is_scheduled_per_task, min_runs_to_start};
use crate::cluster::planning::demand::predict::{eligible_since, time_limit_start};
use crate::cluster::planning::rules::claimed::override_preemption_claims;
use crate::cluster::planning::rules::licenses;
use crate::cluster::planning::rules::site_rules::maintenance_blocks_until;
use dc_job::cost::mul_div;
use dc_model::cluster::Target;
use dc_model::{JobId, NodeId, Tick};
use dcsched_policy::{JobGroup, PreemptionClass, PriorityKey};
use dcsched_state::{JobView, PreemptionClaim, Tables, VictimStopGroup};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

/// Added to the preemption cost of a script that cannot run again, in core-ms, so that it is the last choice of victim.
const NO_RERUN_PENALTY_MS: u64 = 1 << 48;
/// How many of the most expensive preemption victims are tested one by one for whether the preempting job starts
/// without them.
const VICTIM_SPARING_TRIALS_MAX: usize = 64;

/// Victims, and where the job would run once they are gone.
struct VictimPlan<'a> {
    chosen: Vec<&'a PreemptibleUnit>,
    slots: TrialPlacement,
}

impl VictimPlan<'_> {
    fn cost_ms(&self) -> u128 {
        self.chosen.iter().map(|unit| u128::from(unit.cost_ms)).sum()
    }

    /// The longest grace period among the victims.
    fn grace_ns(&self, tables: &Tables) -> u64 {
        let of_each = self.chosen.iter().map(|unit| preempt_grace_ns(tables, unit.keys[0].job));
        of_each.max().unwrap_or(0)
    }
}

fn releasable_cores_of<'a>(
    leaving: &'a [PreemptibleUnit],
    chosen: &'a [&'a PreemptibleUnit],
) -> impl Iterator<Item = &'a ReleasableCores> {
    leaving.iter().chain(chosen.iter().copied()).flat_map(|unit| &unit.pieces)
}

/// Whether this class may preempt a queue or QOS in which jobs currently have cores.
pub(crate) fn could_preempt(tables: &Tables, class: PreemptionClass) -> bool {
    let index = &tables.queue_index;
    let queues = index.policy().queues[class.queue].preempts.iter().map(|at| JobGroup::Queue(*at));
    let qos =
        class.qos.iter().flat_map(|own| &index.policy().qos[*own].preempts).map(|at| JobGroup::Qos(*at));
    queues.chain(qos).any(|group| index.limits().of_group(group).held.cores > 0)
}

/// Chooses preemption victims for the job being scheduled and claims their cores, if that lets it start. Returns
/// those that are new, or `None`. `examined` counts the running work that was looked at.
pub(crate) fn preempt_for_job(
    tables: &mut Tables,
    known: &Victims,
    priority_key: PriorityKey,
    scope: PreemptionScope,
    examined: &mut usize,
) -> Option<Vec<NewVictim>> {
    let id = priority_key.id;
    // The job's own backfill reservation is no obstacle to it.
    let own = tables.pass.take_backfill_reservation(id);
    let class = tables.queue_index.subqueue(priority_key.subqueue).preemption_class();
    let (leaving, units) = preemptible_units(tables, known, class);
    *examined += tables.queue_index.jobs_with_cores().len() + leaving.len() + units.len();
    let plan = choose_victims(tables, id, &leaving, &units);
    let Some(mut plan) = plan.filter(|plan| can_start_after_grace(tables, plan)) else {
        tables.pass.restore_backfill_reservation(own);
        return None;
    };
    if let Some(reservation) = &own
        && let Some(until) = waits_for_reservation_until(tables, id, &plan, reservation.start)
    {
        tables.pass.schedule_pass_at(until);
        tables.pass.restore_backfill_reservation(own);
        return None;
    }
    let is_whole = match tables.decoded_job(id) {
        Some(job) => job.spec().is_gang() || tables.uses_allocations(id),
        None => true,
    };
    let wanted_cores = placed_cores(&plan.slots);
    if scope == PreemptionScope::OneStart && !is_whole {
        // These are taken from the victims for the whole job, so that the later ones do not make them needless.
        plan = minimal_victims(tables, id, 1, &leaving, &plan.chosen);
    }
    let VictimPlan { chosen, slots } = plan;
    let mut added = Vec::new();
    let mut victims = BTreeSet::new();
    let in_the_way = leaving.iter().filter(|unit| unit.is_on_nodes_of(&slots));
    for unit in in_the_way.chain(chosen) {
        victims.extend(&unit.keys);
        for &key in &unit.keys {
            if !known.contains_key(&key) {
                let cause = VictimCause::Preemptor(id);
                let grace_ns = preempt_grace_ns(tables, key.job);
                let grace_end = tables.queue_index.now().saturating_add(grace_ns);
                added.push(NewVictim { key, nodes: unit.nodes(), cause, grace_end });
            }
        }
    }
    let cores = placed_cores(&slots);
    let runs = claimed_runs(tables, id, cores);
    let stop_group = if cores > 1 { victim_stop_group(tables, id) } else { VictimStopGroup::None };
    let mut claimed = BTreeMap::new();
    for (node, slot) in slots {
        override_preemption_claims(tables, node);
        claimed.insert(node, slot.takes);
    }
    let is_partial = cores < wanted_cores;
    tables.pass.add_claim(PreemptionClaim { priority_key, claimed, runs, victims, stop_group, is_partial });
    licenses::claim_licenses(tables, id, 0);
    Some(added)
}

/// Whether the job being scheduled could still start if its victims took all their time. They would otherwise stop in
/// vain, because a maintenance has come too near or the job's queue has closed.
fn can_start_after_grace(tables: &Tables, plan: &VictimPlan<'_>) -> bool {
    let Some(eligibility) = tables.pass.eligibility() else { return true };
    let index = &tables.queue_index;
    let start = index.now().saturating_add(plan.grace_ns(tables)).saturating_add(SIGKILL_DELAY_NS);
    let is_open = |node: &NodeId| maintenance_blocks_until(tables, eligibility, *node, start).is_none();
    index.calendar().queue_opens_at(eligibility.queue, start) == start && plan.slots.keys().all(is_open)
}

/// Until when a job waits for its backfill reservation instead of preempting; `None` if it does not wait. Capacity that
/// becomes free within the grace period is worth waiting for, unless victims would meanwhile stop for a job that loses
/// their cores to this one.
fn waits_for_reservation_until(
    tables: &Tables,
    id: JobId,
    plan: &VictimPlan<'_>,
    reserved_start: Tick,
) -> Option<Tick> {
    let until = eligible_since(tables, id).saturating_add(plan.grace_ns(tables));
    let waits = tables.queue_index.now() < reserved_start
        && reserved_start <= until
        && !plan.slots.keys().any(|node| overrides_claim_on(tables, *node));
    if waits { Some(until) } else { None }
}

/// The number of running jobs or array tasks that a job adds when it starts on this many cores.
fn claimed_runs(tables: &Tables, id: JobId, cores: u64) -> u64 {
    if let Some(live) = tables.jobs.live(id)
        && is_scheduled_per_task(tables, id)
    {
        if tables.has_task_allocations(id) {
            return 1;
        }
        return cores / u64::from(live.core_demand().piece.max(1));
    }
    min_runs_to_start(tables, id)
}

fn victim_stop_group(tables: &Tables, id: JobId) -> VictimStopGroup {
    let view = tables.view_of(id);
    let Some(job) = view.job() else { return VictimStopGroup::All };
    let request = view.resource_request();
    let most = job.max_need();
    let (cores, _) = view.cores_and_nodes();
    let needs_nodes = request.nodes.nodes_min > 1 && cores == 0;
    if request.has_allocations() || job.spec().is_gang() || needs_nodes {
        VictimStopGroup::All
    } else if most.cores > 1
        || most.mem_bytes > 0
        || request.nodes.exclusive
        || tables.job_with_gres(id).is_some()
    {
        VictimStopGroup::PerNode
    } else {
        VictimStopGroup::None
    }
}

fn choose_victims<'a>(
    tables: &mut Tables,
    id: JobId,
    leaving: &[PreemptibleUnit],
    units: &'a [PreemptibleUnit],
) -> Option<VictimPlan<'a>> {
    let mut sorted: Vec<&PreemptibleUnit> = units.iter().collect();
    let with_all = what_if::simulate_placement(tables, id, releasable_cores_of(leaving, &sorted));
    let with_none = what_if::simulate_placement(tables, id, std::iter::empty());
    // A job of independent subtasks takes as many cores as it can get.
    let wanted = placed_cores(&with_all);
    if wanted <= placed_cores(&with_none) {
        return None;
    }
    // Among equals the youngest job goes first.
    sorted.sort_by_key(|unit| (unit.cost_ms, Reverse(unit.keys[0])));
    let by_cost = minimal_victims(tables, id, wanted, leaving, &sorted);
    sorted.sort_by_key(|unit| {
        let useful_cores = wanted.min(unit.core_count()).max(1);
        (unit.cost_ms / useful_cores, Reverse(unit.keys[0]))
    });
    let by_cost_of_a_core = minimal_victims(tables, id, wanted, leaving, &sorted);
    if by_cost_of_a_core.cost_ms() < by_cost.cost_ms() { Some(by_cost_of_a_core) } else { Some(by_cost) }
}

/// Chooses as victims the first units of `sorted` that free `wanted` cores, without those that turn out not to be
/// needed. All of `sorted` together must free that many.
fn minimal_victims<'a>(
    tables: &mut Tables,
    id: JobId,
    wanted: u64,
    leaving: &[PreemptibleUnit],
    sorted: &[&'a PreemptibleUnit],
) -> VictimPlan<'a> {
    let mut trial = |chosen: &[&PreemptibleUnit]| {
        let slots = what_if::simulate_placement(tables, id, releasable_cores_of(leaving, chosen));
        if placed_cores(&slots) >= wanted { Some(slots) } else { None }
    };
    let mut too_few = 0;
    let mut enough = 0;
    while enough < sorted.len() && trial(&sorted[..enough]).is_none() {
        too_few = enough;
        enough = (2 * enough + 1).min(sorted.len());
    }
    while too_few + 1 < enough {
        let middle = too_few.midpoint(enough);
        if trial(&sorted[..middle]).is_some() {
            enough = middle;
        } else {
            too_few = middle;
        }
    }
    let mut chosen = sorted[..enough].to_vec();
    let mut slots = trial(&chosen).unwrap_or_default();
    // Spare cores say nothing of memory and devices, so a trial confirms each guess.
    let needed = drop_unneeded_units(&chosen, &slots);
    let on_used_nodes = chosen.iter().copied().filter(|unit| unit.is_on_nodes_of(&slots)).collect();
    for fewer in [needed, on_used_nodes] {
        if let Some(found) = trial(&fewer) {
            chosen = fewer;
            slots = found;
            break;
        }
    }
    for at in (0..chosen.len()).rev().take(VICTIM_SPARING_TRIALS_MAX) {
        let unit = chosen.remove(at);
        match trial(&chosen) {
            Some(found) => slots = found,
            None => chosen.insert(at, unit),
        }
    }
    VictimPlan { chosen, slots }
}

/// Returns the running work whose cores the jobs of a class can get: first what is being stopped anyway, then what they
/// may preempt.
fn preemptible_units(
    tables: &mut Tables,
    victims: &Victims,
    class: PreemptionClass,
) -> (Vec<PreemptibleUnit>, Vec<PreemptibleUnit>) {
    let mut leaving = Vec::new();
    let mut units = Vec::new();
    // The first time at which work that is too young may be preempted.
    let mut next_pass: Option<Tick> = None;
    let index = &tables.queue_index;
    for &id in index.jobs_with_cores() {
        let Some(subqueue) = index.subqueue_of(id) else { continue };
        let may_preempt = index.site().preempts(class, subqueue.preemption_class());
        let has_victims = victims.range(Target::all_of(id)).next().is_some();
        if !may_preempt && !has_victims {
            continue;
        }
        // The queue index may still list a job that has just been forgotten.
        let Some(view) = tables.job(id) else { continue };
        let is_leaving = tables.is_being_stopped(id);
        // A victim that is still checkpointing may be spared, and only a queue that preempts it could stop it then.
        let goes = |key: &Target| match victims.get(key) {
            Some(victim) => may_preempt || victim.stage != VictimStage::Checkpointing,
            None => false,
        };
        for mut unit in preemptible_units_of_job(tables, id) {
            if is_leaving || unit.keys.iter().all(goes) {
                leaving.push(unit);
                continue;
            }
            let protected_ns = index.site().preempt_after_ns(subqueue.preemption_class());
            let from = last_launch(tables, &unit).saturating_add(protected_ns);
            if from > index.now() {
                next_pass = Some(from.min(next_pass.unwrap_or(from)));
            } else if may_preempt && unit.pieces.iter().all(|piece| tables.is_node_ready(piece.node)) {
                unit.cost_ms = preemption_cost_ms(tables, view, &unit);
                units.push(unit);
            }
        }
    }
    if let Some(at) = next_pass {
        tables.pass.schedule_pass_at(at);
    }
    (leaving, units)
}

fn last_launch(tables: &Tables, unit: &PreemptibleUnit) -> Tick {
    let mut last = 0;
    for &key in &unit.keys {
        let launched_at = match key.subtask {
            Some(_) => unsaved_work::checkpoint_progress(tables, key).launched_at,
            None => time_limit_start(tables, key.job),
        };
        last = last.max(launched_at);
    }
    last
}

fn preemption_cost_ms(tables: &Tables, view: JobView<'_>, unit: &PreemptibleUnit) -> u64 {
    let id = view.id;
    let grace_ns = preempt_grace_ns(tables, id);
    let unsaved_ms = unsaved_work::total_unsaved_core_ms(tables, unit.keys.iter().copied(), grace_ns);
    let cores_of_job = tables.queue_index.held_load(id).amounts.cores;
    // Earlier losses count double, or a job that starts anew each time would always be the cheapest.
    let earlier_ms = mul_div(view.preemptions().lost_ms, 2 * unit.core_count(), cores_of_job);
    let cost_ms = unsaved_ms.saturating_add(earlier_ms);
    if tables.is_rerun_forbidden(id) || tables.protects_files(id) {
        return cost_ms.saturating_add(NO_RERUN_PENALTY_MS);
    }
    cost_ms
}

/// The parts of a job that can be stopped on their own, each with its nodes.
pub(crate) fn possible_victims_of_job(tables: &Tables, id: JobId) -> Vec<(Target, BTreeSet<NodeId>)> {
    let mut victims = Vec::new();
    for unit in preemptible_units_of_job(tables, id) {
        for &key in &unit.keys {
            victims.push((key, unit.nodes()));
        }
    }
    victims
}

/// Removes from the chosen preemption victims the most expensive ones whose cores the job would not take.
fn drop_unneeded_units<'a>(
    chosen: &[&'a PreemptibleUnit],
    slots: &TrialPlacement,
) -> Vec<&'a PreemptibleUnit> {
    let mut spare: BTreeMap<_, _> =
        slots.iter().map(|(node, slot)| (*node, slot.spare_cores as usize)).collect();
    let mut needed = Vec::new();
    for &unit in chosen.iter().rev() {
        let is_taken = |piece: &ReleasableCores| match spare.get(&piece.node) {
            Some(left) => *left < piece.cores.len(),
            None => false,
        };
        if unit.pieces.iter().any(is_taken) {
            needed.push(unit);
            continue;
        }
        for piece in &unit.pieces {
            if let Some(left) = spare.get_mut(&piece.node) {
                *left = left.saturating_sub(piece.cores.len());
            }
        }
    }
    needed.reverse();
    needed
}
