//! Starters' reports. A report is acknowledged once the decisions based on it are on disk.

use crate::cluster::{Cluster, ClusterAction, JobId, NodeId};
use dc_job::job::JobEvent;
use dc_model::wire::{FileFootprint, FromStarter};
use dc_model::{JobUuid, Tick};
use std::collections::{BTreeMap, VecDeque};

/// Starters' reports that wait to be acknowledged.
#[derive(Clone, Default, Debug)]
pub(crate) struct PendingReportAcks {
    /// Reports with the journal sequence number that each waits for, in rising order.
    waiting: VecDeque<(u64, NodeId, JobUuid, u64, u64)>,
    /// The last report of each starter of a gang whose first ranks have ended. The starters keep these ends
    /// for a scheduler that restarts before the last rank's end.
    held_for_gangs: BTreeMap<JobId, BTreeMap<StarterKey, u64>>,
}

type StarterKey = (NodeId, JobUuid, u64);

impl PendingReportAcks {
    pub fn last_seq(&self) -> Option<u64> {
        self.waiting.back().map(|(seq, ..)| *seq)
    }

    /// Whether a starter on this node keeps ends of a gang's ranks for a scheduler that restarts.
    pub fn are_held_on(&self, node: NodeId) -> bool {
        let on_node = (node, JobUuid([0; 16]), 0)..=(node, JobUuid([u8::MAX; 16]), u64::MAX);
        self.held_for_gangs.values().any(|starters| starters.range(on_node.clone()).next().is_some())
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
        let id = self.durable.job_by_uuid.get(&uuid).copied();
        if let Some(id) = id
            && !self.defer_script_end(now, node, id, &report, out)
        {
            self.apply_starter_report(now, node, id, report, out);
        }
        if number == 0 {
            return;
        }
        match id.filter(|id| self.has_unrecorded_ends(*id)) {
            Some(id) => {
                _ = self.acks.held_for_gangs.entry(id).or_default().insert((node, uuid, starter), number)
            }
            None => self.acknowledge_report((node, uuid, starter), number, out),
        }
    }

    fn has_unrecorded_ends(&self, id: JobId) -> bool {
        self.jobs.get(&id).and_then(|live| live.job.as_ref()).is_some_and(|job| job.has_unrecorded_ends())
            || self.deferred_ends.has_job(id)
    }

    /// Acknowledges the held-back starter reports of a gang once the gang's end is recorded.
    pub(crate) fn acknowledge_gang_reports(&mut self, id: JobId, out: &mut Vec<ClusterAction>) {
        if self.acks.held_for_gangs.contains_key(&id) && !self.has_unrecorded_ends(id) {
            for (starter, number) in self.acks.held_for_gangs.remove(&id).unwrap_or_default() {
                self.acknowledge_report(starter, number, out);
            }
        }
    }

