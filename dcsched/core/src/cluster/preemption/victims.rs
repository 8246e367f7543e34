//! Chooses the victims of a waiting job: the cheapest running work whose cores let it start, and none that it could do
//! without. The cost of a victim is the core time that it would lose.

use super::claims::{PreemptionClaim, VictimCause, VictimStage, VictimStopGroup};
use super::preemptor::PreemptionScope;
use super::what_if::{ReleasableCores, TrialPlacement, placed_cores};
use crate::cluster::Queues;
use crate::cluster::Tables;
use crate::cluster::preemption::claims;
use crate::cluster::preemption::claims::Victims;
use crate::cluster::preemption::unsaved_work;
use crate::cluster::preemption::what_if;
use crate::cluster::priority::limits::LimitedResource;
use crate::cluster::priority::multifactor::PriorityKey;
use crate::cluster::request::Request;
use crate::cluster::scheduling::licenses;
use crate::cluster::{JobId, NodeId, Target};
use dc_job::cost::mul_div;
use dc_job::job::{Job, RunningAttempt};
use dc_model::CpuBind;
use std::collections::{BTreeMap, BTreeSet};

/// Added to the preemption cost of a script that cannot run again, in core-ms, so that it is the last choice of victim.
const NO_RERUN_PENALTY_MS: u64 = 1 << 48;
/// How many of the most expensive preemption victims are tested one by one for whether the preempting job starts
/// without them.
const VICTIM_SPARING_TRIALS_MAX: usize = 64;

/// Running work that can only be preempted as a whole, because it releases its cores together.
#[derive(Debug)]
struct PreemptibleUnit {
    keys: Vec<Target>,
    pieces: Vec<ReleasableCores>,
    cost_ms: u64,
}

fn releasable_cores_of<'a>(
    leaving: &'a [PreemptibleUnit],
    chosen: &'a [&'a PreemptibleUnit],
) -> impl Iterator<Item = &'a ReleasableCores> {
    leaving.iter().chain(chosen.iter().copied()).flat_map(|unit| &unit.pieces)
}

impl Queues<'_> {
    /// Whether this queue may preempt another queue in which jobs currently have cores.
    pub(crate) fn could_preempt(self, queue: usize) -> bool {
        self.tables.queue_index.policy.queues[queue]
            .preempts
            .iter()
            .any(|other| self.tables.queue_index.load_of_queue(*other).cores > 0)
    }
}

/// Chooses preemption victims for the job being scheduled and claims their cores, if that lets it start. Returns
/// the requests that add them, or `None`. `examined` counts the running work that was looked at.
pub(crate) fn preempt_for_job(
    tables: &mut Tables,
    known: &Victims,
    priority_key: PriorityKey,
    scope: PreemptionScope,
    examined: &mut usize,
) -> Option<Vec<Request>> {
    // The job's own backfill reservation is no obstacle to it.
    let own = tables.pass.backfill_reservations.iter().position(|it| it.job == priority_key.id);
    let own = own.map(|at| tables.pass.backfill_reservations.remove(at));
    let (leaving, units) =
        preemptible_units(tables, known, tables.queue_index.subqueues[priority_key.subqueue].queue);
    *examined += tables.queue_index.jobs_with_cores.len() + leaving.len() + units.len();
    let plan = choose_victims(tables, priority_key.id, &leaving, &units).filter(|(chosen, claimed)| {
        // Capacity that becomes free within the grace period is worth waiting for, unless victims would meanwhile
        // stop for a job that loses their cores to this one.
        let grace_ns =
            chosen.iter().map(|unit| tables.queues().preempt_grace_ns(unit.keys[0].job)).max().unwrap_or(0);
        let (now, patience) = (
            tables.queue_index.now,
            tables.queues().eligible_since(priority_key.id).saturating_add(grace_ns),
        );
        let waits = own.as_ref().is_some_and(|it| now < it.start && it.start <= patience)
            && !claimed.keys().any(|node| tables.placement().overrides_claim_on(*node));
        if waits {
            tables.pass.schedule_pass_at(patience);
        }
        !waits
    });
    let Some((mut chosen, mut claimed)) = plan else {
        tables.pass.backfill_reservations.extend(own);
        return None;
    };
    let is_whole =
        tables.jobs().get(priority_key.id).and_then(|view| view.job()).is_none_or(|job| job.spec().is_gang())
            || tables.allocations().uses_allocations(priority_key.id);
    if scope == PreemptionScope::OneStart && !is_whole {
        // Taken from the victims for the whole job, so that the later ones do not make it needless.
        (chosen, claimed) = minimal_victims(tables, priority_key.id, 1, &leaving, &chosen);
    }
    let is_in_the_way =
        |unit: &&PreemptibleUnit| unit.pieces.iter().any(|piece| claimed.contains_key(&piece.node));
    let mut requests = Vec::new();
    let mut victims = BTreeSet::new();
    for unit in leaving.iter().filter(is_in_the_way).chain(chosen) {
        victims.extend(&unit.keys);
        for key in &unit.keys {
            if !known.contains_key(key) {
                requests.push(Request::AddVictim {
                    key: *key,
                    nodes: unit.pieces.iter().map(|piece| piece.node).collect(),
                    cause: VictimCause::Preemptor(priority_key.id),
                    grace_end: tables
                        .queue_index
                        .now
                        .saturating_add(tables.queues().preempt_grace_ns(key.job)),
                });
            }
        }
    }
    let runs = match tables
        .jobs
        .live
        .get(&priority_key.id)
        .filter(|_| tables.queues().is_scheduled_per_task(priority_key.id))
    {
        Some(_) if tables.jobs().has_task_allocations(priority_key.id) => 1,
        Some(live) => placed_cores(&claimed) / u64::from(live.core_demand().piece.max(1)),
        None => tables.queues().min_amount_to_start(priority_key.id, LimitedResource::Runs),
    };
    let stop_group = if placed_cores(&claimed) > 1 {
        victim_stop_group(tables, priority_key.id)
    } else {
        VictimStopGroup::None
    };
    claimed.keys().for_each(|node| claims::override_preemption_claims(tables, *node));
    let claimed = claimed.into_iter().map(|(node, (takes, _))| (node, takes)).collect();
    tables.pass.claims.push(PreemptionClaim { priority_key, claimed, runs, victims, stop_group });
    licenses::claim_licenses(tables, priority_key.id, 0);
    Some(requests)
}

