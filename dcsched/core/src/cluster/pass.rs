//! The scheduling pass over the pending jobs: first those in allocations, then those of the cluster in priority order,
//! for as long as a core is free or could be freed by preemption.

use super::allocate::Served;
use super::gate::Barred;
use super::limits::Held;
use super::order::PASSED_OVER_MAX;
use super::preemptor::PreemptionScope;
use super::priority::{Rank, Walk};
use super::{Action, Cluster, JobId};
use dc_model::Tick;
use std::collections::BTreeSet;

/// Maximum number of nodes examined in one pass, with the same effect as [`SKIPPED_JOBS_MAX`].
const LOOKS_MAX: u32 = 50_000;
/// A pass stops preempting after this many failed victim searches, or after examining [`EXAMINED_WORK_MAX`] items of
/// running work.
const VAIN_SEARCHES_MAX: usize = 16;
const EXAMINED_MAX: usize = 100_000;
/// The next victim search waits [`SEARCH_DELAY_NS`] per this many examined items. That bounds the share of the
/// scheduler's time that searches take.
const SEARCH_ITEMS: usize = 256;
const SEARCH_NS: u64 = 10_000_000;

/// State of the search for preemption victims within one pass.
#[derive(Default)]
struct Search {
    /// The queues whose jobs may preempt now.
    queues: BTreeSet<usize>,
    vain: usize,
    examined: usize,
}

impl Cluster {
    /// Gives free cores to the jobs that can use them, if capacity or demand has changed.
    pub(super) fn want_cores(&mut self, now: Tick, out: &mut Vec<Action>) {
        self.settle(out);
        self.refresh();
        self.want_victims(now, out);
        // A second pass for cores that jobs released during the first.
        for _ in 0..2 {
            if !self.is_dirty || !self.has_space {
                return;
            }
            self.begin_ahead(now, out);
            self.settle(out);
            self.is_dirty = false;
            self.serve_inside(now, out);
            self.serve_lines(now, out);
            self.want_victims(now, out);
        }
    }

    fn serve_inside(&mut self, now: Tick, out: &mut Vec<Action>) {
        let (mut from, mut passed_over, mut looks) = ((0, 0), 0, u32::MAX);
        while let Some((allocation, id)) = self.order.inside.range(from..).next().copied() {
            if allocation != from.0 {
                passed_over = 0;
            }
            self.open_pools(id);
            let has_room =
                self.pools(id, allocation).is_some_and(|pools| pools.values().any(|it| it.free() > 0));
            // A step may have no pools because its nodes are lost, and then has to fail.
            let is_served = has_room || self.pools_key(id).is_some();
            if is_served && self.serve(now, id, &mut looks, out) != Served::Some {
                passed_over += 1;
            }
            // A script has pools of its own; so have some steps. All other jobs of an allocation share theirs.
            let has_others = id == allocation || self.has_steps_with_pools(allocation);
            let goes_on = (has_room || has_others) && passed_over <= PASSED_OVER_MAX;
            from = (allocation, if goes_on { id + 1 } else { JobId::MAX });
        }
        self.settle(out);
    }

    fn serve_lines(&mut self, now: Tick, out: &mut Vec<Action>) {
        self.order.reserved_before = std::mem::take(&mut self.order.reservations);
        self.order.licensing.claims.clear();
        self.order.crowded.clear();
        let (mut walk, mut awaited) = (Walk::default(), BTreeSet::new());
        let (mut passed_over, mut looks) = (0, LOOKS_MAX);
        let proving = std::mem::take(&mut self.preemption.proving);
        self.serve_claims(now, out);
        self.serve_replacements(now, out);
        let mut search = self.begin_search(now);
        while (!self.rooms.is_empty() || !search.queues.is_empty())
            && let Some(rank) = walk.next(self)
        {
            let may_preempt = search.queues.contains(&self.order.lines[rank.line].queue);
            if self.rooms.is_empty() && !may_preempt {
                continue;
            }
            if self.preemption.claim_of(rank.id).is_some() {
                walk.follow(self, rank);
                continue;
            }
            if !self.lacks_nodes(rank.id) {
                self.wake(now, rank.id, out);
            }
            let mut is_served = match self.serve_ranked(now, rank, &mut awaited, &mut looks, out) {
                Err(Barred::Line) => continue,
                Err(Barred::Job) => false,
                Ok(served) => served == Served::Some,
            };
            if may_preempt && self.still_waits(rank) {
                is_served |= self.search_for(now, rank, &mut search, out);
            }
            passed_over += usize::from(!is_served);
            if is_served || (passed_over <= PASSED_OVER_MAX && looks > 0) {
                walk.follow(self, rank);
            }
        }
        // Victims may have waited for these jobs.
        self.is_dirty |= !proving.is_subset(&self.preemption.proving);
        self.settle(out);
    }

    fn serve_ranked(
        &mut self,
        now: Tick,
        rank: Rank,
        awaited: &mut BTreeSet<(usize, Held)>,
        looks: &mut u32,
        out: &mut Vec<Action>,
    ) -> Result<Served, Barred> {
        self.fit_lanes(now, rank.id, looks, out);
        self.open_gate(rank, awaited)?;
        let served = self.serve(now, rank.id, looks, out);
        self.order.gate = None;
        self.settle(out);
        Ok(served)
    }

