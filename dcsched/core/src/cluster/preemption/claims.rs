//! Preemption in progress. A pending job has a *claim* on cores of some nodes; its *victims* are asked to checkpoint,
//! and then stopped. `victims.rs` chooses them. docs/design/preemption-states.md has the table. A job that moves
//! (`moves/`) is a victim without a claim.
//!
//! Only the stop of a victim is journalled. A restarted scheduler has no claims, and chooses anew.

use crate::cluster::Allocations;
use crate::cluster::Effects;
use crate::cluster::Jobs;
use crate::cluster::Placement;
use crate::cluster::Queues;
use crate::cluster::Tables;
use crate::cluster::allocations::AllocationView;
use crate::cluster::allocations::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::preemption::unsaved_work;
use crate::cluster::priority::limits::LimitedResource;
use crate::cluster::priority::multifactor::PriorityKey;
use crate::cluster::request::Request;
use crate::cluster::state::resource_amount::ResourceAmount;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId, Target};
use dc_job::job::{JobAction, JobEvent, JobPhase, RunningAttempt};
use dc_model::cluster::{ClusterRecord, MoveCause, StopNote};
use dc_model::{Attempt, Outcome, SubtaskId, Tick};
use std::collections::{BTreeMap, BTreeSet};

const SIGKILL: u8 = 9;
const SIGTERM: u8 = 15;
/// The least time between SIGTERM and SIGKILL for a preemption victim, in ns.
const SIGKILL_DELAY_NS: u64 = 10 * crate::cluster::priority::policy::SECOND_NS;
/// The time to save for a move, in ns, in a queue that gives none for a preemption.
const FALLBACK_MOVE_GRACE_NS: u64 = 120 * crate::cluster::priority::policy::SECOND_NS;

/// Says whether a victim that was asked to save for a move is still to be stopped.
type ConfirmMove<'a> = &'a mut dyn FnMut(&Tables, Target, &PreemptionVictim, MoveCause) -> bool;

pub(crate) type Victims = BTreeMap<Target, PreemptionVictim>;

#[derive(Default, Debug)]
pub(crate) struct PreemptionState {
    victims: Victims,
    /// MPI jobs that a preemption has just stopped, and that can continue with fewer ranks.
    shrunk_gangs: Vec<JobId>,
    /// The queues in which the last scheduling pass found a job that will preempt further once it has proven that it
    /// can start.
    pub(super) queues_awaiting_proof: BTreeSet<usize>,
    /// No preemption victims are looked for before this time.
    next_search: Tick,
}

#[derive(Debug)]
pub(crate) struct PreemptionClaim {
    pub priority_key: PriorityKey,
    pub claimed: BTreeMap<NodeId, ResourceAmount>,
    /// The number of running jobs or array tasks that the preempting job adds when it starts on the claimed cores.
    pub runs: u64,
    /// The victims whose cores the preempting job counts on; some may have been chosen by another job.
    pub victims: BTreeSet<Target>,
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
    pub fn victims(&self) -> &Victims {
        &self.victims
    }

    pub fn take_shrunk_gangs(&mut self) -> Vec<JobId> {
        std::mem::take(&mut self.shrunk_gangs)
    }

    pub fn take_queues_awaiting_proof(&mut self) -> BTreeSet<usize> {
        std::mem::take(&mut self.queues_awaiting_proof)
    }

    pub fn do_all_await_proof(&self, queues: &BTreeSet<usize>) -> bool {
        queues.is_subset(&self.queues_awaiting_proof)
    }

    pub fn next_search(&self) -> Tick {
        self.next_search
    }

    pub fn delay_next_search(&mut self, until: Tick) {
        self.next_search = until;
    }

    /// The jobs that launch nothing on a node, because subtasks of theirs are victims there.
    fn withdrawn_nodes(&self) -> BTreeSet<(JobId, NodeId)> {
        let mut withdrawn = BTreeSet::new();
        for (&Target { job: id, subtask }, victim) in &self.victims {
            if subtask.is_some() {
                withdrawn.extend(victim.nodes.iter().map(|node| (id, *node)));
            }
        }
        withdrawn
    }
}