fn victim_stop_group(tables: &Tables, id: JobId) -> VictimStopGroup {
    let Some((view, job)) = tables.jobs().get(id).and_then(|view| Some((view, view.job()?))) else {
        return VictimStopGroup::All;
    };
    let (request, most) = (view.resource_request(), job.max_need());
    let needs_nodes = request.nodes.nodes_min > 1 && view.cores_and_nodes().0 == 0;
    if request.own_allocation.is_some()
        || request.has_task_allocations()
        || job.spec().is_gang()
        || needs_nodes
    {
        VictimStopGroup::All
    } else if most.cores > 1
        || most.mem_bytes > 0
        || request.nodes.exclusive
        || tables.jobs().job_with_gres(id).is_some()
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
) -> Option<(Vec<&'a PreemptibleUnit>, TrialPlacement)> {
    let mut sorted: Vec<&PreemptibleUnit> = units.iter().collect();
    // A job of independent subtasks takes as many cores as it can get.
    let wanted =
        placed_cores(&what_if::simulate_placement(tables, id, releasable_cores_of(leaving, &sorted)));
    if wanted <= placed_cores(&what_if::simulate_placement(tables, id, std::iter::empty())) {
        return None;
    }
    let by_cost = |unit: &PreemptibleUnit| unit.cost_ms;
    let by_cost_of_a_core = |unit: &PreemptibleUnit| {
        let cores: usize = unit.pieces.iter().map(|piece| piece.cores.len()).sum();
        unit.cost_ms / wanted.min(cores as u64).max(1)
    };
    let plans = [&by_cost as &dyn Fn(&PreemptibleUnit) -> u64, &by_cost_of_a_core].map(|order| {
        // Among equals the youngest job goes first.
        sorted.sort_by_key(|unit| (order(unit), std::cmp::Reverse(unit.keys[0])));
        minimal_victims(tables, id, wanted, leaving, &sorted)
    });
    plans
        .into_iter()
        .min_by_key(|(chosen, _)| chosen.iter().map(|unit| u128::from(unit.cost_ms)).sum::<u128>())
}