    fn acknowledge_report(
        &mut self,
        (node, uuid, starter): StarterKey,
        number: u64,
        out: &mut Vec<ClusterAction>,
    ) {
        if self.durable_seq >= self.seq {
            out.push(ClusterAction::Acknowledge { node, job: uuid, starter, seq: number });
        } else {
            self.acks.waiting.push_back((self.seq, node, uuid, starter, number));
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
                self.record_launch_arrived(id, subtask, attempt);
                self.blame_failed_nodes(now, node, id, subtask, out);
                self.record_successful_start(now, id);
                if self.preemption.is_enabled() {
                    self.lift_preemption_bar(id, subtask, out);
                }
            }
            FromStarter::Saved { subtask, attempt, has_checkpoint } => {
                self.on_checkpoint_reply(id, subtask, attempt, has_checkpoint);
                let job = self.jobs.get(&id).and_then(|live| live.job.as_ref());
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
            FromStarter::Paused { length_ns, age_ns } => {
                self.on_pause_reported(now, node, id, (length_ns, age_ns), out)
            }
            FromStarter::Vacated { subtask, attempt, is_persistent: true } => {
                let yields = JobEvent::Yield(self.must_yield_cores(id, node).then_some(node));
                self.step_job_with_events(
                    now,
                    id,
                    [yields, JobEvent::NextRequested { subtask, attempt }],
                    out,
                );
            }
            // Cores cannot leave a job before the end of their subtask is reported.
            FromStarter::Vacated { subtask, attempt, .. } if !self.must_yield_cores(id, node) => {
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
                let has_incidents = self.durable.jobs.get(&id).is_some_and(|entry| entry.incidents.is_some());
                let needs_checks = has_incidents || !outcome.is_success();
                let is_heard = needs_checks
                    && self
                        .job(id)
                        .and_then(|view| view.job())
                        .is_some_and(|job| job.accepts_reports_of(subtask, attempt));
                if is_heard && !stopped {
                    self.bar_preemption_on_start_failure(now, id, subtask, outcome, out);
                    self.maybe_restart_script(now, id, node, outcome, out);
                }
                if !stopped
                    && (outcome.is_start_failure()
                        && self.retry_start_on_other_node(now, node, id, (subtask, attempt), outcome, out)
                        || is_heard
                            && self.retry_declined_on_other_node(
                                now,
                                node,
                                id,
                                (subtask, attempt),
                                outcome,
                                out,
                            ))
                {
                    return self.on_end_reported(now, node, id, (subtask, attempt), out);
                }
                let last_run = self.record_last_run(now, id, ran_ns, (!stopped).then_some(usage.age_ns));
                let others_save = is_heard && self.on_signalled_attempt_ended(now, id, subtask, outcome, out);
                let stopped = stopped
                    || has_incidents
                        && !others_save
                        && (self.attempt_knows_of_stop(id, subtask, attempt)
                            || self.has_lost_step(id, subtask, attempt));
                if is_heard && !stopped {
                    self.record_ended_before_preemption(id, Some((subtask, attempt)), out);
                }
                let exited = outcome;
                let began =
                    [usage.age_ns, usage.paused_ns, ran_ns].into_iter().fold(now, Tick::saturating_sub);
                let outcome = match stopped {
                    true if ran_ns == 0 && self.is_script(id) => super::start_failure::UNSTARTED_OUTCOME,
                    true => outcome,
                    false => self.effective_outcome(id, subtask, began, outcome),
                };
                let stopped = stopped
                    || is_heard
                        && outcome == dc_model::Outcome::OutOfMemory
                        && self.retry_with_more_memory((now, began), id, (subtask, attempt), out);
                self.record_status_for_epilogs(id, subtask, exited);
                if outcome.is_success() && !stopped {
                    self.measure_node_speed(node, id, subtask, ran_ns);
                } else if !stopped {
                    self.record_failure_reason(node, id, outcome);
                }
                if let Some(live) = self.jobs.get_mut(&id) {
                    live.has_checkpoints |= checkpoint.is_some();
                    live.started_attempts.remove(&subtask);
                    live.last_end = live.last_end.max(last_run);
                    self.reported_end = Some(live.last_end);
                }
                self.send_node_memory_limit(now, id, node, outcome, out);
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
                let yields = JobEvent::Yield(self.must_yield_cores(id, node).then_some(node));
                self.step_job_with_events(
                    now,
                    id,
                    was_launched.then_some(measured).into_iter().chain(peak).chain([ended, yields]),
                    out,
                );
                self.reported_end = None;
                self.on_end_reported(now, node, id, (subtask, attempt), out);
            }
            FromStarter::Notice { text } => {
                if let Some(live) = self.jobs.get_mut(&id).filter(|live| live.ended_at.is_none()) {
                    live.faults_mut().last_notice = text;
                }
            }
            _ => {}
        }
    }

