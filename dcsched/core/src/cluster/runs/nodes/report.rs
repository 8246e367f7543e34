//! Starters' reports. A report is acknowledged once the decisions based on it are on disk.

use super::attempt_end::AttemptEnd;
use super::reconcile::{self, SIGKILL};
use super::spool_failure;
use crate::cluster::Cluster;
use crate::cluster::planning::effects::Effects;
use crate::cluster::planning::preemption::{claims, preemptor};
use crate::cluster::planning::rules::site_rules::must_yield_cores;
use crate::cluster::runs::jobs::allocation::STOPPED_BY_SIGTERM;
use crate::cluster::runs::jobs::killed_steps;
use dc_job::job::JobEvent;
use dc_model::wire::{EndReport, FileFootprint, FromStarter};
use dc_model::{JobId, JobUuid, NodeId, Outcome, Tick};
use dcsched_state::{ClusterAction, Tables};
use std::collections::BTreeMap;

/// Tells a job whether it must give up the cores that become free on a node.
fn yield_event(tables: &Tables, id: JobId, node: NodeId) -> JobEvent {
    if must_yield_cores(tables, id, node) { JobEvent::Yield(Some(node.0)) } else { JobEvent::Yield(None) }
}

impl Cluster {
    /// Passes a starter's report to the job.
    pub(crate) fn on_starter_report(
        &mut self,
        now: Tick,
        node: NodeId,
        uuid: JobUuid,
        (starter, number): (u64, u64),
        report: FromStarter,
        out: &mut Vec<ClusterAction>,
    ) {
        let id = self.tables.durable.job_by_uuid.get(&uuid).copied();
        if let Some(id) = id {
            let mut report = report;
            killed_steps::fail_script_with_running_step(&mut self.tables, id, &mut report);
            let stops = self.deferred_ends.defer_script_end(&self.tables, now, node, id, &report);
            if stops.is_empty() && !self.deferred_ends.defer_killed_task(&self.tables, now, node, id, &report)
            {
                self.apply_starter_report(now, node, id, report, out);
            }
            for step in stops {
                self.stop_job(now, step, STOPPED_BY_SIGTERM, format!("its script {id} has ended"), out);
            }
        }
        if number == 0 {
            return;
        }
        if let Some(id) = id
            && self.deferred_ends.has_unrecorded_ends(&self.tables, id)
        {
            self.tables.nodes.hold_report(id, (node, uuid, starter), number);
        } else {
            self.acks.acknowledge(&mut Effects::new(&mut self.tables, out), (node, uuid, starter), number);
        }
    }

    pub(crate) fn apply_starter_report(
        &mut self,
        now: Tick,
        node: NodeId,
        id: JobId,
        report: FromStarter,
        out: &mut Vec<ClusterAction>,
    ) {
        match report {
            FromStarter::Started { subtask, attempt, from, .. } => {
                self.step_job(now, id, JobEvent::Started { subtask, attempt, from }, out);
                reconcile::record_launch_arrived(&mut self.tables, id, subtask, attempt);
                self.blame_failed_nodes(now, node, id, subtask, out);
                preemptor::record_successful_start(&mut self.tables, now, id);
                if self.tables.queue_index.has_preemption() {
                    preemptor::lift_preemption_bar(&mut self.tables, id, subtask, out);
                }
            }
            FromStarter::Saved { subtask, attempt, has_checkpoint } => {
                let effects = &mut Effects::new(&mut self.tables, out);
                self.preemption.on_checkpoint_reply(effects, id, subtask, attempt, has_checkpoint);
                if let Some(job) = self.tables.decoded_job(id)
                    && job.spec().options.rebalances()
                {
                    self.step_job(now, id, JobEvent::Saved { subtask, attempt, has_checkpoint }, out);
                }
            }
            FromStarter::Work { attempt, ranks } => {
                self.step_job(now, id, JobEvent::RankWork { attempt, ranks }, out)
            }
            FromStarter::Paused { length_ns, age_ns } => {
                let effects = &mut Effects::new(&mut self.tables, out);
                self.downtime.on_pause_reported(effects, now, node, id, (length_ns, age_ns));
            }
            FromStarter::Vacated { subtask, attempt, is_persistent: true } => {
                let events =
                    [yield_event(&self.tables, id, node), JobEvent::NextRequested { subtask, attempt }];
                self.step_job_with_events(now, id, events, out);
            }
            // Cores cannot leave a job before the end of their subtask is reported.
            FromStarter::Vacated { subtask, attempt, .. } if !must_yield_cores(&self.tables, id, node) => {
                self.step_job(now, id, JobEvent::SlotVacated { subtask, attempt }, out);
            }
            FromStarter::Ended(EndReport {
                subtask,
                attempt,
                outcome,
                ran_ns,
                stopped,
                checkpoint,
                progress_cells,
                result,
                usage,
                ..
            }) => {
                let mut end = AttemptEnd { id, node, subtask, attempt, outcome, ran_ns, stopped, usage };
                // Most jobs have no incidents, and need none of the look-ups that concern those.
                let has_incidents = end.has_job_incidents(&self.tables);
                let is_heard = (has_incidents || !outcome.is_success())
                    && self.tables.is_attempt_current(id, subtask, attempt);
                if is_heard && !stopped {
                    preemptor::bar_preemption_on_start_failure(
                        &mut self.tables,
                        now,
                        id,
                        subtask,
                        outcome,
                        out,
                    );
                    self.maybe_restart_script(now, id, node, outcome, out);
                }

                if stopped && outcome == Outcome::Signalled(SIGKILL) {
                    self.deferred_ends.on_task_killed(&mut self.tables, id, node, (subtask, attempt), out);
                }

                let mut is_retried = false;
                if !stopped && outcome.is_start_failure() {
                    is_retried = self.retry_start_on_other_node(now, &end, out);
                }
                if !stopped && !is_retried && is_heard {
                    is_retried = self.retry_declined_on_other_node(now, &end, out);
                }
                if is_retried {
                    self.on_end_reported(now, node, id, (subtask, attempt), out);
                    return;
                }

                let age_ns = if stopped { None } else { Some(usage.age_ns) };
                let last_run = self.downtime.record_last_run(&self.tables, now, id, ran_ns, age_ns);
                let mut others_save = false;
                if is_heard {
                    for key in self.preemption.signalled_victims(id, subtask) {
                        others_save = claims::do_other_ranks_save(&self.tables, id, subtask, outcome);
                        if others_save {
                            break;
                        }
                        self.stop_victim(now, key, out);
                        self.tables.pass.request_pass();
                    }
                }
                if !stopped && has_incidents && !others_save {
                    end.stopped = end.counts_as_stop(&self.tables);
                }
                let lacks_spool = is_heard && outcome.is_spool_failure();
                if lacks_spool {
                    end.stopped |= spool_failure::excuse_attempt(&mut self.tables, &end);
                }
                end.settle_outcome(&mut self.tables, now, is_heard, out);

                if let Some(live) = self.tables.jobs.live_mut(id) {
                    live.has_checkpoints |= checkpoint.is_some();
                    live.started_attempts.remove(&subtask);
                    live.last_end = live.last_end.max(last_run);
                    self.reported_end = Some(live.last_end);
                }
                if let Some(limit) = end.node_memory_limit(&self.tables) {
                    self.step_job(now, id, limit, out);
                }
                if usage.footprint != FileFootprint::default() {
                    let footprint = usage.footprint;
                    self.step_job(now, id, JobEvent::Footprint { subtask, attempt, footprint }, out);
                }
                let ended = end.job_events(checkpoint, progress_cells, result);
                let yields = yield_event(&self.tables, id, node);
                let withdrawn =
                    if lacks_spool { Some(self.tables.node_usability_event(id, node)) } else { None };
                self.step_job_with_events(now, id, withdrawn.into_iter().chain(ended).chain([yields]), out);
                self.reported_end = None;
                if lacks_spool && end.stopped {
                    self.on_node_unusable(now, id, node, out);
                }
                self.on_end_reported(now, node, id, (subtask, attempt), out);
            }
            FromStarter::Notice { text } => {
                if let Some(live) = self.tables.jobs.live_mut(id)
                    && live.ended_at.is_none()
                {
                    live.faults_mut().last_notice = text;
                }
            }
            _ => {}
        }
    }

