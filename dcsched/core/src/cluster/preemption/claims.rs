//! Preemption in progress. A pending job has a *claim* on cores of some nodes; its *victims* are asked to checkpoint,
//! and then stopped. `victims.rs` chooses them. docs/design/preemption-states.md has the table. A job that moves
//! (`moves/`) is a victim without a claim.
//!
//! Only the stop of a victim is journalled. A restarted scheduler has no claims, and chooses anew.

use super::unsaved_work::CheckpointProgressMap;
use crate::cluster::jobs::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::jobs::task_allocations::TaskAllocation;
use crate::cluster::priority::limits::LimitedResource;
use crate::cluster::priority::multifactor::PriorityKey;
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId, SchedulingPolicy};
use dc_job::job::{JobAction, JobEvent, JobPhase, RunningAttempt};
use dc_model::cluster::{Change, ClusterRecord, MoveCause, StopNote};
use dc_model::{Attempt, Outcome, SubtaskId, Tick};
use std::collections::{BTreeMap, BTreeSet};

const SIGKILL: u8 = 9;
const SIGTERM: u8 = 15;
/// The least time between SIGTERM and SIGKILL for a preemption victim, in ns.
const SIGKILL_DELAY_NS: u64 = 10 * crate::cluster::priority::policy::SECOND_NS;
/// The time to save for a move, in ns, in a queue that gives none for a preemption.
const FALLBACK_MOVE_GRACE_NS: u64 = 120 * crate::cluster::priority::policy::SECOND_NS;

/// A preemption victim: a whole job, or one subtask of a job that continues.
pub(crate) type VictimKey = (JobId, Option<SubtaskId>);

#[derive(Default, Debug)]
pub(crate) struct PreemptionState {
    /// For each queue, the length of the longest chain of queues that preempt it. Empty if no queue preempts.
    tiers: Vec<u8>,
    /// The claims of preempting jobs on the cores that their victims will free, the oldest first.
    pub claims: Vec<PreemptionClaim>,
    pub victims: BTreeMap<VictimKey, PreemptionVictim>,
    /// Jobs that launch nothing on a node, because subtasks of theirs are victims there.
    withdrawn: BTreeSet<(JobId, NodeId)>,
    /// MPI jobs that a preemption has just stopped, and that can continue with fewer ranks.
    pub shrunk_gangs: Vec<JobId>,
    pub checkpoint_marks: CheckpointProgressMap,
    /// The queues in which the last scheduling pass found a job that will preempt further once it has proven that it
    /// can start.
    pub queues_awaiting_proof: BTreeSet<usize>,
    /// No preemption victims are looked for before this time.
    pub next_search: Tick,
    /// When a scheduling pass is due for preemption although no event has come.
    next_deadline: Option<Tick>,
}

#[derive(Debug)]
pub(crate) struct PreemptionClaim {
    pub priority_key: PriorityKey,
    pub claimed: BTreeMap<NodeId, ResourceAmount>,
    /// The number of running jobs or array tasks that the preempting job adds when it starts on the claimed cores.
    pub runs: u64,
    /// The victims whose cores the preempting job counts on; some may have been chosen by another job.
    pub victims: BTreeSet<VictimKey>,
    pub stop_group: VictimStopGroup,
}

/// Which victims of a preempting job are stopped together, because their cores are of no use to it without each other.
/// None of a group stops before all have checkpointed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VictimStopGroup {
    None,
    PerNode,
    All,
}