impl PreemptionState {
    /// Whether a more urgent job, which could take over the cores that this job has claimed by preemption, is about to
    /// search for more victims.
    fn may_claim_be_overridden(&self, tables: &Tables, id: JobId) -> bool {
        let Some(subqueue) = tables.queue_index.subqueue_of(id) else { return false };
        self.queues_awaiting_proof
            .iter()
            .any(|queue| tables.queue_index.policy.queues[*queue].preempts.contains(&subqueue.queue))
    }

    /// Whether a preemption claim is still worth waiting for: its nodes are usable, and a victim has yet to leave one
    /// of them, or an epilog to end there.
    pub(crate) fn is_claim_pending(&self, tables: &Tables, claim: &PreemptionClaim) -> bool {
        let is_there =
            |victim: &PreemptionVictim| victim.nodes.iter().any(|node| claim.claimed.contains_key(node));
        claim.claimed.keys().all(|node| tables.nodes().is_node_usable(*node))
            && (self.victims.values().any(is_there)
                || claim.claimed.keys().any(|node| tables.nodes().completing_jobs(*node).next().is_some()))
    }

    /// Makes a job or a subtask a victim, and asks it to checkpoint. Work that is a victim already keeps its request,
    /// and gets this cause and no later end.
    pub(crate) fn add_victim(
        &mut self,
        effects: &mut Effects<'_>,
        key: Target,
        nodes: BTreeSet<NodeId>,
        cause: VictimCause,
        grace_end: Tick,
    ) {
        if let Some(victim) = self.victims.get_mut(&key) {
            (victim.cause, victim.grace_end) = (cause, victim.grace_end.min(grace_end));
            return;
        }
        let (id, now) = (key.job, effects.queue_index.now);

        let grace_ns = grace_end.saturating_sub(now);
        let mut attempts = effects.allocations().victim_attempts(key);
        let attempt = key.subtask.and(attempts.first().map(|(_, it)| it.attempt));
        let stage = if effects.jobs().is_being_stopped(id) {
            VictimStage::Stopping
        } else {
            VictimStage::Checkpointing
        };
        attempts.retain(|_| stage == VictimStage::Checkpointing && grace_ns > 0);
        // The checkpoints of other steps would not be used; the request gives them the grace period for their own
        // files.
        let awaited =
            attempts.iter().filter(|(job, _)| *job == id || effects.jobs().continues_from_checkpoints(*job));
        let unanswered = awaited.map(|(job, it)| ((*job, it.subtask), it.attempt)).collect();
        for request in checkpoint_requests(effects, attempts, grace_ns) {
            effects.emit(request);
        }
        let grace_end = now.saturating_add(if stage == VictimStage::Checkpointing {
            grace_ns
        } else {
            grace_ns.max(SIGKILL_DELAY_NS)
        });
        self.victims.insert(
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
        effects.request_pass();
    }

    /// Handles an attempt's answer to the request to checkpoint.
    pub(crate) fn on_checkpoint_reply(
        &mut self,
        effects: &mut Effects<'_>,
        job: JobId,
        subtask: SubtaskId,
        attempt: Attempt,
        has_checkpoint: bool,
    ) {
        for key in
            [Target::subtask(job, subtask), Target::whole(effects.jobs().allocation_of(job).unwrap_or(job))]
        {
            let Some(victim) = self.victims.get_mut(&key) else { continue };
            if victim.unanswered.get(&(job, subtask)) == Some(&attempt) {
                victim.unanswered.remove(&(job, subtask));
                if victim.unanswered.is_empty() {
                    effects.request_pass();
                }
                if has_checkpoint {
                    effects.record_checkpoint(job, subtask);
                }
            }
        }
    }

    /// Spares the checkpointing victims that nobody needs, and sends the others their `--signal` where that is due.
    fn update_checkpointing_victims(
        &mut self,
        effects: &mut Effects<'_>,
        now: Tick,
        confirm_move: ConfirmMove<'_>,
    ) {
        let mut victims = std::mem::take(&mut self.victims);
        victims.retain(|key, victim| {
            if victim.stage != VictimStage::Checkpointing {
                return true;
            }
            let is_needed = update_checkpointing_victim(effects, now, *key, victim, confirm_move);
            if is_needed {
                self.maybe_send_user_signal(effects, now, *key, victim);
            }
            is_needed
        });
        self.victims = victims;
    }

    /// All victims, each with whether it waits for others even if it is ready to stop.
    fn victims_with_waits(&self, tables: &Tables) -> Vec<(Target, bool)> {
        let mut saving: BTreeMap<JobId, (VictimStopGroup, BTreeSet<NodeId>)> = BTreeMap::new();
        for claim in &tables.pass.claims {
            let mut nodes = BTreeSet::new();
            for victim in claim.victims.iter().filter_map(|key| self.victims.get(key)) {
                if victim.stage == VictimStage::Checkpointing && !victim.is_ready() {
                    nodes.extend(&victim.nodes);
                }
            }
            saving.insert(claim.priority_key.id, (claim.stop_group, nodes));
        }
        let waits = |victim: &PreemptionVictim| {
            let Some(by) = victim.preemptor() else { return false };
            let awaits_group = match saving.get(&by) {
                None | Some((VictimStopGroup::None, _)) => false,
                Some((VictimStopGroup::PerNode, nodes)) => !nodes.is_disjoint(&victim.nodes),
                Some((VictimStopGroup::All, nodes)) => !nodes.is_empty(),
            };
            awaits_group || self.may_claim_be_overridden(tables, by)
        };
        self.victims.iter().map(|(key, victim)| (*key, waits(victim))).collect()
    }

    /// Preempts a victim by its `--signal`, if its queue says so. The program may then exit with any status.
    fn maybe_send_user_signal(
        &mut self,
        effects: &mut Effects<'_>,
        now: Tick,
        key @ Target { job: id, subtask }: Target,
        victim: &mut PreemptionVictim,
    ) {
        let Some(by) = victim.preemptor() else { return };
        let Some(subqueue) = effects.queue_index.subqueue_of(id) else { return };
        let is_due = !victim.is_signalled
            && effects.queue_index.policy.queues[subqueue.queue].sends_signal_at_preemption
            && effects.jobs().spec_of(id).is_some_and(|spec| spec.options.failure.warning.is_some())
            && !effects.jobs().is_being_stopped(id)
            && !self.may_claim_be_overridden(effects, by);
        if !is_due {
            return;
        }
        let mut own = effects.allocations().victim_attempts(key);
        own.retain(|(job, _)| *job == id);
        if own.is_empty() {
            return;
        }
        let grace_ns = effects.queues().preempt_grace_ns(id);
        victim.is_signalled = true;
        victim.grace_end = now.saturating_add(grace_ns);
        victim.ready_since = if grace_ns == 0 { Some(now) } else { None };
        // A scheduler that has restarted since the signal does not repeat it.
        own.retain(|(_, running)| {
            !effects.jobs().attempt_knows_of_stop(id, running.subtask, running.attempt)
        });
        if own.is_empty() {
            return;
        }
        for (_, RunningAttempt { subtask, attempt, .. }) in own {
            let note = StopNote::Known { subtask, attempt };
            effects.commit(ClusterRecord::StopNoted { job: id, note });
        }
        let record = preemption_record(effects, now, key, by);
        effects.commit(record);
        effects.emit(ClusterAction::SendUserSignal { job: id, subtask });
    }

    /// The victims that were sent their `--signal` and include this subtask. They are stopped before its end is recorded.
    pub(crate) fn signalled_victims(&self, id: JobId, subtask: SubtaskId) -> Vec<Target> {
        let mut keys = Vec::new();
        for key in [Target::subtask(id, subtask), Target::whole(id)] {
            if let Some(victim) = self.victims.get(&key)
                && victim.is_signalled
                && victim.stage == VictimStage::Checkpointing
            {
                keys.push(key);
            }
        }
        keys
    }

    fn stop_victim_if_ready(&mut self, effects: &mut Effects<'_>, now: Tick, key: Target) -> Vec<Request> {
        let Some(victim) = self.victims.get_mut(&key) else { return Vec::new() };
        let (VictimStage::Checkpointing, Some(since)) = (victim.stage, victim.ready_since) else {
            return Vec::new();
        };
        // The wait for other victims does not count against this one's grace period.
        victim.grace_end = victim.grace_end.saturating_add(now - since);
        if since < now && now < victim.grace_end {
            for request in checkpoint_requests(
                effects,
                effects.allocations().victim_attempts(key),
                victim.grace_end - now,
            ) {
                effects.emit(request);
            }
        }
        self.stop_victim(effects, now, key)
    }

    /// Forgets a victim that has lost its cores, and kills one whose time to stop is over.
    fn advance_preemption_victim(
        &mut self,
        effects: &mut Effects<'_>,
        now: Tick,
        key: Target,
    ) -> Vec<Request> {
        let Some(victim) = self.victims.get_mut(&key) else { return Vec::new() };
        if !has_victim_cores(effects, key, victim) {
            let was_stopped = victim.stage != VictimStage::Checkpointing;
            self.victims.remove(&key);
            return if was_stopped { self.on_victim_gone(effects, key) } else { Vec::new() };
        }
        match victim.stage {
            VictimStage::Checkpointing if victim.is_ready() => {}
            VictimStage::Checkpointing => effects.request_pass_at(victim.grace_end),
            VictimStage::Stopping if now < victim.grace_end => effects.request_pass_at(victim.grace_end),
            VictimStage::Stopping => {
                victim.stage = VictimStage::Killing;
                // A task that is still a victim for its allocation may already run again elsewhere.
                let is_running = match key.subtask.zip(victim.attempt) {
                    Some((subtask, attempt)) => effects.jobs().is_attempt_running(key.job, subtask, attempt),
                    None => true,
                };
                if is_running {
                    return signal_victim(effects, key, SIGKILL);
                }
            }
            VictimStage::Killing => {}
        }
        Vec::new()
    }

    pub(crate) fn stop_victim(&mut self, effects: &mut Effects<'_>, now: Tick, key: Target) -> Vec<Request> {
        let Target { job: id, subtask } = key;
        let mut requests = Vec::new();
        let Some(victim) = self.victims.get_mut(&key) else { return requests };
        victim.stage = VictimStage::Stopping;
        victim.grace_end = victim.grace_end.max(now + SIGKILL_DELAY_NS);
        if effects.jobs().is_being_stopped(id) {
            return requests;
        }
        match victim.cause {
            VictimCause::Preemptor(_) if victim.is_signalled => {}
            VictimCause::Preemptor(by) => {
                let record = preemption_record(effects, now, key, by);
                effects.commit(record);
            }
            VictimCause::Move(cause) => requests.push(Request::RecordMove { key, cause }),
        }
        requests.push(Request::UpdateTimeLimit(id));
        let ended_by = victim.preemptor().filter(|_| effects.jobs().is_rerun_forbidden(id));
        match (subtask, ended_by) {
            (Some(subtask), Some(_)) => {
                requests.push(Request::CancelTasks { job: id, subtasks: vec![subtask] })
            }
            (Some(_), None) => requests.extend(signal_victim(effects, key, SIGTERM)),
            (None, Some(by)) => {
                let why = format!("preempted by job {by}, and not run again (--no-requeue)");
                requests.push(Request::StopJob { job: id, reason: STOPPED_BY_SIGTERM, why });
            }
            (None, None) => requests.push(Request::RequeueJob(id)),
        }
        requests
    }

    fn on_victim_gone(&mut self, tables: &Tables, Target { job: id, subtask }: Target) -> Vec<Request> {
        let mut requests = Vec::new();
        let Some(view) = tables.jobs().get(id).filter(|_| !tables.jobs().is_being_stopped(id)) else {
            return requests;
        };
        if subtask.is_some()
            && view.resource_request().time_limit_ns.is_some()
            && view.cores_and_nodes().0 == 0
        {
            // The job's time limit must not run out while it waits.
            requests.push(Request::RequeueJob(id));
        } else if view
            .job()
            .is_some_and(|job| job.spec().is_gang() && job.spec().ranks_min() < job.spec().options.ranks)
        {
            self.shrunk_gangs.push(id);
        }
        requests
    }
}

impl Jobs<'_> {
    /// Whether a job is being stopped, for whatever reason.
    pub(crate) fn is_being_stopped(self, id: JobId) -> bool {
        self.is_being_requeued(id)
            || self.get(id).is_none_or(|it| !matches!(it.phase(), JobPhase::New | JobPhase::Running))
    }