/// Chooses as victims the first units of `sorted` that free `wanted` cores, without those that turn out not to be
/// needed. All of `sorted` together must free that many.
fn minimal_victims<'a>(
    tables: &mut Tables,
    id: JobId,
    wanted: u64,
    leaving: &[PreemptibleUnit],
    sorted: &[&'a PreemptibleUnit],
) -> (Vec<&'a PreemptibleUnit>, TrialPlacement) {
    let mut trial = |chosen: &[&PreemptibleUnit]| {
        Some(what_if::simulate_placement(tables, id, releasable_cores_of(leaving, chosen)))
            .filter(|slots| placed_cores(slots) >= wanted)
    };
    let (mut too_few, mut enough) = (0, 0);
    while enough < sorted.len() && trial(&sorted[..enough]).is_none() {
        (too_few, enough) = (enough, (2 * enough + 1).min(sorted.len()));
    }
    while too_few + 1 < enough {
        let middle = too_few.midpoint(enough);
        *(if trial(&sorted[..middle]).is_some() { &mut enough } else { &mut too_few }) = middle;
    }
    let mut chosen = sorted[..enough].to_vec();
    let mut slots = trial(&chosen).unwrap_or_default();
    // Spare cores say nothing of memory and devices, so a trial confirms each guess.
    let is_there = |unit: &&PreemptibleUnit| unit.pieces.iter().any(|piece| slots.contains_key(&piece.node));
    let guesses = [drop_unneeded_units(&chosen, &slots), chosen.iter().copied().filter(is_there).collect()];
    if let Some(fewer) = guesses.into_iter().find_map(|fewer| trial(&fewer).map(|slots| (fewer, slots))) {
        (chosen, slots) = fewer;
    }
    for at in (0..chosen.len()).rev().take(VICTIM_SPARING_TRIALS_MAX) {
        let unit = chosen.remove(at);
        match trial(&chosen) {
            Some(found) => slots = found,
            None => chosen.insert(at, unit),
        }
    }
    (chosen, slots)
}

/// Returns the running work whose cores a queue's jobs can get: first what is being stopped anyway, then what they
/// may preempt.
fn preemptible_units(
    tables: &mut Tables,
    victims: &Victims,
    queue: usize,
) -> (Vec<PreemptibleUnit>, Vec<PreemptibleUnit>) {
    let (mut leaving, mut units, mut too_young) = (Vec::new(), Vec::new(), None);
    let queues = &tables.queue_index.policy.queues;
    for &id in &tables.queue_index.jobs_with_cores {
        let (Some(subqueue), Some(view)) = (tables.queue_index.subqueue_of(id), tables.jobs().get(id)) else {
            continue;
        };
        let (may_preempt, is_leaving) =
            (queues[queue].preempts.contains(&subqueue.queue), tables.jobs().is_being_stopped(id));
        let has_victims = victims.range(Target::all_of(id)).next().is_some();
        if !may_preempt && !has_victims {
            continue;
        }
        for mut unit in preemptible_units_of_job(tables, id) {
            // A victim that is still checkpointing may be spared, and only a queue that preempts it could stop it
            // then.
            let goes = |key: &Target| {
                victims.get(key).is_some_and(|it| may_preempt || it.stage != VictimStage::Checkpointing)
            };
            if is_leaving || unit.keys.iter().all(goes) {
                leaving.push(unit);
                continue;
            }
            let launched = unit.keys.iter().map(|key| {
                key.subtask.map_or(tables.queues().time_limit_start(id), |_| {
                    unsaved_work::checkpoint_progress(tables, *key).launched_at
                })
            });
            let from = launched.max().unwrap_or(0).saturating_add(queues[subqueue.queue].preempt_after_ns);
            if from > tables.queue_index.now {
                too_young = Some(from.min(too_young.unwrap_or(from)));
            } else if may_preempt && unit.pieces.iter().all(|piece| tables.nodes().is_node_ready(piece.node))
            {
                // Earlier losses count double, or a job that starts anew each time would always be the cheapest.
                let cores: usize = unit.pieces.iter().map(|piece| piece.cores.len()).sum();
                let all = tables.queue_index.jobs.get(&id).map_or(1, |member| member.load.cores);
                let before_ms = mul_div(view.preemptions().lost_ms, 2 * cores as u64, all);
                let now_ms = unit.keys.iter().map(|key| {
                    unsaved_work::unsaved_core_ms(tables, *key, tables.queues().preempt_grace_ns(id))
                });
                let fatal_ms = if tables.jobs().is_rerun_forbidden(id) || tables.jobs().protects_files(id) {
                    NO_RERUN_PENALTY_MS
                } else {
                    0
                };
                unit.cost_ms = now_ms.chain([before_ms, fatal_ms]).fold(0, u64::saturating_add);
                units.push(unit);
            }
        }
    }
    too_young.into_iter().for_each(|at| tables.pass.schedule_pass_at(at));
    (leaving, units)
}

