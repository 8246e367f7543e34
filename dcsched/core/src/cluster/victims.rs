//! Chooses the victims of a waiting job: the cheapest running work whose cores let it start, and none that it could do
//! without. The cost of a victim is the core time that it would lose.

use super::history::scaled;
use super::limits::Held;
use super::preempt::{Claim, Key, Stage, StopsTogether};
use super::preemptor::PreemptionScope;
use super::priority::Rank;
use super::trial::{Piece, Seats, cores_of};
use super::{Action, Cluster, JobId};
use crate::job::{Job, Running};
use dc_model::Bind;
use std::collections::{BTreeMap, BTreeSet};

/// Added to the cost of a script that cannot run again, so that it is the last choice.
const FATAL_MS: u64 = 1 << 48;
/// How many of the most expensive victims are tested one by one for whether the job starts without them.
const SPARED_MAX: usize = 64;

/// Running work that releases its cores together.
#[derive(Debug)]
struct Unit {
    keys: Vec<Key>,
    pieces: Vec<Piece>,
    cost_ms: u64,
}

fn pieces<'a>(leaving: &'a [Unit], chosen: &'a [&'a Unit]) -> impl Iterator<Item = &'a Piece> {
    leaving.iter().chain(chosen.iter().copied()).flat_map(|unit| &unit.pieces)
}

impl Cluster {
    /// Whether a queue preempts one whose jobs have cores.
    pub(super) fn could_preempt(&self, queue: usize) -> bool {
        self.order.policy.queues[queue]
            .preempts
            .iter()
            .any(|other| self.order.load_of_queue(*other).cores > 0)
    }

    /// Preempts for the job being scheduled, if that lets it start. Returns whether the job has a claim then.
    /// `examined` counts the running work that was looked at.
    pub(super) fn preempt_for(
        &mut self,
        rank: Rank,
        scope: PreemptionScope,
        examined: &mut usize,
        out: &mut Vec<Action>,
    ) -> bool {
        // The job's own backfill reservation is no obstacle to it.
        let own = self.order.reservations.iter().position(|it| it.by == rank.id);
        let own = own.map(|at| self.order.reservations.remove(at));
        let (leaving, units) = self.units(self.order.lines[rank.line].queue);
        *examined += self.order.holders.len() + leaving.len() + units.len();
        let plan = self.choose(rank.id, &leaving, &units).filter(|(chosen, _)| {
            // Capacity that becomes free within the grace period is worth waiting for.
            let grace_ns = chosen.iter().map(|unit| self.grace_ns(unit.keys[0].0)).max().unwrap_or(0);
            let (now, patience) = (self.order.now, self.eligible_since(rank.id).saturating_add(grace_ns));
            let waits = own.as_ref().is_some_and(|it| now < it.start && it.start <= patience);
            if waits {
                self.preemption.wake_at(patience);
            }
            !waits
        });
        let Some((mut chosen, mut seats)) = plan else {
            self.order.reservations.extend(own);
            return false;
        };
        let is_whole = self.job(rank.id).and_then(|view| view.job()).is_none_or(|job| job.spec().is_gang())
            || self.durable.allocations.contains_key(&rank.id);
        if scope == PreemptionScope::OneStart && !is_whole {
            // Taken from the victims for the whole job, so that the later ones do not make it needless.
            (chosen, seats) = self.fewest(rank.id, 1, &leaving, &chosen);
        }
        let is_in_the_way = |unit: &&Unit| unit.pieces.iter().any(|piece| seats.contains_key(&piece.node));
        let mut victims = BTreeSet::new();
        for unit in leaving.iter().filter(is_in_the_way).chain(chosen) {
            victims.extend(&unit.keys);
            for key in &unit.keys {
                if !self.preemption.victims.contains_key(key) {
                    self.add_victim(*key, unit.pieces.iter().map(|piece| piece.node).collect(), rank.id, out);
                }
            }
        }
        let runs = match self.jobs.get(&rank.id).filter(|_| self.runs_by_task(rank.id)) {
            Some(live) => cores_of(&seats) / u64::from(live.appetite().piece.max(1)),
            None => self.least(rank.id, Held::Runs),
        };
        let together = if cores_of(&seats) > 1 { self.stops_together(rank.id) } else { StopsTogether::None };
        seats.keys().for_each(|node| self.override_claims(*node));
        let seats = seats.into_iter().map(|(node, (takes, _))| (node, takes)).collect();
        self.preemption.claims.push(Claim { rank, seats, runs, victims, together });
        self.claim_licenses(rank.id, 0);
        true
    }