    /// Whether a script or a task would end by its preemption, because it must not run twice.
    pub(crate) fn is_rerun_forbidden(self, id: JobId) -> bool {
        self.get(id).is_some_and(|it| {
            it.is_script() && it.resource_request().no_requeue && it.first_launch().is_some()
        })
    }

    fn is_attempt_running(self, id: JobId, subtask: SubtaskId, attempt: Attempt) -> bool {
        let running = self.jobs.live.get(&id).and_then(|live| live.job.as_ref()?.running(subtask));
        running.is_some_and(|it| it.attempt == attempt)
    }

    /// Whether a script is being stopped by its preemption.
    pub(crate) fn is_preempted_script(self, id: JobId) -> bool {
        self.durable.jobs.get(&id).is_some_and(|entry| {
            let preempted = &entry.incidents().preemptions;
            preempted.count > 0
                && entry.resource_request.own_allocation.is_some()
                && entry.started_at.is_some_and(|started_at| started_at <= preempted.at)
        }) && self.is_being_stopped(id)
    }
}

impl Allocations<'_> {
    /// The running attempts of a preemption victim, with their jobs.
    pub(crate) fn victim_attempts(self, Target { job: id, subtask }: Target) -> Vec<(JobId, RunningAttempt)> {
        let job = |id: JobId| self.tables.jobs.live.get(&id).and_then(|live| live.job.as_deref());
        if let Some(subtask) = subtask {
            return job(id)
                .and_then(|job| job.running(subtask))
                .map(|it| (id, it.clone()))
                .into_iter()
                .collect();
        }

        let of = |id: JobId| {
            job(id).into_iter().flat_map(|job| job.attempts_launched_in(|_| true)).map(move |it| (id, it))
        };
        std::iter::once(id).chain(self.inner_jobs(id)).flat_map(of).collect()
    }
}

