//! Preemption in progress. A pending job has a *claim* on cores of some nodes; its *victims* are asked to checkpoint,
//! and then stopped. `victims.rs` chooses them. docs/design/preemption-states.md has the table. A job that moves
//! (`moves/`) is a victim without a claim.
//!
//! Only the stop of a victim is journalled. A restarted scheduler has no claims, and chooses anew.

use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::rules::claimed::overrides_claim;
use dc_job::job::RunningAttempt;
use dc_model::cluster::{MoveCause, Target};
use dc_model::{Attempt, JobId, NodeId, Outcome, SubtaskId, Tick};
use dcsched_fit::SECOND_NS;
use dcsched_policy::PreemptionClass;
use dcsched_state::{ClusterAction, PreemptionClaim, Tables};
use std::collections::{BTreeMap, BTreeSet};

/// The least time between SIGTERM and SIGKILL for a preemption victim, in ns.
pub(crate) const SIGKILL_DELAY_NS: u64 = 10 * SECOND_NS;
/// The time to save for a move, in ns, in a queue that gives none for a preemption.
const FALLBACK_MOVE_GRACE_NS: u64 = 120 * SECOND_NS;

pub(crate) type Victims = BTreeMap<Target, PreemptionVictim>;

#[derive(Default, Debug)]
pub(crate) struct PreemptionState {
    pub victims: Victims,
    /// MPI jobs that a preemption has just stopped, and that can continue with fewer ranks.
    pub shrunk_gangs: Vec<JobId>,
    /// The classes in which the last scheduling pass found a job that will preempt further once it has proven that it
    /// can start.
    pub(crate) classes_awaiting_proof: BTreeSet<PreemptionClass>,
    /// No preemption victims are looked for before this time.
    next_search: Tick,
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
    pub cause: VictimCause,
    pub stage: VictimStage,
    pub grace_end: Tick,
    /// Since when the victim could be stopped: it has checkpointed, or its grace period is over.
    pub ready_since: Option<Tick>,
    pub nodes: BTreeSet<NodeId>,
    /// The attempt, if the victim is a single subtask.
    pub attempt: Option<Attempt>,
    /// Attempts that were asked to checkpoint and have not answered: the victim's own, and those of its steps.
    pub unanswered: BTreeMap<(JobId, SubtaskId), Attempt>,
    /// Whether the victim was sent its `--signal`. It then has its whole grace period, and cannot be spared.
    pub is_signalled: bool,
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

/// Work that is to save and stop.
#[derive(Debug)]
pub(crate) struct NewVictim {
    pub key: Target,
    pub nodes: BTreeSet<NodeId>,
    pub cause: VictimCause,
    pub grace_end: Tick,
}

impl PreemptionState {
    pub fn victims(&self) -> &Victims {
        &self.victims
    }

    pub fn take_shrunk_gangs(&mut self) -> Vec<JobId> {
        std::mem::take(&mut self.shrunk_gangs)
    }

    pub fn take_classes_awaiting_proof(&mut self) -> BTreeSet<PreemptionClass> {
        std::mem::take(&mut self.classes_awaiting_proof)
    }

    pub fn do_all_await_proof(&self, classes: &BTreeSet<PreemptionClass>) -> bool {
        classes.is_subset(&self.classes_awaiting_proof)
    }

    pub fn next_search(&self) -> Tick {
        self.next_search
    }

    pub fn delay_next_search(&mut self, until: Tick) {
        self.next_search = until;
    }

