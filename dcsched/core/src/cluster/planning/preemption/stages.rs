//! When a victim has saved, and which victims wait for each other. docs/design/preemption-states.md has the table.

use super::claims::{PreemptionState, PreemptionVictim, VictimCause, VictimStage, preempt_grace_ns};
use super::unsaved_work;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::placement::forecast::is_still_pending;
use dc_job::job::RunningAttempt;
use dc_model::cluster::{ClusterRecord, MoveCause, StopNote, Target};
use dc_model::{JobId, NodeId, SubtaskId, Tick};
use dcsched_state::{AllocationView, ClusterAction, PreemptionClaim, Tables, VictimStopGroup};
use std::collections::{BTreeMap, BTreeSet};

/// Says whether a victim that was asked to save for a move is still to be stopped.
type ConfirmMove<'a> = &'a mut dyn FnMut(&Tables, Target, &PreemptionVictim, MoveCause) -> bool;

impl PreemptionState {
    /// Spares the checkpointing victims that nobody needs, and sends the others their `--signal` where that is due.
    /// A subtask that waits for a prolog has no process that could save or get a signal.
    pub(crate) fn update_checkpointing_victims(
        &mut self,
        effects: &mut Effects<'_>,
        now: Tick,
        in_prolog: &BTreeSet<(JobId, SubtaskId)>,
        confirm_move: ConfirmMove<'_>,
    ) {
        let mut victims = std::mem::take(&mut self.victims);
        victims.retain(|key, victim| {
            if victim.stage != VictimStage::Checkpointing {
                return true;
            }
            if victim.preemptor().is_some() {
                victim.unanswered.retain(|subtask, _| !in_prolog.contains(subtask));
            }
            let is_needed = update_checkpointing_victim(effects, now, *key, victim, confirm_move);
            if is_needed {
                self.maybe_send_user_signal(effects, now, *key, victim, in_prolog);
            }
            is_needed
        });
        self.victims = victims;
    }