impl Queues<'_> {
    /// Whether any queue preempts another.
    #[must_use]
    pub fn is_preemption_enabled(self) -> bool {
        self.tables.queue_index.has_preemption()
    }

    pub(crate) fn preempt_grace_ns(self, id: JobId) -> u64 {
        self.tables
            .queue_index
            .subqueue_of(id)
            .map_or(0, |subqueue| self.tables.queue_index.policy.queues[subqueue.queue].preempt_grace_ns)
    }

    pub(crate) fn move_grace_ns(self, id: JobId) -> u64 {
        Some(self.preempt_grace_ns(id)).filter(|ns| *ns > 0).unwrap_or(FALLBACK_MOVE_GRACE_NS)
    }

    pub(crate) fn is_still_pending(self, priority_key: PriorityKey) -> bool {
        self.tables.queue_index.subqueues[priority_key.subqueue].pending.contains(&priority_key.id)
    }
}

impl Placement<'_> {
    /// The free resources of a node that the preemption claims of other jobs leave to this job; `None` if there are no
    /// such claims. Where two jobs claim the same node, the older claim goes first, but only with what it has claimed.
    pub(crate) fn unclaimed_node_resources(self, id: JobId, node: NodeId) -> Option<ResourceAmount> {
        if self.tables.pass.withdrawn.contains(&(id, node)) {
            return Some(ResourceAmount::default());
        }
        let claims = self.tables.pass.claims.iter().filter(|it| it.claimed.contains_key(&node));
        let mut there =
            claims.filter(|it| !self.overrides_claim(it)).map(|it| (it.priority_key.id, &it.claimed[&node]));
        there.clone().find(|(by, _)| *by != id)?;
        let pool = &self.tables.nodes.live.get(&node)?.cores;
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
    fn overrides_claim(self, claim: &PreemptionClaim) -> bool {
        let Some(eligibility) = &self.tables.pass.eligibility else { return false };
        let (queues, other) = (
            &self.tables.queue_index.policy.queues,
            self.tables.queue_index.subqueues[claim.priority_key.subqueue].queue,
        );
        queues[eligibility.queue].preempts.contains(&other)
            && queues[other].preempt_after_ns == 0
            && self.tables.pass.claim_of(eligibility.priority_key.id).is_none()
    }

    pub(crate) fn overrides_claim_on(self, node: NodeId) -> bool {
        self.tables.pass.claims.iter().any(|it| it.claimed.contains_key(&node) && self.overrides_claim(it))
    }

    /// The number of cores that a preempting job already has on each node where it has claimed cores.
    pub(crate) fn cores_on_claimed_nodes(self, id: JobId) -> Vec<(NodeId, u32)> {
        let nodes = self.tables.pass.claim_of(id).into_iter().flat_map(|claim| claim.claimed.keys());
        nodes
            .map(|node| {
                (
                    *node,
                    self.tables
                        .jobs()
                        .cores_on(id, *node)
                        .max(self.tables.allocations().allocation_cores_on(id, *node)),
                )
            })
            .collect()
    }
}