impl PreemptionClaim {
    pub fn amount_of(&self, kind: LimitedResource) -> u64 {
        match kind {
            LimitedResource::Cores => self.claimed.values().map(|it| u64::from(it.cores)).sum(),
            LimitedResource::Gpus => self.claimed.values().map(ResourceAmount::gpus).sum(),
            LimitedResource::Runs => self.runs,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VictimStage {
    Checkpointing,
    Stopping,
    Killing,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VictimCause {
    Preemptor(JobId),
    Move(MoveCause),
}

#[derive(Debug)]
pub(crate) struct PreemptionVictim {
    cause: VictimCause,
    pub stage: VictimStage,
    pub grace_end: Tick,
    /// Since when the victim could be stopped: it has checkpointed, or its grace period is over.
    ready_since: Option<Tick>,
    pub nodes: BTreeSet<NodeId>,
    /// The attempt, if the victim is a single subtask.
    attempt: Option<Attempt>,
    /// Attempts that were asked to checkpoint and have not answered: the victim's own, and those of its steps.
    unanswered: BTreeMap<(JobId, SubtaskId), Attempt>,
    /// Whether the victim was sent its `--signal`. It then has its whole grace period, and cannot be spared.
    is_signalled: bool,
}

impl PreemptionVictim {
    pub fn preemptor(&self) -> Option<JobId> {
        match self.cause {
            VictimCause::Preemptor(id) => Some(id),
            VictimCause::Move(_) => None,
        }
    }

    pub fn is_ready(&self) -> bool {
        self.ready_since.is_some()
    }
}

impl PreemptionState {
    pub fn is_enabled(&self) -> bool {
        !self.tiers.is_empty()
    }

    pub fn queue_tier(&self, queue: usize) -> u8 {
        self.tiers.get(queue).copied().unwrap_or(0)
    }

    pub fn next_deadline(&self) -> Option<Tick> {
        self.next_deadline
    }

    pub fn take_due_pass(&mut self, now: Tick) -> bool {
        self.next_deadline.take_if(|due| *due <= now).is_some()
    }

    pub fn schedule_pass_at(&mut self, at: Tick) {
        self.next_deadline = Some(self.next_deadline.map_or(at, |due| due.min(at)));
    }

    pub fn claim_of(&self, id: JobId) -> Option<&PreemptionClaim> {
        self.claims.iter().find(|claim| claim.priority_key.id == id)
    }

    /// Applies a changed scheduling policy. Preemption claims are dropped, because their subqueues are rebuilt.
    pub fn set_policy(&mut self, policy: &SchedulingPolicy) {
        let edges = || {
            policy.queues.iter().enumerate().flat_map(|(at, it)| it.preempts.iter().map(move |to| (at, *to)))
        };
        self.claims.clear();
        self.queues_awaiting_proof.clear();
        self.tiers = edges().next().map_or_else(Vec::new, |_| vec![0; policy.queues.len()]);
        for _ in 0..self.tiers.len() {
            edges()
                .for_each(|(at, to)| self.tiers[to] = self.tiers[to].max(self.tiers[at].saturating_add(1)));
        }
    }
}

impl Cluster {
    /// Whether any queue preempts another.
    #[must_use]
    pub fn is_preemption_enabled(&self) -> bool {
        self.preemption.is_enabled()
    }

    /// The free resources of a node that the preemption claims of other jobs leave to this job; `None` if there are no
    /// such claims. Where two jobs claim the same node, the older claim goes first, but only with what it has claimed.
    pub(crate) fn unclaimed_node_resources(&self, id: JobId, node: NodeId) -> Option<ResourceAmount> {
        if self.preemption.withdrawn.contains(&(id, node)) {
            return Some(ResourceAmount::default());
        }
        let claims = self.preemption.claims.iter().filter(|it| it.claimed.contains_key(&node));
        let mut there =
            claims.filter(|it| !self.overrides_claim(it)).map(|it| (it.priority_key.id, &it.claimed[&node]));
        there.clone().find(|(by, _)| *by != id)?;
        let pool = &self.nodes.get(&node)?.cores;
        let mut left =
            ResourceAmount::from_devices(pool.free_count(), pool.memory_free_bytes(), &pool.device_pool.free);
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

    /// Whether the job being scheduled would preempt the owner of this preemption claim as soon as that had started. It
    /// takes the claimed cores instead, so that no victim stops for a job that never runs.
    fn overrides_claim(&self, claim: &PreemptionClaim) -> bool {
        let Some(eligibility) = &self.queue_index.eligibility else { return false };
        let (queues, other) =
            (&self.queue_index.policy.queues, self.queue_index.subqueues[claim.priority_key.subqueue].queue);
        queues[eligibility.queue].preempts.contains(&other)
            && queues[other].preempt_after_ns == 0
            && self.preemption.claim_of(eligibility.priority_key.id).is_none()
    }

    pub(crate) fn overrides_claim_on(&self, node: NodeId) -> bool {
        self.preemption.claims.iter().any(|it| it.claimed.contains_key(&node) && self.overrides_claim(it))
    }

    /// Whether a more urgent job, which could take over the cores that this job has claimed by preemption, is about to
    /// search for more victims.
    fn may_claim_be_overridden(&self, id: JobId) -> bool {
        let Some(subqueue) = self.queue_index.subqueue_of(id) else { return false };
        self.preemption
            .queues_awaiting_proof
            .iter()
            .any(|queue| self.queue_index.policy.queues[*queue].preempts.contains(&subqueue.queue))
    }

    /// Drops the preemption claims on a node that the job being scheduled overrides. Their jobs search for victims
    /// again.
    pub(crate) fn override_preemption_claims(&mut self, node: NodeId) {
        let is_lost =
            |claim: &&PreemptionClaim| claim.claimed.contains_key(&node) && self.overrides_claim(claim);
        let lost: Vec<_> =
            self.preemption.claims.iter().filter(is_lost).map(|claim| claim.priority_key.id).collect();
        self.preemption.claims.retain(|claim| !lost.contains(&claim.priority_key.id));
        self.needs_pass |= !lost.is_empty();
    }

    /// The number of cores that a preempting job already has on each node where it has claimed cores.
    pub(crate) fn cores_on_claimed_nodes(&self, id: JobId) -> Vec<(NodeId, u32)> {
        let nodes = self.preemption.claim_of(id).into_iter().flat_map(|claim| claim.claimed.keys());
        nodes.map(|node| (*node, self.cores_on(id, *node).max(self.allocation_cores_on(id, *node)))).collect()
    }

    /// Reduces a job's preemption claim by the cores that it has got since. `had` holds its earlier core count on each
    /// claimed node.
    pub(crate) fn reduce_preemption_claim(&mut self, id: JobId, had: &[(NodeId, u32)]) {
        let has = self.cores_on_claimed_nodes(id);
        let Some(claim) = self.preemption.claims.iter_mut().find(|claim| claim.priority_key.id == id) else {
            return;
        };
        for ((node, had), (_, has)) in had.iter().zip(has) {
            claim
                .claimed
                .entry(*node)
                .and_modify(|it| it.cores = it.cores.saturating_sub(has.saturating_sub(*had)));
        }
        claim.claimed.retain(|_, slot| slot.cores > 0);
    }

    /// Whether a preemption claim is still worth waiting for: its nodes are usable, and a victim has yet to leave one
    /// of them, or an epilog to end there.
    pub(crate) fn is_claim_pending(&self, claim: &PreemptionClaim) -> bool {
        let is_there =
            |victim: &PreemptionVictim| victim.nodes.iter().any(|node| claim.claimed.contains_key(node));
        claim.claimed.keys().all(|node| self.is_node_usable(*node))
            && (self.preemption.victims.values().any(is_there)
                || claim.claimed.keys().any(|node| self.completing_jobs(*node).next().is_some()))
    }

    /// The running attempts of a preemption victim, with their jobs.
    pub(crate) fn victim_attempts(&self, (id, subtask): VictimKey) -> Vec<(JobId, RunningAttempt)> {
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
        let of = |id: JobId| {
            job(id).into_iter().flat_map(|job| job.attempts_launched_in(|_| true)).map(move |it| (id, it))
        };
        std::iter::once(id).chain(steps.copied()).flat_map(of).collect()
    }

    /// Whether a job is being stopped, for whatever reason.
    pub(crate) fn is_being_stopped(&self, id: JobId) -> bool {
        self.is_being_requeued(id)
            || self.job(id).is_none_or(|it| !matches!(it.phase(), JobPhase::New | JobPhase::Running))
    }

    /// Whether a script or a task would end by its preemption, because it must not run twice.
    pub(crate) fn is_rerun_forbidden(&self, id: JobId) -> bool {
        self.job(id).is_some_and(|it| {
            it.is_script() && it.resource_request().no_requeue && it.first_launch().is_some()
        })
    }

    /// Makes a job or a subtask a preemption victim, and asks it to checkpoint.
    pub(crate) fn add_victim(
        &mut self,
        key: VictimKey,
        nodes: BTreeSet<NodeId>,
        cause: VictimCause,
        out: &mut Vec<ClusterAction>,
    ) {
        let grace_ns = match cause {
            VictimCause::Preemptor(_) => self.preempt_grace_ns(key.0),
            VictimCause::Move(_) => self.move_grace_ns(key.0),
        };
        self.add_victim_until(key, nodes, cause, self.queue_index.now.saturating_add(grace_ns), out);
    }

    /// Like [`Cluster::add_victim`], with a grace period that ends at this time. Work that is a victim already keeps
    /// its request, and gets this cause and no later end.
    pub(crate) fn add_victim_until(
        &mut self,
        key: VictimKey,
        nodes: BTreeSet<NodeId>,
        cause: VictimCause,
        grace_end: Tick,
        out: &mut Vec<ClusterAction>,
    ) {
        if let Some(victim) = self.preemption.victims.get_mut(&key) {
            (victim.cause, victim.grace_end) = (cause, victim.grace_end.min(grace_end));
            return;
        }
        let (id, now) = (key.0, self.queue_index.now);
        if key.1.is_none() {
            // Suspended processes could not save.
            self.end_suspension(now, id, out);
        }
        let grace_ns = grace_end.saturating_sub(now);
        let mut attempts = self.victim_attempts(key);
        let attempt = key.1.and(attempts.first().map(|(_, it)| it.attempt));
        let stage =
            if self.is_being_stopped(id) { VictimStage::Stopping } else { VictimStage::Checkpointing };
        attempts.retain(|_| stage == VictimStage::Checkpointing && grace_ns > 0);
        // The checkpoints of other steps would not be used; the request gives them the grace period for their own
        // files.
        let awaited = attempts.iter().filter(|(job, _)| *job == id || self.continues_from_checkpoints(*job));
        let unanswered = awaited.map(|(job, it)| ((*job, it.subtask), it.attempt)).collect();
        self.request_checkpoints(attempts, grace_ns, out);
        let grace_end = now.saturating_add(if stage == VictimStage::Checkpointing {
            grace_ns
        } else {
            grace_ns.max(SIGKILL_DELAY_NS)
        });
        self.preemption.victims.insert(
            key,
            PreemptionVictim {
                cause,
                stage,
                grace_end,
                ready_since: None,
                nodes,
                attempt,
                unanswered,
                is_signalled: false,
            },
        );
        self.needs_pass = true;
    }

    /// Asks attempts to checkpoint. The request also carries the length of the grace period, which ends with the
    /// time limit of the job or of its script at the latest.
    fn request_checkpoints(
        &self,
        attempts: Vec<(JobId, RunningAttempt)>,
        within_ns: u64,
        out: &mut Vec<ClusterAction>,
    ) {
        for (job, RunningAttempt { subtask, attempt, placement, .. }) in attempts {
            let allocation = self.durable.allocations.get(&self.allocation_of(job).unwrap_or(job));
            let own = self.jobs.get(&job).and_then(|live| live.time_limit_deadline);
            let deadlines = own.into_iter().chain(allocation.and_then(|it| it.time_limit_deadline()));
            let within_ns =
                deadlines.fold(within_ns, |ns, due| ns.min(due.saturating_sub(self.queue_index.now)));
            let Some(job) = self.job(job).map(|view| view.uuid()) else { continue };
            out.push(ClusterAction::RequestCheckpoint {
                node: placement.node,
                job,
                subtask,
                attempt,
                within_ns,
            });
        }
    }

    /// Leaves the attempts of a cancelled job or task only their own grace period. They need not be known as victims:
    /// they may have been spared, or preempted before the scheduler restarted.
    pub(crate) fn revoke_preempt_grace(&self, key: VictimKey, out: &mut Vec<ClusterAction>) {
        if self.preemption.is_enabled() && self.preempt_grace_ns(key.0) > 0 || self.may_be_moving(key.0) {
            self.request_checkpoints(self.victim_attempts(key), 0, out);
        }
    }

    pub(crate) fn preempt_grace_ns(&self, id: JobId) -> u64 {
        self.queue_index
            .subqueue_of(id)
            .map_or(0, |subqueue| self.queue_index.policy.queues[subqueue.queue].preempt_grace_ns)
    }

    pub(crate) fn move_grace_ns(&self, id: JobId) -> u64 {
        Some(self.preempt_grace_ns(id)).filter(|ns| *ns > 0).unwrap_or(FALLBACK_MOVE_GRACE_NS)
    }

    /// Handles an attempt's answer to the request to checkpoint.
    pub(crate) fn on_checkpoint_reply(
        &mut self,
        job: JobId,
        subtask: SubtaskId,
        attempt: Attempt,
        has_checkpoint: bool,
    ) {
        for key in [(job, Some(subtask)), (self.allocation_of(job).unwrap_or(job), None)] {
            let Some(victim) = self.preemption.victims.get_mut(&key) else { continue };
            if victim.unanswered.get(&(job, subtask)) == Some(&attempt) {
                victim.unanswered.remove(&(job, subtask));
                self.needs_pass |= victim.unanswered.is_empty();
                if has_checkpoint {
                    self.preemption.checkpoint_marks.on_checkpoint((job, subtask), self.queue_index.now);
                }
            }
        }
    }

    /// Moves each preemption victim on through checkpointing, stopping and killing, by the table in
    /// docs/design/preemption-states.md.
    pub(crate) fn advance_preemption_victims(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        self.needs_pass |= self.preemption.take_due_pass(now);
        if !self.needs_pass || self.preemption.victims.is_empty() && self.preemption.withdrawn.is_empty() {
            return;
        }
        let mut victims = std::mem::take(&mut self.preemption.victims);
        victims.retain(|key, victim| {
            if victim.stage != VictimStage::Checkpointing {
                return true;
            }
            let is_needed = self.update_checkpointing_victim(now, *key, victim);
            if is_needed {
                self.maybe_send_user_signal(now, *key, victim, out);
            }
            is_needed
        });
        let saves = |key: &VictimKey| {
            victims.get(key).filter(|it| it.stage == VictimStage::Checkpointing && it.ready_since.is_none())
        };
        let nodes = |claim: &PreemptionClaim| {
            claim.victims.iter().filter_map(saves).flat_map(|it| it.nodes.clone()).collect()
        };
        let saving: BTreeMap<JobId, (VictimStopGroup, BTreeSet<NodeId>)> = self
            .preemption
            .claims
            .iter()
            .map(|claim| (claim.priority_key.id, (claim.stop_group, nodes(claim))))
            .collect();
        victims.retain(|key, victim| {
            let waits = victim.preemptor().and_then(|by| saving.get(&by)).is_some_and(|(together, nodes)| {
                match together {
                    VictimStopGroup::None => false,
                    VictimStopGroup::PerNode => !nodes.is_disjoint(&victim.nodes),
                    VictimStopGroup::All => !nodes.is_empty(),
                }
            });
            let waits = waits || victim.preemptor().is_some_and(|by| self.may_claim_be_overridden(by));
            self.advance_preemption_victim(now, *key, victim, waits, out)
        });
        let single = victims.iter().filter(|(key, _)| key.1.is_some());
        let withdrawn: BTreeSet<_> =
            single.flat_map(|(key, it)| it.nodes.iter().map(|node| (key.0, *node))).collect();
        self.preemption.victims = victims;
        let before = std::mem::replace(&mut self.preemption.withdrawn, withdrawn.clone());
        for &(id, node) in withdrawn.difference(&before) {
            self.step_job(now, id, JobEvent::NodeWithdrawn { node, is_withdrawn: true }, out);
        }
        for &(id, node) in before.difference(&withdrawn) {
            self.step_job(now, id, self.node_usability_event(id, node), out);
        }
    }

    /// Records when a checkpointing preemption victim is ready to stop. Returns whether it still moves, or a
    /// preempting job still needs its cores.
    fn update_checkpointing_victim(
        &mut self,
        now: Tick,
        key: VictimKey,
        victim: &mut PreemptionVictim,
    ) -> bool {
        if !self.has_victim_cores(key, victim) {
            return false;
        }
        victim.unanswered.retain(|(job, subtask), attempt| self.is_attempt_running(*job, *subtask, *attempt));
        let has_saved = victim.unanswered.is_empty() && !victim.is_signalled;
        if has_saved || now >= victim.grace_end || self.is_being_stopped(key.0) {
            victim.ready_since.get_or_insert(now);
        }
        if victim.is_signalled {
            return true;
        }
        if let VictimCause::Move(cause) = victim.cause
            && self.confirm_move(key, victim, cause)
        {
            return true;
        }
        let needs_it = |claim: &&PreemptionClaim| {
            claim.victims.contains(&key)
                && self.is_still_pending(claim.priority_key)
                && victim.nodes.iter().any(|node| claim.claimed.contains_key(node))
        };
        let Some(claim) = self.preemption.claims.iter().find(needs_it) else { return false };
        victim.cause = VictimCause::Preemptor(claim.priority_key.id);
        true
    }

    /// Preempts a victim by its `--signal`, if its queue says so. The program may then exit with any status.
    fn maybe_send_user_signal(
        &mut self,
        now: Tick,
        key @ (id, subtask): VictimKey,
        victim: &mut PreemptionVictim,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(by) = victim.preemptor() else { return };
        let Some(subqueue) = self.queue_index.subqueue_of(id) else { return };
        let is_due = !victim.is_signalled
            && self.queue_index.policy.queues[subqueue.queue].sends_signal_at_preemption
            && self.spec_of(id).is_some_and(|spec| spec.options.failure.warning.is_some())
            && !self.is_being_stopped(id)
            && !self.may_claim_be_overridden(by);
        if !is_due {
            return;
        }
        let mut own = self.victim_attempts(key);
        own.retain(|(job, _)| *job == id);
        if own.is_empty() {
            return;
        }
        let grace_ns = self.preempt_grace_ns(id);
        victim.is_signalled = true;
        victim.grace_end = now.saturating_add(grace_ns);
        victim.ready_since = if grace_ns == 0 { Some(now) } else { None };
        // A scheduler that has restarted since the signal does not repeat it.
        own.retain(|(_, running)| !self.attempt_knows_of_stop(id, running.subtask, running.attempt));
        if own.is_empty() {
            return;
        }
        for (_, RunningAttempt { subtask, attempt, .. }) in own {
            let note = StopNote::Known { subtask, attempt };
            self.commit_record(ClusterRecord::StopNoted { job: id, note }, out);
        }
        self.record_preemption(now, key, by, out);
        out.push(ClusterAction::SendUserSignal { job: id, subtask });
    }

    /// Stops a victim that was sent its `--signal`, before the end of one of its attempts is recorded. Returns `true`
    /// instead if a rank of an MPI job has succeeded and others still run: they keep their grace period.
    pub(crate) fn on_signalled_attempt_ended(
        &mut self,
        now: Tick,
        id: JobId,
        subtask: SubtaskId,
        outcome: Outcome,
        out: &mut Vec<ClusterAction>,
    ) -> bool {
        for key in [(id, Some(subtask)), (id, None)] {
            let Some(victim) = self.preemption.victims.get(&key) else { continue };
            if !victim.is_signalled || victim.stage != VictimStage::Checkpointing {
                continue;
            }
            let Some(job) = self.job(id).and_then(|view| view.job()) else { continue };
            let is_other = |running: &RunningAttempt| {
                running.subtask != subtask && job.accepts_reports_of(running.subtask, running.attempt)
            };
            if job.spec().is_gang() && outcome.is_success() && job.all_running().iter().any(is_other) {
                return true;
            }
            let Some(mut victim) = self.preemption.victims.remove(&key) else { continue };
            self.stop_victim(now, key, &mut victim, out);
            self.preemption.victims.insert(key, victim);
            self.needs_pass = true;
        }
        false
    }

    /// Moves one preemption victim to its next stage if that is due, and returns whether it still is a victim. With
    /// `waits` it is not stopped yet, even if it is ready.
    fn advance_preemption_victim(
        &mut self,
        now: Tick,
        key: VictimKey,
        victim: &mut PreemptionVictim,
        waits: bool,
        out: &mut Vec<ClusterAction>,
    ) -> bool {
        if let (VictimStage::Checkpointing, Some(since), false) = (victim.stage, victim.ready_since, waits) {
            // The wait for other victims does not count against this one's grace period.
            victim.grace_end = victim.grace_end.saturating_add(now - since);
            if since < now && now < victim.grace_end {
                self.request_checkpoints(self.victim_attempts(key), victim.grace_end - now, out);
            }
            self.stop_victim(now, key, victim, out);
        }
        if !self.has_victim_cores(key, victim) {
            if victim.stage != VictimStage::Checkpointing {
                self.on_victim_gone(now, key, out);
            }
            return false;
        }
        match victim.stage {
            VictimStage::Checkpointing if victim.ready_since.is_some() => {}
            VictimStage::Checkpointing => self.preemption.schedule_pass_at(victim.grace_end),
            VictimStage::Stopping if now < victim.grace_end => {
                self.preemption.schedule_pass_at(victim.grace_end)
            }
            VictimStage::Stopping => {
                victim.stage = VictimStage::Killing;
                // A task that is still a victim for its allocation may already run again elsewhere.
                let single = key.1.zip(victim.attempt);
                if single.is_none_or(|(subtask, attempt)| self.is_attempt_running(key.0, subtask, attempt)) {
                    self.signal_victim(now, key, SIGKILL, out);
                }
            }
            VictimStage::Killing => {}
        }
        true
    }

    pub(crate) fn is_still_pending(&self, priority_key: PriorityKey) -> bool {
        self.queue_index.subqueues[priority_key.subqueue].pending.contains(&priority_key.id)
    }

    fn is_attempt_running(&self, id: JobId, subtask: SubtaskId, attempt: Attempt) -> bool {
        let running = self.jobs.get(&id).and_then(|live| live.job.as_ref()?.running(subtask));
        running.is_some_and(|it| it.attempt == attempt)
    }

    /// Whether a preemption victim still has its cores.
    fn has_victim_cores(&self, (id, subtask): VictimKey, victim: &PreemptionVictim) -> bool {
        if let Some(subtask) = subtask {
            // A stopped task's allocation outlasts its script. Without a victim the claim would end before it is met.
            let is_its = |task: &TaskAllocation| {
                task.is_ending() && task.holdings.iter().any(|it| victim.nodes.contains(&it.node))
            };
            return victim.attempt.is_some_and(|attempt| self.is_attempt_running(id, subtask, attempt))
                || victim.stage != VictimStage::Checkpointing
                    && self.task_allocations.of_array(id).any(is_its);
        }
        let has_cores = self.allocation_cores(id).next().is_some()
            || self.jobs.get(&id).is_some_and(|it| !it.node_shares.is_empty());
        has_cores && (victim.stage == VictimStage::Checkpointing || self.is_being_stopped(id))
    }

    fn record_preemption(
        &mut self,
        now: Tick,
        key @ (id, subtask): VictimKey,
        by: JobId,
        out: &mut Vec<ClusterAction>,
    ) {
        let lost_ms = self.unsaved_core_ms(key, u64::MAX);
        let attempt = subtask.and_then(|subtask| Some(self.job(id)?.job()?.running(subtask)?.attempt));
        self.commit_record(ClusterRecord::Preempted { job: id, subtask, by, at: now, lost_ms, attempt }, out);
    }

    fn stop_victim(
        &mut self,
        now: Tick,
        key @ (id, subtask): VictimKey,
        victim: &mut PreemptionVictim,
        out: &mut Vec<ClusterAction>,
    ) {
        victim.stage = VictimStage::Stopping;
        victim.grace_end = victim.grace_end.max(now + SIGKILL_DELAY_NS);
        if self.is_being_stopped(id) {
            return;
        }
        let ended_by = match victim.cause {
            VictimCause::Preemptor(by) => {
                if !victim.is_signalled {
                    self.record_preemption(now, key, by, out);
                }
                self.is_rerun_forbidden(id).then_some(by)
            }
            VictimCause::Move(cause) => {
                self.record_move(now, key, cause, out);
                None
            }
        };
        self.set_time_limit_deadline(now, id);
        match (subtask, ended_by) {
            (Some(subtask), Some(_)) => self.cancel_tasks(now, id, vec![subtask], out),
            (Some(_), None) => self.signal_victim(now, key, SIGTERM, out),
            (None, Some(by)) => {
                let why = format!("preempted by job {by}, and not run again (--no-requeue)");
                self.stop_job(now, id, STOPPED_BY_SIGTERM, why, out);
            }
            (None, None) => self.requeue_victim(now, id, out),
        }
    }

    fn signal_victim(&mut self, now: Tick, key: VictimKey, signal: u8, out: &mut Vec<ClusterAction>) {
        for (job, RunningAttempt { subtask, attempt, placement, .. }) in self.victim_attempts(key) {
            if job != key.0 && !self.is_being_stopped(job) {
                // The step would start its killed ranks again.
                self.stop_job(
                    now,
                    job,
                    STOPPED_BY_SIGTERM,
                    format!("its script {} was preempted or moved", key.0),
                    out,
                );
            }
            self.apply_job_action(
                now,
                job,
                JobAction::Stop { subtask, attempt, node_share: placement.node_share, signal },
                out,
            );
        }
    }

    pub(crate) fn requeue_victim(&mut self, now: Tick, id: JobId, out: &mut Vec<ClusterAction>) {
        self.on_change(now, id, Box::new(Change { requeue: true, ..Change::default() }), out);
        self.resolve_dependencies(now, out);
    }

    fn on_victim_gone(&mut self, now: Tick, (id, subtask): VictimKey, out: &mut Vec<ClusterAction>) {
        let Some(view) = self.job(id).filter(|_| !self.is_being_stopped(id)) else { return };
        if subtask.is_some()
            && view.resource_request().time_limit_ns.is_some()
            && view.cores_and_nodes().0 == 0
        {
            // The job's time limit must not run out while it waits.
            self.requeue_victim(now, id, out);
        } else if view
            .job()
            .is_some_and(|job| job.spec().is_gang() && job.spec().ranks_min() < job.spec().options.ranks)
        {
            self.preemption.shrunk_gangs.push(id);
        }
    }

    /// Whether a script is being stopped by its preemption.
    pub(crate) fn is_preempted_script(&self, id: JobId) -> bool {
        self.durable.jobs.get(&id).is_some_and(|entry| {
            let preempted = &entry.incidents().preemptions;
            preempted.count > 0
                && entry.resource_request.own_allocation.is_some()
                && entry.started_at.is_some_and(|started_at| started_at <= preempted.at)
        }) && self.is_being_stopped(id)
    }
}
