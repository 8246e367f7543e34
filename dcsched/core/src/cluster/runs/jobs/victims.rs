//! A victim's way through checkpointing, stopping and killing. docs/design/preemption-states.md has the table.

use super::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::moves::record::record_move;
use crate::cluster::planning::preemption::claims::{
    NewVictim, PreemptionVictim, SIGKILL_DELAY_NS, VictimCause, VictimStage, checkpoint_requests,
    revoke_preempt_grace,
};
use crate::cluster::planning::preemption::stages::{has_victim_cores, preemption_record};
use crate::cluster::planning::preemption::stop_notes;
use dc_job::job::{JobAction, JobEvent, RunningAttempt};
use dc_model::Tick;
use dc_model::cluster::Target;
use dcsched_fit::SECOND_NS;
use dcsched_state::{ClusterAction, Tables};
use std::collections::BTreeSet;

const SIGKILL: u8 = 9;
const SIGTERM: u8 = 15;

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
        let effects = &mut Effects::new(&mut self.tables, out);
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
            VictimCause::Move(cause) => record_move(&mut self.tables, now, key, cause, out),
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
                    stop_notes::record_stop_known(&mut self.tables, key.job, key.subtask, out);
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
        self.preemption.add_victim(&mut Effects::new(&mut self.tables, out), key, nodes, cause, grace_end);
    }

    /// Takes the grace period of a preemption or a move from cancelled work.
    pub(crate) fn revoke_grace(&self, key: Target, out: &mut Vec<ClusterAction>) {
        let may_be_moving = self.moves.may_be_moving(&self.tables, key.job);
        revoke_preempt_grace(&self.tables, key, may_be_moving, out);
    }
}