    /// Sends a job the limit to which its memory requests can grow: the largest node that it may use, or for a gang the
    /// smallest that it is on.
    fn send_node_memory_limit(
        &mut self,
        now: Tick,
        id: JobId,
        reporter: NodeId,
        outcome: dc_model::Outcome,
        out: &mut Vec<ClusterAction>,
    ) {
        let Some(live) = self.jobs.get(&id) else { return };
        let Some(job) = live.job.as_ref().filter(|job| job.needs_node_memory(outcome)) else { return };
        let Some(entry) = self.durable.jobs.get(&id) else { return };
        let memory = |node: NodeId| {
            // After a restart of the scheduler, only the journal has the size of a node that has not registered.
            if self.unreported_nodes.contains(&node) && self.allocation_of(id).is_none() {
                let size = self.node_size(node).filter(|size| size.cores >= job.max_need().cores)?;
                return Some(size.mem_bytes);
            }
            self.core_pool_for_job(id, node)
                .filter(|pool| pool.core_count() >= job.max_need().cores)
                .map(|pool| pool.memory_bytes())
        };
        let may_use = |node: &NodeId| {
            *node == reporter
                || live.node_shares.cores_on(*node) > 0
                || self.is_node_in_service(*node)
                    && self.is_node_eligible(id, &entry.resource_request.nodes, *node)
        };
        let bytes = match job.spec().is_gang() {
            true => live.node_shares.iter().filter_map(|(_, node_share)| memory(node_share.node)).min(),
            false => self.nodes.keys().copied().filter(may_use).filter_map(memory).max(),
        };
        self.step_job_with_events(now, id, bytes.map(|bytes| JobEvent::NodeMemory { bytes }), out);
    }

    /// Measures a node's speed by an attempt's run time, if the job's other attempts give an expected time.
    fn measure_node_speed(&mut self, node: NodeId, id: JobId, subtask: dc_model::SubtaskId, ran_ns: u64) {
        let (Some(live), Some(node)) = (self.jobs.get(&id), self.nodes.get_mut(&node)) else { return };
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

    /// Handles a completed journal sync: answers requests and acknowledges reports up to this sequence number.
    pub(crate) fn on_durable(&mut self, now: Tick, seq: u64, out: &mut Vec<ClusterAction>) {
        self.durable_seq = self.durable_seq.max(seq);
        if let Some((_, since)) = self.sync_in_flight.take_if(|(last, _)| *last <= seq) {
            self.last_sync_ns = now.saturating_sub(since);
        }
        while let Some((at, request, job)) = self.unsynced_submissions.front().copied() {
            if at > seq {
                break;
            }
            self.unsynced_submissions.pop_front();
            if let Some(entry) = self.durable.jobs.get(&job) {
                out.push(ClusterAction::Accepted { request, job, uuid: entry.uuid });
            }
        }
        self.answer_durable_allocations(out);
        let mut newest: BTreeMap<StarterKey, u64> = BTreeMap::new();
        while let Some((at, node, job, starter, number)) = self.acks.waiting.front().copied() {
            if at > seq {
                break;
            }
            self.acks.waiting.pop_front();
            newest.insert((node, job, starter), number);
        }
        for ((node, job, starter), number) in newest {
            out.push(ClusterAction::Acknowledge { node, job, starter, seq: number });
        }
        let mut jobs: BTreeMap<JobId, u64> = BTreeMap::new();
        while let Some((_, id, job_seq)) =
            self.unsynced_decisions.front().copied().filter(|(at, ..)| *at <= seq)
        {
            self.unsynced_decisions.pop_front();
            jobs.insert(id, job_seq);
        }
        for (job, seq) in jobs {
            out.push(ClusterAction::JobDurable { job, seq });
            let window =
                self.jobs.get_mut(&job).and_then(|live| live.grant_window.on_sync(now, self.last_sync_ns));
            let window = window.map(|grants| JobEvent::GrantWindow { grants });
            self.step_job_with_events(now, job, window.into_iter().chain([JobEvent::Durable { seq }]), out);
        }
        self.activate_durable_nodes(now, out);
    }
}
