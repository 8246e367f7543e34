//! Preemption in progress. A pending job has a *claim* on cores of some nodes; its *victims* are asked to checkpoint,
//! and then stopped. `victims.rs` chooses them. docs/design/preemption-states.md has the table.
//!
//! Only the stop of a victim is journalled. A restarted scheduler has no claims, and chooses anew.

use super::allocation::STOPPED;
use super::amount::Amount;
use super::limits::Held;
use super::priority::Rank;
use super::unsaved::Marks;
use super::{Action, Cluster, JobId, NodeId, Policy};
use crate::job::{Action as JobAction, Event as JobEvent, JobPhase, Running};
use dc_model::cluster::{Change, ClusterRecord};
use dc_model::{Attempt, SubtaskId, Tick};
use std::collections::{BTreeMap, BTreeSet};

const SIGKILL: u8 = 9;
const SIGTERM: u8 = 15;
/// The least time between SIGTERM and SIGKILL.
const KILL_AFTER_NS: u64 = 10 * super::policy::SECOND_NS;

/// A preemption victim: a whole job, or one subtask of a job that continues.
pub(super) type Key = (JobId, Option<SubtaskId>);

#[derive(Default, Debug)]
pub(super) struct Preemption {
    /// For each queue, the length of the longest chain of queues that preempt it. Empty if no queue preempts.
    tiers: Vec<u8>,
    /// Claims of preempting jobs, the oldest first.
    pub claims: Vec<Claim>,
    pub victims: BTreeMap<Key, Victim>,
    /// Jobs that launch nothing on a node, because subtasks of theirs are victims there.
    withdrawn: BTreeSet<(JobId, NodeId)>,
    /// MPI jobs that have just been stopped, and can continue with fewer ranks.
    pub shrunk: Vec<JobId>,
    pub marks: Marks,
    /// The queues in which the last pass found a job that will preempt further once it has proven that it can start.
    pub proving: BTreeSet<usize>,
    /// No victims are looked for before this time.
    pub next_search: Tick,
    /// When a pass is due although nothing has happened.
    due: Option<Tick>,
}

#[derive(Debug)]
pub(super) struct Claim {
    pub rank: Rank,
    pub seats: BTreeMap<NodeId, Amount>,
    /// The number of running jobs or tasks that the claim adds.
    pub runs: u64,
    /// The victims that the claim counts on; some may be another job's.
    pub victims: BTreeSet<Key>,
    pub together: StopsTogether,
}

/// Which victims of a claim are of no use to its job without each other. None of these stops before all have
/// checkpointed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum StopsTogether {
    None,
    OfNode,
    All,
}

