//! Starters' reports. A report is acknowledged once the decisions based on it are on disk.

use crate::cluster::Tables;
use crate::cluster::jobs::ended;
use crate::cluster::jobs::memory_retry;
use crate::cluster::jobs::step_failure;
use crate::cluster::nodes::reconcile;
use crate::cluster::nodes::start_failure;
use crate::cluster::occupancy::end;
use crate::cluster::preemption::claims;
use crate::cluster::preemption::preemptor;
use crate::cluster::preemption::stop_notes;
use crate::cluster::request::Request;
use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_job::job::JobEvent;
use dc_model::wire::{FileFootprint, FromStarter};
use dc_model::{JobUuid, Tick};
use std::collections::BTreeMap;

/// Sends a job the limit to which its memory requests can grow: the largest node that it may use, or for a gang the
/// smallest that it is on.
fn send_node_memory_limit(
    tables: &Tables,
    id: JobId,
    reporter: NodeId,
    outcome: dc_model::Outcome,
) -> Vec<Request> {
    let mut requests = Vec::new();
    let Some(live) = tables.jobs.live.get(&id) else { return requests };
    let Some(job) = live.job.as_ref().filter(|job| job.needs_node_memory(outcome)) else { return requests };
    let Some(entry) = tables.durable.jobs.get(&id) else { return requests };
    let memory = |node: NodeId| {
        // After a restart of the scheduler, only the journal has the size of a node that has not registered.
        if tables.nodes.unreported.contains(&node) && tables.jobs().allocation_of(id).is_none() {
            let size = tables.nodes().node_size(node).filter(|size| size.cores >= job.max_need().cores)?;
            return Some(size.mem_bytes);
        }
        tables
            .allocations()
            .core_pool_for_job(id, node)
            .filter(|pool| pool.core_count() >= job.max_need().cores)
            .map(|pool| pool.memory_bytes())
    };
    let may_use = |node: &NodeId| {
        *node == reporter
            || live.node_shares.cores_on(*node) > 0
            || tables.nodes().is_node_in_service(*node)
                && tables.placement().is_node_eligible(id, &entry.resource_request.nodes, *node)
    };
    let bytes = match job.spec().is_gang() {
        true => live.node_shares.iter().filter_map(|(_, node_share)| memory(node_share.node)).min(),
        false => tables.nodes.live.keys().copied().filter(may_use).filter_map(memory).max(),
    };
    requests.push(Request::step(id, bytes.map(|bytes| JobEvent::NodeMemory { bytes })));
    requests
}