    /// Preempts a victim by its `--signal`, if its queue says so. The program may then exit with any status.
    fn maybe_send_user_signal(
        &mut self,
        effects: &mut Effects<'_>,
        now: Tick,
        key: Target,
        victim: &mut PreemptionVictim,
        in_prolog: &BTreeSet<(JobId, SubtaskId)>,
    ) {
        let Target { job: id, subtask } = key;
        let Some(by) = victim.preemptor() else { return };
        let Some(subqueue) = effects.queue_index.subqueue_of(id) else { return };
        let is_due = !victim.is_signalled
            && effects.queue_index.policy().queues[subqueue.queue].sends_signal_at_preemption
            && has_user_signal(effects, id)
            && !effects.is_being_stopped(id)
            && !self.may_claim_be_overridden(effects, by);
        if !is_due {
            return;
        }
        let mut own = effects.victim_attempts(key);
        own.retain(|(job, running)| *job == id && !in_prolog.contains(&(id, running.subtask)));
        if own.is_empty() {
            return;
        }
        let grace_ns = preempt_grace_ns(effects, id);
        victim.is_signalled = true;
        victim.grace_end = now.saturating_add(grace_ns);
        victim.ready_since = if grace_ns == 0 { Some(now) } else { None };
        // A scheduler that has restarted since the signal does not repeat it.
        own.retain(|(_, running)| !effects.attempt_knows_of_stop(id, running.subtask, running.attempt));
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

    /// Whether a more urgent job, which could take over the cores that this job has claimed by preemption, is about to
    /// search for more victims.
    fn may_claim_be_overridden(&self, tables: &Tables, id: JobId) -> bool {
        let Some(subqueue) = tables.queue_index.subqueue_of(id) else { return false };
        self.classes_awaiting_proof
            .iter()
            .any(|class| tables.queue_index.site().preempts(*class, subqueue.preemption_class()))
    }

    /// Whether a ready victim waits for the first start of a more urgent job than its preemptor, which would then take
    /// its cores. The victims that this start needs do not wait.
    pub(crate) fn awaits_urgent_start(&self, tables: &Tables, key: Target) -> bool {
        let Some(victim) = self.victims.get(&key) else { return false };
        if victim.stage != VictimStage::Checkpointing || !victim.is_ready() {
            return false;
        }
        let Some(preemptor) = victim.preemptor() else { return false };
        let index = &tables.queue_index;
        let Some(own) = index.subqueue_of(preemptor) else { return false };
        let mut waits = false;
        for claim in tables.pass.claims() {
            if claim.is_partial
                && let Some(other) = index.subqueue_of(claim.priority_key.id)
                && index.site().preempts(other.preemption_class(), own.preemption_class())
            {
                if claim.victims.contains(&key) {
                    return false;
                }
                waits = true;
            }
        }
        waits
    }

    /// All victims, each with whether it waits for others even if it is ready to stop.
    pub(crate) fn victims_with_waits(&self, tables: &Tables) -> Vec<(Target, bool)> {
        let mut saving: BTreeMap<JobId, (VictimStopGroup, BTreeSet<NodeId>)> = BTreeMap::new();
        for claim in tables.pass.claims() {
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

    /// The jobs that launch nothing on a node, because subtasks of theirs are victims there.
    pub(crate) fn withdrawn_nodes(&self) -> BTreeSet<(JobId, NodeId)> {
        let mut withdrawn = BTreeSet::new();
        for (&Target { job: id, subtask }, victim) in &self.victims {
            if subtask.is_some() {
                withdrawn.extend(victim.nodes.iter().map(|node| (id, *node)));
            }
        }
        withdrawn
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
    victim.unanswered.retain(|(job, subtask), attempt| tables.is_attempt_running(*job, *subtask, *attempt));
    let has_saved = victim.unanswered.is_empty() && !victim.is_signalled;
    if has_saved || now >= victim.grace_end || tables.is_being_stopped(key.job) {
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
            && is_still_pending(tables, claim.priority_key)
            && victim.nodes.iter().any(|node| claim.claimed.contains_key(node))
    };
    let Some(claim) = tables.pass.claims().iter().find(needs_it) else { return false };
    victim.cause = VictimCause::Preemptor(claim.priority_key.id);
    true
}

/// Whether a preemption victim still has its cores.
pub(crate) fn has_victim_cores(
    tables: &Tables,
    Target { job: id, subtask }: Target,
    victim: &PreemptionVictim,
) -> bool {
    let is_stopped = victim.stage != VictimStage::Checkpointing;
    if let Some(subtask) = subtask {
        if let Some(attempt) = victim.attempt
            && tables.is_attempt_running(id, subtask, attempt)
        {
            return true;
        }
        // A stopped task's allocation outlasts its script. Without a victim the claim would end before it is met.
        let is_its = |allocation: AllocationView<'_>| {
            allocation.is_ending() && allocation.holdings().any(|held| victim.nodes.contains(&held.node))
        };
        return is_stopped && tables.allocation_for_job(id).any(is_its);
    }
    let has_cores = tables.allocation_cores(id).next().is_some() || tables.has_node_shares(id);
    has_cores && (!is_stopped || tables.is_being_stopped(id))
}

fn has_user_signal(tables: &Tables, id: JobId) -> bool {
    let Some(spec) = tables.spec_of(id) else { return false };
    spec.options.failure.warning.is_some()
}

pub(crate) fn preemption_record(tables: &Tables, now: Tick, key: Target, by: JobId) -> ClusterRecord {
    let lost_ms = unsaved_work::unsaved_core_ms(tables, key, u64::MAX);
    let mut attempt = None;
    if let Some(subtask) = key.subtask
        && let Some(job) = tables.decoded_job(key.job)
        && let Some(running) = job.running(subtask)
    {
        attempt = Some(running.attempt);
    }
    ClusterRecord::Preempted { job: key.job, subtask: key.subtask, by, at: now, lost_ms, attempt }
}