    fn stops_together(&self, id: JobId) -> StopsTogether {
        let Some((view, job)) = self.job(id).and_then(|view| Some((view, view.job()?))) else {
            return StopsTogether::All;
        };
        let (wants, most) = (view.wants(), job.most());
        let needs_nodes = wants.nodes.nodes_min > 1 && view.cores_and_nodes().0 == 0;
        if wants.holds.is_some() || job.spec().is_gang() || needs_nodes {
            StopsTogether::All
        } else if most.cores > 1 || most.mem_bytes > 0 || wants.nodes.exclusive || self.counting(id).is_some()
        {
            StopsTogether::OfNode
        } else {
            StopsTogether::None
        }
    }

    fn choose<'a>(
        &mut self,
        id: JobId,
        leaving: &[Unit],
        units: &'a [Unit],
    ) -> Option<(Vec<&'a Unit>, Seats)> {
        let mut sorted: Vec<&Unit> = units.iter().collect();
        // A job of independent subtasks takes as many cores as it can get.
        let wanted = cores_of(&self.try_without(id, pieces(leaving, &sorted)));
        if wanted <= cores_of(&self.try_without(id, std::iter::empty())) {
            return None;
        }
        let by_cost = |unit: &Unit| unit.cost_ms;
        let by_cost_of_a_core = |unit: &Unit| {
            let cores: usize = unit.pieces.iter().map(|piece| piece.cores.len()).sum();
            unit.cost_ms / wanted.min(cores as u64).max(1)
        };
        let plans = [&by_cost as &dyn Fn(&Unit) -> u64, &by_cost_of_a_core].map(|order| {
            // Among equals the youngest job goes first.
            sorted.sort_by_key(|unit| (order(unit), std::cmp::Reverse(unit.keys[0])));
            self.fewest(id, wanted, leaving, &sorted)
        });
        plans
            .into_iter()
            .min_by_key(|(chosen, _)| chosen.iter().map(|unit| u128::from(unit.cost_ms)).sum::<u128>())
    }

    /// The first units that free `wanted` cores, less those that are not needed. All of `sorted` together must free
    /// that many.
    fn fewest<'a>(
        &mut self,
        id: JobId,
        wanted: u64,
        leaving: &[Unit],
        sorted: &[&'a Unit],
    ) -> (Vec<&'a Unit>, Seats) {
        let mut trial = |chosen: &[&Unit]| {
            Some(self.try_without(id, pieces(leaving, chosen))).filter(|seats| cores_of(seats) >= wanted)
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
        let mut seats = trial(&chosen).unwrap_or_default();
        // Spare cores say nothing of memory and devices, so a trial confirms each guess.
        let is_there = |unit: &&Unit| unit.pieces.iter().any(|piece| seats.contains_key(&piece.node));
        let guesses =
            [beyond_spare_cores(&chosen, &seats), chosen.iter().copied().filter(is_there).collect()];
        if let Some(fewer) = guesses.into_iter().find_map(|fewer| trial(&fewer).map(|seats| (fewer, seats))) {
            (chosen, seats) = fewer;
        }
        for at in (0..chosen.len()).rev().take(SPARED_MAX) {
            let unit = chosen.remove(at);
            match trial(&chosen) {
                Some(found) => seats = found,
                None => chosen.insert(at, unit),
            }
        }
        (chosen, seats)
    }

    /// The running work that jobs of a queue can count on: what is being stopped anyway, and what they may preempt.
    fn units(&mut self, queue: usize) -> (Vec<Unit>, Vec<Unit>) {
        let (mut leaving, mut units, mut too_young) = (Vec::new(), Vec::new(), None);
        let queues = &self.order.policy.queues;
        for &id in &self.order.holders {
            let (Some(line), Some(view)) = (self.order.line_of(id), self.job(id)) else { continue };
            let (may_preempt, is_leaving) =
                (queues[queue].preempts.contains(&line.queue), self.is_leaving(id));
            let has_victims = self.preemption.victims.range((id, None)..(id + 1, None)).next().is_some();
            if !may_preempt && !has_victims {
                continue;
            }
            for mut unit in self.units_of(id) {
                // A victim that is still checkpointing may be spared, and only a queue that preempts it could stop it
                // then.
                let goes = |key: &Key| {
                    self.preemption
                        .victims
                        .get(key)
                        .is_some_and(|it| may_preempt || it.stage != Stage::Saving)
                };
                if is_leaving || unit.keys.iter().all(goes) {
                    leaving.push(unit);
                    continue;
                }
                let launched =
                    unit.keys.iter().map(|key| key.1.map_or(self.began(id), |_| self.mark(*key).launched));
                let from = launched.max().unwrap_or(0).saturating_add(queues[line.queue].preempt_after_ns);
                if from > self.order.now {
                    too_young = Some(from.min(too_young.unwrap_or(from)));
                } else if may_preempt && unit.pieces.iter().all(|piece| self.is_ready(piece.node)) {
                    // Earlier losses count double, or a job that starts anew each time would always be the cheapest.
                    let cores: usize = unit.pieces.iter().map(|piece| piece.cores.len()).sum();
                    let all = self.order.members.get(&id).map_or(1, |member| member.load.cores);
                    let before_ms = scaled(view.preemptions().lost_ms, 2 * cores as u64, all);
                    let now_ms = unit.keys.iter().map(|key| self.unsaved_ms(*key, self.grace_ns(id)));
                    let fatal_ms =
                        if self.cannot_rerun(id) || self.protects_files(id) { FATAL_MS } else { 0 };
                    unit.cost_ms = now_ms.chain([before_ms, fatal_ms]).fold(0, u64::saturating_add);
                    units.push(unit);
                }
            }
        }
        too_young.into_iter().for_each(|at| self.preemption.wake_at(at));
        (leaving, units)
    }

    /// Splits a job into preemptible units. A script or an MPI job is one unit. Independent subtasks are one each, or
    /// one per node share where they share cores.
    fn units_of(&self, id: JobId) -> Vec<Unit> {
        let unit = |keys, pieces| Unit { keys, pieces, cost_ms: 0 };
        let piece = |node, number, cores: Vec<u32>, mem_bytes| Piece {
            job: id,
            node,
            part: (number, cores.len(), mem_bytes),
            cores,
        };
        if let Some(held) = self.allocations.get(&id) {
            let pieces =
                held.cores.iter().map(|(node, it)| piece(*node, 0, it.carved().to_vec(), it.memory_bytes()));
            return vec![unit(vec![(id, None)], pieces.collect())];
        }
        let Some((live, job)) = self.jobs.get(&id).and_then(|live| Some((live, live.job.as_deref()?))) else {
            return Vec::new();
        };
        let parts =
            live.parts.iter().map(|(number, it)| (it, piece(it.node, number, it.has(), it.memory_bytes)));
        if job.spec().is_gang() {
            return vec![unit(vec![(id, None)], parts.map(|(_, piece)| piece).collect())];
        }
        let mut by_part: BTreeMap<u32, Vec<Running>> = BTreeMap::new();
        job.launched_in(|_| true)
            .into_iter()
            .for_each(|it| by_part.entry(it.placement.part).or_default().push(it));
        let mut units = Vec::new();
        for (part, whole) in parts {
            let Some(running) = by_part.get(&whole.part.0) else { continue };
            let key = |it: &Running| (id, Some(it.subtask));
            if self.is_exclusive(id) || !have_own_cores(job, running, whole.cores.len()) {
                units.push(unit(running.iter().map(key).collect(), vec![whole]));
                continue;
            }
            for it in running {
                let cores = it.placement.cores.iter().filter_map(|index| part.core(*index)).collect();
                units.push(unit(vec![key(it)], vec![Piece { cores, ..whole }]));
            }
        }
        units
    }
}

/// Whether these attempts use all cores of their node share, and each would release its own.
fn have_own_cores(job: &Job, running: &[Running], cores: usize) -> bool {
    let used = || running.iter().flat_map(|it| &it.placement.cores);
    *job.spec().bind() == Bind::Core
        && used().count() == cores
        && used().collect::<BTreeSet<_>>().len() == cores
}

/// Leaves out the most expensive units whose cores the job would not take.
fn beyond_spare_cores<'a>(chosen: &[&'a Unit], seats: &Seats) -> Vec<&'a Unit> {
    let mut spare: BTreeMap<_, _> = seats.iter().map(|(node, (_, spare))| (*node, *spare as usize)).collect();
    let mut is_needed = |unit: &&Unit| {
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