/// The parts of a job that can be stopped on their own, each with its nodes.
pub(crate) fn possible_victims_of_job(tables: &Tables, id: JobId) -> Vec<(Target, BTreeSet<NodeId>)> {
    let with_nodes = |PreemptibleUnit { keys, pieces, .. }| {
        keys.into_iter().map(move |key| (key, pieces.iter().map(|piece| piece.node).collect()))
    };
    preemptible_units_of_job(tables, id).into_iter().flat_map(with_nodes).collect()
}

/// Splits a job into preemptible units. A script or an MPI job is one unit. Independent subtasks are one each, or
/// one per node share where they share cores.
fn preemptible_units_of_job(tables: &Tables, id: JobId) -> Vec<PreemptibleUnit> {
    let unit = |keys, pieces| PreemptibleUnit { keys, pieces, cost_ms: 0 };
    let has_memory_per_core = tables.jobs().is_array_of_subtasks(id);
    let piece = |node, number, cores: Vec<u32>, mem_bytes| ReleasableCores {
        job: id,
        node,
        node_share: (number, cores.len(), mem_bytes),
        has_memory_per_core,
        cores,
    };
    if tables.allocations().uses_allocations(id) {
        let mut units = Vec::new();
        for allocation in tables.allocations().of_job(id) {
            let Some(target) = allocation.target() else { continue };
            if let Some(subtask) = target.subtask
                && tables.jobs().decoded_job(id).and_then(|job| job.running(subtask)).is_none()
            {
                continue;
            }
            let mut pieces = Vec::new();
            for (node, pool) in allocation.pools() {
                pieces.push(piece(
                    *node,
                    allocation.number(),
                    pool.carved_cores().to_vec(),
                    pool.memory_bytes(),
                ));
            }
            units.push(unit(vec![target], pieces));
        }
        return units;
    }
    let Some((live, job)) = tables.jobs.live.get(&id).and_then(|live| Some((live, live.job.as_deref()?)))
    else {
        return Vec::new();
    };

    let node_shares = live
        .node_shares
        .iter()
        .map(|(number, it)| (it, piece(it.node, number, it.held_cores(), it.memory_bytes)));
    if job.spec().is_gang() {
        return vec![unit(vec![Target::whole(id)], node_shares.map(|(_, piece)| piece).collect())];
    }
    let mut by_part: BTreeMap<u32, Vec<RunningAttempt>> = BTreeMap::new();
    job.attempts_launched_in(|_| true)
        .into_iter()
        .for_each(|it| by_part.entry(it.placement.node_share).or_default().push(it));
    let mut units = Vec::new();
    for (node_share, whole) in node_shares {
        let Some(running) = by_part.get(&whole.node_share.0) else { continue };
        let key = |it: &RunningAttempt| Target::subtask(id, it.subtask);
        if tables.jobs().is_exclusive(id) || !have_own_cores(job, running, whole.cores.len()) {
            units.push(unit(running.iter().map(key).collect(), vec![whole]));
            continue;
        }
        for it in running {
            let cores =
                it.placement.cores.iter().filter_map(|index| node_share.node_core_index(*index)).collect();
            units.push(unit(vec![key(it)], vec![ReleasableCores { cores, ..whole }]));
        }
    }
    units
}

/// Whether these attempts use all cores of their node share, and each would release its own.
fn have_own_cores(job: &Job, running: &[RunningAttempt], cores: usize) -> bool {
    let used = || running.iter().flat_map(|it| &it.placement.cores);
    *job.spec().bind() == CpuBind::Core
        && used().count() == cores
        && used().collect::<BTreeSet<_>>().len() == cores
}

/// Removes from the chosen preemption victims the most expensive ones whose cores the job would not take.
fn drop_unneeded_units<'a>(
    chosen: &[&'a PreemptibleUnit],
    slots: &TrialPlacement,
) -> Vec<&'a PreemptibleUnit> {
    let mut spare: BTreeMap<_, _> = slots.iter().map(|(node, (_, spare))| (*node, *spare as usize)).collect();
    let mut is_needed = |unit: &&PreemptibleUnit| {
        let is_needed =
            unit.pieces.iter().any(|it| spare.get(&it.node).is_some_and(|left| *left < it.cores.len()));
        for piece in unit.pieces.iter().filter(|_| !is_needed) {
            spare.entry(piece.node).and_modify(|left| *left = left.saturating_sub(piece.cores.len()));
        }
        is_needed
    };
    let mut needed: Vec<_> = chosen.iter().rev().copied().filter(&mut is_needed).collect();
    needed.reverse();
    needed
}