    /// Checks a job's eligibility and makes it the job being scheduled. Other jobs' preemption claims count against
    /// shared limits.
    fn open_gate(&mut self, rank: Rank, awaited: &mut BTreeSet<(usize, Held)>) -> Result<(), Barred> {
        let mut gate = self.gate(rank, awaited)?;
        let (lines, claims) = (&self.order.lines, &self.preemption.claims);
        let before = &claims[..claims.iter().position(|it| it.rank.id == rank.id).unwrap_or(claims.len())];
        let left = [&mut gate.cores_left, &mut gate.gpus_left, &mut gate.runs_left];
        for (kind, left) in Held::ALL.into_iter().zip(left).filter(|_| !before.is_empty()) {
            for at in &lines[rank.line].tallies {
                let Some((max, used)) = self.order.tallies[*at].limit(kind) else { continue };
                let sharing = before.iter().filter(|claim| lines[claim.rank.line].tallies.contains(at));
                *left =
                    max.saturating_sub(used + sharing.map(|claim| claim.count(kind)).sum::<u64>()).min(*left);
                if *left < self.least(rank.id, kind) {
                    return Err(Barred::Job);
                }
            }
        }
        self.order.gate = Some(gate);
        Ok(())
    }

    /// Schedules the jobs that have preempted before all others. Preempted MPI jobs that can continue with fewer ranks
    /// come next, and so keep the rest of their cores.
    fn serve_claims(&mut self, now: Tick, out: &mut Vec<Action>) {
        let claims: Vec<Rank> = self.preemption.claims.iter().map(|claim| claim.rank).collect();
        let shrunk = std::mem::take(&mut self.preemption.shrunk);
        for rank in
            claims.into_iter().chain(shrunk.into_iter().filter_map(|id| self.rank(id))).collect::<Vec<_>>()
        {
            let had = self.cores_on_seats(rank.id);
            let mut may_start = self.still_waits(rank)
                && self.serve_ranked(now, rank, &mut BTreeSet::new(), &mut { LOOKS_MAX }, out).is_ok();
            // The job may have reached a limit with the cores that it just got.
            may_start = may_start && self.open_gate(rank, &mut BTreeSet::new()).is_ok();
            self.order.gate = None;
            self.reduce_claim(rank.id, &had);
            self.order.reservations.retain(|it| it.by != rank.id);
            let claim = self.preemption.claim_of(rank.id);
            let is_unmet = claim.is_some_and(|claim| !claim.seats.is_empty());
            let is_pending = claim.is_some_and(|claim| self.is_pending(claim));
            let goes_on = may_start && self.still_waits(rank);
            if goes_on && is_pending {
                self.claim_licenses(rank.id, 0);
            } else {
                self.preemption.claims.retain(|claim| claim.rank.id != rank.id);
                // Victims that are still checkpointing are spared.
                self.is_dirty |= is_pending;
                // The job's victims have stopped in vain if another job reserves their nodes first.
                if goes_on && is_unmet {
                    self.search_for(now, rank, &mut Search::default(), out);
                }
            }
        }
    }

    /// Offers free nodes to running scripts that have lost some, before waiting jobs reserve them. Such a job may wait
    /// for the end of the script, whose step waits for the node.
    fn serve_replacements(&mut self, now: Tick, out: &mut Vec<Action>) {
        for id in self.order.short_allocations.iter().copied().collect::<Vec<_>>() {
            if !self.needs_replacement(id) {
                self.order.short_allocations.remove(&id);
            } else if let Some(rank) = self.rank(id).filter(|rank| self.still_waits(*rank)) {
                _ = self.serve_ranked(now, rank, &mut BTreeSet::new(), &mut { LOOKS_MAX }, out);
                // The script makes backfill reservations only in its regular turn.
                self.order.reservations.retain(|it| it.by != id);
            }
        }
    }

    fn begin_search(&mut self, now: Tick) -> Search {
        // After a restart it is unknown which cores are in use until all nodes have reported.
        if !self.preemption.is_on() || !self.expected.is_empty() {
            return Search::default();
        }
        let waiting: BTreeSet<_> =
            self.order.heads.iter().map(|head| self.order.lines[head.line].queue).collect();
        let mut queues: BTreeSet<_> =
            waiting.into_iter().filter(|queue| self.could_preempt(*queue)).collect();
        if !queues.is_empty() && now < self.preemption.next_search {
            self.preemption.wake_at(self.preemption.next_search);
            queues.clear();
        }
        Search { queues, ..Search::default() }
    }

    /// Searches preemption victims for a job. Returns whether the job got a claim.
    fn search_for(&mut self, now: Tick, rank: Rank, search: &mut Search, out: &mut Vec<Action>) -> bool {
        let scope = self.preemption_scope(rank.id);
        if scope == PreemptionScope::Nothing || self.lacks_command(rank.id) {
            return false;
        }
        let has_claim = self.open_gate(rank, &mut BTreeSet::new()).is_ok()
            && self.preempt_for(rank, scope, &mut search.examined, out);
        self.order.gate = None;
        search.vain += usize::from(!has_claim);
        self.preemption.next_search = now.saturating_add((search.examined / SEARCH_ITEMS) as u64 * SEARCH_NS);
        if search.vain >= VAIN_SEARCHES_MAX || search.examined >= EXAMINED_MAX {
            search.queues.clear();
        }
        has_claim
    }
}