    /// Whether a preemption claim is still worth waiting for: its nodes are usable, and a victim has yet to leave one
    /// of them, or an epilog to end there.
    pub(crate) fn is_claim_pending(&self, tables: &Tables, claim: &PreemptionClaim) -> bool {
        let is_there =
            |victim: &PreemptionVictim| victim.nodes.iter().any(|node| claim.claimed.contains_key(node));
        claim.claimed.keys().all(|node| tables.is_node_usable(*node))
            && (self.victims.values().any(is_there)
                || claim.claimed.keys().any(|node| tables.completing_jobs(*node).next().is_some()))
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
            victim.cause = cause;
            victim.grace_end = victim.grace_end.min(grace_end);
            return;
        }
        let now = effects.queue_index.now();
        let grace_ns = grace_end.saturating_sub(now);
        let attempts = effects.victim_attempts(key);
        let mut victim = PreemptionVictim {
            cause,
            stage: VictimStage::Checkpointing,
            grace_end: now.saturating_add(grace_ns),
            ready_since: None,
            nodes,
            attempt: None,
            unanswered: BTreeMap::new(),
            is_signalled: false,
        };
        if key.subtask.is_some()
            && let Some((_, running)) = attempts.first()
        {
            victim.attempt = Some(running.attempt);
        }
        if effects.is_being_stopped(key.job) {
            victim.stage = VictimStage::Stopping;
            victim.grace_end = now.saturating_add(grace_ns.max(SIGKILL_DELAY_NS));
        } else if grace_ns > 0 {
            for (job, running) in &attempts {
                // The checkpoints of other steps would not be used; the request gives them the grace period for their
                // own files.
                if *job == key.job || effects.continues_from_checkpoints(*job) {
                    victim.unanswered.insert((*job, running.subtask), running.attempt);
                }
            }
            for request in checkpoint_requests(effects, attempts, grace_ns) {
                effects.emit(request);
            }
        }
        self.victims.insert(key, victim);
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
        let outer = effects.allocation_of(job).unwrap_or(job);
        let mut keys = vec![Target::subtask(job, subtask), Target::whole(outer)];
        if let Some((array, Some(task))) = effects.script_of(job, None) {
            keys.push(Target::subtask(array, task));
        }
        for key in keys {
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
}

pub(crate) fn overrides_claim_on(tables: &Tables, node: NodeId) -> bool {
    let claims = tables.pass.claims();
    claims.iter().any(|claim| claim.claimed.contains_key(&node) && overrides_claim(tables, claim))
}

/// The number of cores that a preempting job already has on each node where it has claimed cores.
pub(crate) fn cores_on_claimed_nodes(tables: &Tables, id: JobId) -> Vec<(NodeId, u32)> {
    let mut counts = Vec::new();
    let Some(claim) = tables.pass.claim_of(id) else { return counts };
    for &node in claim.claimed.keys() {
        let of_job = tables.cores_on(id, node);
        let of_allocation = tables.allocation_cores_on(id, node);
        counts.push((node, of_job.max(of_allocation)));
    }
    counts
}

/// Reduces a job's preemption claim by the cores that it has got since. `had` holds its earlier core count on each
/// claimed node.
pub(crate) fn reduce_preemption_claim(tables: &mut Tables, id: JobId, had: &[(NodeId, u32)]) {
    let has = cores_on_claimed_nodes(tables, id);
    let Some(claim) = tables.pass.claim_of_mut(id) else {
        return;
    };
    for ((node, had), (_, has)) in had.iter().zip(has) {
        if let Some(claimed) = claim.claimed.get_mut(node) {
            claimed.cores = claimed.cores.saturating_sub(has.saturating_sub(*had));
        }
    }
    claim.claimed.retain(|_, slot| slot.cores > 0);
}

/// The orders for attempts to checkpoint. Each also carries the length of the grace period, which ends with the
/// time limit of the job or of its script at the latest.
pub(crate) fn checkpoint_requests(
    tables: &Tables,
    attempts: Vec<(JobId, RunningAttempt)>,
    within_ns: u64,
) -> Vec<ClusterAction> {
    let now = tables.queue_index.now();
    let mut orders = Vec::new();
    for (id, RunningAttempt { subtask, attempt, placement, .. }) in attempts {
        let entry = &tables.jobs[id];
        let live = &tables.jobs[id].live;
        let mut within_ns = within_ns;
        if let Some(due) = live.time_limit_deadline {
            within_ns = within_ns.min(due.saturating_sub(now));
        }
        let outer = tables.allocation_of(id).unwrap_or(id);
        if let Some(allocation) = tables.durable.allocations.get(&outer)
            && let Some(due) = allocation.time_limit_deadline()
        {
            within_ns = within_ns.min(due.saturating_sub(now));
        }
        let node = NodeId(placement.node);
        orders.push(ClusterAction::RequestCheckpoint { node, job: entry.uuid, subtask, attempt, within_ns });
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
    if tables.queue_index.has_preemption() && preempt_grace_ns(tables, key.job) > 0 || may_be_moving {
        out.extend(checkpoint_requests(tables, tables.victim_attempts(key), 0));
    }
}

/// Whether a rank of an MPI job has succeeded while others still run. They keep their grace period.
pub(crate) fn do_other_ranks_save(tables: &Tables, id: JobId, subtask: SubtaskId, outcome: Outcome) -> bool {
    let Some(job) = tables.decoded_job(id) else { return false };
    let is_other = |running: &RunningAttempt| {
        running.subtask != subtask && job.accepts_reports_of(running.subtask, running.attempt)
    };
    job.spec().is_gang() && outcome.is_success() && job.all_running().iter().any(is_other)
}

/// Whether any queue or QOS preempts another.
#[must_use]
pub fn is_preemption_enabled(tables: &Tables) -> bool {
    tables.queue_index.has_preemption()
}

pub(crate) fn preempt_grace_ns(tables: &Tables, id: JobId) -> u64 {
    let index = &tables.queue_index;
    let Some(subqueue) = index.subqueue_of(id) else { return 0 };
    index.site().preempt_grace_ns(subqueue.preemption_class())
}

pub(crate) fn move_grace_ns(tables: &Tables, id: JobId) -> u64 {
    match preempt_grace_ns(tables, id) {
        0 => FALLBACK_MOVE_GRACE_NS,
        grace_ns => grace_ns,
    }
}