/// Drops the preemption claims on a node that the job being scheduled overrides. Their jobs search for victims
/// again.
pub(crate) fn override_preemption_claims(tables: &mut Tables, node: NodeId) {
    let is_lost = |claim: &&PreemptionClaim| {
        claim.claimed.contains_key(&node) && tables.placement().overrides_claim(claim)
    };
    let lost: Vec<_> = tables.pass.claims.iter().filter(is_lost).map(|claim| claim.priority_key.id).collect();
    tables.pass.claims.retain(|claim| !lost.contains(&claim.priority_key.id));
    tables.pass.is_due |= !lost.is_empty();
}

/// Reduces a job's preemption claim by the cores that it has got since. `had` holds its earlier core count on each
/// claimed node.
pub(crate) fn reduce_preemption_claim(tables: &mut Tables, id: JobId, had: &[(NodeId, u32)]) {
    let has = tables.placement().cores_on_claimed_nodes(id);
    let Some(claim) = tables.pass.claims.iter_mut().find(|claim| claim.priority_key.id == id) else {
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

/// The orders for attempts to checkpoint. Each also carries the length of the grace period, which ends with the
/// time limit of the job or of its script at the latest.
fn checkpoint_requests(
    tables: &Tables,
    attempts: Vec<(JobId, RunningAttempt)>,
    within_ns: u64,
) -> Vec<ClusterAction> {
    let mut orders = Vec::new();
    for (job, RunningAttempt { subtask, attempt, placement, .. }) in attempts {
        let allocation = tables.durable.allocations.get(&tables.jobs().allocation_of(job).unwrap_or(job));
        let own = tables.jobs.live.get(&job).and_then(|live| live.time_limit_deadline);
        let deadlines = own.into_iter().chain(allocation.and_then(|it| it.time_limit_deadline()));
        let within_ns =
            deadlines.fold(within_ns, |ns, due| ns.min(due.saturating_sub(tables.queue_index.now)));
        let Some(job) = tables.jobs().get(job).map(|view| view.uuid()) else { continue };
        orders.push(ClusterAction::RequestCheckpoint {
            node: placement.node,
            job,
            subtask,
            attempt,
            within_ns,
        });
    }
    orders
}

/// Leaves the attempts of a cancelled job or task only their own grace period. They need not be known as victims:
/// they may have been spared, or preempted before the scheduler restarted.
pub(crate) fn revoke_preempt_grace(
    tables: &Tables,
    key: Target,
    may_be_moving: bool,
    out: &mut Vec<ClusterAction>,
) {
    if tables.queue_index.has_preemption() && tables.queues().preempt_grace_ns(key.job) > 0 || may_be_moving {
        out.extend(checkpoint_requests(tables, tables.allocations().victim_attempts(key), 0));
    }
}

/// Records when a checkpointing preemption victim is ready to stop. Returns whether it still moves, or a
/// preempting job still needs its cores.
fn update_checkpointing_victim(
    tables: &Tables,
    now: Tick,
    key: Target,
    victim: &mut PreemptionVictim,
    confirm_move: ConfirmMove<'_>,
) -> bool {
    if !has_victim_cores(tables, key, victim) {
        return false;
    }
    victim
        .unanswered
        .retain(|(job, subtask), attempt| tables.jobs().is_attempt_running(*job, *subtask, *attempt));
    let has_saved = victim.unanswered.is_empty() && !victim.is_signalled;
    if has_saved || now >= victim.grace_end || tables.jobs().is_being_stopped(key.job) {
        victim.ready_since.get_or_insert(now);
    }
    if victim.is_signalled {
        return true;
    }
    if let VictimCause::Move(cause) = victim.cause
        && confirm_move(tables, key, victim, cause)
    {
        return true;
    }
    let needs_it = |claim: &&PreemptionClaim| {
        claim.victims.contains(&key)
            && tables.queues().is_still_pending(claim.priority_key)
            && victim.nodes.iter().any(|node| claim.claimed.contains_key(node))
    };
    let Some(claim) = tables.pass.claims.iter().find(needs_it) else { return false };
    victim.cause = VictimCause::Preemptor(claim.priority_key.id);
    true
}

/// Whether a rank of an MPI job has succeeded while others still run. They keep their grace period.
pub(crate) fn do_other_ranks_save(tables: &Tables, id: JobId, subtask: SubtaskId, outcome: Outcome) -> bool {
    let Some(job) = tables.jobs().decoded_job(id) else { return false };
    let is_other = |running: &RunningAttempt| {
        running.subtask != subtask && job.accepts_reports_of(running.subtask, running.attempt)
    };
    job.spec().is_gang() && outcome.is_success() && job.all_running().iter().any(is_other)
}

/// Whether a preemption victim still has its cores.
fn has_victim_cores(tables: &Tables, Target { job: id, subtask }: Target, victim: &PreemptionVictim) -> bool {
    if let Some(subtask) = subtask {
        // A stopped task's allocation outlasts its script. Without a victim the claim would end before it is met.
        let is_its = |allocation: AllocationView<'_>| {
            allocation.is_ending() && allocation.holdings().any(|held| victim.nodes.contains(&held.node))
        };
        return victim.attempt.is_some_and(|attempt| tables.jobs().is_attempt_running(id, subtask, attempt))
            || victim.stage != VictimStage::Checkpointing && tables.allocations().of_job(id).any(is_its);
    }
    let has_cores = tables.allocations().allocation_cores(id).next().is_some()
        || tables.jobs.live.get(&id).is_some_and(|it| !it.node_shares.is_empty());
    has_cores && (victim.stage == VictimStage::Checkpointing || tables.jobs().is_being_stopped(id))
}

fn preemption_record(
    tables: &Tables,
    now: Tick,
    key @ Target { job: id, subtask }: Target,
    by: JobId,
) -> ClusterRecord {
    let lost_ms = unsaved_work::unsaved_core_ms(tables, key, u64::MAX);
    let attempt = subtask.and_then(|subtask| Some(tables.jobs().get(id)?.job()?.running(subtask)?.attempt));
    ClusterRecord::Preempted { job: id, subtask, by, at: now, lost_ms, attempt }
}

fn signal_victim(tables: &Tables, key: Target, signal: u8) -> Vec<Request> {
    let mut requests = Vec::new();
    let mut stopped = BTreeSet::new();
    for (job, RunningAttempt { subtask, attempt, placement, .. }) in tables.allocations().victim_attempts(key)
    {
        if job != key.job && !tables.jobs().is_being_stopped(job) && stopped.insert(job) {
            // The step would start its killed ranks again.
            requests.push(Request::StopJob {
                job,
                reason: STOPPED_BY_SIGTERM,
                why: format!("its script {} was preempted or moved", key.job),
            });
        }
        requests.push(Request::ApplyJobAction {
            job,
            action: JobAction::Stop { subtask, attempt, node_share: placement.node_share, signal },
        });
    }
    requests
}

impl Cluster {
    /// Moves each preemption victim on through checkpointing, stopping and killing, by the table in
    /// docs/design/preemption-states.md.
    pub(crate) fn advance_preemption_victims(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        self.tables.pass.check_deadline(now);
        if !self.tables.pass.is_due
            || self.preemption.victims().is_empty() && self.tables.pass.withdrawn.is_empty()
        {
            return;
        }
        let mut confirm_move = |tables: &Tables, key, victim: &PreemptionVictim, cause| {
            self.moves.confirm_move(tables, key, victim, cause)
        };
        self.preemption.update_checkpointing_victims(&mut self.tables.effects(out), now, &mut confirm_move);
        for (key, waits) in self.preemption.victims_with_waits(&self.tables) {
            if !waits {
                let requests = self.preemption.stop_victim_if_ready(&mut self.tables.effects(out), now, key);
                self.perform(now, requests, out);
            }
            let requests = self.preemption.advance_preemption_victim(&mut self.tables.effects(out), now, key);
            self.perform(now, requests, out);
        }
        let withdrawn = self.preemption.withdrawn_nodes();
        let before = std::mem::replace(&mut self.tables.pass.withdrawn, withdrawn.clone());
        for &(id, node) in withdrawn.difference(&before) {
            self.step_job(now, id, JobEvent::NodeWithdrawn { node, is_withdrawn: true }, out);
        }
        for &(id, node) in before.difference(&withdrawn) {
            self.step_job(now, id, self.tables.nodes().node_usability_event(id, node), out);
        }
    }
}