    /// Handles a completed journal sync: answers requests and acknowledges reports up to this sequence number.
    pub(crate) fn on_durable(&mut self, now: Tick, seq: u64, out: &mut Vec<ClusterAction>) {
        self.tables.journal.on_durable(now, seq);
        while let Some((request, job)) = self.unsynced_submissions.pop_durable(&self.tables.journal) {
            if let Some(entry) = self.tables.jobs.get(job) {
                out.push(ClusterAction::Accepted { request, job, uuid: entry.uuid });
            }
        }
        self.acks.on_durable(&mut Effects::new(&mut self.tables, out));
        let mut jobs: BTreeMap<JobId, u64> = BTreeMap::new();
        while let Some((id, job_seq)) = self.unsynced_decisions.pop_durable(&self.tables.journal) {
            jobs.insert(id, job_seq);
        }
        for (job, seq) in jobs {
            out.push(ClusterAction::JobDurable { job, seq });
            let mut window = None;
            if let Some(live) = self.tables.jobs.live_mut(job)
                && let Some(grants) = live.grant_window.on_sync(now, self.tables.journal.last_sync_ns())
            {
                window = Some(JobEvent::GrantWindow { grants });
            }
            self.step_job_with_events(now, job, window.into_iter().chain([JobEvent::Durable { seq }]), out);
        }
        while let Some(node) = self.unsynced_node_ups.pop_durable(&self.tables.journal) {
            self.notify_node_usability(now, node, out);
            self.tables.pass.request_pass();
        }
        for array in self.tables.allocations.take_arrays_awaiting_sync() {
            self.release_task_allocations(now, array, out);
        }
    }

    /// Handles the deferred ends of scripts whose steps are over. A `failing` node may be about to be lost.
    pub(crate) fn process_deferred_ends(
        &mut self,
        now: Tick,
        failing: Option<NodeId>,
        out: &mut Vec<ClusterAction>,
    ) {
        if let Some(node) = failing {
            self.deferred_ends.on_node_failing(node);
        }
        while let Some((step, end)) = self.deferred_ends.take_due_killed_task(&self.tables) {
            let node = end.node;
            let report = end.release(now, out);
            self.apply_starter_report(now, node, step, report, out);
            self.acknowledge_gang_reports(step, out);
        }
        while let Some(((id, subtask), end)) = self.deferred_ends.next_due_end(&self.tables) {
            let node = end.node;
            let report = end.release(now, out);
            self.apply_starter_report(now, node, id, report, out);
            // The report is acknowledged only once it is no longer deferred.
            self.deferred_ends.remove(id, subtask);
            self.acknowledge_gang_reports(id, out);
        }
    }
}