impl Claim {
    pub fn count(&self, kind: Held) -> u64 {
        match kind {
            Held::Cores => self.seats.values().map(|it| u64::from(it.cores)).sum(),
            Held::Gpus => self.seats.values().map(Amount::gpus).sum(),
            Held::Runs => self.runs,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    Saving,
    Stopping,
    Killing,
}

#[derive(Debug)]
pub(super) struct Victim {
    pub by: JobId,
    pub stage: Stage,
    pub grace_end: Tick,
    /// Since when the victim could be stopped: it has checkpointed, or its grace period is over.
    ready_since: Option<Tick>,
    pub nodes: BTreeSet<NodeId>,
    /// The attempt, if the victim is a single subtask.
    attempt: Option<Attempt>,
    /// Attempts that were asked to checkpoint and have not answered: the victim's own, and those of its steps.
    asked: BTreeMap<(JobId, SubtaskId), Attempt>,
}

impl Preemption {
    pub fn is_on(&self) -> bool {
        !self.tiers.is_empty()
    }

    pub fn tier(&self, queue: usize) -> u8 {
        self.tiers.get(queue).copied().unwrap_or(0)
    }

    pub fn due(&self) -> Option<Tick> {
        self.due
    }

    pub fn wake_at(&mut self, at: Tick) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    pub fn claim_of(&self, id: JobId) -> Option<&Claim> {
        self.claims.iter().find(|claim| claim.rank.id == id)
    }

    /// Applies a changed policy. Claims are dropped, because their subqueues are rebuilt.
    pub fn set_policy(&mut self, policy: &Policy) {
        let edges = || {
            policy.queues.iter().enumerate().flat_map(|(at, it)| it.preempts.iter().map(move |to| (at, *to)))
        };
        self.claims.clear();
        self.proving.clear();
        self.tiers = edges().next().map_or_else(Vec::new, |_| vec![0; policy.queues.len()]);
        for _ in 0..self.tiers.len() {
            edges()
                .for_each(|(at, to)| self.tiers[to] = self.tiers[to].max(self.tiers[at].saturating_add(1)));
        }
        if !self.is_on() {
            self.marks = Marks::default();
        }
    }
}

impl Cluster {
    /// Whether any queue preempts another, so that `ClusterEvent::Checkpoints` matters.
    #[must_use]
    pub fn preempts(&self) -> bool {
        self.preemption.is_on()
    }

    /// The free part of a node that claims of other jobs leave; `None` if there are none. Where two jobs claim the
    /// same node, the older claim goes first, but only with what it has claimed.
    pub(super) fn unclaimed(&self, id: JobId, node: NodeId) -> Option<Amount> {
        if self.preemption.withdrawn.contains(&(id, node)) {
            return Some(Amount::default());
        }
        let claims = self.preemption.claims.iter().filter(|it| it.seats.contains_key(&node));
        let mut there = claims.filter(|it| !self.overrides(it)).map(|it| (it.rank.id, &it.seats[&node]));
        there.clone().find(|(by, _)| *by != id)?;
        let pool = &self.nodes.get(&node)?.cores;
        let mut left = Amount::of(pool.free(), pool.memory_free_bytes(), &pool.stock.free);
        while let Some((by, claimed)) = there.next() {
            if by == id {
                // Younger claims take from what is beyond the job's own claim.
                let beyond = left.without(claimed);
                let spare = there.fold(beyond.clone(), |spare, (_, younger)| spare.without(younger));
                return Some(left.without(&beyond.without(&spare)));
            }
            left.subtract(claimed);
        }
        Some(left)
    }

    /// Whether the job being scheduled would preempt a claim's job as soon as that had started. It takes the claimed
    /// cores instead, so that no victim stops for a job that never runs.
    fn overrides(&self, claim: &Claim) -> bool {
        let Some(gate) = &self.order.gate else { return false };
        let (queues, other) = (&self.order.policy.queues, self.order.lines[claim.rank.line].queue);
        queues[gate.queue].preempts.contains(&other)
            && queues[other].preempt_after_ns == 0
            && self.preemption.claim_of(gate.rank.id).is_none()
    }

    /// Whether a job that could override this one's claim is about to search for more victims.
    fn may_be_overridden(&self, id: JobId) -> bool {
        let Some(line) = self.order.line_of(id) else { return false };
        self.preemption
            .proving
            .iter()
            .any(|queue| self.order.policy.queues[*queue].preempts.contains(&line.queue))
    }

    /// Drops the claims on a node that the job being scheduled overrides. Their jobs search for victims again.
    pub(super) fn override_claims(&mut self, node: NodeId) {
        let is_lost = |claim: &&Claim| claim.seats.contains_key(&node) && self.overrides(claim);
        let lost: Vec<_> = self.preemption.claims.iter().filter(is_lost).map(|claim| claim.rank.id).collect();
        self.preemption.claims.retain(|claim| !lost.contains(&claim.rank.id));
        self.is_dirty |= !lost.is_empty();
    }

    /// The cores that a job has on each node of its claim.
    pub(super) fn cores_on_seats(&self, id: JobId) -> Vec<(NodeId, u32)> {
        let nodes = self.preemption.claim_of(id).into_iter().flat_map(|claim| claim.seats.keys());
        nodes.map(|node| (*node, self.cores_on(id, *node))).collect()
    }

    /// Reduces a job's claim by the cores that the job got since it `had` these.
    pub(super) fn reduce_claim(&mut self, id: JobId, had: &[(NodeId, u32)]) {
        let has = self.cores_on_seats(id);
        let Some(claim) = self.preemption.claims.iter_mut().find(|claim| claim.rank.id == id) else { return };
        for ((node, had), (_, has)) in had.iter().zip(has) {
            claim
                .seats
                .entry(*node)
                .and_modify(|it| it.cores = it.cores.saturating_sub(has.saturating_sub(*had)));
        }
        claim.seats.retain(|_, seat| seat.cores > 0);
    }

    /// Whether a claim's nodes are usable, and a victim has yet to leave one of them.
    pub(super) fn is_pending(&self, claim: &Claim) -> bool {
        let is_there = |victim: &Victim| victim.nodes.iter().any(|node| claim.seats.contains_key(node));
        claim.seats.keys().all(|node| self.is_usable(*node)) && self.preemption.victims.values().any(is_there)
    }

    /// The running attempts of a victim, with their jobs.
    pub(super) fn attempts_of(&self, (id, subtask): Key) -> Vec<(JobId, Running)> {
        let job = |id: JobId| self.jobs.get(&id).and_then(|live| live.job.as_deref());
        if let Some(subtask) = subtask {
            return job(id)
                .and_then(|job| job.running(subtask))
                .map(|it| (id, it.clone()))
                .into_iter()
                .collect();
        }
        let steps =
            self.allocations.get(&id).into_iter().flat_map(|held| &held.jobs).filter(|step| **step != id);
        let of =
            |id: JobId| job(id).into_iter().flat_map(|job| job.launched_in(|_| true)).map(move |it| (id, it));
        std::iter::once(id).chain(steps.copied()).flat_map(of).collect()
    }

    /// Whether a job is being stopped, for whatever reason.
    pub(super) fn is_leaving(&self, id: JobId) -> bool {
        self.is_requeued(id)
            || self.job(id).is_none_or(|it| !matches!(it.phase(), JobPhase::New | JobPhase::Running))
    }

    /// Whether a script or a task would end by its preemption, because it must not run twice.
    pub(super) fn cannot_rerun(&self, id: JobId) -> bool {
        self.job(id).is_some_and(|it| it.is_script() && it.wants().no_requeue && it.first_launch().is_some())
    }

    /// Makes a job or a subtask a victim, and asks it to checkpoint.
    pub(super) fn add_victim(&mut self, key: Key, nodes: BTreeSet<NodeId>, by: JobId, out: &mut Vec<Action>) {
        let (id, now, grace_ns) = (key.0, self.order.now, self.grace_ns(key.0));
        let mut attempts = self.attempts_of(key);
        let attempt = key.1.and(attempts.first().map(|(_, it)| it.attempt));
        let stage = if self.is_leaving(id) { Stage::Stopping } else { Stage::Saving };
        attempts.retain(|_| stage == Stage::Saving && grace_ns > 0);
        // The checkpoints of other steps would not be used; the request gives them the grace period for their own
        // files.
        let awaited = attempts.iter().filter(|(job, _)| *job == id || self.is_continued(*job));
        let asked = awaited.map(|(job, it)| ((*job, it.subtask), it.attempt)).collect();
        self.ask_to_save(attempts, grace_ns, out);
        let grace_end =
            now.saturating_add(if stage == Stage::Saving { grace_ns } else { grace_ns.max(KILL_AFTER_NS) });
        self.preemption
            .victims
            .insert(key, Victim { by, stage, grace_end, ready_since: None, nodes, attempt, asked });
        self.is_dirty = true;
    }

    /// Asks attempts to checkpoint. The request also carries the length of the grace period.
    fn ask_to_save(&self, attempts: Vec<(JobId, Running)>, within_ns: u64, out: &mut Vec<Action>) {
        for (job, Running { subtask, attempt, placement, .. }) in attempts {
            let Some(job) = self.job(job).map(|view| view.uuid()) else { continue };
            out.push(Action::Save { node: placement.node, job, subtask, attempt, within_ns });
        }
    }

    pub(super) fn grace_ns(&self, id: JobId) -> u64 {
        self.order.line_of(id).map_or(0, |line| self.order.policy.queues[line.queue].preempt_grace_ns)
    }

    /// Handles an attempt's answer to the request to checkpoint.
    pub(super) fn on_saved(
        &mut self,
        job: JobId,
        subtask: SubtaskId,
        attempt: Attempt,
        has_checkpoint: bool,
    ) {
        for key in [(job, Some(subtask)), (self.allocation_of(job).unwrap_or(job), None)] {
            let Some(victim) = self.preemption.victims.get_mut(&key) else { continue };
            if victim.asked.get(&(job, subtask)) == Some(&attempt) {
                victim.asked.remove(&(job, subtask));
                self.is_dirty |= victim.asked.is_empty();
                if has_checkpoint {
                    self.preemption.marks.on_checkpoint((job, subtask), self.order.now);
                }
            }
        }
    }

    /// Advances each victim by the table in docs/design/preemption-states.md.
    pub(super) fn want_victims(&mut self, now: Tick, out: &mut Vec<Action>) {
        self.is_dirty |= self.preemption.due.take_if(|due| *due <= now).is_some();
        if !self.is_dirty || self.preemption.victims.is_empty() && self.preemption.withdrawn.is_empty() {
            return;
        }
        let mut victims = std::mem::take(&mut self.preemption.victims);
        victims.retain(|key, victim| victim.stage != Stage::Saving || self.follow_saving(now, *key, victim));
        let saves =
            |key: &Key| victims.get(key).filter(|it| it.stage == Stage::Saving && it.ready_since.is_none());
        let nodes =
            |claim: &Claim| claim.victims.iter().filter_map(saves).flat_map(|it| it.nodes.clone()).collect();
        let saving: BTreeMap<JobId, (StopsTogether, BTreeSet<NodeId>)> = self
            .preemption
            .claims
            .iter()
            .map(|claim| (claim.rank.id, (claim.together, nodes(claim))))
            .collect();
        victims.retain(|key, victim| {
            let waits = saving.get(&victim.by).is_some_and(|(together, nodes)| match together {
                StopsTogether::None => false,
                StopsTogether::OfNode => !nodes.is_disjoint(&victim.nodes),
                StopsTogether::All => !nodes.is_empty(),
            });
            let waits = waits || self.may_be_overridden(victim.by);
            self.move_on(now, *key, victim, waits, out)
        });
        let single = victims.iter().filter(|(key, _)| key.1.is_some());
        let withdrawn: BTreeSet<_> =
            single.flat_map(|(key, it)| it.nodes.iter().map(|node| (key.0, *node))).collect();
        self.preemption.victims = victims;
        let before = std::mem::replace(&mut self.preemption.withdrawn, withdrawn.clone());
        for &(id, node) in withdrawn.difference(&before) {
            self.step_job(now, id, JobEvent::Withdrawn { node, is_withdrawn: true }, out);
        }
        for &(id, node) in before.difference(&withdrawn) {
            self.step_job(now, id, self.withdrawal(id, node), out);
        }
    }

    /// Records when a checkpointing victim is ready to stop. Returns whether a claim still needs the victim.
    fn follow_saving(&self, now: Tick, key: Key, victim: &mut Victim) -> bool {
        let needs_it = |claim: &&Claim| {
            claim.victims.contains(&key)
                && self.still_waits(claim.rank)
                && victim.nodes.iter().any(|node| claim.seats.contains_key(node))
        };
        let claim = self.preemption.claims.iter().find(needs_it).filter(|_| self.is_there(key, victim));
        let Some(claim) = claim else { return false };
        victim.by = claim.rank.id;
        victim.asked.retain(|(job, subtask), attempt| self.is_running(*job, *subtask, *attempt));
        if victim.asked.is_empty() || now >= victim.grace_end || self.is_leaving(key.0) {
            victim.ready_since.get_or_insert(now);
        }
        true
    }

    /// Advances one victim, and returns whether it still is one. `waits`: do not stop it yet, even if it is ready.
    fn move_on(
        &mut self,
        now: Tick,
        key: Key,
        victim: &mut Victim,
        waits: bool,
        out: &mut Vec<Action>,
    ) -> bool {
        if let (Stage::Saving, Some(since), false) = (victim.stage, victim.ready_since, waits) {
            // The wait for other victims does not count against this one's grace period.
            victim.grace_end = victim.grace_end.saturating_add(now - since);
            if since < now && now < victim.grace_end {
                self.ask_to_save(self.attempts_of(key), victim.grace_end - now, out);
            }
            victim.stage = Stage::Stopping;
            victim.grace_end = victim.grace_end.max(now + KILL_AFTER_NS);
            self.stop_victim(now, key, victim.by, out);
        }
        if !self.is_there(key, victim) {
            if victim.stage != Stage::Saving {
                self.on_victim_gone(now, key, out);
            }
            return false;
        }
        match victim.stage {
            Stage::Saving if victim.ready_since.is_some() => {}
            Stage::Saving => self.preemption.wake_at(victim.grace_end),
            Stage::Stopping if now < victim.grace_end => self.preemption.wake_at(victim.grace_end),
            Stage::Stopping => {
                victim.stage = Stage::Killing;
                self.signal_victim(now, key, SIGKILL, out);
            }
            Stage::Killing => {}
        }
        true
    }

    pub(super) fn still_waits(&self, rank: Rank) -> bool {
        self.order.lines[rank.line].hungry.contains(&rank.id)
    }

    fn is_running(&self, id: JobId, subtask: SubtaskId, attempt: Attempt) -> bool {
        let running = self.jobs.get(&id).and_then(|live| live.job.as_ref()?.running(subtask));
        running.is_some_and(|it| it.attempt == attempt)
    }

    /// Whether a victim still has its cores.
    fn is_there(&self, (id, subtask): Key, victim: &Victim) -> bool {
        if let Some(subtask) = subtask {
            return victim.attempt.is_some_and(|attempt| self.is_running(id, subtask, attempt));
        }
        let has_cores =
            self.held(id).next().is_some() || self.jobs.get(&id).is_some_and(|it| !it.parts.is_empty());
        has_cores && (victim.stage == Stage::Saving || self.is_leaving(id))
    }

    fn stop_victim(&mut self, now: Tick, key @ (id, subtask): Key, by: JobId, out: &mut Vec<Action>) {
        if self.is_leaving(id) {
            return;
        }
        let lost_ms = self.unsaved_ms(key, u64::MAX);
        let attempt = subtask.and_then(|subtask| Some(self.job(id)?.job()?.running(subtask)?.attempt));
        self.commit(ClusterRecord::Preempted { job: id, subtask, by, at: now, lost_ms, attempt }, out);
        self.limit_time(now, id);
        match (subtask, self.cannot_rerun(id)) {
            (Some(subtask), true) => self.cancel_tasks(now, id, vec![subtask], out),
            (Some(_), false) => self.signal_victim(now, key, SIGTERM, out),
            (None, true) => {
                let why = format!("preempted by job {by}, and not run again (--no-requeue)");
                self.stop_job(now, id, STOPPED, why, out);
            }
            (None, false) => self.requeue_victim(now, id, out),
        }
    }

    fn signal_victim(&mut self, now: Tick, key: Key, signal: u8, out: &mut Vec<Action>) {
        for (job, Running { subtask, attempt, placement, .. }) in self.attempts_of(key) {
            if job != key.0 && !self.is_leaving(job) {
                // The step would start its killed ranks again.
                self.stop_job(now, job, STOPPED, format!("its script {} was preempted", key.0), out);
            }
            self.carry_out(now, job, JobAction::Stop { subtask, attempt, part: placement.part, signal }, out);
        }
    }

    fn requeue_victim(&mut self, now: Tick, id: JobId, out: &mut Vec<Action>) {
        self.on_change(now, id, Box::new(Change { requeue: true, ..Change::default() }), out);
        self.want_waiting(now, out);
    }

    fn on_victim_gone(&mut self, now: Tick, (id, subtask): Key, out: &mut Vec<Action>) {
        let Some(view) = self.job(id).filter(|_| !self.is_leaving(id)) else { return };
        if subtask.is_some() && view.wants().time_limit_ns.is_some() && view.cores_and_nodes().0 == 0 {
            // The job's time limit must not run out while it waits.
            self.requeue_victim(now, id, out);
        } else if view
            .job()
            .is_some_and(|job| job.spec().is_gang() && job.spec().ranks_min() < job.spec().options.ranks)
        {
            self.preemption.shrunk.push(id);
        }
    }

    /// Whether a script is being stopped by its preemption.
    pub(super) fn is_preempted_script(&self, id: JobId) -> bool {
        self.durable.jobs.get(&id).is_some_and(|kept| {
            let preempted = &kept.incidents().preemptions;
            preempted.count > 0
                && kept.wants.holds.is_some()
                && kept.began.is_some_and(|began| began <= preempted.at)
        }) && self.is_leaving(id)
    }
}