/// Measures a node's speed by an attempt's run time, if the job's other attempts give an expected time.
fn measure_node_speed(
    tables: &mut Tables,
    node: NodeId,
    id: JobId,
    subtask: dc_model::SubtaskId,
    ran_ns: u64,
) {
    let (Some(live), Some(node)) = (tables.jobs.live.get(&id), tables.nodes.live.get_mut(&node)) else {
        return;
    };
    node.subtasks_done += 1;
    let Some(job) = &live.job else { return };
    let Some(need) = job.spec().needs.get(subtask.index()) else { return };
    // A node's few blocks may just be costly ones.
    let (options, subtasks) = (&job.spec().options, job.spec().needs.len());
    if need.cells > 1 && (options.is_dynamic() || subtasks < 4 * options.ranks as usize) {
        return;
    }
    let cells = need.cells / u64::from(need.cores.max(1));
    if let Some(usual_ns) = job.cost_model().predict_ns(cells) {
        node.add_speed_sample(ran_ns, usual_ns);
    }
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
            let stops = self.deferred_ends.defer_script_end(&self.tables, now, node, id, &report);
            if stops.is_empty() {
                self.apply_starter_report(now, node, id, report, out);
            }
            self.perform(now, stops, out);
        }
        if number == 0 {
            return;
        }
        match id.filter(|id| self.deferred_ends.has_unrecorded_ends(&self.tables, *id)) {
            Some(id) => self.tables.nodes.held_reports.hold(id, (node, uuid, starter), number),
            None => self.acks.acknowledge(&mut self.tables.effects(out), (node, uuid, starter), number),
        }
    }

    /// Acknowledges the held-back starter reports of a gang once the gang's end is recorded.
    pub(crate) fn acknowledge_gang_reports(&mut self, id: JobId, out: &mut Vec<ClusterAction>) {
        if self.tables.nodes.held_reports.has_job(id)
            && !self.deferred_ends.has_unrecorded_ends(&self.tables, id)
        {
            for (starter, number) in self.tables.nodes.held_reports.release(id) {
                self.acks.acknowledge(&mut self.tables.effects(out), starter, number);
            }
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
                let requests =
                    start_failure::blame_failed_nodes(&mut self.tables, now, node, id, subtask, out);
                self.perform(now, requests, out);
                preemptor::record_successful_start(&mut self.tables, now, id);
                if self.tables.queue_index.has_preemption() {
                    preemptor::lift_preemption_bar(&mut self.tables, id, subtask, out);
                }
            }
            FromStarter::Saved { subtask, attempt, has_checkpoint } => {
                self.preemption.on_checkpoint_reply(
                    &mut self.tables.effects(out),
                    id,
                    subtask,
                    attempt,
                    has_checkpoint,
                );
                let job = self.tables.jobs.live.get(&id).and_then(|live| live.job.as_ref());
                if job.is_some_and(|job| job.spec().options.rebalances()) {
                    self.step_job(now, id, JobEvent::Saved { subtask, attempt, has_checkpoint }, out);
                }
            }
            FromStarter::Work { attempt, ranks } => {
                self.step_job(now, id, JobEvent::RankWork { attempt, ranks }, out)
            }
            FromStarter::LaunchedMpi { subtask, attempt } => {
                let footprint = FileFootprint::LaunchedMpi;
                self.step_job(now, id, JobEvent::Footprint { subtask, attempt, footprint }, out);
            }
            FromStarter::Paused { length_ns, age_ns } => self.downtime.on_pause_reported(
                &mut self.tables.effects(out),
                now,
                node,
                id,
                (length_ns, age_ns),
            ),
            FromStarter::Vacated { subtask, attempt, is_persistent: true } => {
                let yields = JobEvent::Yield(self.tables.rules().must_yield_cores(id, node).then_some(node));
                self.step_job_with_events(
                    now,
                    id,
                    [yields, JobEvent::NextRequested { subtask, attempt }],
                    out,
                );
            }
            // Cores cannot leave a job before the end of their subtask is reported.
            FromStarter::Vacated { subtask, attempt, .. }
                if !self.tables.rules().must_yield_cores(id, node) =>
            {
                self.step_job(now, id, JobEvent::SlotVacated { subtask, attempt }, out);
            }
            FromStarter::Ended {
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
            } => {
                // Most jobs have no incidents, and need none of the look-ups that concern those.
                let has_incidents =
                    self.tables.durable.jobs.get(&id).is_some_and(|entry| entry.incidents.is_some());
                let needs_checks = has_incidents || !outcome.is_success();
                let is_heard = needs_checks
                    && self
                        .tables
                        .jobs()
                        .get(id)
                        .and_then(|view| view.job())
                        .is_some_and(|job| job.accepts_reports_of(subtask, attempt));
                if is_heard && !stopped {
                    preemptor::bar_preemption_on_start_failure(
                        &mut self.tables,
                        now,
                        id,
                        subtask,
                        outcome,
                        out,
                    );
                    let requests =
                        step_failure::maybe_restart_script(&mut self.tables, id, node, outcome, out);
                    self.perform(now, requests, out);
                }
                let mut is_retried = false;
                if !stopped && outcome.is_start_failure() {
                    let (waits, requests) = start_failure::retry_start_on_other_node(
                        &mut self.tables,
                        node,
                        id,
                        (subtask, attempt),
                        outcome,
                    );
                    self.perform(now, requests, out);
                    is_retried = waits;
                }
                if !stopped && !is_retried && is_heard {
                    let retry = start_failure::retry_declined_on_other_node(
                        &mut self.tables,
                        node,
                        id,
                        (subtask, attempt),
                        outcome,
                    );
                    is_retried = retry.is_some();
                    self.perform(now, retry, out);
                }
                if is_retried {
                    let requests = reconcile::on_end_reported(&mut self.tables, node, id, (subtask, attempt));
                    self.perform(now, requests, out);
                    return;
                }
                let last_run = self.downtime.record_last_run(
                    &self.tables,
                    now,
                    id,
                    ran_ns,
                    (!stopped).then_some(usage.age_ns),
                );
                let mut others_save = false;
                if is_heard {
                    for key in self.preemption.signalled_victims(id, subtask) {
                        others_save = claims::do_other_ranks_save(&self.tables, id, subtask, outcome);
                        if others_save {
                            break;
                        }
                        let requests = self.preemption.stop_victim(&mut self.tables.effects(out), now, key);
                        self.perform(now, requests, out);
                        self.tables.pass.is_due = true;
                    }
                }
                let stopped = stopped
                    || has_incidents
                        && !others_save
                        && (self.tables.jobs().attempt_knows_of_stop(id, subtask, attempt)
                            || self.tables.jobs().has_lost_step(id, subtask, attempt));
                if is_heard && !stopped {
                    stop_notes::record_ended_before_preemption(
                        &mut self.tables,
                        id,
                        Some((subtask, attempt)),
                        out,
                    );
                }
                let exited = outcome;
                let began =
                    [usage.age_ns, usage.paused_ns, ran_ns].into_iter().fold(now, Tick::saturating_sub);
                let outcome = match stopped {
                    true if ran_ns == 0 && self.tables.jobs().is_script(id) => {
                        super::start_failure::UNSTARTED_OUTCOME
                    }
                    true => outcome,
                    false => self.tables.jobs().effective_outcome(id, subtask, began, outcome),
                };
                let stopped = stopped
                    || is_heard
                        && outcome == dc_model::Outcome::OutOfMemory
                        && memory_retry::retry_with_more_memory(
                            &mut self.tables,
                            (now, began),
                            id,
                            (subtask, attempt),
                            out,
                        );
                end::record_status_for_epilogs(&mut self.tables, id, subtask, exited);
                if outcome.is_success() && !stopped {
                    measure_node_speed(&mut self.tables, node, id, subtask, ran_ns);
                } else if !stopped {
                    ended::record_failure_reason(&mut self.tables, node, id, outcome);
                }
                if let Some(live) = self.tables.jobs.live.get_mut(&id) {
                    live.has_checkpoints |= checkpoint.is_some();
                    live.started_attempts.remove(&subtask);
                    live.last_end = live.last_end.max(last_run);
                    self.reported_end = Some(live.last_end);
                }
                let requests = send_node_memory_limit(&self.tables, id, node, outcome);
                self.perform(now, requests, out);
                let was_launched = outcome.has_run_time();
                let (checkpointed_ns, worked_ns) = (usage.checkpointed_ns, usage.worked_ns);
                let measured = JobEvent::Measured { subtask, attempt, ran_ns, checkpointed_ns, worked_ns };
                let ended = JobEvent::Ended {
                    subtask,
                    attempt,
                    outcome,
                    ran_ns,
                    stopped,
                    checkpoint,
                    progress_cells,
                    result,
                };
                let peak = (outcome.is_success() && !stopped).then_some(JobEvent::PeakMemory {
                    subtask,
                    attempt,
                    bytes: usage.peak_bytes,
                });
                if usage.footprint != FileFootprint::default() {
                    self.step_job(
                        now,
                        id,
                        JobEvent::Footprint { subtask, attempt, footprint: usage.footprint },
                        out,
                    );
                }
                let yields = JobEvent::Yield(self.tables.rules().must_yield_cores(id, node).then_some(node));
                self.step_job_with_events(
                    now,
                    id,
                    was_launched.then_some(measured).into_iter().chain(peak).chain([ended, yields]),
                    out,
                );
                self.reported_end = None;
                let requests = reconcile::on_end_reported(&mut self.tables, node, id, (subtask, attempt));
                self.perform(now, requests, out);
            }
            FromStarter::Notice { text } => {
                if let Some(live) = self.tables.jobs.live.get_mut(&id).filter(|live| live.ended_at.is_none())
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
            if let Some(entry) = self.tables.durable.jobs.get(&job) {
                out.push(ClusterAction::Accepted { request, job, uuid: entry.uuid });
            }
        }
        self.acks.on_durable(&mut self.tables.effects(out));
        let mut jobs: BTreeMap<JobId, u64> = BTreeMap::new();
        while let Some((id, job_seq)) = self.unsynced_decisions.pop_durable(&self.tables.journal) {
            jobs.insert(id, job_seq);
        }
        for (job, seq) in jobs {
            out.push(ClusterAction::JobDurable { job, seq });
            let window = self
                .tables
                .jobs
                .live
                .get_mut(&job)
                .and_then(|live| live.grant_window.on_sync(now, self.tables.journal.last_sync_ns()));
            let window = window.map(|grants| JobEvent::GrantWindow { grants });
            self.step_job_with_events(now, job, window.into_iter().chain([JobEvent::Durable { seq }]), out);
        }
        while let Some(node) = self.unsynced_node_ups.pop_durable(&self.tables.journal) {
            self.notify_node_usability(now, node, out);
            self.tables.pass.is_due = true;
        }
        for array in self.tables.allocations.take_arrays_awaiting_sync() {
            self.release_task_allocations(now, array, out);
        }
    }
}
