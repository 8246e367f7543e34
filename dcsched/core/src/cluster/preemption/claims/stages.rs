//! A victim's way through checkpointing, stopping and killing. docs/design/preemption-states.md has the table.

use super::{
    PreemptionClaim, PreemptionState, PreemptionVictim, SIGKILL_DELAY_NS, VictimCause, VictimStage,
    VictimStopGroup, checkpoint_requests,
};
use crate::cluster::allocations::AllocationView;
use crate::cluster::allocations::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::preemption::claims::NewVictim;
use crate::cluster::preemption::unsaved_work;
use crate::cluster::priority::policy::SECOND_NS;
use crate::cluster::{Cluster, ClusterAction, Effects, JobId, NodeId, Tables, Target};
use dc_job::job::{JobAction, JobEvent, RunningAttempt};
use dc_model::cluster::{ClusterRecord, MoveCause, StopNote};
use dc_model::{SubtaskId, Tick};
use std::collections::{BTreeMap, BTreeSet};

const SIGKILL: u8 = 9;
const SIGTERM: u8 = 15;

/// Says whether a victim that was asked to save for a move is still to be stopped.
type ConfirmMove<'a> = &'a mut dyn FnMut(&Tables, Target, &PreemptionVictim, MoveCause) -> bool;

impl PreemptionState {
    /// Spares the checkpointing victims that nobody needs, and sends the others their `--signal` where that is due.
    /// A subtask that waits for a prolog has no process that could save or get a signal.
    fn update_checkpointing_victims(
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
        let grace_ns = effects.preempt_grace_ns(id);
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
    fn awaits_urgent_start(&self, tables: &Tables, key: Target) -> bool {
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
    fn victims_with_waits(&self, tables: &Tables) -> Vec<(Target, bool)> {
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
            && tables.is_still_pending(claim.priority_key)
            && victim.nodes.iter().any(|node| claim.claimed.contains_key(node))
    };
    let Some(claim) = tables.pass.claims().iter().find(needs_it) else { return false };
    victim.cause = VictimCause::Preemptor(claim.priority_key.id);
    true
}

/// Whether a preemption victim still has its cores.
fn has_victim_cores(tables: &Tables, Target { job: id, subtask }: Target, victim: &PreemptionVictim) -> bool {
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

fn preemption_record(tables: &Tables, now: Tick, key: Target, by: JobId) -> ClusterRecord {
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

impl Cluster {
    /// Moves each preemption victim on through checkpointing, stopping and killing, by the table in
    /// docs/design/preemption-states.md.
    pub(crate) fn advance_preemption_victims(&mut self, now: Tick, out: &mut Vec<ClusterAction>) {
        self.tables.pass.check_deadline(now);
        if !self.tables.pass.is_due()
            || self.preemption.victims().is_empty() && !self.tables.pass.has_withdrawn_nodes()
        {
            return;
        }
        let mut confirm_move = |tables: &Tables, key, victim: &PreemptionVictim, cause| {
            self.moves.confirm_move(tables, key, victim, cause)
        };
        let in_prolog = self.held_launches.subtasks();
        let effects = &mut self.tables.effects(out);
        self.preemption.update_checkpointing_victims(effects, now, &in_prolog, &mut confirm_move);
        for (key, waits) in self.preemption.victims_with_waits(&self.tables) {
            if self.preemption.awaits_urgent_start(&self.tables, key) {
                // No pass need follow the one in which that job starts.
                self.tables.pass.schedule_pass_at(now + SECOND_NS);
            } else if !waits {
                self.stop_victim_if_ready(now, key, out);
            }
            self.advance_preemption_victim(now, key, out);
        }
        let withdrawn = self.preemption.withdrawn_nodes();
        let before = self.tables.pass.replace_withdrawn(withdrawn.clone());
        for &(id, node) in withdrawn.difference(&before) {
            self.step_job(now, id, JobEvent::NodeWithdrawn { node: node.0, is_withdrawn: true }, out);
        }
        for &(id, node) in before.difference(&withdrawn) {
            self.step_job(now, id, self.tables.node_usability_event(id, node), out);
        }
    }

    fn stop_victim_if_ready(&mut self, now: Tick, key: Target, out: &mut Vec<ClusterAction>) {
        let Some(victim) = self.preemption.victims.get_mut(&key) else { return };
        let (VictimStage::Checkpointing, Some(since)) = (victim.stage, victim.ready_since) else {
            return;
        };
        // The wait for other victims does not count against this one's grace period.
        victim.grace_end = victim.grace_end.saturating_add(now - since);
        if since < now && now < victim.grace_end {
            let attempts = self.tables.victim_attempts(key);
            for request in checkpoint_requests(&self.tables, attempts, victim.grace_end - now) {
                out.push(request);
            }
        }
        self.stop_victim(now, key, out);
    }

    pub(crate) fn stop_victim(&mut self, now: Tick, key: Target, out: &mut Vec<ClusterAction>) {
        let Target { job: id, subtask } = key;
        let Some(victim) = self.preemption.victims.get_mut(&key) else { return };
        victim.stage = VictimStage::Stopping;
        victim.grace_end = victim.grace_end.max(now + SIGKILL_DELAY_NS);
        let (cause, is_signalled, preemptor) = (victim.cause, victim.is_signalled, victim.preemptor());
        if self.tables.is_being_stopped(id) {
            return;
        }
        match cause {
            VictimCause::Preemptor(_) if is_signalled => {}
            VictimCause::Preemptor(by) => {
                let record = preemption_record(&self.tables, now, key, by);
                self.tables.commit_record(record, out);
            }
            VictimCause::Move(cause) => {
                crate::cluster::moves::record_move(&mut self.tables, now, key, cause, out)
            }
        }
        self.tables.set_time_limit_deadline(now, id);
        let ended_by = if self.tables.is_rerun_forbidden(id) { preemptor } else { None };
        match (subtask, ended_by) {
            (Some(subtask), Some(_)) => self.cancel_tasks(now, id, vec![subtask], out),
            (Some(_), None) => self.signal_victim(now, key, SIGTERM, out),
            (None, Some(by)) => {
                let why = format!("preempted by job {by}, and not run again (--no-requeue)");
                self.stop_job(now, id, STOPPED_BY_SIGTERM, why, out);
            }
            (None, None) => self.requeue_job(now, id, out),
        }
    }

    /// Forgets a victim that has lost its cores, and kills one whose time to stop is over.
    fn advance_preemption_victim(&mut self, now: Tick, key: Target, out: &mut Vec<ClusterAction>) {
        let Some(victim) = self.preemption.victims.get_mut(&key) else { return };
        if !has_victim_cores(&self.tables, key, victim) {
            let was_stopped = victim.stage != VictimStage::Checkpointing;
            self.preemption.victims.remove(&key);
            if was_stopped {
                self.on_victim_gone(now, key, out);
            }
            return;
        }
        match victim.stage {
            VictimStage::Checkpointing if victim.is_ready() => {}
            VictimStage::Checkpointing => self.tables.pass.schedule_pass_at(victim.grace_end),
            VictimStage::Stopping if now < victim.grace_end => {
                self.tables.pass.schedule_pass_at(victim.grace_end)
            }
            VictimStage::Stopping => {
                victim.stage = VictimStage::Killing;
                // A task that is still a victim for its allocation may already run again elsewhere.
                let is_running = match key.subtask.zip(victim.attempt) {
                    Some((subtask, attempt)) => self.tables.is_attempt_running(key.job, subtask, attempt),
                    None => true,
                };
                if is_running {
                    self.signal_victim(now, key, SIGKILL, out);
                }
            }
            VictimStage::Killing => {}
        }
    }

    fn on_victim_gone(&mut self, now: Tick, key: Target, out: &mut Vec<ClusterAction>) {
        let id = key.job;
        if self.tables.is_being_stopped(id) {
            return;
        }
        let view = self.tables.view_of(id);
        let (cores, _) = view.cores_and_nodes();
        if key.subtask.is_some() && view.resource_request().time_limit_ns.is_some() && cores == 0 {
            // The job's time limit must not run out while it waits.
            return self.requeue_job(now, id, out);
        }
        if let Some(job) = view.job()
            && job.spec().is_gang()
            && job.spec().ranks_min() < job.spec().options.ranks
        {
            self.preemption.shrunk_gangs.push(id);
        }
    }

    fn signal_victim(&mut self, now: Tick, key: Target, signal: u8, out: &mut Vec<ClusterAction>) {
        let mut stopped = BTreeSet::new();
        for (job, RunningAttempt { subtask, attempt, placement, .. }) in self.tables.victim_attempts(key) {
            if job != key.job && signal == SIGTERM && self.tables.stops_its_own_steps(key.job) {
                continue;
            }
            if job != key.job && !self.tables.is_being_stopped(job) && stopped.insert(job) {
                if key.subtask.is_some() {
                    // The task goes on without its step's work, and may end before its own signal arrives.
                    crate::cluster::preemption::stop_notes::record_stop_known(
                        &mut self.tables,
                        key.job,
                        key.subtask,
                        out,
                    );
                }
                // The step would start its killed ranks again.
                self.stop_job(
                    now,
                    job,
                    STOPPED_BY_SIGTERM,
                    format!("its script {} was preempted or moved", key.job),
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

    /// Asks work to save, and stops it when it has or its grace period is over.
    pub(crate) fn add_victim(&mut self, now: Tick, victim: NewVictim, out: &mut Vec<ClusterAction>) {
        let NewVictim { key, nodes, cause, grace_end } = victim;
        if !self.preemption.victims().contains_key(&key) {
            // Suspended processes could not save.
            if let Some(subtask) = key.subtask
                && self.tables.is_suspended(key.job)
            {
                self.continue_tasks_of_suspended_array(now, key.job, &[subtask], out);
            }
            self.end_suspension(now, key, out);
        }
        self.preemption.add_victim(&mut self.tables.effects(out), key, nodes, cause, grace_end);
    }

    /// Takes the grace period of a preemption or a move from cancelled work.
    pub(crate) fn revoke_grace(&self, key: Target, out: &mut Vec<ClusterAction>) {
        let may_be_moving = self.moves.may_be_moving(&self.tables, key.job);
        super::revoke_preempt_grace(&self.tables, key, may_be_moving, out);
    }
}
